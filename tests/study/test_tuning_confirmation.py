"""Tuning warns when it skips the best learning rate, and can confirm that rate on more seeds."""

import pytest

import dsgd
from dsgd.data import Digits, Dirichlet
from dsgd.errors import KnobError
from dsgd.study import Results

ACCURACY = "test_accuracy_mean_model"
SCORES = {0.1: 0.5, 0.2: 0.6, 0.4: 0.7, 0.8: None}  # None: the run diverges


def make(lr, seed, algorithm="gradient_tracking"):
    task = dsgd.Task(Digits(), Dirichlet(0.1))
    return dsgd.Run(task, algorithm=algorithm, n=8, local_steps=4, steps=40, batch_size=8, lr=lr, seed=seed)


@pytest.mark.parametrize(
    ("changed", "confirm", "rate", "runs", "warning"),
    [
        ({}, False, 0.2, 4, "0.4 scores better, but a neighbouring learning rate failed"),
        ({}, True, 0.4, 8, None),
        ({(0.4, 11): None, (0.2, 10): 0.2, (0.2, 11): 0.2}, True, 0.2, 8, "did not confirm"),
        ({(0.4, 10): 0.99, (0.4, 11): 0.3}, True, 0.2, 8, "did not confirm"),  # a collapse, with the higher mean
        ({(0.4, 10): 0.59, (0.4, 11): 0.59}, True, 0.2, 8, "did not confirm"),  # ahead only with the tuning seed
        ({(0.8, 0): 0.6}, True, 0.4, 4, None),
        ({(0.4, 0): 0.6}, True, 0.2, 4, None),
    ],
)
def test_a_skipped_rate_is_named_and_taken_only_if_confirmed(
    monkeypatch, recwarn, changed, confirm, rate, runs, warning
):
    trained = []

    def history(run):
        trained.append(run)
        score = changed.get((run.learning_rate.lr, run.seed), SCORES[run.learning_rate.lr])
        return [{"step": 0, ACCURACY: 0.1}, {"step": 40} | ({ACCURACY: score} if score else {"diverged": 1.0})]

    monkeypatch.setattr(
        "dsgd.sweeps.tuning_job.train_runs",
        lambda named, **_: Results({key: history(run) for key, run in named.items()}),
    )
    tuned = dsgd.tune(make, lr=[*SCORES], validation=300, seed=[0], confirm_on={"seed": [10, 11]} if confirm else None)
    assert ([*tuned.values()], len(trained)) == ([make(rate, 0)], runs)
    said = [str(one.message) for one in recwarn if str(one.message).startswith("lr: ")]
    assert len(said) == bool(warning)
    assert all(warning in text for text in said)
    assert ("with confirm_on" in str(tuned)) == (runs == 8)


@pytest.mark.parametrize("given", [[1], 3, {"seeds": [1]}, {"seed": [0, 1]}])
def test_a_confirmation_needs_new_values_of_a_setting(given):
    with pytest.raises(KnobError, match=r"^confirm_on: "):
        dsgd.tune(make, lr=[0.1, 0.2], validation=300, seed=[0], confirm_on=given)


@pytest.mark.slow
def test_confirmation_gives_gradient_tracking_its_best_rate(tmp_path):
    asked = {"lr": [0.2, 0.4, 0.8], "validation": 300, "tune_on": {"seed": [0]}, "seed": [1], "out": tmp_path}
    with pytest.warns(UserWarning, match=r"0\.4 scores better"):
        assert dsgd.tune(make, **asked).rate() == 0.2
    assert dsgd.tune(make, **asked, confirm_on={"seed": [10, 11, 12]}).rate() == 0.4
