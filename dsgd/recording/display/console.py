"""Print messages beside the results of a command or a program."""

from __future__ import annotations

import os
import sys

from dsgd.reports.formatting import plain_lines


def say(*lines: str) -> None:
    """Print lines on stderr, apart from the result. Ignore a closed stderr."""
    try:
        for line in lines:
            print(plain_lines(line), file=sys.stderr, flush=True)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
