"""`dsgd run --dry-run` says what a run would cost, about, and writes nothing."""

import re
import signal
import sys
import time
from dataclasses import replace

import pytest

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.cli.train import cost_estimate
from dsgd.config_parsing import load
from dsgd.metrics import Accuracy, Consensus, Curvature, Explained, StabilityEdge
from dsgd.recording.signals import within
from dsgd.sam_equivalence.cost import cost_of
from dsgd.sam_equivalence.plan import Plan
from dsgd.sweeps import timing
from tests.helpers.commands import SMALL
from tests.helpers.waiting import DEADLINE, MOMENT, Clock
from topologies import OnePeerExponential, Periodic, PostLocal, Static, Topology

FIRST, METRICS = DEADLINE, 3 * DEADLINE  # seconds


@pytest.fixture(autouse=True)
def _no_alarm_rings_by_itself(monkeypatch):
    monkeypatch.setattr(timing, "SECONDS_FOR_FIRST", FIRST)
    monkeypatch.setattr(timing, "SECONDS_FOR_METRICS", METRICS)


def outlast(limit):
    """Stand for work that takes longer than `limit`: the alarm, which must be set to it, rings now."""
    assert limit - DEADLINE < signal.getitimer(signal.ITIMER_REAL)[0] <= limit
    signal.raise_signal(signal.SIGALRM)
    pytest.fail("the alarm has not ended the work")


@pytest.mark.slow
def test_the_cost_is_told_beside_the_configuration(dsgd_command, tmp_path):
    status, out, err = dsgd_command("run", *SMALL, "steps=50", "--dry-run")
    assert (status, "steps: 50" in out, list(tmp_path.iterdir())) == (0, True, [])
    assert re.search(r"^parameters +310 per replica, 1,240 in all$", err, re.M)
    assert re.search(r"^memory +about .* MB of .* available$", err, re.M)
    assert re.search(r"^of which +other 6 MB, .*data .* KB", err, re.M)
    assert re.search(r"^sent +9\.92 KB per step, 496 KB in all$", err, re.M)
    assert re.search(r"^time +about .* s here \(.* steps/s\)$", err, re.M)
    assert not re.search(r"\bparameters", out)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "sent", "saved"),
    # In models. A ring sends 2; each of 2 twins takes an all-reduce, and one of them two all-to-alls, all of 1.5.
    [(["run"], 2, 4), (["run", "seed=0,1"], 2, 4), (["equivalence", "--no-baseline", "--seeds", "1"], 6.5, 12)],
    ids=["run", "sweep", "equivalence"],
)
def test_the_cost_on_a_cluster_is_told_without_ray_or_a_gpu(dsgd_command, monkeypatch, command, sent, saved):
    monkeypatch.setitem(sys.modules, "ray", None)
    cluster = "backend=ray", "backend.actors=4", "backend.device=cuda"
    status, out, err = dsgd_command(*command, *SMALL, "model.widths=[1000]", *cluster, "--dry-run")
    assert status == 0, err
    assert re.search(r"^memory +about .* at the peak of a worker's GPU$", err, re.M)
    assert "not tried" not in err
    assert re.search(r"^driver +about [\d.]+ [MG]B at its peak", err, re.M)
    for line, models in ("messages +a worker sends up to", sent), ("checkpoint", saved):
        number, unit = re.search(rf"^{line} +([\d.]+) (.)B", err, re.M).groups()
        assert float(number) * {"K": 1e3, "M": 1e6}[unit] == pytest.approx(models * 4 * 75_010, rel=0.01)
    assert ("each of 4 workers sends up to 1.95 MB per step" in out) == (command[0] == "equivalence")


@pytest.mark.slow
def test_bytes_a_step_are_those_that_a_run_sends(small):
    ring = Static(Topology("ring", 4))
    for fields in (
        {},
        {"local_steps": 3, "steps": 12},
        {"topology": OnePeerExponential(4), "steps": 6},
        {"topology": PostLocal(ring, 3, start=4), "steps": 13},
        {"topology": Periodic(ring, 400), "steps": 401},
    ):
        run = small(**fields)
        found = cost_estimate.estimate(replace(load(None, SMALL), run=run))
        sent = dsgd.train(run).history[-1]["bytes_sent"]
        assert found["bytes_a_step"] * run.steps == pytest.approx(sent)


@pytest.mark.slow
def test_the_time_is_that_of_the_steps_and_the_measurements(small):
    run = small(steps=100, measure_every=30, metrics=(Consensus(), Accuracy(every=0), Curvature(every=0)))
    timed = timing.Timing(step=0.5, metrics={"consensus": 2.0, "accuracy": 3.0})
    assert (timed.seconds(run), timed.left_out(run)) == (100 * 0.5 + 5 * 2.0 + 3.0, ["curvature"])
    assert replace(timed, last={"consensus": 7.0, "accuracy": 9.0}).seconds(run) == 100 * 0.5 + 4 * 2.0 + 7.0 + 9.0
    assert replace(timed, last={"consensus": 1.0}).seconds(run) == 100 * 0.5 + 5 * 1.0 + 3.0  # after a warm-up
    assert len(dsgd.train(small(steps=100, measure_every=30)).history) == 5


@pytest.mark.slow
def test_an_equivalence_times_all_metrics_and_runs_but_only_in_a_dry_run(small, monkeypatch):
    monkeypatch.setattr(timing, "time", clock := Clock())
    monkeypatch.setattr(timing, "within", lambda seconds: pytest.fail("a metric could be left out"))
    monkeypatch.setattr(Explained, "__call__", lambda *_: clock.sleep(100))
    monkeypatch.setattr(StabilityEdge, "__call__", lambda _, snapshot: clock.sleep(10 if snapshot.last else 1))
    plan = Plan(small(steps=8), seeds=3, points=2, examples=8, lr_factors=(2,))
    (runs,), (rivals,) = plan.runs.values(), plan.rivals.values()
    missing = [*runs[1:], *rivals[2]]

    counted = cost_of([plan], missing, LocalBackend("cpu"), timed=False)
    assert (clock.now, counted.seconds) == (0, None)
    assert str(counted).endswith("2 twins, measured 2 times, and 3 centralized runs")
    assert "measured" not in str(replace(counted, measurements=0))
    timed = cost_of([plan], missing, LocalBackend("cpu"), timed=True)
    assert timed.seconds == 2 * (2 * 100 + 1 + 10) + 3 * 10


@pytest.mark.slow
def test_what_cannot_be_known_is_said_and_why(dsgd_command):
    assert (
        "time        not known: it diverges: " in dsgd_command("run", *SMALL, "learning_rate.lr=1e38", "--dry-run")[2]
    )
    large = [*SMALL, "topology.n=10000", "model.widths=[100000]", "--dry-run"]
    status, _, err = dsgd_command("run", *large)
    assert (status, "not known: it may need more memory than is available" in err) == (0, True)
    elsewhere = dsgd_command("run", *SMALL, "backend=processes", "backend.actors=2", "--dry-run")[2]
    assert "not known: only runs with backend=local are timed" in elsewhere


@pytest.mark.slow
@pytest.mark.events
def test_a_slow_step_or_metric_is_cut_short(monkeypatch):
    monkeypatch.setattr(Accuracy, "__call__", lambda *_: outlast(METRICS))
    found = cost_estimate.estimate(load(None, [*SMALL, "metrics=[consensus,accuracy]"]))
    assert found["seconds"] is not None
    assert found["seconds_note"] == "without accuracy, which was not timed"
    monkeypatch.setattr("dsgd.training.simulation.Simulation.advance", lambda *_, spend: outlast(FIRST))
    assert cost_estimate.estimate(load(None, SMALL))["seconds_note"] == f"the first step takes more than {FIRST:g} s"


@pytest.mark.events
def test_a_block_ends_when_its_seconds_are_over():
    reached = []
    with within(MOMENT):
        time.sleep(DEADLINE)
        reached.append("ended")
    with within(DEADLINE):
        reached.append("quick")
    assert reached == ["quick"]
    assert signal.getitimer(signal.ITIMER_REAL) == (0, 0)


@pytest.mark.events
def test_nothing_is_computed_after_a_step_was_cut_short(monkeypatch, small):
    first = [True]

    def slow(simulation, world, spend):
        if not first:
            outlast(FIRST)
        first.clear()
        return world

    monkeypatch.setattr("dsgd.training.simulation.Simulation.advance", slow)
    monkeypatch.setattr(Consensus, "__call__", lambda *_: pytest.fail("measured in whatever mode torch was left"))
    found = timing.time_run(small(steps=5, metrics=(Consensus(),)), LocalBackend("cpu"), limited=True)
    assert (found.step is not None, found.metrics) == (True, {})


@pytest.mark.events
def test_steps_end_by_themselves_when_their_time_is_over(monkeypatch, small):
    monkeypatch.setattr(timing, "time", clock := Clock())
    monkeypatch.setattr(timing, "SECONDS_FOR_STEPS", 5)
    monkeypatch.setattr("dsgd.training.simulation.Simulation.advance", lambda _, world, spend: clock.sleep(3) or world)
    found = timing.time_run(small(steps=100, metrics=(Consensus(),)), LocalBackend("cpu"), limited=True)
    assert (found.step, clock.now) == (3, 3 + 2 * 3)  # the warm-up, and two steps
    assert list(found.metrics) == ["consensus"]


@pytest.mark.slow
@pytest.mark.events
def test_an_alarm_that_rings_as_a_block_ends_is_caught_too():
    for microseconds in range(4000):
        with within(2e-6 * (1 + microseconds % 60)):
            sum(range(microseconds))
    assert not signal.getitimer(signal.ITIMER_REAL)[0]


@pytest.mark.slow
@pytest.mark.parametrize("statistics", ["local", "recalibrate", "first"])
def test_the_step_is_tried_with_running_statistics_that_are_not_mixed(statistics, dsgd_command):
    status, _, err = dsgd_command("run", *SMALL, "model.norm=batch", f"running_statistics={statistics}", "--dry-run")
    assert status == 0, err
    assert "not tried" not in err
