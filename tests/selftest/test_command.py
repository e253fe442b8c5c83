"""`dsgd doctor --gpu` chooses its checks, and prints a line with a remedy for each. No check runs here."""

import json
import os
import signal
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from dsgd.selftest import checks
from dsgd.selftest.children import ChildFailed, ChildSilent
from dsgd.selftest.findings import Finding, within
from tests.helpers.forks import FORKS

pytestmark = pytest.mark.usefixtures("own_parts")


@pytest.fixture
def findings(monkeypatch):
    """What checks find, by name; the others pass."""
    found, names = {"cards": Finding("ok", "one card", cards=1)}, {id(it): name for name, it in checks.CHECKS.items()}

    def in_child(check, arguments, seconds):
        return found.get(names[id(check)], Finding("ok", f"fine in {seconds:g}")), ""

    monkeypatch.setattr(checks, "_in_child", in_child)
    return found


def statuses(dsgd_command, *options):
    status, out, _ = dsgd_command("doctor", "--json", *options)
    return status, {line["name"]: line["status"] for line in json.loads(out)["checks"]}


def test_one_card_skips_the_checks_of_several_and_a_note_is_no_failure(dsgd_command, findings):
    findings["same-bits"] = Finding("note", "other bits", "take deterministic")
    status, lines = statuses(dsgd_command, "--gpu")
    assert status == 0
    assert {name: said for name, said in lines.items() if said != "ok"} == {
        "same-bits": "note",
        "exchange": "skipped",
        "processes": "skipped",
    }
    assert "ray-actors" not in lines


def test_a_failure_has_its_remedy_on_its_line_and_the_others_still_run(dsgd_command, findings):
    findings["graphs"] = Finding("failed", "off by 1")
    status, out, _ = dsgd_command("doctor", "--only", "graphs", "--only", "bf16", "--patience", "2")
    assert status == 1
    assert [" ".join(line.split()) for line in out.splitlines()[1:4]] == [
        "ok cards one card",
        "FAILED graphs off by 1. Remedy: set DSGD_CUDA_GRAPHS=0",
        "ok bf16 fine in 240",
    ]
    assert out.splitlines()[4].startswith("2 ok, 1 failed")


def test_no_gpu_fails_unless_a_cluster_has_them(dsgd_command, findings):
    findings["cards"] = Finding("failed", "torch sees no GPU", cards=0)
    status, lines = statuses(dsgd_command, "--gpu")
    assert (status, lines["cards"], lines["gossip"]) == (1, "failed", "skipped")
    status, lines = statuses(dsgd_command, "--address", "127.0.0.1:6379")
    assert (status, lines["cards"], lines["ray-runs"]) == (0, "skipped", "ok")


@pytest.mark.parametrize(
    "options",
    [
        ("--only", "gosip"),
        ("--only", "your-model"),
        ("--model", "net"),
        ("--only", "ray-runs"),
        ("--gpu", "--patience", "0"),
        ("--address", "a b"),
    ],
)
def test_a_bad_option_is_named(dsgd_command, findings, options):
    status, out, err = dsgd_command("doctor", *options)
    assert (status, out) == (2, "")
    assert err.startswith(f"{options[-2]}: got ")


@pytest.mark.parametrize(
    ("failure", "remedy"),
    [
        (ChildSilent(120), "on a slow or busy machine add --patience"),
        (ChildFailed("OutOfMemoryError: CUDA out of memory."), "the memory ran out"),
        (ChildFailed("RuntimeError: no driver"), "install NVIDIA's driver"),
    ],
)
def test_the_remedy_fits_the_way_in_which_a_check_failed(monkeypatch, failure, remedy):
    child = MagicMock(**{"answer.side_effect": failure, "printed.return_value": "its log"})
    monkeypatch.setattr(checks, "Child", lambda: nullcontext(child))
    (line,) = checks.examine(["cards"])
    assert (line.status, line.found, line.log) == ("failed", str(failure), "its log")
    assert line.remedy.startswith(remedy)


def test_nan_is_within_no_limit():
    assert within(1, "off by", {"a": 0.0, "b": float("nan")}).status == "failed"


def test_the_last_block_has_versions_verdicts_and_times(dsgd_command, findings):
    findings["graphs"] = Finding("failed", "its process ended with status -6")
    findings["time-fusion"] = Finding("ok", "0.25 of the time", ratio=0.25)
    block, rest = dsgd_command("doctor", "--gpu")[1].split("```text\n")[1].split("```")
    wanted = "Python 3", "one card", "torch 2", "custom-resnet", "failed: graphs: its process", "time-fusion: 0.25"
    assert [words for words in wanted if words not in block] == []
    assert (rest.strip(), "your-model" in block) == ("", False)


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def describe(code):
    run = code.run()
    return Finding("ok", f"{run.model.width} wide, {len(run.task.data.load().train)} examples")


MINE = """
import torch
def net(width=2):
    return torch.nn.Sequential(torch.nn.Linear(3, width), torch.nn.Linear(width, 2))
def load():
    return [[(torch.randn(3), i % 2) for i in range(size)] for size in (40, 8)]
"""


def test_a_model_that_does_not_fit_the_digits_is_no_fault_of_the_gpu(dsgd_command, findings):
    Path("mine.py").write_text(MINE)
    status, out, err = dsgd_command("doctor", "--model=mine.py:net")
    assert (status, out, "without --data" in err) == (2, "", True)


@pytest.mark.slow
def test_the_users_files_reach_their_check_after_another_has_killed_its_process(dsgd_command, monkeypatch):
    table = {"cards": checks.Check(die, "", cards=0), "your-model": checks.Check(describe, "", cards=0, takes="code")}
    monkeypatch.setattr(checks, "CHECKS", table)
    monkeypatch.setattr("dsgd.selftest.children.get_context", lambda method: FORKS)
    Path("mine.py").write_text(MINE)
    status, out, _ = dsgd_command("doctor", "--model=mine.py:net", "--data=mine.py:load", "model.width=5", "--json")
    found = [line["found"] for line in json.loads(out)["checks"]]
    assert (status, found) == (1, ["its process ended with status -9", "5 wide, 40 examples"])
