"""Texts of several lengths: the perplexity is that of a token, and a torch loss with another mean is refused."""

import warnings

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.data import from_torch
from dsgd.ensemble.objective import Batch

X = torch.randint(1, 6, (8, 5), generator=torch.Generator().manual_seed(0))
FULL = X % 5 + 1
PADDED = FULL.where(torch.arange(5) <= torch.arange(8)[:, None], -100)


def trained(y, labels="auto", **settings):
    texts = list(zip(X, y, strict=True))
    model = nn.Sequential(nn.Embedding(6, 4), nn.Linear(4, 6))
    run = {"n": 3, "batch_size": 2, "steps": 2, "dtype": "float64", "metrics": ["perplexity"]}
    return dsgd.train(task=from_torch(texts, texts, 6, labels=labels), model=model, **run, **settings)


@pytest.mark.slow
def test_perplexity_weighs_every_token_equally(monkeypatch):
    monkeypatch.setattr("dsgd.metrics.accuracy.EXAMPLES_AT_ONCE", 15)  # three texts
    result = trained(PADDED)
    mean, *replicas = (
        cross_entropy(result.model(j)(X).flatten(0, 1), PADDED.flatten()).exp().item() for j in (None, 0, 1, 2)
    )
    assert result.history[-1]["perplexity_mean_model"] == pytest.approx(mean, rel=1e-12)
    assert result.history[-1]["perplexity_replicas_mean"] == pytest.approx(sum(replicas) / 3, rel=1e-12)


def test_a_large_vocabulary_passes_in_smaller_parts_with_the_same_result(monkeypatch):
    result, sizes, scores = trained(PADDED), set(), Batch.cross_entropies
    monkeypatch.setattr("dsgd.metrics.accuracy.OUTPUTS_AT_ONCE", 2 * 5 * 6)  # two texts
    monkeypatch.setattr(Batch, "cross_entropies", lambda batch, p: (sizes.add(len(batch.x)), scores(batch, p))[1])
    found = result.measure("perplexity")["perplexity_mean_model"]
    assert found == pytest.approx(result.history[-1]["perplexity_mean_model"], rel=1e-12)
    assert sizes == {2}


@pytest.mark.slow
def test_the_mean_of_torch_is_refused_only_where_it_is_another():
    with pytest.raises(ValueError, match=r"^loss: .*1 to 5 tokens.*labels='tokens'"):
        trained(PADDED, loss=cross_entropy)
    with warnings.catch_warnings(action="error"):
        trained(FULL, loss=nn.CrossEntropyLoss())
        trained(PADDED, loss=nn.CrossEntropyLoss(reduction="none", ignore_index=0))
        result = trained(PADDED, labels="tokens", loss=cross_entropy)
    in_torch = cross_entropy(result.model()(X).mT, PADDED)
    assert result.measure("accuracy")["test_loss_mean_model"] == pytest.approx(in_torch.item(), rel=1e-12)


def test_ignore_index_leads_to_labels_that_do_not_count():
    with pytest.raises(ValueError, match="ignore_index=0; expected labels of -100"):
        dsgd.Run(loss=nn.CrossEntropyLoss(ignore_index=0))
    with pytest.raises(ValueError, match=r"ignore_index=0.*-100"):
        trained(PADDED.clamp(min=0), loss=nn.CrossEntropyLoss(ignore_index=0, reduction="none"))
