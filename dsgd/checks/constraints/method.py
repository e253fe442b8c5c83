"""Fit a gradient method to its run: tell it the facts of the training, if it asks for them."""

from __future__ import annotations

import numpy as np

from dsgd.algorithms import Algorithm, Step
from dsgd.algorithms.traits import is_built_in, traits_of
from dsgd.data import Iid
from dsgd.declarations import declared
from dsgd.ensemble.params import Params, Scaled, as_rows
from dsgd.ensemble.state import State, When
from dsgd.gossip.strategies import Once, Partial, Plan, Repeated
from dsgd.gradients.gradient import Gradient, GradientTraits
from dsgd.gradients.training import Training
from dsgd.models.model import is_users
from dsgd.optim.optimizers import Sgd
from dsgd.settings.optimizer_state import LOCAL, MIXINGS
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from topologies import Mean, Schedule

ROUNDING = 1e-12
TRIAL_NUMBERS = 4096  # enough that a mask or a compressor leaves some out
TRIAL_STEPS = 4


def method_of(run: RunSpec, gradient: Gradient) -> Gradient:
    """Return a gradient method, the run's or a twin's, as it takes the steps. Raise ValueError if it does not fit."""
    within = declared(GradientTraits, gradient).within
    if within is None:
        return gradient
    local = run.optimizer_state == LOCAL  # the theory of the spread gives each replica its own momentum
    train, sgd = run.task.data.load().train, run.optimizer if type(run.optimizer) is Sgd and local else None
    batch_size = None if isinstance(run.batch_size, str) or run.batch_size >= len(train) else run.batch_size
    own_data = train.owners is not None or not isinstance(run.task.partition, Iid)
    plan = run.gossip.plan(run.when(0)) if type(run.gossip) in (Once, Partial, Repeated) else None
    training = Training(
        topology=run.topology,
        algorithm=run.algorithm if isinstance(run.algorithm, str) else name_of(run.algorithm),
        local_steps=run.local_steps,
        plan=plan,
        optimizer=_optimizer_in_words(run),
        momentum=sgd.momentum if sgd else None,
        nesterov=bool(sgd and sgd.nesterov),
        batch_size=batch_size,
        examples=len(train),
        gradient_noise=run.gradient_noise,
        clips=bool(run.clip_norm),
        own_data=own_data,
        together=_together(run, plan, same_batches=batch_size is None and not own_data),
        modified_by=tuple(one.setting for one in modifiers.breaking(run, Keeps.GRADIENT | Keeps.GOSSIP)),
    )
    return within(training)


def _together(run: RunSpec, plan: Plan | None, same_batches: bool) -> str:
    """Return the reason why all replicas take their gradients at one point; empty if they may spread."""
    if run.topology.n == 1:
        return "there is one replica"
    # Local parameters that see the same batches stay together without gossip.
    if any(one.setting != "local_parameters" or not same_batches for one in modifiers.breaking(run, Keeps.GOSSIP)):
        return ""
    if not run.algorithm_traits.uses_graph:
        return "the algorithm averages the gradients"
    if run.starts == "own" or not is_built_in(type(run.scheme)):
        return ""
    # A module of the user's may draw random numbers, which part the replicas.
    if same_batches and not (run.gradient_noise or run.augment or is_users(run.model)):
        return "all replicas have the same full batch"
    if plan and plan.share == 1 and is_mean(run.schedule) and _averages_before_gradients(run.scheme):
        return "the replicas are averaged exactly before each gradient"
    return ""


def is_mean(schedule: Schedule) -> bool:
    """True if every W_t is the mean over all replicas, as also that of a ring of three."""
    if schedule.period != 1:
        return False
    if isinstance(w := schedule(0), Mean):
        return True
    weights = w.sparse().data
    return len(weights) == w.n**2 and bool(np.abs(weights * w.n - 1).max() < ROUNDING)


def _averages_before_gradients(algorithm: Algorithm) -> bool:
    """True if two replicas with different gradients stay together, where the algorithm's gossip is their mean."""
    import torch

    if traits_of(algorithm).streaming.gossips_in_round > 1:  # each gossip has only a fragment
        return False
    unequal = torch.linspace(1, 2, TRIAL_NUMBERS, dtype=torch.float64)  # a quantizer sends equal numbers exactly
    gradients, gaps = as_rows(torch.stack([unequal, 3 * unequal])), list[float]()

    def estimate(state: State) -> tuple[State, Params]:
        gaps.append(float(state.params.matrix.std(dim=0).max()))
        return state, gradients * float(len(gaps) ** 2)

    def mix(p: Params, plus: Params | None = None) -> Params:
        mean = p.like(p.matrix.mean(dim=0, keepdim=True).repeat(2, 1))
        return mean if plus is None else mean + plus

    start = gradients * 0.0
    state = State(start, {}, {"algorithm": algorithm.init(start)})
    for t in range(TRIAL_STEPS):
        step = Step(estimate, lambda at, g: (at, Scaled(g, -1.0)), mix, mix, When(t, 1.0), ((0, 0), (0, 1)))
        try:
            state = algorithm.advance(state, step)
        except TypeError:  # it sends along single edges, for which this step has no means
            return False
    return max(gaps) < ROUNDING


def _optimizer_in_words(run: RunSpec) -> str:
    if run.optimizer_state == LOCAL:
        return name_of(run.optimizer)
    state = "mixed" if run.optimizer_state in MIXINGS else "reset"
    return f"{name_of(run.optimizer)} with a {state} state"
