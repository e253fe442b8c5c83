"""A model's preprocessing comes back with it, and encodes new rows to the bit as it encoded the test rows."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import dsgd
from dsgd.data import EmergingClasses, LabelNoise, Libsvm, Regression, Table, from_hugging_face, with_validation
from dsgd.data.preprocessing import preprocessing_of
from dsgd.errors import InputError

TABLE = {"file": "train.csv", "test": "test.csv", "missing": "fill", "categories": ["code"]}
ROW = {"mass": 1000.5, "colour": "red", "code": "07"}


@pytest.fixture(autouse=True)
def rows(tmp_path, monkeypatch):
    """Write both tables, and return the test rows as a data frame has them: the code 07 is 7, and a gap is NaN."""
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    mass = rng.normal(1000, 50, 90).round(2)
    label = np.array(["low", "mid", "high"])[np.digitize(mass, [980, 1020])]
    mass[::20] = np.nan
    columns = [mass, label, rng.choice(["red", "grün", "?"], 90), rng.choice([7, 12], 90)]
    frame = np.rec.fromarrays(columns, names="mass,label,colour,code")
    save(frame[:60], "train.csv")
    save(frame[60:], "test.csv")
    return frame[60:]


def save(frame, file="new.csv", header=True, german=False):
    lines = [frame.dtype.names] * header + frame.tolist()
    text = "\n".join(",".join("07" if cell == 7 else str(cell) for cell in line) for line in lines) + "\n"
    Path(file).write_text(
        text.replace(",", ";").replace(".", ",") if german else text, "utf-8-sig" if german else "utf-8"
    )
    return file


def check(source, rows, labels):
    data = source.load()
    for dtype, test in (("float32", data.test), ("float64", data.test.in_float64())):
        preprocessing = preprocessing_of(data, dtype)
        np.testing.assert_array_equal(preprocessing.inputs(rows).numpy(), test.x.astype(dtype), strict=True)
        assert preprocessing.labels(test.y.copy()).tolist() == pytest.approx(list(labels))


@pytest.mark.parametrize(
    "form",
    [
        lambda rows: Path("test.csv"),
        lambda rows: {name.upper(): rows[name] for name in ("code", "colour", "mass")},
        lambda rows: [dict(zip(rows.dtype.names, row, strict=True)) for row in rows.tolist()],
        lambda rows: pytest.importorskip("pandas").read_csv("test.csv"),
        lambda rows: save(rows[["code", "colour", "mass"]], german=True),
    ],
)
def test_every_form_of_rows_is_encoded_alike(rows, form):
    check(Table(**TABLE), form(rows), rows.label)


@pytest.mark.parametrize(
    "derive", [LabelNoise, Regression, lambda data: with_validation(data, 9), lambda data: EmergingClasses(data, 2, 1)]
)
def test_derived_data_keep_the_preprocessing(rows, derive):
    check(derive(Table(**TABLE)), rows, rows.label)


def test_a_table_without_names_and_with_decimal_commas(rows):
    file = save(rows, header=False, german=True)
    table = Table(file, 1, test=file, header=False, decimal="comma", missing="fill")
    unlabelled = rows[["mass", "colour", "code"]]
    for new in (file, unlabelled.tolist(), save(unlabelled, "unlabelled.csv", header=False, german=True)):
        check(table, new, rows.label)


@pytest.mark.slow
def test_regressions_frames_and_libsvm_files(rows):
    rows = rows[~np.isnan(rows.mass)]
    check(Table(**TABLE, y="mass", standardise_labels=True), rows, rows.mass)
    rows.mass /= 1000
    check(from_hugging_face({"train": rows, "test": rows}, x=["code", "mass"]), rows, rows.label)
    Path("a").write_text("-1 1:3.5 3:1\n+1 2:70\n-1 1:2\n+1 3:9\n")
    Path("b").write_text("+1 2:0.1\n-1 1:4\n")
    check(Libsvm("a", "b", standardise=True), "b", [1, -1])
    check(Libsvm("b", "a", labels="numbers", standardise_labels=True), "a", [-1, 1, -1, 1])


def test_an_unknown_category_is_all_zeros():
    with pytest.warns(UserWarning, match="colour: got 'blue'"):
        x = preprocessing_of(Table(**TABLE).load(), "float32").inputs(ROW | {"colour": "blue"})
    assert x[0, 1:].tolist() == [0, 0, 1, 0]


@pytest.mark.parametrize(
    ("new", "message"),
    [
        ({"mass": 1}, "no column 'colour'"),
        (ROW | {"mass": None}, "without task.missing=fill"),
        (ROW | {"mass": "heavy"}, "'heavy' in column 'mass'"),
        (ROW | {"mass": "1,250"}, r"inputs\(rows, decimal="),
        ([[1, "red", "07"]], "expected a dict"),
        ([], "at least 1"),
    ],
)
def test_unreadable_rows_are_refused(new, message):
    with pytest.raises(InputError, match=message):
        preprocessing_of(Table(**TABLE | {"missing": "drop"}).load(), "float32").inputs(new)


@pytest.mark.slow
def test_a_reloaded_model_has_its_logged_accuracy_on_raw_rows(rows):
    def check_accuracy(result):
        labels = result.preprocessing.labels(result.model()(result.preprocessing.inputs(rows)))
        assert (labels == rows.label).mean() == pytest.approx(result.history[-1]["test_accuracy_mean_model"])

    run = dsgd.Run(task=Table(**TABLE), n=2, batch_size=8, steps=10)
    check_accuracy(dsgd.train(run))
    dsgd.train(run, out="run")
    dsgd.sweep(dsgd.grid(lambda seed: replace(run, seed=seed), seed=[0, 1]), out="sweep", progress=False)
    table = Path("train.csv").read_bytes()
    Path("train.csv").unlink()
    check_accuracy(dsgd.load("run"))
    check_accuracy(dsgd.load("sweep", seed=1))

    Path("run/preprocessing.json").write_text("{}")
    with pytest.raises(InputError, match="damaged"):
        _ = dsgd.load("run").preprocessing
    Path("run/preprocessing.json").unlink()
    Path("train.csv").write_bytes(table + b"5.5,low,red,07\n")
    with pytest.raises(InputError, match="unchanged training data"):
        _ = dsgd.load("run").preprocessing
    Path("train.csv").write_bytes(table)
    check_accuracy(dsgd.load("run"))
