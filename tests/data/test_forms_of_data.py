"""Data as people have it: loaders and streams, every kind of label, several inputs, and a data set for each replica."""

import itertools
import json
from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss
from torch.utils.data import DataLoader, IterableDataset, TensorDataset, default_collate

import dsgd
from dsgd.checks.fit import check
from dsgd.data import GroupedDirichlet, HeldOut, IndexLists, LabelNoise, from_torch, per_replica
from dsgd.errors import UserError
from dsgd.metrics import METRICS
from dsgd.models import Gpt, Mlp

DRAW = torch.Generator().manual_seed(0)
X, Y = torch.randn(24, 4, generator=DRAW), torch.arange(24) % 3
TOKENS = torch.randint(7, (24, 6), generator=DRAW)
PLAIN, REUSED = TensorDataset(X, Y), torch.tensor(0)


class Stream(IterableDataset):
    def __iter__(self):
        return itertools.cycle(PLAIN)


SOURCES = {
    "loader": DataLoader(PLAIN, 5, shuffle=True, drop_last=True),
    "collator": DataLoader(range(24), 5, collate_fn=lambda some: {"x": X[some], "y": Y[some]}),
    "sampler": DataLoader(TensorDataset(X.flip(0), Y.flip(0)), 5, sampler=range(23, -1, -1)),
    "stream": Stream(),
    "loader of a stream": DataLoader(Stream(), 5),
    "function": lambda: zip(X, Y, strict=True),
    "one array for all labels": lambda: ((x, REUSED.copy_(label)) for x, label in PLAIN),
    "with gradients": TensorDataset(X.clone().requires_grad_(), Y.bfloat16()),
    "mappings": [{"image": x, "label": y} for x, y in PLAIN],
}


@pytest.mark.parametrize("name", SOURCES)
def test_every_source_gives_the_same_data(name):
    assert from_torch(SOURCES[name], SOURCES[name], limit=24).sha256 == from_torch(PLAIN, PLAIN).sha256


def test_a_stream_without_end_is_refused_before_memory_ends(monkeypatch):
    monkeypatch.setattr("dsgd.data_arrays.conversion.stacking.host_memory", lambda: 10**5)
    with pytest.raises(UserError, match="limit"):
        from_torch(Stream(), PLAIN)


class TwoInputs(nn.Module):
    def __init__(self):
        super().__init__()
        self.words, self.numbers = nn.Embedding(7, 3), nn.Linear(4, 3)

    def forward(self, tokens, x, known=None):
        found = self.words(tokens).mean(1) + self.numbers(x)
        return found if known is None else found.where(known[:, None], -found)


def by_position(outputs, y):
    return cross_entropy(outputs.mT, y)


SHIFTED = TOKENS[:, 1:].index_fill(1, torch.tensor([2]), -100)
NAMED = [{"x": x, "known": bool(y), "tokens": tokens, "labels": y} for x, y, tokens in zip(X, Y, TOKENS, strict=True)]
KINDS = {
    "soft": (TensorDataset(X, X[:, :3].softmax(1)), Mlp((3,)), cross_entropy),
    "numbers": (TensorDataset(X, X[:, :2] ** 2), Mlp((3,)), mse_loss),
    "one number": (TensorDataset(X, X.sum(1)), Mlp((3,)), lambda outputs, y: mse_loss(outputs[:, 0], y)),
    "positions": (TensorDataset(TOKENS[:, :-1], SHIFTED), Gpt(4, 1, 2), by_position),
    "own positions": (TensorDataset(TOKENS[:, :-1], SHIFTED), lambda: nn.Embedding(7, 7), by_position),
    "series": (TensorDataset(X.view(24, 2, 2), TOKENS[:, :2]), lambda: nn.Sequential(nn.Linear(2, 7)), by_position),
    "two inputs": (TensorDataset(TOKENS, X, Y), TwoInputs, cross_entropy),
    "named inputs": (NAMED, TwoInputs, cross_entropy),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", KINDS)
def test_loss_and_gradient_are_torchs(name):
    examples, model, criterion = KINDS[name]
    run = dsgd.Run(from_torch(examples, examples), model, n=1, batch_size="full", steps=1, micro_batch_size=10)
    result, batch = dsgd.train(run), default_collate([*examples])
    module, y = result.model(), batch.pop("labels") if examples is NAMED else batch.pop()
    outputs = module(**batch) if examples is NAMED else module(*batch)
    (loss := criterion(outputs, y)).backward()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(loss.item(), rel=1e-5)
    classes = y.argmax(1) if name == "soft" else y
    right = None if "number" in name else (outputs.argmax(-1) == classes)[classes >= 0].float().mean().item()
    assert result.history[-1]["test_accuracy_mean_model"] == pytest.approx(right)
    for before, after in zip(module.parameters(), dsgd.train(replace(run, steps=2)).model().parameters(), strict=True):
        torch.testing.assert_close(after, before - 0.1 * before.grad)


SMALLER = {"landscape": {"points": 3}, "smoothing": {"pairs": 8, "directions": 2}, "stability_edge": {"products": 4}}
MEASURED = {
    "soft": ["accuracy", "equivalence", "gauss_newton", "gradient_noise", "preconditioned", "smoothing"],
    "numbers": ["class_accuracy", "curvature", "explained", "head_curvature", "regulariser", "spectrum"],
    "positions": ["consensus", "gauges", "landscape", "running_loss", "stability_edge"],
    "named inputs": ["merging", "sharpness", "stability_edge", "uncertainty"],
}


def test_the_measured_metrics_cover_the_registry():
    assert set().union(*MEASURED.values()) == METRICS.keys() - {
        "drift",
        "features",
        "optimum",
        "perplexity",
        "token_loss",
    }


@pytest.mark.slow
@pytest.mark.parametrize("name", MEASURED)
def test_metrics_take_every_kind_of_data(name):
    examples, model, _ = KINDS[name]
    metrics = [METRICS[metric](**SMALLER.get(metric, {})) for metric in MEASURED[name]]
    settings = {"n": 4, "batch_size": 4, "steps": 2, "gradient": {"name": "m_sam", "m": 3}, "metrics": metrics}
    last = dsgd.train(
        task=dsgd.Task(from_torch(examples, examples), dsgd.data.Shards()), model=model, **settings
    ).history[-1]
    assert not [name for name, value in last.items() if value != value]


def test_a_position_of_gpt_does_not_see_later_tokens():
    module = Gpt(8, 2, 2).build((6,), 7)
    differ = (module(TOKENS) != module(TOKENS.index_fill(1, torch.tensor([3]), 0))).any(2).any(0)
    assert differ.tolist() == [False] * 3 + [True] * 3


PARTS = [TensorDataset(X[part], Y[part]) for part in (slice(3), slice(3, 10), slice(10, 24))]


def test_each_replica_trains_and_is_judged_on_its_own_examples():
    run = dsgd.Run(per_replica(PARTS, tests=PARTS[::-1]), n=3, batch_size=5, steps=3)
    (data, sampler), result = check(run), dsgd.train(run)
    assert [*map(sampler.size_of, range(3))] == [3, 5, 5]
    for j, (part, test) in enumerate(zip(PARTS, PARTS[::-1], strict=True)):
        assert sorted(data.train.x[sampler.shards[j], 0]) == sorted(part.tensors[0][:, 0].numpy())
        loss = cross_entropy(result.model(replica=j)(test.tensors[0]), test.tensors[1]).item()
        assert result.history[-1]["replica_own_test_losses"][j] == pytest.approx(loss, rel=1e-5)
    assert sorted(sampler.indices(7)[0, :3]) == sorted(sampler.shards[0])
    with pytest.raises(UserError, match=r"expected topology\.n=3, in Python n=3"):
        dsgd.train(task=run.task, n=4)


def test_data_made_of_other_data_keep_their_owners():
    data = HeldOut(LabelNoise(per_replica(PARTS, PLAIN), 0.5), 6).load()
    for part in (data.train, data.test):
        assert all(x in PARTS[owner].tensors[0] for x, owner in zip(part.x[:, 0].tolist(), part.owners, strict=True))


@pytest.mark.slow
def test_index_lists_are_read_and_kept_with_the_run(dsgd_command, tmp_path):
    (file := tmp_path / "lists.json").write_text(json.dumps({"10": [5, 1], "2": [0, 2, 3]}))
    assert [shard.tolist() for shard in IndexLists(str(file)).shards(Y, 2, 0)] == [[0, 2, 3], [1, 5]]
    words = ("run", "task=digits", "task.partition={name: index_lists, file: lists.json}", "batch_size=3", "steps=2")
    assert dsgd_command(*words, "topology.n=2", "--out", "a")[0] == 0
    for wrong in ([[0]], [[0], [1437]], [[0], [-1]], [[0], [1.5]], [[0, 1, 2], []], [0, 1]):
        file.write_text(json.dumps(wrong))
        status, _, said = dsgd_command(*words, "topology.n=2")
        assert (status, "task.partition" in said) == (2, True)
    assert dsgd_command("run", "a/config.yaml")[0] == 0


def test_groups_of_dirichlet_shares_are_even_and_their_replicas_skewed():
    y = np.arange(8000) % 10
    shards = GroupedDirichlet(0.1).shards(y, 16, 0)
    assert sorted(np.concatenate(shards)) == [*range(8000)]
    assert min(map(len, shards)) >= 250
    assert np.bincount(y[np.concatenate(shards[:10])]) == pytest.approx(500, abs=50)
    assert np.mean([np.bincount(y[shard]).max() / len(shard) for shard in shards]) > 0.5
