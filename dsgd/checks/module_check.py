"""Check a run's module against a plain PyTorch loop, once a run, and refuse what would lose its state."""

from __future__ import annotations

import math
import warnings
from bdb import BdbQuit
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.checks.loss_choice import activation_of, call_for, chosen_loss, doubt_of_loss, fitting_loss
from dsgd.checks.own_loss import may_have_own_loss
from dsgd.checks.trial_passes import model_loss_of, with_known_loss, without_padding
from dsgd.data import DataSet, Iid
from dsgd.data_arrays.representatives import order_of, seeded_sample
from dsgd.declarations import declared
from dsgd.ensemble.kernels import Network, permitted, proposed
from dsgd.ensemble.kernels.batch_norm import keeping
from dsgd.ensemble.kernels.check import EXAMPLES, verdict_of, why_watched
from dsgd.ensemble.kernels.criteria import OF_MODEL
from dsgd.ensemble.kernels.fusion.plan import gains_by_compiling
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.kernels.trial import Examples
from dsgd.ensemble.kernels.vmap import fusion_for, survey_of
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.outline import outline_of
from dsgd.ensemble.modules.outside import changed_outside, numbers_outside
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.tensors import close, in_float64, row_of, trained
from dsgd.ensemble.modules.verdict import Fusion, listed
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError, OtherModel
from dsgd.learning_task import losses
from dsgd.learning_task.pretraining import Scratch
from dsgd.models.model import ModelTraits, is_users
from dsgd.models.own import Own, sharing
from dsgd.settings.spec import RunSpec

if TYPE_CHECKING:
    import torch
    from torch import nn

MOST_TRIED = 64  # examples, where a mini-batch is all
SAME_NUMBERS = 1e-3  # relative; threads and machines round differently


def real_module(run: RunSpec, module: nn.Module) -> RealModule | None:
    """Return the module that the plain way runs, given the one that was built; None if the run needs no check."""
    fusion = run.fusion
    fuses_bf16 = fusion == "always" and run.arithmetic.precision == "bf16"
    if not (run.plain or fuses_bf16 or is_users(run.model) or why_watched(module, run.loss, fusion)):
        return None
    return RealModule(module, declared(ModelTraits, run.model).original, prepare=keeping)


def in_type(module: nn.Module, dtype: torch.dtype) -> nn.Module:
    """Convert a module to the run's type. In float32 one that has such parameters keeps its other types, too."""
    import torch

    if dtype == torch.float64:
        return in_float64(module)
    return module if dtype in {leaf.dtype for leaf in module.parameters()} else module.float()


def proposed_for(
    run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None, loss: losses.Loss | None = None
) -> Network:
    """Create the network of a run's module, with the way of the fixed rule; by default with the `chosen_loss`."""
    import torch

    loss = loss or chosen_loss(run, data, module, real)
    criterion = losses.criterion(loss, data)
    x = torch.empty(0, *data.train.shape)
    call = call_for(run, data, module, loss)
    network = replace(proposed(module, criterion, x, call, data.targets), real=real)
    sizes = [size for size in (run.batch_size, run.micro_batch_size) if isinstance(size, int) and size]
    network = replace(network, pass_size=min(sizes, default=0), fusion=Fusion(run.fusion))
    own = model_loss_of(run, data, module) if criterion == OF_MODEL else None
    return replace(network, model_loss=own, by_token=data.targets == "positions" and (data.by_token or bool(own)))


def checked(run: RunSpec, data: DataSet, network: Network, like: torch.Tensor) -> Network:
    """Return the network with the way that its check permits, if it has a real module.

    `like` has the type and the device of the replicas.
    """
    if network.real is None:
        return _with_compiler(run, data, _with_blocks(run, data, network, like), like)
    checks = run.checks
    if checks.travelled and checks.numbers:
        _check_arrival(run)
    if like.device.type not in checks.verdicts:
        # Autocast limits the ways of training steps.
        training = network.by(run.arithmetic)
        tried = replace(network, way="plain" if run.plain else training.way, fusion=training.fusion)
        tried = replace(tried, pass_size=pass_size_of(run, data))
        verdict = verdict_of(tried, lambda count: _batches(run, data, network, count, like), _size(run, data), like)
        checks.verdicts[like.device.type] = verdict
        if run.compile and verdict.way == "plain" and verdict.reason == why_watched(network.module, network.criterion):
            warnings.warn(f"compile: has no effect, since {verdict.reason}; fusion=always ignores that", stacklevel=2)
        if not verdict.habits.repeats:
            names = verdict.habits.outside
            given = f"passes that change {listed(names)}" if names else "another loss from the same pass"
            warnings.warn(
                f"model: got {given}; state in a global, a class or a closure is shared by all replicas and by the "
                "check, and unseeded random numbers do not repeat: keep both in the module",
                stacklevel=2,
            )
    network = permitted(network, checks.verdicts[like.device.type])
    network = without_padding(run, data, with_known_loss(run, data, network, like, _size(run, data)), like)
    return _with_compiler(run, data, network, like)


def _with_blocks(run: RunSpec, data: DataSet, network: Network, like: torch.Tensor) -> Network:
    """Return the network with the blocks of the fixed rule, without a check."""
    if network.way != "vmapped":
        return network
    row, x = _surveyed_pass(run, data, network, like)
    return network.with_fusion(fusion_for(network.detached(), row, x, pass_size_of(run, data)))


def _with_compiler(run: RunSpec, data: DataSet, network: Network, like: torch.Tensor) -> Network:
    """Return the network as `compilable` if the run asks for that, and the fixed rule expects a gain."""
    # Each length of trimmed texts would be compiled anew.
    if not run.compile or network.way == "plain" or network.call.trims:
        return network
    survey = survey_of(network.detached(), *_surveyed_pass(run, data, network, like))
    return replace(network, compilable=gains_by_compiling(survey, like.is_cuda))


def _surveyed_pass(
    run: RunSpec, data: DataSet, network: Network, like: torch.Tensor
) -> tuple[torch.Tensor, torch.Tensor]:
    """Return the parameters (d,) and the few inputs from which the fixed rules read the sizes of a pass."""
    row = row_of(trained(network.module), network.layout, like)
    examples = network.verdict.examples if network.verdict else max(2, min(EXAMPLES, _size(run, data)))
    x, _ = _batches(run, data, network, examples, like)[0]
    return row, x


def pass_size_of(run: RunSpec, data: DataSet) -> int:
    """Return the examples of a training pass. A full batch counts as a shard of the mean size."""
    if isinstance(run.batch_size, int):
        return _size(run, data)
    shards = 1 if isinstance(run.task.partition, Iid) and data.train.owners is None else run.n
    shard = math.ceil(len(data.train) / shards)
    return min(shard, run.micro_batch_size or shard)


def _size(run: RunSpec, data: DataSet) -> int:
    """Return the examples that pass through the module at once."""
    batch = run.batch_size if isinstance(run.batch_size, int) else MOST_TRIED
    return min(batch, run.micro_batch_size or batch, len(data.train))


def _batches(run: RunSpec, data: DataSet, network: Network, count: int, like: torch.Tensor) -> list[Examples]:
    """Return two mini-batches from all over the training examples, which may be sorted."""
    import torch

    rows = np.arange(len(data.train))
    if not order_of(run.task.data).train_shuffled:
        rows = seeded_sample(len(rows), 2 * count)
    spread = rows[np.linspace(0, len(rows) - 1, 2 * count).round().astype(np.int64)]
    chosen = ((data.train.x[some], data.train.y[some]) for some in (spread[::2], spread[1::2]))
    tensors = ((torch.from_numpy(x).to(like), torch.from_numpy(y).to(like.device)) for x, y in chosen)
    return [(network.inputs(x, y), y) for x, y in tensors]


def check_keeps_state(network: Network, loser: str) -> None:
    """Raise KnobError if the module has state in Python, which the `loser`, such as a checkpoint, would not have.

    Counters and logs may be lost, since the code shows no use of them.
    """
    if network.verdict is None or network.verdict.habits.only_counts:
        return
    if names := network.verdict.habits.remembered:
        remedy = "tensors of register_buffer, or one process without checkpoints"
        raise KnobError("model", f"got state in Python ({listed(names)}), which {loser} would lose; expected {remedy}")


@dataclass(frozen=True)
class Check:
    """The numbers of a user's module in plain PyTorch: the loss and the gradient's length of one pass on the CPU.

    Equal numbers do not prove that two models are the same, but different ones prove that they are not.
    """

    numbers: tuple[float, ...]

    def record(self) -> dict[str, Any]:
        """Return the check for a run's folder."""
        return {"numbers": [*self.numbers]}


def check_of(run: RunSpec) -> Check | None:
    """Return the numbers of a run's module, computed once a run.

    It is None for dsgd's own models, and for a module that fails on the CPU or does not repeat its numbers.
    """
    if not is_users(run.model):
        return None
    if run.checks.numbers is None:
        run.checks.numbers = _numbers(run)
    return Check(run.checks.numbers) if run.checks.numbers else None


def replaces_loss(run: RunSpec) -> bool:
    """Return True if the run names no loss, and trains on its model's own."""
    module = run.model.module if isinstance(run.model, Own) else None
    if (
        run.checks.loss is None
        and isinstance(run.loss, losses.OfTask)
        and (module is None or may_have_own_loss(run, module))
    ):
        check_of(run)  # which builds the module, and compares
    return bool(run.checks.loss and run.checks.loss.takes_own)


def has_doubtful_loss(run: RunSpec) -> bool:
    """Return True if training refuses the run's loss, for a reason of `doubt_of_loss`."""
    if not is_users(run.model) and type(run.loss) in (*losses.LOSSES.values(), losses.TorchLoss):
        return False  # the data stay unread
    check_of(run)  # which builds the module, and inspects its outputs
    data = run.task.data.load()
    return not replaces_loss(run) and doubt_of_loss(run, data, fitting_loss(run, data)) is not None


def undone_activation(run: RunSpec) -> str:
    """Return the model's last activation, such as softmax, if the run names no loss and dsgd undoes it; else empty."""
    if not is_users(run.model) or not isinstance(run.loss, losses.OfTask):
        return ""
    check_of(run)  # which builds the module, and inspects its outputs
    data = run.task.data.load()
    return "" if replaces_loss(run) else activation_of(run, data, fitting_loss(run, data))


def trial_network(run: RunSpec, data: DataSet) -> tuple[Network, torch.Tensor]:
    """Return the network of a new module on the CPU, and its parameters (d,)."""
    import torch

    like = torch.empty(0, dtype=getattr(torch, run.dtype))
    module = in_type(Scratch().start(sharing(run.model), data, run.seed), like.dtype)
    start_training(module)
    run.checks.outline = outline_of(module)
    real = RealModule(module, declared(ModelTraits, run.model).original, prepare=keeping)
    network = proposed_for(run, data, module, real)
    if (found := run.checks.loss) and found.takes_own and not found.only_own:
        network = proposed_for(run, data, module, real, fitting_loss(run, data))  # the numbers that folders store
    return network, row_of(trained(module), network.layout, like)


def _numbers(run: RunSpec) -> tuple[float, ...]:
    data = run.task.data.load()
    try:
        with filtered_warnings("ignore"):  # the run itself will show them
            network, row = trial_network(run, data)
            plain = Plain(network)
            x, y = _batches(run, data, network, min(EXAMPLES, _size(run, data)), row.new_empty(0))[0]
            outside = numbers_outside(plain.real.start)
            loss, gradient = plain.once(row, x, y)
            repeats = close(plain.once(row, x, y, backward=False)[0], loss)
            repeats = repeats and not changed_outside(outside, plain.real.start)
    except BdbQuit:
        raise
    except Exception:  # the run itself will name the cause, if there is one on its device and with its mini-batches
        return ()
    numbers = float(loss), float(gradient.norm())
    return numbers if repeats and all(map(math.isfinite, numbers)) else ()


def _check_arrival(run: RunSpec) -> None:
    """Raise OtherModel if the module computes other numbers here than in the process that sent the run."""
    sent, here = run.checks.numbers or (), _numbers(run)
    if here and not np.allclose(here, sent, rtol=SAME_NUMBERS, atol=0):
        given = "a module whose loss or gradient is another in a worker"
        files = "the same files on its node, if it reads any (backend.send)"
        whole = "if pickle leaves out a part of it, a function that builds it"
        raise OtherModel("model", f"got {given}; expected {files}, or {whole}")
    run.checks.travelled = False
