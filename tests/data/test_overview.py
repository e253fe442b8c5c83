import json
from dataclasses import replace

import numpy as np
import pytest

import dsgd
from dsgd.data import DataSet, Examples, HeldOut, InputNoise, LabelNoise, LongTail, NoData, Own, Regression, from_torch
from dsgd.data.overview import overview
from dsgd.data_arrays.conversion.assembly import assembled
from dsgd.data_arrays.described import Column, Description
from dsgd.reports.run import RunReport, render
from dsgd.storage.run_record import read_record
from tests.helpers.commands import SMALL


def named():
    rows = Examples(np.ones((8, 3), np.float32), np.array([0, 1, 1, 1] * 2))
    columns = [Column("age"), Column("sex", 2)]
    return assembled(rows, rows, "classes", names={"no": 0, "yes": 1}, columns=columns, notes=["2 cells filled"])


def test_the_line_has_rows_inputs_classes_and_both_shares():
    assert overview(named(), [range(3), range(5)]) == (
        "8 training and 8 test rows; inputs: 1 number (age) and 1 category (sex: 2 values); 2 classes (no, yes) of 25% "
        "to 75% each; 3 to 5 rows a replica; 2 cells filled"
    )


def test_a_description_is_in_no_hash_and_survives_wrappers():
    data = named()
    assert data.sha256 == assembled(data.train, data.test, "classes").sha256
    source = Regression(HeldOut(LabelNoise(InputNoise(LongTail(Own("named", data.sha256, data), 2, 1.0)), 0.0), 1))
    assert source.load().description == data.description


def test_a_class_without_rows_has_no_share_and_labels_may_be_any_numbers():
    rows = Examples(np.ones((4, 1), np.float32), np.array([-1.0, 1, 1, 1]))
    assert overview(DataSet(rows, rows, 3, "")).endswith("3 classes of 0% to 75% each")


def test_many_columns_and_classes_keep_it_short_and_on_one_line():
    rows = Examples(np.zeros((1000, 0), np.float32), np.arange(1000))
    columns = (*(Column(f"gene {k}") for k in range(20_000)), Column("a\nb" + "c" * 999, 7))
    line = overview(DataSet(rows, rows, 1000, "", description=Description(columns, tuple(map(str, range(1000))))))
    assert "20,000 numbers (gene 0, gene 1, gene 2, gene 3, ..., gene 19999)" in line
    assert line.endswith("1,000 classes (0, 1, 2, 3, ..., 999) of 0.1% each")
    assert len(line) < 220
    assert "\n" not in line


@pytest.mark.parametrize(
    ("example", "said"),
    [
        ((np.ones((3, 4, 4)), 0.5), "3 x 4 x 4 numbers; 1 number to predict"),
        ((1.0, [0.25, 0.75]), "1 number; probabilities of 2 classes"),
        (([0, 1, 2], [1, 2, 3]), "3 tokens; 4 classes at 3 positions"),
        ({"ids": [4, 5], "age": 0.5, "label": 0}, "ids (2 whole numbers), age (1 number); 1 class of 100% each"),
    ],
)
def test_kinds_of_inputs_and_labels(example, said):
    assert overview(from_torch([example] * 2, [example]).load()) == f"2 training and 1 test row; inputs: {said}"
    assert overview(NoData().load()) == "none"


@pytest.mark.slow
def test_run_dry_run_summary_and_report_say_the_same(dsgd_command, tmp_path):
    words = *SMALL, "task.partition=shards"
    _, out, err = dsgd_command("run", *words, "--out", "here", "--json")
    line = json.loads(out)["data"]
    assert line.startswith("128 training and 360 test rows; inputs: 1 x 8 x 8 numbers; 10 classes of ")
    assert line.endswith("; 32 rows a replica")
    assert err.count(line) == 1
    assert dsgd_command("run", *words, "steps=1", "--dry-run")[2].count(line) == 1
    assert line in dsgd_command("show", "here")[1]
    assert dsgd.load(tmp_path / "here").data == line
    record = read_record(tmp_path / "here")
    assert f"Data: {line}" in render(RunReport(record, ""))
    assert "Data: &lt;b&gt;" in render(RunReport(replace(record, summary={"data": "<b>"}), ""))
    assert "Data:" not in render(RunReport(replace(record, summary={}), ""))


def test_a_program_that_shows_progress_says_it(small, capsys):
    result = dsgd.train(small(steps=1), progress=True)
    assert result.data.startswith("64 training and 360 test rows; ")
    assert capsys.readouterr().err.startswith(f"data: {result.data}\n")
    assert result.data in str(result)
    assert result.data in result._repr_html_()


@pytest.mark.slow
def test_a_sweep_says_it_once_for_each_data_set(dsgd_command):
    _, _, err = dsgd_command("run", *SMALL, "task.train_size=32,64", "seed=0,1", "steps=1")
    assert [line[:17] for line in err.splitlines() if "test rows" in line] == ["data: 32 training", "data: 64 training"]
