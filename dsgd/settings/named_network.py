"""Read a run's network from its name and parameters, and name it again in a few words."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import Field, fields, is_dataclass, replace
from pathlib import Path
from typing import Any, cast

import numpy as np

from dsgd.algorithms import ALGORITHMS, AdPsgd
from dsgd.declarations import declared
from dsgd.errors import KnobError
from dsgd.gossip.links import Links, Table, Together
from dsgd.gradients import GRADIENTS
from dsgd.gradients.gradient import GradientTraits
from dsgd.settings.node_names import NameSources, clients_of
from dsgd.settings.parts import PLAIN, built, named
from dsgd.settings.registry import name_of
from dsgd.settings.traits import FileTraits
from topologies import NETWORKS, Mean, NetworkProfile, Schedule, Speeds
from topologies.arguments import about, knob_of
from topologies.clock import all_reduce_seconds, transfer_of
from topologies.formats.named_edges import has_names
from topologies.networks import EXAMPLES, ByNode, Custom
from topologies.rates import sample
from topologies.schedules import gossips
from topologies.units import TIME


def read_network(given: Any, path: str = "network") -> Any:
    """Return the network of a name, or of a mapping, whose name is `custom` by default. None stays None."""
    if given is None or not isinstance(given, PLAIN):
        return given
    name, knobs = named(NETWORKS, "custom" if isinstance(given, Mapping) else None, given, path)
    # These parameters take texts with units, lists and arrays, and their network has the better messages.
    as_given = {f.name: lambda value, _: value for f in fields(Custom) if issubclass(NETWORKS[name], Custom)}
    return built(NETWORKS[name], knobs, path, as_given)


def on_graph[T](part: T, graph: Schedule, clients: Sequence[str] | None = None) -> T:
    """Return a network or links whose files are matched with the nodes of this graph, and with any new clients."""
    if isinstance(part, Together) and any(table.reads_nodes for table in tables_in(part)):
        return cast("T", replace(part, parts=tuple(on_graph(one, graph, clients) for one in part.parts)))
    return cast("T", part.on(graph, clients)) if isinstance(part, Custom | Table) else part


def on_nodes(part: Any, run: NameSources) -> Any:
    """Return a network or links whose files and names are matched with a run's nodes. Only these load the data."""
    clients: Sequence[str] = ()
    names_nodes = isinstance(part, Custom) and (part.files() or has_names(part.stragglers))
    if names_nodes or any(table.reads_nodes for table in tables_in(part)):
        clients = clients_of(run)
    return on_graph(part, run.topology, clients)


def tables_in(links: Links) -> list[Table]:
    """Return the churn tables among a run's links."""
    return [part for part in (links.parts if isinstance(links, Together) else (links,)) if isinstance(part, Table)]


def check_gaps(speeds: Speeds, graph: Schedule, steps: int, uses_graph: bool, all_reduces: bool) -> None:
    """Raise KnobError before training if the gossip needs a link without a value. The clock finds any other use."""
    if speeds.gaps:
        count, inner = gossips(graph, steps)
        for w in sample(inner)[:count]:
            if not uses_graph or (all_reduces and isinstance(w, Mean)):
                all_reduce_seconds(speeds, 1, np.arange(speeds.n))
            else:
                transfer_of(speeds, [(w, 1)])


def check_network(network: NetworkProfile | None, n: int, seed: int) -> None:
    """Raise KnobError if the network has no numbers for n nodes, or if its files cannot be read."""
    try:
        with about("network"):
            found = network and network.speeds(n, seed).n
    except OSError as error:
        raise KnobError(knob_of(error), str(error)) from None
    if found not in (None, n):
        raise KnobError("network", f"got speeds of {found} nodes; expected {n}")


def network_decides(config: Mapping[str, Any]) -> bool:
    """Return `Run.network_decides` for a folder's configuration, without loading what it names."""
    names = "algorithm", "gradient"
    algorithm, gradient = (one.get("name") if isinstance(one, dict) else one for one in map(config.get, names))
    one_model = declared(GradientTraits, GRADIENTS.get(str(gradient))).centralized
    asynchronous = ALGORITHMS.get(str(algorithm)) is AdPsgd and not one_model
    return asynchronous or any(config.get(name) is not None for name in ("seconds", "max_staleness"))


def network_files(network: NetworkProfile | None) -> tuple[Path, ...]:
    """Return the tables that a network reads."""
    files = declared(FileTraits, network).files
    return tuple(files()) if files else ()


def network_name(network: NetworkProfile) -> str:
    """Return the network's name with the parameters that differ from its defaults, as "wan, latency 20 ms"."""
    knobs: tuple[Field[Any], ...] = fields(network) if is_dataclass(network) else ()
    values = {f.name: getattr(network, f.name) for f in knobs if getattr(network, f.name) != f.default}
    words = (f"{name} {_in_short(value)}" for name, value in values.items())
    return ", ".join([name_of(network), *words])


def computing_time(network: NetworkProfile) -> str:
    """Return the computing time that a network assumes, as "10 ms per gradient of 32 examples"; empty if unknown."""
    if not isinstance(network, Custom):
        return ""
    given: ByNode | None
    if network.step_time is not None:
        given, work = network.step_time, "step"
    else:
        given, work = network.gradient_time, f"gradient of {EXAMPLES} examples"
    if given is None:
        return f"the times in {Path(str(network.nodes)).name}"
    time = "each node's own time"
    if not isinstance(given, tuple):
        time = f"{1000 * network._read(TIME, '', given):g} ms"
    if network.nodes is None:
        return f"{time} per {work}"
    return f"the times in {Path(network.nodes).name}, or else {time} per {work}"


def _in_short(value: Any) -> str:
    if not isinstance(value, tuple):
        return str(value)
    few = len(value) <= 4 and not any(isinstance(one, tuple) for one in value)
    return f"[{', '.join(map(str, value))}]" if few else f"by {'link' if isinstance(value[0], tuple) else 'node'}"
