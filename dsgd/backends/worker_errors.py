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

ADDRESS = re.compile(r"(?<![\w.])\d{1,3}(\.\d{1,3}){3}(?!\.?\w)|(?<=\[)[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]+(?=\]:\d)")
FRAME = re.compile(r'(?<=File ")/[^"\n]*/')
MISSING_MODULE = (
    "the module {module} is missing there; install it on that node, name its package in backend.runtime_env, "
    "or, if it is your own, run the command inside its project"
)
MISSING_FILE = "a file of your project reaches the nodes if it is listed in backend.send; copy other files to each node"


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
    return FRAME.sub("", anonymous("".join(format_exception(error))))


def anonymous(text: str) -> str:
    """Return a text without network addresses and this host's name, and with paths relative to Python's folders."""
    folders = {os.path.abspath(folder): "" for folder in (os.curdir, *sys.path, *_package_folders())}
    folders.setdefault(os.path.expanduser("~"), "~/")
    for folder in sorted(folders.keys() - {"/"}, key=len, reverse=True):
        text = re.sub(rf"(?<![\w./-]){re.escape(folder)}/", folders[folder], text)
    name = socket.gethostname()
    if not name.isalpha():  # a name such as head is also a word
        text = re.sub(rf"(?<![\w./-]){re.escape(name)}(?![\w/-])", "HOST", text)
    return ADDRESS.sub("HOST", text)


def _package_folders() -> list[str]:
    """Return the folder that holds dsgd, which an editable installation may keep off `sys.path`."""
    return [os.path.dirname(sys.modules["dsgd"].__path__[0])]
