"""Use your own torch module as a model."""

from __future__ import annotations

import inspect
from bdb import BdbQuit
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, get_type_hints

from dsgd.declarations import declared
from dsgd.ensemble.kernels.kept_module import KeptModule, keep, kept_as
from dsgd.ensemble.kernels.module_copies import copied, copied_to_host
from dsgd.ensemble.modules.state import ModuleState
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import InputError, KnobError
from dsgd.introspection.digests import digest
from dsgd.introspection.signatures import required_arguments, signature
from dsgd.models.model import Model, ModelTraits
from dsgd.models.weights import load_weights

if TYPE_CHECKING:
    from torch import nn

BESIDE = ("smooth", "weights", "build", "files")  # names that every model has already
CLASSES = ("num_classes", "n_classes", "classes")  # arguments that the data fill in
SHAPES = ("shape", "input_shape")


def from_torch(factory: Callable[..., nn.Module]) -> type[Model]:
    """Decorate a function that builds a PyTorch module, so that `dsgd.register` accepts it as a model.

    You need this decorator only to select a model by name. The setting `model` accepts the function itself.

    Args:
        factory: A function `(shape, classes, *, ...)` that returns a module. Its keyword arguments become the model's
            settings, and need type annotations.

    Returns:
        The model's class, which has two more settings. `smooth` declares that the loss has four continuous derivatives
        in the parameters. `weights` is the path of a safetensors state dict with the initial weights.

    Raises:
        ValueError: The function has other arguments, or builds an unsuitable module.

    >>> from torch import nn
    >>> import dsgd
    >>> @dsgd.register("model", "net")
    ... @dsgd.models.from_torch
    ... def net(shape, classes, *, width: int = 8):
    ...     return nn.Sequential(nn.Flatten(), nn.LazyLinear(width), nn.ReLU(), nn.Linear(width, classes))
    >>> dsgd.Run(model={"name": "net", "width": 32}).model.width
    32
    """
    name = getattr(factory, "__name__", type(factory).__name__)
    return model_class(factory, name, _knobs(factory, name))


def model_class(factory: Callable[..., nn.Module], name: str, knobs: list[Any]) -> type[Model]:
    """Return the model that calls `factory(shape, classes, ...)` with the values of the dataclass fields `knobs`."""

    def build(self: Any, shape: tuple[int, ...], classes: int) -> nn.Module:
        module = factory(shape, classes, **{knob: getattr(self, knob) for knob, *_ in knobs})
        check_module(module, name)
        if self.weights is not None:
            load_weights(module, Path(self.weights))
        return module

    def files(self: Any) -> tuple[Path, ...]:
        return () if self.weights is None else (Path(self.weights),)

    more = [("smooth", bool, field(default=False)), ("weights", str | None, field(default=None))]
    made = make_dataclass(name, [*knobs, *more], frozen=True, namespace={"build": build, "files": files})
    made.__module__, made.__qualname__, made.__doc__ = factory.__module__, name, inspect.getdoc(factory)
    return made


@dataclass(frozen=True)
class Own:
    """A torch module, or a function that builds one, as a model of `dsgd.Run`.

    Args:
        name: The name of the module's class or of the function.
        sha256: The digest of the module with its weights, or of the function.
        smooth: True if the loss is C^4 in the parameters.
        factory: The function. It gets the inputs' shape and the number of classes, or nothing, and draws its weights
            from torch's generator.
        module: A copy of the module on the CPU, with the weights that it had when the run was made. Runs share
            the memory of equal tensors, so change none of them: `build` returns a module of your own.
        original: The module itself with its state at that time, which a plain loop runs. It stays in this process.
    """

    name: str
    sha256: str
    smooth: bool = False
    factory: Callable[..., nn.Module] | None = field(default=None, repr=False, compare=False)
    module: nn.Module | None = field(default=None, repr=False, compare=False)
    original: ModuleState | None = field(default=None, repr=False, compare=False)
    of_user: ClassVar[bool] = True

    def __post_init__(self) -> None:
        vars(self)["_kept"] = kept_as(self.module)  # which lives as long as a model holds it

    def __getstate__(self) -> dict[str, Any]:
        """Leave the original behind, and take along the hooks of the parameters, which pickle would drop."""
        if kept := kept_as(self.module):
            with PROCESS_STATE:
                kept.repair(self.original)
        leaves = self.module.parameters() if self.module is not None else ()
        hooks = [[*(leaf._backward_hooks or {}).values()] for leaf in leaves]
        return vars(self) | {"original": None, "_kept": bool(kept_as(self.module)), "hooks": hooks}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update({name: value for name, value in state.items() if name != "hooks"})
        if self.module is not None:
            for leaf, hooks in zip(self.module.parameters(), state.get("hooks", ()), strict=False):
                for hook in hooks:
                    leaf.register_hook(hook)
            if state.get("_kept"):
                vars(self)["_kept"] = kept_as(self.module) or KeptModule(self.module)

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Return a copy of the module, or a new one."""
        if self.module is not None:
            with PROCESS_STATE:  # another thread's check may write to the tensors, and put them back
                if kept := kept_as(self.module):
                    kept.repair(self.original)
                return copied(self.module)
        assert self.factory is not None
        try:
            module = call_factory(self.factory, shape, classes)
        except BdbQuit:
            raise
        except Exception as error:
            given = f"{self.name}, which fails for inputs of shape {shape} and {classes} classes"
            others = [one for one in required_arguments(self.factory) if one not in (*CLASSES, *SHAPES)]
            remedy = f'; to set arguments, give model={{"name": {self.name}, "{others[0]}": ...}}' if others else ""
            raise KnobError("model", f"got {given}: {type(error).__name__}: {error}{remedy}") from error
        check_module(module, self.name)
        return module


@dataclass(frozen=True)
class _Sharing:
    """A user's module as a model whose modules all have the large tensors of the kept one."""

    kept: KeptModule
    original: ModuleState | None
    smooth: bool

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        return self.kept.shared_copy(self.original)


def kept_by(model: Model) -> KeptModule | None:
    """Return the user's module that a model keeps; None for any other model, such as a function."""
    return kept_as(model.module) if type(model) is Own else None


def sharing(model: Model) -> Model:
    """Return the model for a caller that writes to no tensor of its module, which then needs no memory of its own."""
    kept = kept_by(model)
    return _Sharing(kept, declared(ModelTraits, model).original, model.smooth) if kept else model


def own_model(given: Any) -> Any:
    """Turn a torch module, or a function that builds one, into a model. Return anything else as it is."""
    if hasattr(given, "build") or not callable(given):
        return given
    name = getattr(given, "__name__", type(given).__name__).strip("<>")
    if not hasattr(given, "state_dict") or isinstance(given, type):
        needed = required_arguments(given)
        if len(needed) != 2 and (missing := [one for one in needed if one not in (*CLASSES, *SHAPES)]):
            wanted = "a function of the inputs' shape and the number of classes, or of nothing"
            wanted += f': give model={{"name": {name}, "{missing[0]}": ...}}'
            raise KnobError("model", f"got {name}; expected {wanted}")
        return Own(name, digest(given), factory=given)
    check_module(given, name)
    from torch.nn.parameter import is_lazy

    # The first pass builds lazy layers for good, so their copy has to stand in.
    with PROCESS_STATE:  # another thread may have the module for a pass
        if any(map(is_lazy, given.parameters())):
            return Own(name, digest(given), module=copied_to_host(given))
        original, sha256, kept = ModuleState(given), digest(given), keep(given)
        return Own(name, sha256, module=kept.module, original=original)


def call_factory(factory: Callable[..., Any], shape: tuple[int, ...], classes: int) -> Any:
    """Build a module. The data fill in the required arguments: by their names, or else shape and classes in order."""
    needed = required_arguments(factory)
    of_data = dict.fromkeys(SHAPES, shape) | dict.fromkeys(CLASSES, classes)
    by_position = any(one.kind is one.POSITIONAL_ONLY for one in signature(factory).parameters.values())
    if len(needed) == 2 and (by_position or not of_data.keys() >= {*needed}):
        return factory(shape, classes)
    return factory(**{name: of_data[name] for name in needed})


def _knobs(factory: Callable[..., Any], name: str) -> list[Any]:
    """Return the fields for the function's arguments after `shape` and `classes`."""
    arguments = [*signature(factory).parameters.values()]
    if len(arguments) < 2 or any(one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD) for one in arguments):
        raise InputError(f"{name}: expected the arguments `shape` and `classes`, then parameters by name")
    if taken := [one.name for one in arguments[2:] if one.name in BESIDE]:
        raise InputError(f"{name}: got an argument {taken[0]}, which every model has already; expected another name")
    hints = {one.name: type(one.default) for one in arguments[2:] if type(one.default) in (int, float, str, bool)}
    hints |= get_type_hints(factory)
    if vague := [one.name for one in arguments[2:] if one.name not in hints]:
        raise InputError(f"{name}: got {vague[0]} without a type; expected an annotation, such as {vague[0]}: int")
    return [
        (one.name, hints[one.name], *([] if one.default is one.empty else [field(default=one.default)]))
        for one in arguments[2:]
    ]


def check_module(module: nn.Module, name: str) -> None:
    """Raise ValueError for anything but a torch module."""
    from torch import nn

    if not isinstance(module, nn.Module):
        raise InputError(f"{name}: got {type(module).__name__}; expected a torch.nn.Module")
