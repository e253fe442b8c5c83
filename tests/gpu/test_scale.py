"""With one replica per GPU, the memory and the messages of the equivalence do not grow with n."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest
import torch
from torch import nn

from benchmarks.scale import CUDA, VARIANTS, Wide, counts, counts_of, equivalence_run, over_estimate
from dsgd.training.memory import footprint_of, layout_of
from tests.helpers.post import Threads, everywhere

pytestmark = [pytest.mark.gpu, pytest.mark.usefixtures("gpu")]
NARROW = partial(Wide, 128)


def shallow():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 1000), nn.BatchNorm1d(1000), nn.Linear(1000, 10))


def apart(function, *args):
    """Call a function in a thread, outside the fixture's GPU."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


@pytest.mark.parametrize("workers", [16, pytest.param(64, marks=pytest.mark.thorough)])
def test_a_step_with_twins_costs_no_more_among_many_workers_than_among_8(workers):
    runs = [replace(equivalence_run(n, model=shallow), metrics=()) for n in (8, workers)]
    few, many = (apart(counts, run) for run in runs)
    assert many["step"] <= min(26, few["step"] + 2)
    assert many["sent"] <= 8.5
    assert 0.6 <= apart(over_estimate, runs[1], many) <= 1.2


@pytest.mark.thorough
def test_measurements_among_64_workers_take_at_most_50_models():
    found = apart(counts, run := equivalence_run(64))
    assert max(found.values()) <= 50
    assert 0.6 <= apart(over_estimate, run, found) <= 1.2


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["AdamW", "activations"])
def test_the_estimate_holds_with_all_twins(name):
    run = equivalence_run(8, "baseline", **VARIANTS[name])
    assert 0.6 <= apart(over_estimate, run, apart(counts, run)) <= 1.2


class OnGpu(Threads):
    """Real messages in buffers on the GPU, as with NCCL. Their bytes are counted."""

    device, sent = CUDA, 0

    def exchange(self, number, outgoing, incoming):
        self.sent += sum(buffer.nbytes for buffer in outgoing.values())
        return super().exchange(number, {k: buffer.cpu() for k, buffer in outgoing.items()}, incoming)

    def total(self, tensor):
        self.sent += 2 * tensor.nbytes * (self.size - 1) / self.size
        super().total(host := tensor.cpu())
        tensor.copy_(host)


@pytest.mark.thorough
def test_simulated_peers_cost_a_worker_what_real_ones_do(monkeypatch):
    # The noise of simulated peers sends `explained` to float64, its dearest path. The real workers must take it too.
    monkeypatch.setattr("dsgd.metrics.explained.CLEAR_IN_FLOAT32", 1e30)
    # Likewise, simulated peers assume that the workers' twins have drifted apart, as they may on GPUs.
    monkeypatch.setattr("dsgd.metrics.peers.Peers.common", lambda peers, row: peers.agreed(row))
    run = equivalence_run(4, "baseline", model=NARROW)

    def work(worker):
        worker.transport = OnGpu(worker.transport.me, worker.transport.office)
        return counts_of(run, worker, lambda: worker.transport.sent)

    each, model = everywhere([[j] for j in range(4)], work), 4 * layout_of(run).d
    real = {name: max(one[name] for one in each) / model for name in each[0]}
    assert apart(counts, run) == pytest.approx(real, rel=0.05)
    estimate = apart(partial(footprint_of, run, device=torch.device("cuda"), workers=4))
    assert estimate.sent / model == pytest.approx(real["sent"], rel=0.01)
