"""Durable steps: the `ctx` of a workflow. See docs/durable-steps.md, and host/durable.rs for the other side."""

import contextvars
import datetime
import inspect
import os

# The name of the step whose function runs.
STEP = contextvars.ContextVar("step", default=None)
PAUSE = r" \(retry [0-9]+\)$"
# The number of the last call of an asyncio task, and of each task that it descends from.
LINE = contextvars.ContextVar("line", default=None)


class Order:
    """Finds calls that share a name and could change places in a replay. The SDK has the same rules, in _order.py."""

    def __init__(self):
        # The asyncio task of the workflow, or `None` if it has none.
        self.root, self._calls = None, 0
        # For each name, its thread, and the number, the task and the line of its last call.
        self._threads, self._last = {}, {}
        # The number of the first call at which each task existed, and at which it had begun.
        self._created, self._begun = {}, {}

    def is_certain(self, name):
        """Records a call. Returns false if a replay could make it before the last call with this name."""
        thread, asyncio = sys.modules["threading"].current_thread(), sys.modules.get("asyncio")
        if self._threads.setdefault(name, thread) is not thread:
            return False
        task = asyncio and asyncio._get_running_loop() and asyncio.current_task() or self.root
        line = {**(LINE.get() or {}), task: self._calls}
        LINE.set(line)
        last = self._last.get(name)
        is_certain = last is None or self._follows(last, task, line)
        self._last[name] = (self._calls, task, line)
        # Searching all tasks is slow. It is not needed for the function itself, whose new tasks inherit its line.
        if task is not self.root:
            for other in asyncio.all_tasks():
                if other not in self._begun:
                    self._created.setdefault(other, self._calls)
                    if not is_new_coroutine(other.get_coro()):
                        self._begun[other] = self._calls
        self._calls += 1
        return is_certain

    def _follows(self, last, task, line):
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


def is_new_coroutine(coroutine):
    return inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED


class Steps:
    """The steps of one run. `save(name, json)` stores a result, or is `None`. `end(head)` ends the run with a last frame."""

    def __init__(self, key, recorded, bytes_max, save, end):
        # Only workflows with steps need this module, and it makes each fork slower.
        import threading

        self.key, self.recorded, self.bytes_max, self.save, self.end = key, recorded, bytes_max, save, end
        self.lock, self.uses, self.running, self.sleep, self.is_over = threading.RLock(), {}, 0, None, False
        self.process, self.thread = os.getpid(), threading.get_ident()
        # The steps whose functions run, all calls (see `track`), and for each function the step that has passed it `key`.
        self.open, self.calls, self.key_users = set(), {}, {}
        # The calls and the asyncio tasks that existed when a step last failed or was cancelled, before the workflow ended.
        self.excused_calls, self.excused_tasks = set(), set()
        # The asyncio task of the workflow, and the steps that have failed without an excuse after its end.
        self.workflow_task, self.failed_late = None, set()
        # The asyncio tasks that have called or run a step. Its error may end one of them. The order counts.
        self.carriers = {}
        # `failure` ends the run in place of a sleep, when the steps that run are stored.
        self.order, self.failure = Order(), None
        # The steps whose keys the code has read (`None` is the task), and the number of steps that may have used `key`.
        self.keys_read, self.keyless_steps = set(), 0
        # The last step whose error the workflow has received.
        self.given_up = None
        self.warnings = set()
        # The pauses that the failed tries of this run need, in milliseconds by name.
        self.pauses = {}
        for name, value in list(recorded.items()):
            if value.startswith(b"[") and re.search(PAUSE, name):
                recorded.update(dict.fromkeys(json.loads(value), b"null"))

    def current(self):
        """Returns the name of the caller's step, or `None` outside of steps. Fails if that is not certain."""
        name = STEP.get()
        # A pool may serve many steps. Its threads inherit no name, and its forks keep the first one.
        is_workflow = name is None and self.thread == sys.modules["threading"].get_ident()
        if os.getpid() != self.process or self.open and name not in self.open and not is_workflow:
            message = "cannot tell which step this thread, task or process works for: read `ctx.idempotency_key` in the "
            raise Refused(message + "function of the step, and pass it on", "CHECKPOINT_REJECTED")
        return name

    def check_arguments(self, name, function, arguments):
        """Rejects a second `step(name, pay, ctx.idempotency_key)`: Python evaluates arguments outside of the step."""
        if any(isinstance(argument, str) and argument == self.key for argument in arguments):
            first = self.key_users.setdefault(getattr(function, "__qualname__", None), name)
            if first != name and name not in self.recorded:
                message = f"{first!r} and {name!r} get the same idempotency key: read it inside the step, as in "
                raise Refused(message + "`lambda: pay(ctx.idempotency_key)`", "CHECKPOINT_REJECTED")

    def check_key(self, name, has_run):
        """Warns if a finished step may have shared a key. Skipped steps count, because nobody knows their keys."""
        if None in self.keys_read and name not in self.keys_read:
            self.keyless_steps += 1
            if has_run and self.keyless_steps > 1:
                risk = "if several steps send this key, an API may drop the later calls"
                self.warn(f"`idempotency_key` was read outside of steps: {risk}. Read it inside each step")

    def warn(self, text):
        if text not in self.warnings:
            self.warnings.add(text)
            print(f"warning: {text}", file=sys.stderr)

    def track(self, name, coroutine):
        """Records a call that the code must await, with the asyncio task of its caller."""
        try:
            caller = sys.modules["asyncio"].current_task()
        except RuntimeError:
            # The caller is a thread without an event loop.
            caller = None
        self.calls[name] = (coroutine, caller)
        self.carriers[caller] = None

    def excuse_calls(self):
        """After an error or a timeout, code may give up the remaining steps on purpose."""
        if self.calls and not self.is_over:
            self.excused_calls, self.excused_tasks = set(self.calls), sys.modules["asyncio"].all_tasks()

    def is_excused(self, name):
        _, caller = self.calls[name]
        # `gather` leaves its other branches running after an error, and they may reach further steps.
        is_in_branch = caller not in (None, self.workflow_task) and not caller.done()
        return name in self.excused_calls or bool(self.excused_calls) and is_in_branch

    async def check_awaited(self):
        """Fails if the workflow has returned and left a step or sleep undone, or has not received the error of a step."""
        # Lets cancelled calls end.
        await sys.modules["asyncio"].sleep(0)
        for name, (coroutine, _) in self.calls.items():
            is_undone = inspect.getcoroutinestate(coroutine) != inspect.CORO_CLOSED
            if name in self.failed_late or is_undone and not self.is_excused(name):
                raise Refused(f"the workflow has returned before {name!r} was done: add `await`", "CHECKPOINT_REJECTED")
        # asyncio has no public way to ask. It keeps this flag for its "Task exception was never retrieved".
        while task := next((task for task in self.carriers if getattr(task, "_log_traceback", False)), None):
            # `gather` takes an error only in a callback.
            await sys.modules["asyncio"].sleep(0)
            if task._log_traceback:
                raise task.exception()
        # Python reports a coroutine that has never begun, but cancels a task without a word.
        for task in sys.modules["asyncio"].all_tasks() - self.excused_tasks:
            frame = getattr(task.get_coro(), "cr_frame", None)
            if frame and any(type(value) is Context for value in frame.f_locals.values()):
                self.warn(f"the workflow has returned before {frame.f_code.co_name!r} was done: add `await`")

    def unique(self, name):
        """Returns the name of a call's checkpoint."""
        if not self.save:
            raise Refused("durable steps do not work at agents yet: run this code on the nodes", "CHECKPOINT_REJECTED")
        if os.getpid() != self.process:
            # Forks would number their names alike, and share the socket of the host.
            raise Refused(f"{name!r} is called in another process: start processes inside a step", "CHECKPOINT_REJECTED")
        if STEP.get() is not None:
            raise Refused(f"{name!r} is inside the step {STEP.get()!r}: call it from the workflow itself", "CHECKPOINT_NESTED")
        # The server allows 256 characters, and the rest is for `#2 (retry 3)`.
        if not isinstance(name, str) or not re.fullmatch(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,200}", name):
            message = "the first argument of a step or sleep must be its name: 1 to 200 printable characters"
            raise Refused(message, "CHECKPOINT_REJECTED")
        if re.search(PAUSE, name):
            raise Refused(f"{name!r} ends like the names of the pauses of `retry`: choose another", "CHECKPOINT_REJECTED")
        with self.lock:
            if not self.order.is_certain(name) and not self.is_over:
                risk = "so a replay could swap their results: give them distinct names, for example with an id"
                self.failure = f"parallel branches use the name {name!r}, {risk}"
                self.fall_asleep(name, 0)
            unique = name
            while unique in self.uses:
                self.uses[name] += 1
                unique = f"{name}#{self.uses[name]}"
            self.uses[unique] = 1
            return unique

    def begin(self):
        """Counts a step that wants to run. Returns false if the run is about to end."""
        with self.lock:
            may_begin = self.sleep is None and not self.is_over
            self.running += may_begin
            return may_begin

    async def settle(self):
        """Waits for the steps that still run when the workflow ends. If they were cancelled, they would run again."""
        self.is_over, self.workflow_task = True, sys.modules["asyncio"].current_task()
        while self.running:
            await sys.modules["asyncio"].sleep(0.005)

    def leave(self):
        """Counts the end of a step. After the last one, a sleep can begin."""
        with self.lock:
            self.running -= 1
            if self.failure and not self.running:
                self.end({"error": {"code": "CHECKPOINT_REJECTED", "message": self.failure, "traceback": ""}})
            if self.sleep and not self.running:
                name, ms = self.sleep
                # All pauses share this sleep. One checkpoint lists the others, so that their tries count too.
                if others := [pause for pause in self.pauses if pause != name]:
                    self.store(others[0], others)
                if self.given_up:
                    advice = "catch its error inside the step"
                    self.warn(f"the step {self.given_up!r} has failed, and runs again after this sleep: {advice}")
                self.end({"sleep": {"name": name, "ms": max([ms, *self.pauses.values()])}})

    def fall_asleep(self, name, ms):
        """Ends the run now, or after the steps that run."""
        with self.lock:
            self.sleep = self.sleep or (name, ms)
            self.running += 1
            self.leave()

    def store(self, name, result):
        with self.lock:
            try:
                value = encode(result, f"the result of {name!r}")
                if len(value) > self.bytes_max:
                    message = f"the result of {name!r} has {len(value):,} bytes, at most {self.bytes_max:,} are allowed"
                    raise Refused(message, "CHECKPOINT_REJECTED")
            except Refused as error:
                # The work is done, so the workflow must not catch this and go on as if it had failed.
                self.end({"error": {"code": error.code, "message": cut(str(error), 1000), "traceback": ""}})
            self.save(name, value)
        self.recorded[name] = value


class Context:
    """`ctx`. In an `async def workflow`, its steps and sleeps must be awaited."""

    def __init__(self, steps, is_async, policy=(1, 0, 1, 0)):
        self._steps, self._is_async, self._policy = steps, is_async, policy

    @property
    def idempotency_key(self):
        """The same in all runs for this message. Inside a step, it also differs from those of other steps."""
        import hashlib

        name = self._steps.current()
        self._steps.keys_read.add(name)
        return self._steps.key + ("" if name is None else ":" + hashlib.sha256(name.encode()).hexdigest()[:16])

    def retry(self, attempts=8, delay=1, factor=2, max_delay=3600):
        """Returns a context whose steps are tried again after an exception. Times are seconds or `timedelta`."""
        return Context(self._steps, self._is_async, (attempts, seconds_of(delay), factor, seconds_of(max_delay)))

    def step(self, name, function, /, *args, **kwargs):
        """Calls the function unless an earlier run has, and returns its result as JSON would."""
        name = self._steps.unique(name)
        if not callable(function):
            # The work may be done, so the code must neither try again nor go on as if it had failed.
            message = f"the step {name!r} needs a function: write step(name, f, x), not step(name, f(x))"
            self._steps.end({"error": {"code": "CHECKPOINT_REJECTED", "message": message, "traceback": ""}})
        self._steps.check_arguments(name, function, [*args, *kwargs.values()])
        return self._drive(name, self._step(name, lambda: function(*args, **kwargs)))

    def sleep(self, name, duration=0, **parts):
        """Ends this run. After the time, another one begins, and passes this call. `parts` are those of `timedelta`."""
        seconds = seconds_of(duration) + datetime.timedelta(**parts).total_seconds()
        name = self._steps.unique(name)
        return self._drive(name, self._sleep(name, seconds))

    def _drive(self, name, coroutine):
        if self._is_async:
            self._steps.track(name, coroutine)
            return coroutine
        try:
            coroutine.send(None)
        except StopIteration as done:
            return done.value
        raise Refused("an asynchronous step needs an `async def workflow`", "CHECKPOINT_REJECTED")

    async def _step(self, name, call):
        steps, (attempts, delay, factor, longest) = self._steps, self._policy
        # Each pause ends the run, so the recorded pauses count the tries.
        tries = 1
        while f"{name} (retry {tries})" in steps.recorded:
            tries, delay = tries + 1, min(delay * factor, longest)
        if steps.failure:
            await self._never()
        must_run = name not in steps.recorded
        if must_run:
            if self._is_async:
                steps.carriers[sys.modules["asyncio"].current_task()] = None
            if not steps.begin():
                await self._never()
            outer = STEP.set(name)
            steps.open.add(name)
            try:
                result = call()
                steps.store(name, await result if inspect.isawaitable(result) else result)
            except Exception as error:
                if tries >= attempts or isinstance(error, Refused):
                    steps.given_up = name
                    if steps.is_over and self._is_async and not steps.is_excused(name):
                        steps.failed_late.add(name)
                    raise
                print(f"{name}: try {tries} of {attempts} has failed: {text_of(error)}", file=sys.stderr)
                pause = f"{name} (retry {tries})"
                steps.pauses[pause] = ms_of(min(delay, longest))
                if self._is_async:
                    # Lets the other steps of a `gather` begin, even if this one has failed without waiting.
                    await sys.modules["asyncio"].sleep(0)
                steps.fall_asleep(pause, steps.pauses[pause])
            finally:
                STEP.reset(outer)
                steps.open.remove(name)
                if name not in steps.recorded:
                    steps.excuse_calls()
                steps.leave()
            if name not in steps.recorded:
                await self._never()
        steps.check_key(name, must_run)
        return json.loads(steps.recorded[name])

    async def _sleep(self, name, seconds):
        if self._steps.failure or name not in self._steps.recorded:
            self._steps.fall_asleep(name, ms_of(seconds))
            await self._never()

    async def _never(self):
        """Waits until another step ends the run."""
        if self._is_async:
            await sys.modules["asyncio"].Event().wait()
        sys.modules["threading"].Event().wait()


def ms_of(seconds):
    return min(max(round(seconds * 1000), 0), 2**53)


def seconds_of(duration):
    return duration.total_seconds() if isinstance(duration, datetime.timedelta) else duration


