"""If a run names no loss, the loss that the module returns for `labels=` is compared with the task's."""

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
        return {"logits": logits, "loss": functional.cross_entropy(logits.mT, labels) + self.penalty * logits.std()}


def own(model, batch):
    return model(**batch)["loss"]


def unshifted(model, batch):
    return functional.cross_entropy(model(batch["input_ids"])["logits"].mT, batch["labels"])


def shifted(model, batch):
    return functional.cross_entropy(model(batch["input_ids"])["logits"][:, :-1].mT, batch["labels"][:, 1:])


def squared(model, batch):
    return functional.mse_loss(model(batch["input_ids"])["logits"], batch["labels"])


COPIED = [{"input_ids": ids, "labels": ids} for ids in IDS]
NEXT = [{"input_ids": ids[:-1], "labels": ids[1:]} for ids in IDS]
NUMBERS, TAKEN, KEPT = {"read": {"labels": "numbers"}}, "trains on the model's loss", "trains on the task's loss"


@pytest.mark.parametrize(
    ("model", "rows", "settings", "judge", "said"),
    [
        (Translator(), REVERSED, {}, own, TAKEN),
        (Translator(), REVERSED, {"loss": nn.CrossEntropyLoss()}, unshifted, None),
        (NeedsLabels(), REVERSED, {}, own, None),
        (Tagger(), TAGGED, {}, own, None),
        (Tagger(), TAGGED, NUMBERS, own, TAKEN),
        (Tagger(problem_type=None), TAGGED, NUMBERS, squared, KEPT),
        (Language(shifts=True), COPIED, {"read": {"labels": "next_token"}}, own, None),
        (Language(shifts=True, penalty=1e-3), COPIED, {"read": {"labels": "next_token"}}, shifted, KEPT),
        (Language(shifts=False), COPIED, {"read": {"labels": "next_token"}}, shifted, None),
        (Language(shifts=True), NEXT, {}, unshifted, None),
        (Language(shifts=True), REVERSED, {}, unshifted, KEPT),
    ],
)
def test_the_run_takes_the_right_loss_and_reports_a_difference(model, rows, settings, judge, said):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        _, gap = beside_plain_loop(filled(model), rows, judge, **settings)
    assert gap < 1e-5
    assert [said in str(one.message) for one in caught] == [True] * bool(said)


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
    with pytest.warns(UserWarning, match=TAKEN):
        result = dsgd.train(run)
    wanted = own(result.model(), default_collate(REVERSED)).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)
    assert pickle.loads(pickle.dumps(run)).checks.loss.takes_own


def build(shape, classes):
    return Translator()


@pytest.mark.filterwarnings("ignore:loss. on 3 examples")
@pytest.mark.parametrize(("name", "wrong"), [("translator", True), ("tagger", True), ("named", False)])
def test_folders_of_0_3_0_load_and_resume_with_a_warning_if_their_loss_was_wrong(name, wrong, tmp_path, capsys):
    folder = shutil.copytree(Path(__file__).with_name("losses_0_3_0") / name, tmp_path / name)
    batch = default_collate(REVERSED if name == "translator" else TAGGED)
    old = dsgd.load(folder, stored_run(name, 2))
    assert (abs(old.history[-1]["test_loss_mean_model"] - own(old.model(), batch)) > 1e-3) == wrong
    assert ("another loss than its own" in "".join(capsys.readouterr())) == wrong

    resumed = dsgd.train(stored_run(name, 4), out=folder, resume=True)
    assert [event["step"] > 0 for event in read_events(folder) if event["event"] == "resumed"] == [True]
    assert ("another loss than its own" in "".join(capsys.readouterr())) == wrong
    with torch.no_grad():
        found = resumed.model()(**batch)
    right = (found["logits"].argmax(dim=-1) if name == "translator" else found["logits"] > 0) == batch["labels"]
    assert resumed.history[-1]["test_loss_mean_model"] == pytest.approx(found["loss"].item(), rel=1e-5)
    assert resumed.history[-1]["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())
