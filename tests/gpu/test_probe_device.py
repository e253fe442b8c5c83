"""A finished run is measured on the device that the user names."""

import json

import pytest
from torch import nn

import dsgd
from dsgd.cli.results import probe
from tests.helpers.own_modules import ODD, around, run_of

pytestmark = pytest.mark.gpu


def where(snapshot):
    tensors = snapshot.params.matrix, snapshot.train.y, *snapshot.network.module.parameters()
    return {"devices": " ".join({tensor.device.type for tensor in tensors})}


class Where:
    every = None

    def __call__(self, snapshot):
        return where(snapshot)


@pytest.fixture
def compared_on(monkeypatch):
    compare, devices = probe.Explained.compare, []

    def noted(self, snapshot, tick):
        devices.append(where(snapshot)["devices"])
        return compare(self, snapshot, tick)

    monkeypatch.setattr(probe.Explained, "compare", noted)
    return devices


@pytest.mark.parametrize(
    ("model", "trained", "asked"),
    [(lambda: around(nn.BatchNorm1d(16)), "cpu", "cuda"), ({"widths": [4]}, "cuda", "cpu")],
    ids=["own", "built in"],
)
def test_a_result_is_measured_on_another_device(model, trained, asked, compared_on):
    result = dsgd.train(run_of(model, steps=2), device=trained)
    assert result.measure(Where(), device=asked) == {"devices": asked}
    found, expected = (result.probe(examples=8, own_shards=False, device=one)["share"] for one in (asked, None))
    assert found == pytest.approx(expected, rel=1e-3)
    assert compared_on == [asked, trained]


def test_the_command_takes_a_device(dsgd_command, tmp_path, compared_on):
    dsgd.train(dsgd.Run(n=4, steps=2), device="cpu", out=tmp_path / "run")
    command = "probe", "run", "--no-orders", "--probe-size", "8", "--json"
    found, expected = (json.loads(dsgd_command(*command, *more)[1]) for more in (("--device", "cuda"), ()))
    assert found["share"] == pytest.approx(expected["share"], rel=1e-3)
    assert compared_on == ["cuda", "cpu"]


def test_a_device_that_cannot_be_used_is_refused():
    result = dsgd.train(run_of(ODD["running maximum"][0], steps=2), device="cpu")
    with pytest.raises(ValueError, match=r"device: got 'gpu'; expected cpu, or a GPU"):
        result.probe(device="gpu")
    with pytest.raises(ValueError, match=r"device: .* cannot be moved"):
        result.measure("consensus", device="cuda")
