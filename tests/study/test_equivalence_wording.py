"""The wording of an equivalence in cases that short runs do not reach."""

from dataclasses import replace

from dsgd.sam_equivalence.tables import _verdicts, hundredths
from dsgd.statistics import Interval
from tests.helpers.planted_arms import arm, history


def better_arm():
    return arm([history(seed, gain=0.1) for seed in range(5)], test_examples=360)


def test_a_tiny_ratio_has_no_sign_and_a_huge_one_an_exponent():
    assert hundredths(Interval(-0.001, None, None, 1)) == "0.00"
    assert hundredths(Interval(23456.0, None, None, 1)) == "2.3e+04"


def test_a_lead_that_other_learning_rates_leave_unclear_is_one_at_the_same_rate():
    better = better_arm()
    assert _verdicts(better)["test result"] == "better"
    assert _verdicts(replace(better, generalisation="unclear"))["test result"] == "better at the same lr"
