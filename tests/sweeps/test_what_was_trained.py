"""A folder says what it trained: the project's commit, the setup of a sweep, and the versions of edited code."""

import html
import re
import subprocess
from pathlib import Path

import pytest
from torch import nn

import dsgd
from dsgd.cli.results.report import Outputs, reported
from dsgd.cli.results.runs import show_folder
from dsgd.reports.code_labels import version_labels
from dsgd.storage import host
from dsgd.storage.run_folder import read_environment, to_json

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::UserWarning")]
TINY = {"n": 2, "batch_size": 4, "steps": 2}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def git(*words):
    return subprocess.check_output(["git", "-c", "user.name=a", "-c", "user.email=a@b", *words], text=True).strip()


def commit_all():
    git("add", "--all")
    git("commit", "-qm", "x")
    return git("rev-parse", "HEAD")


@pytest.fixture
def head():
    git("init", "-q")
    Path("net.py").write_text("width = 1")
    Path(".gitignore").write_text("ignored.py")
    return commit_all()


def page_of(folder):
    reported(Path(folder), Outputs(None), watch=False)
    return Path(folder, "report.html").read_text("utf-8").replace("<wbr>", "")


def setup_of(folder):
    first_table = page_of(folder).partition("<tbody>")[2].partition("</tbody>")[0]
    cells = [html.unescape(re.sub("<.*?>", "", cell)) for cell in re.findall("<td.*?>(.*?)</td>", first_table)]
    return [*zip(cells[::3], cells[1::3], cells[2::3], strict=True)]


def small(width):
    class Small(nn.Sequential):
        def __init__(self):
            super().__init__(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, 10))

    return Small


@pytest.mark.parametrize(
    ("files", "is_edited"),
    [
        (["net.py"], True),
        (["new folder/block.py"], True),
        (["trial.ipynb"], True),
        (["notes.txt", "ignored.py"], False),
        (["runs/one/events.jsonl", "runs/one/inputs/a.py"], False),
        (["env/pyvenv.cfg", "env/lib/torch.py"], False),
    ],
)
def test_tracked_files_and_new_code_count_as_edits(head, files, is_edited):
    for file in map(Path, files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("width = 2")
    Path("below").mkdir()
    assert host.commit_of() == host.commit_of(Path("below")) == head + "-dirty" * is_edited


def test_each_call_records_the_commit_of_its_time(head, capsys):
    dsgd.train(**TINY, out="runs/one")
    Path("net.py").write_text("width = 2")
    dsgd.train(**TINY, out="runs/two")
    assert [read_environment(f"runs/{name}")["project"] for name in ("one", "two")] == [head, f"{head}-dirty"]
    show_folder(Path("runs/two"), as_json=False)
    assert f"project commit: {head} with uncommitted edits" in capsys.readouterr().out
    assert f"{head} with uncommitted edits" in page_of("runs/two")


def test_a_sweep_asks_git_once_and_its_committed_folder_is_no_edit(head, monkeypatch, capsys):
    dsgd.sweep(**TINY, seed=[0], out="out")
    second = commit_all()
    dsgd.sweep(**TINY, seed=[0], out="out")  # rewrites its tracked request
    assert git("status", "--porcelain", "--untracked-files=no")
    commands, answered = [], host._answered
    monkeypatch.setattr(host, "_answered", lambda command: commands.append(command) or answered(command))
    dsgd.sweep(**TINY, gradient=["plain", "sam"], seed=[0, 1], out="out")
    assert sum("status" in command for command in commands) == 1
    show_folder(Path("out"), as_json=False)
    assert f"project commit: {head}; {second}\n" in capsys.readouterr().out
    assert setup_of("out")[-1][:2] == ("project commit", f"{head}; {second}")


def test_the_commit_of_dsgd_is_not_shown_as_the_project_s(capsys):
    dsgd.train(**TINY, out="old")
    environment = read_environment("old") | {"git": "abc123"}
    del environment["project"]
    Path("old/env.json").write_text(to_json(environment))
    show_folder(Path("old"), as_json=False)
    assert "project commit" not in capsys.readouterr().out
    facts = re.findall(r"<dt>(\w+ commit)</dt><dd><code>(.*?)<", page_of("old"))
    assert facts == [("project commit", "not recorded"), ("dsgd commit", "abc123")]


def test_a_sweep_s_report_opens_with_the_setup_and_the_differences():
    run = dsgd.Run(**TINY, model=small(2))
    methods = {"plain": run, "sam": run.with_settings(gradient="sam"), "clipped": run.with_settings(clip_norm=2.0)}
    dsgd.sweep(methods, topology=["ring", "star"], out="out")
    rows = [(name, value.split()[0], runs) for name, value, runs in setup_of("out")]
    assert rows[:5] == [
        ("model", "Small", "all"),
        ("data", "digits", "all"),
        ("graph", "graph=ring", "topology = ring"),
        ("graph", "graph=star", "topology = star"),
        ("optimizer", "sgd", "all"),
    ]
    assert {("gradient", "plain", "run = plain, clipped"), ("gradient", "sam", "run = sam")} <= {*rows}
    assert ("clip_norm", "2", "run = clipped") in rows


def test_a_table_of_the_second_day_is_true():
    def sweep(width, gradients, seeds, steps=2):
        run = dsgd.Run(**TINY | {"steps": steps}, model=small(width))
        dsgd.sweep({name: run.with_settings(gradient=name) for name in gradients}, seed=range(seeds), out="out")

    sweep(2, ["plain", "sam"], 3)
    sweep(3, ["sam"], 2)
    sweep(3, ["sam"], 1, steps=4)
    results = dsgd.load_runs("out")
    table = results.tabulate("bytes_sent", rows="run", maximize="bytes_sent")  # which grow with width and length
    assert {tuple(row[:3]): cells[-1].best for row, cells in zip(table.rows, table.entries, strict=True)} == {
        ("plain", "2", "Small (earlier)"): False,
        ("sam", "2", "Small (earlier)"): False,
        ("sam", "2", "Small (current)"): True,
        ("sam", "4", "Small (current)"): False,
    }
    assert "among runs of equal length" in str(table)
    assert len(results.final("bytes_sent", model="Small (current)", steps=2).values) == 1
    assert [runs for name, _, runs in setup_of("out") if name == "model"] == [
        "model = Small (earlier)",
        "model = Small (current)",
    ]


def test_the_note_on_seeds_allows_for_cells_with_fewer():
    dsgd.sweep(**TINY, gradient=["plain"], seed=range(3), out="out")
    dsgd.sweep(**TINY, gradient=["sam"], seed=range(2), out="out")
    text = str(dsgd.load_runs("out").tabulate(rows="gradient"))
    assert "(2 runs)" in text
    assert "Means over 3 seeds unless a cell gives another number;" in text


def test_namesakes_of_one_call_or_of_two_folders_are_no_versions():
    dsgd.sweep(**TINY, model=[small(2), small(3)], out="both")
    dsgd.sweep(**TINY, model=small(4), seed=[0], out="other")
    for folders in (["both"], ["both", "other"]):
        assert not re.search("current|earlier", str(dsgd.load_runs(*folders).tabulate()))


@pytest.mark.parametrize(
    ("requests", "labels"),
    [
        (["a", "b"], {"a": "earlier", "b": "current"}),
        (["a", "b", "a"], {"b": "earlier", "a": "current"}),
        (["c", "b", "a", ""], {"c": "earlier 1", "b": "earlier 2", "a": "current"}),
        (["ab", "a"], {}),
        (["a", "ab"], {}),
        (["ab", "ac"], {"b": "earlier", "a": "current 1", "c": "current 2"}),
    ],
)
def test_the_latest_request_has_the_current_version(requests, labels):
    configs = [[{"loss": {"name": "mine", "sha256": digest}} for digest in request] for request in requests]
    assert version_labels(configs) == labels
