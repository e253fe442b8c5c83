"""Try the metrics before the first step, so that none fails only when the training is over."""

from __future__ import annotations

from bdb import BdbQuit
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.algorithms.traits import is_built_in
from dsgd.declarations import declared
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.rng import normal_rows
from dsgd.ensemble.threads import side_by_side
from dsgd.errors import KnobError
from dsgd.introspection.user_frames import place_of
from dsgd.learning_task.losses import LOSSES
from dsgd.metrics import Equivalence, Explained, Metric, Preconditioned, Smoothing, Snapshot, Split
from dsgd.metrics.gradient_noise import GradientNoise
from dsgd.metrics.metric import MetricTraits
from dsgd.metrics.module_function import ModuleFunction
from dsgd.metrics.optimum import Optimum
from dsgd.models import MODELS
from dsgd.optim.optimizers import OptimizerTraits
from dsgd.settings.registry import name_of
from dsgd.settings.spec import progress_columns
from dsgd.training.evaluation.linear_stability import step_rule
from dsgd.training.evaluation.measuring import columns_of, snapshot_here

if TYPE_CHECKING:
    from dsgd.ensemble.state import World
    from dsgd.training.run import Run
    from dsgd.training.simulation import Simulation

FEW = 2  # examples and replicas
SPREAD = 0.01  # of the invented replicas, relative to the parameters
# They need replicas that differ, or an optimizer's history.
IDLE_AT_START = (Equivalence, Explained, Smoothing, Preconditioned)


def untried(run: Run, at_start: Sequence[Metric]) -> list[int]:
    """Return the places of the run's metrics that need a trial, if those in `at_start` are measured at step 0."""
    # The tests try dsgd's metrics on its models and losses. The tables also hold the parts of plug-ins.
    parts = (type(run.model), MODELS), (type(run.loss), LOSSES)
    tested = all(is_built_in(kind) and kind in table.values() for kind, table in parts)
    places = []
    for place, metric in enumerate(run.metrics):
        if any(metric is one for one in at_start) and not isinstance(metric, IDLE_AT_START):
            continue
        if is_built_in(type(metric)):
            if not tested or isinstance(metric, Optimum):  # whose problem may have no minimum
                places.append(place)
        elif _has_own_trial(metric):  # another call may leave a trace: it may count its calls, print or write files
            places.append(place)
    return places


def _has_own_trial(metric: Metric) -> bool:
    """True if the metric's author says how it is tried. What it inherits from dsgd may call its code, or miss it."""
    return any("try_out" in vars(base) and not is_built_in(base) for base in type(metric).__mro__)


def try_metrics(simulation: Simulation, world: World, places: Sequence[int], taken: Collection[str]) -> None:
    """Try these metrics of the run on two examples, with this worker's replicas alone. Nothing is recorded.

    Args:
        simulation: The run.
        world: Its initial state, which stays as it is.
        places: The metrics' places in the run.
        taken: The columns that other metrics have.

    Raises:
        KnobError: A metric fails.
    """
    run, taken = simulation.run, {"lr", "bytes_sent", *taken, *progress_columns(simulation.run, 0)}
    for place in places:
        metric = run.metrics[place]
        trial = declared(MetricTraits, metric).try_out or metric
        # One thread, since these blocks hold a lock that the kernels' threads might wait for
        with side_by_side(1), drawing(0, simulation.data.train.y.device), filtered_warnings("ignore"):
            try:
                snapshot = _invented(simulation, world, metric)
                taken.update(columns_of(metric, trial(snapshot), taken))
            except BdbQuit:
                raise
            except Exception as error:
                raise refusal(place, metric, error) from error


def refusal(place: int, metric: Metric, error: Exception) -> KnobError:
    """Return the error for the run's metric at `place`, which has failed before the first step with `error`."""
    remedy = "change what it fails on in the model or the loss" if is_built_in(type(metric)) else "mend it"
    if isinstance(metric, ModuleFunction):
        remedy = "mend it; its only argument is the torch module, on the run's device"
    wanted = f"a metric that works on this run: leave it out, or {remedy}"
    return KnobError(f"metrics[{place}]", f"{_got(metric, error)}; expected {wanted}")


def _got(metric: Metric, error: Exception) -> str:
    cause = ": ".join([type(error).__name__, *str(error).strip().splitlines()[:1]])
    where = f", in {location}" if (location := place_of(error)) else ""
    name = metric.of if isinstance(metric, ModuleFunction) else name_of(metric)
    return f"got {name}, which fails before step 1 ({cause}{where})"


def _invented(simulation: Simulation, world: World, metric: Metric) -> Snapshot:
    """Return a snapshot with a few examples, and a few replicas around the first one here."""
    import torch

    run, traits = simulation.run, declared(MetricTraits, metric)
    n = min(FEW, run.n)
    start = snapshot_here(simulation, world, range(n))
    row = start.params.matrix[:1]
    noise = normal_rows(row.new_empty(n, row.shape[1]), [(run.seed, j) for j in range(n)], "trial")
    size = float(row.norm()) / row.shape[1] ** 0.5 or 1.0
    scaled = traits.reads_scales and declared(OptimizerTraits, run.optimizer).divisor
    snapshot = replace(
        start,
        params=start.params.like(noise.mul_(SPREAD * size).add_(row)),
        statistics=None if start.statistics is None else start.statistics[:1].repeat(n, 1),
        twins={name: twin.like(twin.matrix.clone()) for name, twin in start.twins.items()},
        scales=dict.fromkeys(("", *start.twins), torch.ones_like(row[0])) if scaled else {},
        rule=step_rule(run, 0) if traits.reads_rule else None,
        losses=row.new_ones(n, 2, dtype=torch.float64) if traits.reads_losses else None,
        last=True,
    )
    # Copies, since a metric may change its examples in place after the last step
    train, test = (Split(split.x[:FEW].clone(), split.y[:FEW].clone()) for split in (start.train, start.test))
    shards, test_shards = (
        None if given is None else (torch.arange(len(split.y), device=row.device),) * n
        for given, split in ((start.shards, train), (start.test_shards, test))
    )
    twins = snapshot.twins
    needs_twin = isinstance(metric, GradientNoise) and metric.twin
    if is_built_in(type(metric)) and not needs_twin:  # dsgd's metrics treat twins as the mean model
        twins = {}
    snapshot = replace(snapshot, validation=None if start.validation is None else test, validation_shards=None)
    return replace(snapshot, train=train, test=test, shards=shards, test_shards=test_shards, twins=twins)
