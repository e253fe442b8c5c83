"""Write files atomically, and read text and JSON files safely.

A written file is complete or absent, even after a crash. A reader may find anything in place of the file: it never
waits for a pipe or reads a device, and refuses invalid JSON.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from dsgd.errors import InputError, one_line
from dsgd.platforms import on_windows

ASIDE = ".tmp-"  # in the names of unfinished files, before the PID of their writer
PAUSES = (0.01, 0.05, 0.2, 0.5, 1.0, 2.0)  # seconds between the attempts to rename on Windows
FULL = (errno.ENOSPC, errno.EDQUOT)
REMEDIES = {
    **dict.fromkeys(FULL, "free some space"),
    errno.EFBIG: "raise the limit on file sizes (ulimit -f)",
    **dict.fromkeys((errno.EACCES, errno.EPERM, errno.EROFS), "make it writable, or give another folder"),
}


def disk_error(path: str | Path, error: BaseException) -> str:
    """Return a message that names the file, its size, the reason and the remedy; a command can follow.

    >>> full = OSError(errno.ENOSPC, "No space left on device")
    >>> f"{disk_error('r/metrics.jsonl', full)}, then dsgd resume r"
    'r/metrics.jsonl could not be written (No space left on device); free some space, then dsgd resume r'
    """
    return f"{not_written(path, error)}; {remedy(error)}"


def not_written(path: str | Path, error: BaseException) -> str:
    """Return a message that names the file which could not be written, its size, and the reason.

    The file is the one in the error, else `path`. `naming` adds a file and its size to an error.
    """
    file = os.fsdecode(named) if isinstance(named := getattr(error, "filename", None), str | bytes) else path
    size = getattr(error, "size", None)
    of_size = "" if size is None else f" of {size} bytes"
    reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
    return one_line(f"{file}{of_size} could not be written ({reason})")


def remedy(error: BaseException) -> str:
    """Return what a user can do about a disk error."""
    return REMEDIES.get(getattr(error, "errno", None) or 0, "look after the disk, or give another folder")


def is_unwritten(error: BaseException, folder: Path) -> bool:
    """True if an error means that `folder` could not be written, or that a disk is full."""
    if not isinstance(error, OSError) or error.errno not in REMEDIES:
        return False
    if error.errno in (*FULL, errno.EFBIG) or not isinstance(error.filename, str | bytes):
        return True
    file, here = Path(os.fsdecode(error.filename)).absolute(), folder.absolute()
    return file.is_relative_to(here) or here.is_relative_to(file)


def writable(folder: Path) -> bool:
    """True if the folder, or its nearest existing parent, is writable."""
    existing = next(path for path in (folder, *folder.absolute().parents) if path.exists())
    return existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)


def room(folder: Path) -> int:
    """Return the largest size of a new file in the folder, by the free space and the limit on file sizes."""
    free = shutil.disk_usage(folder).free
    if on_windows():
        return free
    import resource

    limit, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
    return free if limit == resource.RLIM_INFINITY else min(free, limit)


@contextlib.contextmanager
def naming(path: Path, size: int | None = None) -> Iterator[None]:
    """Add the file being written, and its size, to an OSError of the block."""
    try:
        yield
    except OSError as error:
        # Errors of an open file contain no name, and a temporary name does not help the user.
        if error.filename is None or ASIDE in str(error.filename):
            error.filename, error.filename2 = str(path), None
            vars(error)["size"] = size
        raise


@contextlib.contextmanager
def replacing(path: Path, size: int | None = None) -> Iterator[Path]:
    """Yield a temporary path that replaces `path`, flushed to disk, if the block succeeds.

    An OSError names `path` and the `size` that it was to have.
    """
    temporary = path.with_name(f".{path.name}{ASIDE}{os.getpid()}")
    try:
        with naming(path, size):
            yield temporary
            flush_file(temporary)
            patiently(temporary.replace, path)
            flush_folder(path.parent)
    finally:
        with contextlib.suppress(OSError):
            temporary.unlink()


def patiently(rename: Callable[[Path], object], target: Path) -> None:
    """Call the `rename` or `replace` of a path.

    Windows refuses while a reader or a virus scanner has one of the files open, so there it is tried several times.
    """
    for pause in PAUSES if on_windows() else ():
        with contextlib.suppress(PermissionError):
            rename(target)
            return
        time.sleep(pause)
    rename(target)


def flush_file(path: Path) -> None:
    """Wait until a file's content is on disk."""
    with path.open("rb+") as written:
        os.fsync(written.fileno())


def flush_folder(folder: Path) -> None:
    """Wait until a rename in the folder is on disk. Where folders cannot be flushed, leave that to the system."""
    try:
        opened = os.open(folder, os.O_RDONLY)
    except OSError:
        return
    try:
        os.fsync(opened)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # as some network file systems answer
            raise
    finally:
        os.close(opened)


def write_atomically(path: Path, text: str | bytes) -> None:
    """Write `text` to `path`, completely or not at all."""
    content = _encoded(text) if isinstance(text, str) else text
    with replacing(path, len(content)) as temporary:
        temporary.write_bytes(content)


def append_line(path: Path, line: str) -> None:
    """Append a line to a file, completely or not at all."""
    content = _encoded(f"{line}\n")
    with naming(path, len(content)), path.open("ab", buffering=0) as file:
        before = file.tell()
        try:
            while content:
                content = content[file.write(content) :]
        except OSError:
            file.truncate(before)  # a partial line would damage the next one
            raise


def _encoded(text: str) -> bytes:
    """Encode as UTF-8; bytes of file names that are not UTF-8 are escaped as in JSON."""
    return text.encode(errors="backslashreplace")


def remove_stale(folder: Path) -> None:
    """Remove the temporary files and folders of processes that no longer exist."""
    for path in folder.glob(f"*{ASIDE}*"):
        pid = path.name.rpartition("-")[2]
        if pid.isdigit() and (int(pid) == os.getpid() or not _alive(int(pid))):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path, ignore_errors=True)
            else:
                with contextlib.suppress(FileNotFoundError, PermissionError):
                    path.unlink()


def _alive(pid: int) -> bool:
    if on_windows():  # where signal 0 is Ctrl-C; a file that its writer has open cannot be removed there anyway
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError, OverflowError:
        return False
    except PermissionError:
        return True
    return True


def check_plain(path: Path) -> None:
    """Raise FileNotFoundError if there is no such file, ValueError if it is a folder, a pipe or a device."""
    if not path.exists() and not path.is_symlink():
        raise FileNotFoundError(f"{path}: no such file")
    if not path.is_file():
        raise InputError(f"{path} is not a file")


def text_of(path: Path) -> str:
    """Read UTF-8 text without a byte-order mark. Raise ValueError if it is not text, or OSError."""
    check_plain(path)
    return _decoded(path.read_bytes(), path).replace("\r\n", "\n")


def rows_of(path: Path) -> list[str]:
    """Read the lines of a file with one JSON object a line, without a last line that a crash cut off.

    A complete last line counts without its newline, which some editors remove. Raise errors as `text_of` does.
    """
    check_plain(path)
    ended, newline, last = path.read_bytes().rpartition(b"\n")
    lines = _decoded(ended, path).split("\n") if newline else []
    with contextlib.suppress(ValueError):  # cut within a character or a value
        if isinstance(json_of(text := _decoded(last, path), path), dict):
            lines.append(text)
    return [line.removesuffix("\r") for line in lines]


def _decoded(content: bytes, path: Path) -> str:
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise InputError(f"{path} is not UTF-8 text (byte {error.start}); save it as UTF-8") from None


def json_of(text: str, name: object) -> Any:
    """Parse a JSON text. Raise ValueError that begins with its `name`."""
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        raise InputError(f"{name}, is not JSON: {error.msg}") from None
    except RecursionError, ValueError:  # nested too deeply, or a number of thousands of digits
        raise InputError(f"{name}, is not JSON of a reasonable depth and size") from None


def json_in(path: Path) -> dict[str, Any]:
    """Read the JSON object in a file. Raise ValueError if it contains something else."""
    found = json_of(text_of(path), f"{path}, line 1")
    if not isinstance(found, dict):
        raise InputError(f"{path}, line 1, is not a JSON object")
    return found


def read_if_intact(read: Callable[[Path], Any], path: Path) -> Any:
    """Return `read(path)`; None if the file that it reads is missing or damaged."""
    with contextlib.suppress(OSError, ValueError):
        return read(path)
    return None


def canonical(value: Any) -> str:
    """Return plain values as a text that is the same for 1 and 1.0, and for any order of a mapping."""
    numbers_as_text = json.loads(json.dumps(value), parse_int="{}.0".format, parse_float=str)
    return json.dumps(numbers_as_text, sort_keys=True)
