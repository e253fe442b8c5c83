"""Runs with equal settings keep their names when their sweep is loaded."""

import pytest

import dsgd
from dsgd.models import Linear

RUN = dsgd.Run(model="linear", n=4, steps=2)
LOSS = "test_loss_mean_model"


def ablation(zero):
    return {
        "default": RUN,
        "no noise": RUN.with_settings(gradient_noise=zero),
        "noisy": RUN.with_settings(gradient_noise=1.0),
    }


def with_seeds(zero):
    runs = ablation(zero)
    return dsgd.grid(lambda arm, seed: runs[arm].with_settings(seed=seed), arm=[*runs], seed=[0, 1])


def only_equal(zero):
    return {"default": RUN, "no noise": RUN.with_settings(gradient_noise=zero)}


@pytest.mark.parametrize("zero", [0, 0.0], ids=["int", "float"])
@pytest.mark.parametrize("make", [ablation, with_seeds, only_equal])
def test_a_loaded_sweep_has_the_keys_that_its_call_returned(make, zero, tmp_path):
    returned = dsgd.sweep(make(zero), out=tmp_path)
    loaded = dsgd.load_runs(tmp_path)
    assert [str(key).removeprefix("run=") for key in loaded] == [*map(str, returned)]
    assert [rows[-1][LOSS] for rows in loaded.values()] == [rows[-1][LOSS] for rows in returned.values()]


@pytest.mark.parametrize("zero", [0, 0.0], ids=["int", "float"])
def test_commands_name_each_of_equal_runs(zero, dsgd_command, tmp_path):
    dsgd.sweep(ablation(zero), out=tmp_path / "runs")
    table = dsgd_command("table", str(tmp_path / "runs"))[1]
    assert dsgd_command("report", str(tmp_path / "runs"))[0] == 0
    page = (tmp_path / "runs" / "report.html").read_text()
    for name in ablation(zero):
        assert name in table
        assert f"run={name}" in page


def test_two_spellings_of_a_value_are_not_averaged_as_seeds(tmp_path):
    dsgd.sweep(RUN, model=["linear", Linear(), "mlp"], seed=[0, 1], out=tmp_path)
    assert len(dsgd.load_runs(tmp_path).final(LOSS, model="linear").sample.values) == 2


def test_two_single_runs_with_0_and_0_0_are_told_apart_by_folder(tmp_path):
    for name, run in only_equal(0).items():
        dsgd.train(run, out=tmp_path / name)
    loaded = dsgd.load_runs(tmp_path / "default", tmp_path / "no noise")
    assert [key["folder"] for key in loaded] == [str(tmp_path / "default"), str(tmp_path / "no noise")]


def test_equal_runs_keep_their_names_when_a_command_extends_them(dsgd_command, tmp_path):
    dsgd.sweep(ablation(0.0), out=tmp_path)
    code, _, err = dsgd_command("resume", str(tmp_path), "steps=4")
    assert code == 0, err
    loaded = dsgd.load_runs(tmp_path)
    assert [(key["run"], rows[-1]["step"]) for key, rows in loaded.items()] == [(name, 4) for name in ablation(0)]
