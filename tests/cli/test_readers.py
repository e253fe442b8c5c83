"""All readers of a folder of many runs count the same runs, and say which they leave out."""

import json
import pickle
from pathlib import Path

import pytest

import dsgd
from dsgd.cli.results import report
from dsgd.errors import UserError
from dsgd.storage.locks import locked
from dsgd.storage.run_index import Entry, Request
from tests.helpers.sweeps import summary_of

LOSS, OUT = "test_loss_mean_model", Path("sweep")


@pytest.fixture
def said(dsgd_command, recwarn):
    """Run a command that must succeed, and return all that it prints or warns."""

    def run(*words):
        recwarn.clear()
        status, out, err = dsgd_command(*map(str, words))
        assert status == 0, err
        return " ".join([*(out + err).split(), *(str(one.message) for one in recwarn)])

    return run


def entry(key, loss=1.0, state="finished", **settings):
    """Write the folder of a run in this state, without training."""
    config = {"steps": 4, **key, **settings}
    name = "-".join(map(str, [*config.values(), loss]))
    rows = [{"step": 0, LOSS: 9.0}, {"step": 2, LOSS: loss}, {"step": config["steps"], LOSS: loss}]
    summary = {
        "stopped early": {"status": "ok", "stopped_early": "patience", "steps": 2},
        "diverged": {"status": "failed", "diverged_after": 3},
        "interrupted": {"status": "interrupted", "steps": 2},
    }.get(state, {"status": "ok", "metrics": rows[-1]})
    if state != "not started":
        (path := OUT / "runs" / name).mkdir(parents=True)
        (path / "config.yaml").write_text(json.dumps(config))
        (path / "summary.json").write_text(json.dumps(summary))
        kept = rows if state == "finished" else rows[:2]
        (path / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in kept))
    return Entry(name, name, key, name, config)


def seeds(*states, order=1, **settings):
    entries = [entry({"seed": seed}, float(seed + order), state, **settings) for seed, state in enumerate(states)]
    (request := Request(entries, order=order, trains=[one.name for one in entries])).write(OUT)
    return request


def test_all_readers_agree_and_say_what_they_leave_out(said):
    request = seeds("finished", "stopped early", "diverged", "damaged", "interrupted", "not started")
    with pytest.warns(UserWarning, match=r"3 of 6 runs: 1 damaged .*metrics.jsonl.* 2 waiting"):
        found = dsgd.load_runs(OUT)
    assert found.final_or(None, LOSS).mean == summary_of(OUT)["table"][0]["metrics"][LOSS]["mean"] == 1.5
    assert (found.final("diverged").available, found.final_or(3, LOSS).mean) == ([1], 2)
    for command in ("table", "show", "compare", "runs"):
        text = said(command, OUT)
        assert all(word in text for word in ("damaged", "waiting", "stopped early")), text
    damaged = OUT / "runs" / request.entries[3].name
    assert "metrics.jsonl" in said("show", damaged)
    with pytest.raises(UserError, match=r"metrics\.jsonl"):
        dsgd.load_runs(damaged)


@pytest.mark.slow
def test_a_plot_shows_unfinished_runs_but_not_as_final_values(said):
    seeds("finished", "stopped early", "interrupted")
    text = said("plot", OUT, "--out", "a.svg")
    assert "1 of 3 runs are unfinished" in text
    assert "differ in length" in text
    assert "left out 1 of 3" in said("plot", OUT, "--x", "seed", "--out", "a.svg")


def test_replaced_runs_answer_only_what_the_others_cannot(said):
    for order, steps in enumerate([4, 4, 8], start=1):
        seeds("finished", "finished", order=order, steps=steps)
    found = pickle.loads(pickle.dumps(dsgd.load_runs(OUT)))
    assert [found.final(LOSS, **some).mean for some in ({}, {"steps": 4}, {"steps": 8})] == [3.5, 2.5, 3.5]
    assert found.select(seed=0).final(LOSS, steps=4).mean == 2
    assert len(found.tabulate(rows="steps").rows) == len(found.groups("steps")) == 2
    assert len(dsgd.load_runs(OUT, replaced=True)) == 6
    assert "left out" not in said("table", OUT) + said("show", OUT)
    assert "left out" not in said("table", OUT, "--replaced")
    assert said("runs", OUT).count("replaced") == 4


def test_the_summary_joins_the_seeds_of_two_commands(said):
    Request([entry({"n": n, "seed": 0}) for n in (2, 4)], command="dsgd run", order=1).write(OUT)
    Request([entry({"n": n}, seed=1) for n in (2, 4)], {"seed": 1}, "dsgd run", order=2).write(OUT)
    assert [(row["values"], row["ok"]) for row in summary_of(OUT)["table"]] == [({"n": 2}, 2), ({"n": 4}, 2)]


def test_unsupported_combinations_are_marked_in_their_cells(said):
    runs = [entry({"kind": kind, "n": n}) for kind, n in (("a", 2), ("a", 4), ("b", 2))]
    Request([*runs, Entry("", "b 4", {"kind": "b", "n": 4}, excluded="too many")], order=1).write(OUT)
    table = said("table", OUT, "--rows", "kind", "--columns", "n")
    assert "unsupported Each number" in table
    assert "Not supported: kind=b n=4" in table
    assert "b 4 unsupported" in said("show", OUT)


def test_a_grid_skips_refused_combinations_unless_all_are():
    refused, run = dsgd.grid(dsgd.Run, skip_unsupported=True, algorithm=["choco"], links=["lossy", "reliable"]).values()
    assert (isinstance(refused, UserError), isinstance(run, dsgd.Run)) == (True, True)
    with pytest.raises(UserError):
        dsgd.grid(dsgd.Run, skip_unsupported=True, n=[0])


def test_the_page_of_a_sweep_is_updated_until_it_ends(said, monkeypatch):
    lock, pages = locked(seeds("not started").place_in(OUT)), []

    def finish(folder):
        pages.append((folder / "report.html").read_text("utf-8"))
        entry({"seed": 0})
        lock.__exit__(None, None, None)

    lock.__enter__()
    monkeypatch.setattr(report, "_sleep_while_running", finish)
    said("report", OUT, "--watch")
    pages.append((OUT / "report.html").read_text("utf-8"))
    found = [[text in page for text in ("1 waiting", '"refresh"', "1 finished")] for page in pages]
    assert found == [[True, True, False], [False, False, True]]
