"""Check that `spectral_sam`, as a run's gradient method or as a twin, can predict the run."""

from __future__ import annotations

import warnings

import numpy as np

from dsgd.data import Iid
from dsgd.errors import KnobError
from dsgd.gossip.strategies import Once, Partial, Repeated
from dsgd.gradients import Plain, SpectralSam
from dsgd.gradients.spectral_sam import POINTS, Bands, spectral_bands
from dsgd.metrics import Explained
from dsgd.settings.node_names import node_batches
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec, is_baseline
from dsgd.stepping import modifiers
from topologies.eigenvalues import is_symmetric
from topologies.spectral import MOST_NODES, ORDERS, spectrum


def uses_baseline(run: RunSpec) -> bool:
    """Return True if `spectral_sam` is the run's gradient method or one of its twins."""
    return any(isinstance(method, SpectralSam) for method in (run.gradient, *run.twins))


def order_of(run: RunSpec) -> str:
    """Return the update order of the D-SGD that the baseline predicts."""
    name = run.algorithm if isinstance(run.algorithm, str) else name_of(run.algorithm)
    return "consensus" if name == "centralized" else name


def check_settings(run: RunSpec) -> None:
    """Raise KnobError unless the run is plain D-SGD. This builds no graph and loads no data."""

    def require(holds: object, knob: str, got: object, expected: str) -> None:
        if not holds:
            raise KnobError(knob, f"got {got} with spectral_sam; expected {expected}")

    n, fixed = run.topology.n, "the baseline needs the same spectrum in every step"
    require(1 < n <= MOST_NODES, "topology.n", n, f"2 to {MOST_NODES} nodes, whose spectrum the baseline computes")
    require(order_of(run) in ORDERS, "algorithm", order_of(run), f"one of {', '.join(ORDERS)}")
    require(run.local_steps == 1, "local_steps", run.local_steps, f"1: {fixed}")
    planned = type(run.gossip) in (Once, Partial, Repeated)
    require(planned, "gossip", name_of(run.gossip), f"once, partial or repeated: {fixed}")
    require(type(run.gradient) is Plain or is_baseline(run), "gradient", name_of(run.gradient), "plain")
    require(run.starts != "own", "starts", run.starts, "same or mean: the baseline's deviations start at 0")
    require(not isinstance(run.batch_size, str), "batch_size", run.batch_size, "mini-batches, whose noise it needs")
    for one in modifiers.active(run):
        require(one.setting == "clip_norm", one.setting, one.noun, "plain D-SGD, which the baseline predicts")
    if is_baseline(run):
        require(not run.twins, "twins", "twins", "none; or gradient=plain, with spectral_sam among the twins")
        require(run.network is None, "network", "a network", "none: one model sends no messages")
        require(not run.own_tests, "own_tests", "true", "false: one model has no shard of its own")


def check_graph_and_batches(run: RunSpec) -> None:
    """Raise KnobError unless W is fixed and symmetric, and a step has enough examples."""
    if run.topology.period != 1:
        wanted = "a static one, whose spectrum is the same in every step"
        raise KnobError("topology.schedule", f"got a time-varying topology with spectral_sam; expected {wanted}")
    if not is_symmetric(run.topology(0).sparse()):
        wanted = "an undirected graph with symmetric weights, such as exponential_undirected: its spectrum is real"
        raise KnobError("topology", f"got a mixing matrix that is not symmetric with spectral_sam; expected {wanted}")
    sampler = node_batches(run, run.task.data.load(), int(run.batch_size), run.seed)
    # Batch normalisation needs two examples in each part.
    if (total := sum(map(sampler.size_of, range(sampler.n)))) < 4 * POINTS:
        wanted = f"at least {4 * POINTS} over all nodes, which the baseline splits into {2 * POINTS} parts"
        raise KnobError("batch_size", f"got {total} examples per step with spectral_sam; expected {wanted}")


def why_no_baseline(run: RunSpec) -> str:
    """Return the reason why the twin `spectral_sam` cannot join a run; empty if it can."""
    try:
        check_settings(run)
        check_graph_and_batches(run)
    except KnobError as error:
        return str(error)
    return ""


def is_sharded(run: RunSpec) -> bool:
    """Return True if the replicas have data of their own, which the baseline pools."""
    return run.task.data.load().train.owners is not None or not isinstance(run.task.partition, Iid)


def bands_of(run: RunSpec) -> Bands:
    """Return the bands of the run's gossip step. Raise KnobError if there are none, and warn of non-IID data."""
    check_graph_and_batches(run)
    # Beside the twin, the metric `explained` measures what the shards add. `dsgd equivalence` reports it with a note.
    if is_sharded(run) and (is_baseline(run) or not any(isinstance(metric, Explained) for metric in run.metrics)):
        warnings.warn(
            "task.partition: spectral_sam pools the shards, so it predicts D-SGD on IID data; on non-IID shards D-SGD "
            "can end sharper than centralized SGD while this baseline ends flatter",
            stacklevel=2,
        )
    plan, values = run.gossip.plan(run.when(0)), np.sort(spectrum(run.topology(0)))[:-1]
    return spectral_bands(1 - plan.share + plan.share * values**plan.rounds, run.steps)
