"""The page of one run. It builds the run from its folder, for the graph and for the command that repeats the run."""

from __future__ import annotations

import shlex
from dataclasses import replace
from typing import TYPE_CHECKING

from dsgd.analysis.selections import recorded_selection
from dsgd.cli.output import say
from dsgd.cli.plugins import recorded_options
from dsgd.cli.results.next_commands import argument
from dsgd.cli.results.roster import roster_of
from dsgd.config_parsing import read
from dsgd.config_parsing.program_parts import program_parts
from dsgd.config_parsing.spelling import words
from dsgd.provenance.plugins import named
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.namesakes import refuse_namesakes
from dsgd.recording.stored.opening import fault_warnings, open_config, stored_settings
from dsgd.reports.run import RunReport, run_report
from dsgd.settings.named_topology import read_topology
from dsgd.settings.problems import REFUSALS, one_line
from dsgd.storage.inputs import CONVERTED
from dsgd.storage.run_folder import CONFIG
from dsgd.sweeps.results.loading import network_in

if TYPE_CHECKING:
    from dsgd.storage.run_record import Record


def made(record: Record) -> RunReport:
    """Build the report of a run, with the command or the Python call that repeats it."""
    report, own = _with_command(record), program_parts(record.config)
    return replace(report, command='dsgd.train(run, out="runs/again")', program_parts=own) if own else report


def _with_command(record: Record) -> RunReport:
    """Leave the network out, with a note, if the graph needs something missing here."""
    file = record.path / CONFIG
    by_file = " ".join(["dsgd run", argument(file), *map(shlex.quote, named() or recorded_options(record.config))])
    try:
        content = stored_settings(record.path, record.config)
        refuse_namesakes(Evidence(record.path), ["topology"])
        topology = read_topology(content.get("topology", {}), "topology")
    except REFUSALS as error:
        why = one_line(str(error).partition("\n")[0])
        say(f"warning: the page does not show the network, since {file} cannot be read: {why}")
        notes = [f"The network is not shown, since config.yaml cannot be read: {why}"]
        return run_report(record, by_file, None, notes, network_in(record), selection=recorded_selection(record))
    try:
        _, config = open_config(record.path, read)
        run, short = config.run, words(config)
    except REFUSALS:  # another part is missing here, such as a model that is a Python function
        run, short = None, None
    if short and any(CONVERTED in word for word in short):  # only this machine has such a file
        short = None
    command = shlex.join(["dsgd", "run", *short, *named()]) if short else by_file
    roster = roster_of(record, content, topology, run)
    notes = fault_warnings(record.path)
    say(*(f"warning: {one_line(note)}" for note in notes))
    return run_report(record, command, topology, notes, network_in(record), roster, recorded_selection(record))
