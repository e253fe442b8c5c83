"""Put finished runs on a network: give their measurements the simulated seconds, and name the network."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import fields, replace
from typing import TYPE_CHECKING, Any

from dsgd.analysis.keys import Key
from dsgd.analysis.untimed import without_networks
from dsgd.errors import InputError, KnobError, UserError, bad_value
from dsgd.recording.timing import network_name, network_of, timed_rows, timeline_in
from dsgd.reports.network_labels import NetworkLabel
from dsgd.reports.part_names import NETWORK, part_name
from dsgd.settings.description import describe
from dsgd.settings.named_network import computing_time
from dsgd.storage.run_folder import jsonable, read_config
from dsgd.storage.run_record import Record, read_record
from topologies import NETWORKS
from topologies.networks import Custom

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from dsgd.analysis.histories import History
    from dsgd.training.run import Run

    Recorded = Mapping[Key, tuple[Path, Run | None]]

BESIDE = "timed_on"  # the setting of the networks, if the runs have one called `network` that stands for more


def networks_by_name(given: Sequence[Any], named: Mapping[str, Any]) -> dict[str, Any]:
    """Return the networks by their names. Raise KnobError if there is none, a wrong one, or one twice."""
    for name in (knob.name for knob in fields(Custom) if knob.name in named):
        if isinstance(value := named[name], str | int | float) and value not in NETWORKS:
            raise bad_value(name, value, f"a network; its parameters go into {{'name': 'wan', {name!r}: {value!r}}}")
    found = {name: network_of(one) for name, one in named.items()}
    for network in map(network_of, given):
        if (name := network_name(network)) in found:
            raise KnobError(NETWORK, f"got two that are called {name}; expected each once, or a keyword for each")
        found[name] = network
    if not found or None in found.values():
        raise bad_value(NETWORK, None, "one or more, such as 'wan' or {'name': 'wan', 'latency': '20 ms'}")
    return found


def on_networks(
    histories: Mapping[Key, History], recorded: Recorded, networks: Mapping[str, Any]
) -> tuple[dict[Key, History], dict[Key, tuple[Path, Run | None]], dict[Key, str]]:
    """Return the history, the folder and the network's name of each run on each network.

    Raises:
        InputError: A run has no folder, or it cannot be timed on a network.
    """
    if any(key not in recorded for key in histories):
        raise InputError("got runs without folders; expected those of dsgd.sweep, dsgd.load_runs or a study")
    keys = without_networks(histories)
    setting = BESIDE if any(NETWORK in dict(key.settings + key.shown) for key in keys.values()) else NETWORK
    timed, folders, names = dict[Key, "History"](), dict[Key, "tuple[Path, Run | None]"](), dict[Key, str]()
    records = {key: read_record(recorded[key][0]) for key in keys}
    for name, network in networks.items():
        for old, key in keys.items():
            new = key.extended(setting, name) if len(networks) > 1 else key
            timed[new] = timed_rows(histories[old], timeline_in(records[old], network, recorded[old][1]))
            folders[new], names[new] = recorded[old], NetworkLabel(name, computing_time(network))
    return timed, folders, names


def record_on(record: Record, network: Any) -> Record:
    """Return a run's record as if the run had been given this network."""
    [built] = networks_by_name([network], {}).values()
    config = record.config | {NETWORK: jsonable(describe(built))}
    return replace(record, config=config, rows=[*timed_rows(record.rows, timeline_in(record, built))])


def own_network(key: Key, folder: Path, run: Run | None) -> str:
    """Return the name of the network that a run was given: its key's word for it, or else its own; empty for none."""
    if run is not None:
        if run.network is None:
            return ""
        word = dict(key.settings).get(NETWORK)
        name = word if isinstance(word, str) else network_name(run.network)
        return NetworkLabel(name, computing_time(run.network))
    with suppress(UserError, OSError, ValueError, AttributeError):
        if (described := read_config(folder).get(NETWORK)) is not None:
            return name_of_network(described)
    return ""


def name_of_network(described: Any) -> str:
    """Return a short name for the network in a folder's configuration. It loads nothing that this names."""
    if isinstance(described, dict) and str(described.get("name")) in NETWORKS:
        with suppress(UserError, OSError, ValueError):
            network = network_of(described)
            return NetworkLabel(network_name(network), computing_time(network))
    return part_name(described, by_name=True)
