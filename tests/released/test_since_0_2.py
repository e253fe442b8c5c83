"""What releases hold from 0.2.0 on: plug-ins, a torchrun loop, a table, results to load and reuse, DiLoCo resumed."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import dsgd
from dsgd.storage import read_ensemble, read_history
from tests.helpers.rows import near

HERE = Path(__file__).parent
RELEASES = sorted(path.parents[1] for path in HERE.glob("*/folders/interrupted_diloco"))
SWEEP = "task=digits topology.n=4 batch_size=4 model.widths=[2] steps=10 seed=0,1 topology.graph=ring,complete"


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def folders(request, tmp_path, dsgd_command):
    """Copies of a release's folders in the working directory."""
    shutil.copytree(request.param / "folders", tmp_path, dirs_exist_ok=True)
    return tmp_path


@pytest.mark.slow
def test_a_run_on_a_table_opens_and_trains_again(folders, dsgd_command):
    assert dsgd_command("show", "table")[0] == 0
    assert dsgd_command("run", "table/config.yaml", "--out", "again")[0] == 0
    then, now = dsgd.load("table").history[-1], read_history(folders / "again")[-1]
    assert {name: now[name] for name in then} == near(then, rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("run", ["finished", "own_graph", "table"])
def test_a_run_is_loaded_with_its_model(folders, run):
    result, stored = dsgd.load(run), read_ensemble(folders / run)
    assert result.history[-1] == near(read_history(folders / run)[-1])
    torch.testing.assert_close(dict(result.model().state_dict()), {name: leaf.mean(0) for name, leaf in stored.items()})


@pytest.mark.slow
def test_the_runs_of_a_sweep_are_loaded(folders):
    then = [read_history(run)[-1]["consensus_distance"] for run in folders.glob("sweep/runs/*ring*")]
    assert dsgd.load_runs("sweep").final("consensus_distance", graph="ring").mean == pytest.approx(sum(then) / 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("folder", "command"),
    [("sweep", f"run {SWEEP}"), ("study", "study ./signs.py --preset smoke --plugin sign.py")],
    ids=["sweep", "study"],
)
def test_finished_runs_are_not_trained_again(folders, dsgd_command, own_parts, folder, command):
    def events():
        return {path: path.read_bytes() for path in (folders / folder).glob("runs/*/events.jsonl")}

    then = events()
    assert dsgd_command(*command.split(), "--out", folder)[0] == 0
    assert then
    assert events() == then


@pytest.mark.slow
def test_diloco_goes_on_inside_a_round_to_the_same_parameters(folders, dsgd_command):
    run = folders / "interrupted_diloco"
    assert dsgd_command("resume", run.name, "--other-version")[0] == 0
    whole = map(json.loads, (folders / "uninterrupted_diloco.jsonl").read_text("utf-8").splitlines())
    for then, now in zip(whole, read_history(run), strict=True):
        del then["bytes_sent"]  # 0.2.0 counted them wrongly on the complete graph
        assert {name: now[name] for name in then} == near(then, rel=1e-6, abs=1e-12)
    torch.testing.assert_close(dict(read_ensemble(run)), load_file(folders / "uninterrupted_diloco.safetensors"))
