"""A transport between threads of one process, where a seed has messages lost, late, doubled, repeated or spoilt.

Its clock moves only when all places wait, so what is late or lost does not depend on the machine's speed.
"""

import math
import os
import random
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

import torch

from dsgd.gossip import Distributed, PeerLost
from tests.helpers.waiting import DEADLINE


@dataclass
class Office:
    """Where the letters of all places lie, keyed by (number, sender, receiver): the first to come is there to stay.

    Each is dropped, delayed, doubled, repeated or spoilt with the probabilities in `faults`, drawn by `seed` and its
    key. One that is repeated comes in the next exchange once more, before the letter that is due there.
    All seconds are those of the office's own clock, `now`.
    """

    size: int
    timeout: float = 20.0
    faults: Mapping[str, float] = field(default_factory=dict)
    seed: int = 0
    shared: bool = False
    letters: dict[tuple[int, int, int], torch.Tensor] = field(default_factory=dict)
    happened: list[tuple[str, tuple[int, int, int]]] = field(default_factory=list)
    awaited: set[tuple[int, int, int]] = field(default_factory=set)
    changed: threading.Condition = field(default_factory=threading.Condition)
    now: float = 0.0
    working: int = 0  # places that have not ended
    _waits: dict[int, tuple[Callable[[], bool], float]] = field(default_factory=dict)  # by thread: for what, until when
    _late: list[tuple[float, tuple[int, int, int], torch.Tensor]] = field(default_factory=list)

    def post(self, key, letter):
        fault, letter = self._fault(key), letter.clone()
        if fault == "drop":
            return
        if fault == "delay":
            self._put_later(0.02, key, letter)
            return
        if fault == "spoil":
            letter[random.Random(f"{self.seed} {key}").randrange(40)] ^= 16
        self._put(key, letter)
        if fault == "repeat":
            self._put((key[0] + 1, *key[1:]), letter)
        if fault == "double":
            self._put_later(0.01, key, letter)

    def _fault(self, key):
        draw = random.Random(f"{self.seed} {key} fault").random()
        for name, probability in self.faults.items():
            if draw < probability:
                self.happened.append((name, key))
                return name
            draw -= probability
        return None

    def _put(self, key, letter):
        with self.changed:
            self.letters.setdefault(key, letter)
            self.changed.notify_all()

    def _put_later(self, seconds, key, letter):
        with self.changed:
            self._late.append((self.now + seconds, key, letter))

    def wait(self, condition, seconds):
        """Return True once the condition holds, or False once the seconds are over."""
        with self.changed:
            end = self.now + seconds
            self._waits[threading.get_ident()] = condition, end
            self._move_clock()
            ended = self.changed.wait_for(lambda: condition() or self.now >= end, DEADLINE)
            del self._waits[threading.get_ident()]
            assert ended, "a place hangs"
            return condition()

    def sleep(self, seconds):
        self.wait(lambda: False, seconds)

    def leave(self):
        with self.changed:
            self.working -= 1
            self._move_clock()

    def _move_clock(self):
        """While all places wait, go on to the next late letter or the next end of a wait."""
        waits = self._waits.values()
        while 0 < self.working == len(waits) and not any(condition() or self.now >= end for condition, end in waits):
            self.now = min([end for _, end in waits] + [due for due, _, _ in self._late])
            for due, key, letter in self._late:
                if due <= self.now:
                    self.letters.setdefault(key, letter)
            self._late = [late for late in self._late if late[0] > self.now]
            self.changed.notify_all()

    def expect(self, key):
        with self.changed:
            self.awaited.add(key)
            self.changed.notify_all()

    def expected(self, key, seconds):
        """Whether the receiver waits for the letter: as with gloo, it is sent only then."""
        there = self.wait(lambda: key in self.awaited, seconds or self.timeout)
        if not there and seconds is None:
            raise PeerLost(f"place {key[2]} did not answer within {self.timeout:g} s")
        return there

    def take(self, key, seconds=None):
        if not self.wait(lambda: key in self.letters, seconds or self.timeout):
            raise PeerLost(f"place {key[1]} did not answer within {self.timeout:g} s")
        return self.letters[key]


class Threads:
    """One place's transport over an office."""

    device = "cpu"

    def __init__(self, me, office):
        self.me, self.size, self.office, self._totals = me, office.size, office, 0
        self.mates = {k: os.getpid() for k in range(self.size) if k != me and office.shared}

    def exchange(self, number, outgoing, incoming):
        for peer in incoming:
            self.office.expect((number, peer, self.me))
        for peer, letter in outgoing.items():
            self.office.post((number, self.me, peer), letter)

        def wait(peer, into, seconds):
            try:
                into.copy_(self.office.take((number, peer, self.me), seconds))
            except PeerLost:
                if seconds is None:
                    raise
                return False
            return True

        return {k: partial(wait, k, b) for k, b in incoming.items()}, {
            k: partial(self.office.expected, (number, self.me, k)) for k in outgoing
        }

    def await_leader(self):
        self._totals += 1
        if self.me == 0:
            self.office._put((-self._totals, 0, 0), torch.zeros(0))
        self.office.take((-self._totals, 0, 0), math.inf)

    def total(self, tensor):
        self._totals += 1
        for peer in range(self.size):
            self.office._put((-self._totals, self.me, peer), tensor.clone())
        letters = [self.office.take((-self._totals, peer, self.me)) for peer in range(self.size)]
        tensor.copy_(torch.stack(letters).sum(dim=0))


def everywhere(blocks, work, office=None, patience=None):
    """What `work` returns in each of the places that hold the replicas `blocks`, a thread each.

    Where some fail, the error is that of the first to fail, not of those that then wait in vain.
    """
    office = office or Office(len(blocks))
    places = [Distributed(blocks, Threads(k, office), patience) for k in range(len(blocks))]
    office.working = len(places)

    def work_and_leave(place):
        try:
            return work(place)
        finally:
            office.leave()

    with ThreadPoolExecutor(len(blocks)) as pool:
        done = [pool.submit(work_and_leave, place) for place in places]
    errors = [error for each in done if (error := each.exception())]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, PeerLost))
    return [each.result() for each in done]
