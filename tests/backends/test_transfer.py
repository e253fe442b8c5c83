"""Checkpoints and results travel in pieces, outside the heartbeat, while the workers train on."""

import errno
import json
import pickle
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.backends import groups, transfer
from dsgd.backends.supervisor import PlaceLost, supervise
from dsgd.ensemble.state import named_tensors
from dsgd.models import Mlp
from dsgd.recording.checkpoints import generations, step_of
from dsgd.storage.run_folder import read_ensemble, read_events, read_history
from tests.helpers.fleets import CPU, Forked, Keeping, Kept, Seen, close, in_processes, patient_terms
from tests.helpers.rows import near
from tests.helpers.stored import RICH, Stop, on_workers
from tests.helpers.waiting import DEADLINE, until


def watched(workers, note):
    """Return workers that call `note(method, arguments, answer)` for each answer."""

    def one(worker):
        def ask(method, *given):
            answer = worker.ask(method, *given)
            return lambda seconds: [found := answer(seconds), note(method, given, found)] and found

        return SimpleNamespace(host=worker.host, ask=ask, end=worker.end)

    return [*map(one, workers)]


@pytest.mark.slow
def test_no_message_is_larger_than_a_piece_and_reports_have_no_tensors(fleet, small, monkeypatch):
    monkeypatch.setattr(transfer, "PIECE", 2**16)
    run, messages = small(n=5, model=Mlp((120,)), steps=10, **RICH), []
    workers = Kept(watched(fleet.kept, lambda method, *both: messages.append((method, pickle.dumps(both)))))
    expected = CPU.train(run, [wanted := Seen()], keeper=(local := Keeping(4)))
    found = in_processes(workers, run, 3, seen := Seen(), keeper=(keeper := Keeping(4)))
    close(found, expected)
    assert [*found.params] == [*expected.params]
    torch.testing.assert_close((found.best_params, seen.snapshots), (expected.best_params, wanted.snapshots))
    torch.testing.assert_close([*map(named_tensors, keeper.worlds)], [*map(named_tensors, local.worlds)])
    torch.testing.assert_close(in_processes(workers, run, 2, world=keeper.worlds[0]).params, expected.params)
    assert max(len(message) for _, message in messages) < 2**16 + 100 < local.worlds[0].ensemble.params.matrix[0].nbytes
    assert not any(b"torch._utils" in message for method, message in messages if method == "report")


@pytest.mark.slow
@pytest.mark.events
def test_workers_train_on_while_a_checkpoint_travels_and_hold_one_copy_at_most(fleet, small):
    run, reached = small(optimizer="adamw", steps=30, measure_every=30), []

    def hold_first(method, *_):
        if method == "describe" and not reached:
            until(lambda: fleet.kept[1].ask("report")(DEADLINE).step >= 20)
            reached.extend(fleet.kept[1].ask("report")(DEADLINE).step for _ in range(50))

    in_processes(Kept(watched(fleet.kept, hold_first)), run, 2, keeper=(keeper := Keeping(10)))
    CPU.train(run, keeper=(local := Keeping(10)))
    assert {*reached} == {20}
    torch.testing.assert_close([*map(named_tensors, keeper.worlds)], [*map(named_tensors, local.worlds)])


@pytest.mark.parametrize(("rate", "largest"), [(10**5, transfer.FIRST_PIECE), (10**9, transfer.PIECE)])
def test_pieces_are_as_large_as_the_link_allows(monkeypatch, rate, largest):
    sizes, now = [], [0.0]
    monkeypatch.setattr(transfer, "time", SimpleNamespace(monotonic=lambda: now[-1]))

    def ask(start, size):
        sizes.append(size)
        return lambda seconds: now.append(now[-1] + size / rate)

    starts = [start for start, _ in transfer._in_pieces(ask, 10**8, 10)]
    assert (max(sizes), starts[-1]) == (largest, sum(sizes[:-1]))
    assert starts[-1] < 10**8 <= sum(sizes)


@pytest.mark.slow
@pytest.mark.parametrize("out", [None, "run"])
def test_the_result_maps_its_file_stays_writable_and_survives_the_folder(fleet, small, tmp_path, out):
    found = dsgd.train(small(), backend=on_workers(fleet, 2), out=out and tmp_path / out)
    name, leaf = next(iter(found.params.items()))
    if Path("/proc/self/maps").exists():
        lines = Path("/proc/self/maps").read_text().splitlines()
        mapping = [line for line in lines if int(line.partition("-")[0], 16) <= leaf.data_ptr()][-1]
        assert mapping.endswith("ensemble.safetensors" if out else "result (deleted)")
    leaf.neg_()
    if out:
        assert torch.equal(read_ensemble(tmp_path / out)[name], -leaf)
        shutil.rmtree(tmp_path / out)
    leaf.neg_()
    torch.testing.assert_close(found.model().state_dict(), CPU.train(small()).model().state_dict())


@pytest.mark.slow
@pytest.mark.parametrize("storage", [None, "storage"])
def test_a_worker_that_is_lost_during_a_checkpoint_costs_one_interval(small, tmp_path, storage):
    run, released = small(steps=14, **RICH | {"snapshot_every": 0}), []

    def lose(method, *_):
        released.extend([method] * (method == "release"))
        if method in ("read_piece", "upload") and len(released) == 2:
            released.append("lost")
            if storage:  # it is away when the new workers first ask for it
                (tmp_path / storage / "storage.json").rename(tmp_path / "away")
            raise PlaceLost("gone")
        if method == "open_storage" and (tmp_path / "away").exists():
            (tmp_path / "away").rename(tmp_path / storage / "storage.json")

    fleet = SimpleNamespace(places=lambda count, least: watched(Forked().places(count, least), lose))
    backend = SimpleNamespace(train=lambda *given: supervise(fleet, patient_terms(2), *given))
    how = {"out": tmp_path / "run", "storage": storage and tmp_path / storage, "checkpoint_every": 6}
    close(dsgd.train(run, backend=backend, **how), CPU.train(run))
    assert [(one["event"], one["step"]) for one in read_events(how["out"])[1:-1]] == [("place_lost", 6)]
    assert len({file.name[:14] for file in tmp_path.glob("storage/checkpoints/*12/shard*")}) == bool(storage)


@pytest.mark.slow
def test_a_full_disk_costs_a_checkpoint_and_not_the_run(fleet, small, tmp_path, monkeypatch, capsys):
    def join(path, *others, real=transfer.join_shards):
        real(path, *others)
        if "ckpt-000012" in str(path):
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(transfer, "join_shards", join)
    close(dsgd.train(small(), backend=on_workers(fleet, 2), out=tmp_path, checkpoint_every=6), CPU.train(small()))
    assert "(No space left on device); the newest is of step 6, and the run goes on" in capsys.readouterr().err
    assert [*map(step_of, generations(tmp_path))] == [6, 18, 20]


def no_space(*_, **__):
    raise OSError(errno.ENOSPC, "No space left on device")


@pytest.mark.slow
def test_the_result_stays_if_its_summary_does_not_fit(fleet, small, tmp_path, monkeypatch):
    monkeypatch.setattr("dsgd.storage.run_folder.RunFolder.finish", no_space)
    with pytest.raises(OSError, match="No space"):
        dsgd.train(small(), backend=on_workers(fleet, 2), out=tmp_path)
    torch.testing.assert_close(read_ensemble(tmp_path), CPU.train(small()).params)


@pytest.mark.slow
def test_without_room_for_a_temporary_file_the_result_is_kept_in_memory(fleet, small, monkeypatch):
    monkeypatch.setattr(transfer, "join_shards", no_space)
    with pytest.warns(UserWarning, match="kept in memory; set TMPDIR"):
        close(in_processes(fleet, small(n=5), 3), CPU.train(small(n=5)))


@pytest.mark.slow
def test_a_callback_can_save_a_snapshot_for_torch_load(fleet, small, tmp_path):
    saving = SimpleNamespace(snapshotted=lambda step, params: torch.save(params, tmp_path / "own.pt"))
    found = dsgd.train(small(snapshot_every=20), backend=on_workers(fleet, 2), out=tmp_path / "a", observers=[saving])
    torch.testing.assert_close(torch.load(tmp_path / "own.pt"), found.params)


@pytest.mark.slow
def test_a_task_sends_and_resumes_a_large_state_in_pieces(small, tmp_path, monkeypatch):
    monkeypatch.setattr(groups, "LARGEST_MESSAGE", 50_000)
    monkeypatch.setattr(groups, "SECONDS_BETWEEN_REPORTS", 0)
    run, sizes = small(model=Mlp((100,)), **RICH), []

    def train_groups(stacks, stopping):
        def send(message):
            sizes.extend(map(len, (message, reply := receiver.answer(message))))
            return reply

        receiver = groups.Receiver(*stacks)
        groups.train_group(CPU, groups.RemoteGroup([run], send))

    tasks = SimpleNamespace(spreads=True, train_groups=train_groups)
    with pytest.raises(KeyboardInterrupt):
        dsgd.sweep([run], tmp_path, backend=tasks, checkpoint_every=6, observers=[Stop(10)])
    dsgd.sweep([run], tmp_path, backend=tasks)
    (folder,), expected = tmp_path.glob("runs/*"), CPU.train(run)
    close(found := dsgd.load(folder), expected, 0)
    torch.testing.assert_close(found.best_params, expected.best_params)
    assert [one["step"] for one in read_events(folder) if one["event"] == "resumed"] == [6]
    assert max(sizes) < 51_000
    assert not [*folder.glob(".*")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "step", "storage"),
    [
        ("0.1.0", 62, ()),
        ("0.2.0", 12, ("--storage", "shared")),
        ("0.3.0", 12, ()),
        ("0.4.0", 12, ("--storage", "shared")),
        ("0.5.0", 12, ()),
    ],
)
def test_the_checkpoints_of_all_releases_resume_on_workers(dsgd_command, tmp_path, release, step, storage):
    folders = Path(__file__).parents[1] / "released" / release / "folders"
    run = shutil.copytree(folders / "interrupted", tmp_path / "run")
    status, _, err = dsgd_command("resume", "run", "backend=processes", "backend.actors=3", *storage)
    assert status == 0, err
    assert [one["step"] for one in read_events(run) if one["event"] == "resumed"] == [step]
    whole = map(json.loads, (folders / "uninterrupted.jsonl").read_text().splitlines())
    assert read_history(run) == [near(row, rel=1e-3) for row in whole]
