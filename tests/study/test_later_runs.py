"""A study can ask for further runs that depend on the results of the first."""

import pytest

from dsgd.study.runner import StudyError
from tests.helpers.fake_study import FakeRun, Trainer, a_study


def a_study_in_two_stages():
    """Its later runs are those of the seed whose value was the largest."""

    def runs_after(settings, histories):
        best = max(histories, key=lambda label: histories[label][-1]["value"])
        seed = int(best.split()[-1])
        return {f"star, seed {100 * seed + k}": FakeRun("star", 100 * seed + k) for k in range(settings.seeds)}

    study = a_study()
    study.runs_after = runs_after
    return study


def test_later_runs_depend_on_what_the_first_found_and_are_reported_with_them(run_study, tmp_path):
    train = Trainer()
    summary = run_study(a_study_in_two_stages(), train)
    assert [(run.graph, run.seed) for run in train.trained] == [("ring", s) for s in range(3)] + [
        ("star", s) for s in (100, 101, 102)
    ]
    assert (summary["runs"], summary["trained"]) == (6, 6)
    assert summary["claims"][0]["n"] == 6
    assert run_study(a_study_in_two_stages(), Trainer())["trained"] == 0


def test_more_runs_are_asked_for_until_there_are_none_and_then_the_later_ones(run_study):
    study, train = a_study_in_two_stages(), Trainer()
    study.more_runs = lambda settings, found: {f"grid, seed {k}": FakeRun("grid", k) for k in [len(found)] if k < 5}
    run_study(study, train)
    assert [run.graph for run in train.trained] == ["ring"] * 3 + ["grid"] * 2 + ["star"] * 3


@pytest.mark.slow
def test_later_runs_alone_are_tried_again_where_one_failed(run_study):
    with pytest.raises(StudyError, match="run 'star, seed 101': RuntimeError: no"):
        run_study(a_study_in_two_stages(), Trainer({101: RuntimeError("no")}))
    again = Trainer()
    summary = run_study(a_study_in_two_stages(), again)
    assert ([run.seed for run in again.trained], summary["trained"]) == ([101], 1)


def test_later_runs_that_cannot_be_told_are_the_studys_mistake(run_study):
    study = a_study_in_two_stages()
    study.runs_after = lambda settings, histories: histories["no such run"]
    with pytest.raises(StudyError, match="the further runs of fake cannot be made"):
        run_study(study)


def test_later_runs_cannot_take_the_labels_of_the_first(run_study):
    study = a_study_in_two_stages()
    study.runs_after = lambda settings, histories: study.runs(settings)
    with pytest.raises(StudyError, match="is the label of two runs; give each its own"):
        run_study(study)
