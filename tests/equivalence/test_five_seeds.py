"""The answer of five seeds does not contradict that of twenty. Run with -s to see the counts."""

from collections import Counter
from random import Random

import pytest

import dsgd
from dsgd.data import Digits, Dirichlet
from dsgd.training import Task
from tests.helpers.planted_arms import arm

OPEN = ("unclear", "no difference")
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
    whole = dsgd.equivalence(run, seeds=20, baseline=False, lr_factors=[], out=tmp_path, progress=False).arms[128]
    histories, random = [*dsgd.load_runs(tmp_path).values()], Random(0)
    answers = Counter(arm(random.sample(histories, 5), batch=128).conclusion for _ in range(100))
    print(name, whole.conclusion, answers)

    assert sum(answers[conclusion] for conclusion in {*OPEN, whole.conclusion}) >= 90
    if name == "ring":
        assert answers["matches"] >= 90
    elif name == "non-iid":  # here a match would be wrong
        assert whole.conclusion != "matches"
        assert not answers["matches"]
