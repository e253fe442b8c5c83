"""Describe a worker's error for the driver and the run's folder, which records neither hosts nor a machine's paths.

Pickle drops an error's traceback and its causes. So a worker sends `sentence_of` the error, and `origin_of` it as
attributes for the error that the driver raises. That is a BackendError, or the original after `sign_error`.
"""

from __future__ import annotations

import os
import re
import socket
import sys
from traceback import format_exception
from typing import Any

from dsgd.backends.data_check import OtherData
from dsgd.errors import WORKER_SENTENCE, WORKER_TRACEBACK, GpuError, lacks_file
from dsgd.introspection.user_frames import ADVICE, TRACE, _chain, describe_error, trace_of, version_advice

PORT = r"(?=(\]?:|', )\d)"
# Without a port, only the addresses of private networks count: 9.1.0.70 is a version of cuDNN.
PRIVATE = r"(10\.\d{1,3}|192\.168|172\.(1[6-9]|2\d|3[01]))(\.\d{1,3}){2}(?!\.?\w)"
ADDRESS = re.compile(rf"(?<![\w.])(\d+(\.\d+){{3}}{PORT}|{PRIVATE})|(?<=\[)[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]+{PORT}")
FRAME = re.compile(r'(?<=File ")/[^"\n]*/')
MISSING_MODULE = (
    "the module {module} is missing there; install it on that node, name its package in backend.runtime_env, "
    "or, if it is your own, run the command inside its project"
)
MISSING_FILE = "add a missing file of the project by backend.send, unless it is hidden; else each node needs a copy"


def sentence_of(error: BaseException, remote: bool) -> str:
    """Describe an error of this worker. On a `remote` node, a missing module or file gets its remedy."""
    if isinstance(error, OtherData):
        return anonymous(str(error))
    sentence = " ".join([describe_error(error), *vars(error).get("__notes__", ())])
    for cause in _chain(error) if remote else ():
        if isinstance(cause, ModuleNotFoundError) and cause.name:
            return MISSING_MODULE.format(module=cause.name)
        # Libraries such as transformers and Hydra report a missing file by an OSError without a number.
        has_no_number = isinstance(cause, OSError) and cause.errno is None
        if lacks_file(cause) or (has_no_number and not isinstance(cause, ConnectionError | TimeoutError)):
            return anonymous(f"{sentence}; {MISSING_FILE}")
    return anonymous(sentence)


def origin_of(error: BaseException) -> dict[str, Any]:
    """Return the attributes with an error's frames in the user's code, its advice on versions, and its traceback."""
    traceback = relative_frames("".join(format_exception(error)))
    return {TRACE: trace_of(error), ADVICE: version_advice(error), WORKER_TRACEBACK: traceback}


def sign_error(error: Exception, worker_name: str) -> None:
    """Add the origin and the sentence to an error that leaves a remote worker with its own class and message."""
    if WORKER_SENTENCE in vars(error):  # stacked runs end with one and the same error
        return
    vars(error).update(origin_of(error))
    if not isinstance(error, GpuError):  # whose message the driver completes
        vars(error)[WORKER_SENTENCE] = f"{worker_name} failed: {sentence_of(error, remote=True)}"


def relative_frames(traceback: str) -> str:
    """Return a traceback without hosts. A frame outside Python's folders keeps only the name of its file."""
    return FRAME.sub("", anonymous(traceback))


def anonymous(text: str) -> str:
    """Return a text without network addresses and this host's name, and with paths relative to Python's folders."""
    folders = {os.path.abspath(folder): "" for folder in (os.curdir, *sys.path, *_package_folders())}
    folders.setdefault(os.path.expanduser("~"), "~/")
    for folder in sorted(folders.keys() - {"/"}, key=len, reverse=True):
        text = re.sub(rf"(?<![\w./-]){re.escape(folder)}/", folders[folder], text)
    name = socket.gethostname()
    ending = PORT if name.isalpha() else r"(?![\w-])"  # a name such as head is also a word
    text = re.sub(rf"((?<=//)|(?<![\w./-])){re.escape(name)}(\.[a-z][\w-]*)*{ending}", "HOST", text)
    return ADDRESS.sub("HOST", text)


def _package_folders() -> list[str]:
    """Return the folder that holds dsgd, which an editable installation may keep off `sys.path`."""
    return [os.path.dirname(sys.modules["dsgd"].__path__[0])]
