"""Write runs and their keys as plain values for job.json, and build them again."""

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd.analysis.keys import Key, hashable
from dsgd.backends.preflight import check_run
from dsgd.config_parsing.program_parts import program_parts
from dsgd.provenance import plugins
from dsgd.provenance.own_parts import described
from dsgd.provenance.stored_configs import completed
from dsgd.sweeps.placement import plain_settings
from dsgd.training.run import Run


def describe_runs(runs: Mapping[Key, Run]) -> list[Any]:
    """Return the key and the configuration of each run. A user's code stands there by its name and hash."""
    return [[plain_settings(key), described(run)] for key, run in runs.items()]


def restore_runs(pairs: Sequence[Any]) -> dict[Key, Run]:
    """Return the described runs; none if one of them has a component that only its program has."""
    if any(program_parts(config | plugins.recorded()) for _, config in pairs):
        return {}
    runs = {restore_key(key): Run(**completed(config)) for key, config in pairs}
    for run in runs.values():
        check_run(run)
    return runs


def restore_key(settings: Mapping[str, Any]) -> Key:
    return Key(**{name: hashable(value) for name, value in settings.items()})
