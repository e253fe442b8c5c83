"""The laws of the algorithms that send a part of the model: sparta, streaming_diloco and sparse_loco."""

from dataclasses import dataclass, replace
from itertools import combinations

import numpy as np
import pytest
import torch

from dsgd.algorithms import Diloco, SparseLoco, Sparta, StreamingDiloco
from dsgd.algorithms.streaming_diloco import fragments_of
from dsgd.ensemble.params import Layout
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gossip.compression import TopK, Uncompressed
from dsgd.gradients import Estimate, Plain
from dsgd.models import Mlp
from dsgd.training import Cosine
from dsgd.training.simulation import Simulation
from tests.helpers import quadratics
from tests.helpers.quadratics import LR, ClosedForm, N, end, gradients
from topologies import OnePeerExponential, Periodic, Static, Topology

D = 4  # numbers: a weight of three, and a bias


def waves(n, d):
    return np.sin(np.outer(np.arange(1, n + 1), np.arange(1, d + 1)))


@dataclass(frozen=True)
class Bowls(Plain):
    """The gradients of three separate parabolas for each replica. Number j of a row lies in parabola `columns[j]`."""

    columns: tuple[int, ...] = (0, 1, 2, 0)
    scale: float = 1.0

    def estimate(self, objective, p, noise, memory, at):
        here = np.ix_([replica for _, replica in noise.rows], self.columns)
        curve, target = (one[here] for one in (0.65 + 0.35 * waves(N, 3) ** 3, 3 * waves(N + 3, 3)[3:]))
        grads = torch.from_numpy(self.scale * curve * (p.matrix.numpy() - target))
        return Estimate(grads.new_zeros(p.rows), p.like(grads.contiguous()), memory)


STILL = Bowls(scale=0.0)


def quadratic(graph="complete", **settings):
    return quadratics.quadratic(graph, **({"gradient": ClosedForm()} | settings))


def worlds(run, steps, start=None):
    """The training states at the start, which may be given, and after each step."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    found = [simulation.start()]
    if start is not None:
        p = found[0].ensemble.params.like(torch.tensor(start))
        found = [replace(found[0], ensemble=found[0].ensemble.at(p).remember("algorithm", run.scheme.init(p)))]
    for _ in range(steps):
        found.append(simulation.advance(found[-1]))
    return found


def matrix(world):
    return world.ensemble.params.matrix.numpy()


def sent(run, steps):
    """The numbers that all replicas send in each step."""
    return np.diff([world.bytes_sent for world in worlds(run, steps)]) / 8


def spread(x):
    return ((x - x.mean(axis=0)) ** 2).sum() / len(x)


def assert_close(found, expected, within=1e-13):
    np.testing.assert_allclose(found, expected, rtol=0, atol=within)


def test_a_mask_keeps_the_mean_and_mixes_its_share_of_the_spread():
    """Over the four masks of one number, the spread becomes 3/4 of the old one and 1/4 of the mixed one."""
    run, x = quadratic("ring", algorithm=Sparta(0.25), gradient=STILL), waves(N, D)
    seeds = {int(run.scheme.mask(D, seed, 0)[0]): seed for seed in range(30)}
    after = [matrix(worlds(replace(run, seed=seed), 1, x)[-1]) for seed in seeds.values()]
    assert len(after) == D
    assert_close([one.mean(axis=0) for one in after], [x.mean(axis=0)] * D)
    assert_close(np.mean([*map(spread, after)]), 0.75 * spread(x) + 0.25 * spread(run.topology(0).toarray() @ x))


def test_masks_are_uniform_and_their_draws_stay():
    counts = np.bincount(np.concatenate([Sparta(0.3).mask(10, 0, step) for step in range(1000)]))
    assert counts.sum() == 3000
    assert np.abs(counts - 300).max() < 4 * 210**0.5  # four standard deviations
    assert Sparta(0.003).mask(1000, 1, 2).tolist() == [645, 673, 784]
    assert len(Sparta(1e-9).mask(10**12, 0, 0)) == 1000  # nothing of the model's size is made
    assert len(Sparta(1e-9).mask(10, 0, 0)) == 1


def test_a_mask_sends_its_values_alone():
    assert sent(quadratic("ring", algorithm=Sparta(0.5)), 2).tolist() == [2 * N * 2] * 2
    assert sent(quadratic(algorithm=Sparta(0.5), local_steps=2), 2).tolist() == [0, 2 * (N - 1) * 2]


@pytest.mark.parametrize(
    ("graph", "special", "usual"),
    [
        ("ring", Sparta(1.0), "adapt_then_combine"),
        ("ring", StreamingDiloco(fragments=1), "diloco"),
        ("complete", SparseLoco(Uncompressed(), decay=0.95), "adapt_then_combine"),
    ],
    ids=["a whole mask", "one fragment", "no compression"],
)
def test_special_cases_are_other_algorithms(graph, special, usual):
    assert_close(*(end(quadratic(graph, algorithm=one, local_steps=6), 30) for one in (special, usual)))


def test_fragments_that_keep_all_never_mix():
    keeping = quadratic(algorithm=StreamingDiloco(2, delay=1, keep=1.0), local_steps=6)
    assert_close(end(keeping, 30), end(quadratic(local_steps=31), 30))


def test_three_fragments_end_where_those_of_torchft_end():
    """The numbers are those of torchft's local_sgd.py, on three parameters that start at 0."""
    columns = (0, 0, 0, 1, 1, 2)  # a weight of three numbers, and three tensors of one
    parts = {"model": Mlp((1,)), "gradient": Bowls(columns), "learning_rate": 0.1, "local_steps": 6}
    run = quadratic(algorithm=StreamingDiloco(3, delay=1, keep=0.5), **parts)
    found = matrix(worlds(run, 30, np.zeros((N, 6)))[-1])[0]
    assert_close(found, np.take([-1.6761520341, 1.6508019021, -0.5760534908], columns), 1e-10)


def test_fragments_send_the_bytes_of_diloco_in_parts():
    model = {"model": Mlp((3,)), "gradient": Plain(), "local_steps": 4}  # tensors of 9, 3, 3 and 1 numbers
    whole, streamed = (sent(quadratic(algorithm=one, **model), 8) for one in (Diloco(), StreamingDiloco(2, delay=1)))
    assert (whole / (2 * (N - 1))).tolist() == [0, 0, 0, 16] * 2
    assert (streamed / (2 * (N - 1))).tolist() == [0, 9, 0, 7] * 2


def test_every_fragment_meets_every_partner_of_a_schedule():
    """Three rounds of one_peer_exponential are the exact mean of eight replicas, also with three fragments."""
    parts = {"model": Mlp((1,)), "gradient": Bowls((0,) * 6, 0.0), "topology": OnePeerExponential(N), "local_steps": 3}
    run, x = quadratic(algorithm=StreamingDiloco(3, outer_lr=1.0, momentum=0.0), **parts), waves(N, 6)
    assert_close(matrix(worlds(run, 9, x)[-1]), [x.mean(axis=0)] * N)


def test_fragments_have_whole_tensors_and_the_least_peak():
    draw = np.random.default_rng(0)
    for sizes in [[5] * 6, *draw.integers(1, 30, size=(20, 6)).tolist()]:
        layout, ends = Layout(tuple("abcdef"), tuple((size,) for size in sizes)), np.cumsum(sizes).tolist()
        for count in range(1, 7):
            found = fragments_of(layout, count)
            ways = [(0, *cuts, ends[-1]) for cuts in combinations(ends[:-1], count - 1)]
            assert (*(part.start for part in found), found[-1].stop) in ways
            assert max(part.stop - part.start for part in found) == min(max(np.diff(way)) for way in ways)


def test_what_sparse_loco_has_applied_and_what_waits_is_all_that_was_computed():
    found = worlds(quadratic(algorithm=SparseLoco(TopK(0.25), decay=1.0), local_steps=3), 30)
    computed = sum(LR * gradients(matrix(world)).mean(axis=0) for world in found[:-1])
    waiting = found[-1].ensemble.memory["algorithm"]["error"].numpy()
    assert np.abs(waiting).max() > 0.1
    assert_close(matrix(found[0]) - matrix(found[-1]) + waiting.mean(axis=0), [computed] * N)


def test_compressed_changes_are_gathered(small):
    """A message has 6 of 610 numbers, with places of 10 bits. Each of four replicas sends it to three others."""
    run = small("complete", algorithm=SparseLoco(TopK(0.01)), local_steps=2)
    assert (8 * sent(run, 2)).tolist() == [0, 4 * 3 * (6 * 8 + 8)]


@pytest.mark.parametrize(("share", "expected"), [(0.4, 4 * 3 * (244 * 8 + 305)), (0.5, 2 * 3 * 610 * 8)])
def test_they_are_gathered_until_an_all_reduce_of_whole_vectors_costs_less(small, share, expected):
    assert 8 * sent(small("complete", algorithm=SparseLoco(TopK(share))), 1)[0] == expected


AWAY = {"name": "table", "absent_in": [[0, 2, 15], [5, 9, 22]]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "graph", "links"),
    [
        ("diloco", "hypercube", "lossy"),
        ("noloco", "complete", AWAY),
        ("slowmo", "complete", AWAY),
        (StreamingDiloco(2, delay=1, keep=0.5), "complete", AWAY),
        (Sparta(0.5), "hypercube", "lossy"),
    ],
    ids=str,
)
def test_replicas_that_miss_outer_steps_come_back_to_the_others(algorithm, graph, links):
    run = quadratic(graph, algorithm=algorithm, links=links, gradient=STILL, local_steps=4)
    found = [spread(matrix(world)) for world in worlds(run, 160, waves(N, D))]
    assert found[-1] < 1e-4 * found[0]  # slowmo is slowest: it keeps 0.7 of the spread a round


def test_a_replica_that_was_absent_when_a_fragment_left_sends_what_it_has():
    """All are away in steps 2 and 6, in which the fragments would leave."""
    away = [[node, step, step + 1] for node in range(N) for step in (2, 6)]
    parts = {"links": {"name": "table", "absent_in": away}, "local_steps": 8, "gradient": Bowls()}
    assert_close(*(end(quadratic(algorithm=StreamingDiloco(2, delay), **parts), 8) for delay in (0, 1)))


def test_slowmo_knows_the_mean_rate_of_a_round_of_which_a_replica_missed_steps():
    """Without gradients a missed local step changes nothing, unless its rate is left out of the mean."""
    parts = {"algorithm": "slowmo", "gradient": STILL, "local_steps": 4, "learning_rate": Cosine(0.1), "steps": 12}
    links = "reliable", {"name": "table", "absent_in": [[0, 4, 6], [1, 6, 7]]}
    assert_close(*(matrix(worlds(quadratic("ring", links=one, **parts), 12, waves(N, D))[-1]) for one in links))


STREAMING = {"algorithm": StreamingDiloco(2), "local_steps": 4}
UNTIL = {"name": "until", "trace_xi": 1e-3}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"algorithm": {"name": "sparta", "share": 0}}, r"algorithm.share: got 0.*; expected a number in \(0, 1\]"),
        ({"algorithm": "sparta", "gossip": UNTIL}, "gossip: got until"),
        ({"algorithm": {"name": "streaming_diloco", "fragments": 0}}, "algorithm.fragments: got 0"),
        ({"algorithm": {"name": "streaming_diloco", "delay": -1}}, "algorithm.delay: got -1"),
        ({"algorithm": {"name": "streaming_diloco", "keep": 1.5}}, "algorithm.keep: got 1.5"),
        (STREAMING | {"local_steps": 1}, "local_steps: got 1; expected a multiple of the 2 fragments"),
        (STREAMING | {"algorithm": StreamingDiloco(2, delay=2)}, "algorithm.delay: got 2; expected less than .* = 2"),
        (STREAMING | {"algorithm": StreamingDiloco(4)}, "fragments: got 4; expected at most 2"),
        (STREAMING | {"topology": Periodic(Static(Topology("ring", N)), 2)}, "topology: .* set by local_steps"),
        ({"algorithm": {"name": "sparse_loco", "decay": 2}}, "algorithm.decay: got 2"),
        ({"algorithm": "sparse_loco", "graph": "ring"}, "topology: .* expected the complete graph"),
        ({"algorithm": "sparse_loco", "starts": "own"}, "starts: got 'own'; expected same"),
        ({"algorithm": "sparse_loco", "links": AWAY}, "sparse_loco.*(sparta|diloco)"),
    ],
)
def test_what_cannot_work_is_refused_before_the_first_step(settings, message):
    with pytest.raises(UserError, match=message):
        worlds(quadratic(**settings), 0)
