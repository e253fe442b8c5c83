"""Complete a `Run` that an earlier release has pickled, and refuse an old subclass whose field clashes with a name."""

from dataclasses import fields
from typing import Any

from dsgd.algorithms.traits import is_built_in
from dsgd.errors import KnobError
from dsgd.storage.first_defaults import FIRST_SETTINGS
from dsgd.training.node_names import may_name_clients
from dsgd.training.settings.length import COUNTED
from dsgd.training.settings.named_network import on_graph
from dsgd.training.settings.part_checks import in_words, is_part
from dsgd.training.task import marked, pretraining_for, with_rule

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


def restore_pickle(run: Any, state: dict[str, Any]) -> None:
    """Give an unpickled run its state, and what its release lacked."""
    for f in fields(run):
        if f.name not in state and callable(f.default_factory):
            vars(run)[f.name] = f.default_factory()
        elif f.name not in COUNTED and isinstance(FIRST_SETTINGS.get(f.name), str | int | float):
            vars(run)[f.name] = FIRST_SETTINGS[f.name]
    vars(run).update(state)
    vars(run)["network"] = on_graph(run.network, run.topology)  # dsgd 0.3 pickled it without the graph
    if not vars(run).pop("_matches_clients", False) and may_name_clients(run.task):  # a pickle of dsgd 0.5 or earlier
        vars(run)["task"] = marked(run.task, _by_position=True)
    if not vars(run).pop("_pairs_names", False) and may_name_clients(run.task):  # a pickle of dsgd 0.6 or earlier
        vars(run)["task"] = marked(run.task, _all_or_none=True, _counts_examples=True)
    is_old = not vars(run).pop("_has_sampling_rule", False)  # a pickle of dsgd 0.4 or earlier
    if is_old and not run._has_shuffled_data():
        vars(run)["task"] = with_rule(run.task, legacy=True)
        vars(run)["pretraining"] = pretraining_for(run.task, run.pretraining)
