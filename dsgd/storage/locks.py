"""Lock a folder for one process. The system releases the lock when the process dies.

Some file systems of clusters have no locks. There the process touches the lock file regularly, and the folder counts as
in use while that file is fresh. This also works between machines, where a PID says nothing.
"""

from __future__ import annotations

import contextlib
import errno
import os
import tempfile
import threading
import time
import warnings
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from dsgd.errors import UserError
from dsgd.platforms import on_windows

LOCK = ".lock"
LINK = ".storage"  # the folder of `dsgd.storage.mirror`; like the lock, it does not make a folder occupied
LONGEST_LOOK = 0.5  # seconds for which another process may hold the lock just to see whether the folder is in use
PID_BYTES = 20  # at the start of the lock file
NO_LOCKS = (errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOTSUP)  # the last two differ on macOS
TOUCH_EVERY, FRESH_FOR = 5.0, 60.0  # seconds; the margin is for busy machines, and for clocks that differ
# The same for all folders, so that it is shown once.
UNLOCKED = (
    "the folder's file system has no locks (flock); dsgd goes on, but cannot keep out a second process that starts "
    "there at the same moment"
)


class Busy(UserError, FileExistsError):
    """Another process is using the folder."""

    def __init__(self, folder: Path, holder: str, remedy: str = "wait until it ends, or stop it") -> None:
        super().__init__(f"{folder} is in use by process {holder or 'unknown'}: {remedy}")
        self.holder = holder


@contextlib.contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Lock the folder for this process during the block. Raise Busy if another process has it.

    Missing folders are created, and removed again if they stay empty. On a file system without locks it warns.
    """
    made = [path for path in (folder, *folder.parents) if not path.exists()]
    folder.mkdir(parents=True, exist_ok=True)
    lock, held = _taken(folder)
    try:
        with contextlib.nullcontext() if held else _kept_fresh(folder / LOCK):
            yield
    finally:
        if on_windows():  # which removes no open file; if another process has opened it by now, it stays
            os.close(lock)
            with contextlib.suppress(OSError):
                (folder / LOCK).unlink()
        else:
            (folder / LOCK).unlink(missing_ok=True)
            os.close(lock)
        with contextlib.suppress(OSError):
            for path in made:
                path.rmdir()


def refuse_busy(folder: Path) -> None:
    """Raise Busy if another process is using the folder. Create nothing."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        lock = _opened(folder, os.O_RDONLY)
        try:
            _lock(lock, False, folder)
        finally:
            os.close(lock)


def is_locked(path: Path) -> bool:
    """True if a process has the folder's own lock."""
    try:
        refuse_busy(path)
    except Busy:
        return True
    except OSError:
        return False
    return False


def can_lock(folder: Path) -> bool:
    """True if the file system of the folder, or of its nearest existing parent, has locks. Leave nothing behind.

    Raises:
        OSError: No file can be written there.
    """
    existing = next(path for path in (folder, *folder.absolute().parents) if path.is_dir())
    with tempfile.TemporaryFile(dir=existing) as trial:
        return _lock(trial.fileno(), True, existing)


def _opened(folder: Path, flags: int) -> int:
    """Open the lock file, without following a link or waiting for a pipe."""
    if not on_windows():
        flags |= os.O_NOFOLLOW | os.O_NONBLOCK
    elif (folder / LOCK).is_symlink():
        raise OSError(errno.ELOOP, "Is a symbolic link", str(folder / LOCK))
    return os.open(folder / LOCK, flags, 0o644)


def _taken(folder: Path) -> tuple[int, bool]:
    """Open and lock the lock file, and write this process's PID into it. Return it, and whether the system locks it."""
    while True:
        lock = _opened(folder, os.O_RDWR | os.O_CREAT)
        try:
            held = _lock(lock, True, folder, LONGEST_LOOK)
            if _is_at(lock, folder / LOCK):
                os.truncate(lock, 0)
                os.lseek(lock, 0, os.SEEK_SET)
                os.write(lock, f"{os.getpid()}\n".encode())
                return lock, held
        except BaseException:
            os.close(lock)
            raise
        os.close(lock)  # the previous process removed it in the meantime


def _lock(lock: int, exclusive: bool, folder: Path, patience: float = 0.0) -> bool:
    """Lock the open file, and try again for `patience` seconds. Then raise Busy.

    On a file system without locks, raise Busy if the file is fresh, and else return False.
    """
    last = time.monotonic() + patience
    while True:
        try:
            _ask_system(lock, exclusive)
            return True
        except BlockingIOError, PermissionError:  # the second on Windows, and on its shared folders
            if time.monotonic() >= last:
                raise Busy(folder, _holder(lock)) from None
            time.sleep(0.01)
        except OSError as error:
            if error.errno not in NO_LOCKS:
                raise
            if (holder := _holder(lock)) and time.time() - os.fstat(lock).st_mtime < FRESH_FOR:
                remedy = f"wait until it ends; if it was killed, the folder is free {FRESH_FOR:.0f} seconds later"
                raise Busy(folder, holder, remedy) from None
            return False


def _ask_system(lock: int, exclusive: bool) -> None:
    """Lock the open file without waiting, or raise OSError."""
    if on_windows():
        # It has exclusive locks only, and nobody else can read a locked byte: take one behind the PID.
        msvcrt = import_module("msvcrt")
        os.lseek(lock, PID_BYTES, os.SEEK_SET)
        msvcrt.locking(lock, msvcrt.LK_NBLCK, 1)
    else:
        import fcntl

        fcntl.flock(lock, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)


@contextlib.contextmanager
def _kept_fresh(path: Path) -> Iterator[None]:
    """Warn that there are no locks, and touch the file regularly during the block."""
    warnings.warn(UNLOCKED, stacklevel=1)
    ended = threading.Event()

    def touch() -> None:
        while not ended.wait(TOUCH_EVERY):
            with contextlib.suppress(OSError):
                os.utime(path)

    toucher = threading.Thread(target=touch, daemon=True)
    toucher.start()
    try:
        yield
    finally:
        ended.set()
        toucher.join()


def _holder(lock: int) -> str:
    """Return the PID in the lock file; empty if there is none."""
    os.lseek(lock, 0, os.SEEK_SET)
    return os.read(lock, PID_BYTES).decode(errors="replace").strip()


def _is_at(lock: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(lock), path.stat())
    except FileNotFoundError:
        return False
