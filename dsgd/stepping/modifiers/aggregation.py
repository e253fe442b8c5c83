"""A robust aggregation rule: its mixer, which also carries an attack, and the runs and graphs that it suits."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, cast

import numpy as np
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components

from dsgd.declarations import declared
from dsgd.errors import KnobError
from dsgd.gossip.aggregation import AggregationTraits, Krum, is_robust
from dsgd.gossip.attacks.attack import AttackTraits
from dsgd.gossip.attacks.forging import forged
from dsgd.gossip.links.links import can_fail
from dsgd.gossip.mixers import ManyRuns, Mixer, OneRun
from dsgd.gossip.neighbourhoods import Neighbourhoods, neighbourhoods
from dsgd.gossip.screening import Carrier, Forgery, Screened
from dsgd.gossip.strategies import Once, is_planned
from dsgd.gradients.gradient import GradientTraits
from dsgd.settings.node_names import node_label
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.registry import name_of
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import OwnSpread
from dsgd.stepping.modifiers.modifier import STALE, Keeps, Modifier, needs_synchrony
from topologies import Mean, MixingMatrix
from topologies.schedules import gossips

MOST_MATRICES = 64  # of a graph that changes, whose degrees are counted
MOST_ITERATIONS, MOST_PRODUCTS = 2000, 10**8  # of the search for nodes that swap values; a product per edge
PLAIN = "adapt_then_combine or consensus"


def check_aggregation(run: RunSpec) -> None:
    """Raise KnobError if a part loses its laws by the rule or the attack, or if the graph is too sparse for the rule.

    Warn of attackers that the rule cannot withstand, and of a graph on which the rule is unstable.
    """
    if not run.screened:
        return
    schedule = gossips(run.schedule, run.steps)[1]
    steps = range(min(schedule.period or MOST_MATRICES, MOST_MATRICES))
    for part, instead in _conflicts(run, map(schedule, steps)):
        key = "aggregation" if is_robust(run.aggregation) else "attack"
        raise KnobError(key, f"got {name_of(getattr(run, key))} with {part}; expected {instead}")
    matrices = [schedule(step) for step in steps]
    heard = [neighbourhoods(w) for w in matrices]
    _check_degrees(run, np.stack([one.degrees for one in heard]), schedule.period == len(heard))
    _warn_of_too_few(run, matrices)
    if schedule.period == 1:
        _warn_of_swapping(run, matrices[0])
    if run.attackers:
        _warn_of_too_many(run, heard)
        _warn_of_islands(run, matrices)


def _conflicts(run: RunSpec, matrices: Iterable[MixingMatrix]) -> Iterator[tuple[str, str]]:
    """Yield each part of the run that needs the true mean or would bypass the messages' screening, with a remedy."""
    traits, name = run.algorithm_traits, name_of(run.scheme)
    needs, complete = traits.needs, "adapt_then_combine with topology=complete"
    if declared(GradientTraits, run.gradient).centralized:
        yield f"the gradient method {name_of(run.gradient)}, which trains one model", "another gradient method"
    if not traits.uses_graph or needs.matrix == "complete":
        yield f"{name}, whose mean over all replicas has no single messages", complete
    if needs.sums in ("columns", "both") or needs.every_message or needs.matrix != "any":
        yield f"{name}, which needs gossip that keeps the sum of the replicas", PLAIN
    if traits.by_edges:
        yield f"{name}, which sends along single edges", PLAIN
    if (run.all_reduce or traits.all_reduces) and any(isinstance(w, Mean) for w in matrices):
        instead = "noloco, or a sparser graph" if traits.all_reduces else "all_reduce=false"
        yield "an all-reduce, which has no single messages", instead
    if not is_planned(run.gossip):
        yield "gossip until, whose Tr Xi is a mean over all replicas", "gossip once or repeated"
    if run.optimizer_state in MIXINGS and not MIXINGS[run.optimizer_state].by_graph:
        yield f"optimizer_state {run.optimizer_state}, a mean over all replicas", "optimizer_state local"
    for twin in run.twins:
        method = declared(GradientTraits, twin)
        if isinstance(twin, OwnSpread) or (method.centralized and method.within):
            yield "a twin whose covariance is that of plain gossip", "the twin centralized or rotated, or none"


def _check_degrees(run: RunSpec, degrees: np.ndarray, whole_period: bool) -> None:
    """Refuse a node that never has the neighbours that the rule needs, by the `degrees` (matrices, n).

    A node without any neighbour trains alone, as it does in plain gossip.
    """
    traits, n, most = declared(AggregationTraits, run.aggregation), run.n, degrees.max(axis=0)
    least = max(traits.least_messages, traits.least_degree)
    short = (most > 0) & (most < np.where(most == n - 1, traits.least_messages, least))
    # In a sample of random graphs one node may have had bad luck.
    if short.all() or (whole_period and short.any()):
        node = int(np.flatnonzero(short)[most[short].argmin()])
        has = f"has {'at most ' * (len(degrees) > 1)}{most[node]} neighbour{'s' * int(most[node] != 1)}"
        effect = "it could never move" if most[node] < traits.least_messages else "replicas need not come to agree"
        got = f"got {_with_count(run)} on a graph in which node {node_label(run, node)} {has}, so that {effect}"
        raise KnobError("aggregation", f"{got}; expected at least {least}: {_denser(n, least)}; or clipped_gossip")


def _warn_of_too_few(run: RunSpec, matrices: Sequence[MixingMatrix]) -> None:
    """Warn if a changing graph or failing links leave nodes some messages, but too few for the rule."""
    if (least := declared(AggregationTraits, run.aggregation).least_messages) <= 1:
        return
    if can_fail(run.links):
        every = run.gossip_every(run.steps - 1)
        matrices = [run.round(step).w for step in range(every - 1, min(run.steps, every * MOST_MATRICES), every)]
    degrees = np.array([neighbourhoods(w).degrees for w in matrices])
    if idle := ((degrees > 0) & (degrees < least)).sum():
        share = f"in the first gossip steps {round(100 * idle / degrees.size, 1):g} % of the nodes receive from fewer"
        sentence = f"{_with_count(run)} needs {least} messages, and {share}; such a node keeps its own vector"
        warnings.warn(f"aggregation: {sentence}", stacklevel=2)


def _warn_of_swapping(run: RunSpec, w: MixingMatrix) -> None:
    """Warn if two groups of nodes can swap their values in every round, and the update order amplifies that.

    A rule that discards outliers discards a node's own value if enough of its neighbours hold another. Gossip then
    acts like a mixing matrix with the eigenvalue -1, where D-SGD's stability threshold (1 + eigenvalue) / lr is 0.
    """
    traits, krum = declared(AggregationTraits, run.aggregation), isinstance(run.aggregation, Krum)
    name = name_of(run.scheme)
    amplified = run.algorithm_traits.streaming.delay == "round" or (name == "consensus" and run.gossip_every(0) == 1)
    if not (amplified and isinstance(run.gossip, Once) and traits.withstands and (traits.by_coordinate or krum)):
        return
    heard = neighbourhoods(w)
    sources, real, degrees = heard.sources, heard.weights != 0, heard.degrees
    discarded = degrees // 2 if krum else np.array([traits.withstands(k) for k in degrees.tolist()])

    # The groups are the signs of the graph's most alternating mode, which noise excites first: power iteration.
    edges = csr_array((np.ones(real.sum()), (real.nonzero()[1], sources[real])), shape=(run.n, run.n))
    mode = np.random.default_rng(0).normal(size=run.n)
    for _ in range(min(50 * run.n, MOST_ITERATIONS, MOST_PRODUCTS // max(edges.nnz, 1))):
        mode -= edges @ mode / degrees.clip(min=1)
        mode /= abs(mode).max()
    side = np.sign(mode) * (degrees >= max(traits.least_messages, 1))
    # Remove the nodes that keep a value from outside the opposite group, until the remaining ones sustain each other.
    while side.any():
        opposite = (real & (side[sources] == -side)).sum(axis=0)
        damped = (side != 0) & (degrees + 1 - opposite > discarded)
        if not damped.any():
            warnings.warn(
                f"aggregation: {name_of(run.aggregation)} can make {np.count_nonzero(side)} of this graph's {run.n} "
                f"nodes swap values with their neighbours in every step. algorithm={name} amplifies this "
                "oscillation, so training can collapse even without an attack; use algorithm=adapt_then_combine",
                stacklevel=2,
            )
            return
        side[damped] = 0


def _denser(n: int, least: int) -> str:
    """Name a graph in which every node has `least` neighbours."""
    degree = least + n * least % 2  # the sum of all degrees is even
    if degree < n - 1:
        return f"topology={{graph: {{name: random_regular, degree: {degree}}}, n: {n}}}"
    return f"topology={{graph: complete, n: {max(n, least + 1)}}}"


def _warn_of_too_many(run: RunSpec, heard: Sequence[Neighbourhoods]) -> None:
    traits = declared(AggregationTraits, run.aggregation)
    if traits.withstands is None:
        return
    beset: dict[int, tuple[int, int, int]] = {}
    for one in heard:
        attacking = np.isin(one.sources, run.attackers).sum(axis=0)
        for node in np.setdiff1d(np.flatnonzero(attacking), run.attackers).tolist():
            k, count = int(one.degrees[node]), int(attacking[node])
            if k >= traits.least_messages and count > (limit := traits.withstands(k)):
                beset.setdefault(node, (count, k, limit))
    if beset:
        count, k, limit = beset[node := min(beset)]
        who = f"the honest node {node_label(run, node)}"
        has = f"{count} of the {k} neighbours of {who} attack{' in some steps' * (len(heard) > 1)}"
        others = f"; that holds for {len(beset)} honest nodes" * (len(beset) > 1)
        warnings.warn(f"aggregation: {has}, and {name_of(run.aggregation)} withstands {limit}{others}", stacklevel=2)


def _warn_of_islands(run: RunSpec, matrices: Sequence[MixingMatrix]) -> None:
    edges = sum((abs(w.sparse()) for w in matrices), start=csr_array((run.n, run.n)))
    edges.eliminate_zeros()
    honest = np.setdiff1d(np.arange(run.n), run.attackers)
    count, groups = connected_components(edges[honest][:, honest], connection="strong")
    if count > connected_components(edges, connection="strong")[0]:
        pair = f"nodes {node_label(run, honest[0])} and {node_label(run, honest[(groups != groups[0]).argmax()])}"
        sentence = f"without the Byzantine nodes the graph falls into {count} groups, so {pair} cannot agree"
        warnings.warn(f"attack: {sentence}; use a denser graph, or other Byzantine nodes", stacklevel=2)


def _with_count(run: RunSpec) -> str:
    """Name the rule, with the attackers that it withstands if their number is fixed."""
    withstands = declared(AggregationTraits, run.aggregation).withstands
    if withstands is None or (count := withstands(1)) != withstands(2 * run.n):
        return name_of(run.aggregation)
    return f"{name_of(run.aggregation)} for {count} Byzantine node{'s' * (count != 1)}"


def screened(runs: Sequence[RunSpec], inner: Mixer[Any], step: int) -> Mixer[Any]:
    """Return the mixer that forges the attackers' messages and applies the rule. It replaces `inner`."""
    if isinstance(inner, Screened):
        return inner
    # Stacked runs have all their rows here. Under torchrun the rank's mixer carries the messages itself.
    carrier = inner.communicator if isinstance(inner, OneRun) else cast(Carrier, inner)
    rule = runs[0].aggregation
    return Screened(rule, [*map(forgery_of, runs)], step, None if isinstance(inner, ManyRuns) else carrier)


def forgery_of(run: RunSpec) -> Forgery | None:
    """Return the attack on a run's messages; None if there are no attackers, or if they send their true vectors."""
    if not (run.attackers and declared(AttackTraits, run.attack).forge):
        return None
    return Forgery(run.attackers, partial(forged, run.attack, run.attackers, run.seed))


def _caveat(run: RunSpec) -> dict[str, str]:
    return {
        "a robust rule": f"With {name_of(run.aggregation)} gossip is not linear, and can move the averaged model "
        "to first order in the deviations. Neither the fraction explained nor the twins include this."
    }


ROBUST_RULE = Modifier(
    "aggregation",
    "an aggregation rule",
    lambda run: is_robust(run.aggregation),
    keeps=(
        Keeps.GRADIENT
        | Keeps.UPDATE
        | Keeps.IN_PLACE
        | Keeps.STACKING
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.STALENESS
        | Keeps.PLANNING
    ),
    refusals={
        Keeps.ASYNCHRONY: needs_synchrony(
            "a robust rule", "whose replicas receive from one neighbour at a time", f"none, {STALE}"
        )
    },
    check=check_aggregation,
    mixer=screened,
    caveat=_caveat,
)
