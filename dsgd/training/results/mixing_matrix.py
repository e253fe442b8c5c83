"""Rebuild the mixing matrix of a finished run's step. Randomness is keyed, so the settings determine it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, cast

import numpy as np

from dsgd.declarations import declared
from dsgd.errors import InputError, UserError
from dsgd.gossip.aggregation import is_robust
from dsgd.optim.learning_rates import LearningRateTraits
from dsgd.settings.choices import settings_with
from dsgd.settings.registry import name_of
from dsgd.storage.node_file import read_node_data
from dsgd.training.run import Run
from topologies.shards import on_shards, weighs_shards

if TYPE_CHECKING:
    from dsgd.ensemble.ledger import Ledger
    from dsgd.metrics import Values

WITHOUT_RATE = ("once", "partial", "repeated", "until")  # gossips that do not read the learning rate


def mixing_run_in(read_run: Callable[..., Run], folder: Path | None) -> Run | None:
    """Return a run that mixes as a folder's did, with the default model and data; None if that needs user code."""
    names = settings_with(Run, "mixing")
    try:
        run = read_run(names)
        if name_of(run.gossip) not in WITHOUT_RATE:
            run = read_run([*names, "learning_rate"])
    except UserError, OSError:
        return None
    if declared(LearningRateTraits, run.learning_rate).in_epochs:  # it would count the default data's epochs
        return None
    if weighs_shards(run.topology):
        nodes = read_node_data(folder) if folder else None
        if nodes is None:
            return None
        vars(run)["topology"] = on_shards(run.topology, nodes.sizes)  # in place of the default data's
    return run


def mixing_matrix_of(run: Run, step: int, history: Sequence[Values], traffic: Ledger | None) -> np.ndarray:
    """Return (1 - share) I + share W^rounds, where W is what the links leave of the step's matrix, (n, n)."""
    _check_mixes_by_matrix(run)
    _check_before_quarantine(run, step, history)
    plan = run.gossip.plan(run.when(step))
    rounds = plan.rounds
    if plan.trace_xi is not None:
        rounds = _recorded_rounds(step, traffic)
    w = run.round(step).w.sparse().toarray()
    return (1 - plan.share) * np.eye(run.n) + plan.share * np.linalg.matrix_power(w, rounds)


def _check_mixes_by_matrix(run: Run) -> None:
    aggregation = run.aggregation
    if is_robust(aggregation):
        got = f"aggregation: got {name_of(aggregation)}, whose weights depend on the messages"
    elif run.max_staleness is not None:
        got = "max_staleness: got a limit, with which replicas mix vectors of different steps"
    elif run.algorithm_traits.chooses_peers:
        got = f"algorithm: got {name_of(run.scheme)}, which chooses its peers and their weights"
    elif run.steps_by_events:
        got = "algorithm: got ad_psgd, whose pairs average at different times within a step"
    elif run.algorithm_traits.by_edges:
        got = f"algorithm: got {name_of(run.scheme)}, which sends another message along each edge"
    elif not run.algorithm_traits.uses_graph:
        got = f"algorithm: got {name_of(run.scheme)}, which uses no graph"
    else:
        return
    raise InputError(f"{got}; expected a run that gossips by a mixing matrix")


def _check_before_quarantine(run: Run, step: int, history: Sequence[Values]) -> None:
    """Refuse a step in which a replica may have been in quarantine. Only the evaluations have recorded that."""
    if run.not_finite != "quarantine":
        return
    clean = max((cast("int", row["step"]) for row in history if row.get("quarantined") == 0), default=0)
    if step >= clean:
        raise InputError(
            f"step: got {step}, when a replica may have been in quarantine; "
            f"expected a step before {clean}, the last evaluation without one"
        )


def _recorded_rounds(step: int, traffic: Ledger | None) -> int:
    """Return the rounds of a gossip that was repeated until the replicas were close."""
    if traffic is not None:
        rounds = {cast("int", message.rounds) for message in traffic[step]}
        if len(rounds) <= 1:
            return max(rounds, default=1)
    raise InputError(
        f"gossip: got until, without one recorded number of rounds in step {step}; expected a fixed number"
    )
