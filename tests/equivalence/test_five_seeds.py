"""The answer of five seeds does not contradict that of twenty. Run with -s to see the counts."""

from collections import Counter
from random import Random

import pytest

import dsgd
from dsgd.data import Digits, Dirichlet
from dsgd.study.equivalence.findings import arm_of
from dsgd.training import Task

LEVELS = ("no", "in the gradient only", "partly", "yes")
# An answer is consistent with that of all seeds if it allows every level that the latter allows.
ALLOWS = {level: {level} for level in LEVELS} | {
    "at least partly": {*LEVELS[2:]},
    "at least in the gradient": {*LEVELS[1:]},
    "at most partly": {*LEVELS[:3]},
    "unclear": {*LEVELS},
}
RUNS = {
    "ring": {"topology": "ring", "lr": 0.5},
    "momentum": {"topology": "ring", "lr": 0.05, "optimizer": {"name": "sgd", "momentum": 0.9}},
    "complete": {"topology": "complete", "lr": 0.5},
    "non-iid": {"topology": "ring", "lr": 0.5, "task": Task(Digits(), Dirichlet(0.1))},
}


@pytest.mark.thorough
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("name", RUNS)
def test_five_seeds_are_consistent_with_twenty(name, tmp_path):
    run = dsgd.Run(n=8, batch_size=16, steps=200, **{"task": "digits"} | RUNS[name])
    whole = dsgd.equivalence(run, seeds=20, points=2, baseline=False, lr_factors=[], out=tmp_path, progress=False).arms[
        128
    ]
    histories, random = [*dsgd.load_runs(tmp_path).values()], Random(0)
    arms = [arm_of(128, random.sample(histories, 5), whole.twins) for _ in range(100)]
    answers = Counter(arm.conclusion for arm in arms)
    print(name, whole.conclusion, answers)

    assert sum(ALLOWS[arm.conclusion] >= ALLOWS[whole.conclusion] for arm in arms) >= 90
    assert answers["unclear"] <= 10  # which is consistent with everything
    if name == "ring":
        assert answers["yes"] >= 90
    elif name == "non-iid":  # here a yes would be wrong
        assert "yes" not in ALLOWS[whole.conclusion]
        assert not answers["yes"]
