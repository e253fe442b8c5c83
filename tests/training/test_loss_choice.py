"""dsgd chooses the loss that fits a module's outputs, and trains as a plain PyTorch loop does with that loss."""

import warnings
from collections import namedtuple
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn import functional

import dsgd
from dsgd.checks import loss_choice
from dsgd.checks.module_check import check_of
from dsgd.data import from_torch
from dsgd.errors import ConfigError, InputError
from dsgd.learning_task.pretraining import Pretrained
from dsgd.recording.stored.migrations import FITTING_LOSS
from tests.helpers.outputs import CASES, LABELS, Ends, Focal, Ids, X, run_of
from tests.helpers.waiting import DEADLINE
from tests.helpers.worlds import forget_corrections

pytestmark = pytest.mark.filterwarnings("error:(loss|model)")


def assert_as_in_pytorch(module, y, criterion, x=X, **settings):
    result = dsgd.train(run_of(module, y, x, batch_size="full", dtype="float64", **settings))
    x = x.double() if x.is_floating_point() else x
    y = y.double() if y.is_floating_point() else y
    optimizer = torch.optim.SGD(module.double().parameters(), 0.3)
    for _ in range(3):
        optimizer.zero_grad()
        criterion(module(x), y).backward()
        optimizer.step()
    torch.testing.assert_close(result.model().state_dict(), module.state_dict())
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(criterion(module(x), y).item())
    return result.history[-1]["test_accuracy_mean_model"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "fusion"),
    [
        ("softmax", "always"),
        ("log-softmax", "never"),
        ("one logit", "always"),
        ("sigmoid by hand", "always"),
        ("one log-probability", "always"),
        ("several probabilities", "always"),
        ("several log-probabilities", "never"),
    ],
)
def test_the_default_loss_is_that_of_a_plain_loop(name, fusion):
    labels, outputs, last, criterion = CASES[name]
    torch.manual_seed(0)
    module, y = Ends(outputs, last), LABELS[labels]
    accuracy = assert_as_in_pytorch(module, y, criterion, fusion=fusion)
    logits = module.body(X.double())
    right = logits.argmax(1) == y if labels == "classes" else (logits > 0) == y
    assert accuracy == pytest.approx(right.double().mean().item())


@pytest.mark.parametrize("last", [lambda z: 0.5 + z / 10, lambda z: z - 4.6, torch.relu, lambda z: (z + 1).tanh()])
@pytest.mark.slow
def test_logits_that_start_like_probabilities_are_logits(last):
    for seed in range(3):
        check_of(run := run_of(partial(Ends, 1, last), LABELS["binary"], seed=seed))
        assert run.checks.outputs.kind == "logits"


@pytest.mark.slow
def test_a_softmax_has_the_sharpness_of_its_logits():
    metrics = [{"name": "curvature", "probes": 0, "every": 0}]
    ends = torch.clone, CASES["softmax"][2]
    logits, softmax = (dsgd.train(run_of(partial(Ends, 3, last), LABELS["classes"], metrics=metrics)) for last in ends)
    assert softmax.history[-1]["lambda_max"] == pytest.approx(logits.history[-1]["lambda_max"], rel=1e-3)


@pytest.mark.parametrize("name", ["softmax", "one probability", "one log-probability"])
@pytest.mark.slow
def test_saturated_probabilities_stay_finite(name):
    labels, outputs, last, _ = CASES[name]
    result = dsgd.train(run_of(lambda: Ends(outputs, lambda z: last(1e4 * z)), LABELS[labels], steps=1, lr=1e-9))
    assert 1 < result.history[-1]["test_loss_mean_model"] < 1e4


class SoftmaxInEvaluation(Ends):
    def forward(self, x):
        return self.body(x) if self.training else self.body(x).softmax(1)


@pytest.mark.parametrize(
    ("model", "labels", "loss", "said"),
    [
        (partial(Ends, 3, nn.Softmax(1)), "classes", nn.CrossEntropyLoss(), "loss of logits, but .* probabilities"),
        (partial(Ends, 3), "classes", nn.NLLLoss, "loss of log-probabilities, but .* logits"),
        (partial(Ends, 1, torch.sigmoid), "binary", nn.BCEWithLogitsLoss(), "loss='binary_cross_entropy'"),
    ],
)
@pytest.mark.slow
def test_a_loss_that_may_not_fit_causes_a_warning(model, labels, loss, said):
    with pytest.warns(UserWarning, match=said):
        dsgd.train(run_of(model, LABELS[labels], loss=loss, steps=1, metrics=[]))


@pytest.mark.slow
def test_an_embedding_gets_whole_numbers():
    ids = (X.abs() * 3).long().clamp(max=6)
    assert_as_in_pytorch(Ids(), ids[:, 0] % 3, functional.cross_entropy, ids)
    dsgd.train(run_of(Ends(3), ids[:, 0] % 3, ids))  # a linear layer still gets floats


@pytest.mark.slow
def test_of_several_outputs_the_one_that_fits_is_trained():
    module = Ends(3, lambda z: (z.repeat(1, 2), z.softmax(1)))
    with pytest.warns(UserWarning, match="item 1 alone"):
        assert_as_in_pytorch(module, LABELS["classes"], lambda both, y: functional.nll_loss(both[1].log(), y))
    with pytest.raises(ValueError, match="got a tuple as outputs"):
        dsgd.train(run_of(Ends(3, lambda z: (z, -z)), LABELS["classes"]))


def penalised(logits, y):
    return functional.cross_entropy(logits, y) + logits.square().mean()


class TakesTarget(Ends):
    def forward(self, x, target=None):
        logits = self.body(x)
        return logits if target is None else penalised(logits, target)


class TakesSecondInput(Ends):
    def forward(self, x, y=None):
        return self.body(x) if y is None else self.body(x) - self.body(y)


class HasMargin(Ends):
    def forward(self, x, label=None):
        return self.body(x) if label is None else self.body(x) - functional.one_hot(label, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("model", "loss"), [(TakesTarget, penalised), (TakesSecondInput, functional.cross_entropy)])
def test_an_optional_parameter_gets_the_labels_if_it_gives_a_loss(model, loss):
    assert_as_in_pytorch(model(3), LABELS["classes"], loss)


def test_a_margin_for_an_optional_label_is_not_dropped():
    with pytest.raises(ValueError, match=r"^loss: .*uses its labels.*a named loss="):
        dsgd.train(run_of(HasMargin(3), LABELS["classes"]))


@pytest.mark.parametrize(
    "last",
    [
        lambda z: (z, z.square().mean()),
        lambda z: {"scores": z, "penalty": z.square().mean()},
        lambda z: {"logits": z, "penalty": z.square().mean()},
        lambda z: SimpleNamespace(logits=z, penalty=z.square().mean()),
        lambda z: namedtuple("Outputs", "logits penalty")(z, z.square().mean()),
        lambda z: (z, z.square().mean() if z.requires_grad else None),
    ],
)
def test_a_penalty_beside_the_outputs_is_refused(last):
    with pytest.raises(ValueError, match=r"^loss: .*penalty.*returns its whole loss, or a named loss="):
        dsgd.train(run_of(Ends(3, last), LABELS["classes"]))


@pytest.mark.slow
@pytest.mark.parametrize(("scalar", "loss"), [(torch.std, "cross_entropy"), (lambda z: z.detach().std(), "of_task")])
def test_a_scalar_is_left_out_if_the_loss_is_named_or_it_has_no_gradient(scalar, loss):
    module = Ends(3, lambda z: (z, scalar(z)))
    with pytest.warns(UserWarning, match="item 0 alone"):
        assert_as_in_pytorch(module, LABELS["classes"], lambda both, y: functional.cross_entropy(both[0], y), loss=loss)


def branching(outputs, y):
    assert y.min() >= 0
    return functional.cross_entropy(outputs, y)


@pytest.mark.parametrize(
    ("case", "loss"),
    [
        ("logits", Focal()),
        ("logits", branching),
        ("logits", lambda z, y: functional.cross_entropy(z, y, reduction="none")),  # takes axis 1 for the classes
        ("one logit", lambda z, y: functional.binary_cross_entropy_with_logits(z.view(-1), y.view(-1))),
        ("one probability", lambda p, y: functional.binary_cross_entropy(p, y, reduction="none").mean(-1)),
        ("several probabilities", lambda p, y: (p - y).square().sum(1).mean()),
    ],
)
@pytest.mark.slow
def test_a_loss_of_a_plain_loop_is_taken_per_example(case, loss):
    labels, outputs, last, _ = CASES[case]
    assert assert_as_in_pytorch(Ends(outputs, last), LABELS[labels], lambda *both: loss(*both).mean(), loss=loss) > 0


@pytest.mark.parametrize(
    "loss", [lambda z, y: functional.mse_loss(z.squeeze(), y), lambda z, y: (z - y.unsqueeze(1)).square().mean()]
)
@pytest.mark.slow
def test_a_squared_error_of_one_output_gets_flat_labels_and_decides_at_a_half(loss):
    module, y = Ends(1), LABELS["binary"][:, 0]
    accuracy = assert_as_in_pytorch(module, y, loss, loss=loss)
    assert accuracy == pytest.approx(((module(X.double())[:, 0] > 0.5) == y).double().mean().item())


def test_a_per_example_loss_that_reads_its_batch_stays_as_it_is():
    def balanced(z=None, y=None):
        each = -z.log_softmax(-1).gather(-1, y[..., None])[..., 0]
        return each * (each.mean(-1, keepdim=True) / each).detach()

    assert_as_in_pytorch(Ends(3), LABELS["classes"], lambda *both: balanced(*both).mean(), loss=balanced)


def test_probabilities_in_evaluation_alone_are_refused_unless_the_outputs_are_named():
    create = partial(run_of, partial(SoftmaxInEvaluation, 3), LABELS["classes"], steps=1)
    with pytest.raises(ValueError, match=r"^loss: .*probabilities in evaluation mode.*loss.outputs=logits"):
        dsgd.train(create())
    found = dsgd.train(create(loss={"name": "cross_entropy", "outputs": "logits"}))
    torch.testing.assert_close(found.params, dsgd.train(run_of(partial(Ends, 3), LABELS["classes"], steps=1)).params)


@pytest.mark.slow
def test_sigmoids_for_exclusive_classes_are_refused_unless_the_loss_is_named():
    with pytest.raises(ValueError, match=r"^loss: .*cannot tell which loss fits.*loss='cross_entropy'"):
        dsgd.train(run_of(partial(Ends, 2, lambda z: (z / 50).sigmoid()), LABELS["binary"]))
    assert_as_in_pytorch(Ends(3, torch.sigmoid), LABELS["classes"], functional.cross_entropy, loss="cross_entropy")


@pytest.mark.slow
def test_pre_training_refuses_probabilities_and_takes_their_logarithms():
    pairs = [*zip(X, LABELS["classes"], strict=True)]
    start = Pretrained(from_torch(pairs, pairs), steps=5, batch_size=4)

    def params(case):
        return dsgd.train(run_of(partial(Ends, 3, CASES[case][2]), LABELS["classes"], pretraining=start)).params

    with pytest.raises(ValueError, match=r"^pretraining: .*probabilities.*expected logits or log-probabilities"):
        params("softmax")
    torch.testing.assert_close(params("log-softmax"), params("logits"))


def test_a_loss_with_parameters_is_refused_unless_they_are_frozen():
    loss = Focal()
    loss.centres = nn.Parameter(torch.zeros(3))
    with pytest.raises(ValueError, match=r"^loss: .*trainable parameters.*requires_grad_\(False\)"):
        dsgd.train(run_of(Ends(3), LABELS["classes"], loss=loss))
    assert dsgd.train(run_of(Ends(3), LABELS["classes"], loss=loss.requires_grad_(False), steps=1)).history


@pytest.mark.slow
def test_a_frozen_head_gives_logits():
    def net():
        return nn.Sequential(nn.Linear(4, 2), nn.Sigmoid(), nn.Linear(2, 1).requires_grad_(False))

    for seed in range(8):
        check_of(run := run_of(net, LABELS["binary"], seed=seed))
        assert run.checks.outputs.kind == "logits"


@pytest.mark.parametrize(
    "options", [lambda y: {"reduction": "sum"}, lambda y: {"weight": 1 / y.bincount(minlength=3).clamp(min=1)}]
)
def test_a_loss_that_is_no_mean_over_examples_is_refused(options):
    with pytest.raises(ValueError, match="is not the mean of its values on single examples"):
        dsgd.train(run_of(Ends(3), LABELS["classes"], loss=lambda z, y: functional.cross_entropy(z, y, **options(y))))


@pytest.mark.slow
def test_workers_take_the_same_loss():
    create = partial(run_of, partial(Ends, 1, torch.sigmoid), LABELS["binary"], dtype="float64")
    on_workers = dsgd.train(create(), backend={"name": "processes", "actors": 2, "timeout": DEADLINE})
    assert on_workers.nodes.loss == pytest.approx(dsgd.train(create()).nodes.loss, rel=1e-10)


def train_as_before(monkeypatch, train, folder):
    """Write a folder as dsgd 0.4 did, which never looked at the outputs."""
    with monkeypatch.context() as patch:
        patch.setattr(loss_choice, "inspect_outputs", lambda *_, **__: None)
        train()
    forget_corrections(folder, FITTING_LOSS, release="0.4.0")


@pytest.mark.parametrize("case", ["softmax", "several probabilities"])
@pytest.mark.slow
def test_a_folder_on_the_wrong_loss_opens_with_a_warning_and_does_not_continue(case, tmp_path, monkeypatch, capsys):
    labels, outputs, last, _ = CASES[case]
    model, folder, fault = partial(Ends, outputs, last), tmp_path / "old", "probabilities for logits"
    run = run_of(model, LABELS[labels], fusion="never")
    train_as_before(monkeypatch, lambda: dsgd.train(replace(run), out=folder), folder)
    with pytest.warns(UserWarning, match=fault):
        results = [dsgd.load(folder, model=model, task=run.task)]
    results += [dsgd.load(folder, run), dsgd.train(run, out=folder, resume=True)]
    assert capsys.readouterr().err.count(fault) == 2
    for result in results:
        assert fault in result.fault
        assert result.model()(X).shape == (len(X), outputs)
        for refused in (partial(result.measure, "accuracy"), result.probe):
            with pytest.raises(InputError, match=fault):
                refused()

    with pytest.raises(ConfigError, match=f"{fault}.*pretraining=saved"):
        dsgd.train(replace(run, steps=6), out=folder, resume=True)


@pytest.mark.slow
@pytest.mark.parametrize("last", [torch.sigmoid, lambda z: (z, z.square().mean())], ids=["sigmoids", "penalty"])
def test_a_folder_with_a_loss_that_is_refused_opens_with_a_warning(last, tmp_path, monkeypatch):
    warnings.filterwarnings("ignore", "model: got several outputs")
    model = partial(Ends, 3, last)
    run = run_of(model, LABELS["classes"])
    with monkeypatch.context() as patch:
        patch.setattr(loss_choice, "_doubt_of_probabilities", lambda *_: None)
        patch.setattr("dsgd.checks.model_outputs._has_penalty", lambda *_: False)
        trained = dsgd.train(replace(run), out=tmp_path / "old")
    forget_corrections(tmp_path / "old", "doubtful losses are refused", release="0.7.0")
    with pytest.warns(UserWarning, match="its loss did not fit its model"):
        loaded = dsgd.load(tmp_path / "old", model=model, task=run.task)
    torch.testing.assert_close(loaded.model()(X), trained.model()(X))


@pytest.mark.slow
def test_a_sweep_on_the_wrong_loss_takes_another_seed_only_with_all_others(tmp_path, monkeypatch):
    run = run_of(partial(Ends, 3, CASES["softmax"][2]), LABELS["classes"], fusion="never")
    old = tmp_path / "old"
    train_as_before(monkeypatch, lambda: dsgd.sweep(replace(run), seed=[0, 1], out=old), old)
    for seeds in ([2], [1, 2]):
        with pytest.raises(ConfigError, match=r"out: .*'seed=0'.*probabilities for logits.*all of its seeds"):
            dsgd.sweep(run, seed=seeds, out=old)
    assert len([*(old / "runs").iterdir()]) == 2

    dsgd.sweep(run, seed=[0, 1], out=old)
    dsgd.sweep(run, seed=[2], out=old)
    assert len([*(old / "runs").iterdir()]) == 5
    stored = dsgd.load_runs(old)
    assert [dict(key.settings) for key in stored] == [{"seed": 0}, {"seed": 1}, {"seed": 2}]
    column = "test_loss_mean_model"
    wanted = [dsgd.train(replace(run, seed=seed)).history[-1][column] for seed in range(3)]
    assert [history[-1][column] for history in stored.values()] == pytest.approx(wanted)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
def test_no_mean_mixes_the_losses_if_the_newer_folder_lacks_its_activation(tmp_path, monkeypatch):
    run = run_of(partial(Ends, 3, CASES["softmax"][2]), LABELS["classes"], fusion="never")
    old, new = tmp_path / "old", tmp_path / "new"
    train_as_before(monkeypatch, lambda: dsgd.train(replace(run), out=old), old)
    dsgd.train(replace(run, seed=1), out=new)
    monkeypatch.setattr("dsgd.recording.stored.migrations._last_activation", lambda _: None)  # as dsgd 0.5 wrote it
    settings = [dict(key.settings) for key in dsgd.load_runs(old, new)]
    assert settings == [{"seed": 0, "outputs": "logits"}, {"seed": 1, "outputs": None}]
