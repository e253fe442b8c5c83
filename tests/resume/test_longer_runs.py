"""A longer run is the run that was trained at once, or is refused. Until it finishes, the shorter result stays."""

import errno
import json
import shlex
import shutil
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
import torch
from torch.optim.lr_scheduler import StepLR

import dsgd
from dsgd.errors import ConfigError
from dsgd.optim.learning_rates import LEARNING_RATES
from dsgd.recording import extension
from dsgd.recording.checkpoints import generations
from dsgd.storage.run_folder import LONGER, RunFolder, read_events, read_summary

SMALL = {"model": "linear", "n": 2, "lr": 0.1, "measure_every": 2, "metrics": ["consensus"]}
UNSTABLE = SMALL | {"lr": 4.0, "optimizer": {"name": "sgd", "weight_decay": 1.0}}
WORDS = ["task=digits", "model=linear", "topology.n=2", "measure_every=2"]
TEXT = {"name": "text", "file": "text.txt", "context": 4, "labels": "each"}
STEP_LR = partial(StepLR, step_size=4, gamma=0.5)


@pytest.fixture(autouse=True)
def in_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@dataclass
class Ending:
    step: int
    error: type

    def stepped(self, step):
        if step == self.step:
            raise self.error


def own_loss(outputs, labels):
    return torch.nn.functional.cross_entropy(outputs, labels)


def files_in(folder):
    return {path: path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


def assert_same(result, expected):
    assert result.history == expected.history
    torch.testing.assert_close(dict(result.params), dict(expected.params), rtol=0, atol=0)


def interrupt(run, step=15, error=KeyboardInterrupt, **options):
    with pytest.raises(error):
        dsgd.train(run, out="run", resume=True, checkpoint_every=2, observers=[Ending(step, error)], **options)


CONTINUED = {
    "constant": {"learning_rate": "constant"},
    "torch": {"learning_rate": STEP_LR},
    "warm-up": {"learning_rate": {"warmup": 4}},
    "milestones by epochs": {"learning_rate": {"name": "multistep", "milestone_epochs": [0.3, 0.7]}},
    "custom loss": {"learning_rate": STEP_LR, "loss": own_loss},
}
REFUSED = {
    "cosine": ({"learning_rate": "cosine"}, "schedule Cosine"),
    "wsd": ({"learning_rate": "wsd"}, "schedule Wsd"),
    "multistep": ({"learning_rate": "multistep"}, "schedule Multistep"),
    "last rate": ({"learning_rate": STEP_LR, "gradient": {"name": "gsam", "rho_min": 0.01}}, "last rate"),
    "bands": ({"gradient": "spectral_sam"}, "spectral_sam"),
    "best": (
        {"task": TEXT, "model": "gpt", "measure_every": None, "keep_best": "min:consensus_distance"},
        "keep_best",
    ),
}


def test_the_cases_have_every_registered_schedule():
    assert set(LEARNING_RATES) <= {*CONTINUED, *REFUSED}


@pytest.mark.parametrize("case", CONTINUED)
def test_a_continued_run_equals_the_run_trained_at_once(case):
    run = dsgd.Run(**SMALL | CONTINUED[case], steps=20)
    dsgd.train(replace(run, steps=11), out="run")
    assert_same(dsgd.train(run, out="run", resume=True), dsgd.train(run))
    assert (read_summary("run")["resumed_at"], read_summary("run")["run_dir"]) == (11, "run")
    assert not Path("run", LONGER).exists()


@pytest.mark.parametrize("case", REFUSED)
def test_other_past_steps_are_refused_before_anything_is_written(case):
    settings, reason = REFUSED[case]
    Path("text.txt").write_text("to be or not to be " * 30)
    run = dsgd.Run(**SMALL | settings, steps=20)
    dsgd.train(replace(run, steps=10), out="run")
    before = files_in("run")
    with pytest.raises(ConfigError, match=f"steps: got 20; expected 10, since .*{reason}.*new folder.*pretraining="):
        dsgd.train(run, out="run", resume=True)
    assert files_in("run") == before


@pytest.mark.parametrize("schedule", ["constant", "cosine"])
@pytest.mark.parametrize(
    ("unit", "length", "settings"),
    [
        ("epochs", 0.25, {}),
        ("rounds", 3, {"local_steps": 2}),
        ("seconds", 1, {"network": "wan"}),
        ("tokens", 96, {"task": TEXT, "batch_size": 2, "model": "gpt"}),
    ],
)
def test_the_rule_holds_in_each_unit(unit, length, settings, schedule):
    Path("text.txt").write_text("".join(f"line {number}\n" for number in range(200)))
    run = dsgd.Run(**SMALL | settings | {unit: 2 * length}, learning_rate=schedule)
    dsgd.train(replace(run, **{unit: length}), out="run")
    if schedule == "constant":
        assert_same(dsgd.train(run, out="run", resume=True), dsgd.train(run))
    else:
        with pytest.raises(ConfigError, match=f"{unit}: got .*schedule Cosine"):
            dsgd.train(run, out="run", resume=True)


@pytest.mark.parametrize("schedule", ["wsd", {"name": "cosine", "warmup": 8}])
def test_an_interrupted_run_continues_if_its_steps_so_far_agree(schedule):
    run = dsgd.Run(**SMALL, learning_rate=schedule, steps=20)
    interrupt(replace(run, steps=10), step=7)
    assert_same(dsgd.train(run, out="run", resume=True), dsgd.train(run))


def test_closer_evaluations_of_a_short_run_are_no_obstacle():
    run = dsgd.Run(**SMALL | {"measure_every": None}, steps=20)
    dsgd.train(replace(run, steps=10), out="run")
    longer, at_once = dsgd.train(run, out="run", resume=True), dsgd.train(run)
    assert [row for row in longer.history if row["step"] % 2 == 0] == at_once.history


def test_the_command_refuses_too_and_its_way_on_works(dsgd_command):
    assert dsgd_command("run", *WORDS, "learning_rate=wsd", "steps=10", "--out", "run")[0] == 0
    status, _, message = dsgd_command("resume", "run", "steps=20")
    assert (status, "schedule Wsd" in message) == (2, True)
    assert dsgd_command("run", *WORDS, "steps=1", *shlex.split(message.rpartition("its weights: ")[2]))[0] == 0


def test_an_extension_that_diverges_leaves_the_finished_result(dsgd_command):
    run = dsgd.Run(**UNSTABLE, steps=5)
    finished = dsgd.train(run, out="run")
    with pytest.raises(dsgd.Diverged) as caught:
        dsgd.train(run, steps=120, out="run", resume=True)
    assert caught.value.history[:3] == finished.history[:3]
    assert_same(dsgd.load("run"), finished)
    assert_same(dsgd.train(run, out="run", resume=True), finished)
    shown = json.loads(dsgd_command("show", "run", "--json")[1])
    assert (shown["status"], shown["steps"], shown["of_steps"]) == ("ok", 5, 5)
    assert "steps=120: diverged" in dsgd_command("show", "run")[1]
    assert_same(dsgd.train(run, steps=8, out="run", resume=True), dsgd.train(run, steps=8))


@pytest.mark.parametrize(("error", "steps"), [(KeyboardInterrupt, 20), (ZeroDivisionError, 24)])
def test_an_extension_that_was_ended_continues_from_its_own_checkpoint(error, steps):
    run = dsgd.Run(**SMALL, steps=10, snapshot_every=4)
    finished, before = dsgd.train(run, out="run"), files_in("run")
    interrupt(replace(run, steps=20), error=error)
    assert before.items() <= files_in("run").items()
    assert_same(dsgd.load("run"), finished)
    assert_same(dsgd.train(run, steps=steps, out="run", resume=True), dsgd.train(run, steps=steps, out="whole"))
    assert read_summary("run")["resumed_at"] == 14
    assert {path.name for path in files_in("run")} == {path.name for path in files_in("whole")}


def test_the_command_names_the_length_that_continues_an_extension(dsgd_command, signalled):
    Path("graph.edges").write_text("0 1\n")
    assert dsgd_command("run", *WORDS, "topology.graph=graph.edges", "steps=10", "--out", "run")[0] == 0
    Path("graph.edges").unlink()  # the folder has a copy
    signalled(13)
    status, _, message = dsgd_command("resume", "run", "steps=20")
    assert (status, "to continue: dsgd resume run steps=20" in message) == (143, True)
    assert "to continue: dsgd resume run steps=20" in dsgd_command("resume", "run")[2]
    assert "dsgd resume run steps=20" in dsgd_command("show", f"run/{LONGER}")[1]
    assert dsgd_command("resume", "run", "steps=20")[0] == 0
    assert read_summary("run")["resumed_at"] == 13
    assert not {"longer_run", "extended"} & json.loads(dsgd_command("show", "run", "--json")[1]).keys()


@pytest.mark.parametrize("file", ["events.jsonl", "config.yaml", "metrics.jsonl", "summary.json"])
def test_a_kill_while_the_longer_run_moves_in_leaves_a_run_that_continues(file, monkeypatch):
    def move(rename, target):
        if target.name == file:
            raise SystemExit
        rename(target)

    run = dsgd.Run(**SMALL, steps=20)
    dsgd.train(run, steps=10, out="run")
    with monkeypatch.context() as patch:
        patch.setattr(extension, "patiently", move)
        with pytest.raises(SystemExit):
            dsgd.train(run, out="run", resume=True)
    assert_same(dsgd.train(run, out="run", resume=True), dsgd.train(run))


def test_a_full_disk_costs_no_finished_result(monkeypatch):
    def fill(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    finished = dsgd.train(**SMALL, steps=10, out="run")
    monkeypatch.setattr(shutil, "copy2", fill)
    with pytest.raises(ConfigError, match="free some space"):
        dsgd.train(**SMALL, steps=20, out="run", resume=True)
    assert_same(dsgd.load("run"), finished)


def test_shared_storage_keeps_the_finished_result_and_the_longer_run(tmp_path):
    run, storage = dsgd.Run(**SMALL, steps=10), tmp_path / "storage"
    finished = dsgd.train(run, out="run", storage=storage)
    interrupt(replace(run, steps=20), storage=storage)
    assert_same(dsgd.train(run, out="second", storage=storage, resume=True), finished)
    longer = dsgd.train(run, steps=20, out="third", storage=storage, resume=True)
    assert read_summary("third")["resumed_at"] == 14
    assert not (storage / LONGER).exists()
    assert [path.name for path in generations(storage)] == [path.name for path in generations(Path("third"))]
    assert_same(dsgd.train(run, steps=20, out="fourth", storage=storage, resume=True), longer)
    assert_same(longer, dsgd.train(run, steps=20))


def test_loggers_go_on_in_the_finished_runs_folder(monkeypatch):
    def start_trackers(track, config, folder, names, rows, step):
        starts.append((folder, step))
        return []

    starts = []
    monkeypatch.setattr("dsgd.recording.recorded.start_trackers", start_trackers)
    for steps in (10, 20):
        dsgd.train(**SMALL, steps=steps, out="run", resume=True)
    assert starts == [(Path("run"), None), (Path("run"), 9)]


def test_an_older_folder_in_the_middle_of_an_extension_continues_and_says_so(dsgd_command):
    run = dsgd.Run(**SMALL, steps=20, learning_rate="cosine")
    dsgd.train(run, steps=10, out="run")
    RunFolder(Path("run")).extend(20)
    events = [{key: value for key, value in event.items() if key != "same_steps"} for event in read_events("run")]
    Path("run/events.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
    assert json.loads(dsgd_command("show", "run", "--json")[1])["status"] == "unfinished"
    assert dsgd.train(run, out="run", resume=True).history[-1]["step"] == 20
    assert "without a check" in dsgd_command("show", "run")[1]


def test_a_sweep_gives_the_reason_of_the_current_shorter_run(capsys):
    def run_with(scale, steps):
        def loss(outputs, labels):
            return scale * own_loss(outputs, labels)

        return dsgd.Run(**SMALL, loss=loss, learning_rate="cosine", steps=steps)

    for scale, steps in (1.0, 4), (2.0, 4), (2.0, 8):
        capsys.readouterr()
        dsgd.sweep([run_with(scale, steps)], "out")
    assert "although a shorter run exists: the learning rate schedule Cosine" in capsys.readouterr().err
