"""Describe a worker's error for the driver and the run's folder, which records neither hosts nor a machine's paths."""

from __future__ import annotations

import os
import re
import socket
import sys
from traceback import format_exception

from dsgd.backends.data_check import OtherData
from dsgd.errors import describe_error
from dsgd.introspection.user_frames import _chain

PORT = r"(?=(\]?:|', )\d)"
# Without a port, only the addresses of private networks count: 9.1.0.70 is a version of cuDNN.
PRIVATE = r"(10\.\d{1,3}|192\.168|172\.(1[6-9]|2\d|3[01]))(\.\d{1,3}){2}(?!\.?\w)"
ADDRESS = re.compile(rf"(?<![\w.])(\d+(\.\d+){{3}}{PORT}|{PRIVATE})|(?<=\[)[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]+{PORT}")
FRAME = re.compile(r'(?<=File ")/[^"\n]*/')
MISSING_MODULE = (
    "the module {module} is missing there; install it on that node, name its package in backend.runtime_env, "
    "or, if it is your own, run the command inside its project"
)
MISSING_FILE = (
    "if the project is sent and the file is not hidden, add it by backend.send; else each node needs its own copy"
)


def sentence_of(error: BaseException, remote: bool) -> str:
    """Describe an error of this worker. On a `remote` node, a missing module or file gets its remedy."""
    if isinstance(error, OtherData):
        return anonymous(str(error))
    sentence = " ".join([describe_error(error), *vars(error).get("__notes__", ())])
    for cause in _chain(error) if remote else ():
        if isinstance(cause, ModuleNotFoundError) and cause.name:
            return MISSING_MODULE.format(module=cause.name)
        if isinstance(cause, FileNotFoundError):
            return anonymous(f"{sentence}; {MISSING_FILE}")
    return anonymous(sentence)


def traceback_of(error: BaseException) -> str:
    """Return an error's whole traceback, with relative paths."""
    return relative_frames("".join(format_exception(error)))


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
