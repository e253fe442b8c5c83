"""A progress bar in a notebook, where the terminal's live view cannot be drawn."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from html import escape
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dsgd.recording.display.meter import Clock, Meter

SECONDS_BETWEEN = 0.25


def in_notebook() -> bool:
    """True in a Jupyter kernel; IPython in a terminal is none."""
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    return type(shell).__name__ == "ZMQInteractiveShell"


def bar(words: Callable[[Meter], str], clock: Clock = time.monotonic) -> Callable[[Meter], None]:
    """Return a function that draws a bar below the cell and redraws it as the run goes on, with `words` beside it."""
    display: Any = import_module("IPython.display")
    html = display.HTML
    shown = display.display(html(""), display_id=True)
    latest = -float("inf")

    def tell(meter: Meter) -> None:
        nonlocal latest
        if meter.done or clock() - latest >= SECONDS_BETWEEN:
            latest = clock()
            drawn = f'<progress value="{meter.step}" max="{meter.run.steps}"></progress>'
            shown.update(html(f"{drawn} {escape(words(meter))}"))

    return tell
