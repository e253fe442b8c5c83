"""Continue the sweeps of dsgd 0.3 and before, which had no index, other folder names and simpler backends."""

from collections.abc import Iterable
from dataclasses import fields
from inspect import signature
from pathlib import Path
from typing import Any

from dsgd.backends import Backend, BackendTraits
from dsgd.declarations import declared
from dsgd.storage.run_folder import jsonable
from dsgd.storage.run_index import Entry, Request
from dsgd.training.provenance.own_parts import described
from dsgd.training.provenance.stored_configs import completed_part
from dsgd.training.run import Run
from topologies import NETWORKS
from topologies.networks import Custom

FIELDS_OF_0_3 = 12  # of a network
SHORT_OF_0_3 = 8  # characters of the digest in a short name


def index_old_runs(folder: Path, requests: Iterable[Request]) -> None:
    """Write the request that `read_requests` has made for runs without an index. Their only list was sweep.json."""
    for request in requests:
        if not request.order:
            request.write(folder)


def is_unindexed_run(entry: Entry, run: Run, name: str) -> bool:
    """Return True if an entry without a digest is the run whose folder has this full name."""
    if entry.name.endswith(f"-{name[:SHORT_OF_0_3]}"):  # a short name does not cover the network
        return bool(completed_part(entry.config.get("network"), NETWORKS) == jsonable(described(run)["network"]))
    return entry.name == name


def naming_parameters(run: Run) -> Any:
    """Return the network's parameters in a folder's name. Later ones count only if set, so old names stay."""
    network = jsonable(described(run)["network"])
    if not isinstance(run.network, Custom):
        return network
    unset = [f.name for f in fields(Custom)[FIELDS_OF_0_3:] if getattr(run.network, f.name) == f.default]
    return {name: value for name, value in network.items() if name not in unset}


def takes_checkpoints(backend: Backend) -> bool:
    """Return True if a backend takes checkpoints. One that was written for the sweeps of dsgd 0.3 need not."""
    traits = declared(BackendTraits, backend)
    if traits.spreads:
        return traits.train_groups is not None
    try:
        signature(backend.train).bind("run", "observers", "world", "keeper")
        if traits.train_pack:
            signature(traits.train_pack).bind("runs", "observers", "worlds", "keepers")
    except TypeError:
        return False
    return True
