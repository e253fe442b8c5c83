"""A folder holds its model: it opens alone, and a warm start from it equals `result.model()`."""

import errno
import random
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from safetensors.torch import save_model
from torch import nn

import dsgd
from dsgd.checks.fit import check
from dsgd.data import Digits
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.gossip import Local
from dsgd.gossip.shared_part import is_local
from dsgd.learning_task.pretraining import Saved
from dsgd.models.own import from_torch
from dsgd.provenance.fingerprint import key
from dsgd.sam_equivalence.rivals import centralized_run
from dsgd.storage.inputs import given_names
from dsgd.storage.model_record import MODEL_RECORD, ModelRecord
from dsgd.storage.snapshots import read_leaves, write_leaves
from dsgd.storage.weight_files import read_weight_file
from dsgd.training.gathering import gather_parameters
from dsgd.training.simulation import Simulation
from tests.helpers.worlds import corrections_for, forget_corrections

pytestmark = pytest.mark.slow

DATA = Digits(train_size=64)
CHURN = {"links": {"name": "table", "absent_in": [[0, 1]]}}
LOCAL = {"local_parameters": ["6.weight", "2.running_mean"]}
# Each run of a chain draws one entry of each list.
SETTINGS = [
    [{}, LOCAL],
    [{}, CHURN],
    [{}, {"attack": {"name": "sign_flip", "attackers": 1}}],
    [{"running_statistics": mode} for mode in ("mix", "first", "recalibrate", "local")],
    [{}, {}, {"algorithm": "push_sum"}, {"gradient": "spectral_sam", "algorithm": "centralized"}],
    [{}, {"optimizer": "adamw"}],
    [{}, {"early_stopping": {"monitor": "consensus_distance", "patience": 1}, "measure_every": 1}],
    [{}, {"keep_best": "consensus_distance"}],
    [{}, {"not_finite": "quarantine"}],
    [{}, {"plain": False}],
    [{}, {"dtype": "float64"}],
    [{"starts": starts} for starts in ("same", "own", "mean")],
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
    for j in range(run.n):
        own = tensors_of(result.model(j)) if local else {}
        expected = averaged | {name: tensor for name, tensor in own.items() if name in rows and is_local(name, local)}
        started = tensors_of(simulation.network.module) | {name: leaf[j] for name, leaf in rows.items()}
        torch.testing.assert_close(started, expected, rtol=0, atol=atol)


def draw_run(draw, model, source, **fixed):
    for _ in range(100):
        settings = {name: value for options in SETTINGS for name, value in draw.choice(options).items()}
        with suppress(ValueError):  # some settings exclude each other
            run = run_of(model, source, **settings, **fixed)
            check(run)
            if run.starts == "same" or not source or read_weight_file(Path(run.pretraining.path)).n > 1:
                return run
    pytest.fail("all settings are refused")


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    ("seed", "links"), [(0, 2), *(pytest.param(seed, 5, marks=pytest.mark.thorough) for seed in range(1, 7))]
)
def test_each_warm_start_of_a_chain_equals_the_folders_model(seed, links, monkeypatch):
    draw = random.Random(seed)
    n = draw.choice([7, 4])
    source = None
    holder = None  # the last run whose own files hold the body
    for link in range(links):
        model = draw.choice([whole, head])
        is_copied = draw.choice([True, False])
        body_fits = draw.choice([True, False]) or source is None
        monkeypatch.setattr("dsgd.storage.inputs.MOST_BYTES", 2**20 if is_copied else 100)
        monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", 2**20 if body_fits else 100)
        run = draw_run(draw, model, source, n=n, seed=link)
        folder = f"run{link}"
        result = dsgd.train(run, out=folder)
        if model is whole or body_fits:
            holder = folder

        hidden = [Path(f"run{earlier}").rename(f"run{earlier}.gone") for earlier in range(link)]
        has_body = holder == folder or (holder == source and is_copied)
        if not has_body:
            with pytest.raises(ValueError, match=f"{holder}.ensemble"):
                dsgd.load(folder, model=model).model()
            while hidden:
                path = hidden.pop()
                path.rename(path.stem)

        loaded = dsgd.load(folder, model=model)
        assert_logged(loaded)
        for node in (None, *range(run.n)):
            assert_equal(loaded.model(node), result.model(node))
        settings = {"n": n, "dtype": run.dtype, "local_parameters": run.local_parameters}
        starts = draw.choice(["same", "own" if run.n == n else "same"])  # spectral_sam has one replica
        following = run_of(draw.choice([whole, head]), folder, starts=starts, **settings)
        assert_starts_from(following, loaded, ["*"] if following.starts == "own" else run.local_parameters)
        for path in hidden:
            path.rename(path.stem)
        source = folder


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


@pytest.mark.parametrize("settings", [{"starts": "own"}, LOCAL])
def test_the_rival_of_an_equivalence_gives_no_advice_on_local_parameters(settings, recwarn):
    dsgd.train(run_of(**LOCAL), out="first")
    with pytest.warns(UserWarning, match="give starts=own"):  # a decentralized run that averages them still gets it
        start_of(run_of(source="first", starts="mean"))
    start_of(centralized_run(run_of(source="first", **settings)))
    assert [str(warning.message) for warning in recwarn if "pretraining" in str(warning.message)] == []


@pytest.mark.parametrize("saved", [CHURN, {"attack": {"name": "sign_flip", "attackers": 1}}])
def test_a_start_from_a_mean_with_attackers_or_departed_nodes_is_refused(saved, monkeypatch):
    result = dsgd.train(run_of(**saved), out="first")
    run = run_of(source="first", starts="mean")
    with pytest.raises(ValueError, match=r"pretraining: .*departed nodes.*starts=same"):
        dsgd.train(run)
    assert_starts_from(run.with_settings(starts="same"), result)

    with monkeypatch.context() as patch:
        patch.setattr("dsgd.checks.warm_start.averages_left_out", lambda *_: False)
        old = dsgd.train(run, out="old")
    forget_corrections("old", "starts=mean counts no attackers", release="0.7.0")
    with pytest.warns(UserWarning, match="starts=mean counted attackers"):
        assert_equal(dsgd.load("old", model=whole).model(), old.model())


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
    monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", 100)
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
    monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", 100)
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
    with pytest.raises(ValueError, match=r"first.ensemble") as error:
        dsgd.load("large", model=head).model()
    assert "between" not in str(error.value)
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
    assert "a warm start takes the saved run's model" in corrections_for(run)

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


def start_of(run):
    return Simulation(run, Local(run.n), torch.device("cpu")).network.module


@pytest.mark.filterwarnings("ignore:pretraining")
def test_replicas_of_0_5_keep_their_meaning_when_their_folder_gains_a_record():
    result = dsgd.train(run_of(**CHURN), out="first")
    file = Path("first/ensemble.safetensors")
    write_leaves(file, read_leaves(file), with_record=False)
    assert start_of(run_of(head, "first"))[1].weight.equal(result.params["1.weight"].mean(dim=0))
    with_record = key(run_of(head, "first"))
    Path("first", MODEL_RECORD).unlink()
    assert key(run_of(head, "first")) == with_record


@pytest.mark.thorough
def test_a_link_finds_the_record_and_a_renamed_copy_warns():
    result = dsgd.train(run_of(**CHURN), out="first")
    Path("latest.safetensors").symlink_to("first/ensemble.safetensors")
    assert_starts_from(run_of(source="latest.safetensors"), result)
    shutil.copy("latest.safetensors", "copy.safetensors")
    with pytest.warns(UserWarning, match="record is missing"):
        start_of(run_of(source="copy.safetensors"))


def masked(ones, persistent=True):
    def build():
        module = whole()
        mask = torch.rand(64) if ones is None else (torch.arange(64) < ones).float()
        module.register_buffer("mask", mask, persistent)
        return module

    return build


@pytest.mark.thorough
@pytest.mark.parametrize("most_bytes", [100, 2**20])
@pytest.mark.filterwarnings("error:pretraining")
def test_a_model_keeps_its_constant_buffer_unless_the_saved_run_loaded_one(most_bytes, monkeypatch):
    monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", most_bytes)
    dsgd.train(run_of(masked(64)), out="first")
    result = dsgd.train(run_of(masked(64), "first"), out="second")
    with pytest.warns(UserWarning, match="mask; the model keeps its own"):
        dsgd.train(run_of(masked(16), "second"), out="pruned")
    assert dsgd.load("pruned", model=masked(16)).model().mask.sum() == 16

    save_model(result.model(), "weights.safetensors")
    dsgd.train(run_of(masked(16), "weights.safetensors"), out="loaded")
    for persistent, ones in ((True, 64), (False, 16)):
        with pytest.warns(UserWarning, match="buffers mask"):
            assert start_of(run_of(masked(16, persistent), "loaded")).mask.sum() == ones


@pytest.mark.thorough
@pytest.mark.filterwarnings("error:pretraining")
def test_random_tensors_that_are_not_saved_name_their_seed(monkeypatch):
    model = masked(None, persistent=False)
    result = dsgd.train(run_of(model, seed=3), out="first")
    with pytest.warns(UserWarning, match="mask.*seed=3"):
        start_of(run_of(model, "first"))
    assert_starts_from(run_of(model, "first", seed=3), result)

    monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", 100)
    result = dsgd.train(run_of(head, seed=3), out="large")
    with pytest.raises(ValueError, match=r"large.ensemble.*seed=3"):
        start_of(run_of(source="large"))
    assert_starts_from(run_of(source="large", seed=3), result)


class NewHead(Saved):
    def start(self, *arguments):
        module = super().start(*arguments)
        nn.init.zeros_(module[6].weight)
        return module


@pytest.mark.thorough
def test_a_subclass_keeps_its_edits_of_local_parameters():
    result = dsgd.train(run_of(**LOCAL), out="first")
    simulation = Simulation(run_of(pretraining=NewHead("first"), **LOCAL), Local(4), torch.device("cpu"))
    rows = gather_parameters(simulation, simulation.start().ensemble)
    assert not rows["6.weight"].any()
    assert rows["2.running_mean"].equal(result.params["2.running_mean"])


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("saved", "new", "message"),
    [
        ({}, {"starts": "own"}, "share frozen"),
        ({"local_parameters": ["*.weight"]}, {"local_parameters": ["*.weight"]}, "share frozen"),
    ],
)
def test_a_start_from_another_mean_warns(saved, new, message):
    dsgd.train(run_of(**saved), out="first")
    with pytest.warns(UserWarning, match=message):
        start_of(run_of(head, "first", **new))


@pytest.mark.thorough
def test_the_refusal_of_only_local_parameters_gives_settings_that_work():
    result = dsgd.train(run_of(local_parameters=["6.*"]), out="first")
    with pytest.raises(ValueError, match=r"leave local_parameters out.*local_steps.*starts=own"):
        start_of(run_of(head, "first", local_parameters=["6.*"]))
    with pytest.warns(UserWarning, match="share frozen"):
        assert_starts_from(run_of(head, "first", starts="own", local_steps=3), result, ["*"])


@pytest.mark.thorough
def test_the_third_run_of_a_chain_finds_a_large_body_before_it_has_a_folder(monkeypatch):
    monkeypatch.setattr("dsgd.learning_task.saved_weights.MOST_FROZEN_BYTES", 100)
    dsgd.train(run_of(), out="first")
    dsgd.train(run_of(head, "first"), out="second")
    run = run_of(head, "second", running_statistics="recalibrate")
    assert_logged(dsgd.train(run))
    result = dsgd.train(run, out="third")
    assert_starts_from(run_of(source="third"), result)
