"""A study's finished runs go to another machine in one file."""

import json
import shutil

import pytest

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.study import StudyError, conduct, portable

STUDY = '''"""A question."""
from dataclasses import dataclass
import dsgd
from dsgd.study import Report

question = "?"
accepts_divergence = True

@dataclass(frozen=True)
class Settings:
    seeds: int = 2
    seed: int = 0
    looks: int = 1

presets = {"standard": Settings()}

def runs(settings):
    knobs = {"task": "digits", "gossip": {"name": "until", "trace_xi": 1e-4}, "metrics": ("accuracy",)}
    make = lambda lr, seed: dsgd.Run(n=2, steps=3, lr=lr, seed=seed, **knobs)
    return dsgd.grid(make, lr=[0.1, 1e9], seed=[0, 1])

def report(settings, results):
    return Report([results.final("test_loss_mean_model", lr=0.1).sample.claim("a", "claim", 0.0, None, "> 0")])
'''


class NothingToTrain:
    def train(self, run, observers=(), world=None, keeper=None):
        pytest.fail("a finished run was trained again")


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """The study's file, its folder after all runs, and its summary."""
    folder = tmp_path_factory.mktemp("study")
    (file := folder / "asked.py").write_text(STUDY)
    summary = conduct(str(file), out=folder / "here", backend=LocalBackend("cpu"))
    return str(file), folder / "here", summary


@pytest.mark.slow
def test_another_machine_goes_on_from_the_file_alone(finished, tmp_path):
    study, here, summary = finished
    assert str(here) not in (here / portable.FILE).read_text()
    (there := tmp_path / "there").mkdir()
    shutil.copy(here / portable.FILE, there)
    again = conduct(study, out=there, backend=NothingToTrain())
    assert again["claims"] == summary["claims"]
    assert (there / portable.FILE).read_bytes() == (here / portable.FILE).read_bytes()
    assert dict(dsgd.load_runs(here)) == dict(dsgd.load_runs(there))
    assert dict(dsgd.load_runs(here).on("wan")) == dict(dsgd.load_runs(there).on("wan"))  # by the recorded rounds


@pytest.mark.slow
def test_runs_that_finished_before_an_error_are_in_the_file(finished, tmp_path):
    study, _, _ = finished

    class Breaks:
        def __init__(self):
            self.left = 3

        def train(self, run, observers=(), world=None, keeper=None):
            self.left -= 1
            if not self.left:
                raise RuntimeError("broken")
            return LocalBackend("cpu").train(run, observers)

    with pytest.raises(StudyError):
        conduct(study, out=tmp_path / "out", backend=Breaks())
    assert len((tmp_path / "out" / portable.FILE).read_text().splitlines()) == 3


@pytest.mark.slow
def test_deleted_runs_are_trained_again(finished, tmp_path):
    study, here, _ = finished
    shutil.copytree(here, tmp_path / "copy")
    shutil.rmtree(tmp_path / "copy" / "runs")
    assert conduct(study, out=tmp_path / "copy", backend=LocalBackend("cpu"))["trained"] == 4


def test_a_run_that_is_finished_here_stays_as_it_is(finished):
    study, here, _ = finished
    before = {path: path.stat().st_mtime_ns for path in here.glob("runs/*/*")}
    conduct(study, out=here, backend=NothingToTrain())
    assert {path: path.stat().st_mtime_ns for path in here.glob("runs/*/*")} == before


@pytest.mark.parametrize(
    "change",
    [
        lambda line: {"run": "../outside"},
        lambda line: {"run": 7},
        lambda line: {"rows": []},
        lambda line: {"rows": None},
        lambda line: {"summary": []},
    ],
)
def test_a_damaged_line_is_named_and_nothing_is_written_outside(finished, tmp_path, change):
    study, here, _ = finished
    first, *others = (here / portable.FILE).read_text().splitlines()
    (there := tmp_path / "there" / "inner").mkdir(parents=True)
    line = json.loads(first)
    (there / portable.FILE).write_text("\n".join([*others, json.dumps(line | change(line))]) + "\n")
    with pytest.raises(ValueError, match=r"runs\.jsonl, line 4"):
        conduct(study, out=there, backend=NothingToTrain())
    assert [path.name for path in (tmp_path / "there").iterdir()] == ["inner"]
