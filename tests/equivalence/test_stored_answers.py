"""An equivalence whose runs lack today's metrics keeps its answer and its report."""

import json
import shutil
from pathlib import Path

import pytest

import dsgd
from dsgd.errors import ConfigError

pytestmark = pytest.mark.slow

RELEASED = Path(__file__).parents[1] / "released"
FINISHED = [f"0.{minor}.0/folders/equivalence" for minor in (3, 4, 5, 6)]
INTERRUPTED = [f"0.{minor}.0/folders/interrupted_equivalence" for minor in (4, 5)]
COMMAND = ["equivalence", "task=digits", "n=3", "steps=2", "--seeds=1", "--points=1", "--examples=8", "--out=stored"]


def contents():
    return {path: path.read_bytes() for path in Path("stored").rglob("*") if path.is_file()}


@pytest.mark.parametrize("folder", FINISHED + INTERRUPTED)
def test_repeating_asks_for_a_new_folder_and_changes_no_file(folder, dsgd_command, small):
    shutil.copytree(RELEASED / folder, "stored")
    before = contents()
    for words in (["resume", "stored"], COMMAND, [*COMMAND, "--dry-run"]):
        status, _, err = dsgd_command(*words)
        assert status == 2, words
        assert "expected a new folder" in err
        assert ("keeps its answer" in err) == (folder in FINISHED)
    with pytest.raises(ConfigError, match=r"^stored: .* expected a new folder"):
        dsgd.equivalence(small(optimizer="adamw"), seeds=1, out="stored")
    assert contents() == before


def test_interrupted_runs_of_plain_sgd_without_gradient_variances_do_not_resume(dsgd_command):
    shutil.copytree(RELEASED / FINISHED[-1], "stored")
    Path("stored/equivalence.json").write_text('{"command": null, "finished": false}', "utf-8")
    status, _, err = dsgd_command("resume", "stored")
    assert (status, "expected a new folder" in err) == (2, True)


@pytest.mark.usefixtures("undrawn")
def test_runs_with_all_metrics_are_continued(dsgd_command):
    shutil.copytree(RELEASED / "0.7.0/folders/batches", "stored")
    runs = sorted(Path("stored/runs").iterdir())
    stored = json.loads(Path("stored/equivalence.json").read_text("utf-8"))
    shutil.rmtree(runs[0])
    status, out, err = dsgd_command("resume", "stored", "--json")
    assert status == 0, err
    assert len([*Path("stored/runs").iterdir()]) == len(runs)
    for arm, then in zip(json.loads(out)["arms"], stored["arms"], strict=True):
        for name in ("share", "regulariser", "compared_ratio_dsgd", "test_loss_dsgd"):
            assert arm["values"][name]["estimate"] == pytest.approx(then["values"][name]["estimate"]), name


@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(
    ("settings", "asked", "said"),
    [
        ({"learning_rate": "cosine"}, {}, "decaying learning rate biases"),
        ({"n": [3, 6]}, {"rate": "scaled"}, "different learning rates at one total batch size"),
        ({}, {"points": 0}, "points=0"),
    ],
)
def test_runs_that_todays_plan_cannot_use_are_kept_with_their_answer(settings, asked, said, dsgd_command):
    shutil.copytree(RELEASED / "0.7.0/folders/batches", "stored")
    before = contents()
    with pytest.raises(ConfigError, match=f"^stored: .*{said}.* keeps its answer"):
        dsgd.equivalence(task="digits", steps=4, **{"n": 3} | settings, batches=[6, 12], **asked, out="stored")
    assert contents() == before


@pytest.mark.parametrize("folder", FINISHED)
def test_the_answer_the_report_and_the_runs_are_still_given(folder, dsgd_command):
    shutil.copytree(RELEASED / folder, "stored")
    before = contents()
    stored = json.loads(Path("stored/equivalence.json").read_text("utf-8"))
    assert stored["answer"] in " ".join(dsgd_command("show", "stored")[1].split())
    status, out, _ = dsgd_command("report", "stored")
    assert (status, "report.html" in out) == (0, True)
    assert len(dsgd.load_runs("stored")) == stored["runs"]
    assert contents() == before


@pytest.mark.usefixtures("undrawn")
def test_runs_without_plain_sgd_need_no_gradient_variance(small, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = small(n=3, steps=2, optimizer="adamw")
    asked = {"seeds": 1, "points": 1, "examples": 8, "lr_factors": [], "baseline": False, "out": "stored"}
    first = dsgd.equivalence(run, **asked)
    assert dsgd.equivalence(run, **asked).answer == first.answer
    assert len([*Path("stored/runs").iterdir()]) == 1
    names = first.arms[3 * run.batch_size].values
    assert {"test_loss_fair_twin", "distance_fair_twin"} <= {*names}
    assert not [name for name in names if name.endswith("_centralized")]
