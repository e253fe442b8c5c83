"""Divide the cases of a test between CI and `make thorough`."""

import itertools

import pytest


def combinations(*factors, kept):
    """Return all combinations of the factors' values as parameters; those that are not `kept` are thorough."""
    marks = {True: (), False: pytest.mark.thorough}
    return [pytest.param(*case, marks=marks[case in kept]) for case in itertools.product(*factors)]


def in_turn(*factors):
    """Return the fewest combinations in which every value of every factor occurs."""
    cycles = zip(*map(itertools.cycle, factors), strict=False)
    return list(itertools.islice(cycles, max(map(len, factors))))


def crossed(first, second, *others):
    """Return all pairs of the first two factors, with the values of the other factors in turn."""
    turns = [[*factor] for factor in others]
    return [
        (one, other, *(factor[(row * len(second) + column + row) % len(factor)] for factor in turns))
        for row, one in enumerate(first)
        for column, other in enumerate(second)
    ]


def covering(cases):
    """Return the places of a few of the cases, each a set of values, that have all values between them."""
    uses = dict.fromkeys(set().union(*cases), 0)
    chosen = set()
    while 0 in uses.values():
        # The case with most new values; of several, the one whose other values were used least.
        best = min(cases, key=lambda case: sorted(uses[value] for value in case))
        chosen.add(cases.index(best))
        for value in best:
            uses[value] += 1
    return chosen
