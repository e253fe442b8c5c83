"""Tokenised texts as people have them, without Hugging Face's packages: lengths, masks, labels and columns."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader, TensorDataset

import dsgd
from dsgd.data import from_hugging_face, from_torch, per_replica
from dsgd.errors import UserError

TEXTS = [[3, 4, 5], [6, 2], [5, 4, 3, 2], [2, 6, 6]]
LONGER = [[4, 4, 2, 3, 5], [3, 2]]
IDS = torch.tensor([[3, 4, 5], [6, 2, 1], [5, 4, 3]])


def rows(texts, **more):
    return [
        {"input_ids": ids, "attention_mask": [1] * len(ids)} | {key: make(ids) for key, make in more.items()}
        for ids in texts
    ]


def columns(texts, **more):
    each = rows(texts, **more)
    return {key: [row[key] for row in each] for key in each[0]}


def parity(ids):
    return ids[-1] % 2


def named(data, module=None):
    """The arguments that a module gets for the training examples, as lists."""
    ordered, by_name = data.call(module or nn.Identity()).unpacked(torch.from_numpy(data.train.x))
    return {name: value.tolist() for name, value in (dict(enumerate(ordered)) | by_name).items()}


class LastToken(nn.Module):
    """Finds the end of a text by the pad id, as GPT2ForSequenceClassification does."""

    def __init__(self, pad_id=1):
        super().__init__()
        self.config, self.words = SimpleNamespace(pad_token_id=pad_id), nn.Embedding(7, 2)

    def forward(self, input_ids, attention_mask=None):
        last = ((input_ids != self.config.pad_token_id) * torch.arange(input_ids.shape[1])).argmax(1)
        return self.words(input_ids.gather(1, last[:, None])[:, 0])


def test_all_splits_are_padded_to_one_length_and_other_columns_are_no_inputs():
    more = {"label": parity, "text": str, "idx": len, "special_tokens_mask": lambda ids: [0] * len(ids)}
    data = from_hugging_face({"train": columns(TEXTS, **more), "validation": columns(LONGER, **more)}).load()
    assert named(data) == {
        "input_ids": [[*ids, 0, 0, 0][:5] for ids in TEXTS],
        "attention_mask": [[int(t < len(ids)) for t in range(5)] for ids in TEXTS],
    }
    assert (data.train.y.tolist(), data.train.columns["idx"].tolist()) == ([1, 0, 0, 0], [3, 2, 4, 3])
    assert from_torch(rows(TEXTS, **more), rows(LONGER, **more)).sha256 == data.sha256


def test_a_model_that_looks_for_its_pad_id_finds_it():
    data = from_torch(rows(TEXTS, label=parity), rows(LONGER, label=parity))
    result = dsgd.train(task=data, model=LastToken(), n=2, batch_size=2, steps=1)
    alone = torch.cat([result.model()(torch.tensor([ids])) for ids in LONGER])
    loss = cross_entropy(alone, torch.tensor([*map(parity, LONGER)])).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(loss, rel=1e-6)


def collate(some, side="right"):
    ids = pad_sequence([torch.tensor(ids) for ids in some], True, 1, side)
    return {"input_ids": ids, "attention_mask": (ids != 1).long(), "labels": torch.tensor([*map(parity, some)])}


def test_the_padding_of_a_collator_is_continued_and_no_token_moves():
    loaders = [DataLoader(texts, 2, collate_fn=collate) for texts in (TEXTS, LONGER)]
    assert named(from_torch(*loaders).load(), LastToken(0))["input_ids"][1] == [6, 2, 1, 1, 1]
    loaders = [DataLoader(texts, 2, collate_fn=lambda some: collate(some, "left")) for texts in (TEXTS, LONGER)]
    with pytest.warns(UserWarning, match="padded on the left"):
        assert named(from_torch(*loaders).load())["input_ids"][1] == [1, 6, 2, 1, 1]


def test_one_column_of_tokens_stays_an_array_and_a_model_that_takes_a_mask_gets_it():
    table = {key: value.tolist() for key, value in collate(TEXTS).items()}
    data = from_hugging_face({"train": table, "test": table}, "input_ids", "labels").load()
    renamed = {"x": table["input_ids"], "label": table["labels"]}
    assert data.sha256 == from_hugging_face({"train": renamed, "test": renamed}, "x").sha256
    assert named(data, LastToken()) == {key: table[key] for key in ("input_ids", "attention_mask")}
    assert named(data) == {0: table["input_ids"]}


def test_tokens_whose_pad_id_stands_inside_a_text_stay_an_array():
    table = {"input_ids": [[3, 1, 5], [6, 2, 1]], "attention_mask": [[1, 1, 1], [1, 1, 0]], "label": [0, 1]}
    with pytest.warns(UserWarning, match="leave x out"):
        data = from_hugging_face({"train": table, "test": table}, "input_ids").load()
    assert named(data) == {0: table["input_ids"]}


class Wrapper(nn.Module):
    def __init__(self, inner):
        super().__init__()
        self.inner = inner

    def forward(self, *args, **kwargs):
        return self.inner(*args, **kwargs)


def test_several_columns_stay_one_array_and_a_model_that_names_them_gets_each():
    table, names = {key: value.tolist() for key, value in collate(TEXTS).items()}, ["input_ids", "attention_mask"]
    data = from_hugging_face({"train": table, "test": table}, names, "labels").load()
    renamed = dict(zip(["a", "b", "label"], table.values(), strict=True))
    assert data.sha256 == from_hugging_face({"train": renamed, "test": renamed}, ["a", "b"]).sha256
    assert np.shape(named(data, Wrapper(nn.Identity()))[0]) == (4, 2, 4)
    assert named(data, LastToken()) == named(data, Wrapper(LastToken())) == {key: table[key] for key in names}


def test_single_ids_soft_labels_and_a_number_of_minus_100_are_read_as_in_any_mapping():
    def mappings(ids, labels):
        return [{"input_ids": one, "labels": label} for one, label in zip(ids, labels, strict=True)]

    classes, numbers = mappings(IDS, [0, 1, 0]), mappings(IDS, [-100.0, 0.5, 1.0])
    single, soft = mappings(IDS[:, 0], [0, 1, 0]), mappings(IDS, [[0.9, 0.1]] * 3)
    assert named(from_torch(single, single).load()) == {"input_ids": [3, 6, 5]}
    assert from_torch(soft, classes).load().targets == "soft"
    with pytest.warns(UserWarning, match="standardise"):
        assert [*named(from_torch(numbers, numbers, labels="numbers").load())] == ["input_ids"]


def test_a_named_number_beside_texts_is_an_input():
    aged = rows(TEXTS, label=parity, age=len)
    assert named(from_torch(aged, aged, inputs=["input_ids", "age"]).load())["age"] == [3, 2, 4, 3]


def test_pairs_are_padded_by_the_id_that_is_given():
    data = from_torch(*([(ids, parity(ids)) for ids in texts] for texts in (TEXTS, LONGER)), pad_id=1).load()
    assert named(data)[0][1] == [6, 2, 1, 1, 1]


NEXT = [[4, 5, -100], [2, 1, -100], [4, 3, -100]]
SOURCES = {
    "tensor": IDS,
    "array": IDS.numpy(),
    "lists": IDS.tolist(),
    "TensorDataset": TensorDataset(IDS),
    "loader": DataLoader(TensorDataset(IDS), 2),
    "pairs": TensorDataset(IDS, IDS),
    "tokenizer's output": columns(IDS.tolist()),
    "with a class": rows(IDS.tolist(), label=parity),
}


@pytest.mark.parametrize("name", SOURCES)
def test_every_source_gives_the_next_tokens(name):
    data = from_torch(SOURCES[name], SOURCES[name], labels="next_token").load()
    assert (data.train.y.tolist(), data.classes) == (NEXT, 7)
    assert (data.by_token, data.shifted, data.open_classes) == (True, True, True)


def test_padding_prompts_and_empty_texts_do_not_count():
    data = per_replica([rows(TEXTS[:1]), rows([[]])], rows(LONGER), labels="next_token").load()
    order = np.argsort(data.train.owners)
    assert data.train.y[order].tolist() == [[4, 5, -100, -100, -100], [-100] * 5]
    assert named(data)["attention_mask"][order[1]] == [1, 0, 0, 0, 0]
    prompted = rows(TEXTS, labels=lambda ids: [-100, -100, *ids[2:]])
    data = from_torch(prompted, prompted).load()
    assert data.train.y[2].tolist() == [-100, 3, 2, -100]
    assert "next_token" in data.description.notes[0]
    answered = rows(TEXTS, completion_mask=lambda ids: [0, 0, *[1] * len(ids[2:])])
    assert from_torch(answered, answered, labels="next_token").sha256 == data.sha256
    assert from_torch(IDS, IDS, labels="next_token", pad_id=1).load().train.y[1].tolist() == [2, -100, -100]


def test_labels_on_padding_count_with_a_warning_and_are_not_cut():
    copied = [{"input_ids": ids, "attention_mask": ids != 1, "labels": ids} for ids in IDS]
    with pytest.warns(UserWarning, match="labels where attention_mask is 0"):
        data = from_torch(copied, copied).load()
    assert (data.train.y.tolist(), data.trims) == (NEXT, False)


def test_other_labels_of_tokens_are_not_shifted():
    masked = rows([[0, 4, 5], [6, 0]], labels=lambda ids: [3 if token == 0 else -100 for token in ids])
    data = from_torch(masked, masked).load()
    assert (data.train.y.tolist(), data.by_token, data.shifted) == ([[3, -100, -100], [-100, 3, -100]], True, False)
    copies = rows(TEXTS, labels=list)
    assert not from_torch(copies, copies, labels="tokens").load().shifted
    translated = rows(TEXTS, labels=lambda ids: ids[:0:-1])
    data = from_torch(translated, translated).load()
    assert (named(data)["labels"], data.trims) == (data.train.y.tolist(), False)


def test_examples_that_a_model_takes_as_they_are_keep_their_digest():
    ready = [{"age": 3, "input_ids": ids, "labels": torch.tensor(y)} for ids, y in zip(IDS, NEXT, strict=True)]
    data = from_torch(ready, ready).load()
    assert (data.sha256[:16], data.by_token, data.trims) == ("f288f34ba74e7638", False, False)


def test_a_language_model_of_dsgd_takes_the_tokens_alone():
    data = from_hugging_face(columns(TEXTS * 5), "input_ids", labels="next_token")
    assert (len(data.load().train), len(data.load().test)) == (18, 2)
    result = dsgd.train(task=data, model=dsgd.models.Gpt(4, 1, 2), n=2, batch_size=2, steps=1)
    assert "inputs: 4 tokens; the next token at 4 positions" in result.data


LABELLED = columns(TEXTS, label=parity)
REFUSED = {
    "tokenise it first": lambda: from_hugging_face({"train": {"text": ["a b"], "label": [0]}, "test": {}}),
    "in 'text' and no other input.*tokenise": lambda: from_torch([{"text": "a b", "label": 0}], []),
    "input_ids among them: tokenise": lambda: from_torch([{"text": "a b"}], [], labels="next_token"),
    "^test: .*GLUE.*test='validation'": lambda: from_hugging_face(
        {"train": LABELLED, "test": columns(TEXTS, label=lambda _: -1)}
    ),
    "no label.*labels='next_token'": lambda: from_torch(rows(TEXTS), rows(TEXTS)),
    "example 1: got a text without tokens": lambda: from_torch(rows([[2], []], label=len), LABELLED),
    "mostly differ": lambda: from_torch(*[TensorDataset(IDS, IDS * 0)] * 2, labels="next_token"),
    "shifted already": lambda: from_torch(*[TensorDataset(IDS, torch.tensor(NEXT))] * 2, labels="next_token"),
    "2 labels for 3 tokens": lambda: from_torch(*[TensorDataset(IDS, IDS[:, 1:])] * 2, labels="next_token"),
    "not a batch": lambda: from_torch([IDS], [IDS], labels="next_token"),
    "test, example 0: .*'attention_mask'": lambda: from_torch(rows(TEXTS), TEXTS, labels="next_token"),
    "pad_id: got -1": lambda: from_torch(LABELLED, LABELLED, pad_id=-1),
    "float32": lambda: from_torch([[2**24, 1]], TEXTS, labels="next_token"),
}


@pytest.mark.parametrize("message", REFUSED)
def test_what_cannot_be_read_is_refused_with_a_remedy(message):
    with pytest.raises(UserError, match=message):
        REFUSED[message]()
