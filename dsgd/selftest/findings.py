"""What a check finds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Status = Literal["ok", "note", "failed", "skipped"]


@dataclass(frozen=True)
class Finding:
    """The outcome of a check. A `note` limits what works or how fast; `failed` means wrong numbers or an error.

    A failure without a `remedy` gets the check's usual one. `cards` is the number of usable GPUs, if it counts them.
    `ratio` is the time of a fast path over that of its plain one.
    """

    status: Status
    found: str
    remedy: str = ""
    cards: int | None = None
    ratio: float | None = None


def judged(holds: bool, found: str) -> Finding:
    return Finding("ok" if holds else "failed", found)


def noted(holds: bool, found: str, remedy: str) -> Finding:
    return Finding("ok", found) if holds else Finding("note", found, remedy)


def within(limit: float, what: str, errors: dict[str, float]) -> Finding:
    """Judge relative errors by name; NaN fails."""
    listed = ", ".join(f"{error:.0e} ({name})" if error else f"0 ({name})" for name, error in errors.items())
    return judged(all(error <= limit for error in errors.values()), f"{what} {listed}; limit {limit:.0e}")
