"""Laws that hold whatever the numbers: they are tested before any golden value."""

from dataclasses import replace

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

import dsgd
import topologies
from dsgd.backends import train
from dsgd.data import NoData, Shards
from dsgd.ensemble.params import Layout, Params
from dsgd.gossip import Local
from dsgd.gossip.strategies import Repeated
from dsgd.gradients import GRADIENTS
from dsgd.gradients.average_direction import AverageDirection
from dsgd.gradients.plain import Plain
from dsgd.gradients.random_direction import RandomDirection
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.learning_task.task import Task
from dsgd.metrics import Accuracy, Drift
from dsgd.models import Mlp, Quadratic
from dsgd.optim.optimizers import OPTIMIZERS, AdamW, Sgd
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation
from tests.helpers.algorithms import ANYWHERE, PER_REPLICA
from tests.helpers.matrices import in_turn
from topologies import Periodic, Permuted, RandomMatching, Static, Topology


def final(run):
    """The last ensemble as one matrix (n, d)."""
    return torch.cat([leaf.flatten(1) for leaf in train(run, device="cpu").params.values()], dim=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "optimizer"), in_turn([name for name in ANYWHERE if name != "consensus"], OPTIMIZERS)
)
def test_one_replica_is_plain_sgd(small, algorithm, optimizer):
    run = small(n=1, steps=3, algorithm=algorithm, optimizer=OPTIMIZERS[optimizer]())
    torch.testing.assert_close(final(run), final(replace(run, algorithm="consensus")), rtol=1e-10, atol=1e-12)


def test_no_mixing_is_n_independent_runs(small):
    never = Periodic(Static(Topology("ring", 4)), every=1000)
    ensemble = final(small(topology=never, task=Task(partition=Shards())))
    together = final(small(topology=never, task=Task(partition=Shards()), algorithm="combine_then_adapt"))
    torch.testing.assert_close(ensemble, together, rtol=1e-12, atol=1e-12)
    assert float((ensemble[0] - ensemble[1]).norm()) > 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", [Sgd(momentum=0.9, weight_decay=0.01), Sgd(momentum=0.9, nesterov=True)])
def test_adapt_then_combine_on_the_complete_graph_is_centralized_sgd(small, optimizer):
    run = small(graph="complete", optimizer=optimizer, algorithm="centralized", steps=10)
    centre = final(run)
    mixed = final(replace(run, algorithm="adapt_then_combine"))
    assert float((mixed - centre).abs().max()) < 1e-6 * float(centre.abs().max())
    assert float((final(replace(run, algorithm="consensus")) - centre).abs().max()) > 1e-3


def test_adapt_then_combine_in_float32_is_centralized_sgd_to_1e_6(small):
    run = small(graph="complete", optimizer=Sgd(momentum=0.9), algorithm="centralized", dtype="float32", steps=20)
    centre, mixed = final(run), final(replace(run, algorithm="adapt_then_combine"))
    assert float((mixed - centre).abs().max()) < 1e-6


def test_the_centralized_twin_is_the_centralized_run(small):
    """The twin beside a centralized ensemble follows the same single trajectory."""
    run = small(algorithm="centralized", optimizer=Sgd(momentum=0.9), twins=(Plain(),))
    assert train(run, device="cpu").history[-1]["centralized_distance"] < 1e-12


def test_identical_data_keep_the_replicas_equal(small):
    run = small(batch_size="full", optimizer=AdamW(), graph="star", n=5)
    assert train(run, device="cpu").history[-1]["consensus_distance"] < 1e-12


@pytest.mark.slow
@settings(max_examples=30)
@given(
    graph=st.sampled_from(sorted(topologies.GRAPHS)),
    n=st.sampled_from([4, 8, 16]),
    step=st.integers(0, 50),
    kind=st.sampled_from([Static, Permuted, RandomMatching]),
)
def test_mixing_keeps_the_mean_and_never_adds_distance(graph, n, step, kind):
    try:
        schedule = kind(Topology(graph, n))
        w = schedule(step)
    except ValueError:  # this graph does not exist at this n, or has no undirected edges to match
        return
    p = Params(torch.randn(n, 7, dtype=torch.float64), Layout(("w",), ((7,),)))
    mixed = Local(n).mix(p, w).matrix
    torch.testing.assert_close(mixed.mean(dim=0), p.matrix.mean(dim=0))
    assert float(mixed.var(dim=0).sum()) <= float(p.matrix.var(dim=0).sum()) * (1 + 1e-12)
    torch.testing.assert_close(mixed, torch.from_numpy(topologies_dense(w)) @ p.matrix)


def topologies_dense(w):
    return w.sparse().toarray()


@pytest.mark.slow
@pytest.mark.parametrize(
    "gradient",
    [RandomDirection(rho=0.0), AverageDirection(rho=0.0, samples=3), WeightDiversity(samples=0), WeightDiversity()],
)
def test_switched_off_every_method_is_the_plain_gradient(small, gradient):
    """rho = 0; and with one replica there is no diversity of weights."""
    n = 1 if isinstance(gradient, WeightDiversity) else 4
    torch.testing.assert_close(
        final(small(n=n, steps=4, gradient=gradient)), final(small(n=n, steps=4)), rtol=1e-12, atol=1e-12
    )


@pytest.mark.slow
def test_m_sam_descends_a_quadratic_without_examples_to_split():
    run = Run(
        task=Task(NoData()),
        model=Quadratic(dimension=20, curvature=(0.5, 1.0)),
        topology=Static(Topology("ring", 4)),
        gradient="m_sam",
        batch_size="full",
        gradient_noise=0.01,
        lr=0.2,
        steps=35,
        dtype="float64",
    )
    simulation = Simulation(run, Local(4), torch.device("cpu"))
    world = simulation.start()
    world = replace(world, ensemble=world.ensemble.at(world.ensemble.params.like(torch.ones(4, 20).double())))
    for _ in range(run.steps):
        world = simulation.advance(world)
    assert float(world.ensemble.params.matrix.norm(dim=1).max()) < 0.5


@pytest.mark.parametrize("name", [name for name, kind in GRADIENTS.items() if getattr(kind, "classifies", False)])
def test_a_method_that_needs_classes_is_refused_a_quadratic(name):
    model, task = Quadratic(dimension=2, curvature=(1.0, 1.0)), Task(NoData())
    with pytest.raises(ValueError, match="gradient: "):
        train(Run(task=task, model=model, gradient=GRADIENTS[name](), batch_size="full"), device="cpu")


@pytest.mark.slow
@pytest.mark.parametrize("name", PER_REPLICA)
def test_the_stacked_estimate_is_each_replicas_own(small, name):
    """One call for four replicas gives the rows of four calls for one."""
    run = small(gradient=GRADIENTS[name]())
    simulation = Simulation(run, Local(4), torch.device("cpu"))
    world = simulation.start()
    for _ in range(3):
        world = simulation.advance(world)
    p, batch = world.ensemble.params, simulation.feed.batch(3)
    noise = simulation.replicas.noise(3, p)
    stacked = _estimate(run, simulation, batch, p, noise)
    for j in range(4):
        own = replace(batch, x=batch.x[j : j + 1], y=batch.y[j : j + 1])
        alone = _estimate(run, simulation, own, p.like(p.matrix[j : j + 1]), replace(noise, rows=(noise.rows[j],)))
        torch.testing.assert_close(alone.matrix[0], stacked.matrix[j], rtol=1e-10, atol=1e-12)


def _estimate(run, simulation, objective, p, noise):
    from dsgd.ensemble.state import When

    return run.method.estimate(objective, p, noise, run.method.init(p), When(3, 0.1)).grads


def test_a_steps_draws_do_not_depend_on_earlier_steps(small):
    """Steps 5 to 9 from a saved state are the steps of the whole run: nothing sequential is hidden in between."""
    run = small(gradient=AverageDirection(), gradient_noise=0.1)
    whole, late = (Simulation(run, Local(4), torch.device("cpu")) for _ in range(2))
    world = whole.start()
    for _ in range(5):
        world = whole.advance(world)
    again = world
    for _ in range(5, 10):
        world = whole.advance(world)
        again = late.advance(again)
    assert torch.equal(world.ensemble.params.matrix, again.ensemble.params.matrix)


def test_the_start_does_not_depend_on_torchs_global_generator(small):
    first = final(small(steps=1))
    torch.manual_seed(99)
    assert torch.equal(first, final(small(steps=1)))
    assert not torch.equal(first, final(small(steps=1, seed=1)))


def test_local_steps_is_gossip_every_k_steps(small):
    ring = Static(Topology("ring", 4))
    assert torch.equal(final(small(local_steps=3)), final(small(topology=Periodic(ring, every=3))))


@pytest.mark.slow
def test_bytes_follow_the_sparsity_of_w(small):
    run = small(steps=10)
    d = final(run).shape[1]
    assert train(run).history[-1]["bytes_sent"] == 10 * 8 * d * 8  # a ring of four sends 8 models of d float64
    assert train(replace(run, local_steps=5)).history[-1]["bytes_sent"] == 2 * 8 * d * 8
    assert train(replace(run, gossip=Repeated(3))).history[-1]["bytes_sent"] == 30 * 8 * d * 8
    assert train(replace(run, algorithm="centralized")).history[-1]["bytes_sent"] == 10 * 6 * d * 8


def test_divergence_is_named(small):
    from dsgd.optim.learning_rates import Constant

    run = small(learning_rate=Constant(1e100), model=Mlp((8,), "relu"), steps=20)
    with pytest.raises(FloatingPointError, match=r"not finite after \d+ steps.*lower learning_rate.lr"):
        dsgd.train(run)


def test_divergence_is_named_though_nothing_is_measured(small):
    from dsgd.optim.learning_rates import Constant

    with pytest.raises(FloatingPointError, match="not finite after 2 steps"):
        dsgd.train(small(learning_rate=Constant(1e100), model=Mlp((8,), "relu"), metrics=()))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"algorithm": "gossip"}, "algorithm: "),
        ({"dtype": "float16"}, "dtype: "),
        ({"steps": 0}, "steps: "),
        ({"batch_size": "half"}, "batch_size: "),
        ({"gradient_noise": -1}, "gradient_noise: "),
        ({"algorithm": "centralized", "gossip": {"name": "partial", "share": 0.5}}, "gossip: "),
        ({"algorithm": "centralized", "gossip": Repeated(2)}, "gossip: "),
        ({"optimizer": Sgd}, "optimizer: "),
        ({"loss": 0}, "loss: "),
        ({"gossip": None}, "gossip: "),
        ({"topology": 4}, r"topology\.graph: "),
        ({"metrics": (Accuracy,)}, "metrics: "),
        ({"twins": (3,)}, r"twins\[0\]: "),
        ({"metrics": (Accuracy(), Accuracy(every=2))}, "metrics: "),
        ({"metrics": (Drift(), Drift(rho=1.0))}, "drift twice, .* give them another label each, or leave one out"),
    ],
)
def test_impossible_runs_are_refused(fields, message):
    with pytest.raises(ValueError, match=message):
        Run(**fields)
