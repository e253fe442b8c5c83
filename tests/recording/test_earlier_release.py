"""Folders as dsgd 0.2.0 stored them are compared with today's runs, and say where its numbers were wrong."""

import json
import re
import shutil
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import patch

import pytest
import torch
from torch.utils.data import DataLoader, SubsetRandomSampler, TensorDataset

import dsgd
from dsgd.errors import ConfigError, InputError
from dsgd.provenance.own_parts import described
from dsgd.provenance.stored_configs import completed
from dsgd.storage.safe_yaml import read_file, to_text
from tests.helpers.worlds import fault_warning

RELEASED = Path(__file__).parents[1] / "released" / "0.2.0" / "folders"
STORED = read_file(RELEASED / "table" / "config.yaml")
TABLE = {"name": "table", "file": "patients.csv", "y": "outcome", "x": ["age", "dose"]}
LISTS = {"partition": {"name": "index_lists", "file": "lists.json"}}
SMALL = {
    "topology": {"graph": "ring", "n": 2},
    "model": {"widths": [2]},
    "batch_size": 2,
    "steps": 2,
    "metrics": ["consensus"],
    "evaluation": "full",
}


@pytest.fixture(autouse=True)
def files(dsgd_command):
    shutil.copy(RELEASED / "patients.csv", ".")
    shutil.copytree(RELEASED / "table", "table")
    Path("lists.json").write_text(json.dumps([[*range(15)], [*range(45, 60)]]))


def stored(run, folder="old", every=1):
    """Train a run, and leave in its folder only the settings and files that 0.2.0 wrote."""
    config = {name: value for name, value in described(run).items() if name in STORED}
    config["task"] = {name: config["task"][name] for name in STORED["task"]}
    with patch("dsgd.recording.job.described", return_value=config):
        dsgd.train(run, out=folder, checkpoint_every=every)
    assert read_file(Path(folder, "config.yaml"))["task"].keys() == STORED["task"].keys()
    Path(folder, "identity.json").unlink(missing_ok=True)
    shutil.copy("table/env.json", folder)
    return run


@pytest.mark.slow
def test_a_table_with_an_own_module_is_the_same_run(capsys):
    run = stored(dsgd.Run(task=TABLE, **SMALL | {"model": torch.nn.Linear(2, 2)}))
    assert dsgd.train(run, out="old", resume=True).history[-1]["step"] == 2
    assert "can be wrong (some modules of your own" in capsys.readouterr().err
    assert dsgd.train(replace(run, steps=3), out="old", resume=True).history[-1]["step"] == 3
    assert "can be wrong (some modules of your own" in capsys.readouterr().err
    other = replace(run, steps=3, task=replace(run.task, data=replace(run.task.data, missing="drop")))
    with pytest.raises(ConfigError, match=r"task\.missing is drop instead of "):
        dsgd.train(other, out="old", resume=True)


def test_every_stored_part_is_completed_to_what_is_written_today():
    today = dsgd.load("table").run.describe()
    assert {name: completed(STORED)[name] for name in today} == today


def test_future_parameters_and_inner_parts_are_completed_but_no_namesake(own_parts):
    @dsgd.register("metric", "grown")
    @dataclass(frozen=True)
    class Grown:
        every: int | None = None
        later: tuple[int, ...] = (1, 2)

        def __call__(self, snapshot):
            return {}

    namesake = {"name": "mlp", "sha256": "0", "smooth": False}
    found = completed({"metrics": [{"name": "grown", "every": 3}], "model": namesake})
    assert (found["metrics"], found["model"]) == ([{"name": "grown", "every": 3, "later": [1, 2]}], namesake)
    table = {name: value for name, value in STORED["task"].items() if name != "partition"}
    inner = completed({"pretraining": {"name": "pretrained", "data": table}})["pretraining"]["data"]
    assert inner | {"partition": {"name": "iid"}} == completed({"task": table})["task"]
    assert inner != table


def test_seeds_of_two_releases_differ_in_the_seed_alone(dsgd_command):
    shutil.copytree("table", "new")
    then = STORED | {"backend": {"name": "processes"}}
    now = then | dsgd.load("table").run.describe() | {"seed": 1, "backend": {"name": "processes", "carrier": "auto"}}
    for folder, config in (("table", then), ("new", now)):
        Path(folder, "config.yaml").write_text(to_text(config))
    assert [dict(key.settings) for key in dsgd.load_runs("table", "new")] == [{"seed": 0}, {"seed": 1}]
    assert json.loads(dsgd_command("compare", "table", "new", "--json")[1])["settings"] == {"seed": [0, 1]}


@pytest.mark.slow
def test_wrong_index_lists_open_warn_and_do_not_continue(dsgd_command, capsys):
    run = stored(dsgd.Run(task=TABLE | LISTS, **SMALL))
    wrong = "dsgd 0.2.0, whose numbers were wrong (index_lists"
    assert dsgd.load("old", run).history[-1]["step"] == 2
    assert wrong in capsys.readouterr().err
    dsgd.train(run, out="old", resume=True)
    assert wrong in capsys.readouterr().err
    assert wrong in dsgd_command("resume", "old")[2]
    status, _, err = dsgd_command("resume", "old", "steps=3")
    assert (status, wrong in err, "new folder" in err) == (2, True, True)
    assert read_file(Path("old/config.yaml"))["steps"] == 2

    shutil.rmtree("old/checkpoints")
    Path("old/summary.json").unlink()
    for _ in ("starts again, with today's numbers", "is reused"):
        dsgd.train(run, out="old", resume=True)
    assert "wrong" not in capsys.readouterr().err


def test_tf32_was_wrong_on_a_gpu_only():
    run, machine = dsgd.Run(precision="tf32"), Path("table/env.json")
    assert fault_warning(Path("table"), run) == ""
    machine.write_text(machine.read_text().replace('"cpu"', '"cuda (imitated)"'))
    assert "precision=tf32 rounded the gossip" in fault_warning(Path("table"), run)
    machine.write_text(machine.read_text().replace("0.2.0", dsgd.__version__))
    assert fault_warning(Path("table"), run) == ""


@pytest.mark.slow
def test_a_table_that_is_read_differently_names_the_release(dsgd_command, capsys):
    """One more ward stands for two codes that 0.2.0 took for one."""
    table, doubt = Path("patients.csv"), "this release may read the same table differently.*use dsgd 0.2.0"
    run = stored(dsgd.Run(task=TABLE, **SMALL))
    table.write_text(table.read_text().replace(",b,", ",z,", 8).replace("74,", "75,"))
    result = dsgd.load("table")
    for refused in (result.model, dsgd.load("table", result.run).model):
        with pytest.raises(InputError, match=r"1.weight with shape \(4, 4\); expected \(4, 5\)"):
            refused()
    assert re.search(doubt, capsys.readouterr().err)
    with pytest.raises(InputError, match=r"other examples in patients\.csv"):
        result.probe()
    for words in (("probe", "table"), ("resume", "table"), ("resume", "old", "steps=3")):
        assert "may read the same table differently" in dsgd_command(*words)[2]
    with pytest.raises(ConfigError, match=doubt):
        dsgd.train(run, out="old", resume=True)
    assert isinstance(dsgd.load("old").model(), torch.nn.Module)  # its shapes fit


@pytest.mark.slow
def test_a_loader_that_lost_examples_to_drop_last_gives_its_model_with_a_warning(capsys):
    x = torch.randn(103, 5, generator=torch.Generator().manual_seed(0))
    data = TensorDataset(x, (x.sum(1) > 0).long())

    def run_on(count):
        loader = DataLoader(data, batch_size=16, sampler=SubsetRandomSampler(range(count)), drop_last=True)
        return dsgd.Run(task=dsgd.data.from_torch(loader, data), **SMALL)

    trained = dsgd.train(run_on(80), out="old")  # 0.2.0 read 80 of 90
    with pytest.raises(ConfigError, match="size is 90 instead of 80"):
        dsgd.load("old", run_on(90))
    Path("old/identity.json").unlink(missing_ok=True)
    shutil.copy("table/env.json", "old")
    assert dsgd.load("old", run_on(90)).model()(x).equal(trained.model()(x))
    assert "warning: old: the examples of Own differ" in capsys.readouterr().err
    with pytest.raises(ConfigError, match=r"model\.widths"):
        dsgd.load("old", replace(run_on(90), model={"widths": [3]}))
    with pytest.raises(ConfigError, match="another run"):
        dsgd.train(run_on(90), out="old", resume=True)


def test_without_its_final_state_a_run_gets_no_more_steps_and_the_refusal_says_why():
    run = stored(dsgd.Run(task=TABLE, **SMALL), every=2)
    shutil.rmtree("old/checkpoints")
    with pytest.raises(ConfigError, match="see final_state_mb"):
        dsgd.train(replace(run, steps=3), out="old", resume=True)
