"""What torch's tensors and modules consist of, without the bookkeeping that differs between processes and versions."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor, nn

Named = Iterator[tuple[str, Any]]

MEMBERS = ("_parameters", "_buffers", "_modules")
# These tables say something of hooks, under the numbers that torch counts up within a process.
FLAGS = {
    "_forward_hooks_with_kwargs": "_forward_hooks",
    "_forward_hooks_always_called": "_forward_hooks",
    "_forward_pre_hooks_with_kwargs": "_forward_pre_hooks",
}
MANGLED = re.compile(r"___torch_mangle_\d+\.| *#.*")  # TorchScript's count of classes, and its files and lines


def entries_of(tensor: Tensor) -> str:
    """Return the SHA-256 of a tensor's entries, whatever its device and strides."""
    import torch

    if tensor.is_meta:
        return "no entries"
    tensor = tensor.detach()
    if tensor.is_nested:
        return hashlib.sha256(repr([(row.shape, entries_of(row)) for row in tensor.unbind()]).encode()).hexdigest()
    if tensor.is_quantized:
        return entries_of(tensor.dequantize())
    if tensor.layout != torch.strided:
        sparse = tensor.to_sparse_coo().coalesce()
        return hashlib.sha256((entries_of(sparse.indices()) + entries_of(sparse.values())).encode()).hexdigest()
    flat = tensor.cpu().resolve_conj().resolve_neg().contiguous().view(-1)
    # A single entry counts as contiguous with any stride, which the view as bytes refuses.
    flat = flat.as_strided(flat.shape, (1,))
    return hashlib.sha256(flat.view(torch.uint8).numpy().data if len(flat) else b"").hexdigest()


def inside_tensor(tensor: Tensor) -> Named:
    """Yield what a tensor has beside its entries."""
    yield "shape", None if tensor.is_nested else tuple(tensor.shape)
    yield "dtype", f"{tensor.dtype} {tensor.layout}"
    yield "requires_grad", tensor.requires_grad
    for name in ("_backward_hooks", "_post_accumulate_grad_hooks"):
        if hooks := getattr(tensor, name):
            yield name, [*hooks.values()]
    yield from sorted(vars(tensor).items())


def inside_module(module: nn.Module) -> Named:
    """Yield a module's parameters, buffers and layers under the names of its state dict, then its other attributes."""
    import torch

    if isinstance(module, getattr(torch.jit, "ScriptModule", ())):
        yield from _inside_script(module)
        return
    own, usual = dict(vars(module)), vars(torch.nn.Module())
    for kind in MEMBERS:
        yield from own.pop(kind).items()
    if "_orig_mod" in module._modules:  # the rest is the compiler's
        return
    if isinstance(module, torch.fx.GraphModule):  # `_code` says the same
        del own["_graph"]
    for name, value in sorted(own.items()):
        if name not in usual or name == "training":
            yield name, value
        elif name in FLAGS and value:
            yield name, [number in value for number in own[FLAGS[name]]]
        elif value:  # empty tables are left out, since versions of torch add some
            yield name, [*value.values()] if isinstance(value, dict) else value


def graph_of(script: Any) -> str:
    """Return what a function or method of TorchScript computes."""
    return MANGLED.sub("", str(script.inlined_graph))


def _inside_script(module: Any) -> Named:
    import torch

    # TorchScript keeps attributes in C++, and this is its only list of them.
    attributes = torch._C._jit_debug_module_iterators(module._c)["named_attributes"]  # type: ignore[attr-defined]  # no stub
    yield from ((name, value) for name, value in attributes if not isinstance(value, torch.ScriptModule))
    yield from module.named_children()
    for name in sorted(module._c._method_names()):
        method = module._c._get_method(name)
        yield name, (graph_of(method), method.code_with_constants[1])
