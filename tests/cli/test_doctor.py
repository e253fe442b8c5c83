"""`dsgd doctor`, and the versions that dsgd asks for."""

import json
import tomllib
from pathlib import Path

import pytest
import torch
from packaging.requirements import Requirement

from dsgd.cli.info import doctor
from tests.helpers.commands import SMALL


def test_the_doctor_reports_and_changes_nothing(dsgd_command, tmp_path):
    status, out, _ = dsgd_command("doctor", "--json")
    found = json.loads(out)
    assert (status, found["data"]["digits"], found["runs_writable"]) == (0, "found", True)
    assert "task.download=true" in found["data"]["fashion_mnist"]
    assert torch.__version__.startswith(found["packages"]["torch"])  # whose metadata may leave out its +cu130
    assert not list(tmp_path.iterdir())
    assert "packages.torch" in dsgd_command("doctor")[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("version", "warns"), [("2.5.1+cpu", True), ("2.6.0", False), ("2.13.1+cpu", False), ("3.0.0a1", False)]
)
def test_an_older_torch_is_warned_about_and_not_refused(dsgd_command, monkeypatch, version, warns):
    monkeypatch.setattr(doctor.metadata, "requires", lambda package: ["torch>=2.6"])
    monkeypatch.setattr(doctor, "installed", lambda package: version)
    status, _, err = dsgd_command("run", *SMALL, "steps=1")
    assert status == 0
    assert err.count(f"warning: torch {version} is older than dsgd asks for: pip install 'torch>=2.6'") == warns


def test_the_doctor_names_each_package_that_is_missing_or_too_old(monkeypatch):
    wanted = ["ray>=2.52", "scikit-learn>=1.4", "torch<3,>=2.6", "typer>=0.19.1", "numba>=0.60; extra == 'fast'"]
    there = {"scikit-learn": "1.10.0", "torch": "2.6.0", "typer": "0.19.0"}
    monkeypatch.setattr(doctor.metadata, "requires", lambda package: wanted)
    monkeypatch.setattr(doctor, "installed", there.get)
    assert sorted(doctor.version_warnings()) == [
        "ray is not installed: pip install 'ray>=2.52'",
        "typer 0.19.0 is older than dsgd asks for: pip install 'typer>=0.19.1'",
    ]


def test_without_its_package_s_metadata_dsgd_asks_for_any_torch(monkeypatch):
    monkeypatch.setattr(doctor.metadata, "requires", lambda package: None)
    assert doctor.version_warnings() == []
    monkeypatch.setattr(doctor, "installed", lambda package: None)
    assert doctor.version_warnings() == ["torch is not installed: pip install 'torch'"]


def test_versions_with_known_faults_are_excluded():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (wandb,) = (Requirement(line) for line in project["optional-dependencies"]["track"] if "wandb" in line)
    assert "0.19.9" not in wandb.specifier  # it cannot log the runs of a stack side by side
