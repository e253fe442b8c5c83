"""Trackers hear of every row, and one that fails is said once and never stops a run."""

import json
import posixpath
import re
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest

import dsgd
from dsgd.metrics import Accuracy, Consensus, Landscape
from dsgd.recording.trackers import TRACKERS, check_tracker, known_ids, names_at_mlflow, track


class Heard(list[tuple[Any, ...]]):
    """What a library was asked, and from which call on it fails."""

    fails = ""
    error: BaseException = ConnectionError("no\nnetwork")

    def hear(self, what, *about):
        if what == self.fails:
            raise self.error
        self.append((what, *about))

    def rows(self):
        return [(step, numbers) for what, step, numbers in (one for one in self if one[0] == "row")]


@pytest.fixture
def heard(monkeypatch):
    """All three libraries replaced by ones that say what they were asked in the same words."""
    heard = Heard()

    class Writer:
        def __init__(self, folder, purge_step):
            heard.hear("start", purge_step)
            self.now: dict[str, float] = {}

        def add_scalar(self, name, value, step):
            self.now, self.step = {**self.now, name: value}, step

        def add_text(self, name, text, step):
            heard.hear("config" if name == "config" else "note", name, step)

        def flush(self):
            now, self.now = self.now, {}
            heard.hear("row", self.step, now)

        def close(self):
            heard.hear("end")

    class WandbRun:
        id = "w1"

        def __init__(self, **how):
            heard.hear("start", how["id"])
            heard.hear("config", how["config"])
            self.summary = Notes()

        def log(self, numbers, step):
            heard.hear("row", step, numbers)

        def finish(self, exit_code):
            heard.hear("end", exit_code)

    class Notes(dict[str, str]):
        def __setitem__(self, name, text):
            heard.hear("note", name)

    class Client:
        def get_experiment_by_name(self, name):
            heard.hear("start", name)

        def create_experiment(self, name):
            return "e1"

        def create_run(self, experiment, run_name):
            return SimpleNamespace(info=SimpleNamespace(run_id="m1"))

        def update_run(self, run_id, status):
            heard.hear("start", run_id)

        def log_batch(self, run_id, params=(), metrics=()):
            if params:
                heard.hear("config", dict(params))
            else:
                heard.hear("row", metrics[0][3], {name: value for name, value, _, _ in metrics})

        def set_tag(self, run_id, name, text):
            heard.hear("note", name)

        def set_terminated(self, run_id, status):
            heard.hear("end", status)

    entities = {"Param": lambda name, value: (name, value), "Metric": lambda *about: about}
    modules = {
        "tensorboard": {},
        "torch.utils.tensorboard": {"SummaryWriter": Writer},
        "wandb": {"init": WandbRun, "Settings": dict, "run": None},
        "mlflow": {"MlflowClient": Client},
        "mlflow.entities": entities,
    }
    for name, content in modules.items():
        module = ModuleType(name)
        module.__spec__ = ModuleSpec(name, None, origin="made up")
        vars(module).update(content)
        monkeypatch.setitem(sys.modules, name, module)
    return heard


@pytest.mark.parametrize("name", TRACKERS)
def test_a_tracker_hears_all_numbers_of_all_rows_and_the_end(small, heard, tmp_path, name):
    run = small(steps=4, measure_every=2, metrics=(Consensus(), Accuracy(), Landscape(points=2)))
    result = dsgd.train(run, observers=[track(name, run, tmp_path / "run")])
    assert [step for step, _ in heard.rows()] == [0, 2, 4]
    for (_, told), row in zip(heard.rows(), result.history, strict=True):
        assert told == {k: v for k, v in row.items() if isinstance(v, float | int) and k != "step"}
    assert [what for what, *_ in heard if what != "row"] == ["start", "config", "end"]
    assert known_ids(tmp_path / "run") == {name: {"tensorboard": None, "wandb": "w1", "mlflow": "m1"}[name]}


@pytest.mark.slow
@pytest.mark.parametrize("name", TRACKERS)
@pytest.mark.parametrize("fails", ["start", "config", "row", "end"])
def test_one_that_fails_is_said_once_and_the_run_goes_on(small, heard, tmp_path, name, fails):
    heard.fails = fails
    run, said = small(steps=4, measure_every=2), list[str]()
    result = dsgd.train(run, observers=[track(name, run, tmp_path, tell=said.append)])
    assert len(result.history) == 3
    after = 4 if fails == "end" else 0
    assert said == [f"tracking by {name} ended after {after} steps, the run goes on: ConnectionError: no network"]


@pytest.mark.parametrize("fails", ["start", "row", "end"])
def test_one_that_exits_ends_no_run(small, heard, tmp_path, fails):
    heard.fails, heard.error = fails, SystemExit("not logged in")
    run, said = small(steps=4, measure_every=2), list[str]()
    result = dsgd.train(run, observers=[track("wandb", run, tmp_path, tell=said.append)])
    assert len(result.history) == 3
    assert [sentence.partition(": ")[2] for sentence in said] == ["SystemExit: not logged in"]


ODD_NAMES = [
    *("loss", "eval/norm", "top-5", "largest distance", "größe", "accuracy (top 5)", "accuracy [top 5]", "p%", "p?"),
    *("p_", "", ".", "..", "../a", "/a", "a/", "a//b", "a/./b", "\x1b\n", "x" * 400, "x" * 399, "%" * 300),
]


def taken_by_mlflow(name):
    """By its rules for names: some characters, a path that is its own shortest form, a length."""
    path = posixpath.normpath(name) == name and name != "." and not name.startswith(("..", "/"))
    return bool(re.fullmatch(r"[/\w.\- ]*", name)) and path and len(name) <= 250


def test_mlflow_is_told_names_that_it_takes_and_none_twice():
    told = names_at_mlflow(ODD_NAMES, {})
    assert [name for name in told.values() if not taken_by_mlflow(name)] == []
    assert len({*told.values()}) == len(ODD_NAMES)
    assert {name: told[name] for name in ODD_NAMES if taken_by_mlflow(name)} == {
        name: name for name in ODD_NAMES if taken_by_mlflow(name)
    }
    assert told["accuracy (top 5)"] == "accuracy _top 5_"
    assert names_at_mlflow(reversed(ODD_NAMES), told) == told


@pytest.mark.slow
def test_mlflow_is_told_no_more_at_once_than_it_takes(heard, tmp_path, small):
    tracker = track("mlflow", small(), tmp_path, config={f"knob {i}": i for i in range(250)})
    tracker.measured({"step": 0, **{f"class {i}": 0.5 for i in range(2500)}})
    assert [len(about[0]) for what, *about in heard if what == "config"] == [100, 100, 50]
    assert [len(numbers) for _, numbers in heard.rows()] == [1000, 1000, 500]


@pytest.mark.parametrize("name", TRACKERS)
def test_a_column_that_is_refused_ends_no_other(small, heard, tmp_path, monkeypatch, name):
    hear = heard.hear

    def refusing(what, *about):
        if what == "row" and "odd" in about[1]:
            raise ValueError("no such name")
        hear(what, *about)

    monkeypatch.setattr(heard, "hear", refusing)
    said = list[str]()
    tracker = track(name, small(), tmp_path, tell=said.append)
    for step in (0, 2):
        tracker.measured({"step": step, "loss": 1.0, "odd": 2.0, "accuracy": 0.5})
    assert said == [f"{name} refuses the column 'odd', which is left out there: ValueError: no such name"]
    together = {0: {}, 2: {}}
    for step, numbers in heard.rows():
        together[step] |= numbers
    assert together == {step: {"loss": 1.0, "accuracy": 0.5} for step in (0, 2)}


def test_without_a_listener_it_is_a_warning(small, heard, tmp_path):
    heard.fails = "start"
    with pytest.warns(RuntimeWarning, match="tracking by mlflow ended after 0 steps, the run goes on"):
        track("mlflow", small(), tmp_path)


@pytest.mark.parametrize("name", TRACKERS)
def test_events_are_told_and_a_run_that_goes_on_goes_on_there(small, heard, tmp_path, name):
    first = track(name, small(), tmp_path)
    first.stepped(7)
    first.event("place_lost", sentence="gone", step=4)
    with pytest.raises(KeyboardInterrupt), first:
        raise KeyboardInterrupt
    track(name, small(), tmp_path, step=7).close("failed")
    told = [one for one in heard if one[0] != "config"]
    note = ("note", "place_lost", 7) if name == "tensorboard" else ("note", "place_lost_at_7")
    starts, ends = {
        "tensorboard": ([None, 8], [(), ()]),
        "wandb": ([None, "w1"], [(1,), (1,)]),
        "mlflow": (["dsgd", "m1"], [("KILLED",), ("FAILED",)]),
    }[name]
    assert told == [("start", starts[0]), note, ("end", *ends[0]), ("start", starts[1]), ("end", *ends[1])]


def test_a_tracker_that_is_not_there_is_refused(monkeypatch, tmp_path):
    with pytest.raises(ValueError, match="got 'tensorbord'"):
        check_tracker("tensorbord")
    (tmp_path / "wandb").mkdir()
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    monkeypatch.delitem(sys.modules, "wandb", raising=False)
    with pytest.raises(ModuleNotFoundError, match=r"^wandb is not installed; pip install wandb$"):
        check_tracker("wandb")


def of_tensorboard(folder):
    reading = pytest.importorskip("tensorboard.backend.event_processing.event_accumulator")
    found = reading.EventAccumulator(str(folder / "tensorboard")).Reload()
    return {event.step: event.value for event in found.Scalars("consensus_distance")}


def of_mlflow(folder):
    client = pytest.importorskip("mlflow").MlflowClient()
    id = json.loads((folder / "trackers.json").read_text())["mlflow"]
    assert client.get_run(id).info.status == "FINISHED"
    return {metric.step: metric.value for metric in client.get_metric_history(id, "consensus_distance")}


@pytest.mark.parametrize(("name", "kept"), [("tensorboard", of_tensorboard), ("mlflow", of_mlflow)])
def test_the_real_ones_keep_what_was_measured(small, tmp_path, monkeypatch, name, kept):
    pytest.importorskip(name)
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path / 'mlflow.db'}")
    run, said = small(steps=4, measure_every=2), list[str]()
    history = dsgd.train(run, observers=[track(name, run, tmp_path, tell=said.append)]).history
    assert said == []
    assert kept(tmp_path) == pytest.approx({row["step"]: row["consensus_distance"] for row in history}, rel=1e-6)


@pytest.mark.parametrize(("mode", "files"), [("offline", 1), ("disabled", 0)])
def test_the_real_wandb_needs_no_network(small, tmp_path, monkeypatch, mode, files):
    pytest.importorskip("wandb").teardown()  # it reads its mode once a process
    monkeypatch.setenv("WANDB_MODE", mode)
    run, said = small(steps=4, measure_every=2), list[str]()
    dsgd.train(run, observers=[track("wandb", run, tmp_path, tell=said.append)])
    assert said == []
    assert len(list(tmp_path.glob("wandb/offline-run-*/*.wandb"))) == files


def test_the_real_ones_log_the_stacked_runs_of_a_sweep_apart(small, tmp_path, monkeypatch, capsys):
    _, mlflow, wandb = map(pytest.importorskip, names := ["tensorboard", "mlflow", "wandb"])
    wandb.teardown()
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path / 'mlflow.db'}")
    runs = dsgd.grid(lambda seed: small(steps=4, measure_every=2, seed=seed), seed=[0, 1])
    found = dsgd.sweep(runs, tmp_path / "my-sweep", track=names)
    assert "tracking by" not in capsys.readouterr().err
    wandb.teardown()
    for key, rows in found.items():
        folder = found.result(seed=key["seed"]).folder
        expected = pytest.approx({row["step"]: row["consensus_distance"] for row in rows}, rel=1e-6)
        assert [of_tensorboard(folder), of_mlflow(folder)] == [expected] * 2
        tags = mlflow.MlflowClient().get_run(known_ids(folder)["mlflow"]).data.tags
        assert (tags["sweep"], tags["mlflow.runName"]) == ("my-sweep", str(key))
        (log,) = (file.read_bytes() for file in folder.glob("wandb/offline-run-*/*.wandb"))
        assert [str(other).encode() in log for other in found] == [other == key for other in found]


def test_the_real_wandb_leaves_the_users_own_run_open(small, tmp_path, monkeypatch):
    wandb = pytest.importorskip("wandb")
    wandb.teardown()
    monkeypatch.setenv("WANDB_MODE", "offline")
    run, said = small(steps=4, measure_every=2), list[str]()
    with wandb.init(dir=str(tmp_path), settings=wandb.Settings(console="off")) as own:
        dsgd.train(run, observers=[track("wandb", run, tmp_path / "run", tell=said.append)])
        assert wandb.run is own
        own.log({"afterwards": 1})
    assert said == []
    assert known_ids(tmp_path / "run")["wandb"] != own.id
    assert len(list(tmp_path.glob("run/wandb/offline-run-*/*.wandb"))) == 1


@pytest.mark.parametrize(("version", "logs"), [("0.31.0", True), ("0.19.10rc1", True), ("0.19.9", False)])
def test_a_run_of_the_users_own_at_wandb_is_not_taken_over(small, heard, tmp_path, version, logs):
    """An imitated wandb, whose `init` returns the open run as the real one does in a script."""
    wandb, touched, said = sys.modules["wandb"], [], list[str]()
    own = SimpleNamespace(
        id="own", log=lambda *_, **__: touched.append("log"), finish=lambda **_: touched.append("end")
    )
    new = wandb.init
    vars(wandb).update(run=own, __version__=version, init=lambda reinit=None, **how: new(**how) if reinit else own)
    run = small(steps=2, measure_every=2)
    dsgd.train(run, observers=[track("wandb", run, tmp_path, tell=said.append)])
    assert touched == []
    assert [step for step, _ in heard.rows()] == ([0, 2] if logs else [])
    assert ["expected 0.19.10 or newer" in line for line in said] == ([] if logs else [True])
