"""Choose a few combinations of a test's factors, in place of their whole product."""

import itertools


def in_turn(*factors):
    """Return the fewest combinations in which every value of every factor occurs."""
    cycles = zip(*map(itertools.cycle, factors), strict=False)
    return list(itertools.islice(cycles, max(map(len, factors))))
