"""Parameters that stay local: against a plain PyTorch loop, for every algorithm, and beside the other features."""

from contextlib import nullcontext
from copy import deepcopy
from dataclasses import dataclass, replace

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.checks.fit import sampler_of
from dsgd.ensemble.params import Scaled
from dsgd.errors import KnobError
from tests.helpers.algorithms import fitting
from tests.reference.ways import as_if_wide

TASK = {"name": "digits", "train_size": 200, "partition": {"name": "dirichlet", "alpha": 0.5}}
RUN = dsgd.Run(
    task=TASK,
    model={"name": "mlp", "widths": [4]},
    n=4,
    batch_size=8,
    steps=6,
    lr=0.1,
    dtype="float64",
    metrics=["consensus"],
    local_parameters=["3.*"],
)


def normalised():
    torch.manual_seed(0)
    layers = {"flat": nn.Flatten(), "first": nn.Linear(64, 5), "norm": nn.BatchNorm1d(5), "tanh": nn.Tanh()}
    module = nn.Sequential()
    for name, layer in (layers | {"other": nn.BatchNorm1d(5), "head": nn.Linear(5, 10)}).items():
        module.add_module(name, layer)
    return module.double()


def by_loop(run, module, is_shared, outer_step):
    """Return n modules after SGD with momentum; `outer_step(name, W, rows)` ends a round for each shared tensor."""
    data = run.task.data.load()
    x, y, sampler = torch.from_numpy(data.train.x).double(), torch.from_numpy(data.train.y), sampler_of(run, data)
    modules, W = [deepcopy(module) for _ in range(run.n)], torch.from_numpy(run.topology(0).toarray())
    optimizers = [torch.optim.SGD(one.parameters(), lr=0.1, momentum=0.9) for one in modules]
    for t in range(run.steps):
        for one, optimizer, own in zip(modules, optimizers, sampler.indices(t), strict=True):
            optimizer.zero_grad()
            cross_entropy(one(x[own]), y[own]).backward()
            optimizer.step()
        states = [one.state_dict() for one in modules]
        for name in filter(is_shared, states[0] if (t + 1) % run.local_steps == 0 else ()):
            mixed = outer_step(name, W, torch.stack([state[name].flatten() for state in states]).double())
            for state, row in zip(states, mixed, strict=True):
                state[name].copy_(row.view_as(state[name]) if state[name].is_floating_point() else state[name])
    return modules


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["adapt_then_combine", "diloco"])
def test_a_personal_head_and_local_batch_norm_train_as_in_a_plain_loop(algorithm):
    module, slow, momenta = normalised(), {}, {}
    start = {name: leaf.detach().flatten().clone() for name, leaf in module.named_parameters()}

    def outer_step(name, W, rows):
        if algorithm != "diloco" or name not in start:
            return W @ rows
        delta = slow.get(name, start[name]) - W @ rows
        momenta[name] = 0.9 * momenta.get(name, 0) + delta
        slow[name] = slow.get(name, start[name]) - 0.7 * (delta + 0.9 * momenta[name])
        return slow[name]

    settings = {"algorithm": algorithm, "local_steps": 2, "optimizer": {"name": "sgd", "momentum": 0.9}}
    run = replace(RUN, model=module, local_parameters=["head.*", "norm.*"], **settings)
    modules = by_loop(run, module, lambda name: name.startswith(("first", "other")), outer_step)
    with as_if_wide() if algorithm == "diloco" else nullcontext():  # where the optimizer works in place
        result = dsgd.train(run)
    for replica in (0, 3):
        torch.testing.assert_close(result.model(replica).state_dict(), modules[replica].state_dict())
    shared = 64 * 5 + 5 + 2 * 5 + (2 * 5 + 1)  # the first layer; the other norm with its statistics and their count
    assert result.history[-1]["bytes_sent"] == 3 * 8 * shared * 8  # gossips, messages of a ring, numbers, bytes
    leaves = [(name, result.params[name].flatten(1)) for name in start]
    squares = {name: float((leaf - leaf.mean(dim=0)).square().sum()) / run.n for name, leaf in leaves}
    of_shared = sum(square for name, square in squares.items() if name.startswith(("first", "other")))
    assert result.history[-1]["shared_consensus_distance"] == pytest.approx(of_shared**0.5)
    assert result.history[-1]["consensus_distance"] == pytest.approx(sum(squares.values()) ** 0.5)


class Apart(nn.Module):
    """Outputs of two layers that the loss `apart` judges each alone."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.local, self.shared = nn.Linear(64, 5), nn.Linear(64, 5)

    def forward(self, x):
        return torch.cat([self.local(x.flatten(1)), self.shared(x.flatten(1))], dim=1)


@dataclass(frozen=True)
class ByOutput:
    """A loss that is a sum over the outputs, so that the two layers of `Apart` do not affect each other."""

    def __call__(self, outputs, y):
        return (outputs - (y[..., None] == torch.arange(10)).to(outputs)).square().mean(dim=-1)


@dataclass(frozen=True)
class WithoutOptimizer:
    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        return state.at(step.mix(state.params + Scaled(grads, -step.at.lr)))


def run_apart():
    path = {"graph": "path", "n": 4, "weights": "lazy"}
    return replace(
        RUN, model=Apart(), loss=ByOutput(), topology=path, steps=3, fusion="never", local_parameters=["local.*"]
    )


@pytest.fixture(scope="module")
def alone():
    """The result of replicas that never gossip."""
    return dsgd.train(replace(run_apart(), local_steps=9, local_parameters=()))


@pytest.mark.slow
@pytest.mark.parametrize(
    "algorithm",
    ["centralized", "gradient_tracking", "ad_psgd", "push_sum", WithoutOptimizer()],
    ids=str,
)
def test_an_algorithm_trains_the_shared_part_as_ever_and_the_local_part_alone(algorithm, alone):
    run = run_apart()
    with as_if_wide():  # where the shortcuts would be taken
        found = dsgd.train(replace(run, algorithm=algorithm))
    usual = dsgd.train(replace(run, algorithm=algorithm, local_parameters=()))
    for name, leaf in found.params.items():
        torch.testing.assert_close(leaf, (alone if name.startswith("local") else usual).params[name])
    counts = 3 * 6 * 8 if algorithm == "push_sum" else 0  # a number beside each of its messages
    assert 2 * found.history[-1]["bytes_sent"] - counts == usual.history[-1]["bytes_sent"]


class Shared(Apart):
    """`Apart` without its local layer, whose outputs are 0."""

    def __init__(self):
        super().__init__()
        del self.local

    def forward(self, x):
        return nn.functional.pad(self.shared(x.flatten(1)), (5, 0))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["streaming_diloco", "sparse_loco", "choco"])
def test_masks_fragments_and_compressors_take_the_shared_part_for_the_whole_model(name):
    run = replace(
        RUN, **fitting(name, model=Apart(), loss=ByOutput(), steps=4, fusion="never", local_parameters=["local.*"])
    )
    found, usual = dsgd.train(run), dsgd.train(replace(run, model=Shared(), local_parameters=()))
    torch.testing.assert_close({name: found.params[name] for name in usual.params}, dict(usual.params))
    assert found.history[-1]["bytes_sent"] == usual.history[-1]["bytes_sent"]


@pytest.mark.slow
def test_stacked_runs_with_sam_and_repeated_gossip_end_as_each_alone():
    runs = [replace(RUN, seed=seed, gradient="sam", gossip={"name": "repeated", "times": 2}) for seed in range(2)]
    backend = LocalBackend("cpu")
    assert backend.packs(runs) == [[0, 1]]
    stacked, alone = backend.train_pack(runs, [(), ()])[1], backend.train(runs[1])
    torch.testing.assert_close(stacked.params, alone.params)
    assert stacked.history[-1]["bytes_sent"] == alone.history[-1]["bytes_sent"]


def test_a_fair_twin_averages_the_local_parameters_too_and_gives_them_no_outer_step():
    run = replace(RUN, topology={"n": 1}, task="digits", algorithm="diloco", local_steps=2)
    result = dsgd.train(replace(run, twins=["centralized", "own_spread"], fair_twins=True))
    assert result.history[-1]["centralized_distance"] < 1e-12
    assert result.history[-1]["own_spread_distance"] < 1e-12


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"local_parameters": ["head.*"]}, r"local_parameters: got 'head\.\*'.*1\.weight, 1\.bias, 3\.weight"),
        ({"local_parameters": "*"}, "local_parameters: .*leave a parameter to share"),
        ({"local_parameters": [3]}, "local_parameters: .*a list of names"),
        ({"optimizer": "adamw", "optimizer_state": "mix"}, "optimizer_state: .*local_parameters"),
    ],
)
def test_impossible_runs_are_refused_before_a_folder_is_made(settings, said, tmp_path):
    with pytest.raises((KnobError, dsgd.errors.ConfigError), match=said):
        dsgd.train(replace(RUN, **settings), out=tmp_path / "run")
    assert not (tmp_path / "run").exists()
