"""Put forged vectors into an inbox, in the place of those that attackers have sent to honest replicas.

A forged vector is computed at its receiver, from what that one hears. So it needs no message of its own, and has the
same bits wherever the replicas are held.
"""

from __future__ import annotations

from itertools import compress
from typing import TYPE_CHECKING

import numpy as np

from dsgd.declarations import declared
from dsgd.errors import KnobError
from dsgd.gossip.attacks.attack import Attack, AttackTraits, View
from dsgd.gossip.inbox import NOBODY, Inbox

if TYPE_CHECKING:
    from torch import Tensor


def forged(attack: Attack, attackers: tuple[int, ...], seed: int, inbox: Inbox) -> Inbox:
    """Return the inbox of a run with this seed as the attack leaves it. Attackers themselves get the true vectors."""
    import torch

    traits = declared(AttackTraits, attack)
    slots = np.isin(inbox.senders, attackers) & ~np.isin(inbox.receivers, attackers)[:, None]
    if traits.forge is None or not slots.any():
        return inbox
    vectors: list[Tensor] = []
    shares = vars(type(attack)).get("by_neighbourhood")
    which: list[int] = []  # for each attacker's slot, its row among the forged vectors
    known: dict[object, list[int]] = {}  # those of one receiver, by what decides them
    for row in np.flatnonzero(slots.any(axis=1)).tolist():
        view, places = _view(inbox, row, slots[row].tolist(), seed)
        # By the vectors, not by their senders: stale messages of one sender may differ between its receivers.
        key = (frozenset(places), view.attackers) if shares else row
        if key not in known:
            first = len(vectors)
            vectors += _as_rows(traits.forge(view), view, attack)
            is_common = len(vectors) == first + 1
            known[key] = [first] * len(view.attackers) if is_common else [*range(first, len(vectors))]
        which += known[key]
    rows = np.zeros_like(inbox.places)
    rows[slots] = which
    return inbox.with_forged(torch.stack(vectors), slots, rows)


def _view(inbox: Inbox, row: int, attacking: list[bool], seed: int) -> tuple[View, tuple[int, ...]]:
    """Return what the attackers in the slots `attacking` know of a receiver, and the places of these vectors."""
    # Lists, since NumPy takes longer for the few slots of one row.
    senders, weights, receiver = inbox.senders[row].tolist(), inbox.weights[row].tolist(), int(inbox.receivers[row])
    # The number of empty slots depends on who else is held here, and must not change the order of a sum.
    members = [(receiver, row, 1 - sum(weights))]
    for sender, place, weight, attacks in zip(senders, inbox.places[row].tolist(), weights, attacking, strict=True):
        if sender != NOBODY and not attacks:
            members.append((sender, place, weight))
    honest, places, entries = zip(*sorted(members), strict=True)
    view = View(
        vectors=tuple(map(inbox.vector, places)),
        honest=honest,
        weights=entries,
        receiver=receiver,
        attackers=tuple(compress(senders, attacking)),
        attackers_weight=sum(compress(weights, attacking)),
        seed=seed,
        step=inbox.step,
        turn=inbox.turn,
    )
    return view, places


def _as_rows(found: object, view: View, attack: Attack) -> tuple[Tensor, ...]:
    """Return what `forge` has returned as one row, or one for each attacker. Raise KnobError if it is neither."""
    import torch

    own = view.own
    shapes = (*own.shape,), (len(view.attackers), *own.shape)
    if isinstance(found, torch.Tensor) and found.shape in shapes:
        found = found.to(own, copy=True)  # the attack may reuse its tensor for the next receiver
        return (found,) if found.dim() == 1 else found.unbind()
    got = f"shape {tuple(found.shape)}" if isinstance(found, torch.Tensor) else f"a {type(found).__name__}"
    wanted = f"a tensor of shape {shapes[0]}, or {shapes[1]} with a row for each attacker"
    raise KnobError("attack", f"got {got} from {type(attack).__name__}.forge; expected {wanted}")
