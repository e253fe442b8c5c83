"""Note in the run's ledger what a step has sent, and whether that was before, beside or after its gradient."""

from __future__ import annotations

from typing import Any

from dsgd.algorithms import AlgorithmTraits
from dsgd.ensemble.ledger import Ledger, Message, Messages, Phase
from dsgd.ensemble.state import World
from dsgd.gossip.channel import Channel
from dsgd.gossip.edges import tree_of
from dsgd.gossip.peers import Chosen
from dsgd.settings.spec import RunSpec
from topologies import MixingMatrix

UNKNOWN = "unknown"  # edges that an algorithm has made itself


def new_ledger(run: RunSpec) -> Ledger:
    """Return the run's ledger before its first step."""
    traits = run.algorithm_traits
    return Ledger(traits.streaming.gossips_in_round, run.all_reduce or traits.all_reduces)


def ledger_after(run: RunSpec, world: World, messages: Messages, gradients: float) -> Ledger | None:
    """Return the ledger after one more step; None for a run that began without one."""
    ledger = world.traffic or (None if world.step else new_ledger(run))
    return ledger and ledger.after(messages, gradients)


def messages_of(channel: Channel[Any], traits: AlgorithmTraits, n: int) -> Messages:
    """Return the messages of a step that has been taken. Each run has `n` rows.

    `traits` are those that the algorithm declares, not those that the shortcuts are left with.
    """
    found, first, marks = [], True, channel.marks
    delay = channel.every if traits.streaming.delay == "round" else traits.streaming.delay
    for place, (size, route, rounds, group, dense) in enumerate(channel.sent):
        when: Phase = "after"
        if place in marks.of_optimizer:
            when = "update"
        elif place < marks.of_algorithm:  # the later ones are running statistics
            # A linear algorithm takes its gradient at the step's start, in whichever order it is written.
            if place < (marks.before_gradient or 0) and not traits.linear:
                when = "before"
            elif delay or (first and traits.mixes_first):
                when = "beside"
            first = False
        by_run = rounds[0] if len(rounds) <= n or rounds.count(rounds[0]) == len(rounds) else tuple(rounds[::n])
        early = max(0, delay - 1) if when == "beside" else 0
        found.append(Message(size, route, by_run, when, early, "" if group is None else _name(group, channel), dense))
    return tuple(found)


def _name(group: MixingMatrix, channel: Channel[MixingMatrix]) -> str:
    """Return the name by which some edges of W are found again."""
    if isinstance(group, Chosen):
        return group.name
    if (tree := tree_of(channel.w)) and (group is tree.parents or group is tree.children):
        return "parents" if group is tree.parents else "children"
    return next((str(k) for k, one in enumerate(channel.groups or ()) if one is group), UNKNOWN)
