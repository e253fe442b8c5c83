"""Results display as tables and pictures, name the next calls in Python, and draw on the user's axes."""

import dataclasses
import pickle
import re
from importlib.util import find_spec
from pathlib import Path
from xml.etree import ElementTree

import pytest
import torch
from matplotlib.figure import Figure

import dsgd
from dsgd.errors import InputError, KnobError
from dsgd.reports import figures
from dsgd.sam_equivalence import found as found_module
from dsgd.sam_equivalence.screen import in_text
from dsgd.study import Key, Results

pytestmark = pytest.mark.filterwarnings("error")

ACCURACY, NODES = "test_accuracy_mean_model", "replica_test_accuracies"
SMALL = {"n": 4, "steps": 4, "measure_every": 2, "model": {"widths": [4]}}


def history(last, column=ACCURACY):
    return [{"step": 0, column: 0.1, NODES: [0.1, 0.1]}, {"step": 5, column: last, NODES: [last - 0.1, last + 0.1]}]


def three_seeds():
    return Results(dsgd.grid(lambda graph, seed: history(0.5 + seed / 10), graph=["<b>&", "ring"], seed=range(3)))


def cells(shown):
    root = ElementTree.fromstring(f"<div>{shown._repr_html_()}</div>")
    return [cell.text or "" for cell in root.iter("td")]


def run_next_calls(**names):
    (shown,) = names.values()
    calls = re.findall(r"^next: +(.*)", repr(shown), re.M)
    assert len(calls) == shown._repr_html_().count("<code>") > 0
    for call in calls:
        if "dataframe" not in call or find_spec("pandas"):
            eval(call, {"dsgd": dsgd, **names})


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def result():
    return dsgd.train(**SMALL)


@pytest.fixture(scope="module")
def found(tmp_path_factory):
    def model():  # no folder can name it, as in a notebook
        return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))

    run = dsgd.Run(model=model, n=4, steps=4, task={"name": "digits", "partition": "dirichlet"})
    small = {"seeds": 1, "points": 2, "examples": 16, "lr_factors": [], "progress": False}
    return dsgd.equivalence(run, batches=[16, 32], out=tmp_path_factory.mktemp("equivalence"), **small)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "view", "number"),
    [
        ("results", lambda results: results, "60"),
        ("table", Results.tabulate, "0.6"),
        ("measured", lambda results: results.final("test_accuracy"), "0.600"),
        ("arrivals", lambda results: results.to_target(ACCURACY, 0.4), "5"),
    ],
)
def test_results_display_as_escaped_tables_whose_next_calls_run(name, view, number):
    shown = view(three_seeds())
    assert "<b>&" in cells(shown)
    assert any(cell.startswith(number) for cell in cells(shown))
    assert re.search(f"ring .* {number}", repr(shown))
    run_next_calls(**{name: shown})


@pytest.mark.slow
@pytest.mark.parametrize(
    "histories",
    [
        [],
        [[], []],
        [[{"step": 0, "diverged": 1.0}]],
        [[history(0.5)[0], {"step": 3, "diverged": 1.0}], history(0.5)],
        [history(0.5)[:1], history(0.5), []],
        [history(0.5, "mine")],
        [history(float("nan")), history(float("inf"))],
        pytest.param([history(0.5)] * 1000, marks=pytest.mark.thorough),
    ],
)
def test_a_display_is_short_and_never_raises_or_warns(histories):
    results = Results({Key(n=i // 2, seed=i % 2): rows for i, rows in enumerate(histories)})
    views = [results]
    if results._has(ACCURACY):
        views.append(results.final_or(None, ACCURACY))
        views.append(results.to_target(ACCURACY, 0.4))
    for shown in views:
        assert len(repr(shown).splitlines()) < 45
        cells(shown)


@pytest.mark.slow
def test_a_result_leads_on_and_its_display_loads_no_data(result, monkeypatch):
    run_next_calls(result=result)
    monkeypatch.setattr(type(result.run.task.data), "load", None)
    assert cells(result)
    assert repr(result).startswith(str(result))


@pytest.mark.slow
def test_measure_takes_functions_of_the_module(result):
    def norm(model):
        return next(model.parameters()).norm().item()

    assert [*result.measure(norm).values()] == [pytest.approx(norm(result.model()))]
    with pytest.raises(AttributeError, match="typo"):
        result.measure(lambda model: model.typo)


@pytest.mark.slow
def test_a_plot_draws_what_a_metric_object_has_measured():
    @dataclasses.dataclass(frozen=True)
    class Mine:
        every: int = 2

        def __call__(self, snapshot):
            return {"mine": 1.0, "other": 2.0}

    result = dsgd.train(**SMALL, metrics=[Mine()])
    assert ACCURACY not in result.history[-1]
    assert [axes.get_ylabel() for axes in result.plot().axes] == ["mine", "other"]


@pytest.mark.slow
def test_a_column_per_node_is_plotted(result):
    lines = result.plot(NODES, percent=True).axes[0].lines
    assert [line.get_ydata()[-1] / 100 for line in lines] == pytest.approx(result.history[-1][NODES])
    assert [line.get_ydata()[-1] for line in three_seeds().plot(NODES).axes[0].lines] == pytest.approx([0.6, 0.6])
    with pytest.raises(KnobError, match="columns"):
        result.plot(NODES, ACCURACY)


@pytest.mark.slow
def test_a_frame_per_node_keeps_the_numbers_of_the_honest_nodes():
    pytest.importorskip("pandas")
    result = dsgd.train(**SMALL, attack={"name": "sign_flip", "attackers": [1]}, out="run")
    for source in (result, dsgd.load("run"), dsgd.load_runs("run")):
        frame = source.to_dataframe(per_node=True)
        assert [*frame.node] == [0] * 3 + [2] * 3 + [3] * 3
        assert [*frame[frame.step == 4].node_test_loss] == [*result.nodes.loss[[0, 2, 3]]]
        assert len(source.to_dataframe()) == 3
    with pytest.raises(InputError, match="metrics"):
        Results({Key(): [{"step": 0}]}).to_dataframe(per_node=True)


@pytest.mark.slow
def test_a_plot_has_no_sentence_and_takes_axes(result):
    assert not three_seeds().plot(band="std").texts
    figure = Figure(figsize=(5, 4))
    grid = figure.subplots(2, 2, sharey=True)
    assert result.plot(ax=grid[0, 0]) is grid[0, 0]
    three_seeds().plot(col="graph", ax=grid[1])
    assert [len(axes.lines) for axes in figure.axes] == [1, 0, 1, 1]
    assert [*figure.get_size_inches()] == [5, 4]
    for wrong in (grid, figure):
        with pytest.raises(KnobError, match="ax"):
            result.plot(ax=wrong)


def test_each_option_in_the_findings_has_a_keyword():
    for file in Path(found_module.__file__).parent.glob("*.py"):
        if file.stem not in ("found", "plan", "measure", "screen", "stored_answer"):  # they write no findings
            assert not re.findall(r"--[a-z]+", found_module._with_keywords(file.read_text(encoding="utf-8")))


@pytest.mark.thorough
def test_an_equivalence_displays_and_leads_on_in_python(found):
    assert all(map(cells, (found, found.table, found.arms[32])))
    assert len(repr(found.arms[32])) < 2500
    assert type(found.figure) is figures.Figure
    assert len(repr(found.figure)) < 120
    assert found._repr_html_().count("<img ") == 4
    assert found.figure._repr_svg_().startswith("<svg")
    assert not re.search(r"--[a-z]", repr(found) + found._repr_html_())
    assert "next:   dsgd landscape" in in_text(found.summary())
    run_next_calls(found=found)
    run_next_calls(arm=found.arms[32])
    assert pickle.loads(pickle.dumps(found)).answer == found.answer
    with pytest.raises(KnobError, match="out="):
        dsgd.plot_spectra(dataclasses.replace(found, folder=None))


@pytest.mark.thorough
def test_all_plots_of_an_equivalence_take_axes(found):
    plots = [
        (3, found.plot),
        (2, found.plot_scaling),
        (4, found.plot_curves),
        (2, found.plot_comparison),
        (3, lambda **ax: dsgd.plot_landscapes(found, batch=32, points=3, **ax)),
        (2, lambda **ax: dsgd.plot_spectra(found, products=4, **ax)),
    ]
    for panels, plot in plots:
        plot().savefig("figure.pdf")
        row = Figure().subplots(1, panels)
        assert plot(ax=row) is row
        assert all(axes.lines for axes in row)


@pytest.mark.thorough
def test_each_colour_and_marker_of_an_equivalence_has_one_meaning(found):
    meanings = {}
    for axes in found.plot().axes:
        for line, label in zip(*axes.get_legend_handles_labels(), strict=True):
            for look in {line.get_color(), line.get_marker()} - {figures.INK, "None"}:
                assert meanings.setdefault(look, label) == label


@pytest.mark.thorough
def test_a_notebook_shows_each_figure_once():
    nbclient, nbformat = pytest.importorskip("nbclient"), pytest.importorskip("nbformat")
    sources = [
        "import dsgd; result = dsgd.train(n=2, steps=2); result.plot()",
        "%matplotlib inline\nimport matplotlib.pyplot as plt; result.plot(ax=plt.subplots()[1])",
        "result.plot()",
    ]
    notebook = nbformat.v4.new_notebook(cells=[*map(nbformat.v4.new_code_cell, sources)])
    for cell in nbclient.execute(notebook).cells:
        assert sum("image/png" in output.get("data", ()) for output in cell.outputs) == 1


@pytest.mark.thorough
def test_the_report_of_a_sweep_has_the_scores_of_its_tuning():
    from dsgd.cli.results.sweep_page import overview
    from dsgd.reports.comparison import render_sweep
    from dsgd.sweeps.results.loading import Reading

    def make(lr, topology):
        return dsgd.Run(n=4, steps=20, lr=lr, topology=topology)

    with pytest.warns(UserWarning, match="at an end"):
        tuned = dsgd.tune(make, lr=[0.1, 0.2], topology=["ring", "star"], by=["topology"], widen=1, out="sweep")
    results = dsgd.sweep(tuned, "sweep")
    page = overview(Reading([Path("sweep")]), results, results)
    column = page.tuning.columns.index("validation accuracy (%)")
    scores = [100 * mean for choice in tuned.choices.values() for mean in choice.means.values()]
    assert sorted(float(row[column].split()[0]) for row in page.tuning.rows) == pytest.approx(sorted(scores), abs=0.06)
    assert "validation accuracy" in render_sweep("sweep", "", page)
