"""Tokens that weigh equally, and a model's own loss: plain PyTorch on the same padded texts is the judge."""

from copy import deepcopy
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy, pad
from torch.nn.utils import parameters_to_vector

import dsgd
from dsgd.data import from_torch
from dsgd.ensemble.kernels import network
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Params
from dsgd.gossip import Local
from dsgd.metrics import Equivalence
from dsgd.metrics.numerics.probe_loss import probe_losses
from dsgd.metrics.numerics.training_loss import TrainingLoss
from dsgd.training.batched_runs import BatchedRuns
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.simulation import Simulation

X = torch.randint(1, 6, (12, 6), generator=torch.Generator().manual_seed(0))
TOKENS = X.where(torch.arange(6) < torch.tensor([2, 6, 3, 5, 2, 4, 6, 3, 2, 5, 4, 6])[:, None], -100)
NEXT = pad(TOKENS[:, 1:], (0, 1), value=-100)
CPU, LOSSES = torch.device("cpu"), ("of_task", "of_model")


class Language(nn.Module):
    """Has 9 words, of which the texts use 6. Like those of Hugging Face, it shifts its labels by itself."""

    def __init__(self, shift=1, reduction="mean"):
        super().__init__()
        self.shift, self.reduction = shift, reduction
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(0)
            self.words, self.head = nn.Embedding(9, 3), nn.Linear(3, 9)

    def forward(self, x, labels=None):
        logits = self.head(self.words(x).cumsum(1).tanh())
        if labels is None:
            return logits
        labels = pad(labels[:, self.shift :], (0, self.shift), value=-100)
        return {"loss": cross_entropy(logits.mT, labels, reduction=self.reduction), "logits": logits}


def texts(y=TOKENS, labels="next_token"):
    rows = list(zip(X, y, strict=True))
    return from_torch(rows, rows, labels=labels)


def run_of(**settings):
    usual = {"task": texts(), "model": Language(), "n": 3, "batch_size": 3, "steps": 1}
    return dsgd.Run(**usual | {"dtype": "float64", "metrics": ["consensus"], "lr": 0.5} | settings)


def started(**settings):
    simulation = Simulation(run_of(**settings), Local(3), CPU)
    return simulation, simulation.start()


def by_torch(x, y, row=None):
    """Return the mean loss over the tokens, and its gradient."""
    model = Language().double()
    if row is not None:
        nn.utils.vector_to_parameters(row.clone(), model.parameters())
    loss = cross_entropy(model(x.long()).mT, y)
    return loss.detach(), parameters_to_vector(torch.autograd.grad(loss, [*model.parameters()]))


def assert_same(found, wanted):
    torch.testing.assert_close(found, wanted, rtol=1e-10, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("settings", [{}, {"micro_batch_size": 2, "plain": True}])
def test_a_mini_batch_has_the_loss_and_gradient_of_torch(loss, settings):
    simulation, world = started(loss=loss, **settings)
    batch, p = simulation.replicas.objective(0), world.ensemble.params
    losses, grads = batch.loss_and_grad(p)
    for j in range(3):
        assert_same((losses[j], grads.matrix[j]), by_torch(batch.x[j], batch.y[j]))
    assert_same(batch.loss(p), losses)
    assert_same((batch.part(0, 1).loss(p) + 2 * batch.part(1, 3).loss(p)) / 3, losses)

    # Each example's own part of the loss, which a model's mean does not show
    sums = cross_entropy(Language().double()(batch.x[0].long()).mT, batch.y[0], reduction="none").sum(dim=1).detach()
    assert_same(batch.losses(p)[0], 3 * sums / (batch.y[0] != -100).sum())
    weights = torch.tensor([[1.0, -2.0, 0.5]] * 3, dtype=torch.float64)
    assert_same(batch.loss_and_grad(p, weights)[0], (batch.losses(p) * weights).sum(dim=1))


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
def test_a_mini_batch_without_a_token_has_no_loss_and_no_gradient(loss):
    simulation, world = started(loss=loss)
    batch = simulation.replicas.objective(0)
    losses, grads = replace(batch, y=torch.full_like(batch.y, -100)).loss_and_grad(world.ensemble.params)
    assert not losses.any()
    assert not grads.matrix.any()


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
def test_a_centralized_run_takes_the_step_of_the_joint_batch_also_when_stacked(loss):
    run = run_of(loss=loss, algorithm="centralized", metrics=["running_loss"])
    stacked = BatchedRuns([run, replace(run, seed=1)], CPU)
    start = stacked.start()
    after = stacked.advance(start).ensemble.params.matrix
    for place, simulation in enumerate(stacked.simulations):
        batch = simulation.replicas.objective(0)
        wanted, gradient = by_torch(batch.x.flatten(0, 1), batch.y.flatten(0, 1))
        world = simulation.advance(simulation.start())
        assert_same(after[3 * place], start.ensemble.params.matrix[0] - 0.5 * gradient)
        assert_same(world.ensemble.params.matrix[0], after[3 * place])
        assert run.metrics[0](whole_snapshot(simulation, world))["running_loss"] == pytest.approx(
            float(wanted), rel=1e-12
        )


def test_the_parts_of_m_sam_weigh_by_their_tokens():
    simulation, world = started(gradient={"name": "m_sam", "m": 2, "rho": 0.1}, topology="complete")
    batch, row, step = simulation.replicas.objective(0), world.ensemble.params.matrix[0], 0
    for part in (slice(0, 2), slice(2, 3)):
        x, y = batch.x[0, part], batch.y[0, part]
        ascent = by_torch(x, y)[1]
        step += by_torch(x, y, row + 0.1 * ascent / ascent.norm())[1] * (y >= 0).sum() / (batch.y[0] >= 0).sum()
    assert_same(simulation.advance(world).ensemble.params.matrix[0], row - 0.5 * step)


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{}, {"loss": "of_model"}, {"loss": "of_model", "task": TOKENS}], ids=["task", "model", "unshifted"]
)
def test_measurements_in_parts_are_means_over_all_tokens(monkeypatch, settings):
    monkeypatch.setattr("dsgd.metrics.accuracy.EXAMPLES_AT_ONCE", 30)  # five texts
    settings = settings | ({"task": texts(TOKENS, "positions")} if "task" in settings else {})
    result = dsgd.train(run_of(metrics=["accuracy", "perplexity"], **settings))
    logits, last = result.model()(X).detach(), result.history[-1]
    loss, right = cross_entropy(logits.mT, NEXT), (logits.argmax(-1) == NEXT).sum() / (NEXT >= 0).double().sum()
    for column, wanted in {
        "test_loss": loss,
        "train_loss": loss,
        "perplexity": loss.exp(),
        "test_accuracy": right,
    }.items():
        assert last[f"{column}_mean_model"] == pytest.approx(float(wanted), rel=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize("loss", LOSSES)
def test_the_probes_differentiate_the_mean_over_tokens(monkeypatch, loss):
    monkeypatch.setattr("dsgd.metrics.numerics.probe_loss.LOGITS_AT_ONCE", 3 * 6 * 9)  # three texts
    simulation, world = started(loss=loss, task=dsgd.Task(texts(), dsgd.data.Shards()))
    snapshot, wanted = whole_snapshot(simulation, world), by_torch(X, NEXT)
    probe, row = probe_losses(snapshot, 12)[""], world.ensemble.params.matrix[0]
    assert len(probe.parts) == 4
    assert_same((probe.losses(row[None])[0], probe.gradients(row[None])[0]), wanted)
    assert_same(sum(part(row) for part in probe.parts), wanted[0])
    assert_same([one[0] for one in TrainingLoss(snapshot, [snapshot.train], torch.float64).at(row[None])], [*wanted])
    instrument = Equivalence().instrument(snapshot)
    assert_same((instrument.loss(row), instrument.grads(row[None])[0]), wanted)

    # With shares of their own, the theorem's loss is the mean of the replicas' losses.
    own = [by_torch(X[shard], NEXT[shard]) for shard in snapshot.shards]
    instrument = Equivalence(own_shards=True).instrument(snapshot)
    assert_same(
        [instrument.loss(row), instrument.grads(row[None])[0]], [sum(one) / 3 for one in zip(*own, strict=True)]
    )


def test_labels_for_positions_still_weigh_examples():
    simulation, world = started(task=texts(NEXT, "positions"))
    batch = simulation.replicas.objective(0)
    each = [by_torch(x[None], y[None])[0] for x, y in zip(batch.x[0], batch.y[0], strict=True)]
    assert_same(batch.loss(world.ensemble.params)[0], sum(each) / 3)


class Prompted(Language):
    """Puts a token before each text, as prompt tuning does."""

    def forward(self, x, labels):
        return super().forward(pad(x, (1, 0), value=8), pad(labels, (1, 0), value=-100))


@pytest.mark.slow
def test_a_model_with_a_prompt_counts_the_first_token_or_dsgd_warns(monkeypatch):
    monkeypatch.setattr("dsgd.metrics.accuracy.EXAMPLES_AT_ONCE", 30)  # five texts
    with pytest.warns(UserWarning, match="first token too"):
        started(model=Prompted(), loss="of_model")
    data = texts(labels="tokens")
    simulation, world = started(task=data, model=Prompted(), loss="of_model", micro_batch_size=2)
    found = dsgd.metrics.Accuracy()(whole_snapshot(simulation, world))["test_loss_mean_model"]
    assert found == pytest.approx(Prompted().double()(X, TOKENS)["loss"].item(), rel=1e-10)


class Regression(nn.Linear):
    def forward(self, x, labels):
        return (super().forward(x.flatten(1)) - labels).abs().mean()


def test_a_model_may_return_its_loss_alone():
    x, y = X.view(12, 2, 3) / 5, X[:, :2] / 3
    data, model = from_torch(*[list(zip(x, y, strict=True))] * 2, labels="numbers"), Regression(6, 2)
    plain = deepcopy(model)
    result = dsgd.train(task=data, model=model, loss="of_model", n=2, batch_size="full", steps=1, lr=0.1)
    plain(x, y).backward()
    torch.optim.SGD(plain.parameters(), lr=0.1).step()
    torch.testing.assert_close(result.model().weight, plain.weight)
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(plain(x, y).item(), rel=1e-5)
    assert result.history[-1]["test_accuracy_mean_model"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"model": Language(shift=0)}, "^loss: .*copying the input tokens"),
        ({"task": texts(NEXT, "tokens")}, "^loss: .*shifted already"),
        ({"model": Language(reduction="none")}, "^loss: .*outputs of shape"),
        ({"model": Language(reduction="sum"), "micro_batch_size": 2}, "^micro_batch_size: .*not the mean"),
        ({"model": nn.Embedding(9, 9)}, "^model: .*`labels`"),
        ({"metrics": ["uncertainty"]}, "^loss: .*no uncertainty"),
        ({"task": "digits", "model": "mlp"}, "^loss: .*no loss of its own"),
    ],
)
def test_a_loss_of_the_model_that_would_be_wrong_is_refused(settings, said):
    with pytest.raises(ValueError, match=said):
        started(loss="of_model", **settings)


@pytest.mark.slow
def test_a_classifier_may_have_more_outputs_than_labels_unless_classes_are_given():
    rows = list(zip(X / 5, X[:, 0] % 2, strict=True))
    settings = {"model": nn.Linear(6, 4), "metrics": ["accuracy", "class_accuracy", "uncertainty"], "dtype": "float32"}
    with pytest.warns(UserWarning, match=r"^model: .*4 outputs, and labels of 2 classes"):
        result = dsgd.train(run_of(task=from_torch(rows, rows), **settings))
    wanted = cross_entropy(result.model()(X / 5), X[:, 0] % 2).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)
    with pytest.raises(ValueError, match=r"^model: .*outputs of shape"):
        started(task=from_torch(rows, rows, classes=2), **settings)


def test_a_network_takes_whole_numbers():
    made = network(model := Language().double(), "cross_entropy", X, targets="positions")
    p = Params(parameters_to_vector(model.parameters()).detach()[None], made.layout)
    assert_same(Batch(made, X.double(), NEXT, shared=True).logits(p)[0], model(X).detach())
