"""Calls a function of the user with the arguments that its signature asks for."""

import functools
import inspect
from collections.abc import Callable
from typing import Any

from ._attempt import Attempt, Link
from ._ending import Done
from ._hints import Converter, converter, resolve
from ._task import Task, data_as, finish


class Function:
    def __init__(self, function: Callable[..., object]) -> None:
        """Raises `TypeError` if no task can provide the arguments."""
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        # The parameter without a converter gets the task. Only keyword-only ones have a name here.
        self._parameters: list[tuple[str | None, Converter | None]] = []
        name = getattr(function, "__qualname__", repr(function))
        has_data = has_skipped = False
        for parameter in inspect.signature(function).parameters.values():
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                continue
            try:
                is_task = _is_task(function, parameter)
                if not is_task and has_data:
                    if parameter.default is parameter.empty:
                        raise TypeError("a function can have one parameter for the data, and one of the type Task")
                    has_skipped = True
                    continue
                convert = None if is_task else converter(resolve(function, parameter.annotation))
            except TypeError as error:
                raise TypeError(f"the parameter `{parameter.name}` of {name}: {error}") from None
            has_data = has_data or not is_task
            by_name = has_skipped or parameter.kind is parameter.KEYWORD_ONLY
            self._parameters.append((parameter.name if by_name else None, convert))

    def start(self, link: Link, head: dict[str, Any], parts: list[bytes]) -> Attempt:
        """Starts an attempt, which reports its end to the link."""
        attempt = Attempt(link, head["key"], self._is_async)
        attempt.start(functools.partial(self._run, attempt, Task(attempt, head, parts)))
        return attempt

    async def _run(self, attempt: Attempt, task: Task) -> Done:
        args, kwargs = [], {}
        for name, convert in self._parameters:
            value = task if convert is None else data_as(task, convert)
            if name is None:
                args.append(value)
            else:
                kwargs[name] = value
        return finish(task, await attempt.call(functools.partial(self._function, *args, **kwargs), self._is_async))


def _is_task(function: object, parameter: inspect.Parameter) -> bool:
    if parameter.annotation is parameter.empty:
        return parameter.name in ("task", "ctx")
    try:
        return resolve(function, parameter.annotation) is Task
    except TypeError:
        # The class may be imported only for type checkers.
        return str(parameter.annotation).rpartition(".")[2] in ("Task", "Context")
