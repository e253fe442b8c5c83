"""The page of a sweep opens with means over seeds, lays out its figures by itself, and reaches every run."""

import csv
import re
import shutil
from pathlib import Path

import pytest

import dsgd
from dsgd import cli
from dsgd.cli.results import sweep_page
from dsgd.cli.results.sweep_page import _choose_look, metrics_of
from dsgd.study import Key, Results
from tests.cli.test_report import BROWSER, Reader, in_chromium
from tests.helpers.commands import SMALL


@pytest.fixture(scope="module")
def swept(tmp_path_factory):
    folder = str(tmp_path_factory.mktemp("page") / "sweep")
    words = ["topology.graph=ring,star,complete", "task.partition=dirichlet", "task.partition.alpha=1,9", "seed=0,1"]
    assert cli.main(["run", *SMALL, *words, "--out", folder, "--json"]) == 0
    return folder


def read(file):
    page = Reader(Path(file).read_text("utf-8"))
    return [attrs["data-name"] for _, attrs in page.elements if "data-name" in attrs], page.text


def rows_in(file):
    return [*csv.DictReader(Path(file).read_text("utf-8").splitlines())]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_page_has_means_curves_costs_and_runs_in_this_order(swept, dsgd_command):
    assert dsgd_command("report", swept, "--out", "a.html", "--csv", "csv", "--network", "wan")[0] == 0
    names, text = read("a.html")
    costs = ["Test accuracy over bytes", "Test accuracy over seconds"]
    assert names == ["Setup", "Final values", "Training curves", *costs, "Runs"]
    assert "smaller measure_every" in text
    found, means, runs = dsgd.load_runs(swept), rows_in("csv/final-values.csv"), rows_in("csv/runs.csv")
    assert (len(means), len({row["run"] for row in runs}), runs[0]["run"]) == (6, 12, "alpha=1 graph=ring seed=0")
    for row in means:
        expected = found.final("consensus_distance", graph=row["graph"], alpha=float(row["alpha"])).mean
        assert float(row["consensus distance"]) == pytest.approx(expected)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(("unfinished", "first"), [(1, "Final values"), (12, "Training curves")])
def test_unfinished_runs_are_drawn_but_not_averaged(swept, dsgd_command, unfinished, first):
    for file in sorted(Path(shutil.copytree(swept, "live")).glob("runs/*/summary.json"))[:unfinished]:
        file.unlink()
    assert dsgd_command("report", "live")[0] == 0
    names, text = read("live/report.html")
    assert (names[1], "(1 run)" in text, "Unfinished runs" in text) == (first, unfinished == 1, True)
    assert dsgd_command("report", "live", "--network", "wan")[0] == 0


@pytest.mark.slow
@pytest.mark.parametrize(("rates", "count"), [("0.1,1e30", 3), ("1e29,1e30", 6)])
@pytest.mark.usefixtures("undrawn")
def test_diverged_and_unsupported_runs_are_named(dsgd_command, rates, count):
    words = [f"learning_rate.lr={rates}", "model.activation=relu", "algorithm=consensus,choco", "links=reliable,lossy"]
    dsgd_command("run", *SMALL, *words, "--skip-unsupported", "--out", "a")
    assert dsgd_command("report", "a")[0] == 0
    assert all(text in read("a/report.html")[1] for text in (f"{count} of 8 runs diverged", "2 of 8 runs unsupported"))


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ({}, [[], [], []]),
        ({"lr": 3}, [["lr"], [], []]),
        ({"alpha": 3, "graph": 2}, [["graph"], ["alpha"], []]),
        ({"n": 2, "lr": 4, "alpha": 3}, [["lr"], ["alpha"], ["n"]]),
        ({"n": 2, "lr": 2, "alpha": 3, "algorithm": 2}, [["algorithm"], ["alpha"], ["n", "lr"]]),
    ],
)
def test_settings_get_colours_then_columns_then_rows(sizes, expected):
    runs = dsgd.grid(lambda **_: [{"step": 1, "loss": 1.0}], seed=[0, 1], **{k: range(n) for k, n in sizes.items()})
    look, caption = _choose_look(Results(runs), "loss")
    assert ([[*look.hue], [*look.col], [*look.row]], caption) == (expected, "")


def test_of_too_many_panels_those_of_the_best_runs_stay():
    runs = dsgd.grid(lambda lr, **_: [{"step": 1, "loss": 9.0 - lr}], graph="ab", n=range(6), lr=range(5))
    look, caption = _choose_look(Results(runs), "loss")
    assert (look.row, caption.startswith("Only lr = 3, 4,")) == ({"lr": [3, 4]}, True)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("name", ["sweep", "own_sweep"])
def test_a_sweep_of_a_release_has_readable_labels(dsgd_command, name):
    shutil.copytree(Path(__file__).parents[1] / "released/0.3.0/folders" / name, "old")
    assert dsgd_command("report", "old", "--csv", "csv")[0] == 0
    assert {bool(re.fullmatch(r"(\w+=\S+ ?)+", row["run"])) for row in rows_in("csv/runs.csv")} == {True}


@pytest.mark.parametrize("main", ["test_loss_mean_model", "perplexity_mean_model"])
def test_a_task_without_classes_shows_its_own_metrics(main):
    names = [main, "test_loss_replicas_worst", "consensus_distance"]
    assert metrics_of(Results({Key(): [dict.fromkeys(["step", *sorted(names)], 1)]})) == names


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_plot_names_the_options_that_separate_its_bands(swept, dsgd_command):
    remedy = "--hue graph --col alpha"
    for options in ([], [*remedy.split(), "--ylim", "0,"]):
        with pytest.warns(UserWarning, match="measure_every|bands") as caught:
            assert dsgd_command("plot", swept, "--out", "a.pdf", *options)[0] == 0
        said = " ".join(str(one.message) for one in caught)
        assert (remedy in said, "measure_every" in said) == (not options, True)
    assert dsgd_command("plot", swept, "--out", "a.pdf", "--ylim", "0", "1")[2].startswith("--ylim: got 0;")


@pytest.mark.slow
@pytest.mark.skipif(BROWSER is None, reason="no Chromium here")
def test_in_chromium_each_label_opens_its_run_after_sorting(swept, dsgd_command, tmp_path):
    assert dsgd_command("report", swept, "--out", "a.html")[0] == 0
    assert "CONSOLE" not in in_chromium(tmp_path / "a.html", tmp_path / "profile")[1]
    text = re.sub(r'<meta http-equiv="Content-Security-Policy".*?>', "", Path("a.html").read_text("utf-8"))
    clicks = """document.querySelector("[data-name=Runs] th button").click();
        document.title = [...document.querySelectorAll("td button")].filter(label => {
            label.click(); return document.querySelector(":popover-open h3").textContent === label.textContent;
        }).length + " opened, overflow " + (document.documentElement.scrollWidth > innerWidth);"""
    Path("b.html").write_text(text.replace("</body>", f"<script>{clicks}</script></body>"), "utf-8")
    assert "<title>12 opened, overflow false" in in_chromium(tmp_path / "b.html", tmp_path / "profile")[0]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_networks_get_panels_only_over_seconds(dsgd_command, monkeypatch):
    titles, draw = [], sweep_page.draw_for_page
    monkeypatch.setattr(
        sweep_page,
        "draw_for_page",
        lambda parts, *texts: titles.append({p.title for p in parts}) or draw(parts, *texts),
    )
    dsgd_command("run", *SMALL, "topology.graph=ring,star", "network=wan,lan", "--out", "a")
    assert dsgd_command("report", "a")[0] == 0
    assert titles == [{""}, {""}, {"wan", "lan"}]


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_captions_explain_short_and_missing_curves(dsgd_command):
    words = "task=digits n=4 steps=9 measure_every=1 algorithm=adapt_then_combine topology=ring,complete lr=1e-5,0.1"
    stop = "early_stopping={monitor: train_loss_mean_model, patience: 1, min_delta: 9}"
    dsgd_command("run", *words.split(), stop, "--out", "a")
    assert dsgd_command("report", "a")[0] == 0
    assert all(text in read("a/report.html")[1] for text in ("its shortest run", "curves that stay at 0"))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_long_table_of_several_sweeps_counts_its_rows(swept, dsgd_command):
    words = ["topology.graph=ring,star,complete", "task.partition=dirichlet", "task.partition.alpha=2,8"]
    dsgd_command("run", *SMALL, *words, "--out", "more")
    assert dsgd_command("compare", swept, "more", "--out", "a.html")[0] == 0
    assert "12 rows. " in read("a.html")[1]


@pytest.mark.slow
def test_runs_without_metrics_are_not_called_unfinished(dsgd_command):
    dsgd_command("run", *SMALL, "metrics=[]", "seed=0,1", "--out", "a")
    assert [dsgd_command(command, "a", "--out", "a.html")[0] for command in ("compare", "report")] == [0, 0]
    assert dsgd.load_runs("a").result(seed=1).params
    assert "expected runs with metrics" in dsgd_command("table", "a")[2]


def test_the_table_of_topologies_names_the_graph_of_a_schedule(dsgd_command):
    out = dsgd_command("topology", "show", "star,base_k,static", "-n", "4")[1]
    assert re.findall(r"(\w+) uses --graph (\w+)", " ".join(out.split())) == [("static", "ring")]
