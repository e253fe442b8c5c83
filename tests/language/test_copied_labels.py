"""Labels that are the input tokens teach the next token in every form of data, or the run is refused."""

from copy import deepcopy
from dataclasses import dataclass
from functools import cache

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, Dataset, TensorDataset

import dsgd
from dsgd.data import DataSet, Examples, from_hugging_face, from_torch
from dsgd.errors import KnobError
from dsgd.metrics import Perplexity
from dsgd.models import Gpt
from tests.helpers.language_models import AllPositions, Body, NotShifting, Shifting

IDS = torch.randint(9, (10, 5), generator=torch.Generator().manual_seed(0))
LABELS = IDS.where(torch.arange(5) > 1, -100)  # behind a prompt of two tokens
PAIR = IDS, LABELS
ROWS = [{"input_ids": ids, "labels": labels} for ids, labels in zip(*PAIR, strict=True)]
GPT = Gpt(4, 1, 2)
SHORT = {"n": 2, "batch_size": "full", "lr": 0.5, "steps": 2, "metrics": ["accuracy"]}


@dataclass(frozen=True)
class Custom:
    labels: str

    @cache  # noqa: B019  # as the manual does
    def load(self):
        return from_torch(ROWS, ROWS, labels=self.labels).load()


def read(data, **options):
    return lambda labels, _: {"name": data, "reader": {"labels": labels, **options}}


def frames(labels, _):
    table = {"words": IDS.tolist(), "wanted": LABELS.tolist()}
    return from_hugging_face({"train": table, "test": table}, "words", "wanted", labels=labels)


def arrays(labels, folder):
    x, y = str(folder / "x.npy"), str(folder / "y.npy")
    np.save(x, IDS)
    np.save(y, LABELS)
    return {"name": "arrays", "x": x, "y": y, "test_x": x, "test_y": y, "labels": labels}


FORMS = {
    "tensors": read((PAIR, PAIR)),
    "NumPy": read(((IDS.numpy(), LABELS.numpy()),) * 2),
    "loaders": read((DataLoader(TensorDataset(*PAIR), 4),) * 2),
    "lazy": read((TensorDataset(*PAIR),) * 2, lazy=True),
    "mappings": read((ROWS, ROWS)),
    "one source": read(ROWS),
    "validated": read({"train": ROWS, "validation": ROWS, "test": ROWS}),
    "function": read(lambda: (PAIR, PAIR)),
    "custom task": lambda labels, _: Custom(labels),
    "frames": frames,
    "arrays": arrays,
}


class Unknown(Body):
    def forward(self, input_ids, mask=None):
        return self.logits(input_ids.long())


@cache
def untrained_gpt():
    return dsgd.train(task=(PAIR, PAIR), model=GPT, **SHORT | {"lr": 0.0}).model()


def assert_as_plain_loop(task, model, shift):
    """Compare with gradient descent on the labels `shift` positions ahead, in the rows that the run trains on."""
    run = dsgd.Run(task=task, model=model, **SHORT)
    data = run.task.data.load()
    x = torch.from_numpy(data.train.x[:])[:, :5].long()
    module = deepcopy(untrained_gpt()) if model is GPT else Unknown()
    for _ in range(2):
        logits = module(x) if model is GPT else module.logits(x)
        module.zero_grad()
        cross_entropy(logits[:, 2 - shift : 5 - shift].mT, x[:, 2:]).backward()
        for weight in module.parameters():
            weight.data -= 0.5 * weight.grad
    torch.testing.assert_close(dsgd.train(run).model().state_dict(), module.state_dict(), rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("form", FORMS)
def test_gpt_learns_the_next_token_in_every_form(form, tmp_path):
    assert_as_plain_loop(FORMS[form]("auto", tmp_path), GPT, shift=1)


@pytest.mark.parametrize("form", FORMS)
def test_another_model_is_refused_until_the_labels_are_named(form, tmp_path):
    remedy = "task.labels=next_token" if form == "arrays" else "labels='next_token'"
    with pytest.raises(KnobError, match=f"^task: .*Unknown.*{remedy}.*positions"):
        dsgd.train(task=FORMS[form]("auto", tmp_path), model=Unknown, **SHORT)
    shifted, same = (
        dsgd.Run(task=FORMS[form](kind, tmp_path)).task.data.load() for kind in ("next_token", "positions")
    )
    assert (shifted.train.y[:, 1:4] == shifted.train.x[:][:, 2:5]).all()
    assert (same.train.y[:, 2:] == same.train.x[:][:, 2:5]).all()
    assert "next_token" not in "".join((*shifted.description.notes, *same.description.notes))


@pytest.mark.parametrize(("labels", "shift"), [("next_token", 1), ("positions", 0), ("tokens", 0)])
def test_named_labels_train_a_model_with_several_inputs(labels, shift):
    examples = TensorDataset(IDS, torch.ones_like(IDS), LABELS)
    assert_as_plain_loop(from_torch(examples, examples, labels=labels), Unknown(), shift)


def test_a_module_that_shifts_its_labels_needs_no_setting():
    assert_as_plain_loop((PAIR, PAIR), Shifting, shift=1)


@pytest.mark.parametrize(
    "settings",
    [
        {"model": NotShifting()},
        {"model": NotShifting(), "loss": "of_model"},
        {"model": AllPositions()},
        {"model": Shifting(), "loss": nn.CrossEntropyLoss()},
        {
            "model": Unknown(),
            "task": from_torch(ROWS, ROWS, labels="positions"),
            "metrics": [Perplexity(others=(from_torch(ROWS, ROWS),))],
        },
    ],
)
def test_a_loss_that_would_copy_is_refused(settings):
    with pytest.raises(KnobError, match=r"^task: .*input tokens.*labels='next_token'"):
        dsgd.train(**SHORT | {"task": (PAIR, PAIR)} | settings)


def test_a_data_set_without_a_reader_trains_only_on_a_loss_that_shifts():
    examples = Examples(IDS.float().numpy(), LABELS.numpy())
    data = DataSet(examples, examples, 9, "by hand", tokens=True, open_classes=True)
    with pytest.raises(KnobError, match=r"^task: .*from_torch"):
        dsgd.train(task=data, model=GPT, **SHORT)
    assert dsgd.train(task=data, model=Shifting(), loss="of_model", **SHORT).history[-1]["step"] == 2


class Windows(Dataset):
    """Random windows of a cycle, in which the next token is always one more."""

    def __len__(self):
        return 8

    def __getitem__(self, i):
        ids = (torch.randint(5, ()) + torch.arange(5)) % 5
        return ids, ids


def test_labels_that_are_drawn_in_every_step_are_shifted():
    settings = SHORT | {"batch_size": 4, "steps": 15, "optimizer": "adamw", "lr": 0.1}
    model = dsgd.train(task=(Windows(), Windows()), model=GPT, **settings).model()
    assert model(torch.arange(5)[None]).argmax(-1)[0, :4].tolist() == [1, 2, 3, 4]


@pytest.mark.parametrize("lazy", [False, True])
def test_one_other_label_far_from_the_start_leaves_all_unshifted(lazy):
    ids = IDS.repeat(30, 1)
    tags = ids.clone()
    tags[-1, -1] += 1
    data = from_torch(TensorDataset(ids, tags), TensorDataset(IDS, IDS), lazy=lazy).load()
    assert np.array_equal(data.train.y, tags)
    with pytest.raises(KnobError, match=r"^labels: got 'next_token'"):
        from_torch(*[TensorDataset(ids, tags)] * 2, labels="next_token", lazy=True)


CODE = """import torch
def load():
    ids = torch.arange(40).view(10, 4) % 7
    return ids, ids
def build():
    return torch.nn.Embedding(7, 7)
"""


@pytest.mark.slow
def test_a_command_names_the_setting_of_its_reader(fresh_command, tmp_path):
    (tmp_path / "code_of_user.py").write_text(CODE)
    words = ["run", "--data", "code_of_user.py:load", "--model", "code_of_user.py:build", "n=2", "batch_size=2"]
    assert "task.reader.labels=next_token;" in fresh_command(*words, "steps=1", "--out", "refused", status=2)
    assert not (tmp_path / "refused").exists()
    fresh_command(*words, "steps=1", "task.reader.labels=next_token", "--out", "trained")
    assert dsgd.load("trained").history[-1]["step"] == 1
