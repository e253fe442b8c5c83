"""Find the user's frames behind an error, and show them with the step, the node and the layer.

Code that knows the step or the node marks the error as it passes. `ShortTraceback` and the command read the marks.
The error keeps its class, so handlers of dsgd's exceptions still catch it.
"""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from dis import opname
from functools import wraps
from linecache import getline
from pathlib import Path
from traceback import StackSummary, extract_tb, format_exception, walk_stack
from types import TracebackType
from typing import Any, NamedTuple

from dsgd.errors import WORKER_SENTENCE, WORKER_TRACEBACK, Diverged, one_line
from dsgd.introspection.own_code import is_installed
from dsgd.introspection.versions import TESTED, newer_than_tested

OURS = ("dsgd.", "topologies.")
TRACE = "user_trace"  # the attribute of an error that holds its `Trace`
ADVICE = "version_advice"  # the attribute that holds its `version_advice`
PLACE = "user_line"  # the attribute that holds its `place_of`, once it has been sent to another process
USER_FILES: dict[str, str] = {}  # the names of plug-ins and their imports in messages, by absolute path
LONGEST_CODE = 100  # characters of a line that a message quotes


class Trace(NamedTuple):
    """The origin of an error as text, which can travel to another process."""

    frames: Sequence[tuple[str, int, str, str | None]]  # file, line number, function and source line
    moment: str  # the step and the node, as far as they are known
    layer: str
    full_traceback: str
    example: str = ""  # a sentence on an example that causes it

    def frame_lines(self) -> list[str]:
        """Return the frames as Python prints them."""
        paths = {name: path for path, name in USER_FILES.items()}
        frames = []
        for file, number, function, source in self.frames:
            # A worker may lack the file or the notebook's cell.
            frames.append((file, number, function, source or getline(paths.get(file, file), number)))
        return [*map(one_line, "".join(StackSummary.from_list(frames).format()).splitlines())]

    def place_lines(self) -> list[str]:
        """Return the sentence with step, node and layer, if any is known, and that on an example."""
        place = ", ".join(filter(None, (self.moment, self.layer)))
        sentences = place and f"Raised {place}.", self.example
        return [one_line(sentence) for sentence in sentences if sentence]


def is_debugging() -> bool:
    """Return True if the user asks for whole tracebacks."""
    return bool(os.environ.get("DSGD_DEBUG"))


def mark_row(error: Exception, row: int, rows: int) -> None:
    """Record that a pass over so many `rows`, each on its own mini-batch, has failed in this one."""
    vars(error)["failed_row"] = row, rows


def mark_node_of_row(error: Exception, nodes: Sequence[tuple[int, int]]) -> None:
    """Record the node of the marked row, if the pass had one row for each of these seeds and nodes."""
    row, rows = vars(error).pop("failed_row", (0, None))
    if rows == len(nodes):
        mark_node(error, *nodes[row])


def mark_node(error: Exception, seed: int, node: int) -> None:
    """Record the node whose mini-batch has failed. The seed tells stacked runs apart."""
    vars(error)["failed_node"] = seed, node


def mark_step(error: Exception, steps: int, label: Callable[[int, int], str] | None = None) -> None:
    """Record the number of completed steps, and the marked node as `label(seed, node)` names it."""
    moment = f"after {steps} step{'s' * (steps != 1)}"
    if label and (node := vars(error).pop("failed_node", None)):
        moment += f", on node {label(*node)}"
    vars(error)["failed_moment"] = moment


def mark_example(error: Exception, sentence: str) -> None:
    """Record which example causes the error."""
    vars(error)["failed_example"] = sentence


def is_of_pass(error: BaseException) -> bool:
    """Return True if a model or a user's loss has raised the error."""
    entries = _entries(_chain(error))
    in_kernel = any(_module_of(entry).startswith("dsgd.ensemble.kernels") for entry in entries)
    return in_kernel and bool(_shown(entries))


def trace_of(error: BaseException) -> Trace | None:
    """Return the origin of an error; None if it has not passed through a user's code or a torch layer."""
    chain = _chain(error)
    if isinstance(chain[-1], Diverged):  # it passes through a custom algorithm, which is not at fault
        return None
    marks: dict[str, Any] = {}
    for link in reversed(chain):
        marks |= vars(link)
    moment = marks.get("failed_moment", "")
    earlier: Trace | None = marks.get(TRACE)
    if earlier:
        return earlier._replace(moment=earlier.moment or moment)

    entries = _entries(chain)
    if not (shown := _shown(entries)):
        return None
    frames = []
    for frame in extract_tb(_linked(shown)):
        file = USER_FILES.get(frame.filename, frame.filename)  # on a worker, a plug-in has another absolute path
        frames.append((file, frame.lineno or 0, frame.name, frame.line))
    return Trace(frames, moment, _layer(entries), "".join(format_exception(error)), marks.get("failed_example", ""))


def place_of(error: BaseException) -> str:
    """Return the last line of a plug-in that led to an error, or else to its cause; empty if none did."""
    links = [error] if error.__cause__ is None else [error, error.__cause__]
    for link in links:
        for frame in reversed(extract_tb(link.__traceback__)):
            if frame.filename in USER_FILES:
                return f"{USER_FILES[frame.filename]}, line {frame.lineno}"
    return str(vars(error).get(PLACE, ""))


def with_place(message: str, error: BaseException) -> str:
    """Append the user's file and line that led to an error, unless the message has them."""
    return message if (place := place_of(error)) in message else f"{message}, in {place}"


def describe_error(error: BaseException) -> str:
    """Return the name of the error's class, its message, and the line of a plug-in that led to it."""
    return vars(error).get(WORKER_SENTENCE) or with_place(f"{type(error).__name__}: {error}", error)


def running_line(is_boundary: Callable[[str], bool]) -> str:
    """Return the innermost line of the user's code that is running now, with its text; empty if there is none.

    The search ends at the first caller for whose module's name `is_boundary` is true.
    """
    for frame, number in walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__", "")
        if is_boundary(module):
            break
        if not is_installed(module):
            file = frame.f_code.co_filename
            place = f"{Path(file).name}, line {number}"
            code = getline(file, number).strip()[:LONGEST_CODE]
            return f"{place}: `{code}`" if code else place
    return ""


def version_advice(error: BaseException) -> Sequence[str]:
    """Return a sentence each on a torch or Ray that is newer than tested, if the error is unexpected."""
    chain = _chain(error)
    for link in chain:
        if ADVICE in vars(link):
            return [*vars(link)[ADVICE]]
    if not _is_unexpected(chain):
        return []
    return newer_than_tested(package for package in TESTED if package in sys.modules)


def _is_unexpected(chain: Sequence[BaseException]) -> bool:
    """Return True if a line of dsgd, other than a `raise`, has failed as it would after a change in a library."""
    original, entries = chain[-1], _entries(chain)
    if isinstance(original, ImportError):
        return str(original.name).partition(".")[0] in TESTED
    # dsgd wraps the other kinds where it expects them from bad input.
    kinds = AttributeError if len(chain) > 1 else (AttributeError, KeyError, TypeError, RuntimeError)
    if not isinstance(original, kinds) or len(entries) < 2:  # a call with wrong arguments has only its caller's frame
        return False
    of_user = _shown(entries)
    for entry in reversed(entries):
        if entry in of_user:
            return False
        if _module_of(entry).startswith(OURS):
            return opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]] != "RAISE_VARARGS"
    return False


def keep_trace(error: BaseException) -> None:
    """Store an error's origin in the error, since pickle drops its traceback and its cause."""
    vars(error)[TRACE] = trace_of(error)
    vars(error)[ADVICE] = version_advice(error)


class ShortTraceback:
    """A block whose errors from a user's code have only the user's frames, so that a debugger lands in the last one.

    If dsgd has wrapped the user's exception, that is the direct cause. Blocks may be nested.
    Any error gets its `version_advice` as a note.
    """

    def __enter__(self) -> None:
        pass

    # `contextmanager` would restore the traceback.
    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Diverged) and not is_debugging():  # its frames show only where it was noticed
            error.__traceback__ = None
        if not isinstance(error, Exception):
            return
        chain = _chain(error)
        advice = vars(error)[ADVICE] = version_advice(error)
        if not (trace := trace_of(error)):
            _replace_note(chain, "\n".join([*_worker_traceback(chain), *advice]))
            return
        vars(error)[TRACE] = trace
        shown = _shown(_entries(chain))
        lines = [*trace.place_lines(), *advice]
        if not shown:
            lines = ["In a worker:", *([trace.full_traceback] if is_debugging() else trace.frame_lines()), *lines]
        _replace_note(chain, "\n".join(lines))
        if is_debugging():
            return

        original = chain[-1]
        failed_attempt = original.__context__.__traceback__ if original.__context__ else None
        if failed_attempt and _module_of(failed_attempt).startswith(OURS):  # a fallback has repeated the call
            original.__context__ = None
        if original is not error:
            # The cause shows what the short traceback leaves out: the line at which a library has raised it.
            error.__cause__ = original.with_traceback(_linked(_entries([original])[-1:]))
        error.__traceback__ = _linked(shown)


def with_short_traceback[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Run a function in a `ShortTraceback`."""

    @wraps(function)
    def shortened(*values: P.args, **keywords: P.kwargs) -> T:
        with ShortTraceback():
            return function(*values, **keywords)

    return shortened


def _worker_traceback(chain: Sequence[BaseException]) -> list[str]:
    """Return the lines with the traceback of a worker's error, if the user asks for whole tracebacks."""
    for link in chain if is_debugging() else ():
        if WORKER_TRACEBACK in vars(link):
            return ["In a worker:", vars(link)[WORKER_TRACEBACK]]
    return []


class _Note(str):
    """The note of a `ShortTraceback`, which an outer block replaces."""


def _replace_note(chain: Sequence[BaseException], text: str) -> None:
    for link in chain:
        if notes := vars(link).get("__notes__"):
            link.__notes__ = [note for note in notes if not isinstance(note, _Note)]
    if text:
        vars(chain[0]).setdefault("__notes__", []).insert(0, _Note(text))  # any advice stays last


def _chain(error: BaseException) -> list[BaseException]:
    """Return an error and those that dsgd has wrapped in it. The causes of the user's exception are left alone."""
    chain = [error]
    while type(error).__module__.startswith(OURS):
        cause = error.__cause__ or (error.__context__ if error.__suppress_context__ else None)
        if cause is None or cause in chain:
            break
        chain.append(error := cause)
    return chain


def _entries(chain: Sequence[BaseException]) -> list[TracebackType]:
    """Return the entries of the errors' tracebacks, from the outermost call on, with each frame once."""
    by_frame = {}
    for link in chain:
        entry = link.__traceback__
        while entry:
            by_frame[entry.tb_frame] = entry
            entry = entry.tb_next
    return [*by_frame.values()]


def _module_of(entry: TracebackType) -> str:
    return str(entry.tb_frame.f_globals.get("__name__", "builtins"))  # generated code has no module


def _is_users(entry: TracebackType) -> bool:
    return not is_installed(_module_of(entry))


def _shown(entries: Sequence[TracebackType]) -> list[TracebackType]:
    """Return the user's entries. A model without any, such as an `nn.Sequential`, has those of its layers."""
    forwards = [entry for entry, _ in _forwards(entries)]
    if forwards and not any(map(_is_users, entries[entries.index(forwards[0]) :])):
        return [*filter(_is_users, entries), *forwards]
    return [*filter(_is_users, entries)]


def _forwards(entries: Sequence[TracebackType]) -> Iterator[tuple[TracebackType, Any]]:
    """Yield each entry that is the `forward` of a torch module, with that module."""
    for entry in entries:
        code = entry.tb_frame.f_code
        if code.co_name == "forward" and code.co_argcount:
            from torch import nn

            if isinstance(module := entry.tb_frame.f_locals.get(code.co_varnames[0]), nn.Module):
                yield entry, module


def _layer(entries: Sequence[TracebackType]) -> str:
    """Name the innermost layer that was running; empty if there is none inside the model."""
    modules = [module for _, module in _forwards(entries)]
    for name, layer in modules[0].named_modules() if modules else ():
        if name and layer is modules[-1]:
            return f"in the layer {name} ({type(layer).__name__})"
    return ""


def _linked(entries: Sequence[TracebackType]) -> TracebackType | None:
    traceback = None
    for entry in reversed(entries):
        traceback = TracebackType(traceback, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
    return traceback
