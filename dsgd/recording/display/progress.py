"""Progress of a run or a study: a live view on a terminal, a bar in a notebook, else a line every few seconds."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from dsgd.errors import one_line
from dsgd.provenance.own_parts import custom_code
from dsgd.recording.display.console import say
from dsgd.recording.display.meter import Clock, Meter
from dsgd.recording.display.notebook import bar, in_notebook
from dsgd.reports.formatting import duration
from dsgd.result_columns import PROGRESS_COLUMNS

if TYPE_CHECKING:
    from dsgd.metrics import Values
    from dsgd.training.run import Run

SECONDS_BETWEEN_LINES, SECONDS_BETWEEN_LOOKS = 5.0, 0.25

Count = Callable[[int, int, str, float | None], None]  # finished runs, their total, the next one's label, seconds left


@contextmanager
def progress(run: Run, rows: Sequence[Values] = (), title: str = "") -> Iterator[Meter]:
    """Show a run's progress during the block; yield the observer. `rows` were measured before a resume."""
    # The live view would draw over a debugger's prompt.
    if _on_terminal() and not any(part.has_breakpoint() for part in custom_code(run)):
        from dsgd.recording.display.live import live

        meter = Meter(run, lambda meter: None, rows=rows)
        with live(meter, one_line(title)):
            yield meter
    elif in_notebook():
        yield Meter(run, bar(_standing), rows=rows)
    else:
        yield Meter(run, lines(say), rows=rows)


def lines(say: Callable[[str], None], clock: Clock = time.monotonic) -> Callable[[Meter], None]:
    """Return a function that prints a line every few seconds, before a slow measurement, and at the end."""
    latest = clock()

    def tell(meter: Meter) -> None:
        nonlocal latest
        at = f"step {meter.step}/{meter.run.steps}"
        if meter.waiting:
            say(f"{at}  measuring {', '.join(meter.measuring)} ...")
        elif meter.done or clock() - latest >= SECONDS_BETWEEN_LINES:
            latest = clock()
            say(_standing(meter))

    return tell


def _standing(meter: Meter) -> str:
    """Say how far a run is, how fast, and what it measured last."""
    return f"step {meter.step}/{meter.run.steps}{_pace(meter)}{in_words(meter.rows[-1] if meter.rows else {})}"


def _pace(meter: Meter) -> str:
    if not (pace := meter.steps_per_second):
        return ""
    left = "" if meter.done else f"  {duration(meter.seconds_left or 0)} left"
    return f"  {pace:.4g} steps/s{left}"


@contextmanager
def study_progress() -> Iterator[Count]:
    """Show how many runs of a study are finished."""
    if _on_terminal():
        with live_count() as count:
            yield Together(count)
    else:
        yield Together(count_lines(say))


class Together:
    """Reports the common progress of several runs to `count`. Call it as a `Count` when a run finishes."""

    def __init__(self, count: Count, clock: Clock = time.monotonic) -> None:
        self.count, self.clock, self.told = count, clock, clock()
        self.standing = 0, 0

    def __call__(self, done: int, total: int, label: str, left: float | None) -> None:
        self.standing = done, total
        self.count(done, total, label, left)

    def is_due(self) -> bool:
        """Return True a few times per second at most."""
        return self.clock() - self.told >= SECONDS_BETWEEN_LOOKS

    def advanced(self, share: float, left: float | None, current: str) -> None:
        """Report the fraction of the examples that are done, the seconds left, and a run that is being trained."""
        self.told = self.clock()
        self.count(*self.standing, f"{share:.0%} of the examples  {current}", left)


def count_lines(say: Callable[[str], None], clock: Clock = time.monotonic) -> Count:
    """Print a line at the first run, every few seconds, and at the end."""
    latest = -float("inf")

    def count(done: int, total: int, label: str, left: float | None) -> None:
        nonlocal latest
        if done == total or clock() - latest >= SECONDS_BETWEEN_LINES:
            latest = clock()
            say(f"run {done}/{total}{'' if left is None else f'  {duration(left)} left'}{label and f'  {label}'}")

    return count


@contextmanager
def live_count() -> Iterator[Count]:
    """Redraw one line of the terminal."""
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

    text = TextColumn("{task.fields[left]}{task.description}", markup=False)
    with Progress(BarColumn(), MofNCompleteColumn(), text, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=None, left="")

        def count(done: int, total: int, label: str, left: float | None) -> None:
            remaining = "" if left is None else f"{duration(left)} left  "
            bar.update(task, completed=done, total=total, description=one_line(label), left=remaining)

        yield count


def in_words(row: Values) -> str:
    """Format the main values of a row; empty if it has none of them."""
    found = ((label, row.get(name)) for name, label in PROGRESS_COLUMNS.items())
    return "".join(f"  {label} {value:.4g}" for label, value in found if isinstance(value, int | float))


def _on_terminal() -> bool:
    """True if stderr is a terminal that can be redrawn, and neither NO_COLOR nor TERM asks for plain lines."""
    return sys.stderr.isatty() and os.environ.get("TERM") != "dumb" and not os.environ.get("NO_COLOR")
