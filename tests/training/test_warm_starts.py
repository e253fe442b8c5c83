"""A folder holds its model: it opens alone, and a warm start from it equals `result.model()`."""

import errno
import random
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from safetensors.torch import save_model
from torch import nn

import dsgd
from dsgd.data import Digits
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.gossip import Local
from dsgd.gossip.shared_part import is_local
from dsgd.models.own import from_torch
from dsgd.storage.inputs import given_names
from dsgd.storage.model_record import MODEL_RECORD, ModelRecord
from dsgd.training.engine.gathering import gather_parameters
from dsgd.training.engine.simulation import Simulation
from dsgd.training.provenance.corrections import WARM_START, faults
from dsgd.training.provenance.fingerprint import key
from dsgd.training.recipe.pretraining import Saved

pytestmark = pytest.mark.slow

DATA = Digits(train_size=64)
CHURN = {"links": {"name": "table", "absent_in": [[0, 1]]}}
LOCAL = {"local_parameters": ["6.weight", "2.running_mean"]}
SETTINGS = [
    LOCAL,
    CHURN | {"running_statistics": "first"},
    {"running_statistics": "recalibrate", "n": 7},
    {"attack": {"name": "sign_flip", "attackers": 1}, "running_statistics": "local"},
    {"algorithm": "push_sum", "optimizer": "adamw"},
    {"early_stopping": {"monitor": "consensus_distance", "patience": 1}, "measure_every": 1},
    {"gradient": "spectral_sam", "algorithm": "centralized"},
    {"plain": False, "not_finite": "quarantine"},
]


def whole():
    layers = [nn.Linear(64, 5), nn.BatchNorm1d(5), nn.Linear(5, 5), nn.Tanh(), nn.Linear(5, 5), nn.Linear(5, 10)]
    module = nn.Sequential(nn.Flatten(), *layers)
    module[5].weight = module[3].weight
    return module


def head():
    module = whole()
    module[:6].requires_grad_(False)
    return module


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run_of(model=whole, source=None, **settings):
    start = {"pretraining": Saved(source)} if source else {}
    small = {
        "task": DATA,
        "model": model,
        "n": 4,
        "batch_size": 4,
        "steps": 2,
        "plain": True,
        "metrics": ["accuracy", "consensus"],
    }
    return dsgd.Run(**small | start | settings)


def assert_equal(one, other):
    torch.testing.assert_close(one.state_dict(), other.state_dict(), rtol=0, atol=0)


def assert_logged(result):
    model, test = result.model(), DATA.load().test
    loss = nn.functional.cross_entropy(model(torch.tensor(test.x).to(model[1].weight)), torch.tensor(test.y))
    assert loss.item() == pytest.approx(result.history[-1]["test_loss_mean_model"], rel=1e-5)


def assert_starts_from(run, result, local=(), atol=0):
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    rows = gather_parameters(simulation, simulation.start().ensemble)
    averaged = tensors_of(result.model())
    for j in (0, run.n - 1):
        own = tensors_of(result.model(j)) if local else {}
        expected = averaged | {name: tensor for name, tensor in own.items() if is_local(name, local)}
        started = tensors_of(simulation.network.module) | {name: leaf[j] for name, leaf in rows.items()}
        torch.testing.assert_close(started, expected, rtol=0, atol=atol)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("seed", "links"), [(1, 4), *(pytest.param(seed, len(SETTINGS), marks=pytest.mark.thorough) for seed in (0, 2, 3))]
)
def test_each_warm_start_of_a_chain_equals_the_folders_model(seed, links):
    draw = random.Random(seed)
    dtype = ("float32", "float64")[seed % 2]
    source = None
    for link, settings in enumerate(draw.sample(SETTINGS[:links], links)):
        run = run_of(draw.choice([whole, head]), source, dtype=dtype, seed=link, **settings)
        result = dsgd.train(run, out=f"run{link}")
        if source:
            shutil.rmtree(source)
        source = f"run{link}"
        assert_logged(result)
        following = run_of(draw.choice([whole, head]), source, dtype=dtype, local_parameters=run.local_parameters)
        assert_starts_from(following, result, run.local_parameters)


def test_the_mean_leaves_out_attackers_and_replicas_in_quarantine():
    leaves = {"w": torch.tensor([torch.nan, 9, 1, 3]), "count": torch.tensor([0, 1, 2, 4])}
    record = ModelRecord(["w"], ["count"], running_statistics="first", quarantine=True, left_out={5: [1]})
    assert record.tensors(leaves, 5) == {"w": 2, "count": 2}


def test_local_parameters_that_cannot_stay_are_averaged_with_a_warning():
    result = dsgd.train(run_of(**LOCAL), out="first")
    for settings in ({}, LOCAL | {"n": 3}):
        with pytest.warns(UserWarning, match="starts=own"):
            assert_starts_from(run_of(source="first", **settings), result)
    assert_starts_from(run_of(source="first", starts="own"), result, ["*"])


def test_with_keep_best_a_warm_start_says_that_it_takes_the_last_model():
    result = dsgd.train(run_of(head, keep_best="consensus_distance", running_statistics="recalibrate"), out="first")
    with pytest.warns(UserWarning, match="last model.*best.safetensors"):
        assert_starts_from(run_of(source="first"), result)
    assert_starts_from(run_of(source="first/best.safetensors"), result.best)


@pytest.mark.parametrize("mode", ["first", "recalibrate"])
def test_random_frozen_weights_of_an_instance_come_back_without_the_data(mode):
    examples = torch.utils.data.TensorDataset(torch.tensor(DATA.load().train.x), torch.tensor(DATA.load().train.y))
    result = dsgd.train(run_of(head(), task=(examples, examples), running_statistics=mode), out="first")
    given = head()
    before = given[1].weight.clone()
    assert_equal(dsgd.load("first", model=given).model(), result.model())
    assert given[1].weight.equal(before)


def test_the_copy_in_inputs_stands_for_the_source(monkeypatch):
    monkeypatch.setattr("dsgd.training.recipe.saved_weights.MOST_FROZEN_BYTES", 100)
    first = run_of(**CHURN)
    dsgd.train(first, out="first")
    dsgd.train(run_of(head, "first"), out="second")
    dsgd.train(replace(first, steps=4), out="first", resume=True)
    monkeypatch.chdir("first")
    result = dsgd.load("../second", model=head)
    assert_logged(result)
    assert_starts_from(run_of(source="../second"), result)


@pytest.mark.parametrize("fate", ["deleted", pytest.param("extended", marks=pytest.mark.thorough)])
def test_only_large_frozen_tensors_need_a_source_that_is_too_large_to_copy(fate, monkeypatch, capsys):
    monkeypatch.setattr("dsgd.storage.inputs.MOST_BYTES", 100)
    dsgd.train(run_of(), out="first")
    dsgd.train(run_of(head, "first"), out="small")
    assert "is not copied" in capsys.readouterr().err
    monkeypatch.setattr("dsgd.training.recipe.saved_weights.MOST_FROZEN_BYTES", 100)
    dsgd.train(run_of(head, "first"), out="between")
    dsgd.train(run_of(head, "between"), out="large")
    shutil.rmtree("between")
    monkeypatch.chdir("large")
    assert_logged(dsgd.load(".", model=head))
    monkeypatch.chdir("..")

    if fate == "deleted":
        shutil.rmtree("first")
    else:
        dsgd.train(run_of(steps=3), out="first", resume=True)
    assert_logged(dsgd.load("small", model=head))
    with pytest.raises(ValueError, match=r"first.ensemble"):
        dsgd.load("large", model=head).model()
    with pytest.raises(ValueError, match=r"first.ensemble"):
        dsgd.train(run_of(source="large"))


def test_a_result_outlives_the_file_of_model_weights():
    save_model(whole(), "weights.safetensors")
    result = dsgd.train(run_of(from_torch(lambda shape, classes: head())(weights="weights.safetensors")))
    Path("weights.safetensors").unlink()
    assert_logged(result)


def test_an_input_is_copied_under_any_key():
    config = {"loss": {"name": "costs", "table": "costs.bin", "unit": "ms"}}
    assert given_names(config, [Path("costs.bin"), Path("costs")]) == {"costs.bin": "costs.bin"}


def test_a_source_without_a_record_is_read_by_its_other_files():
    result = dsgd.train(run_of(**LOCAL, **CHURN, running_statistics="first"), out="first")
    Path("first", MODEL_RECORD).unlink()
    run = run_of(source="first", **LOCAL)
    assert_starts_from(run, result, run.local_parameters, atol=1e-6)
    assert [*faults(run, "0.5.0")] == [WARM_START]

    with pytest.warns(UserWarning, match="mean of all honest replicas"):
        second = dsgd.train(run_of(head, "first", **LOCAL), out="second")
    assert second.model()[1].weight.equal(result.params["1.weight"].mean(dim=0))  # as in stored runs
    Path("second", MODEL_RECORD).unlink()
    assert_logged(dsgd.load("second", model=head))
    assert_starts_from(run_of(source="second", **LOCAL), second, run.local_parameters, atol=1e-6)


def test_equal_replicas_with_another_model_are_another_start():
    keys = set()
    for mode in ("local", "first"):
        dsgd.train(run_of(running_statistics=mode), out="first")
        keys.add(key(run_of(source="first")))
        shutil.rmtree("first")
    assert len(keys) == 2


def test_one_warning_names_what_a_full_disk_did_not_keep(monkeypatch, capsys):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("dsgd.recording.checkpointing.save", full)
    monkeypatch.setattr("dsgd.recording.recorded.write_node_data", full)
    dsgd.train(run_of("linear"), out="first")
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "disk" in line)
    assert "nodes.npz and the final training state" in warning
