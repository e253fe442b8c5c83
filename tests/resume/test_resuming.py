"""`dsgd resume` goes on where a run stopped, puts right what a crash left, and refuses what is another run."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

import dsgd
from dsgd.provenance.fingerprint import origin
from dsgd.recording.checkpoints import generations, step_of
from dsgd.recording.stored import comparison, migrations
from dsgd.storage.locks import LOCK, locked
from dsgd.storage.run_folder import read_events, read_summary
from dsgd.training.run import Run
from tests.helpers.interrupted import SMALL, assert_same_run, events_of
from topologies import Static, Topology


@pytest.mark.slow
@pytest.mark.events
def test_a_run_that_is_signalled_stops_after_its_step_and_resumes(dsgd_command, signalled, small_whole):
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    signalled(13)
    status, out, err = dsgd_command("run", *SMALL, "--out", "a run", "--json")
    assert (status, json.loads(out)["status"], json.loads(out)["steps"]) == (143, "interrupted", 13)
    assert err.splitlines()[-1] == "interrupted after 13 steps; to continue: dsgd resume 'a run'"
    assert not (Path("a run") / LOCK).exists()
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
    signalled(30, signal.SIGINT)
    status, out, err = dsgd_command("resume", "a run")
    assert status == 130
    assert re.search(r"^status +interrupted\n", out)
    assert "interrupted after 30 steps" in err
    signalled(99)
    status, out, err = dsgd_command("resume", "a run", "--json")
    summary, whole = json.loads(out), read_summary(small_whole)
    assert (status, summary["resumed_at"]) == (0, 30)
    assert summary.keys() == {*whole, "resumed_at"}
    assert {**summary, **dict.fromkeys(timed := ("seconds", "replica_steps_per_second", "run_dir", "resumed_at"))} == {
        **whole,
        **dict.fromkeys(timed),
    }
    assert_same_run(Path("a run"), small_whole)
    assert events_of(Path("a run")) == [
        ("started", None),
        ("interrupted", None),
        ("resumed", 13),
        ("interrupted", None),
        ("resumed", 30),
        ("finished", None),
    ]
    assert [step_of(path) for path in generations(Path("a run"))] == [24, 30, 32, 40]


@pytest.mark.slow
def test_a_finished_run_is_shown_again_and_left_as_it_is(dsgd_command):
    assert dsgd_command("run", *SMALL, "steps=8", "--out", "here")[0] == 0
    assert [step_of(path) for path in generations(Path("here"))] == [8]  # its final state
    before = {path: path.stat().st_mtime_ns for path in Path("here").rglob("*")}
    status, out, err = dsgd_command("resume", "here", "--json")
    assert (status, err) == (0, "here is finished; nothing is left to do\n")
    assert json.loads(out) == read_summary("here")
    _, out, err = dsgd_command("resume", "here", "network=wan")
    assert out.startswith("status ")
    assert "keeps its network; dsgd clock" in err
    assert {path: path.stat().st_mtime_ns for path in Path("here").rglob("*")} == before


@pytest.fixture
def stopped(dsgd_command, signalled, tmp_path_factory):
    """A run that was stopped after 13 of 40 steps. The first test trains it, and the others get copies."""
    original = tmp_path_factory.getbasetemp() / "stopped after 13"
    if original.exists():
        return shutil.copytree(original, Path("here"))
    signalled(13)
    assert dsgd_command("run", *SMALL, "--out", "here")[0] == 143
    signalled(99)
    shutil.copytree("here", original)
    return Path("here")


@pytest.mark.slow
def test_what_a_crash_left_is_put_right(dsgd_command, stopped, small_whole):
    """Rows and snapshots after the checkpoint, lines that were cut, temporary files; the user's own file stays."""
    dead = subprocess.Popen(["true"])
    dead.wait()
    with (stopped / "metrics.jsonl").open("a") as rows:
        rows.write('{"step": 15, "loss": 1}\n{"step": 1')
    with (stopped / "events.jsonl").open("a") as events:
        events.write('{"time": "2')
    (stopped / "snapshots" / "step-000014.safetensors").write_bytes(b"later")
    for left in (f"snapshots/.a.tmp-{dead.pid}", f".summary.json.tmp-{dead.pid}"):
        (stopped / left).touch()
    (stopped / "checkpoints" / f"ckpt-000014.tmp-{dead.pid}").mkdir()
    (stopped / "mine.txt").write_text("keep")
    (stopped / LOCK).write_text(f"{dead.pid}\n")
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(stopped, small_whole)
    assert (stopped / "mine.txt").read_text() == "keep"
    assert not list(stopped.rglob("*.tmp-*"))


@pytest.mark.slow
def test_without_a_checkpoint_a_run_starts_anew(dsgd_command, stopped, small_whole):
    shutil.rmtree(stopped / "checkpoints")
    status, out, err = dsgd_command("resume", "here", "--json")
    assert (status, json.loads(out)["resumed_at"]) == (0, 0)
    assert err.startswith("here has no complete checkpoint; the run starts again\n")
    assert_same_run(stopped, small_whole)


@pytest.mark.slow
def test_a_damaged_checkpoint_is_gone_back_from_or_with_strict_refused(dsgd_command, stopped, small_whole):
    newest = generations(stopped)[-1] / "replicas.safetensors"
    newest.write_bytes(newest.read_bytes()[:-1])
    status, out, err = dsgd_command("resume", "here", "--strict")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.startswith(f"{newest} has ")
    status, out, err = dsgd_command("resume", "here", "checkpoint_every=25", "--json")
    assert (status, json.loads(out)["resumed_at"]) == (0, 8)
    assert err.splitlines()[0].startswith(f"warning: {newest} has ")
    assert err.splitlines()[0].endswith("; ckpt-000008 is taken instead")
    assert_same_run(stopped, small_whole)
    assert [step_of(path) for path in generations(stopped)] == [8, 25, 40]  # what was damaged is gone


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["gone"], "gone is no folder; expected the folder of a run"),
        (["."], ". has no config.yaml; expected the folder of a run"),
        (
            ["here", "seed=3"],
            "seed=3: cannot change in a run that is continued; expected one of checkpoint_every, on_full_disk, backend",
        ),
        (["here", "backend.device=tpu"], "backend.device: got 'tpu'"),
        (["here", "checkpoint_every=no"], "checkpoint_every: got 'no'"),
    ],
    ids=" ".join,
)
def test_what_cannot_be_resumed_is_refused_in_a_line(dsgd_command, stopped, arguments, expected):
    before = {path: path.stat().st_mtime_ns for path in stopped.rglob("*")}
    status, out, err = dsgd_command("resume", *arguments)
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert expected in err
    assert {path: path.stat().st_mtime_ns for path in stopped.rglob("*")} == before


@pytest.mark.slow
def test_a_changed_configuration_is_refused_and_what_decides_no_number_is_not(dsgd_command, stopped):
    config = (stopped / "config.yaml").read_text()
    (stopped / "config.yaml").write_text(config.replace("seed: 0\nd", "seed: 1\nd"))
    status, _, err = dsgd_command("resume", "here")
    assert status == 2
    assert "here/checkpoints/ckpt-000013 has other settings than config.yaml" in err
    (stopped / "config.yaml").write_text(config)
    overrides = ["checkpoint_every=1", "on_full_disk=stop", "backend.device=auto", "backend=local"]
    assert dsgd_command("resume", "here", *overrides)[0] == 0
    assert [step_of(path) for path in generations(stopped)] == [37, 38, 39, 40]


@pytest.mark.slow
def test_changed_data_are_refused_and_another_version_unless_accepted(dsgd_command, stopped, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(migrations, "data_digest", lambda run: "0" * 64)
        status, out, err = dsgd_command("resume", "here")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert "the examples of digits have changed" in err
    monkeypatch.setattr(comparison, "torch_series", lambda: "9.9")
    status, out, err = dsgd_command("resume", "here", "--strict")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert "here/checkpoints/ckpt-000013" in err
    assert "--strict" in err
    assert dsgd_command("resume", "here")[0] == 0
    (resumed,) = (event for event in read_events("here") if event["event"] == "resumed")
    assert "here/checkpoints/ckpt-000013" in resumed["notes"][0]


@pytest.mark.slow
def test_a_run_goes_on_that_a_version_of_fewer_knobs_began(dsgd_command, signalled, monkeypatch, small_whole):
    """Twice: the checkpoints that the later version adds are of a run which that version describes otherwise."""

    def fewer(run):
        later = "pretraining loss early_stopping fusion lr_scaling max_staleness rounds local_epochs evaluation tokens"
        return {name: value for name, value in described(run).items() if name not in later.split()}

    described = Run.describe
    with monkeypatch.context() as older:
        older.setattr(Run, "describe", fewer)
        signalled(13)
        assert dsgd_command("run", *SMALL, "--out", "here")[0] == 143
    signalled(30)
    assert dsgd_command("resume", "here")[0] == 143
    monkeypatch.setattr(Run, "describe", lambda run: {**described(run), "added": 0})
    signalled(99)
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(Path("here"), small_whole)


def test_a_graph_file_that_changed_is_other_data(small, tmp_path):
    graph = tmp_path / "graph.edgelist"
    graph.write_text("0 1\n1 2\n2 3\n3 0\n")
    run = small(topology=Static(Topology(str(graph), 4)))
    before = origin(run)
    graph.write_text("0 1\n1 2\n2 3\n")
    assert {name for name, value in origin(run).items() if value != before[name]} == {"data"}


def test_a_folder_at_which_another_is_at_work_is_refused(dsgd_command, stopped, monkeypatch):
    monkeypatch.setattr("dsgd.storage.locks.LONGEST_LOOK", 0)
    said = f"is in use by process {os.getpid()}: wait until it ends, or stop it\n"
    with locked(stopped):
        assert dsgd_command("resume", "here") == (2, "", f"here {said}")
        assert dsgd_command("run", *SMALL, "--out", "here") == (2, "", f"--out: here {said}")
    with locked(Path("study")):
        arguments = ("study", "consensus_distance", "--preset", "smoke", "--out", "study")
        assert dsgd_command(*arguments) == (2, "", f"study {said}")


def test_a_row_without_its_step_is_refused_in_a_line(dsgd_command, stopped):
    with (stopped / "metrics.jsonl").open("a") as rows:
        rows.write('{"loss": 1}\n')
    status, out, err = dsgd_command("resume", "here")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert re.match(r"here/metrics.jsonl, line \d+, has no step that is a whole number$", err)


@pytest.mark.slow
def test_rows_whose_last_newline_was_trimmed_go_on_on_lines_of_their_own(dsgd_command, stopped, small_whole):
    for name in ("metrics.jsonl", "events.jsonl"):
        (stopped / name).write_text((stopped / name).read_text().removesuffix("\n"))
    assert dsgd_command("resume", "here")[0] == 0
    assert_same_run(stopped, small_whole)
    assert [name for name, _ in events_of(stopped)] == ["started", "interrupted", "resumed", "finished"]


@pytest.mark.slow
def test_a_run_with_a_summary_that_cannot_be_read_is_not_trained_over(dsgd_command, undrawn):
    assert dsgd_command("run", *SMALL, "steps=2", "twins=[]", "metrics=[]", "--out", "here")[0] == 0
    summary = Path("here/summary.json")
    summary.write_bytes(b"\xef\xbb\xbf" + summary.read_bytes())
    assert dsgd_command("resume", "here")[2] == "here is finished; nothing is left to do\n"
    for content in (b"[]", b"", '{"status": "ok"}'.encode("utf-16")):
        summary.write_bytes(content)
        before = {path: path.stat().st_mtime_ns for path in Path("here").rglob("*")}
        status, out, err = dsgd_command("resume", "here")
        assert (status, out, len(err.splitlines())) == (2, "", 1)
        remedy = "repair the file, or delete it to continue from the newest"
        assert re.match(rf"here/summary\.json.* is not .*; {remedy}", err)
        assert {path: path.stat().st_mtime_ns for path in Path("here").rglob("*")} == before
    assert (
        "Ended, with a damaged summary"
        in Path(json.loads(dsgd_command("report", "here", "--json")[1])["report"]).read_text()
    )


@pytest.mark.slow
@pytest.mark.parametrize("finished", [True, False])
def test_more_steps_go_on_from_the_newest_checkpoint(dsgd_command, signalled, small_whole, finished):
    """With a constant learning rate that is the longer run itself."""
    words = [*SMALL, "steps=32", "checkpoint_every=8"]
    if not finished:
        signalled(13)
    assert dsgd_command("run", *words, "--out", "a run")[0] == (0 if finished else 143)
    status, _, err = dsgd_command("resume", "a run", "steps=40")
    assert (status, "continues to step 40" in err) == (0, True)
    assert read_summary("a run")["steps"] == 40
    assert_same_run(Path("a run"), small_whole)
    assert [event for event, _ in events_of(Path("a run"))][-3:] == ["extended", "resumed", "finished"]
    assert "is finished; nothing is left" in dsgd_command("resume", "a run")[2]


@pytest.mark.slow
def test_fewer_steps_and_runs_without_a_checkpoint_are_refused(dsgd_command):
    assert dsgd_command("run", *SMALL, "steps=8", "final_state_mb=0", "--out", "here")[0] == 0
    assert "steps: got 6; expected at least 8" in dsgd_command("resume", "here", "steps=6")[2]
    status, _, err = dsgd_command("resume", "here", "steps=16")
    assert (status, "has no checkpoint to continue from" in err) == (2, True)
    assert dsgd_command("run", *SMALL, "steps=1", *shlex.split(err.rpartition("its weights: ")[2]))[0] == 0
    assert read_summary("here")["status"] == "ok"


@pytest.mark.slow
def test_a_program_goes_on_with_more_steps(small, tmp_path):
    run = small(steps=12)
    dsgd.train(run, out=tmp_path / "run", checkpoint_every=5)
    longer = dsgd.train(replace(run, steps=20), out=tmp_path / "run", resume=True)
    assert longer.history[-1] == dsgd.train(replace(run, steps=20)).history[-1]
    with pytest.raises(ValueError, match="another run"):
        dsgd.train(run, out=tmp_path / "run", resume=True)
