"""Copies of torch modules, and the hooks that a copy or a quick kernel would leave out."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.ensemble.modules.closures import rebind, rebound
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.state import ModuleState
from dsgd.ensemble.modules.tensors import SMALL, has_memory, overlapping, span, tensors_of
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.errors import KnobError
from dsgd.introspection.debugging import HOOK_TABLES, has_hooks, hook_logs

if TYPE_CHECKING:
    from torch import Tensor, nn


def embeds_tokens(module: object) -> bool:
    """True if the module reads tokens as they are stored, as dsgd's language models do."""
    return declared(ModuleTraits, module).embedding_width is not None


def copied[Layer: "nn.Module"](module: Layer, shared: Sequence[tuple[Tensor, Tensor]] = ()) -> Layer:
    """Return a deep copy whose closures and hooks call its own layers.

    Tensors that a pass has left behind lose their history, and objects without a copy, such as a lock, stay the same.
    So do the lists in which hooks collect tensors.

    Args:
        module: The module.
        shared: Some of its tensors, each with the tensor whose memory it has in the copy.

    Raises:
        KnobError: The module cannot be copied.
    """
    import torch

    state = ModuleState(module)
    copies = hook_logs(module) if has_hooks(module) else {}
    for tensor, memory in shared:
        registered = isinstance(tensor, torch.nn.Parameter)
        copies[id(tensor)] = torch.nn.Parameter(memory.data, tensor.requires_grad) if registered else memory.data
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
    for tensor, _ in shared:
        if not isinstance(tensor, torch.nn.Parameter):
            vars(copies[id(tensor)]).update(deepcopy(vars(tensor), memo))
    rebind(made, memo)
    for own, other in zip(module.parameters(), made.parameters(), strict=True):
        vars(other).update(deepcopy(vars(own), memo))
        for hook in (own._backward_hooks or {}).values():
            other.register_hook(rebound(hook, memo))
    return made


def copied_to_host[Layer: "nn.Module"](module: Layer, shared: Sequence[tuple[Tensor, Tensor]] = ()) -> Layer:
    """Return a copy that can travel: a process would load a GPU's tensors onto that very card, or fail without it."""
    made = copied(module, shared)
    return made.cpu() if any(tensor.is_cuda for tensor in tensors_of(made).values()) else made


def cpu_copy[Layer: "nn.Module"](module: Layer) -> Layer:
    """Return a copy for trials with made-up numbers: on a GPU, an index out of range would end the CUDA context."""
    return copied_to_host(module, [(tensor, tensor.cpu()) for tensor in large_tensors(module).values()])


def _has_copy(held: object) -> bool:
    import torch

    try:
        return isinstance(held, torch.Tensor) or deepcopy(held) is not None
    except Exception:
        return False


def large_tensors(module: nn.Module) -> dict[str, Tensor]:
    """Return the tensors that are worth sharing among copies, by path: large ones that fill memory of their own.

    `deepcopy` keeps what the others have besides: their overlap, their gaps, and the gradient of one that is no
    parameter.
    """
    import torch

    leaves = {path: one for path, (one, *_) in ModuleState(module).tensors.items() if one.is_leaf and has_memory(one)}
    joined = {path for pair in overlapping(leaves) for path in pair}
    large = {path: one for path, one in leaves.items() if one.numel() > SMALL and path not in joined}
    dense = {path: one for path, one in large.items() if len(span(one)) == one.nbytes}
    return {path: one for path, one in dense.items() if isinstance(one, torch.nn.Parameter) or not one.requires_grad}


def working_copy[Layer: "nn.Module"](module: Layer, real: RealModule | None, changing: Collection[str]) -> Layer:
    """Return a copy to compute with. It shares the large trained parameters, since rows take their place.

    A user's module, which has a `real` one, also shares the other large tensors that its check saw no pass write to,
    and that are not `changing`.
    """
    large = large_tensors(module)
    if real:
        shared = [tensor for path, tensor in large.items() if path not in changing and path not in real.written]
    else:
        shared = [tensor for tensor in large.values() if tensor.requires_grad]
    return copied(module, [(tensor, tensor) for tensor in shared])


def is_plain(module: nn.Module) -> bool:
    """True if no layer or parameter has hooks or a new `forward`, and no layer with parameters stands in two places."""
    layers = [layer for _, layer in module.named_modules(remove_duplicate=False)]
    hooked = any(getattr(layer, hooks, None) for layer in layers for hooks in HOOK_TABLES)
    hooked = hooked or any(leaf._backward_hooks or leaf._post_accumulate_grad_hooks for leaf in module.parameters())
    hooked = hooked or any("forward" in vars(layer) for layer in layers)
    own = [id(layer) for layer in layers if layer._parameters]
    return not hooked and len({*own}) == len(own)


def is_capturable(module: nn.Module) -> bool:
    """True if a CUDA graph can stand for the module, although it repeats none of its Python.

    That holds for the layers of torch and dsgd. A module with others can promise it by `capturable = True`.
    """
    promised = declared(ModuleTraits, module).capturable
    return is_standard(module) if promised is None else promised


def is_standard(module: nn.Module) -> bool:
    """True if the module has only layers of torch and dsgd, as they are."""
    homes = (getattr(layer.forward, "__module__", "") for layer in module.modules())
    return all(home.startswith(("torch.nn.modules.", "dsgd.")) for home in homes) and is_plain(module)
