"""The conditions under which an algorithm is correct, and the refusal of a run that breaks one.

A new need is a value of a field of `Needs`, a function that checks it, and a row of `CHECKS`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, Protocol

import numpy as np

from dsgd.errors import KnobError, bad_value
from dsgd.gossip.strategies import Gossip, Once, Partial, Repeated, is_planned
from topologies import Explicit, Mean, MixingMatrix, sums_of
from topologies.eigenvalues import is_symmetric, smallest_eigenvalue
from topologies.schedules import Schedule, gossips, mixing
from topologies.sums import has_row_weights

if TYPE_CHECKING:
    from dsgd.ensemble.state import When

ON_THE_EDGE = 1e-9  # an eigenvalue this close to the limit is rounding away from it
TRACKING = "or gradient_tracking, which works with every W"


@dataclass(frozen=True)
class Needs:
    """The conditions under which an algorithm is correct. dsgd refuses a run that breaks one.

    Args:
        matrix: W is "any" mixing matrix; or the exact mean of the "complete" graph; or it never changes and is
            "symmetric", or has the edges of a "tree".
        least_eigenvalue: For a symmetric W with constant gossip, a function that gets the number of steps from one
            gossip to the next, and returns a limit. All eigenvalues of the gossip step's matrix, including repeated or
            partial mixing, must lie above this limit.
        gossip: The supported values of the setting `gossip`: "any"; "planned" if the number of multiplications by W
            must not depend on the mixed vectors; "constant" if the gossip must be the same in every step; or "once" for
            one multiplication by W per gossip step.
        optimizer: "any", "sgd", or "sgd_without_momentum".
        every_message: True if no message may be left out, as `backend.straggler_timeout` would.
        same_start: True if all replicas must begin with the same weights.
        any_links: True if it stays correct where links fail and nodes are absent, False if not. By default it does,
            unless it needs every message or a W that never changes.
        instead: The algorithm that the error message suggests if the run's W or `links` are not supported; by default
            gradient_tracking.
        sums: The sums of W that must be 1. "rows" make `mix` a weighted mean, "columns" keep the sum of the replicas,
            and "both" keep their mean; or "any". It is "both" for an algorithm with `sums_to_zero`.
    """

    matrix: Literal["any", "symmetric", "tree", "complete"] = "any"
    least_eigenvalue: Callable[[int], float] | None = None
    gossip: Literal["any", "planned", "constant", "once"] = "any"
    optimizer: Literal["any", "sgd", "sgd_without_momentum"] = "any"
    every_message: bool = False
    same_start: bool = False
    any_links: bool | None = None
    instead: str = ""
    sums: Literal["any", "rows", "columns", "both"] = "rows"

    def __post_init__(self) -> None:
        for field, checks in CHECKS.items():
            if (value := getattr(self, field)) not in ("any", *checks):
                raise bad_value(field, value, f"one of any, {', '.join(checks)}")
        if self.least_eigenvalue and (self.matrix != "symmetric" or self.gossip not in ("constant", "once")):
            raise KnobError("least_eigenvalue", "got one; expected it only with matrix symmetric and gossip constant")

    def check(self, run: Settings, name: str) -> None:
        """Raise KnobError for the first need that the run breaks. The message calls the algorithm `name`."""
        for field in CHECKS:
            self.check_field(field, run, name)
        if self.least_eigenvalue:
            _check_eigenvalues(run, name, self.least_eigenvalue(run.gossip_every(0)))
        if self.same_start and run.starts == "own":
            raise bad_value("starts", run.starts, f"same with {name}, which sends only how the replicas change")

    def check_field(self, field: str, run: Settings, name: str) -> None:
        """Raise KnobError if the run breaks the need in one field."""
        if check := CHECKS[field].get(getattr(self, field)):
            with self._suggesting():
                check(run, name)

    @contextmanager
    def _suggesting(self) -> Iterator[None]:
        """Put `instead` in the place of the usual remedy."""
        try:
            yield
        except KnobError as error:
            if not self.instead:
                raise
            raise KnobError(error.knob, error.sentence.replace(TRACKING, f"or {self.instead}")) from None


class OptimizerKind(Protocol):
    """The traits of an optimizer that algorithms rely on."""

    @property
    def linear(self) -> bool: ...
    @property
    def momentum(self) -> float | None: ...


class Settings(Protocol):
    """The part of a `Run` that decides if an algorithm can work."""

    @property
    def topology(self) -> Schedule: ...
    @property
    def gossip(self) -> Gossip: ...
    @property
    def local_steps(self) -> int: ...
    @property
    def starts(self) -> str: ...
    @property
    def not_finite(self) -> str: ...
    @property
    def optimizer_traits(self) -> OptimizerKind: ...
    def gossip_every(self, step: int) -> int: ...
    def when(self, step: int) -> When: ...


def _check_sgd(run: Settings, name: str) -> None:
    """Refuse optimizers that scale each number by itself."""
    if not run.optimizer_traits.linear:
        raise KnobError("optimizer", f"got one that {name} does not correct; expected sgd, {TRACKING}")


def _check_no_momentum(run: Settings, name: str) -> None:
    if run.optimizer_traits.momentum != 0:
        raise KnobError("optimizer", f"got one that may add to the momentum of {name}; expected sgd with momentum 0")


def _check_rows(run: Settings, name: str) -> None:
    if sums_of(run.topology) == "columns":
        got = f"got {name} with a W whose rows do not sum to 1, as that of a directed graph with unequal degrees"
        wanted = "push_sum, or an undirected or a regular graph"
        if isinstance(run.topology, Explicit):
            wanted += "; for a given matrix, you may mean its transpose"
        raise KnobError("algorithm", f"{got}; expected {wanted}")


def _check_columns(run: Settings, name: str) -> None:
    if sums_of(run.topology) == "rows":
        got = f"got {name} with a W whose columns do not sum to 1, so that gossip moves the mean of the replicas"
        other = "another schedule"
        if has_row_weights(run.topology):
            other = "other weights, such as topology.weights=auto"
            if name == "push_sum":
                other += "; for a given matrix, you may mean its transpose"
        raise KnobError("algorithm", f"{got}; expected consensus or adapt_then_combine, or {other}")


def _check_both(run: Settings, name: str) -> None:
    _check_rows(run, name)
    _check_columns(run, name)


def _check_symmetric(run: Settings, name: str) -> None:
    schedule = mixing(run.topology)
    if schedule.period != 1:
        raise KnobError("algorithm", f"got {name} with a W that changes; expected schedule static, {TRACKING}")
    if not is_symmetric(schedule(0).sparse()):
        _check_columns(run, name)
        raise KnobError(
            "algorithm", f"got {name} with a W that is not symmetric; expected an undirected graph, {TRACKING}"
        )


def _check_tree(run: Settings, name: str) -> None:
    import networkx as nx

    schedule = mixing(run.topology)
    graph = nx.from_scipy_sparse_array(schedule(0).sparse(), create_using=nx.DiGraph)
    graph.remove_edges_from(list(nx.selfloop_edges(graph)))
    both_ways = all(graph.has_edge(b, a) for a, b in graph.edges)
    if schedule.period != 1 or not both_ways or (schedule.n > 1 and not nx.is_tree(graph.to_undirected())):
        raise KnobError(
            "topology", "got a graph that is no tree, or that changes; expected path, star, binary_tree or another tree"
        )
    if run.not_finite == "quarantine":
        raise KnobError("not_finite", f"got quarantine; expected stop with {name}, whose tree would fall apart")


def _check_complete(run: Settings, name: str) -> None:
    schedule = gossips(run.topology, 0)[1]
    if schedule.period != 1 or not _is_mean(schedule(0)):
        if has_row_weights(schedule):
            _check_columns(run, name)
        wanted = f"the complete graph with {name} (topology=complete), or sparta or diloco, which work with every W"
        raise KnobError("topology", f"got a graph on which replicas receive from only some others; expected {wanted}")


def _is_mean(w: MixingMatrix) -> bool:
    """True also for a ring of three."""
    return isinstance(w, Mean) or (w.messages == w.n * (w.n - 1) and np.allclose(w.toarray(), 1 / w.n, 1e-12, 0))


def _check_planned(run: Settings, name: str) -> None:
    if not is_planned(run.gossip):
        raise KnobError(
            "gossip", f"got until; expected another with {name}, which mixes other vectors than the parameters"
        )


def _check_constant(run: Settings, name: str) -> None:
    if not isinstance(run.gossip, Once | Partial | Repeated):
        raise KnobError("gossip", f"got one that changes; expected once, partial or repeated with {name}, {TRACKING}")


def _check_once(run: Settings, name: str) -> None:
    if type(run.gossip) is not Once:
        raise KnobError("gossip", f"got one with repeated or partial mixing; expected once with {name}")


def lowest_eigenvalue(run: Settings) -> float:
    """Return the lowest eigenvalue of a whole gossip step, for a symmetric W and constant gossip."""
    W, plan = mixing(run.topology)(0).sparse(), run.gossip.plan(run.when(0))
    lowest = smallest_eigenvalue(W)
    # A gossip step mixes by (1 - share) I + share W^rounds, and an even power has no negative eigenvalue.
    lowest = 0.0 if plan.rounds % 2 == 0 else lowest**plan.rounds
    return 1 - plan.share + plan.share * lowest


def _check_eigenvalues(run: Settings, name: str, least: float) -> None:
    """Refuse a W on which the replicas' disagreement would grow."""
    if (lowest := lowest_eigenvalue(run)) <= least + ON_THE_EDGE:
        raise KnobError(
            "algorithm",
            f"got {name} with a W that has the eigenvalue {lowest:.3g}, on which replicas drift apart; expected "
            f"eigenvalues strictly above {least:.3g}; or exact_diffusion, which works with every symmetric W",
        )


CHECKS: dict[str, dict[str, Callable[[Settings, str], None]]] = {  # by field of `Needs` and value
    "sums": {"rows": _check_rows, "columns": _check_columns, "both": _check_both},
    "optimizer": {"sgd": _check_sgd, "sgd_without_momentum": _check_no_momentum},
    "matrix": {"symmetric": _check_symmetric, "tree": _check_tree, "complete": _check_complete},
    "gossip": {"planned": _check_planned, "constant": _check_constant, "once": _check_once},
}
