"""A job opens no file of the other jobs' runs, and its caches change no result."""

import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from dsgd.cli.results.sweep_tables import csv_of_runs, csv_of_table
from dsgd.sweeps.results import run_store
from tests.helpers.sweeps import WORDS, current, resumed_at, states, summary_of

pytestmark = pytest.mark.slow


@pytest.fixture
def job(dsgd_command):
    def run(*words):
        status, _, err = dsgd_command("run", *WORDS, "steps=2", *words, "--sweep", "--out", "out")
        assert status == 0, err
        return err

    return run


def assert_current_files():
    summary = summary_of(Path("out"))
    assert Path("out/runs.csv").read_text() == csv_of_runs(summary["runs"])
    assert Path("out/table.csv").read_text() == csv_of_table(summary["table"])


def test_a_job_reads_no_other_log_and_without_csv_files_no_other_request(job, dsgd_command):
    for seed in range(3):
        job(f"seed={seed}")
    with patch.object(run_store, "read_history", wraps=run_store.read_history) as read:
        job("seed=3")
    assert {call.args[0] for call in read.call_args_list} == {current("out")[-1].path}
    assert_current_files()

    with patch.object(run_store, "read_request", wraps=run_store.read_request) as read:
        job("seed=3", "lr=0.25", "--no-csv")
    assert (read.call_count, [*Path("out").glob("*.csv")]) == (0, [])
    assert [run.request.order for run in current("out")] == [1, 2, 3, 4, 5]
    assert dsgd_command("resume", "out")[0] == 0
    assert_current_files()


def test_the_csv_files_follow_changes_of_other_runs(job):
    for seed in range(3):
        job(f"seed={seed}")
    first, second, _ = (run.path for run in current("out"))
    shutil.rmtree(first)
    (second / "metrics.jsonl").write_text("")
    job("seed=3")
    assert_current_files()
    cache = Path("out/run_index/.rows.json")
    cache.write_text(cache.read_text().replace('"steps": 2', '"steps": 3'))
    job("seed=4")
    assert_current_files()


@pytest.mark.parametrize("catalog", [None, "", '["a", "b"]\n7\n["cut'])
def test_a_job_extends_and_replaces_runs_with_any_catalog(job, catalog):
    for seed in range(2):
        job(f"seed={seed}")
    if catalog is not None:
        Path("out/run_index/.catalog.jsonl").write_text(catalog)
    assert "replace 1 earlier run" in job("seed=0", "steps=4", "--no-csv")
    assert (states("out"), resumed_at("out")) == (["replaced", "finished", "finished"], [[], [2]])
