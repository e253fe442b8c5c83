"""AD-PSGD: whoever has a gradient averages with one neighbour and steps, and nobody waits for the others.

Lian, Zhang, Zhang and Liu 2018, arXiv 1710.06952. The paper draws the acting node at random; here the
run's network decides it (`topologies.events`). `dsgd.gossip.pairs` averages the pairs.
"""

from __future__ import annotations

from dataclasses import dataclass

from dsgd.algorithms.algorithm import Facts, Step
from dsgd.algorithms.needs import Needs
from dsgd.algorithms.traits import BuiltIn
from dsgd.ensemble.params import Params
from dsgd.ensemble.state import Memory, State
from dsgd.errors import bad_value

READ = "read"  # the memory of the model that each replica has read at its last event


@dataclass(frozen=True)
class AdPsgd(BuiltIn):
    """AD-PSGD: asynchronous D-SGD, in which a replica averages with one neighbour whenever it has a gradient.

        initially:
            r = w    # r_i: the model that i read last
            k = 0    # k_i: number of i's gradients
        in each step:
            for (i, j) in events(t):
                g = grad_i(r_i)
                v = u_i(g)
                k_i = k_i + 1
                if equal_weights:
                    v = v (t + 1) / k_i
                if k_i mod H == 0:
                    w_i = w_j = (w_i + w_j) / 2
                w_i = w_i + v
                r_i = w_i

    Lian et al. 2018, arXiv 1710.06952. `grad_i` uses replica i's next mini-batch, and `u_i` is its optimizer's update
    at r_i, with the learning rate of step t.

    `events(t)` are the next n events in simulated wall-clock time. In the event (i, j), replica i finishes a gradient,
    and j is a neighbour drawn by the weights in row i of the mixing matrix. The run's `network` decides the order;
    without one, each replica has one event per step, in an order drawn from the seed. A fast node takes more gradients,
    so its loss weighs more.

    - `equal_weights`: divide each node's updates by its speed so far, so that all losses weigh the same
    """

    equal_weights: bool = False

    name = "ad_psgd"
    facts = Facts("Lian et al. 2018, arXiv 1710.06952", "undirected graph", "one model each way, to one neighbour", 1)
    needs = Needs(gossip="once", every_message=True, any_links=True)

    def __post_init__(self) -> None:
        if not isinstance(self.equal_weights, bool):
            raise bad_value("equal_weights", self.equal_weights, "true or false")

    def init(self, p: Params) -> Memory:
        return {READ: p.matrix.clone()}

    def advance(self, state: State, step: Step) -> State:
        """Take one event of each replica in `state`, whose parameters are those that it has read."""
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        return state.at(step.mix(state.params, update))  # it reads (w_i + w_j) / 2 + u
