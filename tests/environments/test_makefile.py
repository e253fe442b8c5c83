"""The Makefile refuses an unsupported Python, and `make thorough` continues after a failure."""

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

ROOT = Path(__file__).parents[2]
SUPPORTED = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text("utf-8"))
VERSION = (ROOT / ".python-version").read_text("utf-8").strip()
KINDS = ["real-packages", "lowest", "environments", "deployment"]
KINDS += [f"thorough-{kind}" for kind in ("ordinary", "examples", "reference", "gpu", "wheel", "cluster", "chaos")]


@pytest.fixture
def make(tmp_path):
    """Run make in an empty project, where the program `./fake` is the given shell script."""
    for name in ("Makefile", "pyproject.toml", "constraints.txt", ".python-version"):
        shutil.copy(ROOT / name, tmp_path)

    def run(*arguments, fake=""):
        (tmp_path / "fake").write_text(f"#!/bin/sh\n{fake}\n")
        (tmp_path / "fake").chmod(0o755)
        variables = {"PATH": os.environ["PATH"]}
        return subprocess.run(["make", *arguments], cwd=tmp_path, env=variables, capture_output=True, text=True)

    return run


@pytest.mark.parametrize("target", ["demo", "test", "cpu-torch", "lowest"])
@pytest.mark.parametrize("version", ["3.13", "3.15", ""])
def test_an_unsupported_python_gets_one_sentence(make, target, version):
    ended = make(target, "PYTHON=./fake", fake=f"echo {version}")
    (line,) = (ended.stdout + ended.stderr).splitlines()
    assert ended.returncode == 2
    assert f"dsgd needs Python {VERSION}, but ./fake is {version or 'missing'};" in line


@pytest.mark.parametrize("version", SUPPORTED)
def test_the_demo_shows_its_installation_on_a_supported_python(make, version):
    ended = make("--dry-run", "demo", "PYTHON=./fake", fake=f"echo {version}")
    assert (ended.returncode, "pip install" in ended.stdout, "--quiet" in ended.stdout) == (0, True, False)


@pytest.mark.parametrize(
    "document", ["README.md", "docs/start/tutorial.md", "docs/start/install.md", "docker/README.md"]
)
def test_the_documents_name_the_supported_pythons(document):
    assert f"Python {VERSION}" in (ROOT / document).read_text("utf-8")


@pytest.mark.parametrize("failing", [[], ["real-packages", "thorough-gpu"]])
def test_thorough_runs_every_kind_and_lists_the_failed_ones(make, failing):
    fake = f'echo "ran $2"; case $2 in {"|".join(failing) or "none"}) exit 1;; esac'
    ended = make("--old-file=.venv/installed-dev", "thorough", "MAKE=./fake", fake=fake)
    assert re.findall(r"^ran (.*)", ended.stdout, re.MULTILINE) == KINDS
    verdict = f"thorough {'FAILED' if failing else 'passed'}: {' '.join(failing or KINDS)}"
    assert (bool(ended.returncode), ended.stdout.splitlines()[-1]) == (bool(failing), verdict)


def test_pip_admits_only_the_supported_pythons():
    admitted = SpecifierSet(tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["requires-python"])
    assert [*admitted.filter(f"3.{minor}" for minor in range(30))] == SUPPORTED == [VERSION]
