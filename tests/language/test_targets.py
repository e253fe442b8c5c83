"""Language models train unchanged, however they take their labels and return their loss."""

import math
from copy import deepcopy
from itertools import cycle

import pytest
import torch
from torch.nn.functional import cross_entropy
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import from_torch
from dsgd.errors import KnobError
from dsgd.sweeps import StudyError
from tests.helpers import language_models as models
from tests.helpers.language_models import CHARACTERS, TOKENS, text_task
from tests.helpers.supervised import beside_plain_loop, flat

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error")]

ROWS = TOKENS[:72].view(8, 9)
PAIRS = [*zip(ROWS[:, :-1], ROWS[:, 1:], strict=True)]
SHORT = {"n": 2, "batch_size": 4, "steps": 2}


def own_loss(model, batch):
    x, y = batch
    return model.loss(model.logits(x), y)


def task_loss(model, batch):
    x, y = batch
    return cross_entropy(model.logits(x).mT, y)


def pairs():
    data = TensorDataset(ROWS[:, :-1], ROWS[:, 1:])
    return from_torch(data, data, labels="tokens")


@pytest.mark.parametrize(
    ("model", "settings", "judge"),
    [
        (models.LastPosition(penalty=0.1), {}, own_loss),
        (models.LastPosition(penalty=0.1), {"plain": True}, own_loss),
        (models.LastPosition(penalty=0.1), {"loss": "of_model", "micro_batch_size": 1}, own_loss),
        (models.LossFirst(penalty=0.1), {}, own_loss),
        (models.LossInMapping(penalty=0.1), {}, own_loss),
        (models.LossInObject(penalty=0.1), {}, own_loss),
        (models.LossOnly(penalty=0.1), {}, own_loss),
        (models.LogitsOnly(penalty=0.1), {}, task_loss),
        (models.AllPositions(), {}, task_loss),
        (models.AllPositions(penalty=0.1), {}, own_loss),
    ],
)
def test_a_model_with_targets_trains_as_in_a_plain_loop(model, settings, judge):
    _, gap = beside_plain_loop(model, PAIRS, judge, {"labels": "tokens"}, **settings)
    assert gap < 1e-5


def test_rows_of_tokens_reach_targets_without_the_ignored_label():
    def judge(model, rows):
        return own_loss(model, (rows[:, :-1], rows[:, 1:].contiguous()))

    result, gap = beside_plain_loop(models.LastPosition(), [*ROWS], judge, {"labels": "next_token"})
    assert gap < 1e-5
    right = result.model().logits(ROWS[:, :-1]).argmax(dim=-1) == ROWS[:, 1:]
    assert result.history[-1]["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())


def test_fused_replicas_and_a_sweeps_runs_equal_the_plain_loop(tmp_path):
    run = dsgd.Run(task=text_task(tmp_path), model=models.LastPosition(), optimizer="adamw", lr=0.01, **SHORT)
    fused, plain = dsgd.train(run, fusion="always"), dsgd.train(run, plain=True)
    assert fused.run.checks.verdicts["cpu"].way == "vmapped"
    assert torch.allclose(flat(fused.model()), flat(plain.model()), atol=1e-5)
    swept = dsgd.sweep(run, seed=[0, 1], out=tmp_path / "runs")
    loss = plain.history[-1]["test_loss_mean_model"]
    assert next(iter(swept.values()))[-1]["test_loss_mean_model"] == pytest.approx(loss, rel=1e-5)


def test_the_perplexity_is_that_of_the_models_own_loss(tmp_path):
    task = text_task(tmp_path)
    result = dsgd.train(task=task, model=models.LossOnly(), metrics=["perplexity"], **SHORT)
    test = result.run.task.data.load().test
    loss = result.model()(torch.from_numpy(test.x).long(), torch.from_numpy(test.y)).item()
    assert result.history[-1]["perplexity_mean_model"] == pytest.approx(math.exp(loss), rel=1e-5)


def test_a_model_that_shifts_scores_all_but_the_last_position_of_a_window(tmp_path):
    run = dsgd.Run(task=text_task(tmp_path), model=models.Shifting(), metrics=["token_loss"], **SHORT)
    dsgd.train(run)  # without a warning of another loss
    result = dsgd.train(run, loss="of_model")
    x = torch.from_numpy(run.task.data.load().test.x).long()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(result.model()(x, x)["loss"].item(), rel=1e-5)


@pytest.mark.parametrize("penalty", [0, 0.1])
def test_the_accuracy_of_an_autoencoder_is_that_of_the_same_token(penalty):
    data = TensorDataset(ROWS, ROWS)
    task = from_torch(data, data, labels="positions")
    result = dsgd.train(task=task, model=models.NotShifting(penalty=penalty), **SHORT)
    right = result.model().logits(ROWS).argmax(dim=-1) == ROWS
    assert result.history[-1]["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())


def test_labels_that_a_model_with_an_auxiliary_loss_would_shift_twice_or_never_are_refused(tmp_path):
    with pytest.raises(KnobError, match=r"^loss: .*shifted already; expected .*labels='next_token'"):
        dsgd.train(task=pairs(), model=models.Shifting(penalty=0.1), loss="of_model", **SHORT)
    with pytest.raises(KnobError, match=r"^loss: .*copying the input tokens; expected .*`targets`"):
        dsgd.train(task=text_task(tmp_path), model=models.NotShifting(penalty=0.1), loss="of_model", **SHORT)


@pytest.mark.parametrize("pattern", [(0, 1), (0, 0, 1), (0, 0, 1, 1, 1)])
def test_the_shift_is_judged_alike_if_the_loss_repeats_only_up_to_rounding(tmp_path, pattern):
    errors = cycle(pattern)

    def unsteady(kind):
        class Unsteady(kind):
            def forward(self, idx, labels):
                returned = super().forward(idx, labels)
                return returned | {"loss": returned["loss"] * (1 + 2e-7 * next(errors))}

        return Unsteady()

    dsgd.train(task=text_task(tmp_path), model=unsteady(models.Shifting), loss="of_model", **SHORT)
    with pytest.raises(KnobError, match="copying the input tokens"):
        dsgd.train(task=text_task(tmp_path), model=unsteady(models.NotShifting), loss="of_model", **SHORT)


@pytest.mark.filterwarnings("default")
def test_a_folder_that_was_trained_with_a_double_shift_opens_also_after_a_refused_resume(tmp_path, monkeypatch):
    run = dsgd.Run(task=pairs(), model=models.Shifting(penalty=0.1), loss="of_model", **SHORT)
    with monkeypatch.context() as older:
        older.setattr("dsgd.checks.fit.check_shift", lambda *_: None)
        trained = dsgd.train(run, out=tmp_path / "run").model()
    with pytest.raises(ValueError, match="shifted already"):
        dsgd.train(run, steps=4, out=tmp_path / "run", resume=True)
    assert flat(dsgd.load(tmp_path / "run", run).model()).equal(flat(trained))
    with pytest.raises(StudyError, match=r"2 of 2 runs failed.*shifted already"):
        dsgd.sweep(run, seed=[0, 1], out=tmp_path / "sweep")


def test_a_model_that_returns_only_a_loss_of_unshifted_labels_does_not_learn_to_copy_silently(tmp_path):
    class OnlyLoss(models.NotShifting):
        def forward(self, idx, labels):
            return super().forward(idx, labels)["loss"]

    with pytest.raises(KnobError, match="copying the input tokens"):
        dsgd.train(task=text_task(tmp_path), model=OnlyLoss(), **SHORT)
    with pytest.raises(KnobError, match="copying the input tokens"):
        dsgd.train(task=from_torch(ROWS, ROWS, labels="next_token"), model=OnlyLoss(), **SHORT)


def test_a_model_that_takes_labels_and_returns_a_scalar_behind_its_logits_needs_a_named_loss():
    class WithPenalty(models.Body):
        def forward(self, idx, labels=None):
            return self.logits(idx), self.query.weight.square().mean()

    model, reader = WithPenalty(len(CHARACTERS)), {"labels": "tokens"}
    with pytest.raises(KnobError, match=r"^loss: .*penalty.*a named loss="):
        beside_plain_loop(model, PAIRS, task_loss, reader)
    with pytest.warns(UserWarning, match="trains on item 0 alone"):
        _, gap = beside_plain_loop(model, PAIRS, task_loss, reader, loss="cross_entropy")
    assert gap < 1e-5


class WithY(models.Body):
    def forward(self, idx, y=None):
        logits = self.logits(idx)
        return logits, None if y is None else self.loss(logits, y) + self.query.weight.square().sum()


def test_a_language_model_gets_the_next_tokens_as_its_optional_y(tmp_path):
    class WithTargets(WithY):
        def forward(self, idx, targets=None):
            return super().forward(idx, targets)

    model = WithY(len(CHARACTERS))
    twin = WithTargets(len(CHARACTERS))
    twin.load_state_dict(model.state_dict())
    found, wanted = (dsgd.train(task=text_task(tmp_path), model=one, **SHORT).params for one in (model, twin))
    torch.testing.assert_close(found, wanted)
    assert beside_plain_loop(model, PAIRS, lambda model, batch: model(*batch)[1], {"labels": "tokens"})[1] < 1e-5


def test_wide_hidden_states_are_not_taken_for_logits():
    class WithStates(models.LastPosition):
        def forward(self, idx, targets=None):
            return *super().forward(idx, targets), self.words(idx).repeat(1, 1, 8)

    assert beside_plain_loop(WithStates(), PAIRS, own_loss, {"labels": "tokens"})[1] < 1e-5


class TwoLosses(models.LastPosition):
    def packed(self, logits, loss):
        return logits, logits.square().mean(), loss


class OtherName(models.Body):
    def forward(self, idx, y):
        return self.loss(self.logits(idx), y)


def test_a_head_that_starts_at_zero_is_not_taken_for_one_that_shifts(tmp_path):
    model = models.NotShifting()
    model.head.weight = torch.nn.Parameter(torch.zeros(24, 4))
    result = dsgd.train(task=pairs(), model=model, loss="of_model", **SHORT)
    assert result.history[-1]["test_loss_mean_model"] < math.log(24)
    with pytest.raises(KnobError, match="copying the input tokens"):
        dsgd.train(task=text_task(tmp_path), model=model, loss="of_model", **SHORT)


def test_wider_logits_in_a_tuple_train_also_on_the_built_in_text():
    class Wide(models.Body):
        def forward(self, idx):
            return self.logits(idx), None

    task = {"name": "text", "labels": "each", "train_size": 16, "test_size": 4}
    result = dsgd.train(task=task, model=Wide(128), **SHORT)
    test = result.run.task.data.load().test
    loss = task_loss(result.model(), (torch.from_numpy(test.x).long(), torch.from_numpy(test.y)))
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(loss.item(), rel=1e-5)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"model": models.LossOnly(len(CHARACTERS))}, f"a vocabulary of at least {len(CHARACTERS) + 1} tokens"),
        ({"model": models.LastPosition(), "loss": "label_smoothing"}, r"shape \(2, 1, 24\).*leave loss out"),
        ({"model": TwoLosses()}, "2 scalars; return one"),
        ({"model": "neural_lm"}, "use gpt"),
        ({"model": OtherName()}, "`y` among the inputs; if it takes the labels, name it `targets`$"),
    ],
)
def test_a_model_that_does_not_fit_the_file_is_refused_before_training(settings, message, tmp_path):
    task = text_task(tmp_path)
    with open(task["file"], "a", encoding="utf-8") as file:
        file.write("€")  # the largest token, in no window
    with pytest.raises(KnobError, match=f"^model: .*{message}"):
        dsgd.train(task=task, **SHORT, **deepcopy(settings))


@pytest.mark.filterwarnings("default")
def test_the_equivalence_of_a_model_with_targets_is_that_of_its_logits(tmp_path):
    def explained(model):
        run = dsgd.Run(task=text_task(tmp_path), model=model, n=4, batch_size=4, tokens=384, lr=0.5)
        measured = dsgd.train(run, metrics=[{"name": "explained", "examples": 8}], twins=["rotated"])
        return measured.history[-1]["explained_share"]

    assert explained(models.LastPosition()) == pytest.approx(explained(models.AllPositions()), rel=1e-3)
