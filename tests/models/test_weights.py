import pytest
import torch
from safetensors.torch import save_file

from dsgd.models import Mlp, ResNet18
from dsgd.models.weights import load_weights

SHAPE = (1, 8, 8)


@pytest.fixture
def model():
    return Mlp(widths=(5,)).build(SHAPE, 10)


@pytest.mark.slow
def test_a_resnet18_starts_from_its_file(tmp_path):
    saved = ResNet18().build(SHAPE, 10).state_dict()
    save_file(saved, tmp_path / "start.safetensors")
    loaded = ResNet18(weights=str(tmp_path / "start.safetensors")).build(SHAPE, 10).state_dict()
    assert all(torch.equal(saved[name], loaded[name]) for name in saved)
    assert {"conv1.weight", "bn1.bias", "layer2.0.downsample.0.weight", "layer4.1.conv2.weight", "fc.bias"} <= set(
        saved
    )


def test_the_file_must_exist(model, tmp_path):
    with pytest.raises(FileNotFoundError, match="expected a safetensors state dict, or leave"):
        load_weights(model, tmp_path / "none.safetensors")


def test_the_file_must_be_safetensors(model, tmp_path):
    path = tmp_path / "start.safetensors"
    path.write_bytes(b"pickle")
    with pytest.raises(ValueError, match=r"got a file that is not safetensors \(Error while"):
        load_weights(model, path)


def test_misfits_are_named(model, tmp_path):
    state = model.state_dict()
    del state["1.weight"]
    state["extra"] = torch.zeros(1)
    state["3.bias"] = torch.zeros(7)
    save_file(state, tmp_path / "start.safetensors")
    with pytest.raises(ValueError, match="got the weights of another model: 1 missing,") as caught:
        load_weights(model, tmp_path / "start.safetensors")
    assert "1 missing, the first 1.weight; 1 unknown, the first extra" in str(caught.value)
    assert "1 of another shape, the first 3.bias (7,) instead of (10,)" in str(caught.value)


@pytest.mark.parametrize("number", [torch.nan, -torch.inf, 1e300])
def test_parameters_that_are_not_finite_are_named(model, tmp_path, number):
    """Also those that are too large for the model's own type."""
    state = {name: leaf.double() for name, leaf in model.state_dict().items()}
    state["3.weight"][2, 1] = number
    save_file(state, tmp_path / "start.safetensors")
    message = "got NaN or infinite numbers in 1 of the model's"
    with pytest.raises(ValueError, match=message):
        load_weights(model, tmp_path / "start.safetensors")
