"""Refuse what needs Linux or macOS, on a system that lacks it."""

import os

from dsgd.errors import InputError


def needs_posix(what: str) -> None:
    """Raise ValueError on Windows, which has no sessions of processes and no pipes that can be polled.

    Args:
        what: The subject of the message, such as "backend=processes".
    """
    if not hasattr(os, "setsid"):
        raise InputError(f"{what} needs Linux or macOS; on Windows, run dsgd inside WSL2 (wsl --install)")
