"""Apply dsgd's own rules to long vectors on the CPU, without a copy of any message. Their `combine` is the judge.

All but two are a weighted sum whose weights follow from distances. Each distance is computed once, however many
replicas need it. The trimmed mean and the median take a compiled loop if numba is installed (extra `fast`),
with the same bits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from importlib.util import find_spec
from itertools import combinations
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.compiled import compiled
from dsgd.ensemble.threads import over_parts, side_by_side, thread_count
from dsgd.gossip.aggregation.clipped_gossip import ClippedGossip
from dsgd.gossip.aggregation.cs_plus import CsPlus
from dsgd.gossip.aggregation.krum import Krum
from dsgd.gossip.aggregation.median import Median
from dsgd.gossip.aggregation.middle import MOST_COMPARED, comparisons, mean_of_middle
from dsgd.gossip.aggregation.rule import Aggregation, WeightedMean
from dsgd.gossip.aggregation.trimmed_mean import TrimmedMean
from dsgd.gossip.inbox import Inbox

if TYPE_CHECKING:
    from torch import Tensor

LONG_ROW = 7000  # numbers; for shorter vectors on sparse graphs, a call for each message costs more than a copy of all
COLUMNS = 2**9  # at a time, so that a neighbourhood stays in the first cache while it is compared
STRIPE = 2**12  # columns that all rows take in turn, so that a vector comes from memory once

PIECE = 2**17  # columns at a time: their sum or difference stays in the cache, and no sum in float32 gets long
COMPARED = 2**15  # the same for the comparisons, which keep a whole neighbourhood there
WORTH_COMPILING = 2**15  # numbers of a vector

Pair = tuple[int, int]


@cache
def compiled_middle() -> Callable[..., None]:
    """Compile `middle_of_columns`, the loop of `mean_of_middle` for long vectors, at first use."""
    return compiled(middle_of_columns)


def middle_of_columns(
    pool: np.ndarray,
    forged: np.ndarray,
    out: np.ndarray,
    places: np.ndarray,
    network: np.ndarray,
    dropped: int,
    first: int,
    stop: int,
) -> None:
    """Write the means of the middle values in the columns from `first` to `stop`, after the comparisons `network`.

    Each row of `places` (rows, m) has those of one neighbourhood, as in an inbox. Its first is also the row of `out`.
    """
    m = places.shape[1]
    values, count = np.empty((m, COLUMNS), pool.dtype), np.full(1, m - 2 * dropped, pool.dtype)[0]
    for stripe in range(first, stop, STRIPE):
        for own in places:
            for low in range(stripe, min(stop, stripe + STRIPE), COLUMNS):
                width = min(stop, low + COLUMNS) - low
                for j in range(m):
                    vector = pool[own[j]] if own[j] < len(pool) else forged[own[j] - len(pool)]
                    a, b = values[j], vector[low : low + width]
                    for c in range(width):
                        a[c] = b[c]
                for pair in network:
                    a, b = values[pair[0]], values[pair[1]]
                    for c in range(width):
                        x, y = a[c], b[c]
                        a[c], b[c] = (x if x < y else y), (x if x > y else y)
                total = values[dropped]
                for j in range(dropped + 1, m - dropped):
                    b = values[j]
                    for c in range(width):
                        total[c] += b[c]
                to = out[own[0], low : low + width]
                for c in range(width):
                    to[c] = total[c] / count


def quickly_into(out: Tensor, rule: Aggregation, inbox: Inbox, rows: np.ndarray) -> list[int]:
    """Write the new vectors of those of the `rows` for which there is a quick way into `out`, and return these rows.

    The choice never depends on the other rows, so neither do the bits.
    """
    if out.is_cuda or out.shape[1] < LONG_ROW or type(rule) not in WAYS:
        return []
    filled = inbox.filled
    places = {row: [row, *inbox.places[row, filled[row]].tolist()] for row in rows.tolist()}
    with side_by_side(thread_count()):  # torch's own threads would split a sum, and change its rounding
        return WAYS[type(rule)](out, rule, inbox, places)


def _weighted(out: Tensor, rule: WeightedMean, inbox: Inbox, places: dict[int, list[int]]) -> list[int]:
    filled = inbox.filled
    return _add_up(out, inbox, places, {row: inbox.weights[row, filled[row]] for row in places})


def _clipped(out: Tensor, rule: ClippedGossip | CsPlus, inbox: Inbox, places: dict[int, list[int]]) -> list[int]:
    squares = _squared_distances(inbox, ((own, one) for own, *others in places.values() for one in others))
    filled, weights = inbox.filled, {}
    for row, (own, *others) in places.items():
        lengths = np.sqrt([squares[own, one] for one in others])
        if np.isfinite(lengths).all():  # the plain way takes care of squares that overflow
            radius = rule.radius if isinstance(rule, ClippedGossip) else np.sort(lengths)[-rule.least_messages]
            factors = np.divide(radius, lengths, out=np.ones_like(lengths), where=lengths > radius)
            weights[row] = inbox.weights[row, filled[row]] * factors
    return _add_up(out, inbox, places, weights)


def _krum(out: Tensor, rule: Krum, inbox: Inbox, places: dict[int, list[int]]) -> list[int]:
    squares = _squared_distances(inbox, (pair for own in places.values() for pair in combinations(own, 2)))
    for row, own in places.items():
        nearest = np.sort([[squares.get((a, b), 0.0) for b in own] for a in own])[:, 1 : 1 + rule.others(len(own))]
        with np.errstate(over="ignore"):
            out[row] = inbox.vector(own[nearest.sum(axis=1).argmin()])
    return [*places]


def _middle(out: Tensor, rule: TrimmedMean | Median, inbox: Inbox, places: dict[int, list[int]]) -> list[int]:
    rows = [row for row, own in places.items() if len(own) <= MOST_COMPARED]
    by_count = {m: [places[row] for row in rows if len(places[row]) == m] for m in {len(places[row]) for row in rows}}
    way = _compiled_middle if out.shape[1] >= WORTH_COMPILING and find_spec("numba") else _middle_by_rows
    for m, neighbourhoods in by_count.items():
        way(out, inbox, neighbourhoods, rule.withstands(m - 1))
    return rows


def _compiled_middle(out: Tensor, inbox: Inbox, neighbourhoods: list[list[int]], dropped: int) -> None:
    pool, forged = (one.contiguous().numpy() for one in (inbox.pool, out[:0] if inbox.forged is None else inbox.forged))
    places = np.array(neighbourhoods, dtype=np.int64)
    network = np.array(comparisons(places.shape[1], dropped), dtype=np.int64).reshape(-1, 4)
    over_parts(partial(compiled_middle(), pool, forged, out.numpy(), places, network, dropped), out.shape[1])


def _middle_by_rows(out: Tensor, inbox: Inbox, neighbourhoods: list[list[int]], dropped: int) -> None:
    pieces = _pieces(inbox, {place for own in neighbourhoods for place in own}, COMPARED)

    def work(start: int, stop: int) -> None:
        for k, block in enumerate(out.split(COMPARED, dim=1)):
            for own in neighbourhoods[start:stop]:
                block[own[0]] = mean_of_middle([pieces[place][k] for place in own], dropped)

    over_parts(work, len(neighbourhoods))


def _squared_distances(inbox: Inbox, pairs: Iterable[Pair]) -> dict[Pair, float]:
    """Return those between the vectors at pairs of places, under both orders of each pair."""
    import torch

    distinct = sorted({(min(pair), max(pair)) for pair in pairs})
    pieces = _pieces(inbox, {place for pair in distinct for place in pair}, PIECE)
    found = [0.0] * len(distinct)

    def work(start: int, stop: int) -> None:
        for k, like in enumerate(inbox.pool[0].split(PIECE)):
            z = torch.empty_like(like)
            for number, (a, b) in enumerate(distinct[start:stop], start):
                found[number] += torch.sub(pieces[a][k], pieces[b][k], out=z).dot(z).item()

    over_parts(work, len(distinct))
    return {pair: square for (a, b), square in zip(distinct, found, strict=True) for pair in ((a, b), (b, a))}


def _add_up(out: Tensor, inbox: Inbox, places: dict[int, list[int]], weights: dict[int, np.ndarray]) -> list[int]:
    """Write the sums for the rows that have `weights` of their messages; the rest to 1 is that of the own vector."""
    import torch

    rows, pieces = [*weights], _pieces(inbox, {place for row in weights for place in places[row]}, PIECE)

    def work(start: int, stop: int) -> None:
        for k, block in enumerate(out.split(PIECE, dim=1)):
            for row in rows[start:stop]:
                total = torch.mul(pieces[row][k], 1 - weights[row].sum(), out=block[row])
                for place, weight in zip(places[row][1:], weights[row].tolist(), strict=True):
                    total.add_(pieces[place][k], alpha=weight)

    over_parts(work, len(rows))
    return rows


def _pieces(inbox: Inbox, places: Iterable[int], size: int) -> dict[int, Sequence[Tensor]]:
    if inbox.pool.shape[1] <= size:
        return {place: [inbox.vector(place)] for place in places}
    return {place: inbox.vector(place).split(size) for place in places}


# By the exact class: a subclass may combine in another way.
WAYS: dict[type, Callable[[Tensor, Any, Inbox, dict[int, list[int]]], list[int]]] = {
    WeightedMean: _weighted,
    ClippedGossip: _clipped,
    CsPlus: _clipped,
    Krum: _krum,
    TrimmedMean: _middle,
    Median: _middle,
}
