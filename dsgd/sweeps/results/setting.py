"""Say in one line what runs were trained on: data, model, graph, n, steps, and what befalls the messages."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import MISSING, fields, is_dataclass
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any

from dsgd.algorithms.traits import is_built_in
from dsgd.data import Arrays, Iid, NoData, Table
from dsgd.data.adapters.custom import Own as OwnData
from dsgd.errors import one_line
from dsgd.gossip.links import Together
from dsgd.models.own import Own as OwnModel
from dsgd.settings.registry import PARTS, name_of
from dsgd.settings.spec import is_baseline
from dsgd.stepping import modifiers
from topologies import Explicit, Periodic, PostLocal, Static
from topologies.custom_graph import CustomGraph
from topologies.schedules import gossips, topology_of

if TYPE_CHECKING:
    from dsgd.training.run import Run

Parameters = dict[str, tuple[Any, Any]]  # each value with its default; one without a default is always shown
Named = tuple[str, Parameters]

# These parameters are seeds. Like the run's own seed they tell repetitions apart, not settings.
SEEDS = frozenset({"seed", "split", "draw", "order", "landscape"})
MOST_NUMBERS = 8  # more values of one parameter are given as a range
MOST_REPEATS = 2


def setting_line(runs: Iterable[Run]) -> str:
    """Describe the data with its partition, the model, the graph, n and the steps of some runs.

    Links, attack and aggregation follow, if any run has others than the default ones.
    Where the runs differ, the line names every value. It leaves out seeds, and parameters that have their default in
    all runs. Files appear without their folders. Without runs the line is empty.

    >>> from dsgd import Run
    >>> setting_line(Run(topology=graph, n=8, steps=2000) for graph in ("ring", "star"))
    'Data: digits, shared by all replicas. Model: mlp. Graph: ring or star. n: 8. Steps: 2,000.'
    """
    runs = list(runs)
    if not runs:
        return ""
    graphs = [_used_graph(run) for run in runs if run.topology.n > 1]  # one replica has no neighbours
    said = {
        "Data": _data(runs),
        "Model": _merged(_model(run.model) for run in runs),
        "Graph": _merged(graphs) or "none",
        "n": _values([run.topology.n for run in runs]),
        "Steps": _values([run.steps for run in runs]),
    }
    for one in modifiers.with_parts():
        if any(map(one.active, runs)):
            said[one.setting.capitalize()] = _merged(_modifier(getattr(run, one.setting)) for run in runs)
    return one_line(" ".join(f"{name}: {text}." for name, text in said.items()))


def _data(runs: Sequence[Run]) -> str:
    """Name the data sets, then what changes them, such as label noise, then the partitions."""
    sources: list[Named] = []
    changes: list[list[Named]] = []
    partitions: list[Named] = []
    for run in runs:
        data: Any = run.task.data
        changes.append([])
        while name_of(data) in PARTS.values() and "source" in (parameters := _parameters(data)):
            changes[-1].append(_with_strength(data))
            data = parameters["source"][0]
        sources.append(_source(data))
        if not isinstance(data, NoData):
            partitions.append(_partition(run.task.partition, data))
    text = _merged(sources)
    everywhere = set.intersection(*({name for name, _ in changed} for changed in changes))
    for words, always in ((" with", True), (", in some runs with", False)):
        chosen = [change for changed in changes for change in changed if (change[0] in everywhere) == always]
        if chosen:
            text += f"{words} {_merged(chosen, 'and' if always else 'or')}"
    return f"{text}, {_merged(partitions)}" if partitions else text


def _source(data: Any) -> Named:
    if isinstance(data, NoData):
        return "none", {}
    if isinstance(data, Table):
        return f"the table {PurePath(data.file).name}", {}
    if isinstance(data, Arrays):
        return f"the arrays {PurePath(data.x).name}", {}
    if isinstance(data, OwnData):
        return f"own data ({PurePath(data.of).name}, {len(data.data.train):,} examples)", {}
    return _part(data)


def _partition(partition: Any, data: Any) -> Named:
    if not isinstance(partition, Iid):
        name, parameters = _with_strength(partition)
        return f"split by {name.removeprefix('by_')}" if name != "shards" else "split into random shards", parameters
    if isinstance(data, Table) and data.owner is not None:
        return f"split by the column {data.owner}", {}
    is_custom = isinstance(data, OwnData) or not is_built_in(type(data))  # built-in data need not be loaded for this
    if is_custom and data.load().train.owners is not None:
        return "each replica with its own", {}
    return "shared by all replicas", {}


def _model(model: Any) -> Named:
    if isinstance(model, OwnModel):
        return "own module" if model.name == "lambda" else f"own module {model.name}", {}
    return _part(model)


def _used_graph(run: Run) -> Named:
    schedule = run.topology if is_baseline(run) else run.schedule
    return _graph(schedule) if gossips(schedule, run.steps)[0] else ("no gossip", {})


def _graph(schedule: Any) -> Named:
    """Name a schedule by its graph, and say how it changes from step to step."""
    if isinstance(schedule, Periodic | PostLocal):
        name, parameters = _graph(schedule.inner)
        if isinstance(schedule, Periodic):
            # Local steps around a periodic schedule multiply its period.
            every = schedule.every * parameters.get("gossip every", (1, 1))[0]
            return name, parameters | {"gossip every": (every, 1)}
        later = {"from step": (schedule.start, MISSING), "only every": (schedule.every, MISSING)}
        return f"{name} with less gossip later", parameters | later
    if isinstance(schedule, Explicit):
        edges = {frozenset(edge) for edge in zip(schedule.rows, schedule.columns, strict=True) if edge[0] != edge[1]}
        return "own graph", {"edges": (len(edges), MISSING), "weights": ("auto", "auto")}
    if (topology := topology_of(schedule)) is None:
        name, parameters = _part(schedule)
        return name, {key: value for key, value in parameters.items() if key != "n"}
    name = PurePath(str(topology.graph)).name
    parameters = {key: (value, MISSING) for key, value in topology.knobs} | {"weights": (topology.weights, "auto")}
    if isinstance(topology.graph, CustomGraph):
        name, parameters = "own graph", {"edges": (topology.edge_count(), MISSING)} | parameters
    return name if isinstance(schedule, Static) else f"{name_of(schedule)} on {name}", parameters


def _modifier(part: Any) -> Named:
    if isinstance(part, Together):
        return " + ".join(_merged([_modifier(one)]) for one in part.parts), {}
    return _with_numbers(part)


def _part(part: Any) -> Named:
    """Name a part with those of its parameters that are short enough for a line."""
    return name_of(part), {
        name: (value, default)
        for name, (value, default) in _parameters(part).items()
        if name not in SEEDS and _is_short(value)
    }


def _with_strength(part: Any) -> Named:
    """Name a part with its real numbers even at their defaults: noise or skew says little without its strength."""
    name, parameters = _part(part)
    return name, parameters | {key: (one, MISSING) for key, (one, _) in parameters.items() if isinstance(one, float)}


def _with_numbers(part: Any) -> Named:
    """Name a part with its whole numbers too, such as that of the attackers."""
    name, parameters = _with_strength(part)
    return name, parameters | {key: (one, MISSING) for key, (one, _) in parameters.items() if type(one) is int}


def _parameters(part: Any) -> Parameters:
    return {f.name: (getattr(part, f.name), f.default) for f in fields(part) if f.repr} if is_dataclass(part) else {}


def _is_short(value: Any) -> bool:
    if isinstance(value, tuple):
        return len(value) <= MOST_NUMBERS and all(isinstance(item, int | float) for item in value)
    return value is None or isinstance(value, str | int | float | Path)


def _merged(parts: Iterable[Named], word: str = "or") -> str:
    """List each name once, with all values of the parameters that are not always the default."""
    groups: dict[str, list[Parameters]] = {}
    for name, parameters in parts:
        groups.setdefault(name, []).append(parameters)
    changed = {name: _changed(group) for name, group in groups.items()}
    # A parameter that many names would repeat, such as the weights of a dozen graphs, is given once after them all.
    repeated = Counter(key for values in changed.values() for key in values)
    common = [key for key, count in repeated.items() if count > MOST_REPEATS]
    texts = []
    for name, values in changed.items():
        own = "; ".join(f"{key} {_values(found)}" for key, found in values.items() if key not in common)
        texts.append(f"{name} ({own})" if own else name)
    together = _changed([parameters for group in groups.values() for parameters in group if parameters])
    return "; ".join([_listed(texts, word), *(f"{key} {_values(together[key])}" for key in common)])


def _changed(group: Sequence[Parameters]) -> dict[str, list[Any]]:
    """Return the values of each parameter that does not always have its default."""
    defaults = {key: default for parameters in group for key, (_, default) in parameters.items()}
    values = {key: [one.get(key, (default,))[0] for one in group] for key, default in defaults.items()}
    return {key: found for key, found in values.items() if any(value != defaults[key] for value in found)}


def _values(values: Sequence[Any]) -> str:
    distinct = list(dict.fromkeys(values))
    if all(isinstance(value, int | float) for value in distinct):
        distinct.sort()
        if len(distinct) > MOST_NUMBERS:
            return f"{len(distinct)} values from {_text(distinct[0])} to {_text(distinct[-1])}"
    return _listed(list(dict.fromkeys(map(_text, distinct))), "or")


def _text(value: Any) -> str:
    if value is None or value is MISSING:
        return "default"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        return f"[{', '.join(f'{item:g}' for item in value)}]"
    if isinstance(value, int | float):
        return f"{value:,}" if isinstance(value, int) else f"{value:.4g}"
    return PurePath(value).name


def _listed(texts: Sequence[str], word: str) -> str:
    return f"{', '.join(texts[:-1])} {word} {texts[-1]}" if len(texts) > 1 else "".join(texts)
