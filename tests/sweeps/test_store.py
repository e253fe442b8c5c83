"""Python and the command line fill one store, in which each run counts once."""

import json
import re
import shutil
import subprocess
import sys
import warnings
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from torch import nn

import dsgd
from dsgd.study import Results
from dsgd.study.runner import StudyError
from tests.helpers.forks import Command
from tests.helpers.sweeps import LOSS, TINY, WORDS, Signals, Steps, current, resumed_at, seeded, states


def model(width):
    return lambda shape, classes: nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, classes))


def test_one_function_creates_all_run_folders():
    sources = Path(dsgd.__file__).parent.rglob("*.py")
    assert [file.name for file in sources for _ in re.findall(rb"RunFolder\.create", file.read_bytes())] == [
        "recorded.py"
    ]


@pytest.mark.slow
@pytest.mark.parametrize("indexed", [True, False], ids=["this release", "without an index"])
def test_python_finds_the_runs_of_the_command_line(dsgd_command, indexed):
    assert dsgd_command("run", *WORDS, "steps=2", "seed=0,1", "--out", "out")[0] == 0
    if not indexed:
        shutil.rmtree("out/run_index")
    found = dsgd.sweep(seeded(range(3), steps=2), "out", observers=[steps := Steps()])
    assert steps == [1, 2]
    assert dsgd.load_runs("out") == found
    assert found.result(seed=0).kernels


@pytest.mark.slow
def test_a_mended_model_replaces_its_runs_unless_the_keys_tell_them_apart():
    for width in (1, 8):
        found = dsgd.sweep(seeded(model=model(width), steps=1), "out")
        dsgd.sweep(dsgd.grid(lambda width: dsgd.Run(**TINY | {"model": model(width)}, steps=1), width=[width]), "both")
    assert states("both") == ["finished"] * 2
    with warnings.catch_warnings(action="error"):
        assert dsgd.load_runs("out").final(LOSS).mean == found.final(LOSS).mean
    shutil.rmtree("out/run_index")
    with pytest.warns(UserWarning, match="no record of which replaces"):
        assert dsgd.load_runs("out").final(LOSS).mean == found.final(LOSS).mean


@pytest.mark.slow
def test_a_log_that_has_lost_its_end_is_named_and_trained_again():
    found = dsgd.sweep(seeded(), "out")
    log = current("out")[0].path / "metrics.jsonl"
    log.write_bytes(log.read_bytes()[: log.stat().st_size // 2])
    with pytest.warns(UserWarning, match=f"1 damaged .{log}"):
        assert len(dsgd.load_runs("out")) == 1
    with pytest.raises(ValueError, match="got a log that ends at step"):
        dsgd.load(log.parent)
    assert dsgd.sweep(seeded(), "out") == found


@pytest.mark.slow
def test_a_diverged_run_raises_by_default_and_is_not_trained_again():
    runs = seeded([0]) | seeded([1], lr=1e38, model="mlp")
    with pytest.raises(StudyError, match="accepts_divergence=True"):
        dsgd.sweep(runs, "out")
    found = dsgd.sweep(runs, "out", accepts_divergence=True, observers=[steps := Steps()])
    assert (states("out"), steps) == (["finished", "diverged"], [])
    assert found.final_or(None, LOSS).mean == found.final(LOSS, seed=0).mean


@pytest.mark.slow
def test_unsupported_combinations_are_skipped_on_request(dsgd_command):
    words = ["run", *WORDS, "steps=1", "algorithm=consensus,choco", "links=reliable,lossy", "--out", "out"]
    assert "--skip-unsupported" in dsgd_command(*words)[2]
    status, out, _ = dsgd_command(*words, "--skip-unsupported")
    assert (status, "unsupported" in out, states("out")) == (0, True, [*["finished"] * 3, "unsupported"])


@pytest.mark.slow
def test_resume_continues_a_program_s_sweep_and_gives_it_more_steps(dsgd_command):
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep(seeded(twins=["centralized"]), "out", observers=[Signals(3)])
    assert dsgd_command("resume", "out")[0] == 0
    assert dsgd_command("resume", "out", "steps=12")[0] == 0
    assert resumed_at("out") == [[3, 10], [10]]
    for words, said in {
        "out steps=5": "at least 12",
        f"{current('out')[0].path} steps=20 --strict": "one of many",
    }.items():
        status, _, err = dsgd_command("resume", *words.split())
        assert (status, said in err) == (2, True)


@pytest.mark.parametrize("command", ["dsgd study own.py", "dsgd study ./own", "dsgd study stable_sam --plugin=own.py"])
def test_resume_runs_no_code_that_only_the_folder_names(dsgd_command, command):
    Path("out/runs").mkdir(parents=True)
    Path("out/study.json").write_text(json.dumps({"study": "own", "command": command}))
    Path("own.py").write_text("open('ran', 'w').close()")
    status, _, err = dsgd_command("resume", "out")
    assert (status, "if you trust that code" in err, Path("ran").exists()) == (2, True, False)


@pytest.mark.slow
def test_a_longer_sweep_finds_the_default_folder_of_the_shorter_one(dsgd_command):
    for epochs in (1, 2):
        assert dsgd_command("run", *WORDS, f"epochs={epochs}", "seed=0,1")[0] == 0
    assert resumed_at(*Path("runs").iterdir()) == [[6], [6]]


@pytest.mark.slow
def test_two_jobs_fill_one_folder_but_never_train_one_run(dsgd_command):
    words = ["run", *WORDS, "steps=6", "topology.graph=ring,complete", "--out", "out"]
    with Command(*words, "seed=0", hold=("dsgd.recording.recorded:Recorder.stepped", 5)) as first:
        first.held()
        assert dsgd_command(*words, "seed=1")[0] == 0
        assert states("out") == ["running", "running", "finished", "finished"]
        for refused in ([*words, "seed=0,2"], ["resume", "out"], ["resume", str(current("out")[0].path)]):
            status, _, err = dsgd_command(*refused)
            assert (status, f"in use by process {first.pid}" in err) == (2, True)
        first.release()
        assert first.status() == 0, first.err
    assert states("out") == ["finished"] * 4
    assert len(Path("out/runs.csv").read_text().splitlines()) == 1 + 4


@pytest.mark.slow
def test_other_metrics_replace_runs_and_another_model_for_one_seed_warns(dsgd_command):
    for every in (1, 2):
        assert dsgd_command("run", *WORDS, "steps=2", f"measure_every={every}", "seed=0,1", "--out", "out")[0] == 0
    assert states("out") == ["replaced"] * 2 + ["finished"] * 2
    for seed in (0, 1):
        dsgd.sweep(seeded([seed], model=model(1 + seed), steps=1), "mixed")
    with pytest.warns(UserWarning, match="also differ in model"):
        dsgd.load_runs("mixed")


def test_a_mean_says_that_it_lacks_a_loss_which_has_overflowed():
    found = Results(dsgd.grid(lambda seed: [{"step": 1, LOSS: seed or None}], seed=[0, 1]))
    with pytest.warns(UserWarning, match="left out 1 of 2 runs"):
        assert found.final(LOSS).mean == 1


@pytest.mark.slow
@pytest.mark.parametrize("lines", [0, 12])
def test_a_run_with_a_cut_configuration_is_trained_again(lines):
    dsgd.sweep(runs := seeded([0], steps=1), "out")
    whole = (file := current("out")[0].path / "config.yaml").read_text()
    file.write_text("\n".join(whole.splitlines()[:lines]))
    assert states("out") == ["damaged"]
    dsgd.sweep(runs, "out")
    assert file.read_text() == whole
    file.with_name("env.json").write_text('{"format": 99}')
    with pytest.raises(ValueError, match="got format 99"):
        dsgd.sweep(runs, "out")


@pytest.mark.slow
def test_an_interrupted_resume_has_given_more_steps_to_the_runs_of_all_jobs(dsgd_command):
    for seed in (0, 1):
        dsgd.sweep(seeded([seed], steps=1), "out")
    with patch("dsgd.recording.recorded.Recorder.stepped", side_effect=KeyboardInterrupt):
        assert "0 of 2 runs are finished" in dsgd_command("resume", "out", "steps=3")[2]
    with pytest.raises(dsgd.ConfigError, match=r"got no finished run; .*It has .*2 replaced"):
        dsgd.load_runs("out")
    assert dsgd_command("resume", "out")[0] == 0
    assert [run.contents.summary["steps"] for run in current("out")] == [3, 3]


def test_a_run_that_the_system_cannot_read_is_not_trained_again():
    dsgd.sweep(runs := seeded([0], steps=1), "out")
    with (
        patch("dsgd.sweeps.results.run_store.read_history", side_effect=OSError(5, "I/O")),
        pytest.raises(ValueError, match="I/O"),
    ):
        dsgd.sweep(runs, "out")


def test_equal_runs_cannot_have_different_stopping_callbacks():
    runs = dsgd.grid(lambda limit: dsgd.Run(**TINY), limit=[4, 8])
    with pytest.raises(ValueError, match="other stopping callbacks"):
        dsgd.sweep(runs, "out", observers=lambda key: [Mock(stop_training=lambda row: row["step"] == key["limit"])])


def test_the_progress_names_the_current_run_and_its_latest_loss(monkeypatch, capsys):
    for pause in ("SECONDS_BETWEEN_LINES", "SECONDS_BETWEEN_LOOKS"):
        monkeypatch.setattr(f"dsgd.recording.display.progress.{pause}", 0)
    (rows,) = dsgd.sweep(seeded([7], steps=6), "out", progress=True).values()
    assert re.search(f"seed=7 .*train loss {rows[1][LOSS]:.4g}", capsys.readouterr().err)


SCRIPT = """
from dataclasses import dataclass
import dsgd
from torch import nn

def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes), nn.{activation}())

@dataclass(frozen=True)
class Falling:
    def at(self, step, steps):
        return {rate} / (1 + step)

make = lambda seed: dsgd.Run(model=net, learning_rate={schedule}, n=2, steps={steps}, seed=seed)
dsgd.sweep(dsgd.grid(make, seed=range({seeds})), "out")
"""


@pytest.mark.slow
@pytest.mark.thorough
def test_an_edit_of_the_script_trains_again_only_if_it_changes_the_runs():
    settings = {"activation": "Tanh", "schedule": 0.1, "rate": 0.1, "steps": 2, "seeds": 1}
    edits = [({}, 1, []), ({"seeds": 2}, 2, []), ({"steps": 3}, 4, [2]), ({"activation": "ReLU"}, 6, [])]
    for edit, runs, resumed in [*edits, ({"schedule": "Falling()"}, 8, []), ({"rate": 0.2}, 10, [])]:
        settings |= edit
        Path("script.py").write_text(SCRIPT.format(**settings))
        subprocess.run([sys.executable, "script.py"], check=True)
        schedules = {0.1, settings["schedule"]}  # another schedule adds runs; an edit of its code replaces them
        assert (len(states("out")), resumed_at("out")) == (runs, [resumed] * settings["seeds"] * len(schedules))
