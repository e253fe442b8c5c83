"""A module that takes its labels and returns a loss trains on that loss by default, as in its own loop."""

import pytest
import torch
from torch import nn
from torch.nn.functional import binary_cross_entropy_with_logits, cross_entropy, dropout, mse_loss

import dsgd
from dsgd.checks.module_check import replaces_loss
from dsgd.data import from_torch
from dsgd.errors import InputError, KnobError
from tests.helpers.labelled_modules import IDS, filled
from tests.helpers.supervised import beside_plain_loop

pytestmark = pytest.mark.filterwarnings("error")

X = torch.randn(12, 4, generator=torch.Generator().manual_seed(0))
CLASSES = [*zip(X, torch.arange(12) % 6, strict=True)]
NUMBERS, SIGNS = [*zip(X, X[:, 0] / 2, strict=True)], [*zip(X, (X[:, 0] > 0).float(), strict=True)]


class Head(nn.Linear):
    """A linear layer whose loss is `loss_of(module, outputs, labels)`."""

    def __init__(self, loss_of, outputs=6, dropout=0.0):
        super().__init__(4, outputs)
        self.loss_of, self.dropout = loss_of, dropout
        self.register_buffer("start", filled(self).weight.detach().clone())

    def forward(self, x, targets=None):
        outputs = super().forward(dropout(x, self.dropout, self.training) if self.dropout else x)
        return outputs, None if targets is None else self.loss_of(self, outputs, targets)


class WithLabels(Head):
    def forward(self, x, labels=None):
        return super().forward(x, labels)


class LossOrLogits(Head):
    def forward(self, x, labels=None):
        return super().forward(x, labels)[labels is not None]


def plain(module, z, y):
    return cross_entropy(z, y)


def penalised(module, z, y):
    return cross_entropy(z, y) + 0.1 * module.weight.square().sum()


def in_training(module, z, y):
    return penalised(module, z, y) if module.training else cross_entropy(z, y)


def broadcasting(module, z, y):
    return (z.squeeze(1) - y).square().mean() / 4


def binary(module, z, y):
    return binary_cross_entropy_with_logits(z.squeeze(1), y) + 0.1 * module.weight.square().sum()


def warming_up(module, z, y):
    module.passes = getattr(module, "passes", 0) + module.training
    return cross_entropy(z, y) + max(0, module.passes - 100) * z.square().mean()


def own_loss(model, batch):
    return Head.forward(model, *batch)[1]


def run_of(model, rows=CLASSES, **settings):
    return dsgd.Run(task=from_torch(rows, rows), model=model, n=2, batch_size=4, steps=2, **settings)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "rows", "n"),
    [
        (Head(penalised), CLASSES, 1),
        (WithLabels(in_training), CLASSES, 4),
        (LossOrLogits(penalised), CLASSES, 4),
        (Head(broadcasting, 1), NUMBERS, 4),
        (Head(binary, 1), SIGNS, 4),
    ],
)
def test_ten_steps_are_those_of_the_modules_own_loop(model, rows, n):
    result, gap = beside_plain_loop(model, rows, own_loss, steps=10, n=n)
    assert gap < 1e-5
    if rows is not NUMBERS:
        outputs, y = Head.forward(result.model(), X)[0], torch.stack([y for _, y in rows])
        predicted = outputs[:, 0] > 0 if rows is SIGNS else outputs.argmax(dim=1)
        assert result.history[-1]["test_accuracy_mean_model"] == pytest.approx((predicted == y).float().mean().item())


@pytest.mark.parametrize(
    "loss_of",
    [
        lambda module, z, y: cross_entropy(z, y) + (module.weight - module.start).square().sum(),
        lambda module, z, y: cross_entropy(z, y) + 1e-12 * z.square().mean(),
        lambda module, z, y: (cross_entropy(z, y, reduction="none") + (z.norm(dim=1) - 100).relu()).mean(),
        lambda module, z, y: cross_entropy(z, y) + (z.square().mean() if (y == 4).any() else 0),
        lambda module, z, y: cross_entropy(z, y, weight=torch.tensor([1.0, 1, 1, 1, 3, 1])),
        lambda module, z, y: cross_entropy(z, y, reduction="sum"),
        warming_up,
    ],
)
def test_no_difference_is_too_small_or_too_rare(loss_of):
    assert replaces_loss(run_of(Head(loss_of)))


@pytest.mark.parametrize(
    ("model", "rows"),
    [
        (Head(plain, dropout=0.5), CLASSES),
        (LossOrLogits(plain), CLASSES),
        (Head(lambda module, z, y: -z.log_softmax(dim=1).gather(1, y[:, None]).mean()), CLASSES),
        (Head(lambda module, z, y: mse_loss(z[:, 0], y), 1), NUMBERS),
        (Head(lambda module, z, y: binary_cross_entropy_with_logits(z[:, 0], y), 1), SIGNS),
    ],
)
def test_the_tasks_loss_stands_for_an_equal_one(model, rows):
    assert not replaces_loss(run_of(model, rows))


@pytest.mark.slow
def test_mixup_needs_an_equal_or_a_named_loss():
    wanted = dsgd.train(run_of(WithLabels(plain), augment=["mixup"])).params
    with pytest.raises(KnobError, match=r"^loss: .*without mixup, or a named loss="):
        dsgd.train(run_of(WithLabels(penalised), augment=["mixup"]))
    named = dsgd.train(run_of(WithLabels(penalised), augment=["mixup"], loss="cross_entropy"))
    torch.testing.assert_close(named.params, wanted)


def test_a_loss_that_fails_on_the_labels_is_refused_unless_another_is_named():
    with pytest.raises(KnobError, match=r"Head, whose own loss fails on the labels .*named loss="):
        dsgd.train(run_of(Head(binary)))
    named = dsgd.train(run_of(Head(binary), loss="cross_entropy"))
    torch.testing.assert_close(named.params, dsgd.train(run_of(Head(plain))).params)


class Returns(Head):
    """With labels it returns `result_of(module, outputs, labels)`."""

    def forward(self, x, labels=None):
        outputs, result = super().forward(x, labels)
        return outputs if labels is None else result


@pytest.mark.parametrize(
    ("result_of", "words"),
    [
        (lambda module, z, y: penalised(module, z, y) if module.training else z, "is missing"),
        (lambda module, z, y: (z, penalised(module, z, y) if module.training else None), "is missing"),
        (lambda module, z, y: {"fit": plain(module, z, y), "penalty": z.std()}, "is missing"),
        (lambda module, z, y: z - 0.3 * nn.functional.one_hot(y, 6), "is missing"),
        (lambda module, z, y: (z, module.weight[y].square().mean()), "leaves out some parameters"),
    ],
)
@pytest.mark.slow
def test_labels_that_give_no_whole_loss_are_not_withheld_silently(result_of, words):
    with pytest.raises(KnobError, match=f"^loss: got Returns, whose own loss {words}.*named loss="):
        dsgd.train(run_of(Returns(result_of)))


class Conditional(Head):
    def forward(self, x, labels):
        return super().forward(x + labels[:, None])[0]


@pytest.mark.parametrize(
    ("model", "rows"),
    [
        (Returns(lambda module, z, y: z), CLASSES),
        (Returns(lambda module, z, y: (z, (z.argmax(dim=1) == y).float().mean())), CLASSES),
        (Conditional(None), [({"x": x, "labels": x[0]}, y) for x, y in CLASSES]),
        (Conditional(None), [(x, x[0], y) for x, y in CLASSES]),
    ],
)
@pytest.mark.slow
def test_labels_for_another_purpose_leave_the_tasks_loss(model, rows):
    result = dsgd.train(run_of(model, rows))
    torch.testing.assert_close(result.params, dsgd.train(run_of(model, rows, loss="cross_entropy")).params)


@pytest.mark.parametrize("batch_size", [1, 4])
@pytest.mark.parametrize("scaled", [torch.clone, torch.log])
@pytest.mark.slow
def test_one_output_is_neither_broadcast_nor_taken_for_the_loss(scaled, batch_size):
    model, y = Head(lambda module, z, y: (z[:, 0] - scaled(y)).abs().mean(), 1), X[:, 0].abs() + 0.1
    result = dsgd.train(run_of(model, [*zip(X, y, strict=True)]), batch_size=batch_size, lr=1e-3)
    wanted = result.model()(X, y)[1].item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)


def test_a_mean_with_class_weights_is_evaluated_in_large_passes():
    model = Head(lambda module, z, y: cross_entropy(z, y, weight=torch.arange(1.0, 7)))
    result = dsgd.train(run_of(model))
    wanted = result.model()(X, torch.arange(12) % 6)[1].item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)


class Bigram(nn.Embedding):
    def __init__(self, ignored):
        super().__init__(7, 7)
        filled(self).ignored = ignored

    def forward(self, idx, targets=None):
        logits = super().forward(idx)
        return logits, None if targets is None else cross_entropy(logits.mT, targets, ignore_index=self.ignored)


def padded_rows(padding):
    return [(ids, ids.flip(0).masked_fill(torch.arange(5) > i, padding)) for i, ids in enumerate(IDS)]


def bigram_loss(model, batch):
    x, y = batch
    return model(x, y.where(y >= 0, model.ignored))[1]


@pytest.mark.slow
@pytest.mark.parametrize(("padding", "ignored", "n"), [(-1, -1, 1), (-7, -7, 4), (-100, -100, 4), (-100, -1, 4)])
def test_padded_targets_have_the_modules_mean_over_tokens(monkeypatch, padding, ignored, n):
    monkeypatch.setattr("dsgd.metrics.accuracy.EXAMPLES_AT_ONCE", 15)  # three texts
    rows = padded_rows(padding)
    result, gap = beside_plain_loop(
        Bigram(ignored), rows, bigram_loss, steps=10, n=n, metrics=["accuracy", "perplexity"]
    )
    assert gap < 1e-5
    y, last = torch.stack([y for _, y in rows]), result.history[-1]
    right = (result.model()(IDS)[0].argmax(dim=-1) == y)[y >= 0]
    assert last["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())
    assert last["perplexity_mean_model"] == pytest.approx(bigram_loss(result.model(), (IDS, y)).exp().item(), rel=1e-5)


@pytest.mark.slow
def test_a_pad_token_that_the_loss_ignores_is_in_no_score():
    y = (1 + IDS.flip(1) % 6).masked_fill(torch.arange(5) > torch.arange(len(IDS))[:, None] % 3, 0)
    rows = [*zip(IDS, y, strict=True)]
    result = dsgd.train(run_of(Bigram(0), rows, metrics=["accuracy", "perplexity"]))
    logits, loss = result.model()(IDS, y)
    right = (logits.argmax(dim=-1) == y)[y > 0].float().mean()
    found = [result.history[-1][f"{name}_mean_model"] for name in ("test_loss", "perplexity", "test_accuracy")]
    assert found == pytest.approx([loss.item(), loss.exp().item(), right.item()], rel=1e-5)


def test_several_negative_labels_are_no_padding():
    rows = padded_rows(-1)[:2] + padded_rows(-2)[2:]
    with pytest.raises(InputError, match=r"example 2: .*any one negative number"):
        from_torch(rows, rows).load()
