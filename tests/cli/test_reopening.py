"""Every finished run opens in Python by one call, and the first message names that call."""

import re
import runpy
import shlex
import sys
from collections import UserDict, UserList
from functools import partial
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset, TensorDataset

import dsgd
from dsgd.data import from_torch
from dsgd.data.returned import data_set_of
from dsgd.provenance import own_modules, plugins
from dsgd.settings.registry import KINDS
from dsgd.storage.run_folder import read_history
from tests.docs.test_document_examples import blocks, commands
from tests.helpers.fixtures import forget_files

pytestmark = [
    pytest.mark.usefixtures("undrawn"),
    pytest.mark.filterwarnings("error:.*(source|frozen|trained with|differs)"),
]
SOURCE = """import torch
from torch import nn
class Net(nn.Sequential):
    def __init__(self, num_classes, width=4):
        frozen = nn.Linear(6, 6).requires_grad_(False)
        super().__init__(frozen, nn.Linear(6, width), nn.BatchNorm1d(width), nn.Linear(width, num_classes))
def load(size=60):
    x = torch.randn(3, size, 6)
    return [(part, part[:, :3].argmax(1)) for part in x]
class Scaled(nn.Module):
    def __init__(self, factor=1.0):
        super().__init__()
        self.factor = factor
    def forward(self, logits, y):
        return self.factor * nn.functional.cross_entropy(logits, y)
"""
PLUGIN = """import dsgd, networkx
@dsgd.register("graph", "line")
def line(n):
    return networkx.path_graph(n)
"""
CODE = ["--model", "own.py:Net", "--data", "own.py:load", "model.width=5", "task.size=40"]
SHORT = ["n=4", "steps=3", "batch_size=4", "--device", "cpu"]
LOSS = "test_loss_mean_model"


@pytest.fixture
def fresh_command(fresh_command):
    """Python afterwards has none of the command's files either."""

    def run(*words, **options):
        found = fresh_command(*words, **options)
        forget_files()
        return found

    return run


@pytest.fixture
def own(fresh_command):
    Path("own.py").write_text(SOURCE)
    sys.path.insert(0, "")
    try:
        yield __import__("own")
    finally:
        sys.path.remove("")
        del sys.modules["own"]


def loss_of(module, own):
    torch.manual_seed(0)
    x, y = own.load(40)[2]
    return pytest.approx(nn.functional.cross_entropy(module(x), y).item(), rel=1e-5)


def advised(attempt, **names):
    with pytest.raises(dsgd.UserError) as caught:
        attempt()
    return eval(re.search(r"dsgd\.load\(.*?\)(\.run)?", str(caught.value))[0], {"dsgd": dsgd, **names})


@pytest.mark.slow
def test_a_run_of_the_flags_opens_by_class_file_and_message(fresh_command, own):
    fresh_command("run", *CODE, *SHORT, "keep_best=validation_loss_mean_model", "--out", "a")
    before = plugins.carried(), dict(KINDS["model"].table), dict(own_modules._READ)
    whole = advised(dsgd.load("a").model)
    for result in (whole, dsgd.load("a", model=own.Net), dsgd.load("a", model="own.py:Net")):
        assert result.history[-1][LOSS] == loss_of(result.model(), own)
        assert result.history[-1]["replica_test_losses"][2] == loss_of(result.model(2), own)
        assert result.best.row[LOSS] == loss_of(result.best.model(), own)
    for result in (whole, dsgd.load("a", model=own.Net, data=own.load)):
        assert result.measure("accuracy")[LOSS] == loss_of(whole.model(), own)
    assert dsgd.train(advised(partial(dsgd.load_config, "a/config.yaml")), device="cpu").history == whole.history
    assert (plugins.carried(), KINDS["model"].table, own_modules._READ) == before


@pytest.mark.slow
def test_a_reopened_model_is_checked_like_a_new_one(fresh_command):
    ends = "    def forward(self, x): return super().forward(x).softmax(1)\ndef load("
    Path("own.py").write_text(SOURCE.replace("def load(", ends))
    fresh_command("run", *CODE, *SHORT, "--out", "a")
    result = advised(dsgd.load("a").model)
    assert result.measure("accuracy")[LOSS] == pytest.approx(result.history[-1][LOSS])


@pytest.mark.slow
def test_a_folder_runs_no_code(fresh_command, own):
    fresh_command("run", *CODE, *SHORT, "--out", "a")
    Path("own.py").write_text("open('ran', 'w')")
    for attempt in (dsgd.load("a").model, dsgd.load("a").probe, partial(dsgd.Run, model="own.py:Net")):
        with pytest.raises(dsgd.UserError):
            attempt()
    assert not Path("ran").exists()


@pytest.mark.slow
def test_another_source_warns_and_other_shapes_are_refused(fresh_command, own):
    fresh_command("run", *CODE, *SHORT, "--out", "a")
    Path("other.py").write_text(SOURCE + "EDITED = True")
    for model in ("other.py:Net", runpy.run_path("other.py")["Net"]):
        with pytest.warns(UserWarning, match="source"):
            assert read_history("a")[-1][LOSS] == loss_of(dsgd.load("a", model=model).model(), own)
    assert read_history("a")[-1][LOSS] == loss_of(dsgd.load("a", model=own.Net(3, 5)).model(), own)
    Path("a/model_record.safetensors").unlink()
    with pytest.warns(UserWarning, match="the frozen 0.weight has other values"):
        dsgd.load("a", model=own.Net(3, 5))
    with pytest.raises(dsgd.ConfigError, match=r"has the shape \(4,\) instead of \(5,\)"):
        dsgd.load("a", model=own.Net(3))
    with pytest.raises(dsgd.ConfigError, match=r"without 3\.bias"):
        dsgd.load("a", model=(short := own.Net(3, 5)).pop(3) and short)
    with pytest.warns(UserWarning, match="other examples"):
        result = dsgd.load("a", model=own.Net, data=own.load(50))
    with pytest.raises(ValueError, match="other examples"):
        result.measure("accuracy")


@pytest.mark.slow
@pytest.mark.filterwarnings("error::UserWarning")
def test_a_new_module_of_torchs_layers_opens_without_a_warning(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def net(*last):
        return nn.Sequential(nn.Linear(5, 4), nn.BatchNorm1d(4), nn.Linear(4, 2), *last)

    data = torch.randn(40, 5), torch.arange(40) % 2
    dsgd.train(model=net(), task=(data, data), n=2, batch_size=4, steps=1, out="a")
    dsgd.load("a", model=net())
    with pytest.warns(UserWarning, match="the model Sequential differs"):
        dsgd.load("a", model=net(nn.Tanh()))
    with pytest.raises(dsgd.UserError, match="task=data"):
        dsgd.plot_spectra("a", model=net())
    (axes,) = dsgd.plot_spectra("a", model=net(), task=(data, data), products=2, examples=8).axes
    assert len(axes.lines) == 1


@pytest.mark.slow
def test_one_run_of_many_opens(fresh_command, own):
    words = ["equivalence", "--seeds=2", "--points=1", "--examples=8", "--lr-factors=2", "--no-baseline"]
    fresh_command(*words, *CODE, *SHORT, "--workers=1", "--out", "a")
    runs = dsgd.load_runs("a")
    for result in (dsgd.load("a", model=own.Net, seed=1), advised(runs.result(seed=1).model)):
        assert runs.final(LOSS, seed=1).mean == loss_of(result.model(), own)
    with pytest.raises(dsgd.ConfigError, match="add seed=0"):
        dsgd.load("a", model=own.Net)


@pytest.mark.slow
def test_the_model_selects_in_a_sweep_over_models(fresh_command, own):
    fresh_command("run", *CODE[:4], *SHORT, "model=linear,own.py:Net", "--workers=1", "--out", "a")
    assert isinstance(dsgd.load("a", model=own.Net).model(), own.Net)
    assert len(dsgd.load("a", model="linear").model().state_dict()) == 2


def test_a_built_in_model_needs_no_plug_in(fresh_command):
    Path("parts.py").write_text(PLUGIN)
    fresh_command("run", "task=digits", "topology=line", "--plugin", "parts.py", *SHORT, "--out", "a")
    del KINDS["graph"].table["line"]
    result = dsgd.load("a")
    assert result.run is None
    assert result.measure("accuracy")[LOSS] == pytest.approx(result.history[-1][LOSS])
    whole = advised(partial(result.mixing_matrix, 0))
    assert whole.mixing_matrix(0)[0, 3] == 0
    torch.testing.assert_close(whole.model().state_dict(), result.model().state_dict())


@pytest.mark.slow
def test_a_run_of_python_opens_without_its_optimizer(own):
    data = partial(own.load, 40)
    attack = {"name": "sign_flip", "attackers": 1}
    dsgd.train(
        model=own.Net,
        task=data,
        optimizer=torch.optim.Adam,
        attack=attack,
        lr=0.01,
        n=4,
        epochs=3,
        batch_size=8,
        out="a",
    )
    result = advised(dsgd.load("a").model, Net=own.Net)
    assert result.history[-1][LOSS] == loss_of(result.model(), own)
    assert "optimizer" in advised(result.probe, Net=own.Net, data=data).probe(examples=8)["left_out"]


@pytest.mark.slow
def test_python_takes_what_the_flags_take(fresh_command, own):
    words = "--loss", "own.py:Scaled", "loss.factor=2", "task.partition=shards"
    fresh_command("run", *CODE, *SHORT, *words, "--out", "a")
    settings = {"model": own.Net, "model.width": 5, "task": own.load, "task.size": 40, "task.partition": "shards"}
    settings |= {"loss": own.Scaled, "loss.factor": 2, "n": 4, "steps": 3, "batch_size": 4}
    assert dsgd.sweep(settings, "b").result().history == read_history("a")
    result = advised(dsgd.load("a").model)
    assert result.measure("accuracy")[LOSS] / 2 == loss_of(result.model(), own)
    fresh_command("resume", "a", "steps=4", *CODE[:4], *words[:2])


def test_containers_like_hydras_are_lists_and_mappings(tmp_path):
    def settings(listed, mapping):
        model = mapping({"name": "mlp", "widths": listed([3, 2])})
        return {"task": "digits", "model": model, "metrics": listed(["consensus"]), "n": 2, "steps": 1}

    hydra = settings(UserList, UserDict)
    assert dsgd.Run(**hydra) == dsgd.load_config(UserDict(hydra)) == dsgd.Run(**settings(list, dict))
    assert len(dsgd.sweep(UserDict(hydra | {"lr": UserList([0.1, 0.2])}), tmp_path)) == 2


def test_every_form_of_three_splits_and_of_clients():
    train, validation, test = splits = [TensorDataset(torch.randn(k, 2), torch.arange(k) % 2) for k in (12, 6, 8)]
    mapping = {"test": test, "val": validation, "train": train}
    arrays = [tensor for split in splits for tensor in split.tensors]
    for form in (splits, mapping, arrays, arrays[::2] + arrays[1::2], (iter(train), validation, test)):
        data = data_set_of(form)
        assert [one.x.tolist() for one in (data.train, data.validation, data.test)] == [x.tolist() for x in arrays[::2]]
    both = data_set_of((DataLoader(train), DataLoader(test), train, test))
    assert both.sha256 == from_torch(train, test).sha256 == data_set_of(mapping).sha256  # as in folders of 0.4
    clients = [Subset(train, range(4)), DataLoader(Subset(train, range(4, 12)))]
    for form in ((clients, test), (dict(enumerate(clients)), test), (train, test, {1: range(4, 12), 0: {0, 1, 2, 3}})):
        assert sorted(data_set_of(form).train.owners) == [0] * 4 + [1] * 8
    with pytest.warns(UserWarning, match="got the split 'extra'"):
        data_set_of(mapping | {"extra": test})


@pytest.mark.slow
def test_a_mapping_stands_for_the_args_of_argparse(fresh_command):
    Path("own.py").write_text(SOURCE.replace("size=60", "args").replace("3, size", "3, args.size"))
    assert "33 training" in fresh_command("run", *CODE[:4], *SHORT, "task.args.size=33", "--json")["data"]
    assert "no key 'size'" in fresh_command("run", *CODE[:4], *SHORT, "task.args.other=1", status=2)


class Bent(nn.Linear):
    def __init__(self, power=1, args=None):
        super().__init__(6, 3)
        self.power = args.power if args else power

    def forward(self, x):
        return super().forward(x) ** self.power


@pytest.mark.slow
def test_a_folder_records_the_arguments_of_python(own):
    same = {"task": {"name": own.load, "size": 40}, "n": 2, "batch_size": 4, "loss": {"name": own.Scaled, "factor": 2}}
    dsgd.sweep(same | {"model": Bent, "model.args.power": [1, 2], "steps": 2}, "a")
    dsgd.sweep([dsgd.Run(model={"name": Bent, "args": {"power": 2}}, steps=3, **same)], "a")
    assert sorted(dsgd.load_runs("a").final("step").available) == [2, 3]
    result = advised(dsgd.load("a", power=2).probe, Bent=Bent, data=own.load, loss=own.Scaled)
    assert result.measure("accuracy")[LOSS] == pytest.approx(result.history[-1][LOSS])
    with pytest.warns(UserWarning, match="power is 1 instead of 2"):
        dsgd.load("a", model=Bent(), power=2)
    with pytest.warns(UserWarning, match="got factor=1.0"):
        dsgd.load("a", loss=own.Scaled(), power=2)


@pytest.mark.slow
def test_two_projects_with_the_same_file_names_open_in_one_process(fresh_command):
    for name in ("Tanh", "ReLU"):
        Path(name).mkdir()
        Path(name, "layers.py").write_text(f"from torch.nn import {name} as Act")
        body = "from layers import Act; return nn.Sequential(nn.Flatten(), Act(), nn.Linear(64, 10))"
        Path(name, "net.py").write_text(f"from torch import nn\ndef net(): {body}")
        fresh_command("run", "task=digits", "--model", f"{name}/net.py:net", *SHORT, "--out", f"{name}/run")
        del sys.modules["layers"], own_modules._READ["layers"]
    for name in ("Tanh", "ReLU"):
        assert type(advised(dsgd.load(f"{name}/run").model).model()[1]).__name__ == name
    del sys.modules["layers"]


def test_indices_mean_the_users_examples():
    y = torch.arange(40) % 2
    whole = TensorDataset(torch.randn(40, 2), y)
    train = partial(dsgd.train, model="linear", n=2, steps=1, batch_size=2)
    grouped = train(task=(whole, whole, {0: range(1, 40, 2), 1: [2, 8]})).nodes
    assert [one.tolist() for one in grouped.indices] == [[*range(1, 40, 2)], [2, 8]]
    alone = train(task={"name": whole, "partition": {"name": "by_label", "labels_per_replica": 1}}).nodes
    assert [y[one].bincount(minlength=2).tolist() for one in alone.indices] == alone.class_counts.tolist()


def test_clients_are_not_taken_for_splits_silently():
    a, b, c = (TensorDataset(torch.randn(k, 2), torch.arange(k) % 2) for k in (4, 6, 8))
    data = data_set_of([(b, a), (c, a), (c, a)])
    assert (len(data.train), len(data.test), data.validation) == (22, 12, None)
    with pytest.warns(UserWarning, match="three clients"):
        assert not data_set_of([a, b, c]).description.doubts
    unfit, left_out = (data_set_of({"train": c, "val": split, "test": a}) for split in ([], None))
    assert unfit.sha256 == left_out.sha256 == from_torch(c, a).sha256
    assert "got the split 'val'" in unfit.description.doubts[0]
    assert not left_out.description.doubts


@pytest.mark.slow
def test_the_guide_opens_its_own_sweep(fresh_command):
    scripts = blocks("docs/guides/models.md", "python")
    for name in ("model.py", "data.py"):
        Path(name).write_text(next(one for one in scripts if one.startswith(f"# {name}")))
    fresh_command(*shlex.split(commands("docs/guides/models.md")[0])[1:])
    exec(next(one for one in scripts if "dsgd.load" in one), names := {})
    assert names["averaged"][0].out_features == 64


@pytest.mark.slow
def test_the_hint_to_select_a_run_works_after_an_edit(fresh_command, own):
    for rates in ("lr=0.1,0.2", "lr=0.3,0.4"):
        fresh_command("run", *CODE, *SHORT, rates, "--workers=1", "--out", "a")
        Path("own.py").write_text(Path("own.py").read_text() + "EDITED = True\n")
    with pytest.raises(dsgd.ConfigError, match=r"add lr=0\.\d, for example"):
        dsgd.load("a")
