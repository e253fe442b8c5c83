"""What a configuration, a name and a plug-in may do: the rules by which somebody else's files are safe to open."""

import getpass
import json
import os
import re
import socket
from pathlib import Path

import pytest

from dsgd.config_parsing import ConfigError, load, read
from dsgd.storage import run_folder
from dsgd.storage.safe_yaml import MAX_BYTES, MAX_DEPTH, MAX_NODES, read_file
from tests.helpers.commands import SMALL

OBJECTS = [
    "!!python/object/apply:os.mkdir [hit]",
    "!!python/name:os.mkdir",
    "{name: os.mkdir, _target_: os.mkdir, path: hit}",
    "{_target_: os.mkdir, name: mlp}",
    "{class_path: torch.nn.Linear, init_args: {in_features: 1}}",
    "torch.nn.Linear",
    "dsgd.models.mlp:Mlp",
    "__import__('os').mkdir('hit')",
    "own.Own",
    "own.py",
    "./own.py",
]
MARKING = "import pathlib; pathlib.Path('hit').mkdir()\n"


@pytest.mark.slow
@pytest.mark.parametrize("key", ["model", "task", "metrics"])
@pytest.mark.parametrize("named", OBJECTS)
def test_rule_2_a_configuration_names_no_python_object(dsgd_command, tmp_path, named, key):
    (tmp_path / "own.py").write_text(MARKING)
    given = {"task": "digits", key: "@"}
    (tmp_path / "a.yaml").write_text("".join(f"{k}: {named if v == '@' else v}\n" for k, v in given.items()))
    assert dsgd_command("run", "a.yaml", "--dry-run")[0] == 2
    assert dsgd_command("run", *SMALL, f"{key}={named}", "--dry-run")[0] == 2
    assert not (tmp_path / "hit").exists()


@pytest.mark.slow
@pytest.mark.parametrize("said", ["[own.py]", "[./own.py]", "[{file: own.py}]", "own.py", "[own]", "[/etc/passwd]"])
def test_rule_2_plug_ins_come_by_the_command_line_alone(dsgd_command, tmp_path, own_parts, said):
    (tmp_path / "own.py").write_text(MARKING)
    (tmp_path / "a.yaml").write_text(f"task: digits\nplugins: {said}\n")
    for words in (["a.yaml"], [*SMALL, f"plugins={said}"]):
        assert dsgd_command("run", *words, "--dry-run")[0] == 2
        assert not (tmp_path / "hit").exists()
    assert dsgd_command("run", *SMALL, "--plugin", "own.py", "--dry-run")[0] == 0
    assert (tmp_path / "hit").exists()


def nested(depth):
    return "[" * depth + "]" * depth


@pytest.mark.slow
def test_rule_3_a_file_of_yaml_is_bounded_in_bytes_depth_and_values(tmp_path):
    path = tmp_path / "a.yaml"

    def takes(text):
        path.write_text(text)
        try:
            read_file(path)
        except ValueError:
            return False
        return True

    comment = "# " + "x" * (MAX_BYTES - 3)
    assert (MAX_BYTES, MAX_DEPTH, MAX_NODES) == (2**20, 32, 50_000)
    assert [takes(comment), takes(comment + "xx")] == [True, False]
    assert [takes(nested(MAX_DEPTH + 1)), takes(nested(MAX_DEPTH + 2))] == [True, False]
    assert [takes(f"[{'1,' * (MAX_NODES - 1)}]"), takes(f"[{'1,' * MAX_NODES}]")] == [True, False]


@pytest.mark.slow
def test_rule_3_they_are_bounded_before_anything_is_made_of_them(monkeypatch, tmp_path):
    def never(*_):
        raise AssertionError("validated")

    monkeypatch.setattr("dsgd.config_parsing.read", never)
    for text in ("# " + "x" * MAX_BYTES, nested(MAX_DEPTH + 2), f"[{'1,' * MAX_NODES}]"):
        (tmp_path / "a.yaml").write_text(text)
        with pytest.raises(ConfigError):
            load(tmp_path / "a.yaml")


NAMES = {
    True: ["a", "0", "ring-3", "a.b_c-d", "A" * 100, "a..b"],
    False: [
        *("", ".", "..", ".a", "-a", "_a", "a/b", "/a", "a\\b", "../a", "a\x00", "a b", "a\n", "é", "A" * 101, "~"),
        *("$HOME", "a;b", "<script>", "a\u2028", "a:b", "*"),
    ],
}


@pytest.mark.parametrize(("name", "allowed"), [(name, allowed) for allowed in NAMES for name in NAMES[allowed]])
def test_rule_3_a_run_s_name_is_a_folder_s_inside_runs(name, allowed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if not allowed:
        with pytest.raises(ConfigError, match="name: "):
            read({"task": "digits", "name": name})
        with pytest.raises(ValueError, match="as the name of a folder"):
            run_folder.default_folder(name)
        return
    assert read({"task": "digits", "name": name}).name == name
    assert run_folder.default_folder(name).resolve().parent == (tmp_path / "runs").resolve()


@pytest.mark.slow
@pytest.mark.parametrize("file", ["...yaml", "-x.yaml", "a b;c.yaml", "é<script>.yaml", "x" * 200 + ".yaml", "..yaml"])
def test_rule_3_a_name_taken_from_a_file_s_is_allowed_too(dsgd_command, tmp_path, file):
    (tmp_path / file).write_text("task: digits\nsteps: 1\n")
    status, out, _ = dsgd_command("run", f"./{file}", "--dry-run", "--json")
    assert (status, run_folder.NAME.fullmatch(json.loads(out)["name"]) is not None) == (0, True)


@pytest.mark.parametrize("target", ["there", "gone", "link"])
def test_rule_3_a_link_is_no_folder_for_a_run(dsgd_command, tmp_path, target):
    (tmp_path / "there").mkdir()
    (tmp_path / "link").symlink_to(target)
    for words in ([], ["seed=0,1"]):
        status, _, err = dsgd_command("run", *SMALL, *words, "--out", "link")
        assert (status, "symbolic link" in err) == (2, True)
    assert list((tmp_path / "there").iterdir()) == []


def test_rule_3_a_link_in_the_place_of_a_run_is_not_followed(dsgd_command, tmp_path, monkeypatch):
    (tmp_path / "there").mkdir()
    (tmp_path / "runs").mkdir()
    (tmp_path / "runs" / "a-time").symlink_to("../there")
    monkeypatch.setattr("dsgd.recording.recorded.default_folder", lambda name: Path("runs") / f"{name}-time")
    assert dsgd_command("run", *SMALL, "name=a")[0] == 2
    assert list((tmp_path / "there").iterdir()) == []


SECRET = "s3cr3t-that-nobody-may-read"


@pytest.mark.slow
def test_rule_8_no_secret_of_the_environment_is_recorded(dsgd_command, tmp_path, monkeypatch):
    for name in ("AWS_SECRET_ACCESS_KEY", "WANDB_API_KEY", "GITHUB_TOKEN", "HTTP_PROXY", "RAY_AUTH_TOKEN", "DSGD_KEY"):
        monkeypatch.setenv(name, f"http://me:{SECRET}@localhost")
    status, out, err = dsgd_command("run", *SMALL, "--out", "run", "--json")
    assert (status, dsgd_command("report", "run")[0]) == (0, 0)
    found = dsgd_command("doctor", "--json")[1]
    written = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert len(written) >= 6
    patterns = [re.escape(text) for text in (SECRET, str(tmp_path), os.path.expanduser("~/"))]
    # Inside a longer word, such as an embedded image, a short host name occurs by chance.
    patterns.append(f"(?<![A-Za-z0-9]){re.escape(socket.gethostname())}(?![A-Za-z0-9])")
    for pattern in patterns:
        assert [path for path, content in written.items() if re.search(pattern.encode(), content)] == [], pattern
        assert not re.search(pattern, out + err)
    assert SECRET not in found
    environment = json.loads((tmp_path / "run" / "env.json").read_text())
    assert getpass.getuser() not in environment.values()
    machine = {"python", "platform", "cpus", "threads", "device"}
    assert environment.keys() == {"format", *machine, "versions", "git", "project"}
