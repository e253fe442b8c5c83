"""Let a plain PyTorch loop judge the fast way for a user's module. A gap costs time, never a refusal.

The fast way takes each step from the very numbers that the plain loop had there, so rounding does not add up.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import nullcontext, redirect_stdout
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median
from typing import TYPE_CHECKING, Any

from dsgd.declarations import declared
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.arithmetic import Arithmetic, tensor_float
from dsgd.ensemble.kernels.batched_network import DETERMINISTIC, Network
from dsgd.ensemble.kernels.channels_last import gains_by_channels_last, ordinary_calls
from dsgd.ensemble.kernels.draws import Pass, drawing
from dsgd.ensemble.kernels.interface import Kernels, queues
from dsgd.ensemble.kernels.model_loss import ModelLoss
from dsgd.ensemble.kernels.outputs import ModelOutputs
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.kernels.trial import ROWS, Examples, ShapesChange, Taken, Trial, rows_of
from dsgd.ensemble.kernels.vmap import Vmapped, cause_of, fusion_for
from dsgd.ensemble.kernels.worker import Worker
from dsgd.ensemble.modules.outline import Outline
from dsgd.ensemble.modules.tensors import row_of, tensors_of, trained
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.ensemble.modules.verdict import Fusion, Habits, Verdict, listed
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.process_state import PROCESS_STATE, filtered_warnings
from dsgd.errors import KnobError
from dsgd.introspection.debugging import PrintSpy, debugging_call, has_breakpoint, has_hooks

if TYPE_CHECKING:
    import torch
    from torch import Tensor, nn

EXAMPLES = 8
TOLERANCE = 1e-3  # of a gap; healthy modules mostly stay below 1e-4, and a lost gradient has 1
# Of a gradient with channels last, whose rounding carries a few inputs of ReLUs across 0. That makes gaps of 0.01.
# A faulty kernel can stay below it, and on a GPU float64 takes other kernels. There `_gradient_gap` tells them apart.
KINK_TOLERANCE = 0.1
FLOOR = 1e-2  # a tensor counts as at least this share of the usual one, since its true gradient may be 0
NEARBY_POINTS = 8  # at most; in a ResNet-8, rounding crosses a kink at every fourth one
VANISHING_FLOOR = 0.1  # on a GPU, of a gradient that is only rounding, like that of a bias before batch norm
BF16_FACTOR, BF16_TOLERANCE = 3, 0.02  # a fused gap to float32 may be this multiple of the loop's, plus this much
GRADIENT = "the gradient of "

Batches = Callable[[int], Sequence[Examples]]  # two mini-batches of this many examples


@dataclass(frozen=True)
class LossComparison:
    """The result of comparing the task's loss with the module's own.

    Args:
        refusal: The reason to refuse the run, if it would lose a term of the module's loss; else empty.
        takes_own: The run trains on the module's loss.
        only_own: The task's loss cannot be computed for this module.
        failure: What is wrong with the module's loss, if the run should train on that loss.
        own: The way to hand the labels to the module, if one works.
        decodes: The logits of each position depend on the labels, as those of a decoder do.
        declares: A `problem_type` of Hugging Face names the loss of these labels.
    """

    refusal: str = ""
    takes_own: bool = False
    only_own: bool = False
    failure: str = ""
    own: ModelLoss | None = None
    decodes: bool = False
    declares: bool = False


@dataclass
class Checks:
    """The checks of one run's module, so that each is made once, however often the run is prepared.

    Args:
        verdicts: The verdict by the type of the device.
        numbers: Those of one plain pass on the CPU; empty if there are none, None before they are asked for.
        trained: The network that holds the replicas' state in Python, if they have any.
        travelled: The run has come from another process.
        loss: The comparison with the module's own loss; None before it is made.
        outputs: The form of the module's outputs; None before a trial has found it.
        outline: The layers, attributes and frozen tensors of the module that gave `numbers`.
    """

    verdicts: dict[str, Verdict] = field(default_factory=dict)
    numbers: tuple[float, ...] | None = None
    trained: Network | None = None
    travelled: bool = False
    loss: LossComparison | None = None
    outputs: ModelOutputs | None = None
    outline: Outline = field(default_factory=dict)

    def __reduce__(self) -> tuple[object, ...]:
        return Checks, (self.verdicts, self.numbers, None, True, self.loss, self.outputs, self.outline)


def verdict_of(network: Network, batches: Batches, batch_size: int, like: Tensor) -> Verdict:
    """Compare the way of a network with a plain loop over its real module.

    Args:
        network: The network, with the way that the fixed rule proposes; "plain" compares nothing.
        batches: The source of the examples.
        batch_size: The examples of a pass in the run. The trial takes as many if the module does not work with 8.
        like: A tensor with the type and device of the replicas.

    Raises:
        KnobError: The module fails in a plain loop, or rows cannot hold it.
    """
    row, count = row_of(trained(network.module), network.layout, like), min(EXAMPLES, batch_size)
    with tensor_float(False, row.device.type == "cuda"):
        # A print in a branch that the trial does not take, as under `if verbose`, must not cost the fast paths.
        spy: Any = PrintSpy(sys.stdout)
        with PROCESS_STATE, redirect_stdout(spy) if debugging_call(network.module) == "print" else nullcontext():
            try:
                trial = Trial(network, row, batches(count), whole=count == batch_size)
            except KnobError, ShapesChange:
                if count == batch_size:
                    raise
                trial = Trial(network, row, batches(count := batch_size), whole=True)
        habits = trial.habits
        reason = "plain=True asks for it" if network.way == "plain" else _beyond_fast_ways(network, habits)
        if reason := reason or why_watched(network.module, network.criterion, network.fusion.setting, spy.has_printed):
            return Verdict("plain", reason, habits, count)
        # The copies' closures may still reach the real module, and vmap leaves its own tensors in what it calls.
        with trial.real.lent(), drawing(0, row.device):
            trial.real.enter(trial.real.start, {})
            network = replace(network, buffers=habits.buffers)
            verdict = _compared(network, trial, count)
            if verdict.way != "in_turn":
                return verdict
            return _with_fusion(verdict, network, trial, network.pass_size or batch_size)


def why_watched(module: nn.Module, loss: object = None, fusion: str = "auto", prints: bool = True) -> str:
    """Return why the user must see the plain tensors of one replica after another; empty if nothing looks at them."""
    if fusion == "always":
        return ""
    if has_hooks(module):
        return "the module has hooks"
    if call := debugging_call(module, prints):
        return f"the module calls {call}()"
    return "the loss has a breakpoint" if has_breakpoint(loss) else ""


def works_in_float64(network: Network, row: Tensor, x: Tensor, y: Tensor) -> bool | None:
    """Try a pass of module and loss in float64 at a row (d,). Return None if it fails in the row's own type too."""

    def loss_of(tried: Network, row: Tensor) -> float:
        try:
            return float(Plain(tried).once(row, tried.inputs(x.to(row.dtype), y), y, backward=tried.widens)[0])
        except Exception as error:
            if is_fatal(error):
                raise
            return math.nan

    if not math.isfinite(wanted := loss_of(network, row)):
        return None
    found = loss_of(network.widening, row.double())
    if network.verdict and (network.verdict.habits.random or not network.verdict.habits.repeats):
        return math.isfinite(found)  # random numbers may depend on their type
    # Code that reads the bits of a float32 gives other numbers without an error. Half precision rounds by a percent.
    return math.isclose(found, wanted, rel_tol=0.1, abs_tol=1e-3)


def _beyond_fast_ways(network: Network, habits: Habits) -> str:
    """Return what a module does that equal numbers in two steps would not vouch for; empty if there is nothing."""
    parameters, there = dict(network.module.named_parameters()), tensors_of(network.module)
    kept = dict(zip(habits.buffers.names, habits.buffers.shapes, strict=True))
    found = {
        "training changes Python state": habits.attributes,
        "training changes numbers outside the module": habits.outside,
        "a pass writes to parameters": (*habits.rewrites, *(n for n in parameters if n in kept or n in habits.written)),
        "eval() or an evaluation changes state": habits.in_evaluation,
        "a pass changes the shape or type of buffers": [
            name for name in kept if name not in there or (kept[name], habits.dtypes[name]) != _form(there[name])
        ],
        "parameters are complex": [name for name, leaf in trained(network.module).items() if leaf.is_complex()],
    }
    named = (f"{what} ({listed([*dict.fromkeys(names)])})" for what, names in found.items() if names)
    return next(named, "" if habits.repeats else "the same pass gives another loss when it is repeated")


def _form(tensor: Tensor) -> tuple[object, ...]:
    return tuple(tensor.shape), tensor.dtype


def _compared(network: Network, trial: Trial, count: int) -> Verdict:
    """Return the verdict on the network's closed form, or on `in_turn` if it has none that can take the module."""
    habits, failure = trial.habits, ""
    pure = not (habits.buffers.d or habits.random)
    for way in dict.fromkeys([network.way if pure and network.way in DETERMINISTIC else "in_turn", "in_turn"]):
        # With `random` both replicas pass through one copy, so that a leak from one to the other shows.
        tried = replace(network, way=way, random=way == "in_turn", free=queues())
        try:
            gap, name = max(_gaps(tried, trial))
        except Exception as error:
            if is_fatal(error):
                raise
            failure = f"{type(error).__name__}: {str(error).partition(chr(10))[0][:200]}"
            continue
        if not gap <= TOLERANCE:
            return Verdict("plain", f"the way {way} differs by {gap:.1g} in {name}", habits, count, gap)
        verdict = Verdict(way, "", habits, count, gap, functional=way in DETERMINISTIC or _is_functional(tried, trial))
        return _with_channels_last(verdict, tried, trial) if way == "in_turn" else verdict
    return Verdict("plain", f"the faster ways fail ({failure})", habits, count)


def _with_fusion(verdict: Verdict, network: Network, trial: Trial, examples: int) -> Verdict:
    """Return the verdict with fused blocks, if the rule chooses them and they agree; else with the reason."""

    def refused(reason: str) -> Verdict:
        return replace(verdict, fusion=Fusion(network.fusion.setting, reason=reason))

    if reason := network.fusion.reason or _beyond_fusion(network, verdict.habits):
        return refused(reason)
    tried = replace(network, way="vmapped", random=verdict.habits.random, free=queues())
    try:
        fusion = fusion_for(tried, trial.start.origin, trial.batches[0][0], examples)
        if not fusion.block:
            return refused(fusion.reason)
        with filtered_warnings("error", "There is a performance drop"):  # vmap would loop, and say so
            gaps = [*_gaps(tried, trial)]
        gap, name = max(gaps)
        if not (gap <= TOLERANCE or _is_rounding(gaps, tried, trial)):
            return refused(f"the fused pass differs from plain PyTorch by {gap:.1g} in {name}")
        if network.fusion.autocast and (reason := _fault_in_bf16(tried, trial)):
            return refused(reason)
    except Exception as error:  # vmap refuses some changes in place, and branches that depend on numbers
        if is_fatal(error):
            raise
        return refused(cause_of(error))
    fusion = replace(fusion, pools=fusion.pools and not network.fusion.autocast and _pools(tried, trial))
    return replace(verdict, way="vmapped", gap=gap, fusion=fusion)


def _is_rounding(gaps: Sequence[tuple[float, str]], network: Network, trial: Trial) -> bool:
    """True if the gaps come from inputs of ReLUs that rounding has carried across 0: they vanish in float64."""
    import torch

    if trial.inputs.is_cuda:
        return False
    if not all(gap <= (KINK_TOLERANCE if name.startswith(GRADIENT) else TOLERANCE) for gap, name in gaps):
        return False
    ways = network.widening, replace(network.widening, way="in_turn")
    for step in range(len(trial.steps)):
        fused, looped = (_step_of(way, trial, step, torch.float64)[1] for way in ways)
        if not agree(network.layout.leaves(fused), network.layout.leaves(looped)):
            return False
    return True


def _gradient_gap(
    trial: Trial, taken: Taken, found: Tensor, gradient_at: Callable[[Tensor], Tensor]
) -> tuple[float, str]:
    """Return the largest gap of a pass's gradient (d,), with its name. `gradient_at` repeats the pass at a row (d,).

    A gap from a kink, such as a ReLU's, recurs at the same parameters and vanishes at most nearby ones. On a GPU,
    it gives way to the nearby gap. A fault passes for a kink only if it too depends on the parameters' last digits.
    """
    layout = trial.plain.network.layout
    vanishing = VANISHING_FLOOR if found.is_cuda else FLOOR

    def largest(gradient: Tensor, wanted: Tensor) -> tuple[float, str]:
        gaps = _relative(_named(GRADIENT, layout, gradient), _named(GRADIENT, layout, wanted), vanishing)
        return max(gaps, default=(0.0, GRADIENT))

    first = latest = largest(found, taken.gradient)
    if first[0] <= TOLERANCE or not found.is_cuda:
        return first
    row, original = taken.before.row, found
    for point in range(NEARBY_POINTS):
        may_be_kink = latest[0] <= KINK_TOLERANCE and largest(gradient_at(row), found)[0] <= TOLERANCE
        if not may_be_kink:
            break
        row, wanted = trial.step_nearby(taken, point)
        found = gradient_at(row)
        latest = largest(found, wanted)
        if latest[0] <= TOLERANCE:  # a fault of a few passes may have ended meanwhile
            recurs = largest(gradient_at(taken.before.row), original)[0] <= TOLERANCE
            return latest if recurs else first
    return first


def _fault_in_bf16(network: Network, trial: Trial) -> str:
    """Return the reason against fusion if autocast takes it much further from float32 than the loop; else empty."""

    def largest_gaps(way: str) -> dict[str, float]:
        tried = replace(network, way=way, arithmetic=Arithmetic("bf16"), free=queues())
        return {name: gap for gap, name in sorted(_training_gaps(tried, trial))}

    looped = largest_gaps("in_turn")
    # Kinks that either way crosses in a few passes move any gradient, so the loop's usual gap counts for each.
    usual = median(gap for name, gap in looped.items() if name.startswith(GRADIENT))
    for name, gap in largest_gaps("vmapped").items():
        expected = max(looped[name], usual) if name.startswith(GRADIENT) else looped[name]
        if not gap <= BF16_FACTOR * expected + BF16_TOLERANCE:
            return f"in bf16 the fused pass differs from plain PyTorch by {gap:.1g} in {name}"
    return ""


def _pools(network: Network, trial: Trial) -> bool:
    """True if one copy of the weights gives the mean gradient of the trial's first step, whose replicas are equal."""
    import torch

    try:
        losses, grads, _ = _step_of(replace(network, pooled=True), trial, 0)
    except Exception as error:  # such as that of adding the inputs to a copy of a parameter, in place
        if is_fatal(error):
            raise
        return False
    first = trial.steps[0]
    mean = (first[0].gradient + first[1].gradient) / 2
    same_losses = agree({"": losses}, {"": torch.stack([taken.loss for taken in first])})
    return same_losses and agree(network.layout.leaves(grads[0]), network.layout.leaves(mean), KINK_TOLERANCE)


def _beyond_fusion(network: Network, habits: Habits) -> str:
    """Return what a fused pass would get wrong although two steps may agree; empty if there is nothing."""
    import torch

    module = network.module
    scripted = getattr(torch.jit, "ScriptModule", ())  # torch is removing TorchScript
    if any(isinstance(layer, scripted) for layer in module.modules()):
        return "TorchScript hides the module's operations"
    hooks = [layer._backward_hooks or layer._backward_pre_hooks for layer in module.modules()]
    if any(hooks) or any(leaf._backward_hooks for leaf in module.parameters()):
        return "the module has hooks on gradients"
    buffers = [id(one) for layer in module.modules() for one in layer._buffers.values()]
    tensors = tensors_of(module)
    if any(buffers.count(id(tensors[name])) > 1 for name in habits.buffers.names):
        return "training changes a buffer that has two names"
    if habits.other_generators:
        return "the module draws from NumPy's or Python's generator"
    if declared(ModuleTraits, module).channels_last is False:
        return "the module sets channels_last = False"
    return ""


def _with_channels_last(verdict: Verdict, network: Network, trial: Trial) -> Verdict:
    """Return the verdict with channels last, if the module gains by it and keeps its numbers; else as it is."""
    if not gains_by_channels_last(network.module, trial.start.origin):
        return verdict
    hoped = replace(verdict, channels_last=True)
    try:
        with ordinary_calls():
            return hoped if all(_agreements(replace(network, verdict=hoped), trial)) else verdict
    except Exception as error:  # such as that of a `view`
        if is_fatal(error):
            raise
        return verdict


def _agreements(network: Network, trial: Trial) -> Iterator[bool]:
    """Yield for each quantity of the trial's last pass, and of the evaluation after it, if channels last gives it."""
    import torch

    taken, buffers = trial.steps[-1][-1], network.statistics_layout
    row = taken.before.row
    before, after = (row_of(replica.tensors, buffers, row) for replica in (taken.before, taken.after))
    judge = Worker(network.judging, row)
    with judge.with_channels_last(), torch.no_grad():
        judge.take(rows_of([taken.after], buffers)[0])
        outputs = judge.outputs(trial.inputs)
    del judge
    yield agree({"": outputs}, {"": trial.outputs[-1]})

    worker = Worker(network, row)

    def step_at(row: Tensor) -> tuple[Tensor, Tensor]:
        gradient = torch.empty_like(row)
        with worker.with_channels_last(), drawing(taken.seed, row.device):
            worker.take(row, before)
            return worker.differentiate(network.criterion_of, gradient, *taken.examples), gradient

    loss, gradient = step_at(row)
    yield agree({"": loss}, {"": taken.loss})
    yield not buffers.d or agree(buffers.leaves(worker.kept(row)), buffers.leaves(after))
    gap, _ = _gradient_gap(trial, taken, gradient, lambda row: step_at(row)[1])
    yield gap <= (TOLERANCE if row.is_cuda else KINK_TOLERANCE)

    def outputs_in_training() -> dict[str, Tensor]:
        with drawing(taken.seed, row.device), torch.no_grad():
            worker.take(row, before)
            return {"": worker.outputs(taken.examples[0])}

    if trial.habits.random:  # other masks may hide in the mean of the losses, and in the gradient's tolerance
        usual = outputs_in_training()
        with worker.with_channels_last():
            outputs_last = outputs_in_training()
        yield agree(outputs_last, usual)


def _kernels(network: Network) -> Kernels:
    """Return a network's kernels, which do not fall back to the loop."""
    return Vmapped(network, strict=True) if network.way == "vmapped" else network.kernels


def _gaps(network: Network, trial: Trial) -> Iterator[tuple[float, str]]:
    """Yield the gap of the network's way in each quantity of the trial, with its name."""
    import torch

    buffers = network.statistics_layout
    ends = [taken.after for taken in trial.steps[-1]]
    judging = network.judging
    rows = Params(rows_of(ends, buffers), judging.layout)
    with torch.no_grad():  # first, since most ways that fail do so here, before any backward pass
        outputs = _kernels(judging).logits(rows, trial.inputs, True)
        pairs = [*zip(outputs, trial.outputs, strict=True)]
        if network.way == "vmapped":  # the averaged model is a block of one
            pairs.append((_kernels(judging).logits(rows.row(0), trial.inputs, True)[0], trial.outputs[0]))
    del rows
    for found, wanted in pairs:
        yield from _relative({"the outputs in evaluation mode": found}, {"the outputs in evaluation mode": wanted})
    yield from _training_gaps(network, trial)


def _training_gaps(network: Network, trial: Trial) -> Iterator[tuple[float, str]]:
    """Yield the gaps in the losses, gradients and buffers of the trial's steps."""

    def gradient_at(step: int, replica: int, row: Tensor) -> Tensor:
        return _step_of(network, trial, step, other_rows={replica: row})[1][replica]

    buffers = network.statistics_layout
    for step, steps in enumerate(trial.steps):
        losses, grads, moved = _step_of(network, trial, step)
        for i, taken in enumerate(steps):
            yield from _relative({"the loss": losses[i]}, {"the loss": taken.loss})
            if network.arithmetic.precision == "bf16":
                wanted = _named(GRADIENT, network.layout, taken.gradient)
                yield from _relative(_named(GRADIENT, network.layout, grads[i]), wanted)
            else:
                yield _gradient_gap(trial, taken, grads[i], partial(gradient_at, step, i))
            if buffers.d:
                after = row_of(taken.after.tensors, buffers, grads)
                yield from _relative(_named("", buffers, moved[0][i]), _named("", buffers, after))
        del grads  # the next step's take their memory


def _step_of(
    network: Network,
    trial: Trial,
    step: int,
    dtype: torch.dtype | None = None,
    other_rows: Mapping[int, Tensor] | None = None,
) -> tuple[Tensor, Tensor, list[Tensor]]:
    """Take a step of the trial in the network's way. Return losses, gradients, and `Pass.moved`."""
    import torch

    steps, buffers = trial.steps[step], network.statistics_layout
    matrix = rows_of([taken.before for taken in steps]).to(dtype=dtype)
    for replica, row in (other_rows or {}).items():
        matrix[replica] = row
    before = torch.stack([row_of(taken.before.tensors, buffers, matrix) for taken in steps])
    during = Pass(ROWS, step, matrix, before if buffers.d else None)
    x, y = (torch.stack(part) for part in zip(*(taken.examples for taken in steps), strict=True))
    kernels = _kernels(network.within(during))
    return *kernels.loss_and_grad(Params(matrix, network.layout), x.to(dtype=dtype), y, False, None), during.moved


def _named(prefix: str, layout: Layout, row: Tensor) -> dict[str, Tensor]:
    return {prefix + name: leaf for name, leaf in layout.leaves(row).items()}


def agree(found: Mapping[str, Tensor], wanted: Mapping[str, Tensor], tolerance: float = TOLERANCE) -> bool:
    """True if every tensor's relative error is within the tolerance."""
    return all(gap <= tolerance for gap, _ in _relative(found, wanted))


def _relative(
    found: Mapping[str, Tensor], wanted: Mapping[str, Tensor], vanishing: float = FLOOR
) -> Iterator[tuple[float, str]]:
    """Yield each tensor's error over its size, both as root mean squares. Numbers that are not finite must be equal.

    `vanishing` replaces `FLOOR` for a tensor that is below the tolerance of the usual one.
    """

    def size(tensor: Tensor) -> float:
        return float(tensor.detach().nan_to_num(0, 0, 0).norm()) / max(1, tensor.numel()) ** 0.5

    sizes = {name: size(tensor) for name, tensor in wanted.items()}
    usual = median([one for one in sizes.values() if one] or [1e-28])
    for name, tensor in wanted.items():
        floor = usual * (vanishing if sizes[name] < TOLERANCE * usual else FLOOR)
        alike = found[name].shape == tensor.shape and found[name].isfinite().equal(tensor.isfinite())
        yield (size(found[name] - tensor) / (sizes[name] + floor) if alike else float("inf")), name


def _is_functional(network: Network, trial: Trial) -> bool:
    """True if torch.func can differentiate the module's evaluation at other parameters. It takes no backward pass."""
    from torch.func import vjp, vmap

    end, x, judging = trial.steps[-1][0].after, trial.inputs, network.judging
    point = end.row
    buffers = network.statistics_layout.leaves(row_of(end.tensors, network.statistics_layout, point))
    function = replace(judging, layout=network.layout, constants=buffers, derives=True)

    def at(row: Tensor, x: Tensor) -> Tensor:
        outputs: Tensor = vjp(lambda row: function.logits(row, x), row)[0]
        return outputs

    try:
        with filtered_warnings("error", "There is a performance drop"):
            found = vmap(at, (0, None))(point[None], x)[0], vmap(at, (None, 0))(point, x[None])[0]
    except Exception as error:
        if is_fatal(error):
            raise
        return False
    # Outputs with a history have read a parameter of the module itself, as a closure does.
    gaps = (gap for one in found for gap, _ in _relative({"": one.detach()}, {"": trial.outputs[0]}))
    return not found[0].requires_grad and max(gaps) <= TOLERANCE
