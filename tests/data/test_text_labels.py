"""The string labels of frames and tokenised texts follow the rule of tables for letter case."""

import pytest

import dsgd
from dsgd.data import HuggingFace, from_hugging_face, from_torch
from dsgd.errors import InputError


def frames(labels, **options):
    split = {"x": [[i / 9] for i in range(len(labels))], "label": labels}
    return from_hugging_face({"train": split, "validation": split, "test": split}, x="x", **options)


def texts(labels, **options):
    rows = [{"input_ids": [1] * (1 + i % 2), "label": label} for i, label in enumerate(labels)]
    return from_torch(rows, rows, **options)


def folder(labels, **options):
    datasets = pytest.importorskip("datasets")
    split = datasets.Dataset.from_dict({"x": [[i / 9] for i in range(len(labels))], "label": labels})
    datasets.DatasetDict(train=split, test=split).save_to_disk(path := "-".join(labels))
    return HuggingFace(path, x="x", **options)


@pytest.fixture(params=[frames, texts, pytest.param(folder, marks=pytest.mark.thorough)])
def read(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return request.param


def test_spellings_of_a_class_are_one_class(read):
    mixed = ["ham", "spam", "Spam", "spam", "ham", "HAM", "ham"]
    data, clean = read(mixed).load(), read([label.lower() for label in mixed]).load()
    assert (data.sha256, data.description.classes, data.description.doubts) == (clean.sha256, ("ham", "spam"), ())
    assert "'HAM' is 'ham'" in " ".join(data.description.notes)
    assert read(mixed, letter_case="keep").load().classes == 4


def test_single_letters_are_refused_until_the_user_decides(read):
    letters = ["a", "A", "b", "a"]
    with pytest.raises(InputError, match=r"got 'A' and 'a'.*letter_case='ignore'"):
        dsgd.train(task=read(letters), model="linear", n=2, batch_size=2, steps=1)
    for rule, classes in (("ignore", 2), ("keep", 3)):
        data = read(letters, letter_case=rule).load()
        assert (data.classes, data.description.doubts) == (classes, ())
    with pytest.raises(InputError, match=r"^letter_case: got 'lower'"):
        read(letters, letter_case="lower")
