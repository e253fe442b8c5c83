"""Find the layers whose scale a normalization removes, by following the tensors of one pass."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor, nn

# torch's names of functions
NORMS = ("batch_norm", "instance_norm", "group_norm", "layer_norm", "rms_norm")
LAYERS = ("linear", "conv1d", "conv2d", "conv3d", "conv_transpose1d", "conv_transpose2d", "conv_transpose3d")
# Any other normalization divides by something that depends on the parameters.
DIVIDING_BY_FIRST = ("rsqrt", "reciprocal", "rdiv", "normalize", "cosine_similarity")
DIVIDING_BY_SECOND = ("div", "divide", "true_divide")


@dataclass(frozen=True)
class Operation:
    """A call of a torch function in the `forward` of the submodule at the path `layer`."""

    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    layer: str

    @property
    def name(self) -> str:
        return getattr(self.function, "__name__", "").strip("_")

    def argument(self, position: int, keyword: str) -> Any:
        """Return an argument, or None if it was left out."""
        return self.args[position] if position < len(self.args) else self.kwargs.get(keyword)

    def run(self) -> Any:
        return self.function(*self.args, **self.kwargs)


@dataclass(frozen=True)
class NormalizedLayer:
    """A convolution or linear layer that alone feeds a normalization.

    `weight` and `bias` are names of parameters. The output channels lie along the weight's `axis`. They form `groups`
    of equal size, and the normalization removes the scale of each.
    """

    weight: str
    bias: str | None
    axis: int
    groups: int


class DataFlow:
    """Runs the operations of a pass, and records where tensors come from and how often they are read."""

    def __init__(self) -> None:
        self.norms: list[Operation] = []
        self.other_norms: list[Operation] = []
        self._sources: dict[Tensor, Operation] = {}  # of the outputs of convolutions and linear layers
        self._reads: Counter[Tensor] = Counter()

    def __call__(self, operation: Operation) -> Any:
        inputs = _tensors_in((operation.args, operation.kwargs))
        nodes = [tensor.grad_fn for tensor in inputs]
        output = operation.run()

        # Asking for a shape is no read. Nor is a call that returns its input unchanged, as dropout does here.
        unchanged = bool(inputs) and output is inputs[0] and output.grad_fn is nodes[0]
        if _tensors_in(output) and not unchanged:
            self._reads.update(inputs)

        if operation.name in LAYERS:
            self._sources[output] = operation
        elif operation.name in NORMS:
            self.norms.append(operation)
        elif any(tensor.requires_grad for tensor in _tensors_in(_divisor(operation))):
            self.other_norms.append(operation)
        return output

    def normalized_layers(
        self, names: Mapping[Tensor, str], moving: Collection[str]
    ) -> tuple[dict[int, NormalizedLayer], list[str]]:
        """Return the layers by the number of their normalization in the pass, and why other normalizations have none.

        Args:
            names: The name of each trained parameter.
            moving: The paths of the layers whose running statistics can be recomputed.
        """
        layers, reasons = {}, []
        for number, norm in enumerate(self.norms):
            if not norm.argument(0, "input").requires_grad:
                continue
            if obstacle := self._obstacle(norm, names, moving):
                reasons.append(f"the {norm.name.replace('_', ' ')} in {_place(norm)} {obstacle}")
                continue
            source = self._sources[norm.argument(0, "input")]
            weight, bias = source.argument(1, "weight"), source.argument(2, "bias")
            axis = 1 if "transpose" in source.name else 0
            layers[number] = NormalizedLayer(names[weight], names.get(bias), axis, _groups(source, norm))
        for norm in self.other_norms:
            reasons.append(f"{_place(norm)} seems to normalize by a formula of its own ({norm.name})")
        return layers, reasons

    def _obstacle(self, norm: Operation, names: Mapping[Tensor, str], moving: Collection[str]) -> str | None:
        """Return why the input of a normalization cannot be rescaled; None if it can."""
        x = norm.argument(0, "input")
        running = norm.name in ("batch_norm", "instance_norm") and norm.argument(1, "running_mean") is not None
        if running and norm.layer not in moving:
            return "has frozen or custom running statistics"
        if x not in self._sources:
            return "does not directly follow a convolution or linear layer"
        if self._reads[x] > 1:
            return "shares its input with another operation"

        source = self._sources[x]
        parameters = _tensors_in((source.argument(1, "weight"), source.argument(2, "bias")))
        if any(parameter not in names for parameter in parameters):
            return "follows a layer with frozen or computed weights"
        if any(self._reads[parameter] > 1 for parameter in parameters):
            return "follows a layer with shared weights"
        if "transpose" in source.name and source.argument(6, "groups") not in (None, 1):
            return "follows a grouped transposed convolution"
        return None


def _groups(source: Operation, norm: Operation) -> int:
    """Return the number of scales that a normalization removes from the layer before it."""
    x = norm.argument(0, "input")
    other_axis = source.name == "linear" and x.dim() > 2  # each normalized channel then mixes all of the layer's units
    if norm.name in ("layer_norm", "rms_norm") or other_axis:
        return 1
    return norm.argument(1, "num_groups") if norm.name == "group_norm" else x.shape[1]


def _divisor(operation: Operation) -> Any:
    """Return the argument by which, or by whose size, an operation divides; None if there is none."""
    if operation.name in DIVIDING_BY_SECOND:
        return operation.argument(1, "other")
    exponent = operation.argument(1, "exponent") if operation.name == "pow" else None
    negative_power = isinstance(exponent, int | float) and exponent < 0
    if negative_power or operation.name in DIVIDING_BY_FIRST or operation.name.endswith(NORMS):
        return operation.argument(0, "input")
    return None


def _place(operation: Operation) -> str:
    return f"layer {operation.layer}" if operation.layer else "the model's forward"


def _tensors_in(value: Any) -> list[Tensor]:
    import torch
    from torch.utils._pytree import tree_leaves

    return [leaf for leaf in tree_leaves(value) if isinstance(leaf, torch.Tensor)]


@contextmanager
def intercepting(module: nn.Module, run: Callable[[Operation], Any]) -> Iterator[None]:
    """Hand this thread's calls of torch functions to `run`, which returns their results.

    Raises:
        ValueError: TorchScript hides the calls of a layer.
    """
    import torch

    paths = [""]

    def enter(path: str, *_: Any) -> None:
        paths.append(path)

    def leave(*_: Any) -> None:
        paths.pop()

    with ExitStack() as stack:
        if "torch._dynamo" in sys.modules:  # a compiled layer would be compiled again for this pass alone
            eager: Any = torch.compiler.set_stance("force_eager")
            stack.enter_context(eager)
        for path, layer in module.named_modules():
            if isinstance(layer, torch.jit.ScriptModule):
                raise ValueError(f"the operations of {path or 'the model'} are hidden in TorchScript")
            stack.enter_context(layer.register_forward_pre_hook(partial(enter, path), prepend=True))
            stack.enter_context(layer.register_forward_hook(leave))
        with _mode()(run, paths):
            yield


@cache
def _mode() -> Any:
    """Return the class of the mode. A function creates it, because naming a metric must not import torch."""
    from torch.overrides import TorchFunctionMode

    class Intercepting(TorchFunctionMode):
        def __init__(self, run: Callable[[Operation], Any], paths: list[str]) -> None:
            super().__init__()
            self.run, self.paths = run, paths

        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            return self.run(Operation(func, args, kwargs or {}, self.paths[-1]))

    return Intercepting
