"""Recognise Windows, and refuse there what needs Linux or macOS."""

import os

from dsgd.errors import InputError


def on_windows() -> bool:
    """True on Windows. It is recognised by a function that it lacks, so a test can imitate it beside Linux's torch."""
    return not hasattr(os, "setsid")


def needs_posix(what: str) -> None:
    """Raise ValueError on Windows, which has no sessions of processes and no pipes that can be polled.

    Args:
        what: The subject of the message, such as "backend=processes".
    """
    if on_windows():
        raise InputError(f"{what} needs Linux or macOS; on Windows, run dsgd inside WSL2 (wsl --install)")
