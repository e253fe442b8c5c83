"""Lines above a table are skipped if they cannot be its first row, and named if they may be."""

from pathlib import Path

import pytest

from dsgd.data import Table
from dsgd.data.overview import overview
from dsgd.data.preprocessing import preprocessing_of
from dsgd.errors import UserError
from tests.helpers.tables import AB, V, advised, write

pytestmark = pytest.mark.filterwarnings("error::UserWarning")

NAMES = "v,w,label\n"
ROWS = "".join(f"{v},{v}.5,{label}\n" for v, label in zip(V, AB, strict=True))
TITLES = [
    "Patients,,\n",
    "Patients\n",
    ",,Patients\n",
    "Patients, May 2024\n",
    "Patients, Oslo, May, 2024, draft\n",
    "\nPatients,,\n,,\nExported,2024-05-01\n\n",
    '"Patients, by label",,\n',
    "Label,,\n",
]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("separator", [",", ";", "\t"])
@pytest.mark.parametrize("title", [*TITLES, "Patients,,2024\n"])
def test_a_title_gives_the_clean_table(title, separator):
    rows = (NAMES + ROWS).replace(",", separator).replace(".", "," if separator == ";" else ".")
    data = Table(write(title.replace(",,", 2 * separator) + rows)).load()
    assert (data.sha256, data.description.doubts) == (Table(write(NAMES + ROWS)).load().sha256, ())
    assert f"title skipped above line {title.count('\n') + 1}: " in overview(data)


@pytest.mark.parametrize("title", TITLES)
def test_a_title_above_a_table_without_names_is_skipped(title):
    titled, clean = (Table(write(text), header=False, y=-1).load() for text in (title + ROWS, ROWS))
    assert titled.sha256 == clean.sha256
    assert sorted(titled.train.rows) == sorted(clean.train.rows)


def test_the_test_file_and_new_rows_have_titles_of_their_own():
    clean, titled = write(NAMES + ROWS), write("Patients\nof May\n" + NAMES + ROWS)
    data = Table(write("Patients,,\n" + NAMES + ROWS), test=titled).load()
    assert data.sha256 == Table(clean, test=clean).load().sha256
    assert "title skipped above line 2: 'Patients'; title skipped above line 3 of the test file" in overview(data)
    fitted = preprocessing_of(data, "float32")
    rows = Path(write("New patients, May, Oslo\nw,v\n2.5,1\n"))
    assert fitted.inputs(rows).tolist() == fitted.inputs({"v": 1, "w": 2.5}).tolist()


def test_a_title_above_columns_between_spaces_is_skipped():
    table = advised(write("Patients of Oslo in May\n" + (NAMES + ROWS).replace(",", " ")))
    assert table.load().sha256 == Table(write(NAMES + ROWS)).load().sha256


def test_a_given_skip_wins():
    clean, file = write(NAMES + ROWS), write("Patients\nof May\n" + NAMES + ROWS)
    assert advised(file, "task.skip=1") == Table(file, skip=2)
    assert advised(clean, f"task.test={file}", "task.test_skip=0").test_skip == 2
    assert "title" not in overview(Table(file, skip=2).load())


def test_a_line_that_may_be_part_of_the_table_is_named():
    with pytest.raises(UserError, match=r"line 1: got 'Patients,Oslo,May', which may be a title.*task\.skip=1$"):
        Table(write("Patients,Oslo,May\n" + NAMES + ROWS)).load()
    with pytest.raises(UserError, match=r"line 1: got '1,2', which may be a title.*task\.skip=1$"):
        Table(write("1,2\n" + ROWS), header=False, y=-1).load()


@pytest.mark.parametrize("y", ["label", "kind", "a"])
def test_a_header_is_no_title(y):
    numbered = "".join(f"{k},{row}\n" for k, row in enumerate(ROWS.split()))
    with pytest.raises(UserError, match="line 2: got 4 cells; expected 3"):  # as R writes row names
        Table(write(NAMES + numbered), y=y).load()
    with pytest.raises(UserError, match="its first row names v, w, label"):  # as pandas does
        Table(write("," + NAMES + numbered), y=y, without="absent").load()


def test_faulty_and_incomplete_rows_are_no_titles():
    with pytest.raises(UserError, match="line 3: got 2 cells"):
        Table(write(NAMES + "1,2,a\n1,2\n" + ROWS)).load()
    for first in ("3,,", "?,,a", ",,b"):
        data = Table(write(f"{first}\n{ROWS}"), header=False, y=-1, missing="drop").load()
        assert data.description.notes[1:] == ("1 row dropped",)
