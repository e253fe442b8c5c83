"""What a release promises: one version everywhere, a valid citation, and a lock that holds all that CI installs."""

import re
import tomllib
from pathlib import Path
from types import SimpleNamespace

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
LOCK = ROOT / "requirements" / "linux-x86_64-cp314.txt"
TORCH = ROOT / "requirements" / "linux-x86_64-cp314-torch.txt"
LOWEST = ROOT / "requirements" / "linux-x86_64-cp314-lowest.txt"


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
    """What `make test` installs, without the parts of CUDA."""
    return pins(LOCK) | {"torch": pins(TORCH)["torch"]}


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
    assert there.items() <= tested.items()
    assert not cuda() & tested.keys()


def test_the_versions_that_messages_call_tested_are_those_of_the_constraints():
    assert TESTED.items() <= pins(ROOT / "constraints.txt").items()


@pytest.mark.parametrize("line", [r"\g<0>", ""], ids=["unchanged", "deleted"])
def test_make_lock_completes_the_constraints(monkeypatch, tmp_path, line):
    constraints = (ROOT / "constraints.txt").read_text("utf-8")
    torch = re.search(r"^(torch==\S+)\n", constraints, re.M)
    (tmp_path / "constraints.txt").write_text(constraints.replace(torch[0], torch.expand(line)))
    monkeypatch.setattr(locking, "ROOT", tmp_path)
    locking.complete_constraints([torch[1]])
    assert (tmp_path / "constraints.txt").read_text() == constraints


def test_the_lowest_versions_that_the_project_admits_are_locked_for_make_lowest():
    """But for torch's: its old builds for CPUs are not in the index."""
    extras = PROJECT["optional-dependencies"]
    asked = [*PROJECT["dependencies"], *extras["fast"], *extras["topology"]]
    lower = {name_of(one): re.findall(r">=([\d.]+)", one) for one in asked}
    assert lower.pop("torch") == ["2.10"]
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
    return pins(TORCH).keys() - {"torch"}


@pytest.mark.slow
def test_all_that_the_core_needs_in_turn_is_locked():
    assert len(core()) > 30
    assert core() - cuda() - locked().keys() == set()


@pytest.mark.parametrize(
    ("platform", "machine", "python", "libc", "lock"),
    [
        ("linux", "x86_64", (3, 14), "glibc", "linux-x86_64-cp314.txt"),
        ("linux", "x86_64", (3, 15), "glibc", None),
        ("linux", "x86_64", (3, 14), "", None),
        ("linux", "aarch64", (3, 14), "glibc", None),
        ("darwin", "arm64", (3, 14), "", None),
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
    ("torch", "kept"),
    [([], False), (["2.13.0+cpu"], False), ([TESTED["torch"]], False), ([f"{TESTED['torch']}+cpu"], True)],
)
def test_nothing_is_installed_but_by_hashes_and_a_torch_for_cpus_is_kept(monkeypatch, torch, kept):
    commands = []
    monkeypatch.setattr(install, "lock", lambda: LOCK)
    monkeypatch.setattr(install, "pip", lambda *words: commands.append(words))
    monkeypatch.setattr(install, "distributions", lambda name: [SimpleNamespace(version=one) for one in torch])
    install.main()
    *by_hashes, ours, check = commands
    assert all({"--require-hashes", "--no-deps", ":all:"} < {*words} for words in by_hashes)
    assert [Path(words[-1]) for words in by_hashes] == ([LOCK] if kept else [LOCK, TORCH])
    assert {"--no-deps", "--no-build-isolation"} < {*ours}
    assert check == ("check",)


def test_the_lowest_versions_come_by_hashes_too_or_not_at_all(monkeypatch):
    commands = []
    monkeypatch.setattr(install, "pip", lambda *words: commands.append(words))
    monkeypatch.setattr(install, "install_torch", lambda path: commands.append(("torch", path.name)))
    monkeypatch.setattr(install, "lock", lambda: LOCK)
    install.main("lowest")
    assert commands[:2] == [tuple(install.locked(LOWEST)), ("torch", "linux-x86_64-cp314.txt")]
    monkeypatch.setattr(install, "lock", lambda: None)
    with pytest.raises(SystemExit, match="no lock of the lowest versions fits here"):
        install.main("lowest")
    assert len(commands) == 4
