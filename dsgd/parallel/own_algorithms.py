"""Find out by a trial if a user's algorithm reaches other replicas by indexing rows, of which a rank has only one."""

from __future__ import annotations

from bdb import BdbQuit
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor

from dsgd.algorithms import Step
from dsgd.algorithms.algorithm import advance_of, initial_memory
from dsgd.algorithms.traits import is_built_in, traits_of
from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.ensemble.state import State, When
from dsgd.errors import KnobError
from dsgd.optim.torch_optim import SOME_LR, small_layout
from dsgd.training.run import Run

STEPS = 3
LONGEST_PAUSE = 1024  # steps between two messages of an algorithm that counts them itself


def check_sends(run: Run, layout: Layout) -> None:
    """Raise KnobError if the algorithm sends nothing, and yet one replica's step depends on the others' rows."""
    if run.n == 1 or is_built_in(type(run.scheme)) or traits_of(run.scheme).row_wise:
        return
    layout = small_layout(layout)
    start = torch.randn(run.n, layout.d, generator=torch.Generator().manual_seed(0), device="cpu")
    others_moved = torch.cat([start[:1], -3 * start[1:]])
    try:
        first, again, moved = (_first_row(run, Params(one.clone(), layout)) for one in (start, start, others_moved))
        if not torch.equal(first, again) or torch.equal(first, moved):
            return
        _first_row(run, Params(start, layout), LONGEST_PAUSE + 1)
    except BdbQuit:
        raise
    except Exception:  # it sends, or needs more than the trial has; a fault of its own shows in the first step
        return
    got = f"{type(run.scheme).__name__}, which sends nothing and reads other replicas' rows of p.matrix"
    wanted = "step.mix, step.average or step.neighbours, since each rank has only its own row"
    raise KnobError("algorithm", f"got {got}; expected {wanted}")


def _first_row(run: Run, p: Params, steps: int = STEPS) -> Tensor:
    """Return the first replica's parameters after some steps on the loss |w|^2 / 2, in which nothing may be sent."""

    def sends(*_: object, **__: object) -> Params:
        raise ConnectionError

    def estimate(state: State) -> tuple[State, Params]:
        return state, state.params * 1.0

    def update(state: State, grads: Params) -> tuple[State, Scaled]:
        return state, Scaled(grads, -SOME_LR)

    rows = tuple((run.seed, replica) for replica in range(run.n))
    ways: dict[str, Any] = dict.fromkeys(("mix", "average", "neighbours", "exchange"), sends)
    with torch.random.fork_rng(devices=[]), torch.no_grad():
        algorithm = deepcopy(run.scheme)
        state = State(p, {}, {"algorithm": initial_memory(algorithm, p, run.n)})
        for t in range(steps):
            at = When(t, SOME_LR, SOME_LR)
            step = Step(estimate=estimate, update=update, at=at, rows=rows, every=1, groups=1, n=run.n, **ways)
            state = advance_of(algorithm)(state, step)
    return state.params.matrix[0]
