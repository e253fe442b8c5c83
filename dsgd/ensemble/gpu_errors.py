"""Recognize the errors of CUDA and its libraries, and tell the user how to go on.

Torch raises most of them as RuntimeError, and often at a later operation than the one that has failed.
"""

from __future__ import annotations

import re
from bdb import BdbQuit
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from dsgd.ensemble.resources import ran_out
from dsgd.errors import GpuError

OF_CUDA = re.compile(
    r"CUDA (driver )?error|cuDNN (Frontend )?error|cusolver error|CU[A-Z]+_STATUS_|Error \[CUDA\]|to find an engine"
)
# A kernel that refuses its arguments leaves the GPU usable, so another kernel may take them.
REFUSED = re.compile(
    r"NOT_SUPPORTED|BAD_PARAM|INVALID_VALUE|invalid (configuration )?argument|too many resources|an engine"
)
ASSERTION = "device-side assert triggered"

OF_DATA = "a label or token is probably out of range, which device=cpu would name"
PLAIN = "plain=true turns off all GPU fast paths"
DOCTOR = "`dsgd doctor --gpu` tests the GPU"


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        replaced = error.__context__ if error.__suppress_context__ else None  # by `raise ... from None`
        error = error.__cause__ or replaced


def cuda_message(error: BaseException | None) -> str:
    """Return the line of CUDA's error that has caused this one; empty if there is none, or memory has run out."""
    found = ""
    for cause in _with_causes(error):
        if ran_out(cause):
            return ""
        if isinstance(cause, RuntimeError):
            found = next(filter(OF_CUDA.search, str(cause).splitlines()), found)
    return found


def torch_error(error: BaseException | None) -> RuntimeError | None:
    """Return a small copy of the error or cause that has a class of torch's, such as `torch.AcceleratorError`."""
    for cause in _with_causes(error):
        kind = type(cause)
        # The compiler's errors have constructors of their own, which need more than a message.
        if kind.__module__.partition(".")[0] == "torch" and kind.__init__ is RuntimeError.__init__:
            copied: Any = kind(str(cause))
            if hasattr(cause, "error_code"):
                copied.error_code = cause.error_code
            return copied
    return None


def gpu_error(kind: type[GpuError], message: str, cause: BaseException | None) -> GpuError:
    """Create an error that handlers of `kind` catch, and also those of the class that torch has given its cause."""
    original = torch_error(cause)
    if original is None:
        return kind(message)
    error = _joint_class(kind, type(original))(message)  # type: ignore[arg-type]  # classes are hashable
    vars(error).update(vars(original))
    return error


@cache
def _joint_class(kind: type[GpuError], torch_class: type[RuntimeError]) -> type[GpuError]:
    def reduce(error: GpuError) -> tuple[Any, ...]:  # pickle cannot find this class by its name
        return gpu_error, (kind, str(error), torch_class()), vars(error)

    return type(kind.__name__, (kind, torch_class), {"__module__": kind.__module__, "__reduce__": reduce})


def is_fatal(error: BaseException) -> bool:
    """True if no fallback may hide the error: the user quits a debugger, memory has run out, or the GPU is lost."""
    if isinstance(error, BdbQuit):
        return True
    message = cuda_message(error)
    return ran_out(error) or (message != "" and not REFUSED.search(message))


def is_assertion(error: BaseException) -> bool:
    """True if a kernel has found its inputs wrong, which a restart would only repeat."""
    return ASSERTION in str(error)


@contextmanager
def naming_gpu_errors(plain: bool) -> Iterator[None]:
    """Turn an error of CUDA into a GpuError with the remedies. `plain` is the run's setting."""
    try:
        yield
    except GpuError:
        raise
    except Exception as error:
        message = cuda_message(error)
        if not message:
            raise
        parts = [message[:160], OF_DATA if ASSERTION in message else DOCTOR]
        if not plain:
            parts.append(PLAIN)
        named = gpu_error(GpuError, "; ".join(parts), error)
        # An error of the last measurement carries the trained replicas, which only a usable GPU can hand over.
        if "result" in vars(error) and not is_fatal(error):
            vars(named)["result"] = vars(error)["result"]
        raise named from error


def with_remark(error: GpuError, remark: str) -> GpuError:
    """Return a copy of an error with a longer message. Runs that train together share one error."""
    longer = type(error)(f"{error}; {remark}")
    longer.__cause__ = error.__cause__
    vars(longer).update(vars(error))
    return longer
