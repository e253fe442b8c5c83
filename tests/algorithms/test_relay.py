"""RelaySGD keeps one vector for each direction of an edge, and equals the way that sends each message by itself."""

from dataclasses import dataclass, replace

import networkx as nx
import pytest
import torch

from dsgd.algorithms import RelaySgd
from dsgd.ensemble.state import joined, mapped
from dsgd.gossip import Local, edges
from dsgd.training.simulation import Simulation
from tests.helpers.post import Office, everywhere
from topologies import Sparse, edge_groups

CPU = torch.device("cpu")
TREES = [("star", 6), ("path", 5), ("binary_tree", 9), ("path", 2), ("path", 1)]


@dataclass(frozen=True)
class InGroups(RelaySgd):
    """Sends through an `exchange` of its own, times `factor`. Its memory is that of dsgd 0.2.0."""

    factor: float = 1.0

    def advance(self, state, step):
        return super().advance(state, replace(step, exchange=lambda all: step.exchange([self.factor * v for v in all])))


def after(run, steps, world=None, place=None):
    simulation = Simulation(run, place or Local(run.n), CPU)
    world = world or simulation.start()
    for _ in range(steps):
        world = simulation.advance(world)
    return world


def assert_same(one, other):
    torch.testing.assert_close(one.ensemble.params.matrix, other.ensemble.params.matrix, rtol=0, atol=1e-13)
    assert one.bytes_sent == other.bytes_sent


@pytest.mark.slow
@pytest.mark.parametrize(("graph", "n"), TREES)
def test_a_run_in_groups_is_the_same_and_its_memory_is_converted(small, graph, n):
    run = small(graph, n, algorithm="relay_sgd")
    begun = after(replace(run, algorithm=InGroups()), 4)
    assert n == 1 or {"sum_0", "count_0"} <= begun.ensemble.memory["algorithm"].keys()
    whole = after(run, 8)
    assert_same(whole, after(replace(run, algorithm=InGroups()), 4, begun))
    assert_same(whole, after(run, 4, begun))


def test_an_exchange_of_the_users_sees_every_message(small):
    silent = after(small("star", 4, algorithm=InGroups(0.0)), 3)
    alone = after(small("star", 4, algorithm="relay_sgd", local_steps=9), 3)
    assert silent.ensemble.params.matrix.equal(alone.ensemble.params.matrix)


def test_a_state_without_memory_continues(small):
    run = small("path", 4, algorithm="relay_sgd", local_steps=2)
    begun = after(run, 1)
    memory = {owner: one for owner, one in begun.ensemble.memory.items() if owner != "algorithm"}
    assert_same(after(run, 6), after(run, 5, replace(begun, ensemble=replace(begun.ensemble, memory=memory))))


def test_a_subclass_may_begin_with_a_memory_of_its_own(small):
    class Counting(RelaySgd):
        def init(self, p):
            return {"steps": p.matrix.new_zeros(p.rows, 1)}

    assert_same(*(after(small("star", 4, algorithm=algorithm), 3) for algorithm in (RelaySgd(), Counting())))


def test_a_star_keeps_two_ensembles_and_makes_no_groups(small, monkeypatch):
    monkeypatch.delattr(edges, "edge_groups")
    for steps in (0, 3):
        state = after(small("star", 23, algorithm="relay_sgd"), steps).ensemble
        assert sum(one.numel() for one in state.memory["algorithm"].values()) == 2 * 23 * (state.params.layout.d + 1)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", [RelaySgd(), InGroups()], ids=["by edges", "in groups"])
def test_workers_continue_either_memory_and_send_one_message_each_way(small, algorithm):
    run, blocks = small("binary_tree", 7, algorithm="relay_sgd"), ((0, 1, 3, 4), (2, 5, 6))  # one edge between them
    begun = after(replace(run, algorithm=algorithm), 3)

    def work(place):
        own = replace(begun, ensemble=mapped(begun.ensemble, lambda tensor: tensor[list(place.rows)]))
        world, before = after(run, 1, own, place), place.bytes_crossed
        return after(run, 2, world, place), place.bytes_crossed - before

    worlds, crossed = zip(*everywhere(blocks, work, Office(2)), strict=True)
    order = torch.tensor(sum(blocks, ())).argsort()
    together = mapped(joined([world.ensemble for world in worlds]), lambda tensor: tensor[order])
    assert crossed == (2 * 8 * (together.params.layout.d + 1),) * 2
    assert_same(after(run, 8), after(run, 2, replace(worlds[0], ensemble=together)))


def test_the_groups_of_a_tree_are_counted_without_making_them():
    graphs = [*(nx.from_prufer_sequence(code) for code in ([3, 3, 1, 4], [5, 0, 5, 2, 5, 2])), nx.cycle_graph(5)]
    for graph in graphs:
        w = Sparse(nx.to_scipy_sparse_array(graph, dtype=float))
        assert len(edges.Groups(w)) == len(edge_groups(w))
        assert (edges.tree_of(w) is not None) == nx.is_tree(graph)
