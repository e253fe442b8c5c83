"""A user's model, loss or data with arguments that a folder records, as in `model={"name": Net, "width": 8}`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.models.own import Own as OwnModel

if TYPE_CHECKING:
    from torch import Tensor, nn


class Arguments(dict[str, Any]):
    """A mapping as the value of an argument. A function may read it by attribute, like the `args` of argparse."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(f"the mapping has no key {name!r}; set it beside the others, {', '.join(self)}")
        return _readable(self[name])


def bind(function: Callable[..., Any], arguments: Mapping[str, Any]) -> Callable[..., Any]:
    """Return the function with copies of these settings as keyword arguments."""
    values = {name: _readable(deepcopy(value)) for name, value in arguments.items()}
    return partial(function, **values) if values else function


def _readable(value: Any) -> Any:
    return Arguments(value) if type(value) is dict else value


def is_recordable(value: Any) -> bool:
    """Return True for a value that a configuration can hold."""
    if isinstance(value, dict):
        return all(type(key) is str and is_recordable(item) for key, item in value.items())
    if type(value) in (list, tuple):
        return all(map(is_recordable, value))
    return value is None or type(value) in (bool, int, float, str)


@dataclass(frozen=True)
class BoundModel(OwnModel):
    """A class or function that builds a module. Its digest leaves out the `arguments`."""

    arguments: dict[str, Any] = field(default_factory=dict, hash=False)

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        assert self.factory is not None
        return OwnModel(self.name, self.sha256, factory=bind(self.factory, self.arguments)).build(shape, classes)


@dataclass(frozen=True)
class BoundData(OwnData):
    """The data that a function has returned for its `arguments`."""

    arguments: dict[str, Any] = field(default_factory=dict, hash=False)


@dataclass(frozen=True)
class BoundLoss:
    """The `loss` that a class or function gives with its `arguments`, which its digest leaves out."""

    name: str
    sha256: str
    arguments: dict[str, Any] = field(hash=False)
    function: Callable[..., Any] = field(repr=False, compare=False)
    loss: Callable[[Tensor, Tensor], Tensor] = field(repr=False, compare=False)

    def __dsgd_loss__(self) -> Callable[[Tensor, Tensor], Tensor]:
        return self.loss

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        return self.loss(outputs, y)
