"""Import the code that the user gives to `dsgd.load`, and bind it to the arguments that a folder has recorded."""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, is_dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.errors import ConfigError, Problem, UserError
from dsgd.introspection.signatures import signature
from dsgd.learning_task.task import TASKS, Task
from dsgd.models.own import BESIDE, own_model
from dsgd.models.own import Own as OwnModel
from dsgd.provenance import plugins
from dsgd.provenance.plain_code import create_loss, load_data, model_factory, object_in
from dsgd.settings.parts import built
from dsgd.settings.run_fields import read_task
from dsgd.settings.user_arguments import BoundModel
from dsgd.settings.user_objects import is_data_function, object_name, task_of, with_user_objects


class OtherExamples(Problem):
    """The given data are not those that a folder was trained on."""


@dataclass(frozen=True)
class UserCode:
    """The user's model, data and loss by option, the modules of those that were named by file, and all named files."""

    objects: dict[str, Any]
    homes: dict[str, ModuleType]
    files: list[plugins.Plugin]


def import_code(given: Mapping[str, Any], plugin_files: Sequence[str | Path]) -> UserCode:
    """Run the user's files. `given` has the model, data or loss, each as an object or as FILE.py:NAME."""
    files = [plugins.import_file(file)[0] for file in plugin_files if not _is_imported(file)]
    objects = dict(given)
    homes = {}
    try:
        for file, parts in plugins.files_of({option: text for option, text in given.items() if isinstance(text, str)}):
            plugin, module = plugins.import_file(file, parts)
            files.append(plugin)
            for option, name in parts:
                objects[option] = object_in(module, str(file), option, name)
                homes[option] = module
    except ConfigError as error:
        raise ConfigError(*(problem.removeprefix("--") for problem in error.problems)) from None
    return UserCode(objects, homes, files)


def bind_code(code: UserCode, config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of the user's model and loss."""
    settings = {}
    if "model" in code.objects:
        settings = _model_settings(config, code.objects["model"])
    if "loss" in code.objects:
        settings["loss"] = _loss(config["loss"], code.objects["loss"])
    return settings


def _is_imported(file: str | Path) -> bool:
    """Return True if the program has imported a plug-in itself, whose names cannot be registered twice."""
    with suppress(KeyError, TypeError):
        return Path(inspect.getfile(sys.modules[Path(file).stem])).resolve() == Path(file).resolve()
    return False


def _parameters(recorded: Mapping[str, Any]) -> dict[str, Any]:
    """Return the recorded arguments of a part, with tuples for lists, as a part holds them."""
    parameters = recorded.get("arguments", {}) if "sha256" in recorded else recorded
    parameters = {name: value for name, value in parameters.items() if name not in ("name", "partition")}
    return {name: tuple(value) if isinstance(value, list) else value for name, value in parameters.items()}


def split_arguments(given: Any) -> tuple[Any, dict[str, Any]]:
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
    given, arguments = split_arguments(model)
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
    given, arguments = split_arguments(loss)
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


def candidate_tasks(code: UserCode, recorded: Mapping[str, Any]) -> list[Task]:
    """Return the ways to put the user's data into the recorded task."""
    given, home = code.objects["data"], code.homes.get("data")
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
            raise ConfigError(f"{error}; for a custom partition, give task=dsgd.Task(data, partition)") from None
        candidates.append(given)
    return candidates


def has_examples(task: Task, sha256: str | None) -> bool:
    with suppress(UserError):
        return sha256 in (None, task.data.load().sha256)
    return False
