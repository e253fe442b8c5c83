"""`dsgd tune` and `dsgd.tune` for any numeric setting."""

import json
import shlex
import signal
from contextlib import nullcontext
from pathlib import Path

import pytest

import dsgd
from dsgd.data import Digits, HeldOut
from dsgd.study import Results
from dsgd.sweeps.results.run_store import read_store
from dsgd.sweeps.time_left import Remaining
from tests.helpers.local_ray import local_cluster

ACCURACY = "test_accuracy_mean_model"
TUNE = ("tune", "task=digits", "model=linear", "n=4", "steps=3", "--out", "out")


@pytest.fixture
def scoring(monkeypatch):
    """Replace training by a function from a run's key to its accuracy; None is a divergence."""

    def use(score):
        def train(named, **_):
            assert {run.task.data for run in named.values()} == {HeldOut(Digits(), 144)}
            ends = {key: {"diverged": 1.0} if score(key) is None else {ACCURACY: score(key)} for key in named}
            return Results({key: [{"step": 0, ACCURACY: 0.0}, {"step": 3} | end] for key, end in ends.items()})

        monkeypatch.setattr("dsgd.sweeps.tuning_job.train_runs", train)

    return use


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "score", "tried", "best", "warning"),
    [
        ("optimizer.momentum=0.8,0.9", float, [0.8, 0.9, 0.95, 0.975], 0.975, "raise --widen"),
        ("optimizer.momentum=0,0.9", lambda x: 1 - x, [0, 0.9], 0, "cannot grow"),
        ("algorithm=sparta algorithm.share=0.2,0.6", float, [0.2, 0.6, 1], 1, "cannot grow"),
        ("local_steps=2,4", lambda x: 1 / x, [1, 2, 4], 1, "cannot grow"),
        ("clip_norm=2,4", lambda x: 1 / x, [0.5, 1, 2, 4], 0.5, "raise --widen"),
        ("clip_norm=1,2,4", {1: 0.6, 2: 0.7}.get, [1, 2, 4], 2, None),
        ("learning_rate.lr=1,2,4,8", {1: 0.5, 2: 0.6, 4: 0.7}.get, [1, 2, 4, 8], 2, "--confirm-on"),
        ("--confirm-on seed=7 lr=1,2,4,8", {1: 0.5, 2: 0.6, 4: 0.7}.get, [1, 2, 4, 8], 4, None),
    ],
)
def test_the_grid_and_the_rule_fit_the_setting(dsgd_command, scoring, words, score, tried, best, warning):
    scoring(lambda key: score(key.settings[-1][1]))
    found = json.loads(dsgd_command(*TUNE, *words.split(), "--widen", "2", "--json")[1])
    (row,) = found["table"]
    assert ([one["value"] for one in row["scores"]], row["best"]) == (tried, best)
    assert [warning in one for one in found["warnings"]] == [True] * bool(warning)


def test_python_tunes_an_integer_up_to_what_the_data_allow(scoring):
    scoring(lambda key: key["batch_size"])
    with pytest.warns(UserWarning, match="batch_size: the value 1024 .* cannot grow"):
        tuned = dsgd.tune(dsgd.Run, search="batch_size", batch_size=[256, 512], lr=[0.3], validation=0.1)
    assert [*tuned.values()] == [dsgd.Run(batch_size=1024, lr=0.3)]


@pytest.mark.slow
def test_unsupported_and_diverging_arms_do_not_hide_the_others(dsgd_command, scoring):
    scoring(lambda key: None if key["algorithm"] == "choco" else 0.5)
    words = ["algorithm=dsgd,choco", "links=reliable,lossy", "lr=0.1,0.2", "--widen=0", "--skip-unsupported"]
    status, out, err = dsgd_command(*TUNE, *words)
    assert (status, out.count("unsupported"), out.count("dsgd run ")) == (1, 1, 2)
    assert "for algorithm=choco links=reliable; begin with lower" in err


@pytest.mark.parametrize(
    ("words", "start"),
    [
        ("seed=0,1", "got nothing to tune"),
        ("n=4,8 batch_size=4,8", "--search"),
        ("lr=1,2 --search n", "--search"),
        ("lr=1,2 --validation 0", "--validation"),
        ("lr=1,2 --confirm-on seed=0", "--confirm-on"),
        ("snapshot_every=1,2", "snapshot_every"),
    ],
)
def test_wrong_usage_writes_nothing(dsgd_command, words, start):
    status, _, err = dsgd_command(*TUNE, *words.split())
    assert (status, err.startswith(start), Path("out").exists()) == (2, True, False)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_an_interrupted_tuning_continues_and_its_commands_fill_one_sweep(dsgd_command, monkeypatch):
    words = [
        *TUNE,
        "algorithm=dsgd,diging",
        "lr=0.5,1",
        "seed=0,1",
        "--widen=1",
        "--minimize=validation_loss_mean_model",
    ]
    with monkeypatch.context() as patch:
        patch.setattr(Remaining, "took", lambda *_: (patch.undo(), signal.raise_signal(signal.SIGINT)))
        status, _, err = dsgd_command(*words)
    done = {run.path: run.contents.summary for run in read_store(Path("out/tuning")).runs if run.state == "finished"}
    assert (status, 0 < len(done) < 8) == (130, True)
    (listed,) = json.loads(dsgd_command("runs", ".", "--json")[1])
    again = err.partition("to continue: ")[2].strip()
    assert (listed["kind"], listed["status"], listed["next"]) == ("tuning", "unfinished", [again])
    table = json.loads(dsgd_command("resume", "out", "--json")[1])["table"]
    assert done.items() <= {run.path: run.contents.summary for run in read_store(Path("out/tuning")).runs}.items()
    whole = json.loads(dsgd_command(*words, "--out=whole", "--json")[1])["table"]
    assert [row["scores"] for row in table] == [row["scores"] for row in whole]

    assert [dsgd_command(*shlex.split(row["command"])[1:])[0] for row in table] == [0, 0]
    assert json.loads(dsgd_command("show", "out", "--json")[1])["next"] == [row["command"] for row in table]
    store = read_store(Path("out"))
    trained = [(run.entry.config["task"]["name"], run.entry.config["learning_rate"]["lr"]) for run in store.runs]
    assert (trained, store.warnings) == ([("digits", row["best"]) for row in table for _ in range(2)], [])
    # Another rate for a seed of the tuned runs is one more arm. With a new seed, it may have been meant to add to one.
    assert dsgd_command("run", *TUNE[1:], "lr=0.01", "seed=2")[0] == 0
    assert read_store(Path("out")).warnings == []
    assert dsgd_command("run", *TUNE[1:], "lr=0.02", "seed=9")[0] == 0
    assert "also differ in" in read_store(Path("out")).warnings[0]


@pytest.mark.slow
def test_a_dry_run_lists_the_runs_and_writes_nothing(dsgd_command):
    status, out, _ = dsgd_command(*TUNE, "lr=0.1,0.2", "--dry-run")
    assert (status, out.split(), Path("out").exists()) == (0, ["lr=0.1", "lr=0.2"], False)


@pytest.mark.slow
def test_validation_scores_are_not_shown_as_test_scores(dsgd_command, monkeypatch):
    monkeypatch.setattr("dsgd.recording.display.progress.SECONDS_BETWEEN_LINES", 0)
    monkeypatch.setattr("dsgd.recording.display.progress.SECONDS_BETWEEN_LOOKS", 0)
    progress = dsgd_command(*TUNE, "lr=0.1,0.2", "--widen=0")[2]
    run = str(next(Path("out/tuning/runs").iterdir()))
    for text in (progress, dsgd_command("runs", "out")[1], dsgd_command("show", run)[1].replace("_", " ")):
        assert ("validation accuracy" in text, "test accuracy" in text) == (True, False)
    with pytest.warns(UserWarning, match="validation scores"):
        dsgd_command("table", "out/tuning")
    for reader in ("table", "report"):
        assert dsgd_command(reader, "out")[2].endswith("dsgd show out\n")

    # The name of a folder alone does not make a tuning.
    dsgd.sweep({"n": 3, "steps": 1}, "mine/tuning")
    assert "test accuracy" in dsgd_command("runs", "mine")[1]


@pytest.mark.slow
def test_a_tuning_from_python_names_its_call(dsgd_command):
    with pytest.warns(UserWarning, match="at an end"):
        dsgd.tune(dsgd.Run, lr=[0.1, 0.2], n=[3], steps=[2], validation=0.1, widen=0, out="out")
    assert "dsgd.tune(..., out='out')" in dsgd_command("show", "out")[1]
    assert "dsgd.tune(..., out='out')" in dsgd_command("resume", "out")[2]


CODE = """
import torch

def net():
    return torch.nn.Linear(4, 2)

def load():
    x = torch.randn(80, 4, generator=torch.Generator().manual_seed(0))
    y = (x[:, 0] > 0).long()
    return torch.utils.data.TensorDataset(x, y), torch.utils.data.TensorDataset(x, 1 - y)
"""


@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize(
    "backend",
    [
        pytest.param("local", marks=pytest.mark.slow),
        pytest.param("ray", marks=[pytest.mark.cluster, pytest.mark.thorough]),
    ],
)
def test_custom_code_is_tuned_without_its_test_set(dsgd_command, backend):
    Path("mine.py").write_text(CODE)
    code = "--model mine.py:net --data mine.py:load"
    words = f"tune n=3 steps=10 batch_size=8 lr=0.0001,0.5 backend={backend} --widen 0 --validation 20 --json {code}"
    with local_cluster(2) if backend == "ray" else nullcontext():
        (row,) = json.loads(dsgd_command(*words.split())[1])["table"]
    # The test labels are flipped, so the test set would choose the rate that learns nothing.
    assert (row["best"], code in row["command"]) == (0.5, True)


@pytest.mark.slow
def test_resume_runs_no_file_that_only_the_tuning_names(dsgd_command):
    dsgd_command(*TUNE, "lr=0.1,0.2", "--widen=0")
    Path("theirs.py").write_text("open('ran', 'w').close()")
    (file,) = Path("out/tuning").rglob("request.json")
    file.with_name("job.json").unlink()
    file.write_text(file.read_text().replace("model=linear", "--model theirs.py:net"))
    status, _, err = dsgd_command("resume", "out")
    assert (status, "if you trust that code" in err, Path("ran").exists()) == (2, True, False)


@pytest.mark.slow
@pytest.mark.parametrize(("words", "final"), [("", "1"), ("seed=0", "1"), ("seed=3,1 --confirm-on seed=4", "5,6")])
def test_the_final_commands_have_new_seeds(dsgd_command, scoring, words, final):
    scoring(lambda key: 0.5)
    (row,) = json.loads(dsgd_command(*TUNE, "lr=1,2", *words.split(), "--json")[1])["table"]
    assert [word for word in row["command"].split() if "seed" in word] == [f"seed={final}"]
