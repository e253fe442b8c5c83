"""The clock's laws, other people's seconds, and that a ledger holds what a run has sent."""

import pickle
from dataclasses import dataclass, replace

import numpy as np
import pytest

import dsgd
from dsgd.algorithms import ALGORITHMS
from dsgd.backends.local import LocalBackend
from dsgd.ensemble.ledger import Ledger, Message
from dsgd.errors import KnobError
from dsgd.models import Mlp
from dsgd.provenance.fingerprint import key
from topologies import PostLocal, Static, Topology

ATC = "adapt_then_combine"
SIZE = 8 * 610  # the bytes of the small run's model
MEGABYTE = {"model": Mlp((444, 486)), "dtype": "float32"}  # 250,000 numbers


def network(**knobs):
    return {"step_time": 1, "time_unit": "s", "rate_unit": "B/s"} | knobs


def rate(run, **knobs):
    """Return the seconds a step in the second half of a run."""
    timeline = dsgd.clock(run, network(**knobs))
    return (timeline.at(run.steps) - timeline.at(run.steps // 2)) / (run.steps - run.steps // 2)


def exactly(value):
    return pytest.approx(value, rel=1e-12)


def test_equal_steps_without_a_network_take_their_time(small):
    assert dsgd.clock(small(), network(step_time=0.25)).seconds.tolist() == [k / 4 for k in range(21)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"algorithm": ATC}, 1.5 + 1 / 8),
        ({"algorithm": "consensus"}, 1.0),
        ({"algorithm": "extra"}, 1.0),
        ({"algorithm": "combine_then_adapt"}, 1.5 + 1 / 8),
        ({"algorithm": ATC, "local_steps": 10}, 1.05 + 1 / 80),
        ({"algorithm": "gradient_tracking"}, 2.0 + 1 / 8),
        ({"algorithm": ATC, "gossip": {"name": "repeated", "times": 3}}, 1 + 3 * (0.5 + 1 / 8)),
        ({"gossip": {"name": "repeated", "times": 3}}, 3 * (0.5 + 1 / 8)),
        ({"algorithm": ATC, "local_parameters": "1.*"}, 1 + 0.5 * 90 / 610 + 1 / 8),
        ({"local_parameters": "1.*"}, 1.0),
        ({"algorithm": ATC, "optimizer": "adamw", "optimizer_state": "mix"}, 1 + 1.5 + 2 / 8),
        ({"optimizer": "adamw", "optimizer_state": "mix_second_moments"}, 1.5 + 1 / 8),
        ({"algorithm": "centralized"}, 1 + 4 / 8 + 2 * 3 / 4 / 4),
        ({"algorithm": "diloco", "graph": "complete", "local_steps": 5}, 1 + (4 / 8 + 2 * 3 / 4 / 4) / 5),
        ({"algorithm": ATC, "graph": "complete"}, 1.75 + 1 / 8),
        ({"algorithm": "relay_sgd", "graph": "star"}, 1 + 0.75 * 611 / 610 + 1 / 8),
        ({"algorithm": ATC, "links": {"name": "lossy", "probability": 0.5}}, 1.5 + 1 / 8),
        ({"algorithm": {"name": "choco", "compressor": "float16"}}, 1.125 + 1 / 8),
        ({"algorithm": {"name": "choco", "compressor": "identity", "order": "consensus"}}, 1.0),
    ],
)
def test_the_seconds_of_a_step_whose_two_messages_take_half_of_it(small, settings, expected):
    assert rate(small(**settings), bandwidth=4 * SIZE, latency=1 / 8) == exactly(expected)


def test_a_gradient_after_the_mix_waits_for_it(small):
    """Both orders pay for the message, but a straggler's neighbours wait for it in different steps."""
    slow = network(step_time=[3, 1, 1, 1], latency=[[0, 0, 0, 0], [5, 0, 0, 0], [0] * 4, [0] * 4])
    assert [dsgd.clock(small(algorithm=name), slow).at(1) for name in (ATC, "combine_then_adapt")] == [6, 8]


def test_delayed_fragments_hide_their_transfer(small):
    for delay, waiting in ((0, 2.5), (1, 1.5), (2, 0.5), (3, 0)):
        run = small(algorithm={"name": "streaming_diloco", "delay": delay}, local_steps=10)
        assert rate(run, latency=2.5) == exactly(1 + waiting / 5)


def test_a_straggler_slows_everybody_down(small):
    assert rate(small(n=16, algorithm=ATC), stragglers=[0], slower=3) == exactly(3)


def test_no_link_carries_more_than_its_bandwidth(small):
    for direction in ("upload", "download"):
        assert rate(small(algorithm=ATC), **{direction: [SIZE / 5, *["unlimited"] * 3]}) == exactly(10)


def test_a_faster_network_never_takes_longer_and_sends_the_same(small):
    run, rng = small(n=6, links=["lossy", "participation"], algorithm=ATC), np.random.default_rng(0)
    slow = network(spread=0.5, latency=rng.random((6, 6)), upload=SIZE * (0.5 + rng.random(6)), download=SIZE)
    before = dsgd.clock(run, slow)
    for faster in (
        {"latency": slow["latency"] * rng.random((6, 6))},
        {"upload": 3 * slow["upload"]},
        {"download": 1e9},
    ):
        after = dsgd.clock(run, slow | faster)
        assert (after.seconds <= before.seconds).all()
        assert after.at(20) < before.at(20)
        assert after.bytes_sent.tolist() == before.bytes_sent.tolist()


def test_nobody_waits_for_an_absent_node_and_it_returns_in_the_present(small):
    away = {"name": "table", "absent_in": [[0, 0, 10]]}
    seconds = dsgd.clock(small(algorithm=ATC, links=away), network(step_time=[5, 1, 1, 1])).seconds
    assert seconds[[10, 11, 12]].tolist() == [10, 15, 20]
    reduced = small(graph="complete", algorithm=ATC, all_reduce=True, links=away)
    assert dsgd.clock(reduced, network(bandwidth=SIZE)).at(10) == exactly(10 * (1 + 2 * 2 / 3))


# D-PSGD on 16 nodes, 100 rounds, 1 MB a message and 0.6 s a step. The last column is from the event queue of
# github.com/sacs-epfl/decentralized-learning-simulator (June 2025), which gives a transfer all free bandwidth.
@pytest.mark.parametrize(
    ("graph", "knobs", "seconds", "theirs"),
    [
        ("ring", {}, 260, 280.4),
        ("ring", {"bandwidth": "12.5 MB/s"}, 76, 76.48),
        ({"name": "random_regular", "degree": 4}, {}, 460, 538.8),
        ("complete", {}, 1560, 2062.2),
        ("ring", {"stragglers": [3], "slower": 10}, 602, 602),
        ("ring", {"bandwidth": ["0.25 MB/s", *["1 MB/s"] * 15]}, 860, 801.2),
    ],
)
def test_six_networks_of_another_simulator(small, graph, knobs, seconds, theirs):
    run = small(topology={"graph": graph, "n": 16}, algorithm=ATC, steps=100, **MEGABYTE)
    timeline = dsgd.clock(run, {"step_time": "0.6 s", "bandwidth": "1 MB/s"} | knobs)
    assert timeline.at(100) == exactly(seconds)
    assert 0.93 <= theirs / timeline.at(100) <= 1.325
    assert graph != "ring" or timeline.bytes_sent[-1] == 3.2e9


@pytest.mark.parametrize(
    ("megabits", "expected"),
    [(100, (7.216, 7.21, 6.836, 0.0781)), (100_000, (0.0232, 0.0172, 0.09275, 0.006172))],
)
def test_the_seconds_of_resnet18(small, megabits, expected):
    """A model of 45 MB is the small one on a link that is as much slower."""
    runs = [{"algorithm": ATC}, {}, {"algorithm": "centralized"}, {"algorithm": ATC, "local_steps": 100, "steps": 200}]
    knobs = {"step_time": 0.006, "latency": 0.01, "bandwidth": megabits * 125e3 * SIZE / 45e6}
    assert [rate(small(n=16, **one), **knobs) for one in runs] == exactly(expected)


@pytest.mark.slow
@pytest.mark.parametrize(("spread", "n", "expected"), [(0.3, 16, (1.38, 1.48, 1.65)), (0.6, 256, (1.90, 2.92, 4.62))])
def test_a_ring_waits_less_than_an_all_reduce(small, spread, n, expected):
    runs = [{"algorithm": ATC}, {"algorithm": ATC, "graph": "exponential"}, {"algorithm": "centralized"}]
    assert [rate(small(n=n, steps=400, **one), spread=spread) for one in runs] == pytest.approx(expected, rel=0.04)


FITTING = {
    "relay_sgd": {"graph": "star"},
    "d2": {"graph": "complete"},
    "compressed_diloco": {"graph": "complete"},
    "sparse_loco": {"graph": "complete"},
    "streaming_diloco": {"local_steps": 4},
}
SETTINGS = [
    *({"algorithm": name, "local_steps": 2} | FITTING.get(name, {}) for name in ALGORITHMS if name != "centralized"),
    {"algorithm": "centralized", "model": Mlp((8,), norm="batch")},
    {"algorithm": "extra", "steps": 101, "measure_every": 20},
    {"model": Mlp((8,), norm="batch"), "optimizer": "adamw", "optimizer_state": "average"},
    {"model": Mlp((8,), norm="batch"), "local_parameters": "norm1.*"},
    {"topology": PostLocal(Static(Topology("ring", 4)), 3, start=4), "algorithm": "diging"},
    {"gossip": {"name": "phases", "gossips": ["once", {"name": "repeated", "times": 2}], "starts": [3]}},
    {"links": ["lossy", "participation"], "topology": {"graph": "complete", "n": 5, "schedule": "random_matching"}},
    {"links": "participation", "algorithm": "diloco", "graph": "complete", "seed": 1},
]


@pytest.mark.slow
@pytest.mark.parametrize("settings", SETTINGS, ids=lambda one: "-".join(str(value)[:16] for value in one.values()))
def test_the_seconds_before_during_and_after_training_agree(small, settings):
    run = small(**{"steps": 9, "measure_every": 1, "network": "mobile"} | settings)
    result, planned = dsgd.train(run), dsgd.clock(run)
    assert dsgd.clock(result).seconds.tolist() == planned.seconds.tolist()
    for row in result.history:
        assert (row["simulated_seconds"], row["bytes_sent"]) == (
            planned.at(row["step"]),
            planned.bytes_sent[row["step"]],
        )


def test_a_network_changes_no_trained_number(small):
    run = small(steps=3)
    plain, timed = dsgd.train(run), dsgd.train(replace(run, network="mobile"))
    assert all(plain.params[name].equal(leaf) for name, leaf in timed.params.items())
    assert [{**row, "simulated_seconds": 0} for row in plain.history] == [
        {**row, "simulated_seconds": 0} for row in timed.history
    ]
    assert "simulated_seconds" not in plain.history[-1]
    assert key(run) == key(timed.run)


@pytest.mark.slow
def test_stacked_runs_record_their_own_rounds(small):
    until = {"name": "until", "trace_xi": 1e-5}
    runs = [small(graph, 6, gossip=until, algorithm=ATC, steps=4, network="mobile") for graph in ("ring", "star")]
    stacked = LocalBackend("cpu").train_pack(runs, [(), ()])
    assert stacked[0].traffic != stacked[1].traffic
    for run, result in zip(runs, stacked, strict=True):
        alone = dsgd.train(run)
        assert pickle.loads(pickle.dumps(result.traffic)) == alone.traffic
        assert result.history[-1]["simulated_seconds"] == alone.history[-1]["simulated_seconds"]
        assert dsgd.clock(result, "lan").bytes_sent[-1] == result.history[-1]["bytes_sent"]
    with pytest.raises(KnobError, match="gossip: got until, whose rounds depend on the training"):
        dsgd.clock(runs[0])


@dataclass(frozen=True)
class Whispering:
    """Send each neighbour a vector of its own in every third step, before the gradient."""

    by_edges = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        if step.at.step % 3 == 0:
            step.exchange([state.params.matrix] * step.groups)
        state, update = step.update(*step.estimate(state))
        return state.at(state.params + update)


def test_an_own_algorithm_is_recorded_and_never_guessed(small):
    run = small(algorithm=Whispering(), steps=4, network=network(bandwidth=4 * SIZE, latency=1))
    assert dsgd.clock(dsgd.train(run)).seconds.tolist() == [0, 2.5, 3.5, 4.5, 7]
    with pytest.raises(KnobError, match="algorithm: got Whispering, your own"):
        dsgd.clock(run)


def test_a_ledger_keeps_its_steps_when_another_grows_from_it():
    one, other = (Message(1, "gossip"),), (Message(2, "gossip"),)
    start = Ledger(steps=[one])
    first, second = start.after(one), start.after(other)
    assert (list(start), list(first), list(second)) == ([one], [one, one], [one, other])
    assert len(pickle.dumps(Ledger(steps=[one, other] * 10_000))) < 1000
