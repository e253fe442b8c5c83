"""A run's page shows what its folder holds, loads nothing, and refuses in a line what it cannot make."""

import csv
import html.parser
import json
import re
import shlex
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from dsgd import cli
from dsgd.cli.results import report, run_page
from dsgd.cli.results.browser import NAMES, OFFLINE, QUIET
from dsgd.config_parsing import load
from dsgd.config_parsing.overrides import with_overrides
from dsgd.storage.locks import locked
from dsgd.storage.run_folder import RunFolder, read_history, to_json
from tests.helpers.commands import SMALL

HOSTILE = "<script>alert('x')</script><img src=x onerror=\"alert(1)\"> {{ 7*7 }}"
TWINS = ["twins=[centralized]", "snapshot_every=2"]


class Reader(html.parser.HTMLParser):
    """Every element with its attributes, and the text between but for styles and scripts."""

    def __init__(self, page):
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.text, self.inside = "", ""
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        self.elements.append((tag, dict(attrs)))
        self.inside = tag

    def handle_data(self, data):
        if self.inside not in ("style", "script"):
            self.text += data


@pytest.fixture(scope="session")
def trained(tmp_path_factory):
    """A run of four replicas and a twin, finished."""
    folder = tmp_path_factory.mktemp("report") / "small"
    assert cli.main(["run", *SMALL, *TWINS, "--out", str(folder), "--json"]) == 0
    return folder


@pytest.fixture
def folder(trained, tmp_path):
    shutil.copytree(trained, tmp_path / "small")
    return tmp_path / "small"


@pytest.fixture
def without_curves(folder):
    """The run keeps only its last measurement, so that its page has few figures."""
    log = folder / "metrics.jsonl"
    log.write_text(log.read_text().splitlines(keepends=True)[-1])


def page_of(folder):
    return Reader((folder / "report.html").read_text(encoding="utf-8"))


@pytest.mark.slow
def test_the_page_shows_curves_network_tables_and_how_to_repeat_the_run(dsgd_command, folder):
    status, out, _ = dsgd_command("report", "small", "--json")
    assert (status, json.loads(out)) == (0, {"run_dir": "small", "status": "ok", "report": "small/report.html"})
    page = page_of(folder)
    named = [attrs["data-name"] for tag, attrs in page.elements if tag == "figure"]
    main = ["Test accuracy", "Test loss", "Running loss", "Train accuracy", "Train loss"]
    main += ["Consensus distance", "Distance to the mean model"]
    graphs = [f"Graph: ring, n = 4: {quantity}" for quantity in ("distance to the mean", "test loss")]
    frames = [json.loads(attrs["data-frames"]) for _, attrs in page.elements if attrs.get("data-frames")]
    assert [one["names"] for one in frames] == [["step 0", "step 2", "step 4"]] * 3
    nodes = ["Graph: ring, n = 4: test accuracy", "Class counts"]
    assert named[:13] == [*main, "Test accuracy over bytes", *nodes, *graphs, "Spectrum of W"]
    tables = [attrs["data-name"] for tag, attrs in page.elements if tag == "table" and "data-repeated" not in attrs]
    assert tables == ["Latest values", "Measurements", "Replicas", "Network", "Configuration", "Events"]
    text = " ".join(page.text.split())
    assert "Finished: 4 of 4 steps" in text
    assert "replicas (mean to worst)" in text
    assert "Constant: learning rate 0.1." in text
    assert "spectral gap0.6667of W" in text
    assert "learning_rate.lr" in text
    (command,) = re.findall(r"dsgd run (task=digits .*?\])", text)
    assert "model.widths=[4]" in command


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_tables_as_csv_hold_every_digit(dsgd_command, folder):
    status, out, _ = dsgd_command("report", "small", "--csv", "tables", "--svg", "figures")
    assert status == 0
    assert "tables" in out
    with Path("tables/measurements.csv").open(encoding="utf-8", newline="") as lines:
        rows = list(csv.DictReader(lines))
    history = read_history(folder)
    assert [{k: float(v) for k, v in row.items() if v} for row in rows] == [
        {k: v for k, v in row.items() if v is not None and not isinstance(v, list)} for row in history
    ]
    with Path("tables/replicas.csv").open(encoding="utf-8", newline="") as lines:
        (names, *found) = csv.reader(lines)
    assert names == ["step", "replica", "distance to the mean", "test loss", "test accuracy"]
    columns = "replica_distances", "replica_test_losses", "replica_test_accuracies"
    each = (zip(*map(row.get, columns), strict=True) for row in history)
    expected = [
        (row["step"], j, *pair) for row, pairs in zip(history, each, strict=True) for j, pair in enumerate(pairs)
    ]
    assert [tuple(map(float, row)) for row in found] == expected
    assert {"test-loss.svg", "spectrum-of-w.svg", "graph-ring-n-4-distance-to-the-mean.svg"} <= {
        p.name for p in Path("figures").iterdir()
    }
    assert Path("tables/events.csv").read_text("utf-8").splitlines()[0] == "time,event"  # no empty columns


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "without_curves")
def test_the_page_has_the_runs_command_and_the_details_of_events(folder):
    RunFolder(folder).event("moved", sentence="Moved.", by=3)
    made = run_page.made(report.record_of(folder))
    said = shlex.split(made.command)
    assert said[:2] == ["dsgd", "run"]
    assert load(None, said[2:]) == load(folder / "config.yaml")
    assert not with_overrides({}, said[2:])[1]
    (events,) = (table for table in made.tables if table.title == "Events")
    assert events.columns == ["time", "event", "details", "sentence"]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_run_that_did_not_end_has_a_page_that_says_so(dsgd_command, folder):
    for name in ("summary.json", "ensemble.safetensors", "env.json"):
        (folder / name).unlink()
    (folder / "metrics.jsonl").write_text((folder / "metrics.jsonl").read_text().split("\n")[0] + '\n{"step": 2, "lo')
    assert dsgd_command("report", "small")[0] == 0
    text = page_of(folder).text
    assert "Not finished, and not running: 0 of 4 steps." in text
    assert 'class="verdicts calm"' not in (folder / "report.html").read_text()


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "without_curves")
@pytest.mark.parametrize(("part", "note"), [("mlp", ""), ("ring", "The network is not shown, since config.yaml")])
def test_a_page_lacks_the_network_only_if_the_graph_is_not_here(dsgd_command, folder, part, note):
    text = (folder / "config.yaml").read_text()
    (folder / "config.yaml").write_text(text.replace(f"name: {part}", "name: elsewhere"))
    status, _, err = dsgd_command("report", "small")
    assert (status, "warning" in err) == (0, bool(note))
    page = page_of(folder).text
    assert ("The network is not shown" in page, note in page) == (bool(note), True)
    assert ("dsgd run small/config.yaml" in page, "dsgd.train(run, out=" in page) == (False, True)


def hostile(folder):
    """Puts a hostile text wherever a folder holds one."""
    config = (folder / "config.yaml").read_text()
    (folder / "config.yaml").write_text(
        config + f"{to_json(HOSTILE)}: {to_json(HOSTILE)}\ntwinned: [{to_json(HOSTILE)}]\n"
    )
    rows = read_history(folder)
    (folder / "metrics.jsonl").write_text("".join(to_json({**row, HOSTILE: 1, "\u0000": 2}) + "\n" for row in rows))
    RunFolder(folder).event(HOSTILE, sentence=HOSTILE, other=HOSTILE)
    RunFolder(folder).fail(RuntimeError(HOSTILE), data_sha256=HOSTILE, seconds=HOSTILE)
    env = {"platform": HOSTILE, "versions": {HOSTILE: HOSTILE}, "git": HOSTILE, "device": HOSTILE}
    (folder / "env.json").write_text(to_json(env))


def check_inert(page, read):
    """Loads nothing, holds no script but its own, and no element of a hostile text."""
    tags = [tag for tag, _ in read.elements]
    assert not {"img", "iframe", "object", "link", "base", "a"} & {*tags}
    assert tags.count("script") == 1
    (own,) = re.findall(r"<script>(.*?)</script>", page, re.DOTALL)
    assert own.startswith('"use strict"')
    for _, attrs in read.elements:
        assert not [name for name in attrs if name.startswith("on")]
        outside = [attrs[name] for name in ("src", "href", "xlink:href", "srcset", "action") if attrs.get(name)]
        assert all(str(value).startswith(("#", "data:image/png;base64,")) for value in outside)
    style = re.search(r"<style>(.*?)</style>", page, re.DOTALL)
    assert style is not None
    assert not re.search(r"url\(|@import|https?:", style[1])


@pytest.mark.slow
def test_hostile_texts_are_shown_as_the_text_they_are(dsgd_command, folder):
    hostile(folder)
    assert dsgd_command("report", "small")[0] == 0
    page = (folder / "report.html").read_text()
    read = Reader(page)
    check_inert(page, read)
    assert read.text.count(HOSTILE) >= 8


REFUSED = {
    "no folder": (["gone"], "^gone: no such folder"),
    "no run": (["."], r"^\.: got a folder without config.yaml and metrics.jsonl"),
    "csv": (["small", "--csv", "small"], "^--csv: small is not empty: give a new or empty folder$"),
    "svg": (["small", "--svg", "small"], "^--svg: small is not empty: give a new or empty folder$"),
    "one folder": (["small", "--csv", "a", "--svg", "a"], "^--svg: a is also the folder of --csv; give another$"),
    "page": (["small", "--out", "a.txt"], "^--out: a.txt does not end in .html; give a name that does$"),
    "nowhere": (["small", "--out", "a/b.html"], "^--out: a is not a folder; make it first$"),
    "pdf": (["small", "--pdf", "a.txt"], "^--pdf: a.txt does not end in .pdf; give a name that does$"),
    "browser": (
        ["small", "--pdf", "a.pdf"],
        "^--pdf: needs Chromium, and none of chromium, .* is on PATH; install one",
    ),
}


@pytest.mark.parametrize(("arguments", "expected"), REFUSED.values(), ids=REFUSED)
def test_what_cannot_be_made_is_refused_and_nothing_is_written(dsgd_command, folder, monkeypatch, arguments, expected):
    monkeypatch.setenv("PATH", "/nowhere")
    before = sorted(folder.parent.rglob("*"))
    status, out, err = dsgd_command("report", *arguments)
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert re.search(expected, err)
    assert sorted(folder.parent.rglob("*")) == before


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("config.yaml", "a: [", "config.yaml: not valid YAML"),
        ("config.yaml", "- a", "config.yaml: got no configuration"),
        ("metrics.jsonl", "{}\n", "metrics.jsonl, line 1, has no step that is a whole number"),
        ("metrics.jsonl", "x\n", "metrics.jsonl, line 1, is not JSON"),
    ],
)
def test_a_damaged_file_is_named(dsgd_command, folder, name, text, expected):
    (folder / name).write_text(text)
    status, out, err = dsgd_command("report", "small")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert expected in err
    assert not (folder / "report.html").exists()


def test_a_study_s_folder_is_told_its_page(dsgd_command, tmp_path):
    study = tmp_path / "study"
    study.mkdir()
    (study / "study.json").write_text("{}")
    status, _, err = dsgd_command("report", "study")
    assert (status, err.startswith("study: got a study without a report")) == (2, True)
    (study / "report.html").write_text("<p>")
    assert dsgd_command("report", "study", "--json") == (
        0,
        to_json({"study_dir": "study", "report": "study/report.html"}, indent=2) + "\n",
        "",
    )
    status, _, err = dsgd_command("report", "study", "--csv", "tables")
    assert (status, err.partition(";")[0]) == (2, "--csv: got the folder of a study, study")


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "without_curves")
def test_watching_ends_with_the_run_and_leaves_a_page_that_stays(dsgd_command, folder, monkeypatch):
    pages = []
    ended = threading.Event()

    def holding():
        with locked(folder):
            ended.wait(600)

    holder = threading.Thread(target=holding)
    holder.start()
    while not report.is_running(folder):
        assert holder.is_alive()

    def asleep(path):
        pages.append((path / "report.html").read_text())
        ended.set()
        holder.join()

    monkeypatch.setattr(report, "_sleep_while_running", asleep)
    status, out, err = dsgd_command("report", "small", "--watch", "--json")
    assert (status, json.loads(out)["status"]) == (0, "ok")
    assert err.startswith("watching small until the run ends")
    (during,) = pages
    assert '<meta http-equiv="refresh" content="5">' in during
    assert "Running: 4 of 4 steps." in during
    assert 'http-equiv="refresh"' not in (folder / "report.html").read_text()


BROWSER = next(filter(None, map(shutil.which, NAMES)), None)


def in_chromium(page, profile, *further):
    """What Chromium made of a page, and what it logged."""
    options = [*QUIET, *OFFLINE, "--disable-quic", "--no-sandbox", f"--user-data-dir={profile}", *further]
    command = [str(BROWSER), *options, "--enable-logging=stderr", "--dump-dom", page.resolve().as_uri()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True)
    return done.stdout, done.stderr


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
def test_the_page_opens_in_chromium_without_a_word_on_its_console(dsgd_command, folder, tmp_path):
    assert dsgd_command("report", "small", "--pdf", "a.pdf")[0] == 0
    assert Path("a.pdf").read_bytes().startswith(b"%PDF")
    made, logged = in_chromium(folder / "report.html", tmp_path / "profile")
    assert "CONSOLE" not in logged
    assert 'aria-label="Save Measurements as CSV"' in made  # the script ran
    text = (folder / "report.html").read_text()
    (tmp_path / "bad.html").write_text(text.replace("</body>", "<script>1</script></body>"))
    assert "CONSOLE" in in_chromium(tmp_path / "bad.html", tmp_path / "profile")[1]


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
def test_the_graph_can_be_stepped_through(dsgd_command, folder, tmp_path):
    """To the start, where all replicas are equal and so have one colour."""
    assert dsgd_command("report", "small")[0] == 0
    text = re.sub(r'<meta http-equiv="Content-Security-Policy".*?>', "", (folder / "report.html").read_text())
    back = """for (const slider of document.querySelectorAll("input[type=range]")) {
        slider.value = 0; slider.dispatchEvent(new Event("input")); }"""
    (tmp_path / "moved.html").write_text(text.replace("</body>", f"<script>{back}</script></body>"))
    colours = []
    for page in (folder / "report.html", tmp_path / "moved.html"):
        made = in_chromium(page, tmp_path / "profile")[0]
        (graph,) = re.findall(r'<figure data-name="Graph: ring, n = 4: distance to the mean".*?</figure>', made, re.S)
        colours.append(re.findall(r"<use[^>]*fill: (#\w+|rgb.*?\));", graph))
        assert f"distance to the mean at step {4 * (page.name == 'report.html')}." in graph
    assert len(set(colours[0])) > 1
    assert len(colours[1]) == 4
    assert set(colours[1]) <= {"#440154", "rgb(68, 1, 84)"}  # the first of the scale


def test_the_script_sorts_numbers_as_numbers():
    """What a cell shows is rounded; what it is sorted and saved by is not."""
    from dsgd.reports.pages import exact

    cells = [None, 0.12345678, 3, -1.5, "ring", "lr^2"]
    assert [exact(cell) for cell in cells] == ["", "0.12345678", None, "-1.5", None, "lr^2"]
