"""A finished run gives its models whatever has become of its data file."""

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Table

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

FILES = {
    "table": ("grams,colour,label\n" + "150,green,apple\n8,red,cherry\n" * 20, "30,blue,plum\n" * 29),
    "text": ("each node tells its neighbours. " * 40, "Why?"),
}


def network(shape, classes):
    return nn.Sequential(nn.Linear(shape[0], 4), nn.BatchNorm1d(4), nn.Linear(4, classes))


def train_and_grow(kind, folder, **settings):
    """Return the states of a run's models, and then add to its file."""
    file = folder / ("data.csv" if kind == "table" else "data.txt")
    file.write_text(FILES[kind][0])
    task = {"name": kind, "file": str(file)} | ({"context": 8} if kind == "text" else {})
    run = dsgd.Run(task=task, n=4, batch_size=4, keep_best="test_loss_mean_model", **settings)
    expected = states_of(dsgd.train(run))
    dsgd.train(run, out=folder / "run")
    file.write_text("".join(FILES[kind]))
    return expected


def states_of(result):
    return [model.state_dict() for source in (result, result.best) for model in (source.model(), source.model(1))]


@pytest.mark.parametrize(
    ("kind", "settings", "code"),
    [
        ("table", {"steps": 2, "twins": ["centralized"]}, {}),
        ("table", {"epochs": 1, "attack": {"name": "sign_flip", "attackers": [0]}}, {}),
        ("table", {"steps": 2, "model": network, "running_statistics": "recalibrate"}, {"model": network}),
        ("table", {"steps": 2, "model": network, "plain": True}, {"model": network}),
        ("text", {"steps": 2}, {}),
    ],
    ids=["table", "epochs", "custom", "plain", "text"],
)
def test_the_models_of_a_run_are_the_same_after_its_file_has_grown(kind, settings, code, tmp_path):
    expected = train_and_grow(kind, tmp_path, **settings)
    torch.testing.assert_close(states_of(dsgd.load(tmp_path / "run", **code)), expected, rtol=0, atol=0)


def test_a_model_does_not_read_the_data(tmp_path, monkeypatch):
    expected = train_and_grow("table", tmp_path, steps=2)
    result = dsgd.load(tmp_path / "run")
    monkeypatch.setattr(Table, "load", lambda _: pytest.fail("the data were read"))
    torch.testing.assert_close(states_of(result), expected, rtol=0, atol=0)


def test_a_model_that_holds_its_training_inputs_refuses_other_ones(tmp_path):
    train_and_grow("table", tmp_path, steps=2, model="sim_bn")
    with pytest.raises(dsgd.UserError, match=r"^task: got other examples .* put them back"):
        dsgd.load(tmp_path / "run").model()
