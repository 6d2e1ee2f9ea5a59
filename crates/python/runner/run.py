"""Loads the file of a workflow, calls the workflow, and describes what went wrong. See convert.py."""

import ast
import errno
import inspect
import linecache
import re
import sys
import traceback
import types
from importlib.util import find_spec

# The name of the user's module. A name such as `json`, from a file `json.py`, could hide an installed package.
MODULE = "__workflow__"
# Parameters with these names get their values by name.
VALUES = {"ctx", "request", "settings"}
# `except*` is a node of its own, since Python 3.11.
TRY = (ast.Try, getattr(ast, "TryStar", ast.Try))
# What the sandbox allows instead. Its errors do not say this.
ALLOWED = {
    errno.EACCES: "the sandbox lets code write only in its own folder (use a relative path or `tempfile`), and read only its "
    "packages and some files of the system",
    errno.EPERM: "the sandbox has no Unix sockets, and lets code end only what it has started",
}


class Workflow:
    """A loaded file."""

    def __init__(self, source, file):
        """Runs the file, and finds out how its function is called. Raises whatever the file raises."""
        # So that tracebacks show the lines of the file, which is not on the disk.
        lines = source.splitlines(True)
        linecache.cache[file] = (len(source), None, lines, file)
        code = compile(source, file, "exec", dont_inherit=True)
        module = types.ModuleType(MODULE)
        module.__file__ = file
        sys.modules[MODULE] = module
        sys.argv = [file]
        exec(code, module.__dict__)
        self.function = getattr(module, "workflow", None)
        if not callable(self.function):
            raise Refused("has no function `workflow(_request, settings)` or `workflow(settings)`", "PYTHON_LOAD")
        self.names = names_of(self.function)
        self.parameters = parameters_of(self.names)
        self.takes_request = "request" in self.parameters
        if inspect.iscoroutinefunction(self.function):
            # Otherwise each run would import it again.
            import asyncio  # noqa: F401

    def check_parameters(self):
        """Refuses a workflow that may take the settings, with their secrets, for the request."""
        if self.parameters[0] == "settings" and self.names[0] != "settings":
            message = f"the parameter `{self.names[0]}` of `workflow` is unclear: name it `request` or `settings`"
            raise Refused(message, "PYTHON_LOAD")

    def call(self, request, settings, steps):
        """Calls the workflow. As in any Python program, its end is also that of the threads that it has started."""
        try:
            return self.result(request, settings, steps)
        finally:
            if "threading" in sys.modules:
                # Python does the same at its end. It also lets the threads of executors end.
                sys.modules["threading"]._shutdown()

    def result(self, request, settings, steps):
        """Calls the workflow. If it is asynchronous, runs it to its end."""
        values = {"request": request, "settings": settings}
        steps = steps() if "ctx" in self.parameters else None
        values["ctx"] = steps and Context(steps, inspect.iscoroutinefunction(self.function))
        result = self.function(*(values[name] for name in self.parameters))
        if not hasattr(type(result), "__await__"):
            return result
        import asyncio

        async def finish():
            if steps:
                steps.order.root = asyncio.current_task()
            try:
                returned = await result
            finally:
                if steps:
                    await steps.settle()
            if steps:
                await steps.check_awaited()
            return returned

        return asyncio.run(finish())


def names_of(function):
    """Returns the names of the parameters that get a value. Returns none if the function cannot be called with values alone."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return ["request", "settings"]
    if any(p.kind is p.KEYWORD_ONLY and p.default is p.empty for p in parameters):
        return []
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    names = [p.name[1:] if p.name in ("_request", "_settings") else p.name for p in positional]
    count = sum(p.default is p.empty for p in positional)
    while count < len(names) and names[count] in VALUES:
        count += 1
    names = names[: count or None]
    is_open = any(p.kind is p.VAR_POSITIONAL for p in parameters)
    return ["request", "settings"] if is_open and len(names) < 2 and VALUES.isdisjoint(names) else names


def parameters_of(names):
    """Returns what the workflow is called with: a list of `ctx`, `request` and `settings`. A known name gets its value."""
    others = sum(name not in VALUES for name in names)
    left = ["settings"] if len(names) == 1 else [value for value in ("request", "settings") if value not in names]
    if not names or others > len(left):
        message = "`workflow` must have the parameters `_request, settings` or only `settings`, perhaps after `ctx`"
        raise Refused(message, "PYTHON_LOAD")
    return [name if name in VALUES else left.pop(0) for name in names]


def check_imports(source, file):
    """Raises the error of the first import that can only fail later, when the workflow runs a function."""
    pending = [ast.parse(source, file)]
    while pending:
        node = pending.pop()
        inner = list(ast.iter_child_nodes(node))
        if isinstance(node, (ast.Import, ast.ImportFrom)) and is_missing(node):
            # Raises the error of a run, with the line in its traceback.
            exec(compile(ast.Module([node], []), file, "exec", dont_inherit=True), {"__name__": MODULE})
        elif isinstance(node, TRY) and any(handles_missing(handler.type) for handler in node.handlers):
            inner = [*node.handlers, *node.orelse, *node.finalbody]
        elif isinstance(node, ast.With) and any(handles_missing(item.context_expr) for item in node.items):
            # `with suppress(ImportError):`
            inner = []
        elif isinstance(node, ast.If) and names_in(node.test) & {"TYPE_CHECKING", "sys", "os", "platform"}:
            # Perhaps only another system or another version of Python has this module.
            inner = []
        pending += reversed(inner)


def is_missing(node):
    """Returns whether an import names a module that Python does not find."""
    if isinstance(node, ast.Import):
        names = {alias.name.partition(".")[0] for alias in node.names}
    elif node.level:
        # `from . import helpers`: a single file has no modules beside it.
        return True
    else:
        names = {node.module.partition(".")[0]}
    return any(name not in sys.modules and find_spec(name) is None for name in names)


def handles_missing(expression):
    """Returns whether an `except` also catches the error of an import. Without an expression, it catches everything."""
    errors = {"ImportError", "ModuleNotFoundError", "Exception", "BaseException"}
    return expression is None or bool(names_in(expression) & errors)


def names_in(expression):
    """Returns the names in an expression, such as `sys` and `platform` in `sys.platform`."""
    nodes = list(ast.walk(expression))
    variables = {node.id for node in nodes if isinstance(node, ast.Name)}
    return variables | {node.attr for node in nodes if isinstance(node, ast.Attribute)}


def failure_of(error, file, limits, is_confined, code="PYTHON_EXCEPTION"):
    """Describes an exception for the host."""
    frames = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    message, trace, module = text_of(error), "", None
    if is_confined and isinstance(error, PermissionError) and error.errno in ALLOWED:
        message += f": {ALLOWED[error.errno]}"
        if error.errno == errno.EACCES and error.filename is None:
            message += "; a server must listen on port 0, so that the system chooses its port"
    # The last line of the user's file that the exception has passed.
    line = next((line for name, line in reversed(frames) if name == file), None)
    if isinstance(error, Refused):
        code = error.code
    else:
        trace = cut(traceback_of(error, file), limits["traceback_bytes"])
    if isinstance(error, SyntaxError) and error.filename == file:
        line = error.lineno
        message = f"{file}:{line}:{error.offset or 1}: {error.msg}"
    elif code == "PYTHON_LOAD":
        message = f"{file}:{line}: {message}" if line else f"{file}: {message}"
    if isinstance(error, ModuleNotFoundError) and error.name and frames[-1][0] == file:
        # The user's file itself imports it. If a package misses another one, naming that would not help.
        module = error.name.partition(".")[0]
    return {
        "code": code,
        "message": cut(message, limits["message_bytes"]),
        "traceback": trace,
        "line": line,
        "module": None if module in sys.modules else module,
    }


def text_of(error):
    """Returns an exception as `KeyError: 'email'`."""
    if isinstance(error, Refused):
        return str(error)
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ in ("builtins", MODULE) else f"{kind.__module__}.{kind.__qualname__}"
    try:
        text = str(error)
    except Exception:
        text = "its text cannot be read"
    return f"{name}: {text}" if text else name


def traceback_of(error, file):
    """Returns the traceback without the frames of the runner, and without the folder of installed packages."""
    whole = traceback.TracebackException.from_exception(error)
    pending, seen = [whole], set()
    while pending:
        summary = pending.pop()
        if summary is None or id(summary) in seen:
            continue
        seen.add(id(summary))
        # The frames above the user's file belong to the runner and to asyncio.
        names = [frame.filename for frame in summary.stack]
        first = names.index(file) if file in names else 0
        summary.stack[:] = [frame for frame in summary.stack[first:] if frame.filename != __file__]
        pending += [summary.__cause__, summary.__context__, *(getattr(summary, "exceptions", None) or [])]
    return re.sub(r'File "[^"\n]*/site-packages/', 'File "', "".join(whole.format()))


def cut(text, limit):
    """Leaves out the middle of a long text."""
    data = text.encode(errors="backslashreplace")
    if len(data) > limit:
        half = limit // 2 - 40
        left_out = f"\n… {len(data) - 2 * half:,} bytes left out …\n".encode()
        data = data[:half] + left_out + data[-half:]
    return data.decode(errors="ignore")
