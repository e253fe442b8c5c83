"""Who took part in a run: its attackers and absent nodes, and the replicas to which a measured list belongs."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from dsgd.result_columns import number_in
from dsgd.storage.identity_file import read_node_names
from dsgd.storage.run_record import Record
from dsgd.storage.snapshots import ATTACKERS
from topologies.formats.named_edges import label

MOST_NAMED = 12  # replicas in a sentence
MOST_REPLICAS = 2**24  # a folder that claims more is damaged


@dataclass(frozen=True)
class Roster:
    """The attackers and the absent among a run's replicas, as far as they are known.

    Args:
        n: The number of replicas; 0 if it is unknown.
        attackers: Their numbers, ascending.
        at_times: The replicas that were absent in some step.
        absent: For the step of each measurement, those that were absent in the last step before it.
        counted: For the step of each measurement, the replicas that it counts; by default the honest ones.
        notes: Sentences on what is unknown.
        names: The name of each node, if they have names.
    """

    n: int = 0
    attackers: Sequence[int] = ()
    at_times: Sequence[int] = ()
    absent: Mapping[int, Sequence[int]] = field(default_factory=dict)
    counted: Mapping[int, Sequence[int]] = field(default_factory=dict)
    notes: Sequence[str] = ()
    names: Sequence[str] = ()

    @cached_property
    def honest(self) -> list[int]:
        return sorted({*range(self.n)} - {*self.attackers})

    def owners(self, step: int, count: int) -> Sequence[int] | None:
        """Return the replicas of a list with `count` values; None if others are missing too, such as in quarantine."""
        counted = self.counted.get(step, self.honest if self.n else range(count))
        return counted if len(counted) == count else range(count) if count == self.n else None

    def of_all(self, step: int, measured: object) -> list[float | None]:
        """Return a measured list with a place for every replica; empty if it is none, or its replicas are unknown."""
        if not isinstance(measured, list) or (owners := self.owners(step, len(measured))) is None:
            return []
        known = dict(zip(owners, map(number_in, measured), strict=True))
        return [known.get(replica) for replica in range(self.n or len(measured))]


def recorded_roster(record: Record, n: int = 0) -> Roster:
    """Return what a folder says itself, without any plug-in: attackers and names. By default `n` is the stored one."""
    topology = record.config.get("topology")
    size = n or (topology.get("n") if isinstance(topology, dict) else 0)
    n = size if isinstance(size, int) and size <= MOST_REPLICAS else 0
    named: list[object] = next(
        (event[ATTACKERS] for event in record.events if isinstance(event.get(ATTACKERS), list)), []
    )
    attackers = sorted({one for one in named if isinstance(one, int) and 0 <= one < n})
    names = read_node_names(record.path)
    return Roster(n, attackers, names=names if len(names) == n else ())


def listed(replicas: Collection[int], node_names: Sequence[str] = ()) -> str:
    """Name replicas by their numbers and names, or the first of many.

    >>> listed([3]), listed([0, 2, 5])
    ('replica 3', 'replicas 0, 2 and 5')
    """
    names = [label(node_names, replica) for replica in replicas]
    if len(names) > MOST_NAMED:
        names[MOST_NAMED - 1 :] = [f"{len(names) - MOST_NAMED + 1} more"]
    return f"replicas {', '.join(names[:-1])} and {names[-1]}" if len(names) > 1 else f"replica {names[0]}"
