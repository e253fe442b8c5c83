"""A torch module as a function of one row of parameters, and the kernels that compute it for many rows."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Self

from dsgd.declarations import declared
from dsgd.ensemble.alignment import aligned, all_aligned
from dsgd.ensemble.kernels.arguments import AS_IT_IS, Call
from dsgd.ensemble.kernels.arithmetic import PLAIN, Arithmetic
from dsgd.ensemble.kernels.criteria import (
    IGNORED,
    Criterion,
    Targets,
    has_hits,
    hits_of,
    is_fixed,
    losses_of,
    token_weights,
)
from dsgd.ensemble.kernels.cuda_graphs import Captured, cuda_graph
from dsgd.ensemble.kernels.derivatives import differentiable, twice_differentiable
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.kernels.float64 import keeping_float64
from dsgd.ensemble.kernels.interface import Copies, Kernels, queues
from dsgd.ensemble.kernels.linear_layers import Stacked
from dsgd.ensemble.kernels.model_loss import ModelLoss
from dsgd.ensemble.kernels.module_copies import embeds_tokens, working_copy
from dsgd.ensemble.kernels.plain import OWNER, Plain
from dsgd.ensemble.kernels.sequential import InTurn, recalibrated
from dsgd.ensemble.kernels.shared_inputs import InputGroups, SharedInputs
from dsgd.ensemble.kernels.simplified_batch_norm import SimBnByHand
from dsgd.ensemble.kernels.two_layer import TwoLayerByHand
from dsgd.ensemble.kernels.vmap import Vmapped
from dsgd.ensemble.kernels.worker import Worker
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.state import widen
from dsgd.ensemble.modules.tensors import from_real, widened
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.ensemble.modules.verdict import Fusion, Verdict
from dsgd.ensemble.params import Layout, Params
from dsgd.errors import InputError

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn


EMPTY = Layout((), ())
PIXELS_PER_TOKEN = 64  # in the activations of a pass, as for a patch of 8 x 8
DETERMINISTIC = ("stacked", "captured", "two_layer", "sim_bn")  # ways for modules that are the same in an evaluation

KERNELS: dict[str, Callable[[Network], Kernels]] = {
    "vmapped": Vmapped,
    "stacked": lambda network: (
        SharedInputs(network, network.input_groups) if network.input_groups else Stacked(network)
    ),
    "captured": lambda network: (
        Captured(Stacked(network), cuda_graph)
        if network.arithmetic.graphs and is_fixed(network.criterion)
        else Stacked(network)
    ),
    "in_turn": InTurn,
    "plain": Plain,
    "two_layer": TwoLayerByHand,
    "sim_bn": SimBnByHand,
}


def widest_of(module: nn.Module) -> int:
    """Return the longest side of the module's matrices. For a language model that is its vocabulary."""
    return max((max(leaf.shape) for leaf in module.parameters() if leaf.dim() == 2), default=1)


def called(module: nn.Module, leaves: dict[str, Tensor], /, *ordered: Tensor, **named: Tensor) -> Any:
    """Call a module with other parameters and buffers."""
    from torch.func import functional_call

    return functional_call(module, all_aligned(leaves), ordered, named)


@dataclass(frozen=True)
class Network:
    """A module as a function of one row of d numbers, its trained parameters, with the loss of its outputs.

    `criterion` is one of a `DataSet`'s, or a function from outputs (..., B, classes) and labels (..., B) to losses
    (..., B). `way` names the kernels that compute it for many rows. `buffers` are those that training changes, such as
    running statistics: each replica has its own. `random` is true for a module that draws random numbers. `call`
    hands it its inputs, and `targets` is the kind of the labels. `during` is the step that the module is in.

    A user's module has a `real` one, for the plain way, and the `verdict` of its check. In a network that `evaluates`
    or `derives` the module is in evaluation mode; the second is for derivatives of any order. `constants` are buffers
    by name that all rows share.

    With `by_token` the loss of several examples is the mean over their counted labels. The kernels know nothing of
    that: they are given the `weights_of` the examples. A module with a `model_loss` returns its own loss.

    `pass_size` examples pass through the module together in a training step; 0 stands for all. For measurements in
    float64, a network that `widens` overrides the casts of module and loss, and one that `narrows` runs both in
    float32 and converts the results (`Snapshot.for_float64` chooses). `fusion` is the choice for training steps. In a
    `pooled` network, all rows are equal, and may each get the mean gradient of several. With `input_groups`, its
    kernels take the inputs once for each group of rows. `compile=true` only affects a `compilable` network, and only
    the passes that take the loop anyway.
    """

    module: nn.Module
    layout: Layout
    criterion: str | Criterion = "cross_entropy"
    way: str = "vmapped"
    buffers: Layout = EMPTY
    random: bool = False
    call: Call = AS_IT_IS
    targets: Targets = "classes"
    arithmetic: Arithmetic = PLAIN
    during: Pass | None = None
    free: Copies = field(default_factory=queues, repr=False)
    compiled_for: set[tuple[int, ...]] = field(default_factory=set, repr=False)
    real: RealModule | None = field(default=None, repr=False)
    verdict: Verdict | None = None
    evaluates: bool = False
    derives: bool = False
    constants: Mapping[str, Tensor] = field(default_factory=dict, repr=False, hash=False)
    by_token: bool = False
    model_loss: ModelLoss | None = None
    pass_size: int = 0
    widens: bool = False
    narrows: bool = False
    fusion: Fusion = field(default=Fusion())
    pooled: bool = False
    input_groups: InputGroups | None = field(default=None, repr=False)
    compilable: bool = False

    @property
    def size(self) -> int:
        """Return the parameter count by which measurements size their passes. The memory estimate overrides it."""
        return self.layout.d

    def input_size(self, x: Tensor) -> int:
        """Return the numbers in one of the inputs x (B, ...), for the same purpose."""
        return max(1, math.prod(x.shape[1:]))

    @property
    def kernels(self) -> Kernels:
        # Kernels point back to their network. Kept here, they would hold a step's replicas until a collection.
        return self._lasting_kernels if self.way in DETERMINISTIC else KERNELS[self.way](self)

    @cached_property
    def _lasting_kernels(self) -> Kernels:
        return KERNELS[self.way](self)

    def by(self, arithmetic: Arithmetic) -> Network:
        """Return the network for training steps. Autocast gets the module as it is."""
        if not self.compilable:
            arithmetic = replace(arithmetic, compiled=False)
        if arithmetic == self.arithmetic:
            return self
        if self.way == "plain":
            return replace(self, arithmetic=arithmetic)
        network = replace(self, arithmetic=arithmetic, free=queues(), compiled_for=set())
        if arithmetic.precision != "bf16":
            return network
        if self.fusion.setting != "always" or self.real is None:  # only a real module is checked
            return network.unfused("precision=bf16 is fused only with fusion=always")
        way = "vmapped" if self.way in DETERMINISTIC else self.way
        return replace(network, way=way, fusion=replace(self.fusion, autocast=True))

    def with_fusion(self, fusion: Fusion) -> Network:
        """Return the network that takes these blocks, or the loop if there are none."""
        return replace(self, way="vmapped" if fusion.block else "in_turn", fusion=fusion)

    def unfused(self, reason: str) -> Network:
        """Return the network that takes one replica at a time."""
        return self if self.way == "plain" else self.with_fusion(Fusion(self.fusion.setting, reason=reason))

    def under(self, criterion: Criterion) -> Network:
        """Return the same network with another loss of its class outputs; results are cached by criterion."""
        if self.criterion == "output" or self.model_loss:
            raise InputError("the model's output is itself the loss; a loss of outputs for classes needs another model")
        if criterion not in self._others:
            self._others[criterion] = replace(self, criterion=criterion)
        return self._others[criterion]

    @cached_property
    def _others(self) -> dict[Criterion, Network]:
        return {}

    @property
    def statistics_layout(self) -> Layout:
        """Return names and shapes of the buffers that training changes; empty if there are none."""
        return self.buffers

    def dtype_of(self, name: str) -> torch.dtype:
        """Return the type that one of these buffers has in the module."""
        return self.verdict.habits.dtypes[name] if self.verdict else self.module.get_buffer(name).dtype

    def within(self, during: Pass) -> Network:
        """Return the network in a step, which only matters if it draws random numbers or changes buffers."""
        return replace(self, during=during) if self.random or self.statistics_layout.d else self

    def detached(self) -> Network:
        """Return the network outside any step, and without the copies of its module."""
        return replace(self, during=None, free=queues())

    def copy(self) -> nn.Module:
        """Return a copy of the module. It shares the large tensors that stay as they are, or that rows replace."""
        return working_copy(self.module, self.real, self.statistics_layout.names)

    def with_module(self, module: nn.Module) -> Self:
        """Return the network of another module with the same parameters."""
        return replace(self, module=module)

    def statistics(self, p: Params, x: Tensor, shared: bool, before: Tensor | None = None) -> Tensor:
        """Return the running statistics of the inputs x alone at each row of p, (rows, numbers), without gradients."""
        if self.way == "plain":
            return Plain(self).recalibrated(p, x, shared, before)
        return recalibrated(self, p, x, shared, before)

    @cached_property
    def judging(self) -> Network:
        """Return the network for evaluation: its rows contain the running statistics after the parameters."""
        if self.way in DETERMINISTIC:
            return self
        parts = self.layout, self.statistics_layout, OWNER if self.remembers else EMPTY
        layout = Layout(sum((each.names for each in parts), ()), sum((each.shapes for each in parts), ()))
        module = self.module if self.way == "plain" else self.copy().eval()
        return replace(self, module=module, layout=layout, buffers=EMPTY, during=None, free=queues(), evaluates=True)

    @cached_property
    def for_perplexity(self) -> Network:
        """Return the network whose outputs are the module's own loss and the plain cross-entropy of its logits."""
        assert self.model_loss is not None
        return replace(self, model_loss=replace(self.model_loss, for_perplexity=True), free=queues())

    @property
    def remembers(self) -> bool:
        """True if each replica has state in Python. A row of `judging` then ends with a number for its owner."""
        return bool(self.verdict and self.verdict.habits.remembered)

    def logits(self, row: Tensor, x: Tensor) -> Tensor:
        """Return outputs (B, classes) at parameters `row` (d,) for inputs `x` (B, ...), for autograd and torch.func."""
        if self.way == "plain":
            return differentiable(Plain(self).graph, row, x)
        leaves = self.layout.leaves(row)
        for name, part in self.constants.items():
            leaves[name] = from_real(
                part, widened(self.dtype_of(name)) if row.dtype.itemsize == 8 else self.dtype_of(name)
            )
        with twice_differentiable(self.module) if self.derives else nullcontext():
            return self.outputs(partial(called, self.module, leaves), x)

    def outputs(self, module: Callable[..., Any], x: Tensor) -> Tensor:
        """Return the module's outputs (B, classes). Those of Hugging Face's models are their `logits`."""
        # torch.func cannot take shapes that depend on the inputs.
        call = replace(self.call, trims=False) if self.derives and self.call.trims else self.call
        passed = partial(self.model_loss, call) if self.model_loss else call
        if self.narrows:
            return passed(module, x.float()).to(x.dtype)
        if self.widens:
            with keeping_float64():
                return passed(module, x)
        if self.arithmetic.precision != "bf16":
            return passed(module, x)
        import torch

        # Autocast's cache would keep one replica's weights for the next.
        with torch.autocast(x.device.type, torch.bfloat16, cache_enabled=False):
            return passed(module, x).to(x.dtype)

    def casts(self) -> AbstractContextManager[object]:
        """Return the context for a backward pass, in which a checkpoint must repeat the casts of the forward pass."""
        return keeping_float64() if self.widens else nullcontext()

    @cached_property
    def widening(self) -> Network:
        """Return the network whose module and loss stay in float64, whatever they cast to."""
        return replace(self, widens=True, free=queues())

    @cached_property
    def exact(self) -> Network:
        """Return the network with its frozen weights and buffers in float64, for derivatives in it."""
        found = self.deriving()
        return found if found.way == "plain" else replace(found, module=widen(found.module))

    def deriving(self) -> Network:
        """Return the network for derivatives of any order, in the precision that the module has."""
        if self.narrows or (self.verdict and not self.verdict.functional):
            return replace(self, way="plain", derives=True)
        return replace(self, module=self.copy(), free=queues(), derives=True)

    def around(self, layout: Layout, row: Tensor) -> Network:
        """Return `exact` as a function of the parameters in `layout` alone; all else is that of a `row` in float64."""
        exact = self.exact
        if exact.way == "plain":
            constants = {name: part for name, part in self.layout.leaves(row).items() if name not in layout.spans}
            return replace(exact, layout=layout, constants=constants)
        worker = Worker(exact, row)
        worker.take(row)
        return replace(exact, module=worker.module, layout=layout, free=queues())

    def module_at(self, row: Tensor, x: Tensor) -> nn.Module:
        """Return a new module in evaluation mode with the numbers of a row. A user's is tried on the inputs x."""
        if self.verdict:
            return Plain(self).copy(row, x)
        worker = Worker(self, row)
        worker.take(row.clone())
        return worker.module.eval()

    def noise_shape(self, shape: tuple[int, ...]) -> tuple[int, ...]:
        """Return the shape of the noise for one input of `shape`: the same, or that of its tokens' embeddings."""
        width = declared(ModuleTraits, self.module).embedding_width
        return shape if width is None else (*shape, width)

    def noised(self, x: Tensor, noise: Tensor) -> Tensor:
        """Add noise (rows, B, *noise_shape) to the inputs, or to their embeddings."""
        import torch

        if not embeds_tokens(self.module):
            return x + noise
        return torch.cat([x.unsqueeze(-1).expand(*noise.shape[:-1], 1), noise], dim=-1)

    def losses(self, row: Tensor, x: Tensor, y: Tensor) -> Tensor:
        """Return per-example losses (B,); a module's own loss of all the examples stands for each."""
        return self.criterion_of(self.logits(row, self.inputs(x, y)), y)

    def inputs(self, x: Tensor, y: Tensor) -> Tensor:
        """Return what the kernels take for the inputs x: these, with their labels if the module reads them."""
        return self.model_loss.packed(x, y) if self.model_loss else x

    def tokens_in(self, y: Tensor) -> Tensor:
        """Return the number of counted labels of each example (..., B), for labels (..., B, T)."""
        return ((self.model_loss.predicted(y) if self.model_loss else y) != IGNORED).sum(dim=-1)

    def cost_of(self, y: Tensor) -> int:
        """Return how many examples of one label cost as much as one example with the labels y (N, ...)."""
        if len(self.call.layout.label_shape) > 1:
            return max(1, y.shape[1] // PIXELS_PER_TOKEN)
        return y.shape[1] if self.targets == "positions" else 1

    def weights_of(self, y: Tensor) -> Tensor | None:
        """Return the weight (..., B) of each example's loss in float64; None if all weigh the same."""
        return token_weights(self.tokens_in(y)) if self.by_token else None

    @cached_property
    def widest(self) -> int:
        """Return a bound on the outputs at one position."""
        return widest_of(self.module)

    def criterion_of(self, outputs: Tensor, y: Tensor) -> Tensor:
        """Return per-example losses (..., B) of outputs (..., B, classes), or (..., B) if these are the losses."""
        y = aligned(y)
        if self.narrows and callable(self.criterion):
            return losses_of(self.criterion, self.targets, outputs.float(), y).to(outputs.dtype)
        if self.widens and callable(self.criterion):
            with keeping_float64():
                return losses_of(self.criterion, self.targets, outputs, y)
        return losses_of(self.criterion, self.targets, outputs, y)

    @property
    def classifies(self) -> bool:
        """True if an example has one class, and the network an output for each."""
        return self.targets == "classes" and (callable(self.criterion) or self.criterion == "cross_entropy")

    @property
    def has_hits(self) -> bool:
        """True if the network has an accuracy."""
        return self.model_loss.predicts if self.model_loss else has_hits(self.criterion, self.targets)

    def hits(self, outputs: Tensor, y: Tensor) -> Tensor | None:
        """Return how right the outputs (..., B, classes) are for each example, from 0 to 1; None without classes."""
        return hits_of(self.criterion, self.targets, outputs, y) if self.has_hits else None
