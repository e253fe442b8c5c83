"""Copies of torch modules, and the hooks that a copy or a quick kernel would leave out."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from copy import deepcopy
from typing import TYPE_CHECKING, Any, TypeVar

from dsgd.declarations import declared
from dsgd.ensemble.modules.closures import rebind, rebound
from dsgd.ensemble.modules.state import ModuleState
from dsgd.ensemble.modules.tensors import SMALL, has_memory, tensors_of
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

Layer = TypeVar("Layer", bound="nn.Module")

OF_LAYERS = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")


def embeds_tokens(module: object) -> bool:
    """True if the module reads tokens as they are stored, as dsgd's language models do."""
    return declared(ModuleTraits, module).embedding_width is not None


def copied(module: Layer, shared: Iterable[Tensor] = ()) -> Layer:
    """Return a deep copy whose closures and hooks call its own layers. It uses the memory of the `shared` tensors.

    Tensors that a pass has left behind lose their history, and objects without a copy, such as a lock, stay the same.

    Raises:
        KnobError: The module cannot be copied.
    """
    import torch

    state, copies = ModuleState(module), dict[int, Any]()
    for tensor in shared:
        frozen = isinstance(tensor, torch.nn.Parameter)
        copies[id(tensor)] = torch.nn.Parameter(tensor.data, requires_grad=False) if frozen else tensor.data
    copies |= {id(tensor): data.clone() for tensor, data, *_ in state.tensors.values() if not tensor.is_leaf}
    try:
        try:
            made = deepcopy(module, memo := dict(copies))
        except Exception:
            without_copy = {id(one): one for one in state.values().values() if not _has_copy(one)}
            made = deepcopy(module, memo := copies | without_copy)
    except Exception as error:
        said = str(error).partition(". ")[0]
        wanted = "one that copy.deepcopy takes, or a function that builds it"
        raise KnobError(
            "model", f"got {type(module).__name__}, which has no copy ({said}); expected {wanted}"
        ) from error
    rebind(made, memo)
    for own, other in zip(module.parameters(), made.parameters(), strict=True):
        vars(other).update(deepcopy(vars(own), memo))
        for hook in (own._backward_hooks or {}).values():
            other.register_hook(rebound(hook, memo))
    return made


def copied_to_host(module: Layer) -> Layer:
    """Return a copy that can travel: a process would load a GPU's tensors onto that very card, or fail without it."""
    made = copied(module)
    return made.cpu() if any(tensor.is_cuda for tensor in tensors_of(made).values()) else made


def _has_copy(held: object) -> bool:
    import torch

    try:
        return isinstance(held, torch.Tensor) or deepcopy(held) is not None
    except Exception:
        return False


def constants_of(module: nn.Module, changing: Collection[str] = ()) -> dict[str, Tensor]:
    """Return the large frozen parameters and buffers, which all copies can share, but for the `changing` ones."""
    found = {name: tensor for name, tensor in tensors_of(module).items() if has_memory(tensor) and name not in changing}
    return {name: tensor for name, tensor in found.items() if not tensor.requires_grad and tensor.numel() > SMALL}


def is_plain(module: nn.Module) -> bool:
    """True if no layer or parameter has hooks or a new `forward`, and no layer with parameters stands in two places."""
    layers = [layer for _, layer in module.named_modules(remove_duplicate=False)]
    hooked = any(getattr(layer, hooks, None) for layer in layers for hooks in OF_LAYERS)
    hooked = hooked or any(leaf._backward_hooks or leaf._post_accumulate_grad_hooks for leaf in module.parameters())
    hooked = hooked or any("forward" in vars(layer) for layer in layers)
    own = [id(layer) for layer in layers if layer._parameters]
    return not hooked and len({*own}) == len(own)


def is_capturable(module: nn.Module) -> bool:
    """True if a CUDA graph can stand for the module, although it repeats none of its Python.

    That holds for the layers of torch and dsgd. A module with others can promise it by `capturable = True`.
    """
    promised = declared(ModuleTraits, module).capturable
    return _is_standard(module) if promised is None else promised


def prefers_channels_last(module: nn.Module) -> bool:
    """True if a GPU should get the filters with channels last, which spares cuDNN a transposition in each layer.

    Group norms would transpose again, and a user's `view` would fail: such a module decides by `channels_last`.
    """
    if (chosen := declared(ModuleTraits, module).channels_last) is not None:
        return chosen
    groups = any(type(layer).__name__ in ("GroupNorm", "EvoNorm") for layer in module.modules())
    return _is_standard(module) and not groups


def _is_standard(module: nn.Module) -> bool:
    homes = (getattr(layer.forward, "__module__", "") for layer in module.modules())
    return all(home.startswith(("torch.nn.modules.", "dsgd.")) for home in homes) and is_plain(module)
