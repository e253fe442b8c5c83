"""The interface of an aggregation rule, and the default one: the mean with the weights of W."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from numbers import Integral
from typing import TYPE_CHECKING, Protocol

from dsgd.errors import bad_value

if TYPE_CHECKING:
    from torch import Tensor


class Aggregation(Protocol):
    """Combines a replica's vector with the messages that it has received.

    `combine(own, heard, weights)` gets some replicas that have k messages each: their own vectors (rows, d), the
    messages (k, rows, d) in the order of the senders' numbers, and their entries of W (k, rows). All numbers are
    finite. It returns the new vectors (rows, d), and treats each row by itself. It may overwrite `heard`, not `own`.
    """

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor: ...


@dataclass(frozen=True)
class AggregationTraits:
    """The optional attributes of an aggregation rule, with their defaults.

    Args:
        least_messages: The fewest messages that it can combine. A replica with fewer in a round keeps its own vector.
        least_degree: The fewest neighbours with which replicas still come to agree, if that is more than
            `least_messages`. This minimum does not apply to a node that receives from all other nodes.
        withstands: A method `withstands(k)` that returns how many of k messages may be forged, if there is a limit.

    Internal:
        by_coordinate: True if it treats each of the d numbers by itself. It then gets long vectors in pieces.
    """

    least_messages: int = 1
    least_degree: int = 0
    withstands: Callable[[int], int] | None = None
    by_coordinate: bool = False


@dataclass(frozen=True)
class WeightedMean:
    """w_i <- sum_j W_ij w_j: plain gossip, which one Byzantine node can move anywhere."""

    least_messages = 0
    by_coordinate = True

    def combine(self, own: Tensor, heard: Tensor, weights: Tensor) -> Tensor:
        return plus_weighted(own * (1 - weights.sum(dim=0))[:, None], heard, weights)


def is_robust(rule: Aggregation) -> bool:
    """True for every rule but the weighted mean."""
    return type(rule) is not WeightedMean


def check_attackers(attackers: object) -> None:
    """Raise KnobError unless the f of a rule is a count."""
    if isinstance(attackers, bool) or not isinstance(attackers, Integral) or int(attackers) < 0:
        raise bad_value("attackers", attackers, "a whole number of at least 0: the most among a node's neighbours")


def plus_weighted(total: Tensor, vectors: Tensor, factors: Tensor) -> Tensor:
    """Add `vectors` (k, rows, d) times `factors` (k, rows) to `total` (rows, d), in place and in their order."""
    for vector, factor in zip(vectors, factors.to(total.dtype)[:, :, None], strict=True):
        total.addcmul_(vector, factor)
    return total
