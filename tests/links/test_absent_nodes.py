"""Absent nodes in the engine: what they keep, what is counted, and that all ways to train agree."""

from dataclasses import dataclass, replace
from itertools import pairwise

import pytest
import torch

import dsgd
from dsgd.algorithms import Needs
from dsgd.backends.local import LocalBackend
from dsgd.checks.fit import check
from dsgd.ensemble import row_copies
from dsgd.errors import Diverged, UserError
from dsgd.gossip import Local, mixing
from dsgd.gossip.links import Lossy, OnOff, Participation, Table
from dsgd.gradients import Plain
from dsgd.models import Mlp
from dsgd.training.gathering import gather_state
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers import own_modules
from tests.helpers.large import as_if_large
from tests.helpers.own_algorithms import Moving, Summed
from tests.helpers.post import everywhere

CPU = torch.device("cpu")
# Node 0 comes late. Nodes 0 and 1, which a worker holds, are both away in step 3; in step 5 all are.
AWAY = Table(((0, 0, 2), (0, 3, 4), (1, 3, 6), (0, 5, 6), (2, 5, 6), (3, 5, 7)))
PRESENT = [3, 3, 4, 2, 3, 0, 3, 4]
ATC = {"algorithm": "adapt_then_combine"}
RPROP = {"name": "torch", "kind": "Rprop"}  # its state begins in its first step, and not with zeros


def tensors_of(state):
    found = {"params": state.params.matrix, **state.buffers}
    return found | {f"{owner} {name}": one for owner, own in state.memory.items() for name, one in own.items()}


def worlds_of(run, place=None, spend=False):
    simulation = Simulation(run, place or Local(run.n), CPU)
    worlds = [simulation.start()]
    while worlds[-1].step < run.steps:
        worlds.append(simulation.advance(worlds[-1], spend))
    return worlds


def test_an_absent_node_takes_no_gradient_and_keeps_all_its_state(small):
    parts = {"algorithm": "gradient_tracking", "optimizer": "adamw", "gradient": "vasso", "lr": 0.01}
    run = small(model=Mlp((8,), norm="batch"), steps=8, links=AWAY, **parts)
    worlds = worlds_of(run)
    for before, after in pairwise(worlds):
        present = run.round(before.step).present
        old, new = tensors_of(before.ensemble), tensors_of(after.ensemble)
        assert len(new) == 7
        for name in new:
            changed = (old[name] != new[name]).flatten(1).any(dim=1).tolist()
            assert changed == ([True] * 4 if present is None else present.tolist()), (name, before.step)
    assert new["optimizer count"].flatten().tolist() == [4, 5, 7, 6]


def test_only_the_present_rows_reach_the_gradient_method(small):
    seen = []

    @dataclass(frozen=True)
    class Noting(Plain):
        def estimate(self, objective, p, noise, memory, at):
            seen.append(len({p.rows, len(objective.y), len(noise.rows)}) == 1 and p.rows)
            return super().estimate(objective, p, noise, memory, at)

    worlds_of(small(gradient=Noting(), steps=8, links=AWAY))
    assert seen == [count for count in PRESENT if count]


def test_bytes_count_lost_messages_and_none_of_the_absent(small):
    def vectors(**settings):
        sent = [world.bytes_sent for world in worlds_of(small(steps=8, **settings))]
        return [(b - a) / (8 * 610) for a, b in pairwise(sent)]

    assert vectors(links=Lossy(0.5)) == [8] * 8
    assert vectors(links=(AWAY, Lossy(0.5))) == [4, 4, 8, 2, 4, 0, 4, 8]
    assert vectors(links=AWAY, graph="complete", all_reduce=True) == [max(0, 2 * (k - 1)) for k in PRESENT]


def test_the_running_loss_and_the_column_count_those_present(small):
    run = small(steps=8, links=AWAY, metrics=("running_loss",), measure_every=1)
    rows, simulation = dsgd.train(run).history, Simulation(run, Local(4), CPU)
    assert [row["nodes_present"] for row in rows[1:]] == PRESENT
    assert rows[6]["running_loss"] is None
    losses = simulation.replicas.objective(3).loss(worlds_of(run)[3].ensemble.params)
    assert rows[4]["running_loss"] == pytest.approx(float(losses[2:].mean()), abs=1e-14)


def test_the_mean_model_has_the_absent_but_not_those_who_have_left(small):
    result = dsgd.train(small(steps=6, links=Table(((0, 2), (1, 4, 9)))))
    rows = torch.cat([leaf.flatten(1) for leaf in result.params.values()], dim=1)[1:]
    torch.testing.assert_close(torch.nn.utils.parameters_to_vector(result.model().parameters()), rows.mean(dim=0))
    assert result.history[-1]["trace_xi"] == pytest.approx(float(rows.var(dim=0, correction=0).sum()), rel=1e-12)


@dataclass(frozen=True)
class Deciding(Moving):
    """It averages only if a mean over all is large, so every worker must learn that mean."""

    row_wise = True

    def combined(self, state, x, step):
        large = step.average(x.like(x.matrix[:, :1] * 0 + 1)).matrix.max() > 0.5
        return state.at(step.average(x) if large else x)


SETTINGS = {
    "consensus": {"optimizer": RPROP, "lr": 0.01, "gradient_noise": 0.1},
    "until": {**ATC, "gossip": {"name": "until", "trace_xi": 1e-4, "most": 5}, "gradient": "sam"},
    "tracking": {"algorithm": "gradient_tracking", "local_steps": 2, "local_parameters": "3.*"},
    "slowmo": {"algorithm": "slowmo", "graph": "complete", "local_steps": 4, "learning_rate": "cosine", "links": AWAY},
    "moments": {
        **ATC,
        "optimizer": {"name": "adamw", "eps": 0.1},
        "optimizer_state": "average",
        "model": Mlp((8,), norm="batch"),
    },
    "spread": {"gradient": "weight_diversity", "not_finite": "quarantine"},
    "sparta": {"algorithm": {"name": "sparta", "share": 0.3}},
    "neighbours": {"algorithm": Summed()},
    "deciding": {"algorithm": Deciding(), "links": AWAY},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
def test_workers_stacks_and_a_continued_run_agree(small, name):
    run = small(**{"steps": 8, "links": (AWAY, Lossy(0.2))} | SETTINGS[name])
    worlds = worlds_of(run)
    expected = worlds[-1].ensemble.params.matrix
    assert expected.isfinite().all()

    ends = everywhere([(0, 1), (2, 3)], lambda place: worlds_of(run, place, spend=True)[-1])
    torch.testing.assert_close(torch.cat([end.ensemble.params.matrix for end in ends]), expected, rtol=0, atol=1e-13)
    assert {end.bytes_sent for end in ends} == {worlds[-1].bytes_sent}

    continued = simulate(Simulation(run, Local(4), CPU), world=worlds[1])
    assert torch.cat([continued.params[name].flatten(1) for name in worlds[1].ensemble.params], dim=1).equal(expected)

    runs = [replace(run, seed=1), run]
    if len(LocalBackend("cpu").packs(runs)) == 1:
        stacked = LocalBackend("cpu").train_pack(runs, [(), ()])[1]
        torch.testing.assert_close(stacked.params, continued.params, rtol=0, atol=1e-13)
        assert stacked.history[-1]["bytes_sent"] == worlds[-1].bytes_sent


@pytest.mark.parametrize("compiled", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_step_overwrites_no_state_that_somebody_has_seen(small, monkeypatch, compiled):
    monkeypatch.setattr(row_copies, "LONG_ROW", 0)
    for limit in ("SMALL_PRODUCT", "LARGE_MATRIX") * compiled:
        monkeypatch.setattr(mixing, limit, 0)
    run = small(steps=7, measure_every=3, links=Participation(0.6), optimizer={"name": "sgd", "momentum": 0.5})
    expected, simulation = worlds_of(run), Simulation(run, Local(4), CPU)
    worlds = [simulation.start()]
    with as_if_large(block=256):
        for step in range(7):
            worlds.append(
                simulation.advance(gather_state(simulation, worlds[4]) if step == 4 else worlds[step], spend=True)
            )
    for step in (0, 3, 4, 6, 7):
        torch.testing.assert_close(
            *(one[step].ensemble.params.matrix for one in (worlds, expected)), rtol=0, atol=1e-14
        )
    assert worlds[2].ensemble.params.matrix is worlds[3].ensemble.params.matrix


@pytest.mark.slow
def test_a_module_with_state_in_python_rests_while_its_node_is_absent():
    """Without gossip, a node that misses the last two steps ends where a shorter run does."""
    settings = {"model": own_modules.around(own_modules.WarmsUp()), "local_steps": 100, "metrics": ()}
    found = dsgd.train(own_modules.run_of(steps=7, links=Table(((0, 5, 7),)), **settings))
    shorter, longer = (dsgd.train(own_modules.run_of(steps=steps, **settings)) for steps in (5, 7))
    assert found.kernels == "plain"
    for name, leaf in found.params.items():
        assert leaf.equal(torch.stack([shorter.params[name][0], longer.params[name][1]]))
    assert [found.model(j)[1].clock.calls for j in (0, 1)] == [5, 7]


def test_the_replica_that_diverges_is_named_among_all(small):
    simulation = Simulation(small(links=AWAY), Local(4), CPU)
    world = simulation.start()
    world.ensemble.params.matrix[2] = torch.nan
    with pytest.raises(Diverged, match=r"1 of 4 replicas .* replica 2"):
        simulation.advance(world)


def test_twins_follow_lost_links(small):
    """With an exact average after each update the graph does not matter; the twin with its own spread gossips."""
    twins = {"twins": ("centralized", "own_spread"), "fair_twins": True, "steps": 4}
    lossy, reliable = (worlds_of(small(links=links, **twins))[-1].twins for links in (Lossy(0.5), "reliable"))
    assert lossy["centralized"].params.matrix.equal(reliable["centralized"].params.matrix)
    assert not lossy["own_spread"].params.matrix.equal(reliable["own_spread"].params.matrix)


@dataclass(frozen=True)
class Checking(Summed):
    def check(self, run):
        pass


@dataclass(frozen=True)
class Correcting(Summed):
    sums_to_zero = ("correction",)


@dataclass(frozen=True)
class Promising(Checking):
    needs = Needs(any_links=True)


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"algorithm": "choco"}, "links: got failures with choco, .*sparta"),
        ({"algorithm": "exact_diffusion"}, "needs a W that never changes; .*gradient_tracking"),
        ({"algorithm": "relay_sgd", "graph": "path"}, "relay_sgd, which needs a W that never changes"),
        ({"algorithm": "centralized", "links": OnOff()}, "never catches up; .*adapt_then_combine .*all_reduce=true"),
        ({"algorithm": Checking()}, r"Checking, whose check .*Needs\(any_links=True\)"),
        ({"algorithm": Correcting()}, "Correcting, which needs every message"),
        ({"graph": "exponential"}, "not symmetric.*exponential_undirected"),
        ({"topology": {"n": 4, "schedule": "one_peer_exponential"}}, "not symmetric.*random_matching"),
        ({"graph": "complete", "all_reduce": True}, "all-reduce, which resends what is lost.*all_reduce=false"),
        ({"twins": ("centralized",), "links": OnOff()}, "absent nodes with the twin centralized"),
        ({"gradient": "average_direction_sam"}, "average_direction_sam, which trains one model"),
        ({"optimizer": {"name": "torch"}, "optimizer_state": "mix", "links": OnOff()}, "optimizer_state: .*adamw"),
    ],
)
def test_what_cannot_work_is_refused_with_the_remedy(small, settings, sentence):
    with pytest.raises(UserError, match=sentence):
        check(small(**{"links": Lossy()} | settings))


def test_links_that_never_fail_and_algorithms_that_promise_are_accepted(small):
    check(small(algorithm="choco", links=(Lossy(0.0), Participation(1.0), OnOff(off=0))))
    check(small(algorithm=Promising(), links=Lossy()))
    with pytest.warns(UserWarning, match=r"all-reduce.*only the absent nodes count"):
        check(small(graph="complete", algorithm="diloco", links=(Lossy(), OnOff())))


def test_an_own_algorithm_may_not_begin_a_memory_while_nodes_are_absent(small):
    @dataclass(frozen=True)
    class Late(Moving):
        def combined(self, state, x, step):
            return state.keep(previous=state.params).at(step.mix(x))

    with pytest.raises(UserError, match=r"Late, which begins its memory 'previous' in step 0; expected .* from init"):
        worlds_of(small(algorithm=Late(), links=AWAY))
