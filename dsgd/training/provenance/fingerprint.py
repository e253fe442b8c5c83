"""Digests of all that decides a result: they identify finished runs and the checkpoints of a run."""

from __future__ import annotations

import hashlib
import json
import sys
from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from functools import cache
from importlib import import_module
from importlib.metadata import version
from pathlib import Path
from typing import Any

from dsgd._moved import digest_name
from dsgd.data.groups import column_digest, column_of
from dsgd.introspection.object_contents import ADDRESS
from dsgd.introspection.own_code import code_digest
from dsgd.storage.later_settings import LATER_SETTINGS
from dsgd.storage.manifest import file_digest
from dsgd.training.provenance.corrections import corrections, reads_differently
from dsgd.training.provenance.own_parts import OURS, described, own_parts, undescribed
from dsgd.training.provenance.plugins import Plugin, carried
from dsgd.training.run import Run
from dsgd.training.settings.choices import settings_with
from dsgd.training.settings.parts import default_of
from dsgd.training.task import Task
from topologies import ALL_GRAPHS, ALL_WEIGHTS, Explicit, Topology
from topologies.arguments import about
from topologies.networks import EDGES, Custom
from topologies.schedules import gossips

SHIPPED = ("_experiments", "_benchmarks")  # inside a wheel, beside dsgd's own sources

# Raise it when a change makes any run's numbers others, so that studies and sweeps train their runs again instead of
# taking finished ones. tests/training/test_numerics.py says when.
NUMERICS = 1


def key(run: Run, script: bool = True, comments: bool = True) -> str:
    """Return the digest that identifies a run's result.

    It covers the run's description, its data and files, the user's own objects and sources, and `NUMERICS`. Fields with
    default values are left out, so that a later release can add a field. So is the network, unless it decides
    what is trained. Without `script` the text of the main script is left out too; see `digests_script`.
    Without `comments` it is the same for sources that differ only in comments, docstrings and layout.
    """
    annotations, run = _annotations(run), without_network(run)
    ignored = [] if script else [digest for _, digest in _sources_of("__main__", comments)[:1]]
    sources = [digest for digest in own_sources(run, comments) if digest not in ignored]
    parts = [f"numerics {NUMERICS}", _spelled(run), *_data(run), *sources, *corrections(run)]
    parts += [file_digest(path) for path in run.files()]
    parts += [*undescribed(run), *annotations]
    if run.dtype == "float64":
        parts += filter(None, [run.task.data.load().float64_digest])
    return hashlib.sha256("\n".join(parts).encode()).hexdigest()


def _annotations(run: Run) -> list[str]:
    """Return the node names and edge attributes of a networkx graph, if the network or the links depend on them."""
    if not isinstance(graph := gossips(run.topology, 0)[1], Explicit) or not graph.annotations:
        return []
    edges = isinstance(run.network, Custom) and EDGES in (run.network.latency, run.network.link_bandwidth)
    return [graph.annotations] * (edges or any(reads_differently(part, graph) for part in (run.network, run.links)))


def digests_script(run: Run) -> bool:
    """Return True if the run takes modules or functions from the main script, and has digests of all that it takes.

    Custom components, such as an algorithm, have no digest from before the run. Only their file identifies them.
    """
    parts = own_parts(run)
    undigested = tuple(part.value for part in parts if part.sha256 is None)
    return bool(parts) and "__main__" in _modules(run) and "__main__" not in _modules(undigested)


def without_network(run: Run) -> Run:
    """Return the run that trains the same numbers, without its network if that is possible."""
    return run if run.network is None or run.network_decides else replace(run, network=None)


def _spelled(value: Any) -> str:
    """Return the value's repr without fields that have their default, and without addresses."""
    if isinstance(value, tuple):
        return f"({', '.join(map(_spelled, value))})"
    if not is_dataclass(value):
        return repr(value) if isinstance(value, str) else digest_name(ADDRESS.sub("", repr(value)))
    settings = (
        value.settings()
        if isinstance(value, Run)
        else {f.name: getattr(value, f.name) for f in fields(value) if f.repr}
    )
    spelled = {f: _spelled(settings[f.name]) for f in fields(value) if f.repr}
    given = (f"{f.name}={text}" for f, text in spelled.items() if text != _spelled(default_of(f)))
    return f"{type(value).__qualname__}({', '.join(given)})"


def origin(run: Run) -> dict[str, str]:
    """Return the digests that a checkpoint stores: of the run's description, its data and files, and dsgd's sources."""
    run = without_network(run)
    own = hashlib.sha256("\n".join(sources).encode()).hexdigest()[:12] if (sources := own_sources(run)) else ""
    settings = dict(described(run))
    for name, counts in settings_with(Run, "digest").items():
        if counts == "never" or settings.get(name) == LATER_SETTINGS[name]:
            settings.pop(name, None)
    return {
        "run": digest_of(settings),
        "data": data_digest(run),
        "sources": f"{source_digest()} with torch {torch_series()}{f' and own parts {own}' if own else ''}",
        **({"code": digest_of(own_sources(run, comments=False))} if sources else {}),
    }


def data_digest(run: Run) -> str:
    """Return the SHA-256 of all data sets and user files that a run reads.

    Raise FileNotFoundError for a missing one.
    """
    data = [*_data(run), *(file_digest(path) for path in run.files())]
    return hashlib.sha256("\n".join(data).encode()).hexdigest()


def data_hashes(run: Run) -> list[str]:
    """Return the hashes of the data sets that a run reads."""
    return [*_data(run)]


def own_sources(run: Run, comments: bool = True) -> list[str]:
    """Return the hashes of the user's files that define parts of the run, and of the modules that they import."""
    return [digest for _, digest in own_files(run, comments)]


def own_files(run: object, comments: bool = True) -> list[tuple[str, str]]:
    """Return the files of `own_sources` for a run or a component, each as its name and hash."""
    modules = sorted({*_modules(run)})
    return [(Path(file).name, digest) for name in modules for file, digest in _sources_of(name, comments)]


def _sources_of(name: str, comments: bool) -> list[tuple[str, str]]:
    """Return the hashes of a plug-in as it was loaded, also for a part from one of its imported modules."""
    plugins = [plugin for plugin in carried() if name in (plugin.name, *(module.name for module in plugin.imports))]
    file = getattr(sys.modules.get(name), "__file__", None)
    if file and not plugins:
        plugins = [Plugin(name, file, Path(file).read_bytes()).with_imports()]
    found = []
    for plugin in plugins:
        found.append((plugin.file, plugin.sha256 if comments else code_digest(plugin.source)))
        found += [(module.file, module.sha256 if comments else module.code_sha256) for module in plugin.imports]
    return found


def _modules(value: Any) -> Iterator[str]:
    """Yield the modules, other than dsgd's, of all parts in a run and of the functions in a topology."""
    if value is None or type(value) in (bool, int, float, str):  # most are, and a sweep asks several times per run
        return
    if isinstance(value, tuple):
        for item in value:
            yield from _modules(item)
    elif callable(value) and not is_dataclass(value):
        home = getattr(value, "__module__", None)  # a method of C has none
        if home and home.partition(".")[0] not in (*OURS, "torch"):
            yield home
    elif is_dataclass(value):
        named = (
            (ALL_GRAPHS.get(str(value.graph)), ALL_WEIGHTS.get(value.weights)) if isinstance(value, Topology) else ()
        )
        for defined in (type(value), *filter(None, named)):
            if defined.__module__.partition(".")[0] not in OURS:
                yield defined.__module__
        for f in fields(value):
            yield from _modules(getattr(value, f.name))


def data_sources(run: Run) -> list[Any]:
    """List every data set in the run: for training, for pre-training, and for metrics."""
    return [part for part in _data_parts(run) if hasattr(part, "load")]


def _data(run: Any) -> Iterator[str]:
    """Yield the hash of every data set in the run, and of a column by which a task divides one."""
    for value in _data_parts(run):
        if isinstance(value, Task) and (name := column_of(value.partition)) is not None:
            data = value.data.load()
            with about("task.partition"):
                digest = column_digest(name, data)
            yield digest
        if hasattr(value, "load"):
            yield value.load().sha256


def _data_parts(value: Any) -> Iterator[Any]:
    """Yield the tasks and the data sets in a value."""
    if isinstance(value, Task) or hasattr(value, "load"):
        yield value
    if hasattr(value, "load"):
        return
    if isinstance(value, tuple):
        for item in value:
            yield from _data_parts(item)
    elif is_dataclass(value):
        for f in fields(value):
            yield from _data_parts(getattr(value, f.name))


@cache
def source_digest() -> str:
    """Return the SHA-256 of every .py file of `dsgd` and `topologies`."""
    digest = hashlib.sha256()
    for package in (Path(import_module(name).__path__[0]) for name in OURS):
        for path in sorted(package.rglob("*.py")):
            inside = path.relative_to(package)
            if inside.parts[0] not in SHIPPED:
                digest.update(f"{package.name}/{inside.as_posix()}\n".encode())
                digest.update(path.read_bytes())
    return digest.hexdigest()


@cache
def torch_series() -> str:
    """Return torch's major.minor version."""
    return ".".join(version("torch").split(".")[:2])


def digest_of(config: object) -> str:
    """Return the SHA-256 of a configuration's plain values."""
    return hashlib.sha256(json.dumps(config, sort_keys=True).encode()).hexdigest()
