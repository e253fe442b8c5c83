"""`task.download`, against a server on 127.0.0.1."""

import os
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import dsgd
from dsgd.cli.train.sweep import default_folder
from dsgd.config_parsing import load_config
from dsgd.config_parsing.typed_settings import TypedSettings
from dsgd.data import Cifar10, FashionMnist, HuggingFace, Mnist
from dsgd.data.builtin import archives, cifar_files, fashion_mnist, idx_images, mnist
from dsgd.data.download import may_download, with_download
from dsgd.errors import InputError
from dsgd.introspection.digests import read
from dsgd.learning_task.task import without_downloads
from dsgd.provenance.fingerprint import key, origin
from dsgd.recording.identity import code_parts
from dsgd.settings.parts import type_hints
from dsgd.settings.registry import PARTS
from dsgd.study.discovery import find_study, study_files, study_folder
from dsgd.study.runner import StudyJob, conduct

DOWNLOAD = "task.download=true"
SMALL = ["task=cifar10", "model=linear", "n=2", "batch_size=4", "steps=2", "lr=0.001"]
ARCHIVE = "cifar-10-python.tar.gz"
FAILURES = {"cut": "IncompleteRead", "altered": "SHA-256", "longer": "longer", "stalled": "timed out", "missing": "404"}


@pytest.fixture
def server(archive_server):
    archive_server.publish_cifar(40, 10)
    return archive_server


@pytest.mark.parametrize(
    ("kind", "folder", "module"), [(Mnist, "mnist", mnist), (FashionMnist, "fashion-mnist", fashion_mnist)]
)
def test_idx_files_are_downloaded_once_and_only_with_the_setting(archive_server, kind, folder, module):
    archive_server.publish_idx(folder, module.FILES)
    with pytest.raises(FileNotFoundError, match=DOWNLOAD):
        kind().load()
    assert archive_server.requests == []
    for download in (True, True, False):
        assert kind(3, download=download).load().train.y.tolist() == [0, 1, 2]
    assert len(archive_server.requests) == 4
    (archive_server.folder / folder / "train-labels-idx1-ubyte.gz").write_bytes(b"cut")
    assert len(kind(download=True).load().train) == 20
    assert len(archive_server.requests) == 5


@pytest.mark.parametrize("mirror", FAILURES)
def test_a_failed_download_leaves_nothing_behind(archive_server, monkeypatch, mirror):
    if mirror == "stalled":
        monkeypatch.setattr(archives, "TIMEOUT", 0.05)
    archive_server.publish_cifar(5, 1, mirrors=[mirror])
    with pytest.raises(InputError, match=FAILURES[mirror]):
        Cifar10(download=True).load()
    assert [*archive_server.folder.iterdir()] == []


def test_the_next_address_follows_any_failure(archive_server, capsys):
    mirrors = ["missing", "cut", "altered", "longer", "good", "unused"]
    archive_server.publish_cifar(5, 1, mirrors=mirrors)
    assert len(Cifar10(download=True).load().train) == 5
    tried = ["missing", "cut", "cut", "cut", "altered", "longer", "good"]
    assert archive_server.requests == [f"/{mirror}/{ARCHIVE}" for mirror in tried]
    out, err = capsys.readouterr()
    size = len(archive_server.files[ARCHIVE]) / 1000
    assert (out, f"{size:.1f}/{size:.1f} kB" in err) == ("", True)


def test_a_broken_connection_is_retried_under_the_name_of_dsgd(archive_server):
    archive_server.publish_cifar(50, 1, mirrors=["flaky", "unused"])
    assert len(Cifar10(download=True).load().train) == 50
    assert archive_server.requests == [f"/flaky/{ARCHIVE}"] * 3
    assert archive_server.agents == {f"dsgd/{dsgd.__version__}"}


def test_a_host_that_never_answers_is_not_retried(archive_server, monkeypatch):
    monkeypatch.setattr(archives, "TIMEOUT", 0.05)
    archive_server.publish_cifar(5, 1, mirrors=["silent"])
    receive = Mock(wraps=archives._receive)
    monkeypatch.setattr(archives, "_receive", receive)
    with pytest.raises(InputError, match="timed out"):
        Cifar10(download=True).load()
    assert receive.call_count == 1


@pytest.mark.parametrize(("owner", "method"), [(archives._Buffer, "write"), (Path, "replace")])
def test_ctrl_c_leaves_nothing_behind(server, monkeypatch, owner, method):
    def interrupt(*arguments):
        raise KeyboardInterrupt

    monkeypatch.setattr(owner, method, interrupt)
    with pytest.raises(KeyboardInterrupt):
        Cifar10(download=True).load()
    assert [*server.folder.iterdir()] == []


def test_a_cut_archive_is_replaced_only_with_the_setting(server):
    server.folder.mkdir()
    (server.folder / ARCHIVE).write_bytes(server.files[ARCHIVE][:-1])
    with pytest.raises(InputError, match=f"cut or altered .*{DOWNLOAD}"):
        Cifar10().load()
    assert len(Cifar10(download=True).load().train) == 40


def test_an_unusable_folder_is_named_before_the_download(server):
    server.folder.touch()
    with pytest.raises(InputError, match="DSGD_DATA"):
        Cifar10(download=True).load()
    assert server.requests == []


def test_simultaneous_loads_share_one_download(server):
    with ThreadPoolExecutor(4) as pool:
        digests = {data.sha256 for data in pool.map(Cifar10.load, [Cifar10(download=True)] * 4)}
    assert (len(digests), len(server.requests)) == (1, 1)


@pytest.mark.parametrize(
    "task", ["cifar10", "{name: label_noise, share: 0.1, source: {name: resized, size: 4, source: cifar10}}", "digits"]
)
def test_the_setting_reaches_sources_and_is_no_part_of_the_identity(server, task):
    run = load_config(None, [*SMALL, f"task={task}", DOWNLOAD])
    other = load_config(None, [*SMALL, f"task={task}"])
    assert len(server.requests) == (task != "digits")
    assert (run, key(run), origin(run), run.describe()) == (other, key(other), origin(other), other.describe())


@dataclass(frozen=True)
class WithField(Cifar10):
    root: str = "data"
    download: bool = True


@dataclass(frozen=True)
class WithMethod(Cifar10):
    def download(self):
        return "own"


def test_a_subclass_keeps_its_own_download_which_permits_nothing(server):
    assert (WithField(9, "there", False).root, WithMethod().download()) == ("there", "own")
    for data in (WithField(), WithMethod()):
        with pytest.raises(FileNotFoundError):
            data.load()
    assert server.requests == []


def test_no_digest_has_the_permission():
    assert read(Cifar10(download=True)).sha256 == read(Cifar10()).sha256
    assert code_parts(dsgd.Run(task=with_download(WithMethod()))) == code_parts(dsgd.Run(task=WithMethod()))


def test_changed_parameters_keep_the_permission():
    run = dsgd.Run(task=Cifar10(download=True))
    assert may_download(run.with_settings(**{"task.train_size": 9}).task)
    assert may_download(dsgd.Run().with_settings(task=Mnist(download=True), **{"task.train_size": 9}).task)
    assert not may_download(run.with_settings(**{"task.download": False}).task)
    noisy = run.with_settings(task={"name": "label_noise", "share": 0.1, "source": {"train_size": 9}})
    assert may_download(noisy.task)
    assert not may_download(noisy.with_settings(**{"task.source.download": False}).task)


@pytest.mark.parametrize("word", [DOWNLOAD, "data.download=true", "data={name: cifar10, download: true}"])
def test_a_study_keeps_its_data_with_any_form_of_the_permission(word):
    job = StudyJob.of(find_study("global_merging"), "paper", None, [word])
    assert (job.download, job.settings.data) == (True, Cifar10())


def test_stored_settings_lose_the_permission_of_data_sets_only():
    permitted, plain = {"name": "text", "download": True}, {"name": "text"}
    keys = {name for kind in PARTS for name, hint in type_hints(kind).items() if "DataSource" in str(hint)}
    given = {"model": permitted, "task": permitted | dict.fromkeys(keys, permitted)}
    assert without_downloads(given) == {"model": permitted, "task": plain | dict.fromkeys(keys, plain)}
    assert without_downloads({"metrics": [{"others": [permitted]}]}) == {"metrics": [{"others": [plain]}]}


@pytest.mark.parametrize(
    ("content", "words", "plain"),
    [
        ({}, ["task=mnist", DOWNLOAD], ["task=mnist"]),
        ({}, ["task=mnist", "network.download=1MB/s", DOWNLOAD], ["task=mnist", "network.download=1MB/s"]),
        ({}, ["task=mnist,cifar10", DOWNLOAD], ["task=mnist,cifar10"]),
        ({"task": {"name": "mnist", "download": True}}, [], ["task=mnist"]),
    ],
)
def test_a_sweep_has_the_same_default_folder(content, words, plain):
    assert default_folder(TypedSettings(words, "", content), "a") == default_folder(TypedSettings(plain, "", {}), "a")


@pytest.mark.parametrize(
    "command", ["run task=cifar10", "run task=digits", "study baseline", "equivalence task=digits"]
)
@pytest.mark.parametrize("value", ["maybe", "true,false"])
def test_other_values_are_refused(dsgd_command, command, value):
    status, _, err = dsgd_command(*command.split(), f"task.download={value}")
    assert (status, "task.download: got" in err) == (2, True)


@pytest.mark.slow
def test_a_custom_task_may_sweep_its_own_parameter_download(dsgd_command, own_parts, tmp_path):
    source = "import dsgd\ndef load(download: bool = False):\n    return dsgd.data.Digits(40 + download, 10)\n"
    (tmp_path / "mine.py").write_text(source)
    status, _, err = dsgd_command(
        "run", "--data", "mine.py:load", "task.download=true,false", "n=2", "steps=1", "--out", "both"
    )
    assert status == 0, err
    assert len(dsgd.load_runs("both")) == 2


def test_a_study_keeps_the_parameter_download_of_its_custom_task(own_parts):
    @dsgd.register("task", "fetched")
    @dataclass(frozen=True)
    class Fetched:
        download: bool = True

        def load(self):
            return dsgd.data.Digits().load()

    fields = [("task", dsgd.data.DataSource, Fetched()), ("seeds", int, 1), ("seed", int, 0)]
    study = SimpleNamespace(__name__="own", presets={"standard": make_dataclass("Settings", fields, frozen=True)()})
    assert StudyJob.of(study, None, None, ["task.download=false"]).settings.task == Fetched(False)
    assert study_folder(study, words=["task.download=false"]) != study_folder(study)
    assert may_download(StudyJob.of(study, None, None, ["task=mnist", DOWNLOAD]).settings)
    assert study_folder(study, words=["task=mnist", DOWNLOAD]) == study_folder(study, words=["task=mnist"])


@pytest.mark.parametrize("length", ["steps=2", "epochs=1"])
@pytest.mark.parametrize(("mirror", "requests"), [("altered", 1), ("cut", 3)])
def test_a_command_tries_each_address_once_apart_from_retries(archive_server, dsgd_command, length, mirror, requests):
    archive_server.publish_cifar(5, 1, mirrors=[mirror])
    assert dsgd_command("run", "task=cifar10", length, DOWNLOAD)[0] == 2
    assert (len(archive_server.requests), Path("runs").exists()) == (requests, False)


@pytest.mark.slow
def test_a_folder_downloads_only_if_its_user_says_so(server, dsgd_command):
    assert DOWNLOAD in dsgd_command("run", *SMALL, "--dry-run")[2]
    assert dsgd_command("run", *SMALL, DOWNLOAD, "--out", "run")[0] == 0
    assert dsgd_command("resume", "run", "steps=3")[0] == 0
    shutil.rmtree(server.folder)
    config = Path("run/config.yaml")
    assert "download" not in config.read_text()
    config.write_text(config.read_text().replace("  name: cifar10\n", "  name: cifar10\n  download: true\n"))
    assert "download" in config.read_text()
    assert not may_download(dsgd.load("run").run.task)
    assert DOWNLOAD in dsgd_command("resume", "run", "steps=4")[2]
    assert len(server.requests) == 1
    config.write_text(config.read_text().replace("  download: true\n", ""))
    assert dsgd_command("resume", "run", "steps=4", DOWNLOAD)[0] == 0


STUDY = """
from dataclasses import dataclass
from dsgd import Run
from dsgd.study import Report

@dataclass(frozen=True)
class Settings:
    seeds: int = 1
    seed: int = 0

question, presets = "Does it run?", {"standard": Settings()}

def runs(settings):
    return {"only": Run(task="cifar10", model="linear", n=2, batch_size=4, steps=2)}

def report(settings, results):
    return Report([], answer="Yes.")
"""
JOBS = {
    "run": [*SMALL, "seed=0,1"],
    "tune": [*SMALL, "lr=0.001,0.002", "--widen=0"],
    "equivalence": [*SMALL, "n=4", "steps=3", "--seeds=1", "--points=1", "--examples=8", "--lr-factors=none"],
    "study": ["own.py"],
}


@pytest.mark.thorough
@pytest.mark.parametrize("job", JOBS)
def test_a_job_is_reused_and_resumed_with_and_without_the_setting(server, dsgd_command, own_parts, job):
    def succeed(*words):
        status, _, err = dsgd_command(*words)
        assert status == 0, err
        return {path: path.stat().st_mtime_ns for path in Path("runs").rglob("metrics.jsonl")}

    Path("own.py").write_text(STUDY)
    trained = succeed(job, *JOBS[job], DOWNLOAD)
    assert succeed(job, *JOBS[job]) == succeed(job, *JOBS[job], DOWNLOAD) == trained
    (folder,) = map(str, Path("runs").iterdir())
    shutil.rmtree(server.folder)
    for reader in ("report", "table", "runs", "show"):
        dsgd_command(reader, folder)
    assert len(server.requests) == 1
    shutil.rmtree(min(trained).parent)
    assert succeed("resume", folder, DOWNLOAD, *["--study=own.py"] * (job == "study")).keys() == trained.keys()


@pytest.mark.thorough
@pytest.mark.parametrize("backend", ["processes", pytest.param("ray", marks=pytest.mark.cluster)])
def test_workers_without_the_files_download_them_once(server, dsgd_command, own_parts, backend):
    Path("node.py").write_text(
        "import os\n"
        "from dsgd.data.builtin.archives import ARCHIVES, Archive\n"
        f"ARCHIVES[{ARCHIVE!r}] = {archives.ARCHIVES[ARCHIVE]!r}\n"
        f"node = 'driver' if os.getpid() == {os.getpid()} else 'worker'\n"
        f"os.environ['DSGD_DATA'] = os.path.join({str(server.folder)!r}, node)\n"
    )
    workers = "backend.actors=2"
    status, _, err = dsgd_command("run", *SMALL, DOWNLOAD, f"backend={backend}", workers, "--plugin=node.py")
    assert (status, len(server.requests)) == (0, 2), err


@pytest.mark.thorough
@pytest.mark.parametrize("name", study_files())
def test_no_preset_of_a_study_misses_its_data(archive_server, monkeypatch, name):
    class Downloading(BaseException):
        pass

    def stop(name):
        raise Downloading

    for module in (cifar_files, idx_images):
        monkeypatch.setattr(module, "fetch_archive", stop)
    study = find_study(name)
    for preset, settings in study.presets.items():
        if "Cifar" in repr(settings) or "Mnist" in repr(settings):
            with pytest.raises(Downloading):
                conduct(study, preset=preset, words=[DOWNLOAD], workers=1)


def test_the_name_of_a_split_is_not_taken_for_data():
    run = dsgd.Run(task={"name": "hugging_face", "path": "toy/images", "train": "small"})
    assert run.task.data == HuggingFace("toy/images", train="small")


@pytest.mark.parametrize("library", [None, SimpleNamespace(__version__="3.6.0")])
def test_hugging_face_needs_a_library_that_runs_no_scripts(monkeypatch, library):
    monkeypatch.setitem(sys.modules, "datasets", library)
    with pytest.raises(ValueError, match=r"path: .*pip install .datasets"):
        HuggingFace("toy/images").load()
