"""If a run names no loss, the loss that the module returns for `labels=` is the run's, unless it is unfit."""

import pickle
import shutil
import warnings
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import default_collate

import dsgd
from dsgd.data import from_torch
from dsgd.storage.run_folder import read_events
from tests.helpers.labelled_modules import IDS, REVERSED, TAGGED, Tagger, Translator, filled, stored_run
from tests.helpers.supervised import beside_plain_loop


class NeedsLabels(Translator):
    def forward(self, input_ids, labels):
        return super().forward(input_ids, labels)


class Language(nn.Module):
    def __init__(self, shifts, penalty=0.0):
        super().__init__()
        self.words, self.shifts, self.penalty = nn.Embedding(7, 7), shifts, penalty

    def forward(self, input_ids, attention_mask=None, labels=None):
        logits = self.words(input_ids)
        if labels is None:
            return {"logits": logits}
        labels = functional.pad(labels[:, 1:], (0, 1), value=-100) if self.shifts else labels
        loss = functional.cross_entropy(logits.mT, labels)
        return {"logits": logits, "loss": loss + self.penalty * logits.std() if self.penalty else loss}


class Margin(Tagger):
    """Its logits for given labels are no predictions, as in ArcFace."""

    def forward(self, input_ids, labels=None):
        logits = super().forward(input_ids)["logits"] - (0 if labels is None else functional.one_hot(labels, 3))
        return {"logits": logits, "loss": None if labels is None else functional.cross_entropy(logits, labels)}


class Hooks(Tagger):
    """It registers a hook in its first pass, as SegFormer does."""

    def forward(self, input_ids, labels=None):
        if not self.words._forward_hooks:
            self.words.register_forward_hook(lambda *_: None)
        return super().forward(input_ids, labels)


def own(model, batch):
    return model(**batch)["loss"]


def unshifted(model, batch):
    return functional.cross_entropy(model(batch["input_ids"])["logits"].movedim(-1, 1), batch["labels"])


def shifted(model, batch):
    return functional.cross_entropy(model(batch["input_ids"])["logits"][:, :-1].mT, batch["labels"][:, 1:])


def squared(model, batch):
    return functional.mse_loss(model(batch["input_ids"])["logits"], batch["labels"])


CLASSES = [{"input_ids": ids, "labels": ids[0] % 3} for ids in IDS]
PADDED = [row | {"labels": row["labels"].masked_fill(torch.arange(5) > i, -100)} for i, row in enumerate(REVERSED)]
COPIED = [{"input_ids": ids, "labels": ids} for ids in IDS]
NEXT = [{"input_ids": ids[:-1], "labels": ids[1:]} for ids in IDS]
NUMBERS = {"read": {"labels": "numbers"}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "rows", "settings", "judge", "said"),
    [
        (Translator(), REVERSED, {}, own, None),
        (Margin(), CLASSES, {}, own, None),
        (Margin(), CLASSES, {"loss": nn.CrossEntropyLoss()}, unshifted, None),
        (Language(shifts=False), PADDED, {}, own, None),
        (Hooks(), TAGGED, {}, own, None),
        (NeedsLabels(), REVERSED, {}, own, None),
        (Tagger(), TAGGED, {}, own, None),
        (Tagger(), TAGGED, NUMBERS, own, None),
        (Tagger(problem_type=None), TAGGED, NUMBERS, squared, None),
        (Language(shifts=True), COPIED, {"read": {"labels": "next_token"}}, own, None),
        (Language(shifts=True, penalty=1e-3), COPIED, {"read": {"labels": "next_token"}}, own, None),
        (Language(shifts=False), COPIED, {"read": {"labels": "next_token"}}, shifted, None),
        (Language(shifts=True), NEXT, {}, unshifted, None),
        (Language(shifts=True, penalty=1e-2), NEXT, {}, unshifted, "input tokens with labels='next_token'"),
        (Language(shifts=False, penalty=1e-2), COPIED, {"read": {"labels": "next_token"}}, shifted, "as `targets`"),
        (Language(shifts=True), REVERSED, {}, own, None),
    ],
)
def test_the_run_takes_the_right_loss_and_drops_a_term_only_on_request(model, rows, settings, judge, said):
    if said:
        with pytest.raises(dsgd.errors.UserError, match=f"^loss: .*further term.*{said}"):
            beside_plain_loop(filled(model), rows, judge, **settings)
        settings = settings | {"loss": "cross_entropy"}
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        _, gap = beside_plain_loop(filled(model), rows, judge, **settings)
    assert gap < 1e-5
    assert not caught


@pytest.mark.slow
@pytest.mark.parametrize("builds", [True, False])
def test_the_comparison_works_in_float64_and_for_a_function_and_workers_get_the_choice(builds):
    run = dsgd.Run(
        task=from_torch(REVERSED, REVERSED),
        model=build if builds else Translator(),
        dtype="float64",
        n=2,
        batch_size=4,
        steps=2,
    )
    result = dsgd.train(run)
    wanted = own(result.model(), default_collate(REVERSED)).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)
    assert pickle.loads(pickle.dumps(run)).checks.loss.takes_own


@pytest.mark.parametrize(
    ("model", "rows", "settings", "words"),
    [
        (NeedsLabels(), PADDED, {}, r"own loss fails on the labels \(index out of range"),
        (
            Translator(),
            REVERSED,
            {"metrics": ["uncertainty"]},
            "^loss: .*expected a run without uncertainty, or a named loss=",
        ),
        (Translator(), REVERSED, {"loss": nn.CrossEntropyLoss()}, "^loss: .*expected loss='of_model'"),
    ],
)
def test_a_module_that_cannot_train_on_its_own_loss_is_refused_with_the_cause(model, rows, settings, words):
    with pytest.raises(dsgd.errors.UserError, match=words):
        dsgd.train(task=from_torch(rows, rows), model=model, n=2, batch_size=4, steps=1, **settings)


@pytest.mark.slow
def test_a_hook_from_the_first_pass_allows_checkpoints(tmp_path):
    settings = {"task": from_torch(TAGGED, TAGGED), "model": filled(Hooks()), "n": 2, "batch_size": 4}
    dsgd.train(**settings, steps=2, out=tmp_path / "run", checkpoint_every=1)
    resumed = dsgd.train(**settings, steps=4, out=tmp_path / "run", resume=True)
    torch.testing.assert_close(resumed.params, dsgd.train(**settings, steps=4).params, rtol=0, atol=0)


def build(shape, classes):
    return Translator()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "wrong"), [("translator", True), ("tagger", True), ("named", False)])
def test_folders_of_0_3_0_warn_and_do_not_continue_if_their_loss_was_wrong(name, wrong, tmp_path, capsys):
    folder = shutil.copytree(Path(__file__).with_name("losses_0_3_0") / name, tmp_path / name)
    batch = default_collate(REVERSED if name == "translator" else TAGGED)
    old = dsgd.load(folder, stored_run(name, 2))
    assert (abs(old.history[-1]["test_loss_mean_model"] - own(old.model(), batch)) > 1e-3) == wrong
    assert ("another loss than its own" in "".join(capsys.readouterr())) == wrong

    if wrong:
        with pytest.raises(dsgd.ConfigError, match=r"another loss than its own.*pretraining=saved"):
            dsgd.train(stored_run(name, 4), out=folder, resume=True)
        return
    resumed = dsgd.train(stored_run(name, 4), out=folder, resume=True)
    assert [event["step"] > 0 for event in read_events(folder) if event["event"] == "resumed"] == [True]
    assert "another loss than its own" not in "".join(capsys.readouterr())
    with torch.no_grad():
        found = resumed.model()(**batch)
    right = (found["logits"] > 0) == batch["labels"]
    assert resumed.history[-1]["test_loss_mean_model"] == pytest.approx(found["loss"].item(), rel=1e-5)
    assert resumed.history[-1]["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())
