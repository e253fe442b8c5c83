"""Compressed outer steps: a plain PyTorch loop, the invariants, the traffic, and unsupported combinations."""

from copy import deepcopy
from dataclasses import replace

import numpy as np
import pytest
import torch

import dsgd
from dsgd.algorithms import CompressedDiloco, Diloco, SparseLoco, StreamingDiloco
from dsgd.backends.local import LocalBackend
from dsgd.ensemble.params import stack
from dsgd.ensemble.perturbations import Noise
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gossip.compression import COMPRESSORS, RandomK, Sign, TopK, Uncompressed
from dsgd.training.simulation import Simulation
from tests.algorithms.test_everywhere import CPU, assert_same
from tests.algorithms.test_less_traffic import assert_close, matrix, quadratic, worlds
from tests.helpers.large import as_if_large
from tests.helpers.quadratics import LR, end, gradients
from tests.resume.test_begun_again import assert_goes_on
from tests.training.test_clock import exactly, network, rate

SIGN = Sign(per_tensor=True)
DILOCO, STREAMING = CompressedDiloco(compressor=SIGN), CompressedDiloco(2, delay=2, keep=0.5, compressor=SIGN)
BOTH = pytest.mark.parametrize("algorithm", [DILOCO, STREAMING], ids=["diloco", "streaming"])


def plain_loop(run, model, fragments, delay=0, keep=0.0, decay=0.9):
    """Return the replicas (n, d). A fragment lists tensors, and is compressed when it leaves, not when it arrives."""
    feed, every = Simulation(run, Local(run.n), CPU).feed, run.local_steps // len(fragments)
    replicas, slow = [deepcopy(model) for _ in range(run.n)], list(deepcopy(model).parameters())
    fast = list(zip(*(replica.parameters() for replica in replicas), strict=True))
    inner = torch.optim.SGD([w for tensor in fast for w in tensor], 0.1)
    outer, errors = torch.optim.SGD(slow, 0.7, 0.9, nesterov=True), [0] * len(slow)
    for step in range(run.steps):
        batch, fragment = feed.batch(step), fragments[step // every % len(fragments)]
        inner.zero_grad()
        for replica, x, y in zip(replicas, batch.x, batch.y, strict=True):
            torch.nn.functional.cross_entropy(replica(x), y).backward()
        inner.step()
        if (step + 1 + delay) % every == 0:
            for k in fragment:
                e = decay * errors[k] + (slow[k] - torch.stack(fast[k])).detach()
                q = torch.stack([torch.where(one < 0, -1, 1) * one.abs().mean() for one in e])
                errors[k], slow[k].grad = e - q, q.mean(0)
        if (step + 1) % every == 0:
            outer.step()
            outer.zero_grad()
            for k in fragment:
                for w in fast[k]:
                    w.data = keep * w.data + (1 - keep) * slow[k].data
    return torch.cat([torch.stack(tensor).flatten(1) for tensor in fast], dim=1).detach()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "loop"),
    [
        (DILOCO, {}),
        (replace(DILOCO, decay=0.0), {"decay": 0}),
        (replace(STREAMING, decay=0.5), {"fragments": [[0], [1, 2, 3]], "delay": 2, "keep": 0.5, "decay": 0.5}),
    ],
    ids=["diloco", "no feedback", "streaming"],
)
def test_training_equals_a_plain_loop(small, algorithm, loop):
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 4), torch.nn.Tanh(), torch.nn.Linear(4, 10))
    run = small("complete", 3, model=model.double(), algorithm=algorithm, local_steps=6, steps=13)
    assert_close(stack(dsgd.train(run).params).matrix, plain_loop(run, model, **{"fragments": [range(4)]} | loop))


@pytest.mark.parametrize("plain", [Diloco(), StreamingDiloco(delay=1, keep=0.5)], ids=["diloco", "streaming"])
def test_identity_is_no_compression_for_every_decay(plain):
    expected = end(quadratic(algorithm=plain, local_steps=4), 12)
    for decay in (0.0, 0.5, 1.0):
        algorithm = CompressedDiloco(**vars(plain), compressor=Uncompressed(), decay=decay)
        assert_close(end(quadratic(algorithm=algorithm, local_steps=4), 12), expected)


def test_without_momentum_it_is_sparse_loco_to_the_bit():
    both = SparseLoco(SIGN), replace(DILOCO, outer_lr=1.0, momentum=0.0, decay=0.95)
    sparse, diloco = (worlds(quadratic(algorithm=one, local_steps=3), 12)[-1] for one in both)
    assert_close(matrix(sparse), matrix(diloco), 0)


def test_decay_one_loses_nothing_and_replicas_end_a_round_equal():
    messages = []

    class Recording:
        def compress(self, p, noise):
            messages.append(TopK(0.25).compress(p, noise))
            return messages[-1]

    found = worlds(quadratic(algorithm=CompressedDiloco(compressor=Recording(), decay=1.0), local_steps=3), 12)
    error = found[-1].ensemble.memory["algorithm"]["error_0"]
    assert error.abs().max() > 0.1
    assert_close(sum(q.matrix for q in messages) + error, sum(LR * gradients(matrix(one)) for one in found[:-1]))
    assert [step for step, one in enumerate(found) if not np.ptp(matrix(one), axis=0).any()] == [0, 3, 6, 9, 12]


def test_fragments_are_gathered_and_the_delay_hides_them(small):
    """The fragments have a tensor of 512 numbers, and three with 98 in all: a bit each, and a scale per tensor."""
    for delay in range(3):
        run = small("complete", algorithm=replace(STREAMING, delay=delay), local_steps=10)
        sizes = 512 / 8 + 8, 13 + 3 * 8
        assert np.diff(dsgd.clock(run, network()).bytes_sent[:11:5]).tolist() == [4 * 3 * size for size in sizes]
        assert rate(run, bandwidth=100) == exactly(1 + sum(max(0, 3 * size / 100 - delay) for size in sizes) / 10)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["top_k", "sign"])
def test_history_and_clock_count_the_packed_bytes(small, name):
    compressor = COMPRESSORS[name]()
    for algorithm, fragments in ((DILOCO, [slice(4)]), (STREAMING, [slice(1), slice(1, 4)])):
        algorithm = replace(algorithm, compressor=compressor)
        run = small("complete", 3, algorithm=algorithm, local_steps=6, steps=6, network="wan")
        result, planned, expected = dsgd.train(run), dsgd.clock(run), 0
        for fragment in fragments:
            p = stack(dict(list(result.params.items())[fragment])).row(0)
            expected += min(3 * 2 * compressor.compress(p, Noise(0, ((0, 0),))).pack().numel(), 2 * 2 * p.matrix.nbytes)
        assert result.history[-1]["bytes_sent"] == planned.bytes_sent[6] == expected
        assert result.history[-1]["simulated_seconds"] == planned.at(6)


@pytest.mark.slow
@BOTH
def test_it_resumes_within_a_round_and_a_delay(small, algorithm, tmp_path):
    run = small("complete", algorithm=replace(algorithm, compressor=RandomK(0.3)), local_steps=6)
    assert_goes_on(run, tmp_path / "run", [7, 11, 12])


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize(("compressor", "n"), [(RandomK(0.3), 4), (Uncompressed(), 4), (Uncompressed(), 1)], ids=str)
def test_stacked_runs_and_steps_in_place_agree(small, algorithm, compressor, n):
    algorithm = replace(algorithm, compressor=compressor)
    runs = [small("complete", n, algorithm=algorithm, local_steps=6, steps=13, seed=seed) for seed in range(2)]
    alone = dsgd.train(runs[1])
    with as_if_large(block=32):
        assert_same(alone, dsgd.train(runs[1]))
        assert_same(alone, LocalBackend("cpu").train_pack(runs, [(), ()])[1])


@pytest.mark.parametrize(
    ("parameters", "settings", "key"),
    [
        ({}, {"graph": "ring"}, "topology"),
        ({}, {"starts": "own"}, "starts"),
        ({}, {"gossip": {"name": "partial", "share": 0.5}}, "gossip"),
        ({}, {"links": "participation"}, "links"),
        ({}, {"links": "lossy"}, "links"),
        ({}, {"attack": "sign_flip"}, "attack"),
        ({}, {"aggregation": "median"}, "aggregation"),
        ({"decay": 2}, {}, "algorithm.decay"),
        ({"compressor": Sign}, {}, "algorithm.compressor"),
    ],
)
def test_unsupported_settings_are_refused(small, parameters, settings, key):
    algorithm = {"name": "compressed_diloco"} | parameters
    with pytest.raises(UserError, match=f"^{key}: "):
        dsgd.train(small(**{"graph": "complete", "algorithm": algorithm, "local_steps": 2} | settings))


@pytest.mark.slow
def test_a_fair_twin_compresses_too_and_no_stability_threshold_is_predicted(small):
    """Without local steps the replicas never spread, so the twin is the run."""
    run = small("complete", algorithm=DILOCO, twins=["centralized"], fair_twins=True)
    last = dsgd.train(replace(run, steps=4, metrics=["consensus", "stability_edge"])).history[-1]
    assert last["centralized_distance"] < 1e-12
    assert last["edge_predicted"] is None
