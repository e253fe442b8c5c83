"""State a claim by its bounds, and name the claims that the data do not support.

>>> claim = at_most("flatter", Sample((0.7, 0.8), 0, 2), 0.9, "ratio of the curvatures <= 0.9")
>>> claim.kind, claim.low, claim.high
('claim', None, 0.9)
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from dsgd.analysis.histories import Sample, judged, not_supported
from dsgd.statistics import Claim, Kind
from dsgd.sweeps.results.results import Measured

Evidence = Measured | Sample | float


def between(
    name: str,
    found: Evidence,
    low: float | None,
    high: float | None,
    criterion: str,
    kind: Kind = "claim",
    *,
    strict: bool = False,
) -> Claim:
    """Create the claim that the mean over seeds lies between two bounds.

    Args:
        name: The claim's name in the report.
        found: The values of runs that have the setting `seed`; those of one seed count once, by their mean. Or a
            sample, or one exact number, which is compared without a test.
        low: The lower bound, or None.
        high: The upper bound, or None.
        criterion: The bounds in words.
        kind: "claim", "control" or "instrument". See `dsgd.study.Claim`.
        strict: True if a value on a bound is outside.
    """
    if isinstance(found, Measured):
        found = found.by_seed()
    if isinstance(found, Sample):
        return replace(found.claim(name, kind, low, high, criterion), strict=strict)
    return Claim(name, kind, (found,), low, high, criterion, strict=strict)


def at_least(name: str, found: Evidence, low: float, criterion: str, kind: Kind = "claim") -> Claim:
    """Create the claim that the mean over seeds is `low` or more. See `between`."""
    return between(name, found, low, None, criterion, kind)


def at_most(name: str, found: Evidence, high: float, criterion: str, kind: Kind = "claim") -> Claim:
    """Create the claim that the mean over seeds is `high` or less. See `between`."""
    return between(name, found, None, high, criterion, kind)


def more_than(name: str, found: Evidence, low: float, criterion: str, kind: Kind = "claim") -> Claim:
    """Create the claim that the mean over seeds is strictly above `low`. See `between`."""
    return between(name, found, low, None, criterion, kind, strict=True)


def less_than(name: str, found: Evidence, high: float, criterion: str, kind: Kind = "claim") -> Claim:
    """Create the claim that the mean over seeds is strictly below `high`. See `between`."""
    return between(name, found, None, high, criterion, kind, strict=True)


def caveats(claims: Sequence[Claim]) -> str:
    """Judge all claims of a study, and return a sentence that names those which are not supported."""
    return f"Not supported: {not_supported(judged(claims)) or 'none'}."
