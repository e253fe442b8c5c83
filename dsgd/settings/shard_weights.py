"""Give the weight rule `shard_size` the sizes of a run's shards.

Every new run binds its topology anew, since the shards follow from its data, partition, seed and node names. The data
are loaded only when a mixing matrix is needed.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from dsgd.settings.node_names import ShardSources, node_batches
from topologies.arguments import about
from topologies.shards import on_shards, weighs_shards

if TYPE_CHECKING:
    from dsgd.learning_task.task import Task
    from topologies import Schedule


@dataclass(frozen=True, eq=False)
class _ShardSizes:
    """The settings that decide the shards. It does not hold the run: a cycle would keep the data in memory."""

    task: Task
    topology: Schedule
    seed: int
    forgers: tuple[int, ...] = ()
    network = None  # its files never move a client

    def __call__(self) -> tuple[int, ...]:
        return self._sizes

    @cached_property
    def _sizes(self) -> tuple[int, ...]:
        with about("task"):
            data = self.task.data.load()
        batches = node_batches(self, data, None, self.seed)
        if batches.shards is None:
            return (batches.examples,) * batches.n
        return tuple(map(len, batches.shards))


def topology_on_shards(run: ShardSources, seed: int) -> Schedule:
    """Return the run's topology, which knows the run's shards if its weights need them. This loads no data."""
    unbound = on_shards(run.topology, None)  # it would keep the data of the run from which this one is derived
    if not weighs_shards(unbound):
        return unbound
    return on_shards(unbound, _ShardSizes(run.task, unbound, seed, run.forgers))


def check_shards(run: ShardSources, seed: int) -> None:
    """Raise the errors of the data and the partition under their own keys, before the topology needs the shards."""
    if weighs_shards(run.topology):
        _ShardSizes(run.task, run.topology, seed, run.forgers)()
