"""Numbers on which usual learning rates fail cause a warning, whose remedy the reader has."""

import warnings

import numpy as np
import pytest

import dsgd
from dsgd.data import Arrays, Libsvm, from_torch
from dsgd.data.files.arrays import FileRows
from dsgd.data_arrays.conversion.assembly import LOOKED_AT

X, Y = np.random.default_rng(0).normal(size=(600, 40)), np.arange(600) % 2
ONE_LARGE = X * [50, *[1] * 39]


def warned(load):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        load()
    return " | ".join(str(one.message) for one in caught)


def arrays(folder, x, y, **settings):
    for name, array in (("x", x), ("y", y), ("test_x", x[:50]), ("test_y", y[:50])):
        np.save(folder / f"{name}.npy", array)
    return Arrays(*(folder / f"{name}.npy" for name in ("x", "y", "test_x", "test_y")), **settings).load


def test_a_libsvm_file_with_large_inputs_names_the_setting_that_helps(tmp_path):
    (file := tmp_path / "raw.svm").write_text("".join(f"{k % 2} 1:{900 + k} 2:0.5\n" for k in range(20)))
    assert warned(Libsvm(file).load).endswith("learn nothing; say task.standardise=true")
    assert not warned(Libsvm(file, standardise=True).load)


@pytest.mark.parametrize(("x", "got"), [(ONE_LARGE, "as large as"), (X / 1e4, "no larger than")])
def test_unscaled_arrays_are_noticed_in_a_few_of_their_rows(tmp_path, monkeypatch, x, got):
    read, rows = FileRows.__getitem__, []
    monkeypatch.setattr(FileRows, "__getitem__", lambda self, at: (rows.append(len(self.rows[at])), read(self, at))[1])
    said = warned(arrays(tmp_path, x, Y))
    assert got in said
    assert "save x and test_x standardised" in said
    assert sum(rows) <= LOOKED_AT + 50


def test_scaled_numbers_bytes_and_tokens_cause_no_warning(tmp_path_factory):
    whole = np.random.default_rng(0).integers(0, 256, (60, 17))
    for x, y, settings in [
        (X, Y, {}),
        (whole[:, 1:].reshape(60, 4, 4).astype(np.uint8), Y[:60], {}),
        (whole, Y[:60], {"tokens": True}),
        (whole[:, :-1].astype(np.float32), whole[:, 1:], {}),
    ]:
        assert not warned(arrays(tmp_path_factory.mktemp("arrays"), x, y, **settings))


def test_arrays_of_whole_numbers_to_regress_are_led_to_a_regression(tmp_path):
    y = 100 + 50 * Y
    assert warned(arrays(tmp_path, X, y)).endswith("without gaps, or say task.labels=numbers for a regression")
    said = warned(arrays(tmp_path, X, y, labels="numbers"))
    assert "labels of mean 125 and deviation 25" in said
    assert "save y and test_y standardised" in said


def test_torch_data_are_warned_of_alike_but_not_of_ids():
    def of(x, y):
        pairs = list(zip(x[:30], y[:30], strict=True))
        return warned(lambda: from_torch(pairs, pairs))

    assert "got inputs as large as" in of(ONE_LARGE, Y)
    assert "got labels of mean" in of(X, Y + 99.5)
    assert not of(ONE_LARGE.astype(np.int64), Y)


def test_floats_that_would_leave_classes_empty_need_a_decision(tmp_path_factory):
    def doubts(y, **settings):
        with warnings.catch_warnings(action="ignore"):
            return arrays(tmp_path_factory.mktemp("arrays"), X, y, **settings)().description.doubts

    ages = 18.0 + np.arange(600) % 50
    assert "task.labels=numbers" in doubts(ages)[0]
    assert not doubts(ages, labels="numbers") + doubts(ages, labels="classes") + doubts(ages.astype(int))
    assert not doubts(ages - 17) + doubts(3.0 + 5 * Y)


@pytest.mark.filterwarnings("ignore:.*(scale both alike|usual learning rates)")
@pytest.mark.parametrize("name", ["x", "test_x"])
def test_bytes_in_only_one_split_are_refused_unless_the_other_is_scaled(tmp_path_factory, name):
    pixels = np.random.default_rng(0).integers(0, 256, (50, 9), np.uint8)
    for other, is_doubtful in ((pixels.astype(np.int64), True), (pixels / 255, False), (pixels, False)):
        folder = tmp_path_factory.mktemp("arrays")
        load = arrays(folder, pixels, Y[:50])
        np.save(folder / f"{name}.npy", other)
        assert ("only uint8 is divided by 255" in "".join(load().description.doubts)) == is_doubtful


def test_whole_floats_of_a_frame_that_leave_classes_empty_are_refused():
    columns = {"x": [[row / 30] for row in range(30)], "label": [20.0 + 2 * row for row in range(30)]}
    splits, small = {"train": columns, "test": columns}, {"model": "linear", "n": 2, "batch_size": 2, "steps": 1}
    with pytest.raises(dsgd.UserError, match=r"whole numbers as floats.*labels='numbers'"):
        dsgd.train(task=dsgd.data.from_hugging_face(splits, x="x"), **small)
    assert (
        dsgd.train(task=dsgd.data.from_hugging_face(splits, x="x", classes=80), **small).model()[1].out_features == 80
    )
