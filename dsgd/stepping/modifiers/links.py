"""Links that fail and nodes that are absent: the runs that they suit, and the replicas that count."""

from __future__ import annotations

import warnings
from inspect import getattr_static

import numpy as np

from dsgd.algorithms import Centralized, PushSum
from dsgd.algorithms.traits import BuiltIn, is_built_in
from dsgd.declarations import declared
from dsgd.ensemble.ledger import Ledger
from dsgd.errors import KnobError
from dsgd.gossip.links import LinksTraits, OnOff, Participation, Together
from dsgd.gossip.links.links import can_fail, gone_in, loses_one_way, present_in
from dsgd.gossip.strategies import Once
from dsgd.gradients.gradient import GradientTraits
from dsgd.optim.optimizers import Grouped
from dsgd.optim.torch_optim import OwnOptimizer, TorchOptimizer
from dsgd.settings.node_names import node_label
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import twin_name
from dsgd.stepping.modifiers.modifier import Keeps, Modifier, needs_synchrony
from topologies import Mean
from topologies.arguments import about
from topologies.eigenvalues import is_symmetric
from topologies.schedules import STEPS_CHECKED, gossips
from topologies.stochasticity import check_keeps_mass

MOST_STEPS = 10**5  # that are searched for a node's first
STEPS_REPEATED = 16  # in which links of the user's are asked twice
ALL_REDUCE = "adapt_then_combine with topology=complete and all_reduce=true, which averages the parameters"


def check_links(run: RunSpec) -> None:
    """Raise ValueError if the links do not fit the number of nodes, the graph, or another part of the run."""
    traits = declared(LinksTraits, run.links)
    if traits.check:
        with about("links"):
            traits.check(run.n)
    if not can_fail(run.links):
        return
    if loses_one_way(run.links):
        _check_one_way(run)
    _check_algorithm(run)
    _check_graph(run, traits)
    _check_draws_repeat(run)
    _check_predictions(run)
    if traits.absences:
        _check_absence(run)
        _check_all_appear(run)


def _check_one_way(run: RunSpec) -> None:
    if not isinstance(run.scheme, PushSum):
        got = f"got one-way loss with {name_of(run.scheme)}, where a lost message would move the mean of the replicas"
        raise KnobError("links", f"{got}; expected the algorithm push_sum, or one_way=false")
    if type(run.gossip) is not Once:
        wanted = "once with one-way loss, which decides on one message for each edge and step"
        raise KnobError("gossip", f"got one with repeated or partial mixing; expected {wanted}")


def _check_algorithm(run: RunSpec) -> None:
    scheme, traits = run.scheme, run.algorithm_traits
    name, needs = name_of(scheme), traits.needs
    if isinstance(scheme, Centralized) and needs.any_links is None:
        if declared(GradientTraits, run.gradient).centralized:
            _refuse(f"the gradient method {name_of(run.gradient)}, which trains one model", "another gradient method")
        _refuse(f"{name}, which averages gradients, so that a node that misses a step never catches up", ALL_REDUCE)
    if needs.any_links and not traits.by_edges:
        return
    instead = needs.instead or "gradient_tracking, which stays exact"
    if not (is_built_in(type(scheme)) or traits.by_edges or needs.instead):
        instead = "needs = Needs(any_links=True) in its class, if it stays correct with them"
    if needs.matrix in ("symmetric", "tree") or traits.by_edges:
        _refuse(f"{name}, which needs a W that never changes", instead)
    if needs.every_message or needs.any_links is False:
        _refuse(f"{name}, which needs every message", instead)
    if not is_built_in(type(scheme)) and getattr_static(scheme, "check", BuiltIn.check) is not BuiltIn.check:
        _refuse(f"{name}, whose check may take W for that of the topology", instead)


def _check_graph(run: RunSpec, traits: LinksTraits) -> None:
    """Refuse a graph whose sums the failures would change, and losses that cannot occur."""
    schedule, algorithm = gossips(run.schedule, run.steps)[1], run.algorithm_traits
    all_reduces = run.all_reduce or algorithm.all_reduces
    matrices = [schedule(step) for step in range(min(schedule.period or STEPS_CHECKED, STEPS_CHECKED))]
    for w in matrices:
        run.round(0, w)
        # Links that fail both ways leave a symmetric W doubly stochastic, so that all masses stay 1.
        pushes = algorithm.needs.sums == "columns" and not isinstance(w, Mean)
        if pushes and (loses_one_way(run.links) or not is_symmetric(w.sparse())):
            with about("topology"):
                check_keeps_mass(w.sparse(), "on which push-sum loses messages")
    if traits.losses and (not algorithm.uses_graph or (all_reduces and all(isinstance(w, Mean) for w in matrices))):
        instead = (
            "all_reduce=false" if algorithm.uses_graph and not algorithm.all_reduces else "noloco, or a sparser graph"
        )
        instead = instead if algorithm.uses_graph else "an algorithm that uses the graph"
        got = "got link failures with an all-reduce, which resends what is lost, so that they change nothing"
        if not traits.absences:
            raise KnobError("links", f"{got}; expected reliable links, absent nodes, or {instead}")
        warnings.warn(f"links: {got}; only the absent nodes count", stacklevel=2)


def _check_draws_repeat(run: RunSpec) -> None:
    """Refuse links of the user's that answer twice in two ways: workers, bytes and the clock each ask anew."""
    parts = run.links.parts if isinstance(run.links, Together) else (run.links,)
    if all(is_built_in(type(part)) for part in parts):
        return
    for step in range(min(run.steps, STEPS_REPEATED)):
        first, second = run.round(step), run.round(step)
        if first.w.messages != second.w.messages or np.any(first.present != second.present):
            wanted = "the same in every call: draw by at.random(size, 'mine', at.step)"
            raise KnobError("links", f"got two different answers for step {step}; expected {wanted}")


def _check_predictions(run: RunSpec) -> None:
    """Refuse gradient methods, also as twins, that predict the replicas' spread from the run's graph."""
    for method in (run.gradient, *run.twins):
        if declared(GradientTraits, method).centralized and declared(GradientTraits, method).within:
            _refuse(
                f"{name_of(method)}, which predicts the replica covariance from the whole graph", "weight_diversity"
            )


def _check_absence(run: RunSpec) -> None:
    if run.twins:
        got = f"got absent nodes with the twin {twin_name(run.twins[0])}, which learns from all replicas' mini-batches"
        raise KnobError("links", f"{got}; expected links that only lose messages, or a second run in place of the twin")
    optimizer = run.optimizer
    parts = (optimizer.optimizer, optimizer.rest) if isinstance(optimizer, Grouped) else (optimizer,)
    if run.optimizer_state in MIXINGS and any(isinstance(one, TorchOptimizer | OwnOptimizer) for one in parts):
        got = f"got {run.optimizer_state} with absent nodes and an optimizer of torch, which has no state before a step"
        raise KnobError("optimizer_state", f"{got}; expected local, or the optimizer sgd, adamw or lamb")


def _check_all_appear(run: RunSpec) -> None:
    """Refuse a node that is never there, and warn of one that comes too late. Chance is no mistake."""
    if (gone := gone_in(run.links, run.moment(0))) is not None:
        wanted = "each node in at least one step; or leave it out of the graph"
        node = node_label(run, int(gone.argmax()))
        raise KnobError("links", f"got node {node}, which is never there; expected {wanted}")
    parts = run.links.parts if isinstance(run.links, Together) else (run.links,)
    planned = Together(tuple(part for part in parts if not isinstance(part, Participation | OnOff)))
    waiting = np.ones(run.n, dtype=bool)
    for step in range(min(run.steps, MOST_STEPS)):
        present = present_in(planned, run.moment(step))
        if present is None or not (waiting := waiting & ~present).any():
            return
    node = node_label(run, int(waiting.argmax()))
    sentence = f"node {node} is never there in the first {step + 1} steps, so it keeps its initial weights"
    warnings.warn(f"links: {sentence}, which count in the averaged model", stacklevel=2)


def warn_if_losses_ignored(run: RunSpec, ledger: Ledger | None) -> None:
    """Warn if a custom algorithm has sent only all-reduces over lossy links. Only its steps can show that."""
    if not ledger or is_built_in(type(run.scheme)) or not declared(LinksTraits, run.links).losses:
        return
    if {message.route for step in range(ledger.steps) for message in ledger[step]} == {"all_reduce"}:
        warnings.warn(
            f"links: got link failures with {name_of(run.scheme)}, which has only called step.average. An all-reduce "
            "resends lost messages, so the failures have changed nothing; expected step.mix or step.neighbours",
            stacklevel=2,
        )


def _refuse(part: str, instead: str) -> None:
    raise KnobError("links", f"got failures with {part}; expected reliable links, or {instead}")


def _presence(run: RunSpec, step: int) -> dict[str, int]:
    """Return the column with the number of nodes in the last of `step` steps, for links that have absences."""
    if not declared(LinksTraits, run.links).absences:
        return {}
    present = present_in(run.links, run.moment(max(0, step - 1)))
    return {"nodes_present": run.n if present is None else int(present.sum())}


def _staying(run: RunSpec, step: int, counted: np.ndarray) -> np.ndarray:
    """Leave out those that have left for good, unless all have. One that is absent for a while still counts."""
    gone = gone_in(run.links, run.moment(max(0, step - 1)))
    return counted if gone is None or gone[counted].all() else counted & ~gone


FAILING_LINKS = Modifier(
    "links",
    "failing links",
    lambda run: can_fail(run.links),
    keeps=(
        Keeps.GRADIENT
        | Keeps.UPDATE
        | Keeps.SHORTCUTS
        | Keeps.IN_PLACE
        | Keeps.STACKING
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.ASYNCHRONY
        | Keeps.STALENESS
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    check=check_links,
    counted=_staying,
    columns=_presence,
    caveat=lambda run: {},  # the theorem allows a W that changes
)
# The memory for each edge has another shape on each graph.
ONE_WAY_LOSS = Modifier(
    "links",
    "one-way loss",
    lambda run: loses_one_way(run.links),
    keeps=(
        Keeps.GRADIENT
        | Keeps.UPDATE
        | Keeps.SHORTCUTS
        | Keeps.IN_PLACE
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    refusals=dict.fromkeys(
        (Keeps.ASYNCHRONY, Keeps.STALENESS),
        needs_synchrony("one-way loss", "but only push_sum supports it", "one_way=false"),
    ),
    caveat=FAILING_LINKS.caveat,
)
