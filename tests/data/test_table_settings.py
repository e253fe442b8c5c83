"""Tables as people have them are read rightly by a setting, which a refusal names."""

import gzip
import json
import shlex
import subprocess
import sys
import tracemalloc
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest

from dsgd.checks.fit import check, sampler_of
from dsgd.config_parsing import load_config
from dsgd.data import HeldOut, IndexLists, InputNoise, LabelNoise, Table
from dsgd.data.files import table_files
from dsgd.data_arrays.described import Column
from dsgd.errors import UserError
from dsgd.metrics import Accuracy
from dsgd.training import Run, Task
from tests.helpers.tables import AB, V, advised, in_order, settled, write
from tests.helpers.worlds import corrections_for
from topologies import graph_from_file

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


SORTED = ["b"] * 8 + ["c"] * 8 + ["a"] * 8


@pytest.mark.parametrize("name", ["id", "userId", "rownames", "...1", "Unnamed: 0.1", "index"])
def test_a_column_with_the_name_of_an_id_is_refused(name):
    file = write(**{name: [str(k * 37 % 101) for k in range(24)]})
    assert settled(file).load().sha256 == Table(write()).load().sha256
    kept = Table(file, x=["v", name]).load()
    assert (kept.sha256, kept.description.doubts) == (Table(file).load().sha256, ())


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("Serial", range(1, 25)),
        ("X", range(0, 72, 3)),
        ("No", [*range(1, 9), *range(10, 26)]),
        ("Patient", range(1100, 1028, -3)),
        ("code", [f"p{k}" for k in range(24)]),
    ],
)
def test_another_id_is_refused_only_if_the_rows_are_sorted_by_label(name, cells):
    column = {name: [*map(str, cells)]}
    assert not Table(write(**column)).load().description.doubts
    for labels in (SORTED, [f"-0.{k:02}1" for k in range(24)]):
        assert settled(write(**column, label=labels)).without == (name,)


def test_other_whole_numbers_are_no_ids():
    cells = [str(k * 37 % 101) for k in range(24)]
    columns = dict.fromkeys(["paid", "humid", "X", "width", "grid"], cells)
    data = Table(write(**columns, index=cells[:20], store_id=cells[:9], label=SORTED)).load()
    assert (data.train.shape, data.description.doubts) == ((8,), ())


def test_doubts_refuse_a_training_but_not_the_run_or_its_data():
    run = Run(task=Task(HeldOut(Table(write(id=[*map(str, range(24))])), 3)), n=2, batch_size=2)
    assert run.task.data.load().train.shape == (2,)
    with pytest.raises(UserError, match=r"looks like an id.*task\.without=\[id\]"):
        check(run)


def test_one_refusal_names_the_settings_of_needs_and_doubts():
    file = write(id=[*map(str, range(24))], w=["1", ""], sex=["m", "M", "f"])
    table = advised(file)
    assert table == Table(file, missing="fill", letter_case="keep", without="id")
    assert not table.load().description.doubts


def test_warnings_point_at_the_line_of_the_caller():
    with pytest.warns(UserWarning, match="usual learning rates") as warned:
        Table(write(label=[f"{k}00.5" for k in range(24)])).load()
    assert [one.filename for one in warned] == [__file__]


@pytest.mark.parametrize("held_out", [False, True])
@pytest.mark.parametrize("test", [False, True])
def test_index_lists_mean_the_rows_of_the_file(test, held_out):
    file, lists = write(v=[*map(str, range(24))], label=["?", *AB[1:]]), [[*range(10)], [*range(8, 24)]]
    Path("lists.json").write_text(json.dumps(lists))
    source = Table(file, test=file if test else None, standardise=False, missing="drop")
    run = Run(task=Task(HeldOut(source, 3) if held_out else source, IndexLists("lists.json")), n=2, batch_size=2)
    data = run.task.data.load()
    trained = {*data.train.x[:, 0].tolist()}
    shares = [sorted(data.train.x[share, 0].tolist()) for share in sampler_of(run, data).shards]
    assert shares == [[row for row in rows if row in trained] for rows in lists]
    assert corrections_for(run) == ["index lists mean a table's rows"]


def test_index_lists_that_may_count_the_training_examples_are_refused():
    Path("lists.json").write_text(json.dumps([[*range(10)], [*range(10, 19)]]))
    run = Run(task=Task(Table(write()), IndexLists("lists.json")), n=2, batch_size=2)
    with pytest.raises(ValueError, match="counts=examples or"):
        check(run)


@dataclass(frozen=True)
class Loaded:
    data: object

    def load(self):
        return self.data


def test_index_lists_do_not_follow_rows_that_a_wrapper_may_have_moved():
    lists = [[*range(10)], [*range(10, 24)]]
    Path("lists.json").write_text(json.dumps(lists))
    source = Table(file := write(), test=file)
    run, data = Run(task=Task(source, IndexLists("lists.json")), n=2, batch_size=2), source.load()
    x, y = data.train.x[::-1], data.train.y[::-1]
    for train in (replace(data.train, x=x, y=y), type(data.train)(x, y).subset(slice(None))):
        moved = replace(data, train=train)
        assert [share.tolist() for share in sampler_of(run, moved).shards] == lists
        with pytest.raises(UserError, match=r"rows are unknown.*task\.partition\.counts=examples"):
            check(replace(run, task=Task(Loaded(moved), IndexLists("lists.json"))))
        check(replace(run, task=Task(Loaded(moved), IndexLists("lists.json", counts="examples"))))
    assert LabelNoise(InputNoise(source), 0.5).load().train.rows.tolist() == data.train.rows.tolist()


def test_a_stray_quote_does_not_swallow_rows_silently():
    with pytest.raises(UserError, match="line 4: got a quote that is never closed"):
        Table(write(note=["ok", "ok", '"so', *["ok"] * 21])).load()
    with pytest.raises(UserError, match="line 2: got a quote that is open in line"):
        Table(write(note=['"so', *["long " * 2000] * 23])).load()
    file = write(note=["ok", '"', "ok", '"', *["ok"] * 20])
    assert "line 3: got a cell in quotes up to line 5" in Table(file).load().description.doubts[0]
    assert settled(write(), f"task.test={file}").line_breaks
    with pytest.raises(UserError, match="line 2: got a quote that is never closed"):
        graph_from_file(write('source,target,note\na,b,"so\nb,c,ok\nc,a,ok\n'))
    assert len(in_order(write(note=['"two\nlines"', '"spaced" ']))[1]) == 24


@pytest.mark.parametrize("cells", [["<0.5", "<0.5", "5.5"], ["-", "-", "3"], [f"EUR {k}" for k in range(12)]])
def test_amounts_that_become_categories_are_refused(cells):
    file = write(crp=cells)
    assert settled(file) == Table(file, categories="crp")
    assert Table(file, categories="crp").load().sha256 == Table(file).load().sha256


@pytest.mark.parametrize("cells", [[*"ABCDEFGH0123"], [f"{k}-{k + 4}" for k in range(0, 60, 5)]])
def test_characters_and_ranges_are_no_amounts(cells):
    assert not Table(write(w=cells, label=cells)).load().description.doubts


def test_the_error_of_a_spreadsheet_is_missing():
    assert advised(write(label=["#N/A", "a", "b"])).load().description.classes == ("a", "b")
    assert advised(write(w=["#DIV/0!", "#N/A", "2"])).load().description.columns[1] == Column("w")
    file = write(w=["#N/A", "red", "blue"])
    assert settled(file).load().description.columns[1] == Column("w", 2)
    kept = Table(file, categories="w").load()
    assert (kept.sha256, kept.description.doubts) == (Table(file).load().sha256, ())


@pytest.mark.parametrize("error", ["#NV", "#WERT!", "#VALEUR!", "#¡DIV/0!", "#¿NOMBRE?", "#N/D", "#VALORE!"])
def test_the_errors_of_spreadsheets_in_other_languages_are_missing(error):
    file = write(separator=";", w=["1,5", "2,5", error])
    assert advised(file) == Table(file, missing="fill")


def test_na_among_texts_is_missing_if_it_is_so_among_numbers():
    file = write(mass=["NA", "3", "4"], sex=["f", "m", "NA"])
    assert advised(file) == Table(file, missing="fill")
    file = write(mass=["", "3", "4"], region=["", "NA", "EU", "AS"])
    assert advised(file) == Table(file, missing="fill", categories="region")


SALES = "region,units,label\n" + "north,10,0.33\nsouth,25,0.17\n" * 12


def test_a_last_row_of_sums_is_dropped_or_kept_by_a_setting():
    clean, file = write(SALES), write(SALES + "Total,420,6.0\n")
    data = settled(file, "task.labels=numbers").load()
    assert data.sha256 == Table(clean, labels="numbers").load().sha256
    assert "1 row of totals dropped" in data.description.notes
    assert advised(write(SALES + ",420,\n"), "task.labels=numbers").load().sha256 == data.sha256
    tested = settled(clean, f"task.test={file}", "task.labels=numbers", "task.standardise=false").load()
    assert (len(tested.train), len(tested.test)) == (24, 24)
    kept = Table(file, labels="numbers", totals="keep").load()
    assert (kept.sha256, kept.description.doubts) == (Table(file, labels="numbers").load().sha256, ())


def test_another_last_row_stays_and_an_incomplete_one_is_dropped_as_missing():
    data = Table(write(SALES + "north,400,5.0\n"), labels="numbers").load()
    assert (len(data.train) + len(data.test), data.description.doubts) == (25, ())
    assert not Table(write(SALES + "Total,420,\n"), labels="numbers", missing="drop").load().description.doubts


def test_the_test_file_may_spell_a_class_in_another_way():
    train, test = write(label=["0.5", "1.5"]), write(label=["0.50", "1.50"])
    data = Table(train, test=test, labels="classes").load()
    assert (data.classes, data.test.y[:2].tolist(), data.description.doubts) == (2, [0, 1], ())
    assert "'0.50' is '0.5' in column 'label'" in data.description.notes


def test_codes_and_long_ids_are_told_apart_by_their_text():
    file = write(label=["250.1", "250.10", "41.9"])
    assert in_order(file, labels="classes")[2][:3] == [1, 2, 0]
    assert settled(file, "task.labels=classes").load().classes == 3
    assert not Table(file, labels="classes", letter_case="keep").load().description.doubts
    assert settled(write(label=["0.5", "1.5"])).labels == "numbers"
    assert not Table(file, standardise_labels=True).load().description.doubts
    assert in_order(write(label=["1", "1.0", "10", "2"]))[2][:4] == [0, 0, 2, 1]
    users = write(user=[f"123456789012345678{k}" for k in range(4)])
    assert np.bincount(Table(users, owner="user").load().train.owners).tolist() == [5] * 4


def test_signs_are_two_classes():
    data, _, y = in_order(write(label=["+1", "-1"]))
    assert (data.description.classes, y[:2]) == (("-1", "+1"), [1, 0])


def test_cells_are_filled_from_the_training_rows_only():
    train = write("v,w,label\n1,b,a\n ?,b,b\n5,,a\n3,a,b\n90,a,\n")
    test = write("v,w,label\nNA,?,a\n70,a,b\n80,a,a\n60,a,?\n")
    data, x, y = in_order(train, test=test, missing="fill")
    assert (x, y) == ([[1, 0, 1], [3, 0, 1], [5, 0, 1], [3, 1, 0]], [0, 1, 0, 1])
    assert data.test.x.tolist() == [[3, 0, 1], [70, 1, 0], [80, 1, 0]]
    assert data.description.notes[1:] == ("2 rows dropped", "4 cells filled")
    assert data.description.columns == (Column("v"), Column("w", 2))
    data, x, _ = in_order(train, test=test, missing="drop")
    assert (x, data.description.notes[1:]) == ([[1, 0, 1], [3, 1, 0]], ("5 rows dropped",))
    assert in_order(train, test=test, missing="drop", without="w")[1] == [[1], [5], [3]]


def test_large_labels_are_named_and_standardised_by_a_setting():
    prices = [100_000.5 + 9000 * k for k in range(24)]
    file = write(label=[*map(str, prices)])
    with pytest.warns(UserWarning, match=r"mean 2.04e\+05 and deviation 6.23e\+04.*task.standardise_labels=true"):
        assert in_order(file)[2] == [[price] for price in prices]
    data = Table(file, standardise_labels=True).load()
    trained = np.array(prices)[data.train.rows]
    assert data.test.y[:, 0] * trained.std() + trained.mean() == pytest.approx(np.delete(prices, data.train.rows))
    assert f"mean {trained.mean():.6g} and deviation {trained.std():.6g}" in data.description.notes[1]


def test_a_refusal_names_all_settings_in_a_form_to_paste():
    odd = {name: ["1", "2", "x"] for name in ("it's [kg]", "true", "007", "a: b", "$HOME")}
    file = write(separator=";", w=["1,125", ""], empty=[""], gone=["1"], **odd)
    file = write("Report of May\n\n" + Path(file).read_text())
    table = advised(file, "task.without=[gone]")
    assert table == Table(file, decimal="comma", missing="fill", without=("gone", "empty"), categories=[*odd])
    assert table.load().train.shape == (17,)


def test_an_unknown_label_is_left_to_the_user_beside_the_other_settings():
    with pytest.raises(UserError, match=r"names v, label, w; .* task\.y=COLUMN task\.missing=fill$"):
        Table(write(w=["1", ""]), y="kind").load()


def test_gzip_is_read_and_its_damage_is_named():
    file = write()
    packed = gzip.compress(Path(file).read_text().encode("utf-8-sig"))
    Path("a.csv.gz").write_bytes(packed)
    assert Table("a.csv.gz").load().sha256 == Table(file).load().sha256
    Path("b.csv.gz").write_bytes(packed[:-20])
    with pytest.raises(UserError, match=r"b\.csv\.gz: got a damaged file"):
        Table("b.csv.gz").load()


@pytest.mark.parametrize(
    ("text", "settings", "message"),
    [
        ("+1 3:1 11:1\n-1 5:0.5 7:1\n", {}, "task=libsvm"),
        ("v,label\n" + "".join(f"1,id{k}\n" for k in range(150)), {}, "^y: got 150 different texts"),
        ("v,label\n1,\n2,?\n", {"missing": "drop"}, "no row without missing cells"),
        ("v,w,label\n1,2,a\n", {"without": "u"}, "no column 'u'"),
        ("1,2,a\n", {"header": False, "y": 2, "x": 3}, "the numbers 0 to 2"),
        ("v,label\n1,a\n2,b\n", {"standardise_labels": True}, "^standardise_labels: "),
        ("", {"header": False}, "no examples"),
        ("", {"missing": "mean"}, "^missing: "),
        ("", {"separator": " "}, "^separator: "),
        ("v,w,label\n" + "".join(f"1,n{k},a\n" for k in range(150)), {}, "120 different texts in the training rows"),
        ("v,label\n" + "".join(f'1,"$1,{500 + k}.18"\n' for k in range(30)), {}, r"remove the unit \$ from the file"),
        ("v,label\n7%,a\n9%,b\n", {}, "remove the unit % from the file;"),
        ("v;label\n1;2,5 €\n", {"labels": "numbers"}, "remove the unit € from the file;"),
        ("v,label\n1.2.2020,a\n3.4.2020,b\n", {}, "which has no plain number;"),
        ("v;label\n1.5;a\n1,5;b\n", {"decimal": "comma"}, "'1.5'.*'1,5'.*expected a corrected file$"),
        ("", {"test_skip": -1}, "^test_skip: "),
    ],
    ids=lambda value: str(value)[:20],
)
def test_what_no_setting_mends_is_named(text, settings, message):
    with pytest.raises(UserError, match=message):
        Table(write(text), **settings).load()


def test_a_folder_is_named():
    with pytest.raises(UserError, match="got a folder"):
        Table(Path()).load()


def test_vectors_in_parquet_are_named():
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(arrow.table({"v": V, "pixels": [[1, 2]] * 24, "label": AB}), "a.parquet")
    with pytest.raises(UserError, match="vectors in column 'pixels'"):
        Table("a.parquet").load()
    assert advised("a.parquet").load().sha256 == Table(write()).load().sha256


@pytest.mark.slow
@pytest.mark.parametrize("note", ["x" * 2000, "ok"], ids=["one long cell", "many cells"])
def test_reading_takes_a_few_times_the_bytes_of_the_file(note, monkeypatch):
    monkeypatch.setattr(table_files, "CELLS_AT_ONCE", 500)
    names = ",".join(f"g{k}" for k in range(20))
    file = write(f"{names},note,label\n" + "".join(f"{'0.1234,' * 20}{'ok' if k else note},a\n" for k in range(1000)))
    Table(write()).load()  # imports take memory too
    tracemalloc.start()
    try:
        Table(file).load()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 6 * Path(file).stat().st_size


def test_a_table_beyond_memory_names_the_task_arrays(monkeypatch):
    def exhausted(*_):
        raise MemoryError

    monkeypatch.setattr(table_files, "_of_text", exhausted)
    with pytest.raises(UserError, match=r"0\.csv: got a table that does not fit.*task=arrays"):
        Table(write()).load()


def test_a_column_is_found_without_a_look_at_all_names():
    looks = []

    class Name(str):
        __slots__ = ()

        def casefold(self):
            looks.append(self)
            return super().casefold()

    cells = table_files.Cells("a.csv", {Name(f"g{k}"): "1" for k in range(200)}, [2])
    assert [cells.name(f"G{k}") for k in range(200)] == [*cells.columns]
    assert len(looks) == 200


@pytest.mark.slow
def test_many_owners_cause_a_warning_that_names_replica_examples():
    data = Table(
        write("v,site,label\n" + "".join(f"1,s{k % 5000},a\n" for k in range(40_000))), owner="site", test_share=0.5
    ).load()
    with pytest.warns(UserWarning, match="5,000 owners") as warned:
        Accuracy().check(data, None)
    _, accuracy = load_config({"task": "xor"}, shlex.split(str(warned[0].message).partition(", say ")[2])).metrics
    accuracy.check(data, None)


@pytest.mark.slow
@pytest.mark.thorough
def test_the_command_shows_a_warning_once_and_without_a_source():
    words = (
        "run",
        "task=table",
        f"task.file={write(label=[f'{k}0.5' for k in range(24)])}",
        "topology.n=2",
        "batch_size=2",
    )
    command = [sys.executable, "-m", "dsgd.cli", *words, "steps=1", "backend=processes", "backend.actors=2"]
    err = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert [line[:15] for line in err.splitlines() if "usual learning rates" in line] == ["warning: 0.csv:"]


def test_a_row_of_totals_above_a_note_is_dropped_and_no_other_row():
    clean = "town,w,label\n" + "".join(f"{'pq'[row % 2]}town,{row % 7},{row % 5}\n" for row in range(30))
    endings = {"clean": "", "noted": "Total,85,60\n\nSource: a survey,,\n", "averaged": "Total,85,60\nMean,2.8,2\n"}
    for name, ending in endings.items():
        Path(f"{name}.csv").write_text(clean + ending)
    read = {"labels": "numbers", "missing": "drop", "standardise_labels": True}
    assert "line 32: got the sums" in Table("noted.csv", **read).load().description.doubts[0]
    assert Table("noted.csv", totals="drop", **read).load().sha256 == Table("clean.csv", **read).load().sha256
    with pytest.raises(ValueError, match="totals: got 'drop'"):
        Table("averaged.csv", totals="drop", **read).load()


def test_genotypes_are_not_merged_unasked():
    data = Table(write(label=["AA", "Aa", "aa"])).load()
    assert data.description.classes == ("AA", "Aa", "aa")
    assert "letter_case=keep" in data.description.doubts[0]
