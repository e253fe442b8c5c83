"""Which files of a project are sent to a cluster, and which data a worker accepts. No cluster is started."""

import errno
import json
import os
import shutil
import subprocess
import sys
from argparse import Namespace
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from zipfile import ZipFile

import numpy as np
import pytest
import yaml
from torch.utils.data import Dataset

import dsgd
from dsgd.backends import LocalBackend, RayBackend, data_check, ray_actors, ray_session
from dsgd.backends.data_check import DataChecks, OtherData, check_data
from dsgd.backends.project import shipment
from dsgd.backends.project.location import COPY, LISTING, pack, unpack, working_in
from dsgd.backends.project.shipment import Shipment
from dsgd.backends.ray_job import JOB_CONFIG
from dsgd.backends.session import Session
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker_errors import sentence_of
from dsgd.data import from_torch

SENT = ["conf/a.py", "lab/keep_local.py", "lab/model.py", "link.py", "train.py"]
LEFT = [
    *("credentials.json", "hf_token.txt", "conf/a.yaml", "pyproject.toml"),
    *(".env", ".hidden/a.py", "env/pyvenv.cfg", "env/a.py", "conda/conda-meta/a.json", "conda/a.py", "weights.npy"),
    *("lab/my_local.py", "secrets.json", "data/labels.json", "runs/notes.txt", "wandb/config.yaml"),
    *("out/config.yaml", "out/metrics.jsonl", "out/inputs/graph.txt", "sweep/run_index/job.json", "sweep/a.json"),
    "sweep2/model.pt",
]
IGNORED = {".gitignore": "\ufeffsecrets.json\r\n/data/\r\n*_local.py\r\n!\r\n", "lab/.gitignore": "!keep_local.py"}


class Files(Dataset):
    def __init__(self, files, **others):
        self.files = files
        vars(self).update(others)

    def __len__(self):
        return len(self.files)

    def __getitem__(self, index):
        return np.load(self.files[index]), index % 2


def lazy_run(count=4, kind_of_set=Files, **attributes):
    """A run on so many files in data/, whose Dataset has further attributes."""
    files = [f"data/{index}.npy" for index in range(count)]
    for index, file in enumerate(files):
        np.save(file, np.full(3, index / count, np.float32))
    return dsgd.Run(task=from_torch(kind_of_set(files, **attributes), Files(files[:2]), lazy=True), n=2, batch_size=2)


DATA = [f"data/{index}.npy" for index in range(4)]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    root = tmp_path.resolve() / "project"
    for name, text in (dict.fromkeys([*SENT, *LEFT, "../outside/a.py"], "") | IGNORED).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    (root / "link.py").unlink()
    links = {"link.py": "lab/model.py", "away": "../outside", "away.py": "../outside/a.py", "shown.txt": ".env"}
    links |= {"circle": ".", "broken.py": "nothing", "told.py": "lab/my_local.py", "kept.py": "out/config.yaml"}
    links["data/latest"] = "../out/inputs"
    for name, target in links.items():
        (root / name).symlink_to(target)
    monkeypatch.chdir(root)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "settings"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    return root


def sent(run, send=True, excludes=()):
    files = Shipment(send, excludes=excludes)
    files.add([run])
    if files.archive is None:
        return None
    with ZipFile(files.archive) as archive:
        names = list(json.loads(archive.read(LISTING))["files"])
        assert sorted(archive.namelist()) == sorted([LISTING, *(f"{COPY}/{name}" for name in names)])
    files.close()
    return names


@pytest.mark.parametrize(
    ("attributes", "send", "more"),
    [
        ({}, True, []),
        (
            {"table": "secrets.json", "start": Path("out/inputs/graph.txt")},
            True,
            ["secrets.json", "out/inputs/graph.txt"],
        ),
        (
            {"root": "data", "kind": "sweep", "path": "out/inputs", "save_dir": "sweep2", "folder": "."},
            True,
            ["data/labels.json"],
        ),
        ({"root": "circle"}, True, []),
        ({"a": ".env", "b": "away/a.py", "c": "shown.txt", "d": "env/a.py", "root": "away"}, True, []),
        ({}, ["w*.npy", "data", "[oc]*/*.yaml"], ["weights.npy", "data/labels.json", "conf/a.yaml"]),
    ],
    ids=["by default", "named files", "a named folder", "a link to the project", "never", "backend.send"],
)
def test_the_files_that_are_sent(attributes, send, more, capsys):
    assert sent(lazy_run(**attributes), send) == sorted([*SENT, *DATA, *more])
    err = capsys.readouterr().err
    assert f"sending {9 + len(more)} files of {Path.cwd()} to the cluster" in err
    assert "lab/my_local.py" in err.partition("because git ignores them: ")[2]


SCRIPT = """
def documented():
    "hf_token.txt"
def with_constant(key="credentials.json"):
    return "hf_token.txt", key
def with_global():
    return ARGUMENTS.width
def enclosing(arguments):
    return lambda: arguments.width
with_closure = enclosing(ARGUMENTS)
class WithAttribute:
    key = "credentials.json"
def with_module():
    return my_local
"""


def script_code(name, **variables):
    """Return a function or class of a script, which is pickled with its code and with the variables that it reads."""
    variables |= {"__name__": "__main__", "ARGUMENTS": Namespace(width=3, key="credentials.json", key_dir="conf")}
    exec(SCRIPT, variables)
    return variables[name]


@pytest.mark.parametrize("name", ["documented", "with_constant", "with_global", "with_closure", "WithAttribute"])
def test_code_names_no_file_but_the_arguments_of_a_partial_do(name):
    code = script_code(name)
    assert sent(lazy_run(transform=code)) == sorted([*SENT, *DATA])
    assert sent(lazy_run(transform=partial(code, "conf/a.yaml"))) == sorted([*SENT, *DATA, "conf/a.yaml"])


def test_a_module_that_a_script_uses_is_sent_although_git_ignores_it(project, monkeypatch):
    module = type(sys)("my_local")
    module.__file__ = str(project / "lab/my_local.py")
    monkeypatch.setitem(sys.modules, "my_local", module)
    assert "lab/my_local.py" in sent(lazy_run(transform=script_code("with_module", my_local=module)))


def while_missing(error):
    try:
        try:
            Path("missing.yaml").read_text()
        except FileNotFoundError:
            raise error from None
    except type(error):
        return error


@pytest.mark.parametrize(
    ("error", "names_it"),
    [
        (FileNotFoundError("a.yaml not found"), True),
        (while_missing(ValueError("bad configuration")), True),
        (OSError("conf does not appear to have a file named config.json"), True),
        (OSError(errno.ENOSPC, "No space left on device"), False),
        (TimeoutError("timed out"), False),
        (KeyError("width"), False),
    ],
    ids=repr,
)
def test_a_remote_workers_error_for_a_missing_file_names_the_setting(error, names_it):
    assert ("backend.send" in sentence_of(error, remote=True)) == names_it
    assert "backend.send" not in sentence_of(error, remote=False)


@pytest.mark.parametrize("pattern", [".env", "away", "env", "out", "missing", "../outside/a.py"])
def test_the_setting_cannot_add_what_is_never_sent(pattern):
    files = Shipment([pattern])
    for _ in range(2):  # a sweep goes on with its next run
        with pytest.raises(BackendError, match=r"^backend\.send: "):
            files.add([dsgd.Run(task="digits")])


def test_nothing_is_sent_needlessly_or_against_the_setting(capsys):
    assert sent(dsgd.Run(task="digits")) is None
    assert sent(lazy_run(), send=False) is None
    assert not capsys.readouterr().err


@pytest.mark.parametrize("reason", ["above the limit", "a home"])
def test_a_large_project_or_a_home_folder_is_not_sent(project, monkeypatch, capsys, reason):
    if reason == "a home":
        monkeypatch.setenv("HOME", str(project))
    else:
        monkeypatch.setattr(shipment, "MOST_BYTES", 500)
    assert sent(lazy_run()) is None
    assert reason in capsys.readouterr().err


def test_an_edit_does_not_reach_the_later_runs_of_a_command():
    files = Shipment(True)
    files.add([lazy_run()])
    Path("lab/model.py").write_text("edited")
    files.add([lazy_run(count=5)])
    with ZipFile(files.archive) as archive:
        assert archive.read(f"{COPY}/lab/model.py") == b""
        assert archive.read(f"{COPY}/data/4.npy")
    files.close()


def test_the_gitignore_of_an_enclosing_repository_counts(project):
    (project.parent / ".git").mkdir()
    (project.parent / ".gitignore").write_text("a.py")
    assert sent(lazy_run()) == sorted([*SENT[1:], *DATA])
    (project.parent / ".gitignore").write_text("project/\na.py")
    assert sent(lazy_run()) == sorted([*SENT[1:], *DATA])


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


@pytest.mark.parametrize("has_git", [True, False])
@pytest.mark.parametrize("file", [".git/info/exclude", "../settings/git/ignore"])
def test_gits_own_ignore_files_count_like_a_gitignore(file, has_git, monkeypatch, capsys):
    if not has_git:
        monkeypatch.setenv("PATH", "")
    write(file, "conf/\nkeep_local.py\ntrain.py")
    assert sent(lazy_run()) == sorted([*SENT[1:-1], *DATA])  # lab/.gitignore overrules them
    assert "train.py" in capsys.readouterr().err.partition("because git ignores them: ")[2]
    assert "conf/a.yaml" in sent(lazy_run(), ["conf"])


def test_the_files_that_git_ignores_in_a_worktree_stay_at_home(project):
    def git(*words):
        return subprocess.check_output(["git", "-c", "user.name=a", "-c", "user.email=a@b", *words], text=True)

    git("init", "--quiet", "../main")
    git("-C", "../main", "commit", "--allow-empty", "--message=first")
    git("-C", "../main", "worktree", "add", "--quiet", "../branch")
    Path("../branch/.git").rename(".git")
    git("config", "--global", "core.excludesFile", str(project.parent / "my ignores"))
    write("../my ignores", "a.py\ntrain.py")
    write("../main/.git/info/exclude", "link.py\n!train.py")
    ignored = git("check-ignore", *SENT).split()
    assert ignored == ["conf/a.py", "link.py"]
    assert sent(lazy_run()) == sorted({*SENT, *DATA} - {*ignored})


@pytest.mark.parametrize(
    ("excludes", "files", "withheld"),
    [
        (["*.yaml", "/data/labels.json"], {}, ["conf/a.yaml", "data/labels.json"]),
        (["data/"], {}, [*DATA, "data/labels.json"]),
        (
            [],
            {".rayignore": "\ufeff*.json\r\n# a comment\r\nconf\r\n"},
            ["conf/a.yaml", "conf/a.py", "data/labels.json"],
        ),
        ([], {"lab/.rayignore": "/model.py\n*.yaml"}, ["lab/model.py", "link.py"]),
        (["*.yaml"], {"conf/.rayignore": "!a.yaml"}, ["conf/a.yaml"]),
    ],
)
def test_what_is_excluded_for_ray_is_not_sent_even_if_it_is_named(excludes, files, withheld):
    for name, text in files.items():
        write(name, text)
    run = lazy_run(root="data", settings="conf/a.yaml")
    assert sent(run, ["lab/k*"], excludes) == sorted({*SENT, *DATA, "data/labels.json", "conf/a.yaml"} - {*withheld})
    with pytest.raises(BackendError, match=r"^backend\.send: .* excluded"):
        sent(run, withheld[:1], excludes)


@pytest.mark.parametrize("in_job", [False, True])
def test_the_excludes_of_the_runtime_environment_reach_the_archive(monkeypatch, in_job):
    runtime_env, session = {"excludes": ["conf"]}, Session()
    if in_job:
        monkeypatch.setenv(JOB_CONFIG, json.dumps({"runtime_env": runtime_env}))
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr(ray_session, "connected", lambda *_: nullcontext())
    ray_session.connect(session, [lazy_run()], "auto", False, 1, True, {} if in_job else runtime_env)
    with ZipFile(session.shipment.archive) as archive:
        assert json.loads(archive.read(LISTING))["files"] == sorted([*SENT[1:], *DATA])
    session.shipment.close()


def test_a_relative_path_that_cannot_be_sent_gets_a_note(capsys):
    sent(lazy_run(table="away/a.py", root="away"))
    assert "note: away and 1 more cannot be sent" in capsys.readouterr().err


@pytest.mark.parametrize(
    "node_has", ["the folder itself", "an equal copy", "a stale copy", "an old clone of the disk", "edited code"]
)
def test_a_node_works_at_the_drivers_path_only_if_that_has_the_same_project(project, monkeypatch, node_has):
    is_stale = node_has not in ("the folder itself", "an equal copy")
    files, copy = Shipment(["conf"]), project.parent / "ray"
    files.add([lazy_run()])
    with ZipFile(files.archive) as archive:
        archive.extractall(copy)
    files.close()
    packed = pack([project / "lab", f"{project}/data/0.npy", f"{project}/weights.npy", f"{project}2"], files.location)
    in_array = pack(np.array([f"{project}/data/0.npy"]), files.location)
    if "copy" in node_has:
        shutil.copytree(project.rename(project.with_name("driver")), project, symlinks=True)
    (project / "conf/a.yaml").write_text("changed" * (node_has != "an equal copy"))
    (project / "lab/model.py").write_text("edited" * (node_has == "edited code"))
    if "clone" in node_has:
        os.utime(project / "conf/a.yaml", (0, 0))
    monkeypatch.chdir(copy)
    before = sys.path.copy(), dict(os.environ), copy
    with working_in(files.location) as root:
        assert Path.cwd() == Path(root) == (copy / COPY if is_stale else project)
        assert unpack(in_array, root).tolist() == [f"{root}/data/0.npy"]
        assert unpack(packed, root) == [
            Path(root, "lab"),
            f"{root}/data/0.npy",
            f"{project}/weights.npy",
            f"{project}2",
        ]
    assert (sys.path, dict(os.environ), Path.cwd()) == before


@pytest.mark.parametrize("file_bytes", [2**20, 400], ids=["whole files", "pieces"])
def test_one_stale_or_missing_file_is_found_and_named(monkeypatch, file_bytes):
    monkeypatch.setattr(data_check, "FILE_BYTES", file_bytes)
    run = lazy_run()
    expected = DataChecks().expected(run, remote=True)
    check_data(run, expected)
    np.save("data/3.npy", np.ones(3, np.float32))
    with pytest.raises(OtherData, match=r"data/3\.npy differ"):
        check_data(run, expected)
    os.remove("data/3.npy")
    with pytest.raises(OtherData, match=r"data/3\.npy is missing"):
        check_data(run, expected)


def test_of_very_many_files_a_sample_is_read(monkeypatch):
    monkeypatch.setattr(data_check, "FILES", 10)
    run = lazy_run(count=30)
    expected = DataChecks().expected(run, remote=True)
    assert 7 <= sum(map(len, expected.samples[0].lists)) <= 10


class Logging(Files):
    def __getitem__(self, index):
        with open(self.history, "a") as file:
            file.write("read")
        return super().__getitem__(index)


def test_a_single_file_is_compared_unless_it_is_missing_or_the_data_set_writes_to_it():
    run = lazy_run(kind_of_set=Logging, labels_file="weights.npy", history="sweep2/model.pt")
    expected = DataChecks().expected(run, remote=True)
    check_data(run, expected)
    Path("weights.npy").write_text("stale")
    with pytest.raises(OtherData, match=r"weights\.npy differ"):
        check_data(run, expected)
    os.remove("weights.npy")
    check_data(run, expected)


@pytest.fixture
def backends(monkeypatch):
    """The Ray backends that train; they do so in this process."""
    found = []
    monkeypatch.setattr(RayBackend, "train", lambda self, *given: found.append(self) or LocalBackend().train(*given))
    return found


TINY = ("task=digits", "n=2", "steps=1", "metrics=[consensus]", "backend=ray", "backend.actors=1")


@pytest.mark.parametrize("more", [(), ("seed=0,1",)], ids=["run", "sweep"])
def test_the_runtime_environment_of_a_command_line_is_used_and_not_stored(dsgd_command, backends, more):
    words = "backend.runtime_env={pip: [einops, timm]}", "backend.runtime_env.env_vars.A=false"
    assert dsgd_command("run", *TINY, *words, *more, "--out", "new")[0] == 0
    assert backends[0].runtime_env == {"pip": ["einops", "timm"], "env_vars": {"A": "false"}}
    stored = b"".join(file.read_bytes() for file in Path("new").rglob("*") if file.is_file())
    assert b"actors" in stored
    assert b"runtime_env" not in stored
    assert b"einops" not in stored


@pytest.mark.parametrize("more", [(), ("seed=0,1",)], ids=["run", "sweep"])
def test_no_file_or_folder_gives_a_runtime_environment(dsgd_command, backends, more):
    Path("evil.yaml").write_text("backend: {name: ray, runtime_env: {pip: [evil]}}")
    outcomes = [dsgd_command("run", "evil.yaml", *TINY[:4], *more)]
    assert dsgd_command("run", *TINY, *more, "--out", "new")[0] == 0
    backends.clear()
    for file in (*Path("new").rglob("config.yaml"), *Path("new").rglob("request.json")):
        stored = yaml.safe_load(file.read_text())
        stored.get("options", stored)["backend"]["runtime_env"] = {"pip": ["evil"]}
        file.write_text(json.dumps(stored) if file.suffix == ".json" else yaml.safe_dump(stored))
    outcomes.append(dsgd_command("resume", "new", "steps=2"))
    assert not backends
    for status, _, err in outcomes:
        assert (status, "backend.runtime_env: got one in a configuration" in err) == (2, True), err


@pytest.mark.parametrize(
    ("variable", "address"), [("10.0.0.1:6379", "auto"), ("http://127.0.0.1:8265", "local"), ("", "local")]
)
def test_the_default_address_follows_ray_address(monkeypatch, variable, address):
    monkeypatch.setenv("RAY_ADDRESS", variable)
    assert (RayBackend().address, type(RayBackend().address)) == (address, str)
    assert RayBackend(address=str(ray_actors.LOCAL)).address == "local"


def test_a_client_address_points_to_ray_jobs():
    with pytest.raises(ValueError, match="ray job submit"):
        RayBackend(address="ray://head:10001")


def test_a_ray_job_says_where_its_results_are(project, monkeypatch, dsgd_command):
    monkeypatch.setenv(JOB_CONFIG, "{}")
    (project / "working_dir_files").mkdir()
    monkeypatch.chdir(project / "working_dir_files")
    _, _, err = dsgd_command("run", *TINY[:4], "--out", "a")
    assert "which Ray may delete" in err
    assert f"the results are in {Path.cwd() / 'a'} " in err
    _, _, err = dsgd_command("run", *TINY[:4], "seed=0,1", "--out", "b", "--storage", str(project / "shared"))
    assert "which Ray may delete" not in err
    assert f"the results are at {project / 'shared'}" in err
