"""Find a recorded run's absent nodes from its configuration, without its data and its model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.declarations import declared
from dsgd.errors import InputError
from dsgd.gossip.links.links import Links, LinksTraits, Moment, gone_in, present_in
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.opening import local_steps_in
from dsgd.reports.roster import Roster, recorded_roster
from dsgd.settings.named_network import on_graph
from dsgd.settings.parts import plain
from dsgd.settings.problems import REFUSALS, one_line
from dsgd.settings.rounds import Rounds
from dsgd.settings.run_fields import read_links
from dsgd.storage.traffic_file import kept_ledger
from topologies.node_names import names_of

if TYPE_CHECKING:
    from dsgd.storage.run_record import Record
    from dsgd.training.run import Run
    from topologies import Schedule

MOST_STEPS = 20_000  # that are asked for their absent nodes; of a longer run, so many at equal distances


def roster_of(record: Record, content: Mapping[str, Any], topology: Schedule, run: Run | None) -> Roster:
    """Return who took part in a run, with a note if its links need a plug-in or file that is missing.

    Args:
        record: The run's folder.
        content: Its configuration, with the places of its files.
        topology: Its schedule.
        run: The run itself, if all its parts are here.
    """
    roster = recorded_roster(record, topology.n)
    try:
        roster = replace(roster, names=roster.names or names_of(topology))
        links = read_links(content.get("links", "reliable"), "links")
        links = on_graph(links, topology, Evidence(record.path).identity.clients)
        if (traits := declared(LinksTraits, links)).absences:
            if traits.check:
                traits.check(topology.n)
            roster = _with_absent(roster, record, links, run.moment if run else _moments(record, content, topology))
    except REFUSALS as error:
        why = one_line(str(error).partition("\n")[0])
        remedy = ". If a plug-in of the run has these links, name it by --plugin." * bool(content.get("plugins"))
        return replace(roster, notes=[f"Absent nodes are not marked: {why}{remedy}"])
    return roster


def _with_absent(roster: Roster, record: Record, links: Links, moment: Callable[[int], Moment]) -> Roster:
    """Add the absent nodes. Raise InputError unless they are as many as the run has measured."""
    absent, counted, always = {}, {}, np.ones(roster.n, dtype=bool)
    for row in record.rows:
        step, at = row["step"], moment(max(0, row["step"] - 1))
        present = present_in(links, at)
        absent[step] = [] if present is None else np.flatnonzero(~present).tolist()
        always[absent[step]] = False
        if (measured := row.get("nodes_present")) not in (None, found := roster.n - len(absent[step])):
            wanted = f"the {measured} that the run has measured; its links have changed since"
            raise InputError(f"links: got {found} nodes present at step {step}; expected {wanted}")
        if (gone := gone_in(links, at)) is not None:  # after the last has left, all count again
            counted[step] = [replica for replica in roster.honest if not gone[replica]] or roster.honest
    for step in range(0, record.steps, 1 + record.steps // MOST_STEPS):
        if not always.any():
            break
        if (present := present_in(links, moment(step))) is not None:
            always &= present
    return replace(roster, at_times=np.flatnonzero(~always).tolist(), absent=absent, counted=counted)


def _moments(record: Record, content: Mapping[str, Any], topology: Schedule) -> Callable[[int], Moment]:
    """Return what `Run.moment` does, for a run whose model, data or algorithm only its program has."""
    local_steps = plain(int, local_steps_in(record.path, content), "local_steps")
    seed = plain(int, content.get("seed", 0), "seed")
    ledger = kept_ledger(record.path)
    rounds = Rounds(topology, local_steps, ledger.gossips_in_round if ledger else 1, False)
    return lambda step: Moment(topology.n, seed, step, rounds.next_gossip(step))
