"""What a release promises: one version everywhere, a valid citation, and a lock that holds all that CI installs."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.version import Version

import dsgd
from dsgd.introspection.versions import TESTED
from requirements import install
from requirements import lock as locking

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
LOCKS = sorted((ROOT / "requirements").glob("*.txt"))
LOWEST = ROOT / "requirements" / "linux-x86_64-cp311-lowest.txt"


def canonical(name):
    return re.sub(r"[-_.]+", "-", name).lower()


def name_of(requirement):
    (found,) = re.findall(r"^[\w.-]+", requirement)
    return canonical(found)


def pins(path):
    """Version by name, of a lock or of constraints."""
    rows = re.findall(r"^([\w.-]+)==([^\s;]+)", path.read_text("utf-8"), re.M)
    return {canonical(name): version for name, version in rows}


def locked():
    """What `make test` has where torch's build for CPUs is found."""
    paths = [path for path in LOCKS if path != LOWEST and "-torch-cuda" not in path.stem]
    return {name: version for path in paths for name, version in pins(path).items()}


def test_the_version_is_one_everywhere():
    assert PROJECT["dynamic"] == ["version"]  # taken from dsgd.__version__ by the build
    assert yaml.safe_load((ROOT / "CITATION.cff").read_text("utf-8"))["version"] == dsgd.__version__
    newest, *_ = re.findall(r"^## (\d\S*)$", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.M)
    assert newest == dsgd.__version__


@pytest.mark.parametrize("path", LOCKS, ids=lambda path: path.stem)
def test_every_line_of_a_lock_is_a_version_with_hashes(path):
    text = "".join(line for line in path.read_text("utf-8").splitlines(keepends=True) if not line.startswith("#"))
    entry = r"[\w.-]+==[^\s;]+(?: ; [^\\\n]+)?(?: \\\n    --hash=sha256:[0-9a-f]{64})+\n"
    assert re.fullmatch(f"(?:{entry})+", text)
    assert "://" not in path.read_text("utf-8")


def test_the_lock_has_all_that_the_project_asks_for_at_the_versions_of_the_constraints():
    extras = PROJECT["optional-dependencies"]
    asked = [*PROJECT["dependencies"], *extras["dev"], *extras.get("docs", [])]
    there = locked()
    assert {name_of(one) for one in asked} - there.keys() == set()
    tested = pins(ROOT / "constraints.txt")
    assert {name: version.removesuffix("+cpu") for name, version in there.items()}.items() <= tested.items()
    assert pins(ROOT / "requirements" / "linux-x86_64-cp311-torch-cuda.txt")["torch"] == tested["torch"]
    assert not cuda() & tested.keys()


def test_the_versions_that_messages_call_tested_are_those_of_the_constraints():
    assert TESTED.items() <= pins(ROOT / "constraints.txt").items()


@pytest.mark.parametrize("line", [r"\g<0>", r"\1\n", ""], ids=["unchanged", "without its marker", "deleted"])
def test_make_lock_pins_torch_everywhere_but_on_macos(monkeypatch, tmp_path, line):
    constraints = (ROOT / "constraints.txt").read_text("utf-8")
    torch = re.search(r"^(torch==\S+).*\n", constraints, re.M)
    marker = Requirement(torch[0].strip()).marker
    assert [marker.evaluate({"sys_platform": name}) for name in ("linux", "win32", "darwin")] == [True, True, False]
    (tmp_path / "constraints.txt").write_text(constraints.replace(torch[0], torch.expand(line)))
    monkeypatch.setattr(locking, "ROOT", tmp_path)
    locking.complete_constraints([torch[1]])
    assert (tmp_path / "constraints.txt").read_text() == constraints


def test_the_lowest_versions_that_the_project_admits_are_locked_for_make_lowest():
    """But for torch's: its old builds for CPUs are not in the index."""
    extras = PROJECT["optional-dependencies"]
    asked = [*PROJECT["dependencies"], *extras["fast"], *extras["topology"]]
    lower = {name_of(one): re.findall(r">=([\d.]+)", one) for one in asked}
    assert lower.pop("torch") == ["2.6"]
    there = pins(LOWEST)
    assert {name: Version(there[name]) for name in lower} == {name: Version(low) for name, (low,) in lower.items()}


def core():
    """All that a plain installation brings here, followed from the project's own requirements."""
    from importlib.metadata import PackageNotFoundError, requires

    seen = set()
    left = [*PROJECT["dependencies"]]
    while left:
        one = Requirement(left.pop())
        if (one.marker and not one.marker.evaluate({"extra": ""})) or canonical(one.name) in seen:
            continue
        seen.add(canonical(one.name))
        try:
            left += requires(one.name) or []
        except PackageNotFoundError:
            continue
    return seen


def cuda():
    return pins(ROOT / "requirements" / "linux-x86_64-cp311-torch-cuda.txt").keys() - {"torch"}


@pytest.mark.slow
def test_all_that_the_core_needs_in_turn_is_locked():
    assert len(core()) > 30
    assert core() - cuda() - locked().keys() == set()


@pytest.mark.parametrize(
    ("platform", "machine", "python", "libc", "lock"),
    [
        ("linux", "x86_64", (3, 11), "glibc", "linux-x86_64-cp311.txt"),
        ("linux", "x86_64", (3, 12), "glibc", None),
        ("linux", "x86_64", (3, 11), "", None),
        ("linux", "aarch64", (3, 11), "glibc", None),
        ("darwin", "arm64", (3, 11), "", None),
    ],
)
def test_a_lock_is_taken_where_it_fits(monkeypatch, platform, machine, python, libc, lock):
    monkeypatch.setattr(install.sys, "platform", platform)
    monkeypatch.setattr(install.sys, "version_info", python)
    monkeypatch.setattr(install.platform, "machine", lambda: machine)
    monkeypatch.setattr(install.platform, "libc_ver", lambda: (libc, ""))
    monkeypatch.setattr(install.platform, "python_implementation", lambda: "CPython")
    found = install.lock()
    assert (found and found.name) == lock


@pytest.mark.parametrize(
    ("failure", "installed", "said"),
    [
        ("", ["torch-cpu"], ""),
        (
            "ERROR: first\nERROR: no such file\n[notice] new pip\n",
            ["torch-cpu", "torch-cuda"],
            ": ERROR: no such file\n",
        ),
        ("a\nlast\n", ["torch-cpu", "torch-cuda"], ": last\n"),
        ("\n", ["torch-cpu", "torch-cuda"], ": pip said nothing\n"),
    ],
)
def test_nothing_is_installed_but_by_hashes(monkeypatch, capsys, failure, installed, said):
    commands = []

    def run(command, **_):
        commands.append(command[3:])
        failed = failure and "torch-cpu" in command[-1]
        return subprocess.CompletedProcess(command, int(bool(failed)), "", failure)

    monkeypatch.setattr(install, "lock", lambda: LOCKS[0].with_name("linux-x86_64-cp311.txt"))
    monkeypatch.setattr(install.subprocess, "run", run)
    install.main()
    *by_hashes, ours, check = commands
    assert all({"--require-hashes", "--no-deps", ":all:"} < {*words} for words in by_hashes)
    locks = [Path(words[-1]).stem.removeprefix("linux-x86_64-cp311-") for words in by_hashes]
    assert locks == ["pip", "linux-x86_64-cp311", *installed]
    assert {"--no-deps", "--no-build-isolation"} < {*ours}
    assert check == ["check"]
    assert capsys.readouterr().err.endswith(said)
    assert bool(said) == (len(installed) == 2)


def test_the_lowest_versions_come_by_hashes_too_or_not_at_all(monkeypatch):
    commands = []
    monkeypatch.setattr(install, "pip", lambda *words: commands.append(words))
    monkeypatch.setattr(install, "install_torch", lambda path: commands.append(("torch", path.name)))
    monkeypatch.setattr(install, "lock", lambda: LOWEST.with_name("linux-x86_64-cp311.txt"))
    install.main("lowest")
    assert commands[1:3] == [tuple(install.locked(LOWEST)), ("torch", "linux-x86_64-cp311.txt")]
    monkeypatch.setattr(install, "lock", lambda: None)
    with pytest.raises(SystemExit, match="no lock of the lowest versions fits here"):
        install.main("lowest")
    assert len(commands) == 5
