"""Measure the replicas of a finished run: by any metric, or by the comparison with average-direction SAM."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from dsgd.declarations import declared
from dsgd.errors import InputError, bad_value
from dsgd.gradients.plain import Plain
from dsgd.metrics import METRICS, Equivalence, Explained, Metric, Snapshot, Values, gradients_needed
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import MetricTraits
from dsgd.metrics.numerics.equivalence.gradient_comparison import gradients_of_orders, measure
from dsgd.metrics.numerics.training_loss import Tick
from dsgd.optim.optimizers import OptimizerTraits
from dsgd.settings.parts import part
from dsgd.settings.registry import name_of
from dsgd.settings.run_fields import as_metrics
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.storage.model_record import ModelRecord
from dsgd.training.evaluation.linear_stability import step_rule
from dsgd.training.evaluation.measuring import columns_of
from dsgd.training.results.trained_model import finished_snapshot
from dsgd.training.run import PARTS, Run

if TYPE_CHECKING:
    import torch
    from torch import Tensor

Progress = Callable[[int, int], None]  # the gradients that are taken, and those that are expected in all


def metric_of(given: str | Mapping[str, Any] | Metric | Callable[[Any], Any], parameters: Mapping[str, Any]) -> Metric:
    """Return the metric that a name or a mapping stands for, with these parameters; or the given object."""
    if isinstance(given, str):
        return cast("Metric", part(METRICS, None, {**parameters, "name": given}, "metric"))
    if isinstance(given, Mapping):
        return cast("Metric", part(METRICS, None, {**given, **parameters}, "metric"))
    if isinstance(given, type) or not callable(given):
        raise bad_value("metric", given, 'a name such as "curvature", or an object such as Curvature()')
    if parameters:
        raise bad_value(next(iter(parameters)), "a parameter beside an object", "it in the object, or a metric's name")
    return cast("Metric", given)


def measure_saved(
    run: Run,
    leaves: Mapping[str, Tensor],
    step: int,
    given: str | Mapping[str, Any] | Metric | Callable[[Any], Any],
    parameters: Mapping[str, Any],
    device: str | torch.device | None = None,
    record: ModelRecord | None = None,
) -> Values:
    """Return the columns of a metric, or of the one with this name and these parameters, at the final replicas."""
    kind = METRICS.get(given) if isinstance(given, str) else None
    if device is not None and "device" in getattr(kind, "__dataclass_fields__", ()):
        parameters, device = {**parameters, "device": device}, None  # a custom metric's own parameter
    metric = metric_of(given, parameters)
    traits = declared(MetricTraits, metric)
    needs = {
        "the gauges of the last step": traits.reads_gauges,
        "the optimizer's state": traits.reads_scales,
        "the losses of the mini-batches": traits.reads_losses,
    }
    if lacking := next(filter(needs.__getitem__, needs), None):
        raise InputError(
            f"metric: got {name_of(metric)}, which needs {lacking}; expected one that needs only the replicas, which "
            "are all that a result keeps: add it to the run's metrics, and train again"
        )
    snapshot = finished_snapshot(run, leaves, step, device, record)
    if traits.check:
        traits.check(run.task.data.load(), snapshot.network.module)
    if traits.reads_rule:
        snapshot = replace(snapshot, rule=step_rule(run, snapshot.step))
    with current_device(snapshot):
        (converted,) = as_metrics(metric)
        return columns_of(converted, converted(snapshot), ())


def current_device(snapshot: Snapshot) -> AbstractContextManager[Any]:
    """Make the snapshot's GPU the current one during the block, as CUDA graphs need it."""
    import torch

    return torch.cuda.device(snapshot.params.matrix.device) if snapshot.params.matrix.is_cuda else nullcontext()


def probe_saved(
    run: Run, snapshot: Snapshot, metric: Explained, orders: Equivalence | None, progress: Progress | None
) -> dict[str, Any]:
    """Return the comparison at the replicas' own spread, and its `orders` if they are asked for, as `Result.probe`."""
    if equal_up_to_rounding(snapshot.params.matrix):
        given = "one replica" if snapshot.params.rows < 2 else "replicas that are equal up to rounding"
        raise InputError(f"run: got {given}; expected several that differ, since with equal replicas D-SGD is SGD")
    _, smooth, _ = metric.loss_of(snapshot)
    total = gradients_of(snapshot, metric, smooth)
    if orders:
        total += gradients_of_orders(orders.instrument(snapshot), smooth)
    tick = counting(progress, total)
    found: dict[str, Any] = {
        name.removeprefix("explained_"): value for name, value in metric.compare(snapshot, tick).items()
    }
    found["left_out"] = ", ".join(left_out(run, snapshot, metric.own_shards))
    if orders:
        scaled = orders_of(snapshot, orders, smooth, tick)
        found |= {"slopes": scaled["slopes"], "orders": scaled}
    return found


def orders_of(snapshot: Snapshot, metric: Equivalence, smooth: bool, tick: Tick) -> dict[str, Any]:
    """Return what `dsgd.probe` does, after a sentence on `batch_norm` if the module has any."""
    said = metric.statistics(snapshot)
    return ({"batch_norm": said} if said else {}) | measure(replace(metric.instrument(snapshot), tick=tick), smooth)


def gradients_of(snapshot: Snapshot, metric: Explained, smooth: bool) -> int:
    """Return the number of gradients that the metric takes on this snapshot."""
    sizes = None if snapshot.shards is None else [len(shard) for shard in snapshot.shards]
    return gradients_needed(snapshot.params.rows, smooth, metric, sizes, snapshot.step)


def left_out(run: Run, snapshot: Snapshot, own_shards: bool) -> list[str]:
    """Name what makes the run's steps differ from those along the plain gradients that a probe compares."""
    optimizer, gradient = (PARTS.get(type(one), "of your own") for one in (run.optimizer, run.gradient))
    found = {
        "the replicas' own data": snapshot.shards is not None and not own_shards,
        **{one.noun: True for one in modifiers.breaking(run, Keeps.GRADIENT)},
        f"the optimizer {optimizer}": not declared(OptimizerTraits, run.optimizer).linear,
        f"the gradient method {gradient}": not isinstance(run.gradient, Plain),
    }
    return [name for name, there in found.items() if there]


def counting(progress: Progress | None, total: int) -> Tick:
    """Return a function that adds up the gradients for `progress`. The total grows if more are taken."""
    done = 0.0

    def tick(gradients: float) -> None:
        nonlocal done
        before, done = round(done), done + gradients
        if progress and round(done) > before:
            progress(round(done), max(total, round(done)))

    return tick
