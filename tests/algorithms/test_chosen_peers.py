"""Algorithms that choose their peers: DAC against a plain loop, its bytes and seconds, and what is refused."""

import json
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pytest
import torch

import dsgd
from dsgd.errors import InputError, KnobError
from dsgd.gossip import Local
from dsgd.gossip.links import Round
from dsgd.gossip.peers import PeerChoice, chosen_edges
from dsgd.training.simulation import Simulation
from tests.helpers.allocations import bytes_of_python
from tests.helpers.node_loops import CHURN, LOSSY, Problem, dac, example, flat, gap, small_run, source_of
from tests.helpers.post import everywhere
from topologies import Mean, Topology

Dac = example("dac.py", "Dac")
LINKS = {"reliable": None, "churn": CHURN, "loss and churn": [LOSSY, CHURN]}
LATENCY = np.arange(36).reshape(6, 6) % 7 / 10 + 0.1
UPLOAD = np.array([1, 2, 3, 1, 5, 4]) * 1e4
NETWORK = {"step_time": "1 s", "latency": LATENCY, "upload": UPLOAD, "time_unit": "s", "rate_unit": "B/s"}


def dac_run(**settings):
    return small_run(**{"algorithm": Dac(), "topology": "complete", "batch_size": 8} | settings)


def message_bytes(problem):
    return problem.start.nbytes + 8 * problem.n  # the model and the scores


@dataclass(frozen=True)
class Pulls:
    """Average with the peers that `choose(step)` returns."""

    choose: object
    chooses_peers = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, _ = step.estimate(state)
        heard = step.neighbours(state.params, self.choose(step))
        return state.at(state.params.like((state.params.matrix + heard.vectors.sum(dim=0)) / (1 + len(heard.vectors))))


def next_node(step):
    return (step.nodes[:, None] + 1) % step.n


def test_dac_has_at_most_30_lines():
    text = source_of("dac.py")
    assert len(text[text.index("@dsgd.register") :].splitlines()) <= 30


@pytest.mark.slow
@pytest.mark.parametrize("links", LINKS)
def test_dac_has_the_numbers_and_bytes_of_a_plain_loop(links):
    run = dac_run(links=LINKS[links])
    problem, result = Problem(run), dsgd.train(run)
    models, messages = dac(problem)
    assert gap(flat(result), models) < 1e-14
    assert result.history[-1]["bytes_sent"] == sum(map(len, messages)) * message_bytes(problem)


@pytest.mark.slow
def test_dac_takes_the_neighbours_that_a_sparse_graph_has():
    same = {"topology": "random_matching", "links": CHURN, "batch_size": 8}
    chosen, mixed = (dsgd.train(small_run(algorithm=one, **same)) for one in (Dac(), "combine_then_adapt"))
    assert gap(flat(chosen), flat(mixed)) < 1e-14


@pytest.mark.slow
def test_dac_is_the_same_on_workers_of_which_some_have_nobody_present():
    run = dac_run(links=[LOSSY, CHURN], steps=6)

    def last_state(communicator):
        simulation = Simulation(run, communicator, torch.device("cpu"))
        world = simulation.start()
        while world.step < run.steps:
            world = simulation.advance(world, spend=True)
        return world

    whole, parts = last_state(Local(6)), everywhere([(0, 1, 2, 3), (4,), (5,)], last_state)
    assert gap(torch.cat([one.ensemble.params.matrix for one in parts]), whole.ensemble.params.matrix) < 1e-14
    assert [(one.bytes_sent, one.traffic) for one in parts] == [(whole.bytes_sent, whole.traffic)] * 3


@pytest.mark.slow
def test_dac_under_churn_on_two_processes_equals_the_plain_loop(dsgd_command, own_parts):
    Path("dac.py").write_text(source_of("dac.py"))
    settings = "task=digits task.partition=dirichlet topology=complete n=6 dtype=float64 steps=8 links=participation"
    words = [*settings.split(), "algorithm=dac", "backend=processes", "backend.actors=2"]
    status, _, err = dsgd_command("run", *words, "--plugin", "dac.py", "--out", "run")
    assert status == 0, err
    result = dsgd.load("run")
    task = {"name": "digits", "partition": "dirichlet"}
    problem = Problem(dsgd.Run(task=task, topology="complete", n=6, dtype="float64", steps=8, links="participation"))
    models, messages = dac(problem)
    assert gap(flat(result), models) < 1e-13
    assert result.history[-1]["bytes_sent"] == sum(map(len, messages)) * message_bytes(problem)


@pytest.mark.slow
def test_the_clock_times_the_chosen_edges_also_from_a_resumed_folder(tmp_path):
    run = dac_run(network=NETWORK)
    problem = Problem(run)
    ready, upload_free = np.zeros(6), np.zeros(6)
    for messages in dac(problem)[1]:
        sending = np.bincount([j for j, _ in messages], minlength=6) * message_bytes(problem) / UPLOAD
        upload_free = np.maximum(ready, upload_free) + sending
        arrivals = [[upload_free[j] + LATENCY[j, i] for j, to in messages if to == i] for i in range(6)]
        ready = np.maximum(ready, [max(own) for own in arrivals]) + 1

    dsgd.train(replace(run, steps=5), out=tmp_path)
    result = dsgd.train(run, out=tmp_path, resume=True)
    assert flat(result).equal(flat(dsgd.train(run)))
    assert result.history[-1]["simulated_seconds"] == pytest.approx(ready.max(), rel=1e-12)
    assert dsgd.clock(tmp_path).at(12) == result.history[-1]["simulated_seconds"]


def test_a_damaged_record_of_peers_is_named():
    with pytest.raises(InputError, match="damaged record of the chosen peers"):
        chosen_edges("chosen:AAAA", 6)


@pytest.mark.slow
def test_a_budget_of_seconds_ends_the_run_and_can_be_extended(tmp_path):
    timeline = dsgd.clock(dsgd.train(dac_run(network=NETWORK, steps=20))).seconds
    for seconds in (15, 30):
        result = dsgd.train(dac_run(network=NETWORK, steps=None, seconds=seconds), out=tmp_path, resume=seconds > 15)
        last = result.history[-1]
        assert last["simulated_seconds"] == timeline[last["step"]]
        assert seconds - np.diff(timeline).max() < last["simulated_seconds"] <= seconds
    assert json.loads((tmp_path / "summary.json").read_text())["steps"] == last["step"]


def test_a_last_step_far_beyond_the_budget_gives_a_warning():
    network = {"step_time": "1 s", "latency": "60 s"}
    with pytest.warns(UserWarning, match="seconds: got 6, but the 5 steps took 65 simulated seconds"):
        dsgd.train(dac_run(network=network, local_steps=5, steps=None, seconds=6))


@pytest.mark.filterwarnings("ignore:algorithm. got Pulls, which has sent 0 bytes")
def test_a_mask_and_node_numbers_choose_alike():
    def mask(step):
        return torch.arange(step.n) == next_node(step)

    by_mask, by_number = (
        dsgd.train(small_run(algorithm=Pulls(one), starts="own", steps=1)) for one in (mask, next_node)
    )
    start = flat(dsgd.train(small_run(algorithm=Pulls(lambda step: step.nodes[:, None]), starts="own", steps=1)))
    assert flat(by_mask).equal(flat(by_number))
    assert gap(flat(by_mask), (start + start.roll(-1, 0)) / 2) < 1e-16
    assert by_mask.history[-1]["bytes_sent"] == start.nbytes


def edges_on(w, peers, communicator):
    return PeerChoice(w, Round(w, w), communicator.rows, communicator, torch.device("cpu")).edges(peers)


@pytest.mark.parametrize("complete", [False, True])
def test_peers_by_number_take_the_memory_of_their_edges(complete):
    n = 3000
    w = Mean(n) if complete else Topology("ring", n).matrix()
    with bytes_of_python() as taken:
        chosen = edges_on(w, torch.arange(n).roll(1)[:, None], Local(n))
        assert chosen.plain_mean.messages == chosen_edges(chosen.name, n).messages == n
    assert taken.most < 500 * n


def test_workers_may_name_their_peers_in_different_forms():
    peers = {(0, 2): [[3, 1, 3], [2, 2, 2]], (1,): [[True, True, False, False]], (3,): [[2]]}
    for chosen in everywhere([*peers], lambda worker: edges_on(Mean(4), torch.tensor(peers[worker.rows]), worker)):
        assert chosen.toarray().tolist() == [[0, 1, 0, 1], [1, 0, 0, 0], [0, 0, 0, 0], [0, 0, 1, 0]]


def test_the_record_holds_an_edge_whose_number_exceeds_four_bytes():
    n = 100_000
    peers = torch.arange(n)[:, None]
    peers[-1] = 7
    name = edges_on(Mean(n), peers, Local(n)).name
    assert np.transpose(chosen_edges(name, n).csr.nonzero()).tolist() == [[n - 1, 7]]


def test_running_statistics_follow_the_chosen_edges():
    same = {"model": {"name": "mlp", "widths": [4], "norm": "batch"}, "steps": 1, "topology": "complete"}
    local = dsgd.train(small_run(algorithm=Pulls(next_node), running_statistics="local", **same))
    mixed = dsgd.train(small_run(algorithm=Pulls(next_node), **same))
    own = local.params["norm1.running_mean"]
    assert gap(mixed.params["norm1.running_mean"], (own + own.roll(-1, 0)) / 2) < 1e-15
    assert mixed.history[-1]["bytes_sent"] == flat(mixed).nbytes


def test_chosen_peers_can_be_attackers():
    attack = {"name": "sign_flip", "attackers": [1]}
    honest, attacked = (
        flat(dsgd.train(small_run(algorithm=Pulls(next_node), steps=1, attack=one))) for one in (None, attack)
    )
    assert (honest != attacked).any(dim=1).tolist() == [True, *[False] * 5]


@pytest.mark.parametrize(
    ("choose", "message"),
    [
        (lambda step: next_node(step) + 1 - step.n * (step.nodes[:, None] == 4), "peer 2 for node 0, which is not its"),
        (lambda step: step.nodes[:, None] - 1, "got the peer -1; expected a boolean mask"),
        (lambda step: step.nodes, r"shape \(6,\); expected"),
        (lambda step: step.candidates().double(), "torch.float64"),
        (lambda step: step.candidates().long(), "a mask of torch.int64"),
        (lambda step: [1], "peers of type list"),
    ],
)
def test_wrong_peers_are_named(choose, message):
    with pytest.raises(KnobError, match=message):
        dsgd.train(small_run(algorithm=Pulls(choose)))


def test_a_choice_needs_its_declaration():
    class Undeclared(Pulls):
        chooses_peers = False

    with pytest.raises(KnobError, match="expected chooses_peers = True"):
        dsgd.train(small_run(algorithm=Undeclared(next_node)))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"max_staleness": 1}, "chooses_peers with max_staleness"),
        ({"optimizer": "adamw", "optimizer_state": "mix"}, "local with an algorithm that chooses its peers"),
        ({"twins": ["centralized"]}, "chooses its peers with twins"),
        ({"network": "wan", "steps": None, "seconds": 1, "learning_rate": "cosine"}, "a constant learning rate"),
    ],
)
def test_what_cannot_work_with_chosen_peers_is_refused(settings, message):
    with pytest.raises(KnobError, match=message):
        dsgd.train(dac_run(**settings))
