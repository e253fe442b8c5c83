"""Find the runs of a sweep whose functions read a variable that has changed since the functions were made."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from inspect import isfunction
from typing import Any, NamedTuple

from dsgd.analysis.names import are_of_one_loop
from dsgd.errors import KnobError
from dsgd.provenance.own_parts import own_parts
from dsgd.training.run import LOSS_WHEN_MADE, Run

GOT = "got a function that reads a variable which has changed since the runs were made"
REMEDY = "bind the value by functools.partial"


class _Given(NamedTuple):
    """A function of the run with this label, and the digest that it had when the run was made."""

    label: str
    function: Any
    digest: str


def check_late_binding(runs: Mapping[str, Run]) -> None:
    """Find runs that were made with different functions and now have the same, as lambdas over a loop's variable do.

    Runs that differ in another setting only get a warning, since their function may not use the changed value.

    Raises:
        KnobError: Two such runs differ in nothing else, so that one result would stand under both labels.
    """
    groups: dict[tuple[str, str], list[_Given]] = {}
    for label, run in runs.items():
        # A scheduler's rates are computed when its run is made.
        for part in (one for one in own_parts(run) if isfunction(one.value) and one.place != "learning_rate"):
            digest = part.sha256 or (vars(run).get(LOSS_WHEN_MADE) if part.place == "loss" else None)
            if digest:
                groups.setdefault((part.place, part.read().sha256), []).append(_Given(label, part.value, digest))

    doubts = []
    for (setting, _), group in groups.items():
        first = group[0]
        if any(one.function is not first.function or one.digest != first.digest for one in group):
            _refuse_equal_runs(setting, group, runs)
        if others := [one.label for one in group if one.digest != first.digest]:
            doubts.append(f"{setting}: {GOT}, so that {first.label} and {others[0]} now have the same; {REMEDY}")
    if doubts:
        warnings.warn(doubts[0], stacklevel=5)


def _refuse_equal_runs(setting: str, group: list[_Given], runs: Mapping[str, Run]) -> None:
    by_other_settings: dict[str, _Given] = {}
    for one in group:
        spelled = repr(runs[one.label]).replace(one.digest, "").replace(repr(one.function), "")
        equal = by_other_settings.setdefault(spelled, one)
        outcome = f"so that {equal.label} and {one.label} are one run; expected two: {REMEDY}"
        if equal.digest != one.digest:
            raise KnobError(setting, f"{GOT}, {outcome}")
        if are_of_one_loop(equal.function, one.function):
            got = "got functions that a loop has made, and that all read its last value"
            raise KnobError(setting, f"{got}, {outcome}, or define one function before the loop")
