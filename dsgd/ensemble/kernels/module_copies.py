"""Copies of torch modules, what a module declares, and the hooks that a copy or a quick kernel would leave out."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import nn

OF_LAYERS = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")


@dataclass(frozen=True)
class ModuleTraits:
    """The optional attributes of a torch module, with their defaults.

    Args:
        embedding_width: The width of the embeddings, in a module that reads tokens as they are stored. It accepts noise
            of this width after each token (`Network.noise_shape`).
        capturable: A CUDA graph can stand for the module, although it repeats none of its Python. By default that holds
            for a module made of the layers of torch and dsgd.
        channels_last: A GPU gets the filters with channels last. By default that holds for a module made of the layers
            of torch and dsgd, without group norms.
    """

    embedding_width: int | None = None
    capturable: bool | None = None
    channels_last: bool | None = None


def embeds_tokens(module: object) -> bool:
    """True if the module reads tokens as they are stored, as dsgd's language models do."""
    return declared(ModuleTraits, module).embedding_width is not None


def copied(module: nn.Module) -> nn.Module:
    """Return a deep copy with the hooks of the parameters. Raise KnobError if the module cannot be copied."""
    try:
        made = deepcopy(module)
    except Exception as error:
        said = str(error).partition(". ")[0]
        wanted = "a module without computed tensors: weight norm of torch.nn.utils.parametrizations, nothing kept"
        raise KnobError(
            "model", f"got {type(module).__name__}, which has no copy ({said}); expected {wanted}"
        ) from error
    for own, other in zip(module.parameters(), made.parameters(), strict=True):
        for hook in (own._backward_hooks or {}).values():
            other.register_hook(hook)
    return made


def is_plain(module: nn.Module) -> bool:
    """True if no layer or parameter has hooks, and no layer with parameters stands in two places."""
    layers = [layer for _, layer in module.named_modules(remove_duplicate=False)]
    hooked = any(getattr(layer, hooks, None) for layer in layers for hooks in OF_LAYERS)
    hooked = hooked or any(leaf._backward_hooks for leaf in module.parameters())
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
