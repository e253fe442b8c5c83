"""Perplexity is exp of the plain cross-entropy per token, whatever the training loss."""

from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, pad

import dsgd
from dsgd.data import from_torch
from dsgd.metrics import Perplexity
from dsgd.recording.stored.migrations import FAULTS, PLAIN_PERPLEXITY
from tests.helpers import language_models as models
from tests.helpers.language_models import TOKENS

pytestmark = pytest.mark.slow

X = TOKENS[:64].view(8, 8)
NEXT = TOKENS[1:65].view(8, 8)
PADDED = NEXT.where(torch.arange(8) <= torch.arange(8)[:, None], -100)
SHORT = {"n": 2, "batch_size": 4, "steps": 2, "dtype": "float64"}


class Plain(models.Body):
    def forward(self, idx):
        return self.logits(idx)


class ByText(models.Body):
    """Its loss weighs texts equally."""

    def forward(self, idx, targets):
        logits = self.logits(idx)
        sums = cross_entropy(logits.mT, targets, reduction="none", label_smoothing=self.penalty).sum(dim=1)
        return self.packed(logits, (sums / (targets != -100).sum(dim=1)).mean())

    def packed(self, logits, loss):
        return logits, loss


class WithStates(ByText):
    def packed(self, logits, loss):
        return loss, logits[..., :4]


@dataclass(frozen=True)
class Penalised:
    def __call__(self, outputs, y):
        return outputs.logsumexp(dim=-1).square() - outputs.gather(-1, y[..., None])[..., 0]


def texts(y, labels="positions", x=X):
    pairs = [*zip(x, y, strict=True)]
    return from_torch(pairs, pairs, labels=labels)


def perplexity(model, y, x=X):
    return cross_entropy(model.logits(x).mT, y).exp().item()


@pytest.mark.parametrize(
    ("metric", "model", "loss", "y"),
    [
        ("token_loss", Plain(), "of_task", PADDED),
        ("token_loss", Plain(), "label_smoothing", PADDED),
        ("perplexity", Plain(), nn.CrossEntropyLoss(label_smoothing=0.3, reduction="none"), PADDED),
        ("token_loss", Plain(), Penalised(), PADDED),
        ("perplexity", models.AllPositions(penalty=0.1), "of_model", NEXT),
        ("token_loss", ByText(penalty=0.3), "of_model", PADDED),
        ("token_loss", WithStates(), "of_model", PADDED),
    ],
)
def test_perplexity_is_that_of_the_logits(metric, model, loss, y):
    result = dsgd.train(task=texts(y), model=model, loss=loss, metrics=[metric], **SHORT)
    mean, first, second = (perplexity(result.model(j), y) for j in (None, 0, 1))
    assert result.history[-1]["perplexity_mean_model"] == pytest.approx(mean, rel=1e-10)
    assert result.history[-1]["perplexity_replicas_mean"] == pytest.approx((first + second) / 2, rel=1e-10)


def test_a_model_that_shifts_has_the_plain_perplexity_as_a_twin_and_on_other_texts():
    other = TOKENS[100:164].view(8, 8)
    metric = Perplexity(others=(from_torch(other, other, labels="next_token"),))
    task, model = from_torch(X, X, labels="next_token"), models.Shifting(penalty=0.1)
    result = dsgd.train(task=task, model=model, loss="of_model", metrics=[metric], twins=["centralized"], **SHORT)
    for column, x in (("perplexity", X), ("perplexity_of_0", other)):
        y = pad(x[:, 1:], (0, 1), value=-100)
        assert result.history[-1][f"{column}_mean_model"] == pytest.approx(perplexity(result.model(), y, x))
        assert result.history[0][f"centralized_{column}"] == pytest.approx(perplexity(model, y, x), rel=1e-5)


def test_the_test_loss_stays_the_runs_and_comes_from_the_same_pass(monkeypatch):
    model, sizes, logits = models.LastPosition(penalty=0.1), [], models.Body.logits
    result = dsgd.train(task=texts(NEXT), model=model, metrics=["token_loss"], **SHORT)
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(result.model()(X, NEXT)[1].item())
    assert result.history[-1]["perplexity_mean_model"] == pytest.approx(perplexity(result.model(), NEXT))

    monkeypatch.setattr(models.Body, "logits", lambda self, idx: (sizes.append(len(idx)), logits(self, idx))[1])
    result.measure("token_loss", replicas=False)
    assert sizes.count(len(X)) == 1


@pytest.mark.parametrize(
    ("settings", "was_wrong"),
    [
        ({}, False),
        ({"loss": nn.CrossEntropyLoss()}, False),
        ({"loss": nn.CrossEntropyLoss(label_smoothing=0.1)}, True),
        ({"loss": "label_smoothing"}, True),
        ({"loss": "label_smoothing", "metrics": ["accuracy"]}, False),
        ({"model": models.LastPosition()}, False),
        ({"model": models.LastPosition(penalty=0.01)}, True),
        ({"model": models.LossOnly(penalty=0.01)}, False),
        ({"task": texts(PADDED)}, True),
        ({"task": texts(PADDED, "tokens")}, False),
    ],
)
def test_only_stored_runs_with_another_perplexity_have_a_fault(settings, was_wrong):
    run = dsgd.Run(**{"task": texts(NEXT), "model": Plain(), "metrics": ["token_loss"]} | SHORT | settings)
    assert any(fault.concerns(run) for fault in FAULTS if fault.correction == PLAIN_PERPLEXITY) == was_wrong


def test_another_text_must_have_the_characters_of_the_task(tmp_path):
    task, other = models.text_task(tmp_path), tmp_path / "other.txt"
    other.write_text("the ring " * 20)
    run = dsgd.Run(task=task, model={"name": "gpt", "width": 4, "depth": 1}, n=2, batch_size=2, steps=1)
    with pytest.raises(ValueError, match=r"others\[0\]: got a text with other characters.*`test_file`"):
        dsgd.train(run, metrics=[{"name": "perplexity", "others": [task | {"file": other}]}])
    beside = dsgd.train(run, metrics=[{"name": "perplexity", "others": [task | {"test_file": other}]}])
    test = run.with_settings(task=task | {"test_file": other}).task.data.load().test
    logits = beside.model()(torch.tensor(test.x))
    wanted = cross_entropy(logits.mT, torch.tensor(test.y)).exp().item()
    assert beside.history[-1]["perplexity_of_0_mean_model"] == pytest.approx(wanted, rel=1e-5)
