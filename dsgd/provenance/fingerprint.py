"""Digests of all that decides a result: they identify finished runs and the checkpoints of a run."""

from __future__ import annotations

import hashlib
import json
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from functools import cache
from importlib import import_module
from importlib.metadata import version
from itertools import chain
from pathlib import Path
from typing import Any

from dsgd.algorithms.traits import is_built_in
from dsgd.data.adapters.custom import Own as OwnData
from dsgd.data.groups import column_digest, column_of
from dsgd.data.lazy.digest import check_files_unchanged, read_data
from dsgd.data.lazy.reader import Reader
from dsgd.data.lazy.rows import LazyRows
from dsgd.data_arrays.representatives import layers_of
from dsgd.introspection.calls import once_per_call
from dsgd.introspection.digests import Reading
from dsgd.introspection.object_contents import ADDRESS
from dsgd.introspection.own_code import file_of, is_installed
from dsgd.introspection.running_code import source_of_module
from dsgd.learning_task.pretraining import Saved
from dsgd.learning_task.task import Task, data_parts
from dsgd.provenance.own_modules import Module, module_of, modules_of
from dsgd.provenance.own_parts import OURS, described, own_digests, own_parts
from dsgd.provenance.plugins import carried
from dsgd.settings.spec import RunSpec
from dsgd.storage.files import canonical
from dsgd.storage.manifest import file_digest
from dsgd.storage.weight_files import read_weight_file
from topologies import GRAPHS, WEIGHTS, Topology
from topologies.arguments import about

# Raise the number when a change makes all runs' numbers others, so that studies and sweeps train their runs again
# instead of taking finished ones. tests/training/test_numerics.py says when.
NUMERICS = "numerics 1"
SHIPPED = ("_experiments", "_benchmarks")  # inside a wheel, beside dsgd's own sources


def key(run: RunSpec) -> str:
    """Return the digest of all that decides a run's result, which names its folder in a sweep.

    It leaves out the network, unless that decides what is trained. It changes whenever dsgd gains a setting.
    """
    settings = ADDRESS.sub("", canonical(described(without_network(run))))
    return digest_of([settings, contents_digest(run)])


@once_per_call
def contents_digest(run: RunSpec) -> str:
    """Return the digest of what decides a run's result beside its settings: data, files and code."""
    run = without_network(run)
    code = [module.code_sha256 for module in counted_modules(run)]
    code += [part.sha256 for part in own_parts(run) if part.sha256]
    code += own_digests(run)
    code += [reading.sha256 for reading in lazy_readings(run)]  # a Dataset may have changed since it was given
    unrounded = run.task.data.load().float64_digest if run.dtype == "float64" else ""
    return digest_of([type(run).__qualname__, data_digest(run), unrounded, code, [NUMERICS, *_saved_model(run)]])


def _saved_model(run: RunSpec) -> Iterator[str]:
    """Yield what decides a warm start beside the bytes of its file: the record of which replicas count."""
    if not isinstance(run.pretraining, Saved):
        return
    with suppress(OSError, ValueError):  # the start itself reports it
        file = read_weight_file(Path(run.pretraining.path), verify=False)
        if not file.record.inferred:
            yield f"the saved model is {file.digest()}"


def counted_modules(run: RunSpec) -> list[Module]:
    """List the run's `own_modules`, without the main script where that is possible: it changes with each added seed."""
    return [module for module in own_modules(run) if module.name != "__main__" or not _digests_script(run)]


def _digests_script(run: RunSpec) -> bool:
    """Return True if the run takes modules or functions from the main script, and has digests of all that it takes.

    Custom components, such as an algorithm, have no digest from before the run. Only their file identifies them.
    """
    parts = own_parts(run)
    undigested = tuple(part.value for part in parts if part.sha256 is None)
    return bool(parts) and "__main__" in _modules(run) and "__main__" not in _modules(undigested)


def without_network[Run: RunSpec](run: Run) -> Run:
    """Return the run that trains the same numbers, without its network if that is possible."""
    return run if run.network is None or run.network_decides else replace(run, network=None)


def origin(run: RunSpec) -> dict[str, str]:
    """Return the digests that a checkpoint stores: of the run's data and files, and of the user's code."""
    run = without_network(run)
    return {"data": data_digest(run), "code": digest_of([module.code_sha256 for module in own_modules(run)])}


def data_digest(run: RunSpec, former_hashes: Mapping[str, str] | None = None) -> str:
    """Return the SHA-256 of all data sets and user files that a run reads.

    `former_hashes` replace those of the files that a folder has in another encoding. Raise FileNotFoundError for a
    missing file.
    """
    data = [*_data(run)]
    for path in run.files():
        sha256 = file_digest(path)
        data.append(former_hashes.get(sha256, sha256) if former_hashes else sha256)
    return hashlib.sha256("\n".join(data).encode()).hexdigest()


def data_hashes(run: RunSpec) -> list[str]:
    """Return the hashes of the data sets that a run reads."""
    return [*_data(run)]


def own_modules(value: object) -> list[Module]:
    """List the user's modules that define parts of a run or a component, and those that they import, as they run."""
    return [module for name in sorted({*_modules(value)}) for module in with_imports(name)]


@once_per_call
def with_imports(name: str) -> list[Module]:
    """List a module and its imports; for a plug-in, or one of its imports, the plug-in as it was loaded."""
    plugins = [plugin for plugin in carried() if name in (plugin.name, *(module.name for module in plugin.imports))]
    if plugins:
        loaded = ((module_of(plugin.name, plugin.file, plugin.source), *plugin.imports) for plugin in plugins)
        return [*chain.from_iterable(loaded)]
    if (file := file_of(name)) is None:
        return []
    source = source_of_module(name, file)
    return [module_of(name, file, source), *modules_of(name, file, source, as_they_run=True)]


def lazy_readers(task: Task) -> list[Reader]:
    """List the readers of a task's Datasets that are read when needed. This loads custom data."""
    source = layers_of(task.data)[-1]
    if is_built_in(type(source)) and not isinstance(source, OwnData):
        return []
    data = source.load()
    splits = filter(None, (data.train, data.test, data.validation))
    return [split.x.source.reader for split in splits if isinstance(split.x, LazyRows)]


def lazy_readings(run: RunSpec) -> list[Reading]:
    """Take apart the lazy Datasets that a program has given, without their arrays and files."""
    is_given = not any(part.place.startswith("task.data") for part in own_parts(run))
    return [*map(_read_lazy, lazy_readers(run.task))] if is_given else []


@once_per_call
def _read_lazy(reader: Reader) -> Reading:
    reading = read_data(reader, entries=False)
    check_files_unchanged(reader, reading)
    return reading


def _modules(value: Any) -> Iterator[str]:
    """Yield the modules, other than dsgd's and Python's, of all parts in a run and of the functions in a topology."""
    if value is None or type(value) in (bool, int, float, str):  # most are, and a sweep asks several times per run
        return
    if isinstance(value, tuple):
        for item in value:
            yield from _modules(item)
    elif callable(value) and not is_dataclass(value):
        home = getattr(value, "__module__", None)  # a method of C has none
        if home and home.partition(".")[0] not in (*OURS, "torch") and not _is_standard(home):
            yield home
    elif is_dataclass(value):
        named = (GRAPHS.get(str(value.graph)), WEIGHTS.get(value.weights)) if isinstance(value, Topology) else ()
        for defined in (type(value), *filter(None, named)):
            if defined.__module__.partition(".")[0] not in OURS:
                yield defined.__module__
        for f in fields(value):
            yield from _modules(getattr(value, f.name))


def _is_standard(module: str) -> bool:
    """Return True for a module of Python's own library, such as that of `partial`."""
    return module.partition(".")[0] in sys.stdlib_module_names and is_installed(module)


def _data(run: Any) -> Iterator[str]:
    """Yield the hash of every data set in the run, and of a column by which a task divides one."""
    for value in data_parts(run):
        if isinstance(value, Task) and (name := column_of(value.partition)) is not None:
            data = value.data.load()
            with about("task.partition"):
                digest = column_digest(name, data)
            yield digest
        if hasattr(value, "load"):
            yield value.load().sha256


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
