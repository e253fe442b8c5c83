"""A default can change freely: stored folders keep their meaning, and named values are never overruled."""

import json
import shutil
from dataclasses import MISSING, fields, replace
from functools import partial
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.errors import ConfigError
from dsgd.gradients import Sam
from dsgd.provenance.stored_configs import changed_defaults, completed
from dsgd.recording.stored.comparable import comparable_records
from dsgd.recording.stored.opening import rebuild_run
from dsgd.settings.registry import KINDS
from dsgd.settings.spec import RunSpec
from dsgd.storage.files import rows_of
from dsgd.storage.run_folder import read_config, read_history
from dsgd.storage.run_record import read_record
from dsgd.sweeps.results.run_store import read_store, settings_text
from tests.helpers.rows import near
from topologies import GRAPHS

RELEASES = sorted((Path(__file__).parents[1] / "released").glob("*/folders"))
NEW = {
    "evaluation": "light",
    "measure_every": 3,
    "fair_twins": True,
    "batch_size": 7,
    "seed": 5,
    "clip_norm": 0.01,
    "gradient.sam.rho": 0.5,
    "optimizer.sgd.weight_decay": 0.1,
    "algorithm.diloco.outer_lr": 0.3,  # stored as the name alone
    "metric.consensus.offsets": True,  # the first releases lack these three
    "metric.accuracy.sample": 8,
    "partition.dirichlet.min_partition_size": 3,
}
OLD = {"evaluation": "full", "measure_every": 2, "fair_twins": False, "batch_size": 5, "gradient.sam.rho": 0.2}
TINY = {"task": {"name": "digits", "train_size": 60, "test_size": 20}, "model": {"name": "mlp", "widths": [2]}}
TINY |= {"n": 3, "steps": 4}
WORDS = "task=digits task.train_size=60 task.test_size=20 model.widths=[2] n=3 steps=4"


@pytest.fixture
def change(monkeypatch, tmp_path):
    """Return a function that changes defaults as an edit of the source would, by their keys in the record."""

    def change_defaults(defaults):
        for key, value in defaults.items():
            *component, name = key.split(".")
            kind = KINDS[component[0]].table[component[1]] if component else RunSpec
            monkeypatch.setattr(kind.__dataclass_fields__[name], "default", value)
            monkeypatch.setattr(kind, name, value)
            if component:
                values = [f.default for f in fields(kind) if f.default is not MISSING and not f.kw_only]
                monkeypatch.setattr(kind.__init__, "__defaults__", tuple(values))
        metrics = RunSpec.__dataclass_fields__["metrics"]
        monkeypatch.setattr(metrics, "default", tuple(type(metric)() for metric in metrics.default))
        changed_defaults.cache_clear()

    monkeypatch.chdir(tmp_path)
    yield change_defaults
    changed_defaults.cache_clear()


def succeed(dsgd_command, line):
    status, out, err = dsgd_command(*line.split())
    assert status == 0, err
    return out


def meaning(dsgd_command):
    """Return what dsgd makes of the folders in the working directory."""
    runs = [config.parent for config in sorted(Path().glob("*/config.yaml"))]
    opened = [rebuild_run(run, warns=False) for run in runs]
    return {
        "settings": [(one.whole_run.describe() if one.whole_run else None) for one in opened],
        "records": [record.config for record in comparable_records([*map(read_record, runs)])],
        "texts": [settings_text(read_config(run)) for run in runs],
        "table": succeed(dsgd_command, "table sweep"),
    }


def interrupt(folder):
    """Remove the last run of a job, as if it had not begun. Return all histories by the runs' folders."""
    histories = {run.path: read_history(run.path) for run in read_store(Path(folder)).runs}
    shutil.rmtree([*histories][-1])
    return histories


def assert_same_runs(folder, histories):
    runs = [run for run in read_store(Path(folder)).runs if run.state != "replaced"]
    assert len(runs) == len(histories)
    for run, history in zip(runs, histories.values(), strict=True):
        assert_same_rows(read_history(run.path), history)


def assert_same_rows(rows, recorded):
    for now, then in zip(rows, recorded, strict=True):
        if "test_sample_loss_replicas_mean" in then:  # of the earlier light evaluation
            then = {name: value for name, value in then.items() if not name.startswith("test_sample_")}
        assert {name: now[name] for name in then} == near(then, rel=1e-3, abs=1e-5)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")  # of faults that those releases had
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.parent.name)
def test_the_folders_of_every_release_keep_their_meaning(release, change, dsgd_command):
    shutil.copytree(release, Path(), dirs_exist_ok=True)
    before = meaning(dsgd_command)
    change(NEW)
    after = meaning(dsgd_command)
    for one in (before, after):  # a name alone is spelled out once its defaults have changed
        one["settings"] = [config and completed(config) for config in one["settings"]]
    assert after == before

    succeed(dsgd_command, "resume interrupted")
    assert_same_rows(read_history("interrupted"), [*map(json.loads, rows_of(Path("uninterrupted.jsonl")))])

    if Path("sweep/run_index").is_dir():
        histories = interrupt("sweep")
        succeed(dsgd_command, "resume sweep")
        assert_same_runs("sweep", histories)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("job", "runs"),
    [
        ("0.3.0/folders/sweep", ""),
        ("0.5.0/folders/tuned", "tuning"),
        ("0.7.0/folders/batches", ""),
        ("0.7.0/folders/study", ""),
    ],
)
def test_a_released_job_is_resumed_with_its_stored_settings(job, runs, change, dsgd_command, own_parts):
    shutil.copytree((source := RELEASES[0].parents[1] / job).parent, Path(), dirs_exist_ok=True)
    folder = Path(source.name, runs)
    histories = interrupt(folder)
    change(NEW)
    code = "--study signs.py --plugin sign.py" if source.name == "study" else ""
    succeed(dsgd_command, f"resume {source.name} {code}")
    assert_same_runs(folder, histories)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "runs"),
    [("run seed=0,1", "job"), ("tune lr=0.0001,0.0002 --widen 1", "job/tuning")],
)
def test_a_job_keeps_its_defaults_when_they_change_twice(command, runs, change, dsgd_command):
    change(OLD)
    succeed(dsgd_command, f"{command} {WORDS} gradient=sam --workers 1 --out job")
    histories = interrupt(runs)  # of a tuning, the run by which it has widened its grid
    for request in Path(runs).glob("run_index/*/request.json"):
        if json.loads(request.read_text())["order"] > 1:
            shutil.rmtree(request.parent)
    change(NEW)
    for _ in range(2):
        succeed(dsgd_command, "resume job")
        assert_same_runs(runs, histories)


BY_NAME = TINY | {"gradient": "sam"}
KEPT = {
    "keywords": lambda: dsgd.Run(**BY_NAME),
    "with_settings": lambda: dsgd.Run(**TINY).with_settings(gradient="sam", **{"optimizer.momentum": 0.5}),
    "replace": lambda: replace(dsgd.Run(**BY_NAME), gradient_noise=0.1),
    "a file": lambda: dsgd.load_config(BY_NAME),
    "an algorithm's name": lambda: dsgd.Run(**TINY, algorithm="diloco", local_steps=2),
    "a list": lambda: dsgd.Run(**TINY, twins=["centralized", "sam"], metrics=["accuracy", {"name": "consensus"}]),
    "epochs": lambda: dsgd.Run(**BY_NAME | {"steps": None}, epochs=1),
    "own data": lambda: dsgd.Run(task={"name": (DATA, DATA), "partition": "dirichlet"}, n=2, steps=4),
}
DATA = (torch.linspace(-1, 1, 240).reshape(80, 3), torch.arange(80) % 2)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("make", KEPT.values(), ids=KEPT)
def test_a_program_continues_with_the_defaults_of_its_folder(make, change):
    change(OLD)
    longer = {"epochs": 2} if make().epochs else {"steps": 8}
    dsgd.train(make(), out="run")
    whole = dsgd.train(make(), **longer)
    change(NEW)
    assert dsgd.load("run", make()).run.batch_size == OLD["batch_size"]
    assert dsgd.train(make(), **longer, out="run", resume=True).history == whole.history


@pytest.mark.parametrize(
    ("then", "now", "setting"),
    [
        ({"gradient": "sam"}, {}, "gradient"),
        ({"batch_size": 32}, {}, "batch_size"),  # the first default, but not that of its time
        ({"gradient": {"name": "sam", "rho": 0.05}}, {"gradient": "sam"}, "gradient.rho"),
        ({}, {"batch_size": NEW["batch_size"]}, "batch_size"),
        ({}, {"evaluation": "light"}, "evaluation|measure_every"),
        ({"gradient": "sam"}, {"gradient": "sam", "gradient.rho": 0.5}, "gradient.rho"),
        ({"gradient": "sam"}, {"gradient": Sam(rho=0.5)}, "gradient.rho"),
    ],
)
def test_a_setting_that_was_named_then_or_is_named_now_is_a_difference(then, now, setting, change):
    change(OLD)
    dsgd.train(**TINY, **then, out="run")
    change(NEW)
    with pytest.raises(ConfigError, match=setting):
        dsgd.train(**TINY, **now, out="run", resume=True)


def test_a_graph_keeps_the_parameter_that_its_configuration_omits(change, monkeypatch):
    train = partial(dsgd.train, **TINY | {"n": 6}, topology="random_regular", resume=True)
    first = train(out="first")
    monkeypatch.setitem(GRAPHS["random_regular"].__kwdefaults__, "degree", 3)
    change({})
    train(out="second")
    assert train(out="first").history == first.history
    assert dict(dsgd.load("first").run.topology.topology.knobs) == {"degree": 4}
    assert read_config(Path("second"))["topology"]["graph"]["degree"] == 3


def test_a_default_of_light_evaluation_is_that_setting(change):
    named = dsgd.Run(evaluation="light", steps=200)
    change({"evaluation": "light", "measure_every": 3})
    run = dsgd.Run(steps=200)
    assert (run.describe(), run.measure_every) == (named.describe(), 20)
