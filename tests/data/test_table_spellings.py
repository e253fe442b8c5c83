"""Spellings of one class, category or owner give the data of the table that has only one of them."""

from dataclasses import asdict, replace
from pathlib import Path

import numpy as np
import pytest

from dsgd.checks.data_line import data_line
from dsgd.checks.fit import check
from dsgd.data import ByColumn, Table
from dsgd.data.groups import groups_of
from dsgd.data.overview import overview
from dsgd.data.preprocessing import preprocessing_of
from dsgd.data_arrays.conversion.spellings import MERGED
from dsgd.data_arrays.encoding import Encoding
from dsgd.errors import UserError
from dsgd.training import Run, Task
from tests.helpers.tables import V, settled, write

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

CLEAN = ["heat pump", "Oil", "gas"] * 8  # sorted as text, Oil is the first


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(("column", "settings"), [("label", {}), ("w", {}), ("w", {"owner": "w"})])
@pytest.mark.parametrize("first", ["HEAT PUMP", "Heat  Pump", "heat\xa0pump", "\u200bheat pump"])
def test_spellings_give_the_clean_table(first, column, settings):
    clean = Table(write(**{column: CLEAN}), **settings).load()
    file = write(**{column: [first, "oil", *CLEAN[2:]]})
    data = Table(file, **settings).load()
    assert (data.sha256, data.description.doubts) == (clean.sha256, ())
    assert data.description.encoding == clean.description.encoding
    assert data.description.classes == clean.description.classes
    assert data.train.columns.owner_names == clean.train.columns.owner_names
    assert f"{MERGED} in column {column!r}: " in overview(data)
    assert MERGED not in overview(clean)

    apart = Table(file, letter_case="keep", **settings).load()
    assert apart.sha256 == Table(file, categories=column, **settings).load().sha256 != clean.sha256
    assert not apart.description.doubts


def test_a_table_joined_from_two_styles_has_the_order_of_either():
    cells = ["Yes"] * 7 + ["yes"] * 5 + ["No"] * 4 + ["no"] * 8
    data = Table(write(label=cells)).load()
    assert data.description.classes == ("no", "yes")
    assert data.sha256 == Table(write(label=[*map(str.capitalize, cells)])).load().sha256


def test_the_training_file_names_the_values_of_a_larger_test_file():
    train = write("v,w,label\n1,Oil,no\n2,gas,Yes\n")
    tests = write(w=["Oil", "gas"], label=["no", "Yes"]), write(w=["oil", "GAS"], label=["NO", "yes"])
    assert len({Table(train, test=test).load().sha256 for test in tests}) == 1


def test_parquet_has_the_same_values():
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(arrow.table({"v": V, "label": [*CLEAN[:-1], "GAS"]}), "a.parquet")
    assert Table("a.parquet").load().sha256 == Table(write(label=CLEAN)).load().sha256


@pytest.mark.parametrize(("usual", "other"), [("m", "M"), ("Inc", "Inc."), ("m2", "m²")])
def test_the_user_decides_single_letters_periods_and_forms_of_letters(usual, other):
    file = write(w=[usual, "f", usual, usual, "f", other])
    (doubt,) = Table(file).load().description.doubts
    assert all(words in doubt for words in (repr(usual), repr(other), "task.letter_case=ignore"))
    assert settled(file) == Table(file, letter_case="keep")
    assert settled(file).load().sha256 == Table(file).load().sha256
    joined = Table(file, letter_case="ignore").load()
    assert (joined.sha256, joined.description.doubts) == (Table(write(w=[usual, "f", usual])).load().sha256, ())


def test_a_partition_has_the_same_groups():
    def groups(cells, **settings):
        return np.concatenate(groups_of(ByColumn("w"), Table(write(w=cells), without="w", **settings).load())).tolist()

    cells = [*CLEAN[:-1], "GAS"]
    assert groups(cells) == groups(CLEAN)
    assert max(groups(cells, letter_case="keep")) == max(groups(cells, categories="w")) == 3


def test_a_partition_by_a_column_that_is_no_input_has_its_note_and_doubt():
    def run(cells, **settings):
        return Run(task=Task(Table(write(w=cells), without="w", **settings), ByColumn("w")), n=2, batch_size=2)

    assert f"{MERGED} in column 'w': 'GAS' is 'gas'" in data_line(run(["gas", "oil"] * 11 + ["GAS", "oil"]))
    with pytest.raises(UserError, match=r"got 'A' and 'a' in column 'w'.*task\.letter_case=keep"):
        check(run(["a", "A"]))
    check(run(["a", "A"], letter_case="keep"))


def test_new_rows_may_have_another_spelling():
    fitted = preprocessing_of(Table(write(w=CLEAN, sex=["f", "m"])).load(), "float32")
    row = {"v": 1, "w": "Oil", "sex": "m"}
    wanted = fitted.inputs(row).tolist()
    assert fitted.inputs(row | {"w": "OIL"}).tolist() == wanted
    assert fitted.inputs(Path(write("v,w,sex\n1,oil,m\n"))).tolist() == wanted
    with pytest.raises(UserError, match=r"got 'M' in column 'sex'.*inputs\(rows, letter_case='ignore'\)"):
        fitted.inputs(row | {"sex": "M"})
    assert fitted.inputs(row | {"sex": "M"}, letter_case="ignore").tolist() == wanted

    record = asdict(fitted.encoding)
    del record["layout"]["letter_case"]
    stored = replace(fitted, encoding=Encoding.from_json(record))
    with pytest.warns(UserWarning, match="'OIL', which no training row has"):
        assert not stored.inputs(row | {"w": "OIL"})[0, 1:4].any()
