"""One rule finds the models that failed to train, and the answer names them."""

from dataclasses import replace

import numpy as np
import pytest

from dsgd.data_arrays.examples import Examples
from dsgd.sam_equivalence.answer import answer_of
from dsgd.sam_equivalence.failures import chance_limit, failed_models
from tests.helpers.planted_arms import arm, history

AT_CHANCE = 0.1, 2.3, 2.3


@pytest.mark.parametrize(
    ("losses", "failed"),
    [
        ((0.2, 0.3, 1.95, None), "cd"),
        ((0.2, 1.7, 1.9, 0.1), "c"),
        ((1.6, 1.85, 1.95, 2.0), "cd"),
        ((1.9, 2.0, 2.1, 2.3), "d"),
        ((2.0, 1.99, 2.5, 1.0), "abc"),
    ],
)
def test_a_model_fails_by_its_progress_beside_the_best_at_the_same_rate(losses, failed):
    assert failed_models(2.0, dict(zip("abcd", losses, strict=True)), "abc") == [*failed]


def test_a_collapsed_twin_is_named_and_its_sharpness_is_in_no_mean():
    found = arm([history(seed, twin=0.001, sam=AT_CHANCE) if seed == 2 else history(seed) for seed in range(5)])
    assert (found.failed, found.conclusion) == ({"rotated": (2,)}, "matches")
    assert "The SAM twin failed to train in seed 2." in answer_of([found])
    for value in (found.values["compared_sharpness_rotated"], found.course["sharpness_rotated"][20]):
        assert (value.n, value.estimate) == (4, pytest.approx(1, abs=0.01))
    assert found.values["test_accuracy_rotated"].estimate == pytest.approx(0.66)


def test_a_twin_that_mostly_fails_does_not_match():
    found = arm([history(seed, sam=AT_CHANCE if seed < 3 else None) for seed in range(5)])
    assert found.conclusion == "failed"
    assert "does not match D-SGD, since one of them failed in most seeds" in answer_of([found])


def test_a_collapsed_dsgd_is_not_called_flatter():
    found = arm([history(seed, gain=-0.7, sharp=0.01, trained=(2.3, 0.3)) for seed in range(5)])
    assert (found.flatness, found.generalisation) == ("unknown", "D-SGD failed")
    assert found.conclusion == "failed"


@pytest.mark.parametrize(
    ("lost", "flatness", "said"), [(2, "flatter", "in 3 of 5 seeds)"), (3, "unknown", "not be judged")]
)
@pytest.mark.parametrize("trained", [(2.3, 0.3), (0.3, 2.3)])
def test_a_verdict_needs_most_seeds(trained, lost, flatness, said):
    found = arm([history(seed, trained=trained) if seed < lost else history(seed) for seed in range(5)])
    assert (found.flatness, found.conclusion == "matches") == (flatness, False)
    assert said in answer_of([found])


def test_untrained_models_keep_their_numbers_and_get_no_verdict():
    found = arm([history(seed, trained=(2.3, 2.3)) for seed in range(5)])
    assert (found.values["compared_ratio_dsgd"].n, found.flatness, found.conclusion) == (5, "unknown", "unclear")


def barely_trained(seed, train_accuracy):
    """All losses fall by 1.4 %, and all test accuracies stay at 9.7 %."""
    rows = history(seed, accuracy=0.097, trained=(2.268, 2.268))
    columns = "train_accuracy_mean_model", "centralized_train_accuracy", "rotated_train_accuracy"
    rows[-1] |= dict.fromkeys(columns, train_accuracy)
    return rows


def test_models_at_chance_have_failed_and_need_training_instead_of_seeds():
    found = arm([history(0, gain=0.05), history(1, gain=-0.03), barely_trained(2, 0.107)], chance=0.12)
    assert (found.failed["dsgd"], found.values["compared_sharpness_dsgd"].n, found.seeds_needed) == ((2,), 2, {})
    answer = answer_of([found])
    assert "All models failed to train in seed 2." in answer
    assert answer.endswith("Train longer or at another learning rate before you add seeds.")


def test_a_model_that_fits_only_its_training_set_is_not_at_chance():
    assert arm([history(0), barely_trained(1, 0.3)], chance=0.12).failed == {}


@pytest.mark.parametrize(
    ("labels", "limit"),
    [
        (np.arange(900) % 10, 0.12),
        (np.arange(100) % 2, 0.6),
        (np.arange(100) // 95, None),
        (np.arange(100).reshape(50, 2), None),
        (np.ones((100, 1), np.float32), None),
    ],
)
def test_chance_is_the_commonest_class_unless_that_dominates(labels, limit):
    assert chance_limit(Examples(np.zeros((len(labels), 1), np.float32), labels)) == pytest.approx(limit)


def test_a_diverged_twin_is_named():
    found = replace(arm([history(0), history(1)], ["seed 2: not finite"]), diverged_twins=("rotated",))
    assert "The SAM twin diverged in 1 of 3 seeds." in answer_of([found])
    assert arm([history(0), history(1)], ["not finite"] * 3, diverged_twins=("rotated",)).conclusion == "failed"


@pytest.mark.parametrize(
    ("accuracies", "said"),
    [
        ((0.75, 0.74, 0.76), "is lower than D-SGD's (-5.0 ± 2.5 points)"),
        ((0.85, 0.84, 0.86), "is higher than D-SGD's (+5.0 ± 2.5 points)"),
        ((0.74, 0.72, 0.64), "is lower than D-SGD's in every seed (-10.0 points)"),
        ((0.795, 0.794, 0.796), ""),
        ((0.7, 0.81, 0.75), ""),
    ],
)
def test_the_answer_says_when_the_twins_accuracy_differs(accuracies, said):
    answer = answer_of([arm([history(seed, sam=(own, 0.5, 0.3)) for seed, own in enumerate(accuracies)])])
    assert (f"The SAM twin's test accuracy {said}" in answer) == bool(said)
