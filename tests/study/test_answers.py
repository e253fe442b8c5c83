"""The words of an answer follow from the verdicts."""

import pytest

from dsgd.study.answers import Verdicts

SAID = Verdicts(
    {"name": name, "verdict": verdict, "estimate": estimate}
    for name, verdict, estimate in (("a", "supported", 0.5), ("b", "refuted", -0.001), ("c", "inconclusive", None))
)


@pytest.mark.parametrize(
    ("names", "of_match", "of_be"),
    [
        ("a", "matches", "is"),
        ("b", "does not match", "is not"),
        ("ab", "does not always match", "is not always"),
        ("bc", "does not always match", "is not always"),
        ("ac", "is not shown to match", "is not shown to be"),
    ],
)
def test_a_verb_follows_the_verdicts(names, of_match, of_be):
    assert (SAID.verb("match", *names), SAID.verb("be", *names)) == (of_match, of_be)


def test_numbers_are_estimates_or_their_range():
    assert (SAID.number("a"), SAID.number("c")) == ("0.50", "not available")
    assert SAID.number(*"abc", form="+.0f", times=100) == "0 to +50"
