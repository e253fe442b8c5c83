"""Prepare the snapshot that metrics measure, of all replicas or of each worker's own, and check what they return."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from dsgd.data.partition import Indices
from dsgd.declarations import declared
from dsgd.ensemble.gauges import GAUGES, logged_in
from dsgd.ensemble.params import finite
from dsgd.ensemble.state import STATISTICS, World
from dsgd.ensemble.transfers import to_device
from dsgd.errors import InputError, KnobError
from dsgd.gossip import Distributed, Quarantine
from dsgd.metrics import Metric, Snapshot, Values
from dsgd.metrics.allowance import Allowance
from dsgd.metrics.gauges import Logged
from dsgd.metrics.metric import MetricTraits
from dsgd.metrics.peers import Peers, by_workers
from dsgd.metrics.running_loss import LOSSES
from dsgd.optim.optimizers import OptimizerTraits
from dsgd.settings.length import LIGHT, exact_columns, has_samples
from dsgd.settings.registry import name_of
from dsgd.settings.spec import is_baseline
from dsgd.stepping import modifiers
from dsgd.training.evaluation.linear_stability import step_rule
from dsgd.training.gathering import collected
from dsgd.training.run import Run
from dsgd.training.setup.effort import forward_multiplications
from dsgd.training.simulation import Simulation
from dsgd.training.twins.baseline import divisors_of

if TYPE_CHECKING:
    from torch import Tensor


VALUES = "a number, a list of numbers, a string or None"

Mean = Callable[["Tensor"], "Tensor"]  # of rows (rows, d) over the workers


def own_snapshot(simulation: Simulation, world: World, counted: Sequence[int]) -> Snapshot | None:
    """Return the replicas of this worker with its peers; None if there are none."""
    outer = simulation.communicator
    communicator = outer.inner if isinstance(outer, Quarantine) else outer
    if simulation.holds_all or not isinstance(communicator, Distributed):
        return None
    simulation.audit()
    run = simulation.run
    if (stay := modifiers.counted(run, world.step)) is not None:
        counted = [replica for replica in counted if stay[replica]]
    peers = Peers(communicator, tuple(counted), _on_device(simulation, simulation.feed.sampler.shards, counted))
    metrics = [declared(MetricTraits, metric) for metric in run.metrics if by_workers(metric)]
    scales = _scales(run, world, metrics, peers.mean, Peers(communicator, tuple(range(run.n))).mean)
    rule = step_rule(run, world.step) if any(metric.reads_rule for metric in metrics) else None
    return replace(snapshot_here(simulation, world, communicator.rows), peers=peers, rule=rule, scales=scales)


def whole_snapshot(simulation: Simulation, world: World) -> Snapshot | None:
    """Return the replicas that count, and the twins, on the first worker's device; None in the others."""
    simulation.audit()
    run, communicator, state = simulation.run, simulation.communicator, world.ensemble

    def of_all(tensor: Tensor) -> Tensor:
        found = collected(communicator, tensor)
        return tensor if found is None else found.to(tensor.device)

    counts = of_all(finite(state.params)) if run.not_finite == "quarantine" else None
    if (stay := modifiers.counted(run, world.step)) is not None and communicator.leads:
        kept = to_device(stay, state.params.matrix.device)
        counts = kept if counts is None else counts & kept

    def counted(tensor: Tensor) -> Tensor:
        return of_all(tensor) if counts is None else of_all(tensor)[counts]

    params = state.params.like(counted(state.params.matrix))
    metrics = [declared(MetricTraits, metric) for metric in run.metrics]
    noted = state.memory.get(GAUGES, {})
    if not any(metric.reads_gauges for metric in metrics):
        noted = logged_in(noted)
    gauges = {name: counted(gauge) for name, gauge in noted.items()}
    statistics = counted(state.buffers[STATISTICS]) if state.buffers else None
    losses = counted(state.memory[LOSSES]["sums"]) if LOSSES in state.memory else None
    scales = _scales(run, world, metrics, lambda rows: counted(rows).mean(0), lambda rows: of_all(rows).mean(0))
    if not communicator.leads:
        return None
    snapshot = snapshot_here(simulation, world, range(run.n) if counts is None else counts.nonzero().flatten().tolist())
    rule = step_rule(run, world.step) if any(metric.reads_rule for metric in metrics) else None
    return replace(
        snapshot, params=params, gauges=gauges, statistics=statistics, rule=rule, scales=scales, losses=losses
    )


def _scales(run: Run, world: World, metrics: Sequence[MetricTraits], counted: Mean, of_all: Mean) -> dict[str, Tensor]:
    """Return `Snapshot.scales` if a metric reads them, given the means over the counted replicas and over all."""
    divisor = declared(OptimizerTraits, run.optimizer).divisor
    if not (divisor and world.step and any(metric.reads_scales for metric in metrics)):
        return {}
    scales = {}
    for name, state in {**world.twins, "": world.ensemble}.items():
        rows = divisors_of(state, divisor)
        mean = counted(rows) if not name else of_all(rows) if name in run.twin_methods else rows.mean(dim=0)
        scales[name] = mean.flatten().to(rows.dtype)
    return scales


def _on_device(
    simulation: Simulation, shards: Sequence[Indices] | None, replicas: Sequence[int]
) -> tuple[Tensor, ...] | None:
    """Return the shards of these replicas on the device of the data."""
    if shards is None:
        return None
    tensors = simulation.data.on_device(shards)
    return tuple([tensors[replica] for replica in replicas])


def snapshot_here(simulation: Simulation, world: World, replicas: Sequence[int]) -> Snapshot:
    """Return the state in this worker, with the examples of these replicas."""
    run, state, on_device = simulation.run, world.ensemble, partial(_on_device, simulation, replicas=replicas)
    return Snapshot(
        world.step,
        state.params,
        simulation.network,
        simulation.data.train,
        simulation.data.test,
        run.smooth,
        run.seed,
        twins={name: twin.params.row(0) for name, twin in world.twins.items()},
        shards=None if is_baseline(run) else on_device(simulation.feed.sampler.shards),
        gauges=state.memory.get(GAUGES, {}),
        statistics=state.buffers.get(STATISTICS),
        twin_statistics=simulation.twins.statistics(world.twins, simulation.data.train),
        recalibrate=run.running_statistics == "recalibrate",
        first_statistics=run.running_statistics == "first",
        test_shards=on_device(simulation.data.test_shards),
        replicas=tuple(replicas),
        losses=state.memory.get(LOSSES, {}).get("sums"),
        by_epochs=run.evaluation == LIGHT,
        last=world.last or world.step == run.steps,
        local_parameters=run.local_parameters,
        validation=simulation.data.validation,
        validation_shards=on_device(simulation.data.validation_shards),
        problem=simulation.problem,
        allowance=_allowance(simulation),
    )


def _allowance(simulation: Simulation) -> Allowance | None:
    run = simulation.run
    if run.evaluation != LIGHT or not has_samples(run):
        return None
    multiplications = forward_multiplications(simulation.network.module, run.task.data.load())
    return Allowance(simulation.feed.sampler.examples_per_step, run.measure_every, multiplications, exact_columns(run))


def columns_of(metric: Metric, found: object, taken: Collection[str]) -> Values:
    """Return a metric's values as columns. Raise ValueError for anything else, and for a column that is `taken`."""
    name = name_of(metric)
    if not isinstance(found, Mapping):
        raise InputError(f"metric {name}: got a {type(found).__name__}; expected a dict of numbers")
    for column, value in found.items():
        if not isinstance(column, str) or not _is_value(value):
            kind = type(value).__name__
            raise InputError(f"metric {name}: got {kind} for {column!r}; expected names, each with {VALUES}")
        if column in taken and type(metric) is Logged:
            raise KnobError("state.log", f"got {column}, which is a column of a metric; expected another name")
        if column in taken:
            raise InputError(f"metric {name}: got the column {column}, which is there already; expected another name")
    return {column: _without_tensors(value) for column, value in found.items()}


def _without_tensors(value: Any) -> Any:
    """Replace tensors by their numbers: the process that gets a history may not have their GPU."""
    import torch

    if type(value) in (list, tuple):
        return type(value)(map(_without_tensors, value))
    return value.tolist() if isinstance(value, torch.Tensor) else value


def _is_value(value: object) -> bool:
    """True if a history can store the value; scalars of NumPy and torch have `item`."""
    return isinstance(value, int | float | list | tuple | str | None) or getattr(value, "shape", None) == ()
