"""Interrupted and resumed is uninterrupted, to the last byte, however the run was interrupted."""

import json
import random

import networkx as nx
import pytest
import torch

from dsgd.gossip import Local
from dsgd.gossip.strategies import GOSSIPS
from dsgd.gradients import GRADIENTS
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.metrics import Accuracy, Consensus, Gauges
from dsgd.models import Mlp
from dsgd.optim.learning_rates import Cosine, Multistep
from dsgd.optim.optimizers import AdamW, Lamb, Sgd
from dsgd.provenance.fingerprint import origin
from dsgd.recording.checkpointing import FolderKeeper, Keeping
from dsgd.recording.checkpoints import generations, latest, step_of
from dsgd.storage.run_folder import RunFolder, read_history
from dsgd.training.loop import Stopped, simulate
from dsgd.training.simulation import Simulation
from tests.gossip.test_strategies import EXAMPLES
from tests.helpers.algorithms import ANYWHERE, PER_REPLICA
from tests.helpers.matrices import in_turn
from topologies import (
    SCHEDULES,
    BaseK,
    EpidemicLocal,
    EpidemicOracle,
    Explicit,
    OdEquiDyn,
    OnePeerExponential,
    OnePeerRing,
    Periodic,
    Permuted,
    PostLocal,
    RandomMatching,
    RandomPull,
    Static,
    Topology,
)

CPU = torch.device("cpu")
RING = Topology("ring", 4)
OF_EACH_KIND = {
    "static": Static(RING),
    "one_peer_exponential": OnePeerExponential(4),
    "random_matching": RandomMatching(RING),
    "permuted": Permuted(RING),
    "explicit": Explicit.of(nx.path_graph(4)),
    "periodic": Periodic(Static(RING), 3),
    "post_local": PostLocal(Static(RING), 2, 1),
    "base_k": BaseK(5),
    "epidemic_oracle": EpidemicOracle(4, 2),
    "epidemic_local": EpidemicLocal(4, 2),
    "od_equidyn": OdEquiDyn(4),
    "random_pull": RandomPull(4, 0.5),
    "one_peer_ring": OnePeerRing(4),
}
OPTIMIZERS = (Sgd(), Sgd(momentum=0.9), AdamW(), Lamb())


class Reached:
    """An observer that says whether a step is done."""

    def __init__(self, step):
        self.step, self.done = step, False

    def stepped(self, step):
        self.done = step >= self.step

    def measured(self, row): ...
    def snapshotted(self, step, params): ...
    def event(self, event, **details): ...
    def __call__(self):
        return self.done


def stopped_at(run, folder, step):
    """The run's result, begun from what lies in the folder; None where it was stopped at the step."""
    found, reached = latest(folder.path), Reached(step)
    keeper = FolderKeeper(folder, Keeping(0), run.steps, origin(run), reached, print)
    try:
        world = found.world if found else None
        return simulate(Simulation(run, Local(run.n), CPU), (folder, reached), world, keeper)
    except Stopped:
        return None


def test_every_schedule_is_here():
    assert OF_EACH_KIND.keys() == SCHEDULES.keys()


@pytest.mark.slow
@pytest.mark.parametrize(("algorithm", "schedule"), in_turn(ANYWHERE, OF_EACH_KIND))
def test_stopped_anywhere_and_begun_again_is_the_same_run(small, tmp_path, algorithm, schedule):
    if (algorithm, schedule) == ("gradient_tracking", "epidemic_local"):  # refused, since the mean moves
        algorithm = "noloco"
    chance = random.Random(f"{algorithm} {schedule}")
    run = small(
        topology=OF_EACH_KIND[schedule],
        algorithm=algorithm,
        local_steps=1 if algorithm == "centralized" else 3,
        optimizer=chance.choice(OPTIMIZERS),
        learning_rate=Multistep(lr=0.1, warmup=2, milestones=(0.5,)),
        twins=(WeightDiversity(), Plain()),
        gradient_noise=0.1,
        dtype="float32",
        metrics=(Consensus(), Accuracy(every=0)),
        measure_every=6,
        steps=12,
    )
    assert_goes_on(run, tmp_path / "run", sorted(chance.sample(range(1, run.steps), 2)))


@pytest.mark.slow
@pytest.mark.parametrize("name", [*PER_REPLICA, "spectral_sam"])
def test_every_method_begun_again_is_the_same_run(small, tmp_path, name):
    """With momentum and the method's memory; stopped within LookSAM's period."""
    run = small(
        gradient=GRADIENTS[name](),
        batch_size=8,
        optimizer=Sgd(momentum=0.9),
        metrics=(Accuracy(every=0), Gauges()),
        measure_every=4,
        steps=4,
    )
    assert_goes_on(run, tmp_path / "run", [2])


@pytest.mark.slow
@pytest.mark.parametrize("name", GOSSIPS)
def test_every_gossip_begun_again_is_the_same_run(small, tmp_path, name):
    run = small(
        gossip=EXAMPLES[name],
        model=Mlp((6,), norm="batch") if name == "phases" else Mlp((6,)),
        batch_size=8,
        learning_rate=Cosine(0.2),
        metrics=(Consensus(), Accuracy(every=0)),
        measure_every=4,
        steps=16,
        dtype="float32",
    )
    assert_goes_on(run, tmp_path / "run", [3, 13])


@pytest.mark.slow
def test_from_starts_of_their_own_begun_again_is_the_same_run(small, tmp_path):
    run = small(starts="own", model=Mlp((6,), norm="batch"), gradient="look_sam", twins=(Plain(),), steps=12)
    assert_goes_on(run, tmp_path / "run", [4, 7])


def assert_goes_on(run, path, steps):
    """Stopped after these steps and begun again it is the uninterrupted run, to the bit."""
    folder = RunFolder.create(path, run.describe(), device="cpu")
    for step in steps:
        assert stopped_at(run, folder, step) is None
        assert step_of(generations(folder.path)[-1]) == step
    late = stopped_at(run, folder, 99)
    assert late is not None
    whole = simulate(Simulation(run, Local(run.n), CPU))
    assert read_history(folder.path) == json.loads(json.dumps(whole.history))
    for name, leaf in whole.params.items():
        assert torch.equal(leaf, late.params[name])
