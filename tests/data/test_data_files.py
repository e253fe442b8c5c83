"""Tables and arrays in files give the examples of a clean file, or an error that names the place."""

import numpy as np
import pytest
import torch

import dsgd
from dsgd.data import Arrays, HeldOut, Table, from_torch
from dsgd.errors import UserError

ROWS = [(k + 0.5, ("red", "grün")[k % 2], "abc"[k % 3], ("no", "yes")[k > 9]) for k in range(30)]
NAMES = ("size", "colour", "site", "label")
CLEAN = "".join(",".join(map(str, row)) + "\n" for row in (NAMES, *ROWS))


@pytest.fixture
def table(tmp_path):
    def load(text=CLEAN, encoding="utf-8", **settings):
        file = tmp_path / f"{len([*tmp_path.iterdir()])}.CSV"
        file.write_bytes(text.encode(encoding))
        return Table(file, **settings).load()

    return load


def test_columns_become_inputs_labels_and_owners(table):
    data = table(owner="site", standardise=False)
    parts = (zip(part.x.tolist(), part.owners, part.y, strict=True) for part in (data.train, data.test))
    expected = [([k + 0.5, k % 2, 1 - k % 2], k % 3, k > 9) for k in range(30)]
    assert sorted(row for part in parts for row in part) == expected
    assert np.bincount(data.test.owners).tolist() == [2, 2, 2]
    sizes = table(x=["size"]).train.x
    assert (sizes.mean(), sizes.std()) == pytest.approx((0, 1), abs=1e-6)
    assert table(y="size").targets == "numbers"


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (CLEAN.replace("\n", "\r\n"), "utf-8-sig"),
        (CLEAN.replace(",", "\t"), "utf-8"),
        ("sep=;\n" + CLEAN.replace(",", ";").replace(".", ","), "utf-8"),
        ("\n" + CLEAN.replace("label", " Label ").replace("\n", ",\n,,,,\n"), "utf-8"),
        ("".join(f"{k or ''},{line}\n" for k, line in enumerate(CLEAN.splitlines())), "utf-8"),
    ],
    ids=["Windows", "tabs", "German", "untidy", "pandas"],
)
def test_a_table_as_people_save_it_is_the_clean_one(text, encoding, table):
    assert table(text, encoding).sha256 == table().sha256


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("\n2.5", "\n", "line 4: got '' in column 'size'"),
        ("\n2.5", '\n"2,500"', "line 4: got '2,500' in column 'size'"),
        ("\n2.5", "\n2,5", "line 4: got 5 cells"),
        (",no\n", ",?\n", "line 2: got '.' in column 'label'"),
        (",no\n", ",NA\n", "line 2: got 'NA'"),
        (CLEAN, "size;label\n950;a\n1.200;b", "thousands"),
        ("label", "kind", "no column 'label'"),
        ("site", "size", "two columns 'size'"),
        (CLEAN, "", "no examples"),
    ],
)
def test_a_wrong_cell_is_named(old, new, message, table):
    with pytest.raises(UserError, match=message):
        table(CLEAN.replace(old, new))


def test_amounts_with_a_unit_are_doubted(table):
    assert "becomes a category" in table(CLEAN.replace(".5", " kg")).description.doubts[0]


def test_whole_numbers_that_may_be_amounts_need_a_decision(table):
    with pytest.raises(UserError, match=r"^labels: "):
        table(CLEAN.replace(".5", ""), y="size")
    assert table(CLEAN.replace(".5", ""), y="size", labels="numbers").train.y.max() > 20


def test_parquet_is_read_like_csv(table, tmp_path):
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(arrow.table([*zip(*ROWS, strict=True)], names=NAMES), tmp_path / "a.parquet")
    assert Table(tmp_path / "a.parquet").load().sha256 == table().sha256


def saved(folder, x, y):
    np.save(folder / "x.npy", x)
    np.save(folder / "y.npy", y)
    return Arrays(*[folder / "x.npy", folder / "y.npy"] * 2)


@pytest.mark.slow
@pytest.mark.parametrize("batch_size", [4, "full"])
@pytest.mark.parametrize("dtype", ["uint8", ">f8"])
def test_arrays_in_files_train_as_those_in_memory(dtype, batch_size, tmp_path):
    x, y = np.random.default_rng(0).integers(5, size=(40, 6, 6, 3)).astype(dtype), np.arange(40) % 4
    pairs = [*zip(x, y, strict=True)]
    sources = [HeldOut(source, 8) for source in (saved(tmp_path, x, y), from_torch(pairs, pairs))]
    one, other = (dsgd.train(task=source, n=2, batch_size=batch_size, steps=3) for source in sources)
    assert not sources[0].load().train.in_memory
    assert one.history == other.history
    torch.testing.assert_close(one.model().state_dict(), other.model().state_dict(), rtol=0, atol=0)


@pytest.mark.parametrize(
    ("x", "message"),
    [
        (np.array([{}, {}]), "^x: "),
        (np.ones((3, 2)), "^y: got 2 labels"),
        (np.array([[0], [np.nan]]), "row 1"),
    ],
)
def test_wrong_arrays_are_refused(x, message, tmp_path):
    with pytest.raises(UserError, match=message):
        saved(tmp_path, x, np.arange(2)).load()
