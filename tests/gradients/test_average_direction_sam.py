"""The centralized baseline: its steps against plain PyTorch, its spread against D-SGD's, and what it refuses."""

import copy
import math
import warnings
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import dsgd
from dsgd.config_parsing import load_config
from dsgd.data import Digits, NoData
from dsgd.ensemble.kernels.draws import Pass, drawing
from dsgd.ensemble.perturbations import Noise
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.gossip.strategies import Plan
from dsgd.gradients import AverageDirectionSam
from dsgd.gradients.stationary_spread import stationary_spread
from dsgd.models import Quadratic
from dsgd.parallel.optimizers import check_many_models
from dsgd.training import Run, Sgd, Task
from dsgd.training.gathering import gather_parameters
from dsgd.training.simulation import Simulation
from tests.helpers.forks import ended
from topologies import OnePeerExponential, Periodic, Static, Topology

NAME, CPU = "average_direction_sam", torch.device("cpu")
RING = Static(Topology("ring", 6))
IN_PIECES = "topology.graph=erdos_renyi topology.graph.p=0.01 topology.allow_disconnected=true"


def loaded(overrides):
    return load_config({"task": {"name": "digits", "train_size": 256}, "batch_size": 8}, overrides.split())


def advanced(run):
    simulation = Simulation(run, Local(run.n), CPU)
    world = simulation.start()
    for _ in range(run.steps):
        world = simulation.advance(world)
    return simulation, world


class Attending(nn.Module):
    """Attention over the rows of an image, batch normalisation and dropout."""

    def __init__(self):
        super().__init__()
        self.attention = nn.MultiheadAttention(8, 2, batch_first=True)
        self.head = nn.Sequential(nn.Linear(64, 6), nn.BatchNorm1d(6), nn.Tanh(), nn.Dropout(0.3), nn.Linear(6, 10))

    def forward(self, x):
        rows = x.view(-1, 8, 8)
        return self.head((rows + self.attention(rows, rows, rows)[0]).flatten(1))


@pytest.mark.slow
def test_it_is_a_plain_loop_over_one_module(small):
    """The loop takes mini-batches and random numbers from dsgd, and nothing else."""
    torch.manual_seed(0)
    module, n, size, lr, beta = Attending().double(), 4, 8, 0.3, 0.5
    run = small(model=copy.deepcopy(module), gradient=NAME, batch_size=size, steps=4, lr=lr, optimizer=Sgd(beta))
    simulation, world = advanced(run)

    # On a ring of four, W has the eigenvalues 1/3, 1/3 and -1/3 beside 1.
    S = sum((1 + mu * beta) / ((1 - mu**2) * (1 - beta**2) * (1 - mu * beta)) for mu in (1 / 3, 1 / 3, -1 / 3)) / n
    optimizer, leaves = torch.optim.SGD(module.parameters(), lr=lr, momentum=beta), list(module.parameters())
    offsets = torch.zeros(n, len(parameters_to_vector(leaves)), dtype=torch.float64)

    def at(point, x, y, seed):
        """Return a copy of the module at the point, and its losses."""
        one = copy.deepcopy(module)
        vector_to_parameters(point, one.parameters())
        with drawing(seed, CPU):
            return one, cross_entropy(one(x), y, reduction="none")

    def gradient(one, loss):
        return parameters_to_vector(torch.autograd.grad(loss, list(one.parameters()), retain_graph=True))

    for step in range(run.steps):
        w, total, variances = parameters_to_vector(leaves).detach(), 0, []
        z = torch.from_numpy(Noise(step, simulation.replicas.rows).coefficients(size, "spread"))
        for j, (x, y) in enumerate(zip(*simulation.feed.examples(step), strict=True)):
            seed = Pass(simulation.replicas.rows, step, w).seed(j)
            for point in (w + offsets[j], w - offsets[j]):
                one, losses = at(point, x, y, seed)
                total = total + gradient(one, losses.mean()) / (2 * n)
            one, losses = at(w, x, y, seed)
            each = torch.stack([gradient(one, loss) for loss in losses])
            offsets[j] = lr * math.sqrt(S / size) * z[j] @ (each - each.mean(dim=0)) / math.sqrt(size - 1)
            variances.append(one.head[1].running_var)
        module.head[1].running_var = torch.stack(variances).mean(dim=0)
        for leaf, part in zip(leaves, total.split([leaf.numel() for leaf in leaves]), strict=True):
            leaf.grad = part.view_as(leaf)
        optimizer.step()

    found = gather_parameters(simulation, world.ensemble)
    for name, leaf in [*module.named_parameters(), ("head.1.running_var", module.head[1].running_var)]:
        torch.testing.assert_close(found[name], leaf.detach().expand_as(found[name]), rtol=1e-8, atol=1e-10)


def test_the_replicas_are_one_model_and_send_what_centralized_sgd_sends(small):
    run = small(gradient=NAME, local_steps=2, gossip={"name": "repeated", "times": 2}, lr=0.5, steps=6)
    (_, world), (_, of_sgd) = advanced(run), advanced(small(algorithm="centralized", lr=0.5, steps=6))
    p = world.ensemble.params.matrix
    assert torch.equal(p, p[:1].expand_as(p))
    assert world.bytes_sent == of_sgd.bytes_sent
    assert float((p - of_sgd.ensemble.params.matrix).abs().max()) > 1e-3


def by_impulses(schedule, order, plan, optimizer):
    """Return S as a sum over single gradients of one replica, which the steps of D-SGD carry on."""
    n, period, total = schedule.n, schedule.period, 0.0
    for first in range(period):
        w = torch.zeros(n, n, dtype=torch.float64)
        sgd = torch.optim.SGD([w], lr=1.0, **optimizer)
        for t in range(first, first + 120):
            W = torch.from_numpy(schedule(t).sparse().toarray()).matrix_power(plan.rounds)
            W = (1 - plan.share) * torch.eye(n).double() + plan.share * W
            if order == "combine_then_adapt":
                w.copy_(W @ w)
            total += float((w - w.mean(dim=0)).square().sum())
            if order == "consensus":
                w.copy_(W @ w)
            w.grad = torch.eye(n).double() * (t == first)
            sgd.step()
            if order == "adapt_then_combine":
                w.copy_(W @ w)
    return total / (n * period)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schedule", "order", "plan", "optimizer"),
    [
        (RING, "combine_then_adapt", Plan(), {}),
        (RING, "consensus", Plan(2, 0.5), {"momentum": 0.7}),
        (Static(Topology("exponential", 6)), "adapt_then_combine", Plan(), {"momentum": 0.7, "nesterov": True}),
        (Periodic(RING, 2), "combine_then_adapt", Plan(), {"momentum": 0.5}),
        (OnePeerExponential(6), "consensus", Plan(), {"momentum": 0.5, "nesterov": True}),
    ],
)
def test_the_stationary_spread_is_that_of_the_recursion(schedule, order, plan, optimizer):
    expected = by_impulses(schedule, order, plan, optimizer)
    assert stationary_spread(schedule, order, plan, **optimizer) == pytest.approx(expected, rel=1e-8)


def traces(run):
    """Return the mean Tr Xi of D-SGD and of the baseline's perturbations, in the second half of the run."""
    run = replace(run, metrics=("consensus", "gauges"), measure_every=1)
    return [
        np.mean([one[column] for one in dsgd.train(replace(run, gradient=gradient)).history[run.steps // 2 :]])
        for gradient, column in (("plain", "trace_xi"), (NAME, "gauge_trace_xi"))
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param(
            {"algorithm": "adapt_then_combine", "optimizer": Sgd(momentum=0.8), "lr": 0.0004, "steps": 600},
            marks=pytest.mark.thorough,
        ),
        pytest.param({"local_steps": 3}, marks=pytest.mark.thorough),
        {"graph": "complete", "batch_size": 96},  # six epochs in a step
        {"task": Task(NoData()), "model": Quadratic(50, (0.5, 1.0)), "batch_size": "full", "gradient_noise": 1.0},
    ],
    ids=lambda settings: ",".join(settings),
)
def test_below_the_edge_the_perturbations_have_the_trace_that_the_ring_reaches(small, settings):
    usual = {"task": Task(Digits(train_size=128)), "n": 8, "batch_size": 8, "lr": 0.002, "steps": 150}
    of_ring, of_baseline = traces(small(**usual | settings))
    assert of_baseline == pytest.approx(of_ring, rel=0.15)


def test_one_replica_with_the_joint_batch_has_the_spread_of_the_graph_that_it_names():
    alone = loaded(f"gradient={NAME} topology.n=1 batch_size=128 gradient.graph=ring gradient.n=16")
    assert alone.method == loaded(f"gradient={NAME}").method
    assert alone.method.sampling == pytest.approx(math.sqrt(2.4096 / 8), rel=1e-4)


@pytest.mark.parametrize(
    ("named", "own"),
    [
        ("gradient.graph=star gradient.weights=lazy", "topology.graph=star topology.weights=lazy"),
        ("gradient.graph=ring topology.schedule=random_matching", ""),
        ("gradient.order=adapt_then_combine", "algorithm=adapt_then_combine"),
        ("gradient.batch_size=2", "batch_size=2"),
        ("algorithm=centralized", "algorithm=consensus"),
    ],
)
def test_its_parameters_stand_in_for_the_runs(named, own):
    assert loaded(f"gradient={NAME} {named}").method == loaded(f"gradient={NAME} {own}").method


def test_a_stored_configuration_follows_a_new_graph():
    stored = loaded(f"gradient={NAME}").describe()
    assert load_config(stored, ["topology.n=8"]).method == loaded(f"gradient={NAME} topology.n=8").method


def test_the_file_of_its_graph_decides_the_result(tmp_path):
    (graph := tmp_path / "graph.edgelist").write_text("0 1\n1 2\n")
    assert Run(gradient=AverageDirectionSam(str(graph), 3)).files() == (graph,)


@pytest.mark.parametrize(
    ("key", "overrides"),
    [
        ("gradient.n", "topology.n=1"),
        ("gradient.n", "gradient.graph=ring gradient.n=129"),
        ("gradient.graph", "gradient.n=4"),
        ("gradient.graph", "gradient.graph=rign"),
        ("gradient.samples", "gradient.samples=0"),
        ("gradient.batch_size", "gradient.batch_size=256"),
        ("batch_size", "batch_size=full"),
        ("batch_size", "batch_size=1"),
        ("algorithm", "algorithm=gradient_tracking"),
        ("optimizer", "optimizer=adamw lr=0.01"),
        ("gossip", "gossip=adaptive"),
        ("starts", "starts=own"),
        ("topology.schedule", "topology.schedule=random_matching"),
        ("topology.graph", "topology.graph=complete algorithm=adapt_then_combine"),
        ("topology.graph", "topology.n=3 algorithm=combine_then_adapt optimizer.momentum=0.5"),
        ("topology.graph", f"{IN_PIECES} local_steps=2"),
        ("topology.graph", IN_PIECES),
        ("topology.n", "local_steps=100000"),
    ],
)
def test_what_has_no_stationary_spread_is_refused(key, overrides):
    with pytest.raises(UserError, match=f"^{key}: got "):
        loaded(f"gradient={NAME} {overrides}")


@pytest.mark.slow
def test_wrapped_it_takes_the_steps_of_a_run_of_one_replica(small):
    torch.manual_seed(0)
    module = nn.Sequential(nn.Flatten(), nn.Linear(64, 5), nn.BatchNorm1d(5), nn.Tanh(), nn.Linear(5, 10)).double()
    gradient = AverageDirectionSam("ring", 8, batch_size=2, samples=2)
    run = small(n=1, model=copy.deepcopy(module), gradient=gradient, optimizer=Sgd(0.9, True), batch_size=16, steps=3)
    simulation, world = advanced(run)
    optimizer = dsgd.wrap(gradient, module, torch.optim.SGD(module.parameters(), 0.1, 0.9, nesterov=True))
    for step in range(run.steps):
        x, y = simulation.feed.examples(step)
        optimizer.step(x[0], y[0])
    torch.testing.assert_close(parameters_to_vector(module.parameters()), world.ensemble.params.matrix[0])
    with pytest.raises(UserError, match=r"^algorithm: got "):
        check_many_models(optimizer)


@pytest.mark.parametrize(
    ("key", "gradient", "create"),
    [
        ("gradient", AverageDirectionSam(), torch.optim.SGD),
        ("gradient", AverageDirectionSam("ring", 8), torch.optim.SGD),
        ("optimizer", AverageDirectionSam("ring", 8, batch_size=2), torch.optim.Adam),
        ("optimizer", AverageDirectionSam("ring", 8, batch_size=2), partial(torch.optim.SGD, dampening=0.5)),
    ],
)
def test_wrap_refuses_it_without_a_known_spread(key, gradient, create):
    module = nn.Linear(2, 2)
    with pytest.raises(UserError, match=f"^{key}: got "):
        dsgd.wrap(gradient, module, create(module.parameters(), lr=0.1))


def warned(overrides):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        end = advanced(loaded(overrides))[1].ensemble.params.matrix
    return [str(one.message) for one in caught], end


@pytest.mark.parametrize(("overrides", "word"), [("clip_norm=1", "clip_norm"), ("task.partition=shards", "shards")])
def test_it_warns_of_what_its_spread_leaves_out(overrides, word):
    (said,), _ = warned(f"gradient={NAME} steps=1 {overrides}")
    assert word in said


COMPLETE = "topology.graph=complete algorithm="


@pytest.mark.slow
@pytest.mark.parametrize(
    "overrides",
    [
        "topology.n=1",
        "algorithm=centralized",
        "batch_size=full",
        "batch_size=full gradient_noise=0.1",
        "batch_size=full task.partition=shards",
        "topology.n=3 algorithm=adapt_then_combine",
        "gradient.source=stationary gradient.source.n=1",
        "gradient.source=stationary topology.n=1",
        f"{COMPLETE}adapt_then_combine local_steps=2",
        f"{COMPLETE}streaming_diloco local_steps=2",
        *(
            COMPLETE + name
            for name in dsgd.algorithms.ALGORITHMS
            if name not in ("relay_sgd", "noloco", "streaming_diloco", "ad_psgd")
        ),
    ],
)
def test_weight_diversity_warns_once_exactly_where_it_is_plain_sgd(overrides):
    overrides = f"topology.n=4 steps=6 dtype=float64 model.widths=[4] gradient=weight_diversity {overrides}"
    plain = " ".join(word for word in overrides.split() if not word.startswith("gradient."))
    (said, end), (_, of_plain) = warned(overrides), warned(f"{plain} gradient=plain")
    assert len(said) == (float((end - of_plain).abs().max()) < 1e-12)
    assert all("plain SGD" in one and f"gradient={NAME}" in one for one in said)


@pytest.mark.slow
def test_the_command_warns_in_one_line_however_often_it_checks_the_run(tmp_path):
    words = ["run", "task=digits", "topology.n=1", "gradient=weight_diversity", "steps=2", "--dry-run"]
    status, _, err = ended(*words, cwd=tmp_path)
    assert status == 0, err
    (said,) = [line for line in err.splitlines() if NAME in line]
    assert said.startswith("warning: gradient: got weight_diversity, which is plain SGD")
