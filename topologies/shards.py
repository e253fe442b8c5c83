"""Give a schedule with the weight rule `shard_size` the sizes of the nodes' shards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from topologies.arguments import KnobError
from topologies.schedules import Periodic, PostLocal, Schedule, Static, gossips, topology_of
from topologies.topology import uses_shards, with_shard_sizes


def weighs_shards(schedule: Schedule) -> bool:
    """Return True if the schedule's weights need the sizes of the shards."""
    return uses_shards(topology_of(gossips(schedule, 0)[1]))


def on_shards(schedule: Schedule, sizes: Callable[[], tuple[int, ...]] | None) -> Schedule:
    """Return an equal schedule that calls `sizes` if its weights need them; with None it knows no sizes."""
    if not weighs_shards(schedule):
        return schedule
    if isinstance(schedule, Periodic | PostLocal):
        return replace(schedule, inner=on_shards(schedule.inner, sizes))
    if not isinstance(schedule, Static):
        wanted = "the schedule static, periodic or post_local, or another rule"
        raise KnobError("topology.weights", f"got shard_size with neighbours that change; expected {wanted}")
    return replace(schedule, topology=with_shard_sizes(schedule.topology, sizes))
