"""A run on shared storage outlives its driver's disk, and bad storage never costs the last complete checkpoint."""

import json
import shlex
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends.supervisor import BackendError
from dsgd.errors import ConfigError
from dsgd.recording.recorded import Recorder
from dsgd.storage.mirror import Superseded, mirrored
from dsgd.storage.run_folder import read_events, read_history, read_summary
from dsgd.storage.shared import Storage, StorageError
from tests.helpers.commands import SMALL
from tests.helpers.fleets import CPU, Forked, Kept, Seen, close
from tests.helpers.rows import near
from tests.helpers.stored import RICH, Stop, on_workers

SAMPLE = Path(__file__).parents[1] / "storage" / "format_2"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def interrupted(small, tmp_path_factory):
    """A run, its undisturbed result, and its storage after four workers have saved steps 6 and 12."""
    run, folder = small(n=5, **RICH), tmp_path_factory.mktemp("interrupted")
    how = {"out": folder / "run", "storage": folder / "shared", "checkpoint_every": 6, "observers": [Stop(15)]}
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, backend=on_workers(Forked(), 4), **how)
    assert not [*folder.glob("run/checkpoints/*/*.safetensors")]
    return run, CPU.train(run), folder / "shared"


@pytest.fixture
def resume(interrupted):
    """Continues that run from a copy of its storage, checks the result, and returns the step that it began with."""
    run, expected, shared = interrupted
    shutil.copytree(shared, "shared")

    def resumed(out="new", storage="shared", **how):
        close(found := dsgd.train(run, out=out, storage=storage, resume=True, device="cpu", **how), expected)
        torch.testing.assert_close(found.best_params, expected.best_params)
        return read_summary(out)["resumed_at"]

    return resumed


def shards(step):
    return sorted(Path("shared").glob(f"checkpoints/ckpt-{step:06d}/shard-*"))


def at_row(step, action):
    return [SimpleNamespace(measured=lambda row: row["step"] == step and action())]


@pytest.mark.parametrize("count", [0, 1, 3])
@pytest.mark.slow
def test_any_number_of_workers_resumes_without_the_drivers_folder(resume, fleet, count):
    assert len(shards(12)) == 4 + 1
    assert resume(backend=on_workers(fleet, count) if count else None, checkpoint_every=2) == 12
    close(dsgd.load("shared"), dsgd.load("new"), 0)
    assert sorted(path.name[-2:] for path in Path("shared/checkpoints").iterdir()) == ["14", "16", "18", "20"]


@pytest.mark.slow
def test_a_marker_that_an_editor_has_saved_is_read(resume):
    (marker := Path("shared/storage.json")).write_text(marker.read_text(), "utf-8-sig", newline="\r\n")
    assert resume() == 12


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("seed=0,1", "--workers=1")], ids=["run", "sweep"])
def test_the_advice_after_an_interruption_works_without_the_folder(dsgd_command, monkeypatch, words):
    with monkeypatch.context() as patch:
        patch.setattr(Recorder, "measured", lambda _, row: Stop(4).measured(row))
        err = dsgd_command("run", *SMALL, *words, "checkpoint_every=2", "--out", "a", "--storage", "my share")[2]
    shutil.rmtree("a")
    assert "holds no run" in dsgd_command("resume", "a", "--storage", "typo")[2]
    assert dsgd_command(*shlex.split(err.rpartition(": dsgd ")[2]))[0] == 0
    assert min(read_summary(file.parent)["resumed_at"] for file in Path("a").rglob("summary.json")) >= 2


@pytest.mark.slow
def test_no_run_trains_in_the_storage_itself(resume):
    with pytest.raises(ConfigError, match=r"storage='shared' and resume=True.*dsgd resume NEW_FOLDER --storage shared"):
        resume(out="shared", storage=None)


@pytest.mark.slow
def test_a_refused_command_does_not_end_the_running_one(resume, small):
    def mistake():
        with pytest.raises(ConfigError, match="holds another run"):
            dsgd.train(small(), out="second", storage="shared", resume=True)

    resume(observers=at_row(15, mistake), checkpoint_every=2)
    assert resume("second") == 12  # it fetches the finished run over its stale files


@pytest.mark.slow
def test_of_two_commands_that_found_an_empty_address_the_later_is_refused(small):
    with pytest.raises(Superseded, match="has begun to use"), mirrored(Path("late"), "shared", "run"):
        dsgd.train(small(), out="early", storage="shared")
    close(dsgd.load("shared"), dsgd.load("early"), 0)


@pytest.mark.slow
def test_no_run_inherits_the_files_of_a_killed_first_upload(resume, small):
    Path("shared/storage.json").write_text('{"format": 2, "owner": ""}')
    with pytest.raises(ConfigError, match="holds other files"):
        resume()
    for file in Path("shared").rglob("*.safetensors"):
        file.unlink()
    dsgd.train(small(), out="other", storage="shared", final_state_mb=0)
    assert not Path("shared/checkpoints").exists()


def test_only_the_output_folder_is_uploaded(small):
    Path(".storage").mkdir()
    Path(".env").touch()
    dsgd.train(small(), out="runs/a", storage="shared")
    assert Path("shared/config.yaml").exists()
    assert not [*Path("shared").rglob(".env")]


@pytest.mark.slow
def test_a_tuning_and_its_sweep_share_their_storage(small):
    for out in ("first", "second"):
        how = {"out": out, "storage": "shared"}
        make = partial(small, steps=2, metrics=["accuracy"])
        dsgd.sweep(dsgd.tune(make, lr=[0.1, 0.2, 0.4], validation=16, widen=0, seed=[0], **how), **how)
    first, second = (sorted(map(Path.read_text, Path(out).rglob("events.jsonl"))) for out in ("first", "second"))
    assert (len(first), first) == (4, second)


@pytest.mark.slow
def test_the_frozen_sample_of_format_2_resumes(dsgd_command):
    shutil.copytree(SAMPLE / "storage", "shared")
    assert dsgd_command("resume", "new", "backend=local", "--storage", "shared")[0] == 0
    assert read_summary("new")["resumed_at"] == 12
    whole = map(json.loads, (SAMPLE / "uninterrupted.jsonl").read_text().splitlines())
    for then, now in zip(whole, read_history("new"), strict=True):
        assert {name: now[name] for name in then} == near(then, rel=1e-6, abs=1e-12)


DAMAGES = {
    "is missing": Path.unlink,
    "bytes of": lambda file: file.write_bytes(file.read_bytes()[:-8]),
    "has other bytes": lambda file: file.write_bytes(file.read_bytes()[:-8] + b"damaged!"),
}


@pytest.mark.slow
@pytest.mark.parametrize("said", DAMAGES)
def test_a_bad_shard_is_named_and_the_checkpoint_before_it_is_taken(resume, capsys, said):
    DAMAGES[said](shard := shards(12)[2])
    assert resume() == 6
    (warning,) = capsys.readouterr().err.splitlines()
    assert all(part in warning for part in (shard.name, said, "ckpt-000006 is taken instead"))


@pytest.mark.slow
def test_shards_without_a_manifest_are_no_checkpoint_and_are_removed(resume, capsys):
    shards(12)[0].with_name("MANIFEST.json").unlink()
    assert (resume(), capsys.readouterr().err, shards(12)) == (6, "", [])


@pytest.mark.slow
def test_a_shard_that_cannot_be_read_now_does_not_count_as_damaged(resume):
    aside = (shard := shards(12)[0]).rename("aside")
    shard.mkdir()
    with pytest.raises(StorageError, match=f"{shard.name} could not be read"):
        resume()
    shard.rmdir()
    aside.rename(shard)
    assert resume() == 12


@pytest.mark.parametrize("failing", ["metrics.jsonl", "state.json", "MANIFEST.json"])
@pytest.mark.slow
def test_the_stored_checkpoint_stays_while_no_newer_one_is_committed(resume, fleet, monkeypatch, capsys, failing):
    def write(self, name, *others, real=Storage.write):
        if name.endswith(failing) and shards(13):
            raise StorageError("it is full")
        real(self, name, *others)

    with monkeypatch.context() as patch:
        patch.setattr(Storage, "write", write)
        with pytest.raises(StorageError, match="it is full; the results are in new"):
            resume(backend=on_workers(fleet, 2), checkpoint_every=1)
    assert "warning: it is full" in capsys.readouterr().err
    # The log does not change before step 15.
    assert resume("newer") == (14 if failing == "metrics.jsonl" else 12)


@pytest.mark.slow
def test_a_worker_that_cannot_write_its_shard_costs_that_checkpoint_alone(resume, fleet, capsys):
    def ask(method, *given):
        if method == "upload" and "ckpt-000018" in given[2]:
            given = (*given[:2], "config.yaml/shard")
        return fleet.kept[1].ask(method, *given)

    workers = Kept([fleet.kept[0], SimpleNamespace(host="127.0.0.1", ask=ask)])
    Storage(str(Path("shared").absolute())).write("checkpoints/ckpt-000013/shard-killed-0000.safetensors", [b""])
    left = []
    observers = at_row(20, lambda: left.append(shards(13) + shards(18)))
    resume(backend=on_workers(workers, 2), checkpoint_every=6, observers=observers)
    assert left == [[]]
    assert "the newest is of step 12, and the run goes on" in capsys.readouterr().err


@pytest.mark.slow
def test_a_node_without_the_mount_is_named_before_the_first_step(small, fleet, tmp_path):
    def ask(method, *given):
        return fleet.kept[1].ask(method, *([str(tmp_path / "unmounted")] if method == "open_storage" else given))

    backend, seen = on_workers(Kept([fleet.kept[0], SimpleNamespace(host="far", ask=ask)]), 2), Seen()
    with pytest.raises(BackendError, match=r"^storage: for worker 1 on cluster node 1, .*unmounted could not be read"):
        dsgd.train(small(), backend=backend, out="run", storage="shared", observers=[seen])
    assert (seen.steps, seen.rows) == ([0], [])


@pytest.mark.slow
def test_a_driver_that_was_replaced_stops_writing(resume):
    def take_over():
        with mirrored(Path("second"), "shared"):
            pass

    with pytest.raises(Superseded, match="another command continues"):
        resume(observers=at_row(15, take_over), checkpoint_every=2)
    with pytest.raises(ConfigError, match=r"^storage: .*last written from another folder"):
        resume()
    assert resume("second", storage=None) == 14


@pytest.mark.slow
def test_deleting_the_folder_of_a_live_driver_deletes_nothing_in_the_storage(resume):
    with pytest.raises(RuntimeError, match="new could not be written"):
        resume(observers=at_row(15, lambda: shutil.rmtree("new")), checkpoint_every=2)
    assert resume("second") == 14


@pytest.mark.slow
def test_a_folder_that_is_copied_or_cut_off_from_its_storage_does_not_start_again(resume):
    with mirrored(Path("new"), "shared"):
        pass
    with pytest.raises(ConfigError, match=r"^storage: .*has no copy of"):
        resume(storage="elsewhere")
    shutil.copytree("new", "copy")
    with pytest.raises(ConfigError, match=r"^storage: .*moved or copied"):
        resume("copy", storage=None)
    shutil.rmtree("copy/.storage")
    with pytest.raises(StorageError, match="has its tensors on shared storage"):
        resume("copy", storage=None)
    assert resume(storage=None) == 12


@pytest.mark.slow
@pytest.mark.parametrize("command", [("run",), ("run", "seed=0,1"), ("equivalence",)])
def test_another_command_leaves_stored_results_alone(resume, dsgd_command, command):
    before = {path: path.read_bytes() for path in Path("shared").rglob("*.*")}
    status, _, err = dsgd_command(*command, *SMALL, "--storage", "shared", "--out", "other")
    assert (status, "--storage: " in err, "holds results already" in err) == (2, True, True)
    assert before == {path: path.read_bytes() for path in Path("shared").rglob("*.*")}
    assert not Path("other").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("storage", "said"),
    [
        ("s3://key:hun/ter2@bucket/a", "credentials in the environment"),
        ("s3://bucket/a?token=hunter2", "credentials in the environment"),
        ("key:hunter2@bucket/a", "credentials in the environment"),
        ("zip::s3://bucket/a", "a chain"),
        ("s3:/bucket/a", "expected a path, or"),
        ("", "expected a path, or"),
        ("nosuch://a", "cannot be opened"),
        ("mine", "holds other files"),
        ("mine/notes/a", "could not be"),
        ("unmounted/a", "parent folder does not exist"),
        ("run/inside", "nor lies in it"),
    ],
)
def test_bad_storage_is_refused_before_anything_is_written(dsgd_command, storage, said):
    Path("mine").mkdir()
    Path("mine/notes").touch()
    status, _, err = dsgd_command("run", *SMALL, "--storage", storage, "--out", "run")
    assert (status, err.startswith("--storage: "), said in err, "ter2" in err) == (2, True, True, False), err
    assert sorted(map(str, Path().rglob("*"))) == ["mine", "mine/notes"]


def test_a_folder_that_is_refused_is_not_uploaded(small):
    Path("home").mkdir()
    Path("home/private").touch()
    with pytest.raises(ConfigError, match="not empty"):
        dsgd.train(small(), out="home", storage="shared")
    assert [*Path().glob("*/*")] == [Path("home/private")]


@pytest.mark.parametrize("out", [".", ".."])
def test_a_sweep_does_not_upload_the_working_directory(small, tmp_path, monkeypatch, out):
    Path("project/scripts").mkdir(parents=True)
    monkeypatch.chdir("project/scripts")
    Path(".env").touch()
    with pytest.raises(ConfigError, match=r"^out: .* a folder for results alone"):
        dsgd.sweep(small(), seed=[0, 1], out=out, storage=tmp_path / "shared")
    assert not (tmp_path / "shared").exists()


def test_an_address_as_out_is_refused_with_the_name_of_the_setting(dsgd_command, small):
    for words in (("run", *SMALL), ("equivalence", *SMALL), ("study", "equivalence"), ("report", "a"), ("bench",)):
        status, _, err = dsgd_command(*words, "--out", "s3://bucket/run")
        assert (status, err.startswith("--out: "), "--storage" in err) == (2, True, True)
    for call, run in ((dsgd.train, small()), (dsgd.sweep, [small()]), (dsgd.equivalence, small())):
        with pytest.raises(ConfigError, match=r"^out: .*storage="):
            call(run, out="s3://bucket/run")
    assert not [*Path().iterdir()]


@pytest.mark.slow
def test_a_longer_run_takes_its_shards_into_the_finished_runs_place(small, fleet):
    run, backend = small(measure_every=5), on_workers(fleet, 2)
    for steps in (10, 20, 30):
        found = dsgd.train(run, steps=steps, out=str(steps), backend=backend, storage="shared", resume=True)
    assert read_summary("30")["resumed_at"] == 20
    assert sorted(Path("shared").rglob("shard-*")) == shards(30) != []
    close(found, CPU.train(found.run))


@pytest.mark.slow
def test_a_sweep_gets_more_seeds_and_steps_from_its_storage_alone(small, fleet):
    runs, backend = [small(seed=seed, steps=10, measure_every=5) for seed in range(2)], on_workers(fleet, 2)
    dsgd.sweep(runs[:1], "first", backend=backend, storage="shared")
    shutil.rmtree("first")
    dsgd.sweep([replace(run, steps=20) for run in runs], "second", backend=backend, storage="shared")
    longer = [path for path in Path("shared").glob("runs/*") if read_summary(path)["steps"] == 20]
    assert {read_summary(path).get("resumed_at") for path in longer} == {None, 10}
    for found in map(dsgd.load, longer):
        close(found, CPU.train(found.run))


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ("run", *SMALL, "seed=0,1"),
        ("equivalence", *SMALL, "--seeds=2", "--points=2", "--examples=16", "--lr-factors=none"),
        pytest.param(("study", "equivalence", "--preset=smoke"), marks=pytest.mark.thorough),
    ],
    ids=lambda words: words[0],
)
@pytest.mark.usefixtures("undrawn")
def test_a_command_and_its_resume_reuse_the_stored_runs(dsgd_command, words):
    def events(folder):
        return {path.name: read_events(path) for path in Path(folder).glob("runs/*")}

    for given in ([*words, "--workers=1", "--out", "a"], [*words, "--out", "b"], ["resume", "c"]):
        status, _, err = dsgd_command(*given, "--storage", "shared")
        assert status == 0, err
    assert events("a") == events("b") == events("c") == events("shared") != {}
