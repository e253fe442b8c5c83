"""Refuse a field of an older subclass of `Run` whose name a later release needs for itself."""

from typing import Any

from dsgd.algorithms.traits import is_built_in
from dsgd.errors import KnobError
from dsgd.training.settings.part_checks import in_words, is_part

# Fields and properties that 0.2.0 lacked, and that no subclass can keep for itself as those of run_subclasses.py.
LATER_FIELDS = ("links", "network")
LATER_NAMES = ("attacking_nodes", "screened", "steps_by_events", "time_budget", "network_decides")


def check_own_fields(run: Any) -> None:
    """Raise KnobError if a subclass of `Run`, written for an earlier release, uses a later name for something else."""
    if is_built_in(type(run)):
        return
    for name in type(run).__annotations__.keys() & {*LATER_FIELDS, *LATER_NAMES}:
        value = getattr(run, name)
        if name in LATER_NAMES or not is_part(name, value):
            got = f"got {in_words(value)} in a field of the subclass {type(run).__name__}, whose name Run uses itself"
            raise KnobError(name, f"{got}; expected another name: rename the field")
