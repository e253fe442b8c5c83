"""Runs that measure `optimum` are tuned by their error on all examples, and drawn as theory papers draw them."""

import json
import math

import pytest

import dsgd
from dsgd.result_columns import DISTANCE
from dsgd.sweeps.convex_runs import has_random_steps

pytestmark = pytest.mark.slow

# With one Hessian of 1, a step multiplies the error by 1 - lr: the rate 1 is exact, and 1e9 overflows.
RUN = dsgd.Run(task={"name": "least_squares", "condition": 1}, n=3, steps=40, measure_every=1)
RATES = {"lr": [0.25, 0.5, 1, 1e9], "widen": 0}


@pytest.mark.parametrize("score", [None, "suboptimality", "steps until distance_to_optimum <= 1e-6"])
def test_without_noise_the_best_rate_wins_beside_a_diverged_one(tmp_path, score):
    tuned = dsgd.tune(RUN, **RATES, minimize=score, out=tmp_path)
    assert [run.lr for run in tuned.values()] == [1]
    assert dsgd.load_runs(tmp_path / "tuning").result(lr=1).run.task == RUN.task  # nothing was held out


def test_with_noise_the_rate_keeps_its_margin(tmp_path):
    with pytest.warns(UserWarning, match="1 scores better, but a neighbouring learning rate failed"):
        tuned = dsgd.tune(RUN.with_settings(gradient_noise=1e-20), **RATES, out=tmp_path)
    assert [run.lr for run in tuned.values()] == [0.5]


@pytest.mark.parametrize("score", [None, "steps until distance_to_optimum_replicas_mean <= 0.02"])
@pytest.mark.filterwarnings("ignore:minimize")
def test_a_rate_that_levels_off_below_the_start_has_not_failed(tmp_path, score):
    run = RUN.with_settings(gradient_noise=1e-20, algorithm="adapt_then_combine", n=8, **{"task.zeta": 2})
    tuned = dsgd.tune(run, lr=[0.02, 0.05, 0.5, 1.5], widen=0, minimize=score, out=tmp_path)
    errors = {key["lr"]: rows[-1][DISTANCE] for key, rows in dsgd.load_runs(tmp_path / "tuning").items()}
    assert errors[0.05] < (errors[0.05] + 1) / 2 < errors[0.5] < 1 < errors[1.5]  # the start is 1
    (choice,) = tuned.choices.values()
    assert (choice.best, choice.failed) == (0.05, (1.5,))


@pytest.mark.filterwarnings("ignore:lr")
@pytest.mark.parametrize(("topology", "warns"), [("ring", True), ("complete", False)])
def test_a_searched_setting_without_an_effect_needs_no_more_values(tmp_path, recwarn, topology, warns):
    """On the complete graph, a second gossip step changes only the rounding."""
    gossip = {"name": "repeated", "times": 2}
    run = RUN.with_settings(algorithm="adapt_then_combine", gossip=gossip, n=8, steps=5, **{"task.zeta": 1})
    grid = {"lr": [0.1, 0.2], "gossip.times": [2, 3]}
    dsgd.tune(run.with_settings(topology=topology), search=[*grid], **grid, widen=0, out=tmp_path)
    assert any("gossip.times: the value" in str(warning.message) for warning in recwarn) == warns


@pytest.mark.filterwarnings("ignore:lr", "error:optimizer.momentum")
def test_a_best_value_of_0_needs_no_more_values(tmp_path):
    grid = {"lr": [0.5, 0.9], "optimizer.momentum": [0, 0.9]}
    assert dsgd.tune(RUN, steps=5, search=[*grid], **grid, widen=0, out=tmp_path).best()["optimizer.momentum"] == 0


def test_the_label_of_the_error_fits_into_the_figure(tmp_path):
    results = dsgd.sweep(RUN, algorithm=["dsgd", "extra"], steps=2, out=tmp_path)
    figure = results.plot(DISTANCE, "suboptimality", hue="algorithm", width=6.75)
    figure.canvas.draw()
    assert figure.axes[0].yaxis.label.get_window_extent().y1 <= figure.bbox.y1


@pytest.mark.parametrize(
    ("settings", "random"),
    [
        ({"topology": "one_peer_exponential", "local_steps": 2}, False),
        ({"algorithm": {"name": "choco", "compressor": "top_k"}}, False),
        ({"algorithm": {"name": "choco", "compressor": "qsgd"}}, True),
        ({"topology": "random_matching"}, True),
        ({"batch_size": 5}, True),
        ({"links": {"name": "lossy", "probability": 0.1}}, True),
    ],
    ids=str,
)
def test_steps_are_random_by_their_settings(settings, random):
    assert has_random_steps(RUN.with_settings(**settings)) == random


def test_a_tuning_on_held_out_examples_keeps_the_defaults_of_the_task(tmp_path):
    dsgd.tune(RUN, **RATES, validation=3, out=tmp_path)
    trial = dsgd.load_runs(tmp_path / "tuning").result(lr=1).run
    assert (trial.model, trial.batch_size, trial.dtype) == (RUN.model, "full", "float64")
    assert len(trial.task.data.load().test) == 3


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_runs_that_explode_without_overflow_spoil_no_table_or_figure(tmp_path):
    run = RUN.with_settings(**{"task.condition": 2})
    results = dsgd.sweep(run, lr=[0.5, 5000], seed=range(3), out=tmp_path)
    assert results.final(DISTANCE, lr=5000).mean > 1e250
    assert "†" in str(results.tabulate(rows="lr", flag=True))
    for x in ("step", "lr"):
        with pytest.warns(UserWarning, match="explode and leave the figure"):
            assert results.plot(x=x).axes[0].get_ylim()[1] == pytest.approx(100)


def test_the_command_tunes_by_the_final_error(dsgd_command):
    words = "tune task=least_squares task.condition=1 n=3 steps=40 lr=0.25,0.5,1,1e9 --widen 0 --json"
    found = json.loads(dsgd_command(*words.split())[1])
    assert (found["metric"], found["validation"], found["table"][0]["best"]) == (DISTANCE, 0, 1)


def test_errors_are_drawn_on_a_logarithmic_axis_down_to_rounding():
    history = dsgd.train(RUN.with_settings(lr=0.7))
    (axes,) = history.plot().axes
    assert axes.get_yscale() == "log"
    assert axes.get_ylim()[0] < 1e-28
    assert dsgd.train(RUN.with_settings(steps=1)).plot("suboptimality").axes[0].get_yscale() == "log"


def test_the_spectral_gap_is_an_axis(tmp_path, dsgd_command):
    graphs = ["ring", "complete", "one_peer_exponential"]
    run = RUN.with_settings(n=6, steps=2, **{"task.zeta": 1})
    results = dsgd.sweep(run, topology=graphs, seed=[0, 1], out=tmp_path / "graphs")
    shown = json.loads(dsgd_command("topology", "show", ",".join(graphs), "-n", "6", "--json")[1])
    gaps = [row["spectral_gap"] for row in shown["table"]]
    assert gaps[:2] == pytest.approx([(2 - 2 * math.cos(math.pi / 3)) / 3, 1])
    expected = sorted(zip(gaps, (results.final(DISTANCE, topology=graph).mean for graph in graphs), strict=True))
    for found in (results, dsgd.load_runs(tmp_path / "graphs")):
        curve = found.plot(x="spectral_gap", band=None).axes[0].lines[0]
        assert curve.get_xydata().tolist() == [pytest.approx(point) for point in expected]
    sizes = dsgd.sweep(run, topology=["ring", "star"], n=[4, 7], out=tmp_path / "sizes")
    assert [len(line.get_xdata()) for line in sizes.plot(x="spectral_gap", hue="n").axes[0].lines] == [2, 2]
    assert dsgd_command("plot", "graphs", "--x", "spectral_gap", "--out", "gap.svg")[0] == 0


def test_graphs_with_one_gap_have_a_point_each_on_one_curve(tmp_path):
    graphs = ["ring", "torus", "hypercube", "random_matching"]  # on 16 nodes, the torus is a hypercube
    results = dsgd.sweep(RUN, n=16, steps=2, topology=graphs, seed=[0, 1], out=tmp_path)
    (curve,) = results.plot(x="spectral_gap", band=None).axes[0].lines
    assert len(curve.get_xdata()) == 4
    assert sum(gap == pytest.approx(0.4) for gap in curve.get_xdata()) == 2
    points = results.plot(x="spectral_gap", hue="topology", style="seed").axes[0].lines
    assert len({(line.get_color(), line.get_marker()) for line in points if line.get_label()[0] != "_"}) == 8
    with pytest.raises(ValueError, match=r"pass \{'topology': \['ring', 'torus'\]\} as hue"):
        results.select(topology=graphs[:2])


def test_seeds_of_a_random_graph_and_equal_gaps_keep_the_axis_plain(tmp_path):
    def make(n, seed):
        graph = {"name": "random_regular", "degree": n - 1, "seed": seed}  # always the complete graph
        return RUN.with_settings(topology={"graph": graph}, n=n, seed=seed, steps=2)

    results = dsgd.sweep(dsgd.grid(make, n=[4, 6], seed=range(3)), out=tmp_path)
    for found in (results, dsgd.load_runs(tmp_path)):
        (axes,) = found.plot(x="spectral_gap", band=None).axes
        assert {tuple(line.get_xdata()) for line in axes.lines} == {(1, 1)}
        assert axes.get_xlim()[1] - axes.get_xlim()[0] > 0.01


def test_small_errors_print_with_their_digits(tmp_path):
    """A step multiplies the squared distance by (1 - lr)^2."""
    results = dsgd.sweep(RUN, steps=10, lr=[0.1, 0.5], out=tmp_path)
    assert [str(results.final(DISTANCE, lr=lr)) for lr in (0.1, 0.5)] == [f"{0.81**10:.3f}", f"{0.25**10:.3g}"]


def test_a_tuning_explains_a_failure(tmp_path):
    tuned = dsgd.tune(dsgd.Run(task=RUN.task, n=3, steps=40), **RATES, out=tmp_path)
    assert "In a failed trial, a run diverged" in repr(tuned)
