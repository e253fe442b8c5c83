"""Older folders are read into today's form, and those whose training was wrong say so and do not continue."""

import json
import pickle
import runpy
import shutil
import sys
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

import dsgd
from dsgd.data import Digits
from dsgd.errors import ConfigError
from dsgd.recording.stored import migrations
from dsgd.recording.stored.comparable import comparable_records
from dsgd.storage.run_record import read_record
from dsgd.storage.safe_yaml import read_file, to_text
from dsgd.storage.weight_files import read_weight_file
from tests.helpers.worlds import forget_corrections
from tests.recording.test_same_run import Ending

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("dsgd_command")]

RELEASED = Path(__file__).parents[1] / "released"
SMALL = {"model": "linear", "n": 2, "steps": 4, "batch_size": 4, "measure_every": 2}


def interrupt(run, folder):
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=folder, checkpoint_every=2, observers=[Ending(3)])


@pytest.fixture
def wrong_folders(monkeypatch):
    """Copy a release's folders with corrected behaviours into the working directory, and return their runs."""

    def copy(release):
        shutil.copytree(RELEASED / release / "wrong", ".", dirs_exist_ok=True)
        monkeypatch.syspath_prepend(Path.cwd())
        return import_module("runs").runs()

    yield copy
    for name in ("runs", "net"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize("prefix", ["", "interrupted_"])
@pytest.mark.parametrize(
    ("release", "name", "words"),
    [
        ("0.3.0", "links", "thousands separators"),
        ("0.4.0", "units", "node names, units"),
        ("0.4.0", "units_synchronous", "stored seconds can be wrong"),
        ("0.4.0", "header", "header was read as an edge"),
        ("0.4.0", "validated", None),
        ("0.5.0", "clients", "by position"),
        ("0.6.0", "clients", "by position"),
        ("0.6.0", "lists", "index lists counted"),
    ],
)
def test_show_and_report_name_the_fault(dsgd_command, undrawn, release, prefix, name, words):
    shutil.copytree(RELEASED / release / "wrong", ".", dirs_exist_ok=True)
    for command in ("show", "report"):
        status, _, err = dsgd_command(command, prefix + name)
        assert status == 0, err
        assert words in err if words else "wrong" not in err
    assert not words or words in Path(prefix + name, "report.html").read_text(encoding="utf-8")


@pytest.mark.parametrize("folder", ["loss", "interrupted_loss"])
def test_the_warm_start_that_the_error_proposes_has_the_weights_and_buffers(wrong_folders, folder):
    run = wrong_folders("0.4.0")["loss"]
    with pytest.raises(ConfigError, match=f"probabilities for logits.*pretraining=saved pretraining.path={folder}$"):
        dsgd.train(run, steps=20, out=folder, resume=True)

    warm = replace(run, pretraining={"name": "saved", "path": folder})
    saved = read_weight_file(Path(warm.pretraining.path), module=import_module("net").Net()).leaves
    started = warm.pretraining.start(warm.model, warm.task.data.load(), 0).state_dict()
    for name in ("1.weight", "0.running_mean", "0.running_var"):
        torch.testing.assert_close(started[name].double(), saved[name].mean(dim=0), rtol=1e-6, atol=1e-6)
    assert started["0.running_mean"].any()
    assert dsgd.train(warm, out="new").fault == ""


def test_a_file_that_is_refused_today_stops_a_resume_before_it_writes(wrong_folders):
    run = wrong_folders("0.3.0")["links"]
    log = Path("interrupted_links/metrics.jsonl").read_bytes()
    with pytest.raises(ConfigError, match="thousands separators"):
        dsgd.train(run, steps=20, out="interrupted_links", resume=True)
    assert Path("interrupted_links/metrics.jsonl").read_bytes() == log
    assert read_file(Path("interrupted_links/config.yaml"))["steps"] == 15


@pytest.mark.parametrize("name", ["held_out", "validated"])
def test_a_run_on_the_last_examples_continues_with_them(wrong_folders, name):
    run = wrong_folders("0.4.0")[name]
    finished = dsgd.load(name, run)
    continued = dsgd.train(run, out=f"interrupted_{name}", resume=True)
    torch.testing.assert_close(continued.params, finished.params)
    assert continued.history[-1]["test_loss_mean_model"] == pytest.approx(finished.history[-1]["test_loss_mean_model"])


def test_a_wrong_run_without_a_checkpoint_starts_again_and_is_then_right(wrong_folders, capsys):
    run = wrong_folders("0.4.0")["loss"]
    shutil.rmtree("interrupted_loss/checkpoints")
    assert dsgd.train(run, out="interrupted_loss", resume=True).fault == ""
    longer = dsgd.train(run, steps=20, out="interrupted_loss", resume=True)
    assert longer.history[-1] == dsgd.train(run, steps=20, evaluation="full").history[-1]
    assert "wrong" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("release", "factor", "continues"), [("0.7.0", 1, True), ("0.7.0", 1.01, False), (None, 1.01, True)]
)
def test_an_older_checkpoint_continues_only_if_step_0_agrees_with_its_log(release, factor, continues):
    run = dsgd.Run(**SMALL)
    interrupt(run, "old")
    forget_corrections("old", release=release)
    log = Path("old/metrics.jsonl")
    first, *others = map(json.loads, log.read_text().splitlines())
    first["test_loss_mean_model"] *= factor
    log.write_text("".join(json.dumps(row) + "\n" for row in (first, *others)))
    if continues:
        assert dsgd.train(run, out="old", resume=True).history[-1] == dsgd.train(run).history[-1]
    else:
        with pytest.raises(ConfigError, match="other numbers at step 0"):
            dsgd.train(run, out="old", resume=True)


@pytest.mark.parametrize(
    ("setting", "part"), [("network", {"name": "wan"}), ("links", {"name": "table", "absent_in": [[0, 1, 2]]})]
)
def test_a_configuration_may_spell_out_legacy_only_as_false(dsgd_command, setting, part):
    Path("c.yaml").write_text(to_text(SMALL | {"task": "digits", setting: part | {"legacy": False}}))
    assert dsgd_command("run", "c.yaml", "--out", "r")[0] == 0
    assert "legacy" not in Path("r/config.yaml").read_text()
    Path("c.yaml").write_text(to_text(SMALL | {"task": "digits", setting: part | {"legacy": True}}))
    status, _, err = dsgd_command("run", "c.yaml", "--out", "other")
    assert (status, f"{setting}.legacy: got true; expected no such setting" in err) == (2, True), err


@pytest.mark.parametrize(("twins", "folders"), [([], 1), (["centralized"], 2)])
def test_a_sweep_with_unfair_twins_is_reused_only_if_it_has_no_twin(twins, folders):
    run = dsgd.Run(**SMALL, twins=twins, optimizer="adamw")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dsgd.sweeps.placement.SCHEME", 0)
        dsgd.sweep(replace(run, fair_twins=False), seed=[0], out="sweep")
    forget_corrections("sweep", release="0.7.0")
    dsgd.sweep(run, seed=[0], out="sweep")
    assert len([*Path("sweep/runs").iterdir()]) == folders

    dsgd.sweep(run, seed=[1], out="sweep")
    settings = [dict(key.settings) for key in dsgd.load_runs("sweep")]
    unfair = [one["seed"] for one in settings if one.get("fair_twins") is False]
    assert (len(settings), unfair) == (folders + 1, [0] if twins else [])


def test_a_folder_of_today_opens_without_a_look_for_faults(dsgd_command, monkeypatch):
    def fail(*_):
        pytest.fail("the data were loaded, or a model was built")

    dsgd.train(dsgd.Run(**SMALL), out="new")
    monkeypatch.setattr(migrations, "FAULTS", tuple(replace(fault, concerns=fail) for fault in migrations.FAULTS))
    monkeypatch.setattr(Digits, "load", fail)
    monkeypatch.setattr(dsgd.models.Linear, "build", fail)
    assert dsgd.load("new").fault == ""
    assert dsgd_command("show", "new")[0] == 0


@pytest.mark.parametrize("module", ["dsgd.recording.known_faults", "dsgd.recording.stored.upgrades.from_0_2"])
def test_a_pickled_result_of_an_older_folder_is_a_result(module):
    assert pickle.loads(f"c{module}\nEarlierResult\n.".encode()) is dsgd.Result


def test_a_data_set_that_was_pickled_with_its_older_splits_loads():
    load = object.__new__(pickle.loads(b"cdsgd.data.derived.inner_splits\n_LegacyLoad\n."))
    load.source = Digits(train_size=8)
    assert len(load().train) == 8
    load.reloaded = Digits(train_size=4).load()
    assert len(load().train) == 4


@pytest.fixture
def wrong_of_0_4(tmp_path, monkeypatch, dsgd_command):
    monkeypatch.chdir(shutil.copytree(Path(__file__).parents[1] / "released/0.4.0/wrong", tmp_path / "wrong"))


@pytest.mark.slow
def test_no_mean_has_a_faulty_run_and_a_corrected_one(wrong_of_0_4, dsgd_command):
    assert dsgd_command("run", "units/config.yaml", "seed=1", "--out", "again")[0] == 0
    status, out, err = dsgd_command("table", "units", "again", "--y", "simulated_seconds")
    assert (status, "±" in out, "may have been read" in " ".join(out.split())) == (0, False, True), out + err
    for words in (["plot", "--out", "curves.svg"], ["compare", "--out", "page.html"]):
        assert dsgd_command(words[0], "units", "again", *words[1:])[0] == 0


@pytest.mark.slow
def test_a_stored_configuration_repeats_its_split(wrong_of_0_4, dsgd_command):
    name = "validated"
    assert dsgd_command("run", f"{name}/config.yaml", "--out", "same")[0] == 0
    assert dsgd_command("run", f"{name}/config.yaml", "task.last=false", "--out", "other")[0] == 0
    then, same, other = (dsgd.load(folder).data_sha256 for folder in (name, "same", "other"))
    assert then == same != other
    records = comparable_records([read_record(Path(folder)) for folder in (name, "same", "other")])
    assert [record.config["task"]["last"] for record in records] == [True, True, False]
    (of_program,) = comparable_records([read_record(Path("held_out"))])
    assert of_program.config["task"]["last"] is True


@pytest.mark.slow
def test_a_fault_in_the_stored_settings_is_named_whatever_run_is_given(wrong_of_0_4, dsgd_command, monkeypatch):
    monkeypatch.setitem(sys.modules, "net", SimpleNamespace(**runpy.run_path("net.py")))
    run = runpy.run_path("runs.py")["runs"]()["header"]
    assert "as an edge" in dsgd.load("header", run).fault
    status, _, err = dsgd_command("resume", "interrupted_header")
    assert (status, "as an edge" in err, "pretraining=saved" in err) == (2, True, True), err
