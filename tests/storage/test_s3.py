"""Runs on a real S3 server, and on a disk that is really full."""

import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

import dsgd
from dsgd.models import Mlp
from dsgd.storage.run_folder import read_events, read_summary
from dsgd.storage.shared import PART, Storage, StorageError
from tests.helpers.commands import SMALL
from tests.helpers.fleets import CPU, close
from tests.helpers.s3 import s3_server
from tests.helpers.stored import Stop
from tests.helpers.waiting import DEADLINE

pytestmark = pytest.mark.cluster
WORKERS = {"name": "processes", "actors": 2, "device": "cpu", "timeout": DEADLINE}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture
def s3(server, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name, value in (server.env | {"AWS_MAX_ATTEMPTS": "1"}).items():
        monkeypatch.setenv(name, value)
    return server


def test_shards_of_several_parts_resume_and_no_record_has_the_keys(s3, small):
    run, address = small(model=Mlp((8000,)), steps=4, measure_every=3), f"{s3.url}/run"
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, backend=WORKERS, out="run", storage=address, checkpoint_every=2, observers=[Stop(3)])
    shutil.rmtree("run")
    close(dsgd.train(run, out="run", storage=address, resume=True), CPU.train(run))
    assert read_summary("run")["resumed_at"] == 2
    stored = s3.filesystem().cat(s3.filesystem().find(address))
    assert [len(content) > PART for name, content in stored.items() if "shard-" in name] == [True, True]
    local = [path.read_bytes() for path in Path("run").rglob("*") if path.is_file()]
    assert not any(b"made-up" in content for content in (*stored.values(), *local))


def test_the_parts_of_an_upload_have_one_size_as_r2_demands(s3, monkeypatch):
    from s3fs import S3File

    sizes, call = [], S3File._call_s3

    def noted(file, method, *arguments, **named):
        if method == "upload_part":
            sizes.append(len(named["Body"]))
        return call(file, method, *arguments, **named)

    monkeypatch.setattr(S3File, "_call_s3", noted)
    pieces = [b"header", *(bytes([number]) * (PART // 2) for number in range(5))]
    Storage(f"{s3.url}/parts").write("file", pieces, sum(map(len, pieces)))
    assert sizes == [PART, PART, PART // 2 + 6]
    assert s3.filesystem().cat(f"{s3.url}/parts/file") == b"".join(pieces)


def test_an_upload_that_fails_halfway_leaves_the_old_file(s3):
    def pieces():
        yield from [bytes(PART)] * 2
        raise OSError(f"refused {s3.env['AWS_ACCESS_KEY_ID']}")

    (storage := Storage(f"{s3.url}/halfway")).write("file", [b"old"])
    with pytest.raises(StorageError, match=r"file could not be written \(refused \$AWS_ACCESS_KEY_ID\)"):
        storage.write("file", pieces(), 3 * PART)
    assert storage.text("file") == "old"


@pytest.mark.parametrize("fault", ["read-only", "wrong key"])
def test_keys_that_cannot_write_are_refused_before_the_first_step(s3, dsgd_command, monkeypatch, fault):
    for name, value in (s3.read_only_env if fault == "read-only" else {"AWS_SECRET_ACCESS_KEY": "made-up"}).items():
        monkeypatch.setenv(name, value)
    status, _, err = dsgd_command("run", *SMALL, "--storage", f"{s3.url}/refused")
    assert err.startswith(f"--storage: {s3.url}/refused could not be {'written' if fault == 'read-only' else 'read'}")
    assert (status, [*Path().iterdir()]) == (2, [])


@pytest.mark.thorough
def test_a_run_trains_through_an_outage_and_none_starts_during_one(s3, small, dsgd_command):
    run, address, refused = small(measure_every=5), f"{s3.url}/outage", []

    def measured(row):
        if row["step"] == 10:
            s3.stop()
            refused.extend(dsgd_command("resume", "other", "--storage", address))
        if row["step"] == 15:
            s3.start()

    observers = [SimpleNamespace(measured=measured)]
    dsgd.train(run, backend=WORKERS, out="run", storage=address, checkpoint_every=6, observers=observers)
    assert refused[2].startswith(f"--storage: {address} could not be read (Could not connect")
    assert ["ckpt-000012" in one["error"] for one in read_events("run") if one["event"] == "not_kept"] == [True]
    close(dsgd.train(run, out="new", storage=address, resume=True), CPU.train(run))


@pytest.mark.thorough
def test_full_storage_keeps_its_last_checkpoint(small, tmp_path, capsys):
    run, disk = small(model=Mlp((400,)), measure_every=1), tmp_path / "disk"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1600k", "tmpfs", disk]).returncode:
        pytest.skip("needs root, to mount a small disk")
    try:
        with pytest.raises(StorageError, match=r"No space left on device\); the results are in"):
            dsgd.train(run, backend=WORKERS, out=tmp_path / "run", storage=disk, checkpoint_every=6)
        assert "(No space left on device); the newest is of step 6, and the run goes on" in capsys.readouterr().err
        subprocess.run(["mount", "-o", "remount,size=10m", disk], check=True)
        close(dsgd.train(run, out=tmp_path / "new", storage=disk, resume=True), CPU.train(run))
        assert read_summary(tmp_path / "new")["resumed_at"] == 6
    finally:
        subprocess.run(["umount", disk], check=True)
