"""The HTML report of a run: main numbers, curves, network graph, spectrum, configuration and events."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from dsgd.diagnosis import diagnose
from dsgd.reports import measurements, workers
from dsgd.reports.formatting import duration, symbols, without_controls
from dsgd.reports.geometry import TITLE as GEOMETRY
from dsgd.reports.geometry import geometry_figures
from dsgd.reports.graphs import Marks
from dsgd.reports.network import Network, network
from dsgd.reports.network_labels import computing_notes
from dsgd.reports.nodes import draw_by_node, draw_class_counts
from dsgd.reports.pages import Table, inline, number, template
from dsgd.reports.part_names import AGGREGATION, compressor_in, named_in
from dsgd.reports.roster import Roster, listed, recorded_roster
from dsgd.reports.seconds import cost_figures
from dsgd.reports.selection import AT_BEST, Selection, reported_columns, selection_notes
from dsgd.result_columns import FULL_EPSILON, MESSAGE_AGE, REPLICA_ACCURACIES, REPORT_CARDS, number_in
from dsgd.storage.host import project_in
from dsgd.storage.node_file import NodeData, read_node_data
from dsgd.storage.run_folder import TRACEBACK, to_json
from dsgd.storage.run_record import flat
from dsgd.targets import SECONDS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from markupsafe import Markup

    from dsgd.reports.figures import Figure
    from dsgd.reports.measurements import Column
    from dsgd.reports.pages import Cell
    from dsgd.storage.run_folder import Row
    from dsgd.storage.run_record import Record
    from topologies import Schedule

MOST_CELLS = 20_000  # the largest table that a page shows completely
LONGEST = 6  # longer lists are shown by their length
MOST_FRAMES = 100  # of a graph with colours that change over time
DISTANCE, COSTS = "distance to the mean", "Time and traffic"
ACCURACY = "test accuracy"
OF_REPLICAS = {DISTANCE: "replica_distances", "test loss": "replica_test_losses", ACCURACY: REPLICA_ACCURACIES}
MAIN_FIGURES = frozenset(measurements.MAIN)
HONEST = {"averaged model": "averaged honest model", "worst replica": "worst honest replica"}  # under attack
OF_ALGORITHMS = {
    "ad_psgd": "A step of ad_psgd is n gradients, of which faster replicas take more. Its pairs average on the edges "
    "of the graph, so the spectrum and the figures of W describe the graph alone.",
    "push_sum": "The replicas of push_sum are measured as de-biased models: each divided by its mass.",
}
STALE_MESSAGES = (
    "With max_staleness a step is n gradients, of which faster replicas take more. Replicas mix stale messages, so the "
    "spectrum and the figures of W describe the graph alone."
)
ENDED = {
    "ok": "Finished",
    "running": "Running",
    "interrupted": "Interrupted",
    "failed": "Failed",
    "damaged": "Ended, with a damaged summary",
    "unfinished": "Not finished, and not running",
}


@dataclass(frozen=True)
class RunReport:
    """The contents of a run's page.

    `further` are the figures beyond the main metrics. `constant` are the quantities that never change, which have none.
    With `program_parts`, the settings that no command can create, `command` is a Python call. `costs` are the curves
    over seconds and bytes, and `network_name` names the network of the seconds. The `roster` says who took part.
    `nodes` are the figures of the nodes' accuracies and class counts. `selection` has the best step. `geometry` are
    the figures of loss landscapes and Hessian spectra.
    """

    record: Record
    command: str
    curves: list[Figure] = field(default_factory=list)
    network: list[Figure] = field(default_factory=list)
    further: list[Figure] = field(default_factory=list)
    tables: list[Table] = field(default_factory=list)
    gap: float | None = None
    notes: list[str] = field(default_factory=list)
    constant: Mapping[str, float] = field(default_factory=dict)
    program_parts: Sequence[str] = ()
    costs: list[Figure] = field(default_factory=list)
    network_name: str = ""
    roster: Roster = field(default_factory=Roster)
    nodes: list[Figure] = field(default_factory=list)
    selection: Selection = field(default_factory=Selection)
    geometry: list[Figure] = field(default_factory=list)

    @property
    def boards(self) -> list[tuple[str, list[Figure]]]:
        return [
            ("Curves", self.curves),
            (COSTS, self.costs),
            (GEOMETRY, self.geometry),
            ("Nodes", self.nodes),
            ("Network", self.network),
            ("Further metrics", self.further),
        ]

    @property
    def figures(self) -> list[Figure]:
        return [*self.curves, *self.network, *self.further, *self.costs, *self.nodes, *self.geometry]


def run_report(
    record: Record,
    command: str,
    schedule: Schedule | None,
    notes: Sequence[str] = (),
    network_name: str = "",
    roster: Roster | None = None,
    selection: Selection | None = None,
) -> RunReport:
    """Build the report of a run.

    `command` repeats the run; `schedule` has its mixing matrices if they could be read.
    """
    roster = roster or recorded_roster(record)
    try:
        data = read_node_data(record.path)
    except (ValueError, OSError) as error:
        data = None
        notes = [*notes, f"The class counts are not shown: {error}."]
    if data and record.status == "ok":  # only this file names the replicas in quarantine
        roster = replace(roster, counted={**roster.counted, record.steps: data.counted.nonzero()[0].tolist()})
    found = _network(record, schedule, roster, data)
    nodes = _node_figures(record, roster, found, data)
    graphs = [figure for figure in found.figures if figure not in nodes]
    groups = measurements.grouped(
        measurements.columns(record.rows, record.twins, measurements.axis_of([record.config]))
    )
    constant = measurements.constants(groups, record.rows)
    curves = [(name, _figure(record, name, columns)) for name, columns in groups.items() if name not in constant]
    main = [figure for quantity, figure in curves if quantity in MAIN_FIGURES]
    further = [figure for quantity, figure in curves if quantity not in MAIN_FIGURES]
    tables = [last_table(record), history_table(record), replicas_table(record, roster), *found.tables]
    if timed := workers.worker_rows(record.summary):
        tables.append(Table("Workers", workers.COLUMNS, timed, workers.CAPTION, names=True))
    tables += [config_table(record), events_table(record)]
    selection = selection or Selection()
    if selection.active and (derived := selection.columns(record.rows)):
        rows = [(name, measured(value)) for name, value in derived.items()]
        caption = " ".join(selection_notes(derived, [selection]))
        tables.insert(0, Table("Selected model", ("measurement", "value"), rows, caption, names=True))
    check = record.summary.get("check")
    notes = [*([str(check.get("sentence"))] if isinstance(check, dict) else []), *notes, *found.notes]
    if record.summary.get("kernels") in ("vmapped", "in_turn") and "execution" in record.summary:
        notes.append(f"Execution: {record.summary['execution']}.")
    notes += [*_on_mixing(record), *roster.notes]
    if roster.at_times:
        who = "all replicas" if len(roster.at_times) == roster.n else listed(roster.at_times, roster.names)
        notes.append(f"Absent at times: {who}.")
    costs = cost_figures({"": [[row for row in record.rows if "diverged" not in row]]}, [network_name])
    report = RunReport(record, command, main, graphs, further, tables, found.gap, notes, constant)
    report = replace(report, geometry=geometry_figures({"": record}))
    return replace(report, costs=costs, network_name=network_name, roster=roster, nodes=nodes, selection=selection)


def render(report: RunReport, refresh: int = 0) -> str:
    """Return the HTML page, which reloads every `refresh` seconds, if given. Raise ValueError for active content."""
    record = report.record
    tables = [one for one in report.tables if len(one.rows) * len(one.columns) <= MOST_CELLS]
    large = [
        f"“{one.title}” has {len(one.rows)} rows: dsgd report --csv DIR writes it."
        for one in report.tables
        if one not in tables
    ]
    warnings = [f"Warning: {one}." for one in diagnose(record.rows, record.config)]
    values = _reported_values(record, report.selection)
    on_cards = [values[column][0] for _, column, _ in REPORT_CARDS if column in values]
    selected = " ".join(selection_notes(on_cards, [report.selection]))
    page = template("run.html.j2").render(
        name=record.name,
        kicker=kicker(record),
        headline=[*headline(record), *filter(None, [selected]), *warnings, *_on_attackers(report.roster)],
        data=record.summary.get("data"),
        calm=record.status in ("ok", "running") and not warnings,
        cards=cards(record, report.gap, report.network_name, report.selection),
        boards=sections(report.boards, report.constant),
        tables=[table for table in tables if table.rows],
        notes=[*report.notes, *large],
        command=report.command,
        program_parts=report.program_parts,
        facts=facts(record),
        refresh=refresh,
    )
    return without_controls(page)


def sections(
    titled: Sequence[tuple[str, Sequence[Figure]]], constant: Mapping[str, float]
) -> list[tuple[str, list[tuple[Figure, Markup]], str]]:
    """Return the sections with figures for a template; the first names the quantities without a curve."""
    values = ", ".join(f"{measurements.in_words(name)} {number(value)}" for name, value in constant.items())
    notes = [f"Constant: {values}." if values else ""] + [""] * (len(titled) - 1)
    return [
        (title, inline(figures), note) for (title, figures), note in zip(titled, notes, strict=True) if figures or note
    ]


def kicker(record: Record) -> str:
    """Say what was trained on which data, by how many replicas and which methods, and with which failures."""
    config = record.config
    model, algorithm, gradient = (_named(config.get(part)) for part in ("model", "algorithm", "gradient"))
    model = f"your model {model}" if "sha256" in _parameters(config.get("model")) else model
    topology = _parameters(config.get("topology"))
    graph, n = _named(topology.get("graph")), topology.get("n")
    schedule = _named(topology.get("schedule"))
    graph = graph if schedule in ("", "static") else " on ".join(filter(None, (schedule, graph)))
    replicas = "" if n is None else "1 replica" if n == 1 else f"{n} replicas{graph and ', '}{graph}"
    replicas = f"1 model that predicts {replicas}" if gradient == "spectral_sam" else replicas
    names = [" on ".join(filter(None, (model, _data(config.get("task"))))), replicas]
    names += ["D-SGD" if algorithm in ("consensus", "dsgd") else algorithm, "" if gradient == "plain" else gradient]
    names += [compressor_in(config), *(f"{key}: {name}" for key, name in named_in(config).items())]
    return " · ".join(["dsgd run", *filter(None, names)])


def _data(task: Any) -> str:
    """Name a data set. One from a program has its origin `of`, and a class of dsgd's in place of a name."""
    known = _parameters(task)
    if known.get("name") == "validated":
        return _data(known.get("source"))
    if "of" in known and "sha256" in known:
        return f"your data ({known['of']})"
    return _named(task)


def headline(record: Record) -> list[str]:
    """Describe the outcome or the progress of the run in a sentence or two."""
    total, seconds = record.planned_steps, record.summary.get("seconds")
    took = f" in {duration(seconds)}" if isinstance(seconds, int | float) and not record.running else ""
    said = [symbols(f"{ENDED.get(record.status, record.status)}: {record.steps} of {total} steps{took}.")]
    if (reason := record.summary.get("stopped_early")) and not record.running:
        said += [f"Stopped early: {reason}."]
    if error := record.summary.get("error"):
        said += [str(error)] * (not record.running)
    if "traceback" in record.summary and not record.running:
        said.append(f"The worker's traceback is in {TRACEBACK}.")
    return said


def _on_attackers(roster: Roster) -> list[str]:
    if not roster.attackers:
        return []
    counted = "the one honest replica" if len(roster.honest) == 1 else f"the {len(roster.honest)} honest replicas"
    attackers = listed(roster.attackers, roster.names)
    return [f"Attacked by {attackers}. The averaged model and the metrics count only {counted}."]


def _on_mixing(record: Record) -> list[str]:
    """Say how to read a run whose replicas do not simply average by W."""
    # In a configuration without an aggregation, an algorithm of these names is a plug-in.
    if AGGREGATION not in record.config:
        return []
    said = [OF_ALGORITHMS.get(_named(record.config.get("algorithm")), "")]
    if record.config.get("max_staleness") is not None and any(MESSAGE_AGE in row for row in record.rows):
        said.append(STALE_MESSAGES)
    if AGGREGATION in named_in(record.config):
        said.append("The spectrum and the figures of W hold for its weighted mean, not for the run's aggregation rule.")
    return [*filter(None, said)]


def _reported_values(record: Record, selection: Selection) -> dict[str, tuple[str, float | None]]:
    """Return for each measured column the column that the cards show in its place, and its value."""
    last = {name: value for name, (value, _) in record.latest().items()}
    values = last | selection.columns(record.rows)
    reported = reported_columns(last, [selection], [values])
    return {name: (column, number_in(values[column])) for name, column in zip(last, reported, strict=True)}


def cards(
    record: Record, gap: float | None = None, network_name: str = "", selection: Selection | None = None
) -> list[tuple[str, str, str]]:
    """Return the main numbers: name, value, and a note."""
    whose = HONEST if recorded_roster(record).attackers else {}
    found = [(whose.get(name, name), column, whose.get(of, of)) for name, column, of in REPORT_CARDS]
    if whose:  # an attack can leave every honest replica far worse than their averaged model
        after = [name for name, _, _ in found].index("test accuracy") + 1
        found.insert(after, ("mean test accuracy", "test_accuracy_replicas_mean", "over the honest replicas"))
    values = _reported_values(record, selection or Selection())
    shown = []
    for name, column, of in found:
        reported, value = values.get(column, (column, None))
        note = of
        if reported == FULL_EPSILON:
            note += ", for the full length"
        elif reported != column:
            note += f",{AT_BEST}"
        if value is not None:
            shown.append((name, number(value), note))
    if gap is not None:
        shown.append(("spectral gap", number(gap), "of W"))
    if (sent := record.newest("bytes_sent")) is not None:
        shown.append(("sent", in_bytes(sent), "by all replicas"))
    if (seconds := record.newest(SECONDS)) is not None:
        caption = ". ".join([f"on {network_name}", *computing_notes([network_name])])
        shown.append(("simulated seconds", number(seconds), caption))
    if isinstance(pace := record.summary.get("replica_steps_per_second"), int | float):
        shown.append(("pace", number(float(pace)), "replica-steps per second"))
    return shown


def in_bytes(count: float) -> str:
    """Format a number of bytes, such as 673 MB."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 1000:
            return f"{count:.3g} {unit}"
        count /= 1000
    return f"{count:.3g} TB"


def facts(record: Record) -> list[tuple[str, str]]:
    """Return the facts about machine, backend and versions."""
    machine, versions = record.environment, record.environment.get("versions")
    known = versions.items() if isinstance(versions, dict) else ()
    said = {
        "machine": f"{machine.get('platform', 'unknown')}, {machine.get('cpus', '?')} CPUs",
        "device": f"{machine.get('device', 'unknown')}, {machine.get('threads', '?')} threads",
        "versions": ", ".join(f"{name} {version or 'unknown'}" for name, version in known) or "unknown",
        "project commit": project_in([machine]),
        "dsgd commit": machine.get("git"),
        "data": f"SHA-256 {record.summary['data_sha256']}" if "data_sha256" in record.summary else "",
        "folder": str(record.path),
    }
    return [(name, str(text)) for name, text in said.items() if text]


def last_table(record: Record) -> Table:
    """Return the latest value of every column."""
    latest = ((name, *pair) for name, pair in record.latest().items() if name not in OF_REPLICAS.values())
    rows = [(name, measured(value), step) for name, value, step in latest]
    return Table("Latest values", ("measurement", "value", "step"), rows, names=True)


def history_table(record: Record) -> Table:
    """Return all measurements, one row a step."""
    names = (name for row in record.rows for name in row if name not in OF_REPLICAS.values())
    columns = list(dict.fromkeys(["step", *names]))
    rows = [[measured(row.get(name)) for name in columns] for row in record.rows]
    return Table("Measurements", columns, rows, names=True)


def replicas_table(record: Record, roster: Roster | None = None) -> Table:
    """Return the values of the measured replicas, one row a replica and step, without its number if that is unknown."""
    roster = roster or recorded_roster(record)
    names = {quantity: column for quantity, column in OF_REPLICAS.items() if any(column in row for row in record.rows)}
    rows: list[tuple[Cell, ...]] = []
    for row in record.rows:
        found = [*zip_longest(*(_of_replicas(row, column) for column in names.values()))]
        owners: Sequence[int | None] = roster.owners(row["step"], len(found)) or (None,) * len(found)
        for replica, values in zip(owners, found, strict=True):
            rows.append((row["step"], replica, *values))
            if roster.names:
                rows[-1] += (None if replica is None else roster.names[replica],)
    columns = ("step", "replica", *names)
    return Table("Replicas", (*columns, "name") if roster.names else columns, rows)


def config_table(record: Record) -> Table:
    rows = [(name, cell(value)) for name, value in flat(record.config).items()]
    return Table("Configuration", ("setting", "value"), rows, "Resolved: every default is filled in.", names=True)


def events_table(record: Record) -> Table:
    """Return the events, without columns that are empty in all of them."""
    names = ("time", "event", "details", "sentence")
    rows = [
        (cell(event.get("time")), cell(event.get("event")), _details(event), cell(event.get("sentence")))
        for event in record.events
    ]
    filled = [i for i in range(len(names)) if any(row[i] for row in rows) or not rows]
    return Table("Events", [names[i] for i in filled], [[row[i] for i in filled] for row in rows], names=True)


def cell(value: Any) -> Cell:
    """Convert a JSON value to a table's cell: short lists in brackets, long ones by their length."""
    if isinstance(value, list) and len(value) > LONGEST:
        return f"{len(value)} values"
    if isinstance(value, list | dict | bool):
        return to_json(value)
    return value


def measured(value: Any) -> Cell:
    """Convert a measured value to a table's cell; a page rounds the numbers of a short list."""
    listed = isinstance(value, list) and 0 < len(value) <= LONGEST
    return value if listed and all(number_in(one) is not None for one in value) else cell(value)


def _details(event: Mapping[str, Any]) -> str:
    more = {key: value for key, value in event.items() if key not in ("time", "event", "sentence")}
    if event.get("event") == "started":  # its digests and defaults serve only a resume
        more = {key: value for key, value in more.items() if key not in ("directory", "data", "call", "defaults")}
    return ", ".join(f"{key} {value if isinstance(value, str) else to_json(value)}" for key, value in more.items())


def _figure(record: Record, quantity: str, columns: Sequence[Column]) -> Figure:
    named, x = zip(columns, measurements.labels(columns), strict=True), measurements.axis_of([record.config])
    curves = [measurements.series(record.rows, column, label, x) for column, label in named]
    return measurements.trace(measurements.title(quantity), quantity, curves, x=x)


def _network(record: Record, schedule: Schedule | None, roster: Roster, data: NodeData | None) -> Network:
    """Build the network section, coloured by the replicas' values, with notes on what could not be shown."""
    from topologies.shards import on_shards, weighs_shards

    if schedule is None:
        return Network()
    if data is None and weighs_shards(schedule):
        return Network(notes=["The network is not shown: its weights need the shard sizes, which a finished run has."])
    absent = {f"step {step}": nodes for step, nodes in roster.absent.items()}
    marks = Marks(roster.attackers, roster.at_times, absent, roster.names)
    try:
        of_replicas = {quantity: _over_time(record, column, roster) for quantity, column in OF_REPLICAS.items()}
        return network(on_shards(schedule, data.sizes if data else None), of_replicas, marks)
    except (ValueError, OSError, ArithmeticError) as error:
        return Network(notes=[f"The network is not shown: {error}."])


def _node_figures(record: Record, roster: Roster, drawn: Network, data: NodeData | None) -> list[Figure]:
    """Return the graph coloured by accuracy, or the accuracies alone if no graph is drawn, and the class counts."""
    figures = []
    if ACCURACY in drawn.coloured:
        figures.append(drawn.coloured[ACCURACY])
    elif accuracies := _over_time(record, OF_REPLICAS[ACCURACY], roster):
        when, values = accuracies.popitem()
        figures.append(draw_by_node(values, ACCURACY, when))
    if data and data.class_counts.size:
        figures.append(draw_class_counts(data.class_counts, roster.names))
    return figures


def _over_time(record: Record, column: str, roster: Roster) -> dict[str, list[float | None]]:
    """Return the replicas' values of a column at up to MOST_FRAMES steps where any is a number."""
    found = [(f"step {row['step']}", roster.of_all(row["step"], row.get(column))) for row in record.rows]
    known = [(name, values) for name, values in found if any(value is not None for value in values)]
    apart = max(1, -(-len(known) // MOST_FRAMES))
    return dict(known[(len(known) - 1) % apart :: apart]) if known else {}


def _of_replicas(row: Row, column: str) -> list[float | None]:
    values = row.get(column)
    return list(map(number_in, values)) if isinstance(values, list) else []


def _parameters(part: Any) -> Mapping[str, Any]:
    return part if isinstance(part, dict) else {}


def _named(part: Any) -> str:
    return str(part.get("name", "")) if isinstance(part, dict) else str(part or "")
