"""The cost of a target keeps the runs that miss it, and tuning can minimise it."""

import math
from itertools import product
from statistics import median

import pytest
from scipy import stats

import dsgd
from dsgd.errors import InputError, KnobError
from dsgd.study import Results, grid
from dsgd.sweeps.criteria import criterion_of
from dsgd.targets import Cost, Target, median_of, target_of

ACCURACY = "test_accuracy_mean_model"


def history(*accuracies, seconds=1.0, diverged=False):
    rows = [
        {"step": 10 * i, ACCURACY: value, "bytes_sent": 4000 * i, "simulated_seconds": seconds * i}
        for i, value in enumerate(accuracies)
    ]
    return rows + [{"step": 10 * len(rows), "diverged": 1.0}] * diverged


def test_a_run_arrives_at_its_first_measurement_at_or_beyond_the_target():
    target = target_of(ACCURACY, 0.9)
    found = target.arrival(history(0.1, 0.5, 0.89999998, 0.7, 0.95, seconds=2.5))
    assert (found.steps, found.bytes, found.seconds) == (Cost(20), Cost(8000), Cost(5.0))
    assert repr(found) == "Arrival(20 steps, 8,000 bytes, 5 seconds; not yet at step 10)"
    assert target.arrival(history(0.1, 0.8, 0.5)).steps == Cost(20, exact=False)
    assert target.arrival(history(0.1, 0.95, diverged=True)).steps == Cost(math.inf, exact=False)
    assert target.arrival([{"step": 0, ACCURACY: 1.0}]).seconds is None


@pytest.mark.parametrize(
    ("column", "value", "meant"),
    [
        (ACCURACY, "80%", Target(ACCURACY, 1, 0.8)),
        ("test_loss", 0.5, Target("test_loss", -1, 0.5)),
        ("lambda_max", ">= 3", Target("lambda_max", 1, 3)),
        (ACCURACY, "test_loss<=1e-2", Target("test_loss", -1, 0.01)),
        (ACCURACY, "test_loss=2", Target("test_loss", -1, 2)),
    ],
)
def test_a_target_takes_its_direction_from_the_column(column, value, meant):
    assert target_of(column, value) == meant


@pytest.mark.parametrize(
    ("column", "value", "said"),
    [
        (ACCURACY, 80, "from 0 to 1, or one with %"),
        (ACCURACY, "high", "such as 0.8"),
        (ACCURACY, math.nan, "a finite number"),
        ("lambda_max", 3, "'lambda_max >= 3' or"),
    ],
)
def test_a_wrong_target_gets_a_sentence(column, value, said):
    with pytest.raises(KnobError, match=f"target: got .*{said}"):
        target_of(column, value)


def test_the_median_holds_whatever_the_censored_runs_would_have_needed():
    for exact in product([True, False], repeat=4):
        costs = [Cost(value, known) for value, known in zip((1, 2, 4, 8), exact, strict=True)]
        possible = [[cost.value] if cost.exact else [cost.value, 1e9] for cost in costs]
        medians = {median(values) for values in product(*possible)}
        assert median_of(costs).estimate == Cost(min(medians), len(medians) == 1)


@pytest.mark.parametrize(("runs", "ranks"), [(3, (1, 3)), (6, (1, 6)), (10, (2, 9)), (20, (6, 15))])
def test_the_interval_of_the_median_is_that_of_the_sign_test(runs, ranks):
    found = median_of([Cost(rank) for rank in range(runs, 0, -1)])
    assert (found.lo, found.hi) == ranks
    assert found.level == pytest.approx(1 - 2 * stats.binom.cdf(ranks[0] - 1, runs, 0.5), abs=1e-12)


def chosen(curves, asked):
    runs = Results(grid(lambda lr: curves[lr], lr=[*curves]))
    return criterion_of(runs, None, asked).choice(runs, 0)


def test_tuning_for_a_target_takes_the_rate_that_arrives_first():
    curves = {
        0.1: history(0.1, 0.5, 0.7, 0.79),
        0.2: history(0.1, 0.7, 0.85, 0.95),
        0.4: history(0.1, 0.8, 0.82, 0.83),
        0.8: history(0.1, 0.7, 0.78, 0.78),  # it misses the target, but has not failed
        1.6: history(0.1, 0.9, 0.1, 0.1),
    }
    found = chosen(curves, f"seconds until {ACCURACY} >= 0.8")
    assert (found.best, found.failed) == (0.4, (1.6,))
    # If all miss the target, the closest one is taken.
    assert chosen(curves, f"steps until {ACCURACY} >= 0.99").best == 0.2
    assert chosen(curves, lambda rows: rows[1][ACCURACY]).best == 0.1
    with pytest.raises(KnobError, match="minimize: got 'epochs', which no run"):
        chosen(curves, f"epochs until {ACCURACY} >= 0.8")


@pytest.mark.slow
def test_tune_says_when_the_best_rate_misses_the_target():
    def make(lr):
        return dsgd.Run(n=2, steps=2, lr=lr, model="linear", metrics=["accuracy"])

    with pytest.warns(UserWarning, match="1 of 1 runs miss|at an end") as said:
        dsgd.tune(make, lr=[0.1, 0.2], validation=64, widen=0, minimize=f"steps until {ACCURACY} >= 1")
    assert len(said) == 2
    with pytest.raises(InputError, match="which no run has measured"):
        dsgd.train(make(0.1)).to_target("accuracy", 0.5)
