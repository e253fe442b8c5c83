"""Imitate Windows, a Mac, and a file system without locks, by hiding from this process what they lack."""

import errno
import fcntl
import os
import re
import resource
import shutil
import signal
import subprocess  # noqa: F401  it takes a system with msvcrt for Windows, so it is imported before
import sys
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

NOT_ON_A_MAC = "sched_getaffinity sched_setaffinity memfd_create pipe2 posix_fadvise posix_fallocate"
NOT_ON_WINDOWS = {
    os: f"{NOT_ON_A_MAC} O_NOFOLLOW O_NONBLOCK O_DIRECTORY O_CLOEXEC fchmod fork getuid geteuid getloadavg killpg "
    "pread pwrite register_at_fork set_blocking setsid sysconf",
    signal: "SIGALRM SIGHUP SIGKILL SIGPIPE SIGUSR1 ITIMER_REAL alarm pthread_sigmask setitimer",
}


def imitate_windows(patch):
    """Hide modules and functions, and offer the lock of msvcrt. `patch` is pytest's MonkeyPatch."""

    def locking(file, mode, size):
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise PermissionError(errno.EACCES, "Permission denied") from None

    def kill(pid, number):
        raise AssertionError("on Windows this interrupts or ends the process")

    for module, names in NOT_ON_WINDOWS.items():
        for name in names.split():
            patch.delattr(module, name, raising=False)
    for name in ("fcntl", "grp", "pwd", "resource", "termios"):
        patch.setitem(sys.modules, name, None)
    patch.setitem(sys.modules, "msvcrt", SimpleNamespace(locking=locking, LK_NBLCK=2))
    patch.setattr(os, "kill", kill)
    patch.setattr(shutil, "_rmtree_impl", shutil._rmtree_unsafe)  # the other keeps each folder open


def keep_windows_rules_for_files():
    """Refuse, until the process ends, forbidden names, and to move or remove what this process has open or mapped."""

    def in_use():
        for file in os.listdir("/proc/self/fd"):
            with suppress(OSError):
                yield os.readlink(f"/proc/self/fd/{file}")
        yield from re.findall(r"/.*", Path("/proc/self/maps").read_text(encoding="utf-8"))

    def check(event, arguments):
        if event in ("open", "os.mkdir") and re.search(r'[:*?<>|"]', name := os.path.basename(str(arguments[0]))):
            raise OSError(errno.EINVAL, "Invalid argument", name)
        if event in ("os.rename", "os.remove"):
            for path in map(os.path.abspath, arguments[: 2 if event == "os.rename" else 1]):
                if any(f"{used}/".startswith(f"{path}/") for used in in_use()):
                    raise PermissionError(errno.EACCES, "The file is being used by another process", path)

    sys.addaudithook(check)


def imitate_mac():
    """Hide /proc, /sys, Linux's own functions and oneDNN, and allow 256 open files, until the process ends."""
    import torch

    def check(event, arguments):
        if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])

    for name in NOT_ON_A_MAC.split():
        vars(os).pop(name, None)
    sys.platform = "darwin"
    torch.backends.mkldnn.enabled = False  # the wheel of torch 2.13 for Apple silicon lacks it
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    sys.addaudithook(check)


def without_flock(patch, number=errno.ENOSYS):
    """Let flock fail, as on Lustre without its mount option."""

    def flock(file, how):
        raise OSError(number, os.strerror(number))

    patch.setattr(fcntl, "flock", flock)
