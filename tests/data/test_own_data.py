"""Data sets of torch's and Hugging Face's kind become arrays: what is in them, under what hash, and what is refused."""

import math
import sys
import warnings
from contextlib import suppress
from types import ModuleType
from typing import Any

import numpy as np
import pytest
import torch

import dsgd
from dsgd.data import from_hugging_face, from_torch
from dsgd.learning_task.task import Task
from dsgd.provenance.fingerprint import key

IMAGES = [(np.full((4, 4), value, np.uint8), label) for value, label in ((0, 0), (255, 2), (51, 1))]


class Pictures:
    """As torchvision's are: a length and items, and no end to iterating."""

    def __init__(self, size):
        self.size = size

    def __len__(self):
        return self.size

    def __getitem__(self, index):
        return torch.full((3, 4, 4), float(index % 5)), index % 2


class Columns(dict[str, Any]):
    """As a Hugging Face data set is: columns by name."""

    @property
    def column_names(self):
        return list(self)


def test_images_are_numbers_from_0_to_1_channels_first():
    data = from_torch(IMAGES, IMAGES[:1]).load()
    assert data.train.x.shape == (3, 1, 4, 4)
    assert data.train.x[:, 0, 0, 0].tolist() == pytest.approx([0, 1, 0.2])
    assert (data.train.x.dtype, data.train.y.tolist(), data.classes) == (np.float32, [0, 2, 1], 3)
    colours = from_torch([(np.zeros((4, 5, 3), np.uint8), 0)], [(np.zeros((4, 5, 3), np.uint8), 0)]).load()
    assert colours.test.shape == (3, 4, 5)


def test_tensors_stay_as_they_are_and_are_trained_on():
    own = from_torch(Pictures(40), Pictures(10), classes=4)
    data = own.load()
    assert data.train.x[7].tolist() == torch.full((3, 4, 4), 2.0).tolist()
    assert (data.classes, len(data.train), len(data.test)) == (4, 40, 10)
    run = dsgd.Run(task=Task(own), steps=2, batch_size=4)
    assert dsgd.train(run).data_sha256 == own.sha256
    assert run.describe()["task"] == {
        "name": "Own",
        "of": "Pictures",
        "sha256": own.sha256,
        "partition": {"name": "iid"},
    }


def test_other_examples_have_another_hash():
    first, again = (from_torch(IMAGES, IMAGES[:1]) for _ in range(2))
    assert first == again
    assert first != from_torch(IMAGES, IMAGES, classes=3)


@pytest.mark.filterwarnings("ignore:test. got labels")
@pytest.mark.parametrize("split", [0, 1])
@pytest.mark.parametrize("other", [(np.full((4, 4), 7, np.uint8), 0), (np.zeros((4, 4), np.uint8), 1)])
def test_the_hash_is_of_inputs_and_labels_of_both_splits(split, other):
    splits = [IMAGES, IMAGES]
    changed = [*splits[:split], [other, *IMAGES[1:]], *splits[split + 1 :]]
    first, second = from_torch(*splits, classes=3), from_torch(*changed, classes=3)
    assert first != second
    assert first.load().sha256 != second.load().sha256


def test_the_hash_is_of_how_many_classes_too():
    few, many = from_torch(IMAGES, IMAGES), from_torch(IMAGES, IMAGES, classes=5)
    assert few == from_torch(IMAGES, IMAGES, classes=3)
    assert few != many
    assert key(dsgd.Run(task=Task(few))) != key(dsgd.Run(task=Task(many)))


@pytest.mark.parametrize(
    ("train", "test", "classes", "message"),
    [
        ([], IMAGES, None, "got no examples"),
        (IMAGES, [(np.zeros(3), 0)], None, r"got examples of shape \(3,\)"),
        ([(np.zeros(3), 0), (np.zeros(4), 0)], IMAGES, None, r"got an input of shape \(4,\)"),
        ([("a", 0)], IMAGES, None, "got an input that is str"),
        ([(np.array([np.nan]), 0)], IMAGES, None, "^train, example 0: got nan in place 0; expected a finite"),
        ([(np.zeros(2, complex), 0)], IMAGES, None, "^train, example 0: got 0j in place 0; expected a finite"),
        ([([1, None], 0)], IMAGES, None, "^train, example 0: got None in place 1; expected a finite number"),
        ([(np.full((1, 2, 2), np.inf), 0)], IMAGES, None, "got an input with numbers that are not finite"),
        ({"a": 0}, IMAGES, None, "^train: got dict; expected a Dataset"),
        ("train.csv", IMAGES, None, "^train: got str; expected a Dataset"),
        ([(np.zeros(3), label) for label in (0, 1, 0.5)], IMAGES, None, r"example 2: got the label 0\.5"),
        ([(np.zeros(3), -1)], IMAGES, None, "got the label -1"),
        ([np.zeros(3)], IMAGES, None, "got ndarray as example 0"),
        (IMAGES, IMAGES, 2, "classes: "),
    ],
)
def test_what_does_not_fit_is_named(train, test, classes, message):
    with pytest.raises(ValueError, match=message):
        from_torch(train, test, classes)


def test_columns_are_images_or_features_and_strings_are_classes():
    table = {"height": [1.0, 2.0, 3.0], "weight": [4, 5, 6], "label": ["dog", "cat", "dog"]}
    splits = {"train": Columns(table), "validation": Columns({k: v[:1] for k, v in table.items()})}
    data = from_hugging_face(splits, ["height", "weight"], test="validation").load()
    assert data.train.x.tolist() == [[1, 4], [2, 5], [3, 6]]
    assert (data.train.y.tolist(), data.test.y.tolist(), data.classes) == ([1, 0, 1], [1], 2)
    pictures = {name: {"image": [x for x, _ in IMAGES], "label": [y for _, y in IMAGES]} for name in ("train", "test")}
    assert from_hugging_face(pictures).load().train.shape == (1, 4, 4)


@pytest.mark.parametrize(
    ("given", "knobs", "message"),
    [
        ({"train": {"label": [0]}}, {}, "got the split 'test'"),
        ({"train": {"x": [0], "label": [0]}, "test": {"x": [0]}}, {"x": "x"}, "got the column 'label'"),
        ([1], {}, "got list, which has no splits"),
        (
            {"train": [{"x": 0}], "test": []},
            {},
            "^train: got rows; expected columns by name, as a data frame has them$",
        ),
        (
            {"train": {"x": [0, 1], "label": [0]}, "test": {"x": [0], "label": [0]}},
            {"x": "x"},
            "^train: got columns of 1 to 2 rows; expected as many in each$",
        ),
        ({"train": {"\ufeffx": [0], "label": [0]}, "test": {}}, {"x": "x"}, "got the column 'x'"),
    ],
)
def test_a_split_or_column_that_is_not_there_is_named(given, knobs, message):
    with pytest.raises(ValueError, match=message):
        from_hugging_face(given, **knobs)


@pytest.mark.slow
@pytest.mark.parametrize("value", [None, "?", " ? ", "", math.nan, np.float64("nan"), "NaN", "n/a", math.inf, 1e300])
@pytest.mark.parametrize("column", ["height", "weight"])
@pytest.mark.parametrize("x", [["height", "weight"], "column"])
def test_a_value_of_a_table_that_is_no_number_is_named_with_its_column_and_row(value, column, x):
    """Also among numbers written as text, as in a column that a reader of files left alone."""
    wanted = column if x == "column" else x
    for written in (float, str):
        table = {"height": [*map(written, (1, 2, 3))], "weight": [*map(written, (4, 5, 6))], "label": [0, 1, 0]}
        spoilt = {**table, column: [*table[column][:2], value]}
        assert from_hugging_face({"train": table, "test": table}, wanted).load().train.x[2, -1] in (3, 6)
        message = rf"^test, row 2: got .* in column '{column}'; expected a finite number"
        with pytest.raises(ValueError, match=message) as refused:
            from_hugging_face({"train": table, "test": spoilt}, wanted)
        assert repr(value).removeprefix("np.float64(").removesuffix(")") in str(refused.value)


@pytest.mark.parametrize("others", [["a", "b"], [0, 1]])
@pytest.mark.parametrize("value", [None, "?", "", math.nan, 1.5, b"a"])
def test_a_label_of_a_table_that_is_no_class_is_named_with_its_column_and_row(value, others):
    table = {"x": [1, 2, 3], "income": [*others, value]}
    with pytest.raises(ValueError, match=r"^train, row 2: got .* in column 'income'; expected "):
        from_hugging_face({"train": table, "test": table}, "x", "income")


def test_labels_of_two_types_are_not_numbered_together():
    table = {"x": [1, 2, 3], "y": ["1", 1, "2"]}
    with pytest.raises(ValueError, match=r"^train, row 1: got 1 in column 'y'; expected a name, as the other classes"):
        from_hugging_face({"train": table, "test": table}, "x", "y")


def test_test_labels_that_no_training_example_has_are_named():
    train, test = ({"x": [1, 2], "y": [f"<=50K{dot}", f">50K{dot}"]} for dot in ("", "."))
    with pytest.warns(
        UserWarning, match=r"^test: got labels that no training .* '<=50K\.', '>50K\.'; .* '<=50K', '>50K'"
    ):
        from_hugging_face({"train": train, "test": test}, "x", "y")
    with pytest.warns(UserWarning, match=r"^test: got labels that no training example has, 1, 2, 3, 4, 5 and 2 more; "):
        from_torch([([0.0], 0)], [([0.0], label) for label in range(8)])
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        from_hugging_face({"train": train, "test": train}, "x", "y")
        from_torch([([0.0], label) for label in range(3)], [([0.0], 1)])


def test_letters_are_classes_of_their_own():
    table = {"x": [1, 2], "y": ["a", "A"]}
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        assert from_hugging_face({"train": table, "test": table}, "x", "y").load().classes == 2


def test_frames_arrays_and_text_give_the_same_examples():
    numbers = {"a": [1, 2.5], "b": [3, 4], "y": ["u", "v"]}
    expected = from_hugging_face({"train": numbers, "test": numbers}, "a", "y")
    text = {"a": ["1", "2.5"], "b": ["3", " 4 "], "y": ["u", "v"]}
    objects = {name: np.array(column, object) for name, column in text.items()}
    fields = np.array([(1, 3, "u"), (2.5, 4, "v")], [("a", float), ("b", float), ("y", "U1")])
    tables = [text, objects, fields]
    with suppress(ImportError):
        import pandas as pd

        tables += [pd.DataFrame(text), pd.DataFrame(fields), pd.DataFrame(text).convert_dtypes()]
    for table in tables:
        assert from_hugging_face({"train": table, "test": table}, "a", "y").sha256 == expected.sha256
        both = from_hugging_face({"train": table, "test": table}, ["a", "b"], "y").load()
        assert both.train.x.tolist() == [[1, 3], [2.5, 4]]


def test_a_name_is_fetched_and_a_folder_read_by_their_library(tmp_path, monkeypatch):
    library, asked = ModuleType("datasets"), []
    splits = {name: {"x": [0.5, 1.5], "label": [0, 1]} for name in ("train", "test")}
    for name in ("load_dataset", "load_from_disk"):
        monkeypatch.setattr(library, name, lambda of, name=name: asked.append((name, of)) or splits, raising=False)
    monkeypatch.setitem(sys.modules, "datasets", library)
    assert from_hugging_face("owner/name", "x").of == "owner/name"
    (tmp_path / "dataset_dict.json").write_text("{}")
    assert from_hugging_face(tmp_path, "x").load().train.x.tolist() == [[0.5], [1.5]]
    assert asked == [("load_dataset", "owner/name"), ("load_from_disk", str(tmp_path))]


def test_without_the_library_a_name_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "datasets", None)
    with pytest.raises(
        ModuleNotFoundError, match="reading mnist needs Hugging Face's datasets; pip install datasets, or"
    ):
        from_hugging_face("mnist")


def test_a_real_data_set_on_disk_is_read(tmp_path):
    datasets = pytest.importorskip("datasets")
    rows = {"image": [x[None].tolist() for x, _ in IMAGES], "label": ["a", "b", "a"]}
    split = datasets.Dataset.from_dict(rows)
    datasets.DatasetDict(train=split, test=split).save_to_disk(str(tmp_path / "saved"))
    data = from_hugging_face(tmp_path / "saved").load()
    assert (data.train.shape, data.train.y.tolist()) == ((1, 4, 4), [0, 1, 0])
