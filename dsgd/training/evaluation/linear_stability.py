"""Extract from a run what linear stability theory needs: the rule of its step, if there is a closed form."""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from dsgd.algorithms import AdaptThenCombine, Centralized, CombineThenAdapt, Consensus, OverlappedGossip
from dsgd.gossip.strategies import Once
from dsgd.gradients import Gradient
from dsgd.gradients.plain import Plain
from dsgd.gradients.sam import Sam
from dsgd.gradients.ssam import Ssam
from dsgd.gradients.usam import Usam
from dsgd.metrics.step_rule import StepRule
from dsgd.optim.optimizers import Sgd
from dsgd.settings.spec import clips_mean
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.stepping.modifiers.staleness import STALE_MESSAGES
from dsgd.training.run import Run
from topologies.eigenvalues import is_symmetric
from topologies.matrices import as_csr
from topologies.schedules import Schedule, gossips

MOST_REPLICAS = 1024  # the largest W that is decomposed
ROUNDING = 1e-12
ROUNDS_CHECKED = 4  # on a network without randomness, a late message shows in the first

Matrix = npt.NDArray[np.float64]


def step_rule(run: Run, step: int) -> StepRule | None:
    """Return the rule of the next step, for SGD with plain, SAM, USAM or SSAM gradients and one gossip a step.

    For all other runs, also those whose modifiers change a part of the step, return None. The same holds in the
    order consensus and for overlapped gossip if W changes, is not symmetric, or is very large. With
    stale messages there is a rule only for SGD without momentum.
    """
    looking = _uphill(run.gradient, step)
    overlaps = type(run.scheme) is OverlappedGossip
    known = overlaps or isinstance(run.scheme, Consensus | AdaptThenCombine | CombineThenAdapt | Centralized)
    if looking is None or not known or not isinstance(run.optimizer, Sgd) or type(run.gossip) is not Once:
        return None
    breaking = modifiers.breaking(run, Keeps.GRADIENT | Keeps.UPDATE | Keeps.GOSSIP)
    if run.optimizer.decay != "all" or clips_mean(run) or any(one is not STALE_MESSAGES for one in breaking):
        return None
    stale = bool(breaking) and not _keeps_in_step(run)
    if stale and run.optimizer.momentum:
        return None
    own = {name: getattr(run.optimizer, name) for name in ("momentum", "nesterov", "weight_decay")}
    lr = run.when(min(step, run.steps - 1)).lr
    W = _mixing(run, gossips(run.schedule, step)[1] if overlaps else run.schedule)
    if mixes_first := overlaps or run.algorithm == "consensus":
        if W is None:
            return None
        own["mode"] = float(2 * W.diagonal().min() - 1 if stale else np.linalg.eigvalsh(W).min())
    if overlaps and (delay := run.gossip_every(step)) > 1:
        # The threshold has the H-th root of the eigenvalue, which would magnify the rounding error of a 0.
        return StepRule(lr, **own | {"mode": round(own["mode"], 12)}, **looking, delay=delay)
    if W is not None and not stale and not looking and not any(own[name] for name in ("momentum", "weight_decay")):
        own |= {"mixing": W, "around": np.eye(run.n) if mixes_first else _root(W)}
    return StepRule(lr, **own, **looking)


def _keeps_in_step(run: Run) -> bool:
    """True if a run with `max_staleness` takes synchronous steps: its nodes are equal, and no message is late."""
    events = run.gradient_counts.events
    speeds = events.speeds
    if speeds.spread or speeds.latency_spread or np.ptp(speeds.step_time):
        return False
    totals = events.after(ROUNDS_CHECKED * run.local_steps)
    return totals.used == totals.sent and not totals.ages


def _uphill(gradient: Gradient, step: int) -> dict[str, Any] | None:
    match gradient:
        case Plain():
            return {}
        case Sam():
            return {"rho": gradient.rho_at(step), "ascent": "unit"}
        case Usam(rho):
            return {"rho": rho, "ascent": "gradient"}
        case Ssam(rho, ascent):
            return {"rho": rho, "ascent": "unit" if ascent == "sam" else "gradient", "rescaled": True}
    return None


def _mixing(run: Run, schedule: Schedule) -> Matrix | None:
    """Return the symmetric W of every step; None if it changes or is not symmetric."""
    if run.n > MOST_REPLICAS:
        return None
    if run.algorithm == "centralized":
        return np.full((run.n, run.n), 1 / run.n)
    if schedule.period != 1:
        return None
    W: Matrix = as_csr(schedule(0)).toarray()
    return W if is_symmetric(W) else None


def _root(W: Matrix) -> Matrix | None:
    """Return the square root of W, with which W (1 - lr H) becomes symmetric; None if W has a negative eigenvalue."""
    values, vectors = np.linalg.eigh(W)
    if values.min() < -ROUNDING:
        return None
    root: Matrix = (vectors * np.sqrt(values.clip(min=0))) @ vectors.T
    return root
