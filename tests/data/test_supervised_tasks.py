"""Segmentation, autoencoders, forecasts, one logit and multi-label tasks train as in a plain PyTorch loop."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.data import Arrays, Dirichlet, from_hugging_face, from_torch
from dsgd.errors import UserError
from tests.helpers.supervised import UNet, beside_plain_loop

SEEDED = torch.Generator().manual_seed(0)
IMAGES, X = torch.randn(16, 2, 4, 6, generator=SEEDED), torch.randn(16, 5, generator=SEEDED)
MASKS, BINARY = (IMAGES > 0).sum(dim=1), (IMAGES > 0).float()
VOID = MASKS.masked_fill(
    IMAGES[:, 0] > torch.linspace(-9, 2, 16)[:, None, None].clamp(min=-1).index_fill(0, torch.tensor(0), -9), -100
)
TAGS, YES = (X[:, :3] > 0).float(), (X[:, 0] > 0).long()
BCE, CE, MSE = nn.BCEWithLogitsLoss(), nn.CrossEntropyLoss(), nn.MSELoss()
WEIGHTED = nn.BCEWithLogitsLoss(pos_weight=torch.tensor([1.0, 3.0]).view(2, 1, 1))


class Then(nn.Module):
    def __init__(self, method, *arguments):
        super().__init__()
        self.method, self.arguments = method, arguments

    def forward(self, x):
        return getattr(x, self.method)(*self.arguments)


def conv(outputs, *more, layer=nn.Conv2d):
    return nn.Sequential(layer(2, 3, 3, padding=1), nn.Tanh(), layer(3, outputs, 1), *more)


def mlp(outputs, *more):
    return nn.Sequential(nn.Linear(5, 4), nn.Tanh(), nn.Linear(4, outputs), *more)


def pairs(x, y):
    return [*zip(x, y, strict=True)]


def alike(loss):
    return lambda outputs, y: loss(outputs, y.float().view_as(outputs))


def likeliest(outputs, y):
    return (outputs.argmax(dim=1) == y)[y != -100]


def above(threshold):
    return lambda outputs, y: (outputs > threshold) == y.view_as(outputs)


@dataclass(frozen=True)
class Focal:
    decision_threshold = 0.0

    def __call__(self, outputs, y):
        each = functional.binary_cross_entropy_with_logits(outputs, y, reduction="none")
        return ((1 - (-each).exp()).square() * each).mean(dim=-1)


@dataclass(frozen=True)
class Dice:
    decision_threshold: float | None = None

    def __call__(self, outputs, y):
        p = outputs.sigmoid()
        if self.decision_threshold is None:
            p, y = outputs.softmax(dim=1), y[:, None] == torch.arange(3).view(3, 1, 1)
        return (1 - 2 * (p * y).sum(dim=(2, 3)) / (p + y).sum(dim=(2, 3))).mean(dim=1)


# model, inputs, labels, the run's loss, the loop's loss, the loop's right predictions
TASKS = {
    "U-Net": (lambda: UNet(2, 3), IMAGES, MASKS, "of_task", CE, likeliest),
    "void pixels": (lambda: conv(3), IMAGES, VOID, CE, CE, likeliest),
    "as many classes as rows and columns": (lambda: conv(3), IMAGES[..., :3, :3], MASKS[:, :3, :3], CE, CE, likeliest),
    "masks of bytes with a channel": (
        lambda: conv(3),
        IMAGES,
        MASKS[:, None].byte(),
        CE,
        lambda out, y: CE(out, y[:, 0].long()),
        lambda out, y: likeliest(out, y[:, 0]),
    ),
    "classes last": (
        lambda: conv(3, Then("movedim", 1, -1)),
        IMAGES,
        MASKS,
        "of_task",
        lambda out, y: CE(out.movedim(-1, 1), y),
        lambda out, y: out.argmax(dim=-1) == y,
    ),
    "signals": (lambda: conv(3, layer=nn.Conv1d), IMAGES.flatten(2), MASKS.flatten(1), CE, CE, likeliest),
    "binary masks": (lambda: conv(1), IMAGES, BINARY[:, 0], "of_task", alike(BCE), above(0)),
    "boolean masks, one logit": (lambda: conv(1), IMAGES, BINARY[:, 0].bool(), BCE, alike(BCE), above(0)),
    "a weight per channel": (lambda: conv(2), IMAGES, BINARY, WEIGHTED, WEIGHTED, above(0)),
    "Dice": (lambda: conv(3), IMAGES, MASKS, Dice(), lambda out, y: Dice()(out, y).mean(), likeliest),
    "boolean Dice": (lambda: conv(2), IMAGES, IMAGES > 0, Dice(0.0), lambda out, y: Dice(0.0)(out, y).mean(), above(0)),
    "soft masks": (lambda: conv(2), IMAGES, IMAGES.softmax(dim=1), CE, CE, None),
    "autoencoder": (lambda: conv(2), IMAGES, IMAGES, "of_task", MSE, None),
    "autoencoder of grey values": (lambda: conv(2), IMAGES, IMAGES.sigmoid(), BCE, BCE, None),
    "forecast": (lambda: mlp(24, nn.Unflatten(1, (4, 6))), X, IMAGES[:, 0], nn.L1Loss(), nn.L1Loss(), None),
    "one number, squeezed": (lambda: mlp(1, Then("squeeze")), X, X[:, 0], "of_task", MSE, None),
    "one logit": (lambda: mlp(1), X, YES, BCE, alike(BCE), above(0)),
    "one logit, squeezed": (lambda: mlp(1, Then("squeeze")), X, YES.float(), BCE, BCE, above(0)),
    "one probability": (lambda: mlp(1, nn.Sigmoid()), X, YES, nn.BCELoss(), alike(nn.BCELoss()), above(0.5)),
    "custom binary loss": (lambda: mlp(1), X, YES, Focal(), lambda out, y: alike(Focal())(out, y).mean(), above(0)),
    "multi-label": (lambda: mlp(3), X, TAGS, "of_task", BCE, above(0)),
    "multi-label integers": (lambda: mlp(3), X, TAGS.long(), nn.MultiLabelSoftMarginLoss(), alike(BCE), above(0)),
    "0 and 1 regressed": (lambda: mlp(3), X, TAGS, MSE, MSE, None),
}


def compared(name, **settings):
    """Return the gap to the plain loop, dsgd's accuracy, and the accuracy by plain PyTorch."""
    build, x, y, loss, theirs, right = TASKS[name]
    torch.manual_seed(1)
    result, gap = beside_plain_loop(
        build(), pairs(x, y), lambda model, batch: theirs(model(batch[0]), batch[1]), loss=loss, **settings
    )
    wanted = right and right(result.model().cpu()(x), y).float().mean().item()
    return gap, result.history[-1]["test_accuracy_mean_model"], wanted


def run_of(name, **settings):
    build, x, y, loss, _, _ = TASKS[name]
    torch.manual_seed(1)
    usual = {"task": from_torch(pairs(x, y), pairs(x, y)), "model": build(), "loss": loss}
    return dsgd.Run(**usual | {"n": 4, "batch_size": 2, "steps": 4, "lr": 0.1} | settings)


SETTINGS = {
    "void pixels": {"read": {"lazy": True}},
    "a weight per channel": {"read": {"lazy": True}},
    "one logit, squeezed": {"micro_batch_size": 1},
    "one logit": {"read": {"labels": "numbers"}},
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings"),
    [
        *((name, {}) for name in TASKS if name not in SETTINGS),
        *SETTINGS.items(),
        ("void pixels", {"micro_batch_size": 1}),
        ("one logit", {"plain": True}),
        pytest.param("U-Net", {"backend": {"name": "processes", "actors": 2}}, marks=pytest.mark.thorough),
    ],
    ids=str,
)
def test_weights_loss_and_accuracy_are_those_of_a_plain_loop(name, settings):
    gap, accuracy, wanted = compared(name, steps=2, **settings)
    assert gap < 1e-5
    assert accuracy == pytest.approx(wanted, abs=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("name", [pytest.param("U-Net", marks=pytest.mark.thorough), "one number, squeezed"])
def test_the_equivalence_has_an_answer(name, undrawn):
    run = run_of(name, steps=2)
    factors = [2] if name == "one number, squeezed" else []  # without an accuracy, the loss ranks the learning rates
    (arm,) = dsgd.equivalence(run, seeds=1, points=1, examples=16, lr_factors=factors, progress=False).arms.values()
    _, x, y, _, theirs, _ = TASKS[name]
    assert arm.values["test_loss_dsgd"].estimate == pytest.approx(
        theirs(dsgd.train(run).model()(x), y).item(), rel=1e-4
    )
    assert arm.values["share"].estimate is not None
    assert arm.values["sharpness_dsgd"].estimate > 0


@pytest.mark.slow
def test_one_logit_keeps_the_fast_kernels_and_the_metrics_of_classes():
    result = dsgd.train(run_of("one logit", metrics=["class_accuracy"], augment=["mixup"], steps=20))
    right = ((result.model()(X)[:, 0] > 0) == YES).float()
    assert result.kernels == "stacked"
    assert result.history[-1]["class_accuracies_mean_model"] == pytest.approx(
        [right[k == YES].mean().item() for k in (0, 1)]
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "kind"), [((1,), "binary"), ((3,), "binary"), ((9, 9), "binary"), ((9, 9), "positions")]
)
def test_binary_labels_and_masks_have_non_iid_partitions(shape, kind):
    """Each mask has both classes."""
    draws = torch.rand(*shape, 400, generator=torch.Generator().manual_seed(1))
    items = pairs(X.repeat(25, 1), (draws < torch.tensor([0.1, 0.9]).repeat(200)).movedim(-1, 0).float())
    data = from_torch(items, items, labels=kind)

    def skew(alpha):
        shards = sampler_of(dsgd.Run(task=dsgd.Task(data, Dirichlet(alpha)), n=4, batch_size=2), data.load()).shards
        return np.std([data.load().train.y[shard].mean() for shard in shards])

    assert skew(0.2) > 4 * skew(1000)


@pytest.mark.slow
def test_files_and_tables_give_the_masks_of_torch_data(tmp_path):
    np.savez(file := tmp_path / "a.npz", x=IMAGES, y=MASKS)
    table = {"image": [*IMAGES.numpy()], "label": [*MASKS.numpy()]}
    model = nn.Conv2d(2, 3, 1)
    wanted = dsgd.train(run_of("U-Net", model=model, steps=1)).history[-1]
    for task in Arrays(*[f"{file}:x", f"{file}:y"] * 2), from_hugging_face({"train": table, "test": table}):
        result = dsgd.train(run_of("U-Net", model=model, steps=1, task=task))
        assert result.history[-1] == wanted
        assert "3 classes at 4 x 6 positions" in result.data


def test_shape_and_kind_of_labels_identify_the_data():
    read = [(BINARY, "binary"), (BINARY, "numbers"), (BINARY.flatten(1), "binary"), (BINARY.flatten(1), "numbers")]
    for lazy in (False, True):
        assert len({from_torch(*[pairs(X, y)] * 2, labels=kind, lazy=lazy).sha256 for y, kind in read}) == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings", "words"),
    [
        ("U-Net", {"augment": ["flip"]}, "would not move with the pixels"),
        ("autoencoder", {"augment": ["crop"]}, "would not move with the pixels"),
        ("U-Net", {"model": conv(2)}, r"\(2, 2, 4, 6\) for 2 examples; expected \(2, 3, 4, 6\)"),
        ("U-Net", {"loss": BCE}, "labels up to 2"),
        ("forecast", {"model": mlp(24, nn.Unflatten(1, (6, 4)))}, r"expected \(2, 4, 6\)"),
        ("binary masks", {"model": conv(2)}, "labels='positions'"),
        ("binary masks", {"loss": lambda z, y: (z - y).sum(0).flatten()[:5]}, "expected a loss per example"),
        ("binary masks", {"loss": CE}, "must be integers"),
        ("one logit", {"loss": CE}, "loss='binary_cross_entropy'"),
        ("one logit", {"model": mlp(3)}, r"shape \(2, 3\)"),
        ("one probability", {"metrics": ["uncertainty"]}, "expected loss='binary_cross_entropy'"),
        ("one probability", {"model": mlp(2, nn.Sigmoid())}, "several outputs"),
    ],
)
def test_mismatches_are_refused_with_a_remedy(name, settings, words):
    with pytest.raises(UserError, match=words):
        dsgd.train(run_of(name, **settings))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "settings", "words"),
    [
        ("multi-label", {"model": mlp(3, Then("sigmoid"), Then("squeeze")), "loss": BCE}, "returns probabilities"),
        ("U-Net", {"model": conv(3), "augment": [torch.tanh]}, "changes inputs only"),
        ("signals", {"model": conv(24, layer=nn.Conv1d)}, "last axis for the classes"),
    ],
)
def test_likely_mistakes_warn(name, settings, words):
    with pytest.warns(UserWarning, match=words):
        dsgd.train(run_of(name, steps=1, **settings))
