"""Find the runs of a sweep whose functions read a variable that has changed since the runs were made."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from inspect import isfunction

from dsgd.errors import KnobError
from dsgd.provenance.own_parts import own_parts
from dsgd.training.run import LOSS_WHEN_MADE, Run


def check_late_binding(runs: Mapping[str, Run]) -> None:
    """Find runs that were made with different functions and now have the same, as lambdas over a loop's variable do.

    Runs that differ in another setting only get a warning, since their function may not use the changed value.

    Raises:
        KnobError: Two such runs differ in nothing else, so that one result would stand under both labels.
    """
    groups: dict[tuple[str, str], dict[str, str]] = {}
    for label, run in runs.items():
        # A scheduler's rates are computed when its run is made.
        for part in (one for one in own_parts(run) if isfunction(one.value) and one.place != "learning_rate"):
            when_made = vars(run).get(LOSS_WHEN_MADE) if part.place == "loss" and not part.sha256 else part.sha256
            if when_made is not None:
                groups.setdefault((part.place, part.read().sha256), {})[label] = when_made

    got = "got a function that reads a variable which has changed since the runs were made"
    remedy = "bind the value by functools.partial"
    doubts = []
    for (setting, _), digests in groups.items():
        first = next(iter(digests))
        if not (others := [label for label in digests if digests[label] != digests[first]]):
            continue
        by_other_settings: dict[str, str] = {}
        for label, digest in digests.items():
            spelled = repr(runs[label]).replace(digest, "")
            if setting == "loss":  # a bare function shows its address
                spelled = spelled.replace(repr(runs[label].loss), "")
            equal = by_other_settings.setdefault(spelled, label)
            if digests[equal] != digest:
                raise KnobError(setting, f"{got}, so that {equal} and {label} are one run; expected two: {remedy}")
        doubts.append(f"{setting}: {got}, so that {first} and {others[0]} now have the same; {remedy}")
    if doubts:
        warnings.warn(doubts[0], stacklevel=5)
