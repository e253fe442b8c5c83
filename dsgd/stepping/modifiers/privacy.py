"""Fit dp_sgd and decor to a run, and refuse every run whose epsilon would be false.

Epsilon covers the noisy gradients, and so everything that is computed from them alone. The checks close the other ways
in which training data could reach a model or a message.
"""

from __future__ import annotations

import warnings
from dataclasses import dataclass, replace
from typing import NoReturn

import numpy as np

from dsgd.algorithms import Algorithm, Centralized, Step
from dsgd.algorithms.algorithm import advance_of, initial_memory
from dsgd.algorithms.traits import is_built_in
from dsgd.data import DataSet, DataSource, Sampler
from dsgd.data.augmentation import Crop, Cutout, Flip, Transform
from dsgd.data.sampling import PoissonSampler
from dsgd.data_arrays.examples import InputTraits
from dsgd.data_arrays.representatives import source_of
from dsgd.declarations import declared
from dsgd.ensemble.kernels.simplified_batch_norm import normalises
from dsgd.ensemble.modules.verdict import Habits, listed
from dsgd.ensemble.objective import Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.state import Memory, State
from dsgd.errors import KnobError, bad_value
from dsgd.gossip.links import LinksTraits
from dsgd.gradients import Gradient
from dsgd.gradients.decor import Decor, DecorMechanism
from dsgd.gradients.dp_sgd import DpSgd, DpSgdMechanism
from dsgd.gradients.private import OUTSIDE_A_RUN, Private
from dsgd.learning_task.pretraining import Pretrained, Saved
from dsgd.settings.choices import FULL
from dsgd.settings.node_names import node_batches
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import gradient_of, is_fair, twin_name
from dsgd.stepping.modifiers.modifier import Keeps, Modifier
from dsgd.stepping.modifiers.single_examples import check_single_examples
from topologies.sums import has_row_weights

# The accountant diagonalises the Laplacian once, or once for each curious node.
MOST_NODES = {"eavesdropper": 4096, "curious_node": 256}
# Columns without training data begin so. A twin may train without noise, and `own_test_` follows a shard's labels.
PUBLIC_COLUMNS = "validation_", "test_", "perplexity_mean_model", "epsilon", "consensus_", "bytes_", "simulated_seconds"


def _mechanism(run: RunSpec, settings: Gradient) -> Gradient:
    """Return the gradient method that takes the run's private steps."""
    if isinstance(settings, DpSgd):
        return DpSgdMechanism(settings, PoissonSampler.like(_sampler(run)), run.gradient_counts, run.steps)
    assert isinstance(settings, Decor)
    edges = np.empty((0, 2), np.int64)
    if settings.edge_noise_std != 0 and settings.threat_model != "central":
        if run.n > (most := MOST_NODES[settings.threat_model]):
            raise bad_value("topology.n", run.n, f"at most {most} for the accountant of {settings.threat_model}")
        linked = run.topology(0).sparse().toarray() != 0
        if run.topology.period != 1 or (linked != linked.T).any():
            why = "the accountant of edge noise knows one undirected graph"
            _refuse(run, "topology", "a directed or time-varying graph", why, "such a graph, or edge_noise_std=0")
        if has_row_weights(run.topology):
            why = "edge noise cancels only if all nodes count equally"
            _refuse(run, "topology.weights", "a W whose columns do not sum to 1", why, "auto, or edge_noise_std=0")
        edges = np.argwhere(np.triu(linked, 1))
    return DecorMechanism(settings, run.n, edges, run.gradient_counts, run.steps)


def _sampler(run: RunSpec) -> Sampler:
    batch_size = None if run.batch_size == FULL else int(run.batch_size)
    return node_batches(run, run.task.data.load(), batch_size, run.seed)


def _columns(run: RunSpec, step: int) -> dict[str, float]:
    assert isinstance(run.method, DpSgdMechanism | DecorMechanism)
    return run.method.columns(step)


def full_length_epsilon(run: RunSpec) -> float | None:
    """Return the epsilon of all planned steps, which covers a model of any step; None without privacy."""
    return _columns(run, run.steps)["epsilon"] if PRIVACY.active(run) else None


def _fixes_length(run: RunSpec) -> str:
    assert isinstance(run.gradient, Private)
    return "the noise for a target epsilon depends on the length of the run" if run.gradient.epsilon else ""


def _refuse(run: RunSpec, key: str, got: str, why: str, expected: str) -> NoReturn:
    raise KnobError(key, f"got {got} with {name_of(run.gradient)}, but {why}; expected {expected}")


def _check_settings(run: RunSpec) -> None:
    if any(isinstance(twin, Private) for twin in run.twins):
        raise KnobError("twins", OUTSIDE_A_RUN)
    if not PRIVACY.active(run):
        return
    if run.gradient_noise:
        _refuse(run, "gradient_noise", "noise", "it would be clipped, and adds no privacy", "0")
    monitors = {"keep_best": run.keep_best, "early_stopping": run.early_stopping.monitor if run.early_stopping else ""}
    for key, column in monitors.items():
        if column and not column.rpartition(":")[2].startswith(PUBLIC_COLUMNS):
            _refuse(run, key, column, "epsilon does not cover a choice by the training data", "a validation column")
    if isinstance(run.gradient, Decor):
        _check_shared_noise(run, run.gradient)
        return
    for one in run.augment:
        if type(one) not in (Crop, Cutout, Flip, Transform):
            why = "it may mix examples, so that one changes several clipped gradients"
            _refuse(run, "augment", name_of(one), why, "crop, flip, cutout, or a function of one input")
    for twin in run.twins:
        if gradient_of(twin) or not is_fair(twin, run.fair_twins):
            expected = "twins that take the run's private step, such as centralized"
            if not run.fair_twins:
                expected += " with fair_twins=true"
            _refuse(run, "twins", twin_name(twin), "that twin cannot train on Poisson batches", expected)


def _check_shared_noise(run: RunSpec, settings: Decor) -> None:
    """Refuse settings that take away the other nodes' noise, on which a node's epsilon relies."""
    if settings.threat_model == "central":
        why = "threat_model=central covers only the exact mean of the noisy gradients"
        if type(run.scheme) is not Centralized:
            _refuse(run, "algorithm", name_of(run.scheme), why, "centralized")
        for key, value in {"clip_norm": run.clip_norm, "local_parameters": run.local_parameters}.items():
            if value:
                _refuse(run, key, str(value), why, "none")
    elif settings.edge_noise_std == 0:
        return
    why = "a node's epsilon relies on the secret noise of all other nodes in every step"
    local = "or local noise alone: edge_noise_std=0 against an eavesdropper"
    if declared(LinksTraits, run.links).absences:
        _refuse(run, "links", "absent nodes", why, f"no churn, {local}")
    if run.max_staleness is not None:
        _refuse(run, "max_staleness", "a limit", why, f"none, {local}")
    if run.steps_by_events:
        _refuse(run, "algorithm", "ad_psgd", why, f"a synchronous algorithm, {local}")
    if run.attackers:
        _refuse(run, "attack", "Byzantine nodes", why, f"none, {local}")
    if run.not_finite == "quarantine":
        _refuse(run, "not_finite", "quarantine", why, f"stop, {local}")


def _with_sources(data: DataSource) -> list[DataSource]:
    """Return a data set and those that it wraps, the innermost last."""
    source: DataSource | None = source_of(data)
    return [data, *_with_sources(source)] if source and is_built_in(type(data)) else [data]


def _first_inputs(data: DataSource) -> bytes:
    """Identify a training set, whatever its size, its test set, and wrappers such as `validated` or `input_noise`."""
    return _with_sources(data)[-1].load().train.x[:16].tobytes()


def _warn_of_saved_weights(run: RunSpec, saved: Saved) -> None:
    if any(saved.was_trained_on(data.load()) for data in _with_sources(run.task.data)):
        warnings.warn(
            f"pretraining: got {saved.path}, which was trained on the same data, but epsilon does not cover that "
            "training; expected weights from public data",
            stacklevel=2,
        )


def _check_data(run: RunSpec, data: DataSet) -> None:
    sampler = _sampler(run)
    uses = run.n
    if sampler.shards is not None:  # a forger's messages do not depend on its examples
        heard = [shard for node, shard in enumerate(sampler.shards) if node not in run.forgers]
        uses = int(np.bincount(np.concatenate(heard)).max())
    if uses > 1:
        got = f"{name_of(run.task.partition)}, which uses an example {uses} times,"
        _refuse(run, "task.partition", got, "epsilon counts it once", "disjoint shards, such as task.partition=shards")
    if isinstance(run.pretraining, Pretrained) and _first_inputs(run.pretraining.data) == _first_inputs(run.task.data):
        _refuse(run, "pretraining", "the run's own data", "pre-training adds no noise", "public data")
    if isinstance(run.pretraining, Saved):
        _warn_of_saved_weights(run, run.pretraining)
    if isinstance(run.gradient, DpSgd):
        if sampler.weights is not None:
            _refuse(run, "task", "a weighted sampler", "epsilon assumes one sampling rate per shard", "no weights")
        if declared(InputTraits, data.train.x).softens:
            why = "one example would change several clipped gradients"
            _refuse(run, "task", "a collator that mixes examples", why, "transforms of single examples")
    _columns(run, 0)  # a missing accountant and an unreachable target fail here, before the training


def _check_model(run: RunSpec, network: Network) -> None:
    if network.real and not network.verdict:  # only the trial tells if a user's BatchNorm is frozen
        return
    habits = network.verdict.habits if network.verdict else Habits()
    names = [*network.statistics_layout.names, *habits.rewrites, *(() if habits.only_counts else habits.remembered)]
    names += [] if habits.repeats else habits.outside or ["a global, a closure or unseeded random numbers"]
    if names or normalises(network.module):
        got = f"state that may learn from the data ({listed(names) or 'the statistics of sim_bn'})"
        _refuse(run, "model", got, "only gradients get noise", "none, such as GroupNorm in place of BatchNorm")
    if network.real and isinstance(run.gradient, DpSgd):
        check_single_examples(network, run.task.data.load(), run.dtype)


@dataclass(frozen=True)
class _OneGradient:
    """A user's algorithm that is refused if it takes a second gradient in a step, or reads a loss."""

    inner: Algorithm
    n: int

    def init(self, p: Params) -> Memory:
        return initial_memory(self.inner, p, self.n)

    def advance(self, state: State, step: Step) -> State:
        taken = False

        def estimate(at: State) -> tuple[State, Params]:
            nonlocal taken
            if taken:
                got = "got two private gradients in a step, whose difference has no noise"
                raise KnobError("algorithm", f"{got}; expected one call of step.estimate")
            taken = True
            return step.estimate(at)

        def loss(p: object) -> NoReturn:
            got = "got step.loss with differential privacy, whose epsilon does not cover a loss without noise"
            raise KnobError("algorithm", f"{got}; expected only step.estimate")

        return advance_of(self.inner)(state, replace(step, estimate=estimate, loss=loss))


PRIVACY = Modifier(
    "gradient",
    "differential privacy",
    lambda run: type(run.gradient) in (DpSgd, Decor),
    keeps=(  # not STRAGGLERS: a worker's time, and so whether it is skipped, depends on its mini-batches
        Keeps.GOSSIP
        | Keeps.UPDATE
        | Keeps.SHORTCUTS
        | Keeps.IN_PLACE
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.ASYNCHRONY
        | Keeps.STALENESS
        | Keeps.PLANNING
    ),
    check=_check_settings,
    check_data=_check_data,
    check_model=_check_model,
    sampler=lambda run, sampler: PoissonSampler.like(sampler) if isinstance(run.gradient, DpSgd) else sampler,
    gradient=_mechanism,
    algorithm=lambda run, inner: inner if is_built_in(type(run.scheme)) else _OneGradient(inner, run.n),
    columns=_columns,
    fixes_length=_fixes_length,
    caveat=lambda run: {},  # the assumptions name every gradient method but plain
)
