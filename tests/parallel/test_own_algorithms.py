"""A custom algorithm is checked for what it sends before a rank trains with it."""

from dataclasses import dataclass, replace

import pytest

import dsgd
from dsgd.ensemble.params import Layout
from dsgd.errors import KnobError
from dsgd.parallel.own_algorithms import check_sends


@dataclass(frozen=True)
class Normalised:
    """Divides by the norm of all its rows, which on a rank is that of its replica."""

    period: int

    def init(self, params):
        return {}

    def advance(self, state, step):
        p = state.params.like(state.params.matrix / state.params.matrix.norm())
        return replace(state, params=p if (step.at.step + 1) % self.period else step.mix(p))


def test_gossip_takes_an_algorithm_that_sends_rarely():
    layout = Layout(("weight",), ((3,),))
    check_sends(dsgd.Run(n=2, algorithm=Normalised(100)), layout)
    with pytest.raises(KnobError, match="sends nothing"):
        check_sends(dsgd.Run(n=2, algorithm=Normalised(10**9)), layout)
