"""Between workers compressed messages travel packed, and nothing travels over lost links or for absent replicas."""

import sys
from copy import copy

import numpy as np
import pytest
import torch

from dsgd.ensemble.params import Scaled, as_rows
from dsgd.ensemble.perturbations import Noise
from dsgd.gossip import KEPT, Local, Quarantine
from dsgd.gossip.compression import COMPRESSORS, Compressed, RandomK, Sign, TopK, Uncompressed
from dsgd.gossip.distributed.messages import HEADER
from dsgd.gossip.mean_of import MeanOf
from dsgd.training.loop import simulate
from dsgd.training.simulation import Simulation
from tests.helpers.fleets import FAILING
from tests.helpers.post import Office, everywhere
from topologies import Mean, Topology

CPU, BLOCKS, D = torch.device("cpu"), ((0,), (2, 3), (1, 4)), 600
SHARED = [False, pytest.param(True, marks=pytest.mark.skipif(sys.platform != "linux", reason="needs memfd"))]
RING = Topology("ring", 5).matrix()
X = torch.randn(5, D, dtype=torch.float64, generator=torch.Generator().manual_seed(0))


def compressed(compressor, rows, matrix=X):
    p = as_rows(matrix[list(rows)])
    return compressor.compress(p, Noise(7, tuple((3, row) for row in rows))) if compressor else p


def mixed_apart(compressor, w, office, matrix=X, wrap=lambda place: place, patience=None):
    """Return W Q(x) - x / 2 as three workers compute it, and the bytes that each has counted."""

    def work(place):
        plus = Scaled(as_rows(X[list(place.rows)]), -0.5)
        return wrap(place).mix(compressed(compressor, place.rows, matrix), w, plus).matrix, place.bytes_crossed

    rows, counts = zip(*everywhere(BLOCKS, work, office, patience), strict=True)
    return torch.cat(rows)[np.argsort(np.concatenate(BLOCKS))], list(counts)


def assert_is(found, w, compressor):
    expected = torch.from_numpy(w.toarray()) @ compressed(compressor, range(5)).matrix - X / 2
    torch.testing.assert_close(found, expected, rtol=0, atol=1e-14)


def posted(office):
    return sum(len(letter) - HEADER for (number, _, _), letter in office.letters.items() if number > 0)


@pytest.mark.parametrize("name", COMPRESSORS)
def test_neighbours_get_the_packed_bytes_and_unpack_them(name):
    compressor, office = COMPRESSORS[name](), Office(3)
    found, counts = mixed_apart(compressor, RING, office)
    assert_is(found, RING, compressor)
    assert posted(office) == sum(counts) == 7 * compressed(compressor, [0]).size  # 0 goes to one worker, 1 and 4 to two


@pytest.mark.slow
@pytest.mark.parametrize("shared", SHARED)
@pytest.mark.parametrize(
    "present", [[1, 1, 1, 1, 1], [1, 1, 1, 0, 0], [0, 1, 1, 1, 0], [0, 0, 1, 1, 0], [0] * 5], ids=str
)
@pytest.mark.parametrize("compressor", [None, RandomK(0.1)], ids=["dense", "packed"])
def test_a_mean_involves_only_the_workers_of_its_members(compressor, present, shared):
    w, office = MeanOf(5, np.array(present)), Office(3, shared=shared)
    found, counts = mixed_apart(compressor, w, office)
    assert_is(found, w, compressor)
    assert_is(Local(5).mix(compressed(compressor, range(5)), w, Scaled(as_rows(X), -0.5)).matrix, w, compressor)
    parties = {k for k, block in enumerate(BLOCKS) if w.present[list(block)].any()}
    assert {k for _, *ends in office.letters for k in ends} <= parties
    if compressor or len(parties) < 3:
        size = sum(present) * compressed(compressor, [0]).size if compressor else 2 * 8 * D
        assert posted(office) == sum(counts) == max(0, len(parties) - 1) * size


@pytest.mark.parametrize("compressor", [None, RandomK(0.1)], ids=["dense", "packed"])
def test_a_worker_without_members_can_listen_to_a_mean(compressor):
    w = MeanOf(5, np.array([0, 1, 1, 1, 0]), for_all=True)
    found, counts = mixed_apart(compressor, w, Office(3))
    assert_is(found, w, compressor)
    if compressor:
        assert counts == [2 * rows * compressed(compressor, [0]).size for rows in (0, 2, 1)]


def test_a_mean_gathers_payloads_unless_an_all_reduce_costs_less_and_all_get_the_same_bits():
    def work(place):
        return [(place.mix(compressed(one, place.rows), Mean(5)).matrix[0], place.bytes_crossed) for one in compressors]

    compressors = Sign(), Uncompressed()
    (means, gathered), (_, both) = (zip(*one, strict=True) for one in zip(*everywhere(BLOCKS, work), strict=True))
    assert all(torch.equal(mean, means[0]) for mean in means)
    assert sum(gathered) == 2 * 5 * compressed(Sign(), [0]).size
    assert sum(both) - sum(gathered) == 2 * 2 * 8 * D


@pytest.mark.parametrize("w", [RING, Mean(5), MeanOf(5, np.array([0, 1, 1, 1, 1]))], ids=["ring", "mean", "some"])
def test_in_quarantine_the_others_still_send_packed_bytes(w):
    spoilt, office, others = X.clone(), Office(3), [0, 1, 3, 4]
    spoilt[2] = torch.nan
    found, counts = mixed_apart(Sign(), w, office, spoilt, Quarantine)
    dense = as_rows(compressed(Sign(), range(5), spoilt).matrix)
    expected = Quarantine(Local(5)).mix(dense, w, Scaled(as_rows(X), -0.5)).matrix
    torch.testing.assert_close(found[others], expected[others], rtol=0, atol=1e-14)
    assert 0 < sum(counts) <= 8 * compressed(Sign(), [0]).size


@pytest.mark.events
def test_a_late_packed_message_is_replaced_by_the_own_one():
    found, _ = mixed_apart(Sign(), RING, Office(3, faults={"delay": 1.0}), patience=0.002)
    own = compressed(Sign(), range(5)).matrix
    own[2], own[3] = (2 * own[2] + own[3]) / 3, (own[2] + 2 * own[3]) / 3  # the only neighbours in one worker
    torch.testing.assert_close(found, own - X / 2, rtol=0, atol=1e-14)


def test_a_message_without_a_format_crosses_whole():
    class Counted:
        def compress(self, p, noise):
            return Compressed.counted_as(p, 10)

    found, counts = mixed_apart(Counted(), RING, Office(3))
    assert_is(found, RING, None)
    assert sum(counts) == 7 * 8 * D


@pytest.mark.slow
@pytest.mark.parametrize("shared", SHARED)
def test_lengths_and_matrices_may_change_in_every_mix(shared):
    lengths = np.random.default_rng(0).integers(1, D, KEPT + 3).tolist()

    def work(place):
        rows = list(place.rows)
        for k, d in enumerate(lengths):
            found = place.mix(compressed(k % 2 and TopK(0.3), rows, X[:, :d]), RING if k % 3 else copy(RING)).matrix
            expected = torch.from_numpy(RING.toarray()) @ compressed(k % 2 and TopK(0.3), range(5), X[:, :d]).matrix
            torch.testing.assert_close(found, expected[rows], rtol=0, atol=1e-14)
        return len(place._kept)

    assert everywhere(BLOCKS, work, Office(3, shared=shared)) == [KEPT] * 3


@pytest.mark.slow
@pytest.mark.parametrize("blocks", [BLOCKS, tuple((k,) for k in range(5))], ids=["three", "five"])
def test_with_failing_links_only_what_arrives_crosses(small, blocks):
    run = small(n=5, steps=6, **FAILING)
    results = everywhere(blocks, lambda place: simulate(Simulation(run, place, CPU)))
    alone = simulate(Simulation(run, Local(5), CPU))
    torch.testing.assert_close(dict(results[0].params), dict(alone.params), rtol=0, atol=1e-13)
    sent = results[0].history[-1]["bytes_sent"]
    assert sent == alone.history[-1]["bytes_sent"]
    rounds, worker = [run.round(step) for step in range(6)], {i: k for k, block in enumerate(blocks) for i in block}
    heard = [{(worker[i], j) for i, j in np.argwhere(one.w.toarray()) if worker[i] != worker[j]} for one in rounds]
    size = sent // sum(one.attempted.messages for one in rounds)
    assert sum(one.bytes_crossed for one in results) == size * sum(map(len, heard)) > 0
