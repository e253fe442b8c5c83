"""Rebuild the run of a finished folder from its configuration and from the code that the user names.

The folder only supplies settings. It never decides which file runs.
"""

from __future__ import annotations

import hashlib
import inspect
import re
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, is_dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import ConfigError, UserError
from dsgd.introspection.digests import digest
from dsgd.introspection.own_code import code_digest
from dsgd.introspection.signatures import signature
from dsgd.models.own import BESIDE, own_model
from dsgd.models.own import Own as OwnModel
from dsgd.recording.identity import CODE, SOURCES, recorded_identity
from dsgd.recording.job import BESIDE_RUN
from dsgd.recording.known_faults import with_recorded_loss
from dsgd.recording.sampling_rule import recorded_task
from dsgd.storage.run_folder import (
    CONFIG,
    read_config,
    read_summary,
    steps_of,
)
from dsgd.training.provenance import plugins
from dsgd.training.provenance.old_tables import recorded_config
from dsgd.training.provenance.plain_code import create_loss, load_data, model_factory, object_in
from dsgd.training.run import Run
from dsgd.training.settings.parts import built
from dsgd.training.settings.run_fields import read_task
from dsgd.training.settings.user_arguments import BoundModel
from dsgd.training.settings.user_objects import (
    definition_of,
    is_data_function,
    object_name,
    task_of,
    with_user_objects,
)
from dsgd.training.task import TASKS, Task


@dataclass(frozen=True)
class Reopened:
    """A folder's run, as far as it can be rebuilt.

    Args:
        run: The run, with defaults in place of the missing settings.
        missing: The settings that cannot be rebuilt, each with the reason.
        config: The folder's configuration.
    """

    run: Run
    missing: dict[str, str]
    config: dict[str, Any]


def reopen_run(path: Path, code: Mapping[str, Any], plugin_files: Sequence[str | Path] = ()) -> Reopened:
    """Rebuild a folder's run. `code` has the user's model, data or loss, each as an object or as FILE.py:NAME."""
    config = recorded_config(path / CONFIG, read_config(path))
    settings = {name: value for name, value in config.items() if name not in BESIDE_RUN}
    missing = {}
    for file in plugin_files:
        if not _is_imported(file):
            _warn_of_edits(path, config, plugins.import_file(file)[0])

    objects, homes = _objects(path, config, code)
    if "model" in objects:
        settings.update(_model_settings(config, objects["model"]))
    if "loss" in objects:
        settings["loss"] = _loss(config["loss"], objects["loss"])
    if "data" in objects:
        if task := _task(path, config["task"], objects["data"], homes.get("data")):
            settings["task"] = task
        else:
            missing["task"] = f"data: got other examples than {path} was trained on"
            warnings.warn(f"{missing['task']}; the models open, but cannot be measured", stacklevel=1)
    with filtered_warnings("ignore"):  # the training has shown them
        run = _known_part(path, settings, missing)
    if not missing.keys() & {"task", "loss"}:
        run = with_recorded_loss(path, run)
    return Reopened(run, missing, config)


def _known_part(path: Path, settings: Mapping[str, Any], missing: dict[str, str]) -> Run:
    """Return the run without the settings that `Run` refuses, and add these to `missing`."""
    while True:
        known = {name: value for name, value in settings.items() if name not in missing}
        if missing:  # a length in epochs or seconds follows from other settings
            known.update(steps=steps_of(path), epochs=None, seconds=None)
        if "topology" in missing:
            known["topology"] = {"graph": "ring", "n": settings["topology"]["n"]}
        try:
            return Run(**known)
        except UserError as error:
            problems = {re.split(r"[.:[ ]", line)[0]: line for line in str(error).splitlines()}
            refused = problems.keys() & settings.keys() - missing.keys()
            if not refused:
                raise
            missing.update({name: problems[name] for name in refused})


def _is_imported(file: str | Path) -> bool:
    """Return True if the program has imported a plug-in itself, whose names cannot be registered twice."""
    with suppress(KeyError, TypeError):
        return Path(inspect.getfile(sys.modules[Path(file).stem])).resolve() == Path(file).resolve()
    return False


def _objects(
    path: Path, config: Mapping[str, Any], code: Mapping[str, Any]
) -> tuple[dict[str, Any], dict[str, ModuleType]]:
    """Return the user's objects, and the modules of those that were named by their file. Warn of other sources."""
    objects = {option: given for option, given in code.items() if not isinstance(given, str)}
    for option in objects.keys() - {"data"}:  # the data have their own hash
        _warn_of_other_source(path, config, option, _split(objects[option])[0])
    homes = {}
    try:
        for file, parts in plugins.files_of({option: code[option] for option in code.keys() - objects.keys()}):
            plugin, module = plugins.import_file(file, parts)
            _warn_of_edits(path, config, plugin)
            for option, name in parts:
                objects[option] = object_in(module, str(file), option, name)
                homes[option] = module
    except ConfigError as error:
        raise ConfigError(*(problem.removeprefix("--") for problem in error.problems)) from None
    for option in objects.keys() - {"data"}:
        _warn_of_other_name(path, config[option], option, _split(objects[option])[0])
    return objects, homes


def _parameters(recorded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the recorded arguments of a part, with tuples for lists, as a part holds them."""
    parameters = recorded.get("arguments", {}) if "sha256" in recorded else recorded
    parameters = {name: value for name, value in parameters.items() if name not in ("name", "partition")}
    return {name: tuple(value) if isinstance(value, list) else value for name, value in parameters.items()}


def _split(given: Any) -> tuple[Any, dict[str, Any]]:
    """Return the user's object, and the arguments that the user gives beside it as {"name": Net, "width": 8}."""
    if isinstance(given, BoundModel):
        return given.factory, given.arguments
    if isinstance(given, OwnModel):
        return given.factory or given.module, {}
    if not isinstance(given, Mapping):
        return given, {}
    return given.get("name"), {name: value for name, value in given.items() if name != "name"}


def _model_settings(config: Mapping[str, Any], model: Any) -> dict[str, Any]:
    """Return the user's model with the recorded arguments, and the recorded initial weights if there are any."""
    recorded = config["model"]
    given, arguments = _split(model)
    parameters = _parameters(recorded) | arguments
    if hasattr(given, "build") and not hasattr(given, "forward"):  # a registered model
        return {"model": built(given, parameters, "model") if isinstance(given, type) else given}
    if not callable(given):
        raise ConfigError(f"model: got {type(given).__name__}; expected a module, its class, or 'FILE.py:NAME'")

    settings: dict[str, Any] = {}
    if recorded.get("weights") and config["pretraining"]["name"] == "scratch":  # the file has the frozen weights
        settings["pretraining"] = {"name": "saved", "path": recorded["weights"]}
    if _is_instance(given):
        own = own_model(given)
    elif "sha256" in recorded:
        own = own_model(_as_in_program("model", given, recorded, arguments))
    else:
        own = own_model(model_factory(given, {name: parameters[name] for name in parameters.keys() - {*BESIDE}}))
    return settings | {"model": replace(own, name=object_name(given), smooth=recorded.get("smooth", False))}


def _loss(recorded: Mapping[str, Any], loss: Any) -> Any:
    given, arguments = _split(loss)
    parameters = _parameters(recorded) | arguments
    if is_dataclass(given):
        return built(given, parameters, "loss") if isinstance(given, type) else given
    if not callable(given):
        raise ConfigError(f"loss: got {type(given).__name__}; expected a loss, its class, or 'FILE.py:NAME'")
    if _is_instance(given):
        for name, value in parameters.items():
            if isinstance(own := getattr(given, name, None), int | float | str) and own != value:
                warnings.warn(f"loss: got {name}={own!r}, but the run was trained with {value!r}", stacklevel=1)
        return given
    if "sha256" in recorded:
        return _as_in_program("loss", given, recorded, arguments)
    return create_loss(given, parameters)


def _is_instance(given: Any) -> bool:
    return hasattr(given, "forward") and not isinstance(given, type)


def _as_in_program(key: str, given: Any, recorded: Mapping[str, Any], arguments: Mapping[str, Any]) -> Any:
    """Return the part that a program has trained. A function without arguments may stand for one that had some."""
    kept = recorded.get("arguments", {}) if signature(given).parameters else {}
    return with_user_objects({key: {"name": given, **kept, **arguments}})[key]


def _task(path: Path, recorded: Mapping[str, Any], given: Any, home: ModuleType | None) -> Task | None:
    """Return the recorded task on the user's data; None if it has other examples than the run was trained on."""
    inner = recorded
    while inner["name"] in TASKS and isinstance(inner.get("source"), Mapping):
        inner = inner["source"]
    if is_data_function(given) and ".py:" in inner["name"]:
        data = load_data(given, object_name(given), _parameters(inner), home)
        given = OwnData(object_name(given), data.sha256, data)
    elif is_data_function(given):
        given = {"name": given, **inner.get("arguments", {})}
    own = task_of(given)
    if not isinstance(own, Task):
        raise ConfigError(f"data: got {type(given).__name__}; expected the data, their function, or 'FILE.py:NAME'")

    def around(section: Mapping[str, Any]) -> Any:
        return own.data if section is inner else {**section, "source": around(section["source"])}

    # The user's data are the source of the recorded task, as of label noise, or the whole of it.
    candidates = []
    with suppress(UserError):
        if inner is not recorded:
            candidates.append(read_task(around(recorded), "task"))
    try:
        candidates.append(task_of({"name": own.data, "partition": recorded["partition"]}))
    except UserError as error:
        if not isinstance(given, Task):
            raise ConfigError(f"{error}; for a custom partition, give data=dsgd.Task(data, partition)") from None
        candidates.append(given)
    trained_on = read_summary(path).get("data_sha256")
    return next((task for task in candidates if _has_examples(recorded_task(path, task), trained_on)), None)


def _has_examples(task: Task, sha256: str | None) -> bool:
    with suppress(UserError):
        if isinstance(task.data, OwnData) and task.data.has_two_readings:
            return any(task.data.read_for(causal).sha256 == sha256 for causal in (False, True))
        return sha256 in (None, task.data.load().sha256)
    return False


def _recorded_hashes(path: Path, config: Mapping[str, Any]) -> set[str]:
    """Return the hashes of the user's files from which the run was trained."""
    identity = recorded_identity(path)
    parts = identity.parts if identity else {}
    hashes = {*parts.get(SOURCES, {}).values(), *parts.get(CODE, {}).values()}
    for plugin in config.get("plugins", ()):
        hashes.update([plugin.get("sha256"), plugin.get("code_sha256"), *plugin.get("imports", {}).values()])
    return hashes


def _is_recorded(source: bytes, hashes: set[str]) -> bool:
    return hashlib.sha256(source).hexdigest() in hashes or code_digest(source) in hashes


def _warn_of_edits(path: Path, config: Mapping[str, Any], plugin: plugins.Plugin) -> None:
    if [option for option, _ in plugin.parts] == ["data"]:
        return
    hashes = _recorded_hashes(path, config)
    files = {plugin.file: plugin.source} | {one.file: one.source for one in plugin.imports if one.source}
    edited = [file for file, source in files.items() if not _is_recorded(source, hashes)]
    if edited and plugin.code_sha256 not in hashes:
        warnings.warn(f"{edited[0]} is not among the source files that {path} has recorded", stacklevel=1)


def _warn_of_other_source(path: Path, config: Mapping[str, Any], option: str, given: Any) -> None:
    if config[option].get("sha256") == digest(given):
        return
    try:
        file = Path(inspect.getfile(definition_of(given)))
        is_same = _is_recorded(file.read_bytes(), _recorded_hashes(path, config))
    except (OSError, TypeError):  # as for a class in a notebook
        is_same = False
    if not is_same:
        got = f"{object_name(given)}, whose source differs from that of {path}, or cannot be compared with it"
        warnings.warn(f"{option}: got {got}; dsgd uses it as it is", stacklevel=1)


def _warn_of_other_name(path: Path, recorded: Mapping[str, Any], option: str, given: Any) -> None:
    """Warn of another class or function from the right file."""
    name = str(recorded["name"]).rpartition(":")[2]
    namespace = getattr(sys.modules.get(definition_of(given).__module__), "__dict__", {})
    if hasattr(given, "__name__") and namespace.get(name, given) not in (given, partial):
        warnings.warn(f"{option}: got {object_name(given)}, but {path} was trained with {name}", stacklevel=1)
