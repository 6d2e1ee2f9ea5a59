"""Finds calls that share a name and could change places in a replay, where each would get the other's checkpoint.

The runner of pushed code has the same rules, in crates/python/runner/durable.py.
"""

import asyncio
import contextvars
import inspect
import weakref
from typing import Any

_Task = asyncio.Task[Any]
# The number of the last call of a task, and of each task that it descends from.
_Line = dict[_Task, int]
# The number of a call, its task, and the line of that task.
_Use = tuple[int, _Task, _Line]

_line: contextvars.ContextVar[_Line | None] = contextvars.ContextVar("tidemill_line", default=None)


class Order:
    """The calls of one attempt. `root` is the task of its function."""

    def __init__(self, root: _Task) -> None:
        self.root = root
        self._calls = 0
        self._last: dict[str, _Use] = {}
        # The number of the first call at which each task existed, and at which it had begun.
        self._created: weakref.WeakKeyDictionary[_Task, int] = weakref.WeakKeyDictionary()
        self._begun: weakref.WeakKeyDictionary[_Task, int] = weakref.WeakKeyDictionary()

    def is_certain(self, name: str) -> bool:
        """Records a call. Returns false if a replay could make it before the last call with this name."""
        task = asyncio.current_task() or self.root
        line = {**(_line.get() or {}), task: self._calls}
        _line.set(line)
        last = self._last.get(name)
        is_certain = last is None or self._follows(last, task, line)
        self._last[name] = (self._calls, task, line)
        # Searching all tasks is slow. It is not needed for the function itself, whose new tasks inherit its line.
        if task is not self.root:
            for other in asyncio.all_tasks():
                if other not in self._begun:
                    self._created.setdefault(other, self._calls)
                    if not _is_new(other.get_coro()):
                        self._begun[other] = self._calls
        self._calls += 1
        return is_certain

    def _follows(self, last: _Use, task: _Task, line: _Line) -> bool:
        number, caller, callers_line = last
        if line.get(caller, -1) >= number:
            return True
        if caller is self.root:
            return False
        if task is self.root or task in callers_line:
            # This task has started the other one, and has probably awaited it.
            return caller.done()
        branch = line.keys() - callers_line.keys() - {self.root}
        if any(self._begun.get(one, self._calls) <= number for one in branch):
            return False
        # Tasks that are created together, as by `gather`, begin in a fixed order.
        return caller.done() or self._created.get(task, self._calls) <= number


def _is_new(coroutine: object) -> bool:
    return inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
