"""Read what `--model`, `--data` and `--loss` name, when a program passes it: a class, a function, or data."""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableSequence
from dataclasses import is_dataclass
from functools import partial
from typing import Any

from dsgd.data import PARTITIONS, DataSource
from dsgd.data.returned import is_data_mapping, is_source, source_of
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.module_copies import copied_to_host
from dsgd.errors import ConfigError, KnobError
from dsgd.introspection.digests import digest
from dsgd.introspection.signatures import required_arguments, signature
from dsgd.learning_task.losses import TorchLoss
from dsgd.learning_task.task import Task
from dsgd.models.own import own_model
from dsgd.settings.parts import part
from dsgd.settings.registry import KINDS
from dsgd.settings.user_arguments import BoundData, BoundLoss, BoundModel, bind, is_recordable
from topologies.arguments import about


def plain_containers(value: Any) -> Any:
    """Return a setting with lists and dicts in place of other containers, such as Hydra's."""
    if isinstance(value, Mapping) and not is_data_mapping(value):
        return {key: plain_containers(item) for key, item in value.items()}
    if isinstance(value, MutableSequence) and not callable(value):
        return [*map(plain_containers, value)]
    return value


def with_user_objects(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's settings with its data converted, and `{"name": Net, "width": 8}` as a part."""
    found = dict(settings)
    for key in ("model", "task", "loss"):
        # Settings may come from a stranger's file, so a text never runs code.
        if isinstance(text := found.get(key), str) and ".py:" in text and text not in KINDS[key].table:
            file, _, name = text.rpartition(":")
            raise ConfigError(f"{key}: got {text!r}; expected {key}={name}, after you import {name} from {file}")
    if "task" in found:
        found["task"] = task_of(found["task"])
    found = {name: plain_containers(value) for name, value in found.items()}
    for key in ("model", "loss"):
        if isinstance(found.get(key), Mapping) and callable(function := found[key].get("name")):
            arguments = {name: value for name, value in found[key].items() if name != "name"}
            found[key] = _with_arguments(key, function, arguments)
    return found


def task_of(given: Any) -> Any:
    """Return the task of data or of a function that returns them. A task that is given by name stays as it is."""
    if isinstance(given, Task) and not is_source(given.data):
        return Task(_source(given.data, {}), part(PARTITIONS, "iid", given.partition, "task.partition"))
    if isinstance(given, Task) and isinstance(given.partition, str | Mapping):
        return Task(given.data, part(PARTITIONS, "iid", given.partition, "task.partition"))
    if isinstance(given, Mapping) and not is_data_mapping(given):
        if isinstance(given.get("name"), str | int | float | None):
            return given
        arguments = {name: plain_containers(value) for name, value in given.items() if name != "name"}
        partition = part(PARTITIONS, "iid", arguments.pop("partition", {}), "task.partition")
        return Task(_source(given["name"], arguments), partition)
    if isinstance(given, Task | str | int | float | None) or (isinstance(given, type) and hasattr(given, "load")):
        return given
    if hasattr(given, "partition") and not hasattr(given, "__getitem__"):  # a custom task
        return given
    return Task(given if is_source(given) else _source(given, {}))


def is_data_function(given: Any) -> bool:
    """Return True for a function or a class that returns data."""
    return callable(given) and (isinstance(given, type) or not hasattr(given, "__getitem__"))


def _source(given: Any, arguments: dict[str, Any]) -> DataSource:
    import torch

    reader = arguments.pop("reader", None)
    if not is_data_function(given):
        if arguments:
            wanted = "only task.partition and task.reader"
            raise KnobError(f"task.{min(arguments)}", f"got it beside an object as the task; expected {wanted}")
        with drawing(0, torch.device("cpu")), about("task"):
            return source_of(given, reader)

    function, recorded = _split_arguments("task", given, arguments)
    function = bind(function, recorded)
    if missing := required_arguments(function):
        raise KnobError(f"task.{missing[0]}", f'missing; give task={{"name": FUNCTION, "{missing[0]}": ...}}')
    with drawing(0, torch.device("cpu")):  # as for --data, so that all runs get the same random data
        returned = function()
        with about("task"):
            source = source_of(returned, reader)
    if reader:
        recorded["reader"] = reader
    if not recorded:
        return source
    data = source.load()
    return BoundData(object_name(given), data.sha256, data, arguments=recorded)


def _with_arguments(key: str, given: Callable[..., Any], arguments: Mapping[str, Any]) -> Any:
    function, recorded = _split_arguments(key, given, arguments)
    if not recorded:
        return function
    if key == "loss":
        return BoundLoss(object_name(given), digest(function), recorded, function, loss_of(bind(function, recorded)))
    own_model(bind(function, recorded))  # which refuses missing arguments
    return BoundModel(object_name(given), digest(function), factory=function, arguments=recorded)


def _split_arguments(
    key: str, function: Callable[..., Any], arguments: Mapping[str, Any]
) -> tuple[Callable[..., Any], dict[str, Any]]:
    """Return the function with those arguments that are objects, and the others, which a folder can record."""
    if arguments and hasattr(function, "forward") and not isinstance(function, type):
        raise KnobError(f"{key}.{min(arguments)}", "got it beside a module that is built; expected the module's class")
    try:
        signature(function).bind_partial(**arguments)
    except TypeError as error:
        raise KnobError(key, f"{error}; expected {', '.join(signature(function).parameters) or 'none'}") from None
    recorded = {name: arguments[name] for name in sorted(arguments) if is_recordable(arguments[name])}
    objects = {name: value for name, value in arguments.items() if name not in recorded}
    return (partial(function, **objects) if objects else function), recorded


def definition_of(given: Any) -> Any:
    """Return the class or function behind a user's object."""
    given = given.func if isinstance(given, partial) else given
    return given if hasattr(given, "__name__") else type(given)


def object_name(given: Any) -> str:
    """Return the name of that class or function."""
    return str(definition_of(given).__name__).strip("<>")


def creates_loss(given: Any) -> bool:
    """Return True for the class of a loss, and for a function that returns a loss."""
    function = getattr(given, "func", given)
    if isinstance(function, type):
        return True
    if not callable(given) or hasattr(given, "forward"):
        return False
    try:
        signature(given).bind_partial("outputs", "labels")
    except TypeError:
        return True
    except ValueError:  # a function of C
        return False
    first, *_ = signature(given).parameters.values()
    return isinstance(first.default, int | float | str)


def loss_of(given: Any) -> Any:
    """Return the loss that a class, a function or a torch loss stands for."""
    if not is_dataclass(given) and creates_loss(given):
        if missing := required_arguments(given):
            raise KnobError("loss", f"got one that needs {missing[0]}; expected a function of outputs and labels")
        given = given()
    return _torch_loss(given)


def _torch_loss(given: Any) -> Any:
    """Return the loss that one of torch's stands for. Any other object stays as it is."""
    function = getattr(given, "func", given)
    if getattr(function, "__module__", "") not in ("torch.nn.modules.loss", "torch.nn.functional"):
        return given
    from torch import nn

    on_gpu = isinstance(given, nn.Module) and any(weight.is_cuda for weight in given.buffers())
    return TorchLoss(object_name(given), digest(given), copied_to_host(given) if on_gpu else given)
