"""A result has committed its runs, which give its verdicts and name commits of this repository."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from dsgd.errors import InputError
from dsgd.study import Results, find_study, judge, portable

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "experiments" / "results"
# These results have no runs, as their pages say. The set only shrinks.
WITHOUT_RUNS = {"batch_size_scaling", "calibration", "class_imbalance", "consensus_distance", "drift_stream"}
WITHOUT_RUNS |= {"edge_of_stability", "equivalence", "global_merging", "gradient_smoothing", "momentum_and_adam"}
WITHOUT_RUNS |= {"regularization_tradeoff", "sam_shootout", "sharpness_and_generalization", "skewed_data"}
WITHOUT_RUNS |= {"stable_sam", "topology_comparison", "trust_region", "uncertainty"}
ALL = {path.parent.relative_to(RESULTS).as_posix() for path in RESULTS.rglob("summary.json")}


def git(*words):
    return subprocess.run(["git", "-C", ROOT, *words], capture_output=True, text=True, check=False)


def summary_of(name):
    return json.loads((RESULTS / name / "summary.json").read_text("utf-8"))


def test_only_the_known_results_lack_their_runs():
    assert {name for name in ALL if not (RESULTS / name / portable.FILE).is_file()} == WITHOUT_RUNS


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(ALL - WITHOUT_RUNS))
def test_a_result_and_its_runs_name_commits_that_this_repository_holds(name):
    if not (ROOT / ".git").exists() or git("rev-parse", "--is-shallow-repository").stdout.strip() != "false":
        pytest.skip("needs the repository's history")
    lines = (RESULTS / name / portable.FILE).read_text("utf-8").splitlines()
    for commit in {summary_of(name)["git"], *(json.loads(line)["env"]["git"] for line in lines)}:
        assert git("merge-base", "--is-ancestor", str(commit), "HEAD").returncode == 0, commit


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(name for name in ALL if name.startswith(("flatness", "baseline", "headline"))))
def test_the_committed_runs_give_the_committed_verdicts(name, monkeypatch):
    summary, histories = summary_of(name), portable.histories_in(RESULTS / name / portable.FILE)
    study = find_study(summary["study"])
    monkeypatch.setattr(study, "_figure", lambda cells: None, raising=False)
    settings = replace(study.presets[summary["preset"]], seeds=summary["seeds"])
    report = study.report(settings, Results({key: histories[str(key)] for key in study.runs(settings)}))
    found = {
        (row := one.row())["name"]: (row["verdict"], pytest.approx(row["estimate"])) for one in judge(report.claims)
    }
    assert {row["name"]: (row["verdict"], row["estimate"]) for row in summary["claims"]} == found
    assert report.answer == summary["answer"]


@pytest.mark.parametrize("second", ['{"summary": {"label": "a"}, "rows": []}', '{"rows": []}'])
def test_a_file_of_runs_with_a_label_twice_or_none_is_refused(second, tmp_path):
    (file := tmp_path / portable.FILE).write_text(f'{{"summary": {{"label": "a"}}, "rows": []}}\n{second}\n')
    with pytest.raises(InputError, match="line 2"):
        portable.histories_in(file)
