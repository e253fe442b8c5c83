"""`state.log` gives each run its own column, wherever the run trains, and changes no trained number."""

import math
from contextlib import nullcontext
from dataclasses import dataclass, replace
from types import SimpleNamespace

import numpy as np
import pytest
import torch

import dsgd
from dsgd.ensemble import norm
from dsgd.gossip import Local
from dsgd.recording import trackers
from dsgd.training.batched_runs import packs
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.cli.test_tracking import Heard
from tests.helpers.local_ray import local_cluster
from tests.helpers.own_algorithms import Leaky, Moving
from tests.helpers.post import everywhere
from tests.resume.test_begun_again import assert_goes_on

CPU = torch.device("cpu")
BLOCKS = (0, 1, 4), (2, 3)


@dataclass(frozen=True)
class Logging(Moving):
    """adapt_then_combine, which logs what a function of the step and the parameters returns."""

    values: object

    def combined(self, state, x, step):
        return state.log(**self.values(step, x)).at(step.mix(x))


def curve(history, column="correction"):
    return [row.get(column) for row in history]


def test_the_column_is_the_mean_over_replicas_after_each_step(small):
    run = small(algorithm=Leaky(), steps=6, measure_every=2)
    simulation = Simulation(run, Local(run.n), CPU)
    world, expected = simulation.start(), [None]
    for _ in range(3):
        world = simulation.advance(simulation.advance(world))
        lengths = np.linalg.norm(world.ensemble.memory["algorithm"]["c (vector)"].numpy(), axis=1)
        expected.append(pytest.approx(lengths.mean(), rel=1e-12))
    assert curve(dsgd.train(run).history) == expected


SETTINGS = {
    "plain": {},
    "churn": {"links": {"name": "participation", "probability": 0.7}},
    "stale": {"max_staleness": 4, "network": "lan"},
    "gradient's gauges": {"gradient": "tram", "metrics": ["gauges"]},
    "personal": {"local_parameters": ["*.bias"]},
    "twins": {"twins": ["centralized"], "fair_twins": True},
    "Byzantine": {"attack": {"name": "sign_flip", "attackers": [1]}},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
def test_logging_changes_nothing_else_and_survives_workers_and_resuming(small, name, tmp_path):
    run = small(n=5, algorithm=Leaky(), steps=6, measure_every=2, **SETTINGS[name])
    logged, silent = dsgd.train(run), dsgd.train(run, algorithm=Leaky(logs=""))
    assert all(torch.equal(leaf, silent.params[key]) for key, leaf in logged.params.items())
    assert [{key: row[key] for key in row if key != "correction"} for row in logged.history] == silent.history
    assert min(curve(logged.history)[1:]) > 0
    on_workers = everywhere(BLOCKS, lambda place: simulate(Simulation(run, place, CPU)))[0]
    assert curve(on_workers.history)[1:] == pytest.approx(curve(logged.history)[1:], rel=1e-10)
    assert_goes_on(run, tmp_path / "run", [3])


@pytest.mark.slow
@pytest.mark.parametrize("logs", ["each", "mean"])
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"checkpoint_every": 2},
        pytest.param({"backend": {"name": "processes", "actors": 2}}, marks=pytest.mark.thorough),
        pytest.param({"backend": "ray"}, marks=[pytest.mark.thorough, pytest.mark.cluster]),
    ],
    ids=["stacked", "checkpoints", "processes", "ray"],
)
def test_each_seed_of_a_sweep_has_its_own_values(small, logs, options, tmp_path):
    run = small(algorithm=Leaky(logs=logs), steps=6, measure_every=2)
    runs = [replace(run, seed=seed) for seed in range(3)]
    assert len(packs(runs)) == 1
    with local_cluster(2) if options.get("backend") == "ray" else nullcontext():
        swept = dsgd.sweep(run, seed=range(3), out=tmp_path, **options)
    for history, alone in zip(swept.values(), runs, strict=True):
        assert curve(history)[2:] == pytest.approx(curve(dsgd.train(alone).history)[2:], rel=1e-10)
        assert curve(history, "step") == [0, 2, 4, 6]
    assert len({history[-1]["correction"] for history in swept.values()}) == 3


@pytest.mark.slow
def test_runs_that_leave_their_stack_are_finished_one_by_one(small, tmp_path):
    finished = []

    def count_summaries(key):
        return [SimpleNamespace(stepped=lambda step: finished.append(len([*tmp_path.glob("runs/*/summary.json")])))]

    dsgd.sweep(small(algorithm=Leaky(logs="mean"), steps=5), seed=range(3), out=tmp_path, observers=count_summaries)
    assert finished[-15:] == [0] * 5 + [1] * 5 + [2] * 5


def test_a_value_stays_until_the_next_one_and_nan_is_not_averaged_away(small):
    def values(step, x):
        if not step.gossips:
            return {}
        return {"turn": step.at.step, "node": step.nodes, "array": np.ones((4, 1)), "broken": 0 / step.nodes}

    history = dsgd.train(small(algorithm=Logging(values), local_steps=2, steps=4, measure_every=1)).history
    assert curve(history, "turn") == [None, None, 1, 1, 3]
    assert [history[-1][column] for column in ("node", "array", "broken")] == [1.5, 1, None]


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (lambda step, x: {"c": x}, r"got shape \(4, 610\) for c; expected .* one per replica \(4,\)"),
        (lambda step, x: {"c": "text"}, "got a str for c"),
        (lambda step, x: {"lr": 0.1}, "got lr, which is a column of dsgd"),
        (lambda step, x: {"consensus_distance": norm(x)}, "got consensus_distance, which is a column of a metric"),
    ],
)
def test_what_cannot_be_a_column_is_refused(small, values, message):
    with pytest.raises(ValueError, match=rf"^state\.log: {message}"):
        dsgd.train(small(algorithm=Logging(values), steps=1))


def test_workers_that_log_other_names_are_refused(small):
    run = small(n=5, steps=1, algorithm=Logging(lambda step, x: {f"of_{step.rows[0][1]}": math.pi}))
    with pytest.raises(ValueError, match="only some workers"):
        everywhere(BLOCKS, lambda place: simulate(Simulation(run, place, CPU)))


@pytest.mark.slow
def test_plots_tables_and_loggers_have_the_column(small, tmp_path, monkeypatch):
    tracked = []

    class Tracker(Heard):
        told = []  # noqa: RUF012

        def log(self, step, numbers):
            tracked.append(numbers.get("correction"))

    monkeypatch.setattr(trackers, "TRACKERS", {"numpy": Tracker})
    run = small(steps=4, measure_every=2)
    swept = dsgd.sweep(run, algorithm=dsgd.named(ours=Leaky(), plain="dsgd"), out=tmp_path, track=["numpy"])
    ours = swept.result(algorithm="ours")
    values = curve(ours.history)[1:]
    loaded = dsgd.load_runs(tmp_path)
    (line,) = [line for line in loaded.plot("correction").axes[0].lines if len(line.get_ydata())]
    assert [*line.get_ydata()] == values
    assert [row[-1].mean for row in loaded.tabulate("correction").entries] == [values[-1], None]
    assert [*filter(None, tracked)] == values


@pytest.mark.slow
def test_a_logged_column_below_another_has_the_same_x_axis(small, tmp_path):
    swept = dsgd.sweep(small(algorithm=Leaky(), steps=4, measure_every=2), lr=[0.1, 0.2], out=tmp_path)
    figure = swept.plot("consensus_distance", "correction", col="lr", log="")
    assert (len(figure.axes), len({axes.get_xlim() for axes in figure.axes})) == (4, 1)


@pytest.mark.slow
@pytest.mark.parametrize("first_step", [0, 2])
def test_a_stack_that_starts_again_keeps_one_run_each_at_the_logger(small, tmp_path, monkeypatch, first_step):
    statuses = {}

    class Tracker(Heard):
        told = []  # noqa: RUF012

        def __init__(self, start):
            self.id = start.id or f"{start.name} {len(statuses)}"
            statuses[self.id] = "running"

        def close(self, status):
            statuses[self.id] = status

    @dataclass(frozen=True)
    class Stacking(Logging):
        row_wise = True

    monkeypatch.setattr(trackers, "TRACKERS", {"numpy": Tracker})
    algorithm = Stacking(lambda step, x: {"beta": 0.5} if step.at.step >= first_step else {})
    assert packs([small(algorithm=algorithm, seed=seed) for seed in (0, 1)]) == [[0, 1]]
    dsgd.sweep(small(steps=4, algorithm=algorithm), seed=[0, 1], out=tmp_path, track=["numpy"])
    assert statuses == {"seed=0 0": "ok", "seed=1 1": "ok"}
