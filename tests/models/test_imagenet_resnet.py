"""ImageNet ResNets: a checkpoint's outputs, a new head, names on Hugging Face, and clear refusals."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from safetensors.torch import save_file

import dsgd
from dsgd.data import Digits, Resized
from dsgd.errors import InputError, KnobError
from dsgd.models import ImagenetResNet, ResNet18
from dsgd.models.hub import is_hub_name
from dsgd.provenance.fingerprint import key
from tests.helpers.torch_resnet import logits, narrow_weights

IMAGES = (3, 20, 20)
NAME = "timm/resnet18.tv_in1k"
DATA = Resized(Digits(train_size=32, test_size=10), 8, rgb=True)


@pytest.fixture
def weights(tmp_path, monkeypatch):
    return narrow_weights(tmp_path, monkeypatch)


@pytest.fixture
def hub(weights, monkeypatch):
    """A stand-in for huggingface_hub that has one model, and lists its downloads."""
    downloads = []

    def download(repository, file, revision):
        if (repository, file) != (NAME, "model.safetensors"):
            raise OSError("404 Client Error\nRepository Not Found")
        downloads.append(revision)
        return weights[0]

    def cached(repository, file, revision):
        return weights[0] if repository == NAME and revision in downloads else None

    module = SimpleNamespace(hf_hub_download=download, try_to_load_from_cache=cached)
    monkeypatch.setitem(sys.modules, "huggingface_hub", module)
    return downloads


@pytest.mark.slow
@pytest.mark.parametrize(
    ("depth", "parameters"),
    [(18, 11_689_512), (34, 21_797_672), (50, 25_557_032), (101, 44_549_160), (152, 60_192_808)],
)
def test_the_sizes_are_those_that_torchvision_lists(depth, parameters):
    with torch.device("meta"):
        module = ImagenetResNet(depth=depth).build((3, 224, 224), 1000)
    assert sum(leaf.numel() for leaf in module.parameters()) == parameters


@pytest.mark.slow
@pytest.mark.parametrize("stem_stride", [1, 2])
@pytest.mark.parametrize("network", [{}, {"blocks": (3, 4, 6, 3)}, {"blocks": (3, 4, 6, 3), "bottlenecks": True}])
def test_the_outputs_are_those_of_the_checkpoint(network, stem_stride, tmp_path, monkeypatch):
    path, state = narrow_weights(tmp_path, monkeypatch, **network)
    module = ImagenetResNet(path, stem_stride=stem_stride, new_head=False).build(IMAGES, 1000)
    x = torch.randn(3, *IMAGES, generator=torch.Generator().manual_seed(0))
    torch.testing.assert_close(module.eval()(x), logits(state, x, stem_stride))


@pytest.mark.parametrize("classes", [10, 1000])
def test_only_the_head_is_new(classes, weights):
    path, state = weights
    own = ImagenetResNet(Path(path)).build(IMAGES, classes).state_dict()
    assert {name for name, tensor in own.items() if not tensor.equal(state[name])} == {"fc.weight", "fc.bias"}
    assert len(own["fc.bias"]) == classes


def test_a_checkpoint_without_a_head_or_in_half_precision_loads(weights):
    path, state = weights
    save_file({name: tensor.half() for name, tensor in state.items() if "fc." not in name}, path)
    assert ImagenetResNet(path).build(IMAGES, 10).conv1.weight.equal(state["conv1.weight"].half().float())


@pytest.mark.slow
def test_a_run_reopens_without_the_original_file(weights, tmp_path):
    path, _ = weights
    result = dsgd.train(
        task=DATA, model=ImagenetResNet(path), n=2, batch_size=8, steps=1, fusion="never", out=tmp_path / "run"
    )
    Path(path).unlink()
    test = DATA.load().test
    outputs = dsgd.load(tmp_path / "run").model()(torch.tensor(test.x))
    loss = torch.nn.functional.cross_entropy(outputs, torch.tensor(test.y))
    assert loss.item() == pytest.approx(result.history[-1]["test_loss_mean_model"], rel=1e-5)


@pytest.mark.slow
def test_a_name_is_downloaded_once_and_stays_in_the_configuration(hub, weights, tmp_path):
    settings = {"task": DATA, "n": 2, "batch_size": 8, "steps": 1, "fusion": "never"}
    by_name = dsgd.train(model=ImagenetResNet(f"{NAME}@v1"), out=tmp_path / "run", **settings)
    assert by_name.history == dsgd.train(model=ImagenetResNet(weights[0]), **settings).history
    reopened = dsgd.load(tmp_path / "run")
    assert reopened.run.model.weights == f"{NAME}@v1"
    assert reopened.model().fc.weight.equal(by_name.model().fc.weight)
    assert hub == ["v1"]


@pytest.mark.slow
def test_the_measurements_open_without_the_hub(hub, tmp_path, monkeypatch):
    result = dsgd.train(
        task=DATA, model=ImagenetResNet(NAME), n=2, batch_size=8, steps=1, fusion="never", out=tmp_path / "run"
    )
    monkeypatch.setitem(sys.modules, "huggingface_hub", None)
    assert dsgd.load(tmp_path / "run").history == result.history


def test_other_weights_under_one_name_are_another_run(hub, weights):
    run = dsgd.Run(task=DATA, model=ImagenetResNet(NAME))
    before = key(run)
    save_file(weights[1] | {"bn1.bias": weights[1]["bn1.bias"] + 1}, weights[0])
    assert key(run) != before


@pytest.mark.parametrize("seeds", ["seed=0", "seed=0,1"])
def test_a_failed_download_names_its_reason(seeds, hub, dsgd_command):
    words = "task={name: resized, source: digits, size: 8, rgb: true}", "model=imagenet_resnet", seeds
    status, _, err = dsgd_command("run", *words, "model.weights=nobody/resnet")
    assert status == 2
    assert "weights: got nobody/resnet, which cannot be downloaded (404 Client Error)" in " ".join(err.split())


def test_a_name_without_the_package_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "huggingface_hub", None)
    with pytest.raises(KnobError, match="pip install huggingface_hub"):
        ImagenetResNet(NAME).build(IMAGES, 10)


@pytest.mark.parametrize("path", ["net.safetensors", "weights/net.safetensors", "w/NET.PTH", "./a/b", "/a/b", "a/b/c"])
def test_a_path_is_never_sent_to_the_hub(path):
    assert not is_hub_name(path)
    assert ImagenetResNet(path).files() == (Path(path),)
    assert ImagenetResNet(Path(path)).files() == (Path(path),)


@pytest.mark.parametrize(
    ("settings", "shape", "said"),
    [
        ({"depth": 34}, IMAGES, "depth: got 34; expected 18"),
        ({"depth": 20}, IMAGES, "depth: got 20; expected one of 18"),
        ({"stem_stride": 3}, IMAGES, "stem_stride: got 3"),
        ({"new_head": False}, IMAGES, "new_head: got false for a head of 1000 classes"),
        ({}, (1, 20, 20), "resized with rgb=true"),
        ({}, (400,), "it needs images"),
        ({"weights": "timm/resnetblur50.bt_in1k"}, IMAGES, "timm's plain ResNets"),
    ],
)
def test_refusals(settings, shape, said, weights):
    with pytest.raises(ValueError, match=said):
        ImagenetResNet(**{"weights": weights[0]} | settings).build(shape, 10)


@pytest.mark.parametrize(
    "change",
    [
        lambda state: {f"module.{name}": tensor for name, tensor in state.items()},
        lambda state: {name: tensor for name, tensor in state.items() if "running" not in name},
        lambda state: state | {"layer1.0.se.weight": torch.ones(1)},
    ],
    ids=["other names", "group normalisation", "more layers"],
)
def test_the_weights_of_another_network_are_refused(change, weights):
    path, state = weights
    save_file(change(state), path)
    with pytest.raises(InputError, match=r"imagenet\.safetensors: got"):
        ImagenetResNet(path).build(IMAGES, 10)


@pytest.mark.slow
def test_the_resnet_for_small_images_points_to_this_one(weights):
    for given in (NAME, weights[0]):
        with pytest.raises(ValueError, match="use the model imagenet_resnet"):
            ResNet18(weights=given).build(IMAGES, 10)


def test_own_starts_need_a_new_head(weights):
    with pytest.raises(KnobError, match="starts"):
        dsgd.Run(model=ImagenetResNet(weights[0], new_head=False), starts="own")
