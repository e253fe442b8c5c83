"""Tables without names, with other separators or with other decimal signs are read as their settings say."""

from pathlib import Path

import numpy as np
import pytest

from dsgd.config_parsing import load_config
from dsgd.data import Table
from dsgd.data.overview import overview
from dsgd.errors import UserError
from tests.helpers.tables import AB, V, advised, in_order, settled, write

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_table_without_names_has_columns_by_number():
    named = write(label=["0", "1"], w=["2.5", "3"])
    file = write(Path(named).read_text().partition("\n")[2].replace("\n", ",\n"))
    assert Table(file, header=False, y=-2).load().sha256 == Table(named).load().sha256
    assert advised(file, "task.y=1") == Table(file, header=False, y=1)


def test_the_user_decides_a_first_row_that_looks_like_an_example():
    file = write("5.1,0\n" + "4.5,0\n3.5,1\n" * 4)
    assert settled(file, "task.y=0") == Table(file, header=False, y=1)
    assert "task.header=names" in Table(file, y=0).load().description.doubts[0]
    named = load_config(
        None, ["task=table", f"task.file={file}", "task.y=0", "task.header=names", "n=2", "batch_size=1"]
    )
    data = named.task.data.load()
    assert (data.sha256, data.description.doubts) == (Table(file, y=0).load().sha256, ())


@pytest.mark.parametrize("y", ["diagnosis", "COLUMN"])
def test_the_label_of_a_table_without_names_is_not_guessed(y):
    file = write("".join(f"{v}.5,{label},{v}.1,{v}.2\n" for v, label in zip(V, AB, strict=True)))
    with pytest.raises(UserError, match=r"may be 0 \(11 values\), 1 \(2 values\), 3 \(11 values\) .* task\.y=COLUMN$"):
        Table(file, y=y, header=False).load()
    assert overview(Table(file, y=-3, header=False).load()).endswith("; labels from column '1'")


def test_a_line_of_texts_above_numbers_without_names_is_skipped():
    rows = "".join(f"{v},{v}.5,{k % 2}\n" for k, v in enumerate(V))
    file, plain = write(f"24,setosa,virginica\n{rows}"), write(rows)
    given = "task.header=false", "task.y=-1"
    assert advised(file, *given) == Table(file, header=False, y=-1, skip=1)
    assert advised(plain, f"task.test={file}", *given) == Table(plain, test=file, header=False, y=-1, test_skip=1)
    assert len(in_order(write(f"1,3+,0\n{rows}"), header=False, y=-1, categories=1)[1]) == 25


@pytest.mark.parametrize("gap", ["\t", "   "])
def test_runs_of_spaces_separate_columns_by_a_setting(gap):
    rows = [(v, "8", f"{v}.", f'"ford {label}"') for v, label in zip(V, AB, strict=True)]
    file = write("".join(f"  {a}   {b} {c}{gap}{name} \n" for a, b, c, name in rows))
    table = advised(file, "task.y=3")
    assert table == Table(file, y=3, header=False, separator="spaces")
    assert table.load().sha256 == Table(write("\n".join(map(",".join, rows))), y=3, header=False).load().sha256
    assert table.load().description.classes == ("ford a", "ford b")


def test_spaces_between_tabs_may_be_part_of_a_text():
    assert Table(write(separator="\t", w=["1 2 3", "4 5 6"]), categories="w").load().train.shape == (3,)
    file = write("1 2 3\ta\n4 5 6\tb\n" * 4)
    assert Table(file, header=False, y=1, categories=0, separator="tab").load().train.shape == (2,)


@pytest.mark.parametrize(("names", "y"), [("0,1,2", "2"), ("400,402,kind", "kind")])
def test_names_may_be_numbers(names, y):
    assert len(in_order(write(f"{names}\n" + "1,2,0\n3,4,1\n" * 4), y=y)[1]) == 8


@pytest.mark.parametrize("cells", [["0", "1", "2", "3+"], ["-", "0", "1"], ["AS", "EU", "NA"]])
def test_categories_are_taken_as_they_are_written(cells):
    file = write(w=cells)
    assert advised(file) == Table(file, categories="w")
    assert [row[1:] for row in in_order(file, categories="w")[1][: len(cells)]] == np.eye(len(cells)).tolist()


@pytest.mark.parametrize(
    ("cells", "decimal", "numbers"),
    [
        (["1,125", "2,250"], "comma", [1.125, 2.25]),
        (["1,125", "2,250"], "point", [1125, 2250]),
        (["1.125", "950"], "comma", [1125, 950]),
        (["1.125", "950"], "point", [1.125, 950]),
        (["-1.200,5", "3"], "comma", [-1200.5, 3]),
        (["1,200.5", "3"], "point", [1200.5, 3]),
    ],
)
def test_a_setting_decides_the_decimal_sign(cells, decimal, numbers):
    file = write(separator=";", v=cells)
    with pytest.raises(UserError, match=f"task.decimal={decimal}"):
        Table(file).load()
    assert in_order(file, decimal=decimal)[1][:2] == [[number] for number in numbers]


@pytest.mark.parametrize(("sign", "wrong", "right"), [(".", "comma", "point"), (",", "point", "comma")])
def test_a_sign_that_cannot_separate_thousands_is_not_dropped(sign, wrong, right):
    file = write(separator=";", v=[f"1{sign}100", f"2{sign}250"], w=[f"1{sign}125", f"1{sign}5"])
    assert advised(file) == advised(file, f"task.decimal={wrong}") == Table(file, decimal=right)
