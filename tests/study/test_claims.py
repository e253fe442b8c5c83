"""A claim has the bounds that its function names, and one value a seed."""

import pytest

from dsgd.study import Claim, Measured, grid, judge
from dsgd.study.claims import at_least, at_most, between, caveats, less_than, more_than

VALUES = {"ring": (1.0, 5.0), "star": (3.0, None)}
FOUND = Measured(grid(lambda graph, seed: VALUES[graph][seed], graph=VALUES, seed=[0, 1]))


def test_the_runs_of_a_seed_count_once():
    assert between("name", FOUND, 1, 6, "words") == Claim("name", "claim", (2.0, 5.0), 1, 6, "words", 1, 4)


def test_a_sample_is_taken_as_it_is():
    claim = at_least("name", FOUND.by_seed(max), 1, "words", "control")
    assert claim == Claim("name", "control", (3.0, 5.0), 1, None, "words", 1, 4)


def test_an_exact_number_is_the_only_value():
    assert at_most("name", 0, 3, "words", "instrument") == Claim("name", "instrument", (0,), None, 3, "words")


@pytest.mark.parametrize(
    ("create", "verdicts"),
    [
        (at_least, ["refuted", "supported", "supported"]),
        (more_than, ["refuted", "refuted", "supported"]),
        (at_most, ["supported", "supported", "refuted"]),
        (less_than, ["supported", "refuted", "refuted"]),
    ],
)
def test_only_a_strict_bound_refutes_values_that_lie_on_it(create, verdicts):
    numbers = [-1.0, 0.0, 1.0]
    equal_seeds = [Measured(dict.fromkeys(FOUND.values, number)) for number in numbers]
    for evidence in (numbers, equal_seeds):
        assert [
            judged.verdict for judged in judge([create("name", values, 0, "words") for values in evidence])
        ] == verdicts


def test_caveats_name_the_claims_that_are_not_supported():
    holds, fails = at_most("small", 1, 2, "<= 2"), at_least("large", 1, 2, ">= 2")
    assert caveats([holds]) == "Not supported: none."
    assert caveats([holds, fails]) == "Not supported: large (refuted)."
