"""Runs fuse blocks of replicas by a fixed rule, keep the numbers of the loop, and say which path they took."""

import json
import random
from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.fusion import block, layers, plan
from dsgd.ensemble.kernels.vmap import FusedPass
from dsgd.ensemble.modules.verdict import Fusion
from dsgd.ensemble.objective import Batch
from dsgd.ensemble.params import Params
from dsgd.ensemble.threads import side_by_side
from dsgd.training.batched_runs import packs
from dsgd.training.loop import simulate
from dsgd.training.memory.allocations import Allocations, recorded
from dsgd.training.simulation import Simulation
from tests.helpers.fusion import Calls, classifier
from tests.helpers.post import everywhere

SHAPE = 1, 8, 8
DATA = {"name": "digits", "train_size": 128, "test_size": 24}


def cnn(*more):
    first = nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.2)
    return classifier(SHAPE, *first, *more, nn.Flatten(), nn.Linear(36, 32), nn.Tanh(), classes=10)


def shallow(*more):
    return classifier(SHAPE, nn.Conv2d(1, 4, 3, stride=2), *more, classes=10)


def normalised():
    return shallow(nn.BatchNorm2d(4), nn.ReLU(), nn.Dropout(0.2))


def run_of(model=normalised, **settings):
    usual = {"task": DATA, "n": 8, "batch_size": 4, "steps": 2, "lr": 0.1, "dtype": "float64", "metrics": []}
    return dsgd.Run(model=model, **usual | settings)


def assert_same(found, wanted):
    torch.testing.assert_close(found.params, wanted.params, rtol=0, atol=1e-11)
    for row, other in zip(found.history, wanted.history, strict=True):
        numbers = [name for name, value in other.items() if isinstance(value, float) and "rounding" not in name]
        assert [row[name] for name in numbers] == pytest.approx([other[name] for name in numbers], rel=1e-7, abs=1e-10)


@pytest.fixture
def passes(monkeypatch):
    """The replicas, and the copies of the weights, of each fused pass after the check."""
    found, forward = [], FusedPass.forward

    def noted(self, leaves, *others):
        if self.network.fusion.block:
            found.append((self.rows.stop - self.rows.start, len(next(iter(leaves.values())))))
        return forward(self, leaves, *others)

    monkeypatch.setattr(FusedPass, "forward", noted)
    return found


ACCURACY = {"name": "accuracy", "train_examples": 16, "every": 0}
MOMENTUM = {"name": "sgd", "momentum": 0.9}
TWINS = {"twins": ["centralized", "rotated"], "fair_twins": True, "metrics": [ACCURACY]}
SETTINGS = {  # each with passes that it must take, and no other pooled ones
    "sam": ({"model": lambda: cnn(), "gradient": "sam", "micro_batch_size": 2}, {(8, 8)}),
    "cumulative statistics": ({"model": lambda: shallow(nn.BatchNorm2d(4, momentum=None))}, {(8, 8)}),
    "centralized with clipping": ({"algorithm": "centralized", "clip_norm": 0.1}, {(8, 8)}),
    "centralized sam": ({"algorithm": "centralized", "gradient": "sam"}, {(8, 8)}),
    "twins": (TWINS | {"optimizer": MOMENTUM}, {(8, 8), (8, 1), (2, 2)}),
    "twins with adam": (TWINS | {"optimizer": {"name": "adamw", "eps": 1e-3}}, {(8, 8)}),
    "centralized": ({"model": lambda: cnn(), "algorithm": "centralized", "optimizer": MOMENTUM}, {(8, 1)}),
    "baseline": ({"gradient": "spectral_sam", "n": 16}, {(4, 4), (12, 12)}),
    "gradient comparison": ({"metrics": [{"name": "explained", "examples": 8}]}, {(14, 14)}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
def test_fused_runs_have_the_numbers_of_a_plain_loop(name, passes):
    settings, expected = SETTINGS[name]
    wanted = dsgd.train(run_of(**settings, plain=True))
    assert not passes
    assert_same(dsgd.train(run_of(**settings)), wanted)
    assert expected <= {*passes}
    assert all(one in expected for one in passes if one[1] == 1)


@pytest.mark.slow
def test_workers_and_stacked_runs_have_the_numbers_of_a_run_alone(passes):
    run = run_of(algorithm="centralized", metrics=[ACCURACY])
    runs = [replace(run, seed=seed) for seed in (0, 1)]
    alone = [dsgd.train(one) for one in runs]
    halves = (0, 1, 2, 3), (4, 5, 6, 7)
    on_workers = everywhere(halves, lambda place: simulate(Simulation(run, place, torch.device("cpu"))))[0]
    assert on_workers.execution == "fused in blocks of up to 4 replicas"
    assert_same(on_workers, alone[0])

    assert packs(runs) == [[0, 1]]
    for found, wanted in zip(dsgd.backends.LocalBackend().train_pack(runs, [[], []]), alone, strict=True):
        assert_same(found, wanted)
    assert (16, 16) in passes


def with_drawn_branch():
    factor = float(torch.rand(()))
    return shallow(Calls(lambda x: x + factor * (torch.rand(1) < 0.1)))


@pytest.mark.slow
@pytest.mark.parametrize(
    "model", [with_drawn_branch, lambda: shallow(nn.BatchNorm2d(4, momentum=float(torch.rand(()))))]
)
def test_seeds_whose_modules_differ_beyond_their_weights_are_not_stacked(model):
    assert packs([run_of(model, seed=seed) for seed in (0, 1)]) == [[0], [1]]


class Interrupts:
    def stepped(self, step):
        if step == 3:
            raise KeyboardInterrupt


@pytest.mark.slow
def test_a_resumed_run_has_the_same_bits_and_its_folder_names_the_path(tmp_path):
    run = run_of(dtype="float32", steps=5)
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run, out=tmp_path, checkpoint_every=2, observers=[Interrupts()])
    resumed = dsgd.train(run, out=tmp_path, resume=True, checkpoint_every=2)
    torch.testing.assert_close(resumed.params, dsgd.train(run).params, rtol=0, atol=0)
    summary = json.loads((resumed.folder / "summary.json").read_text())
    assert summary["execution"] == resumed.execution == "fused in blocks of up to 8 replicas"


@pytest.mark.slow
def test_commands_name_the_path_and_a_resumed_run_may_change_it(dsgd_command, tmp_path):
    settings = "task=digits", "model=cnn", "topology.n=2", "steps=2", "metrics=[]"
    assert "fused in blocks of up to 2" in "".join(dsgd_command("run", *settings, "--dry-run")[1:])
    assert "fused in blocks of up to 2" in dsgd_command("run", *settings, "--out", str(tmp_path / "run"))[1]
    assert "fusion=never turns it off" in dsgd_command("resume", str(tmp_path / "run"), "steps=3", "fusion=never")[1]
    assert dsgd_command("resume", str(tmp_path / "run"), "steps=4")[0] == 0
    assert dsgd.load(tmp_path / "run").model()(torch.zeros(1, *SHAPE)).shape == (1, 10)


def clamps_through_a_view(x):
    x = x + 0
    x.view(len(x), -1).clamp_max_(100)
    return x


def clamps_flattened(x):
    x = x + 0
    x.flatten(1).clamp_max_(100)
    return x


class KeepsItsPeak(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("peak", torch.tensor(100.0))

    def forward(self, x):
        self.peak = self.peak.maximum(x.detach().max())
        return x


def with_alias():
    module = cnn()
    module[2].register_buffer("count", module[1].num_batches_tracked)
    return module


def clips_its_gradient(x):
    if x.requires_grad:
        x.register_hook(lambda gradient: gradient.clamp(-100, 100))
    return x


def with_hook():
    module = shallow()
    module[0].weight.register_hook(lambda gradient: gradient.clamp(-100, 100))
    return module


REASONS = {
    "fusion=never": {"fusion": "never"},
    "plain=True": {"plain": True},
    "precision=bf16": {"precision": "bf16", "dtype": "float32"},
    "fewer than 2": {"n": 1, "topology": "complete"},
    "reads a tensor's value": {"model": lambda: shallow(Calls(lambda x: x if x.max() < 100 else x / 2))},
    "NumPy's or Python's": {"model": lambda: shallow(Calls(lambda x: x * random.random()))},
    "has hooks": {"model": with_hook},
    "reshaped tensor": {"model": lambda: shallow(Calls(clamps_flattened)), "dtype": "float32"},
    "attribute peak": {"model": lambda: shallow(KeepsItsPeak())},
    "two names": {"model": with_alias},
    "this call of rrelu": {"model": lambda: shallow(nn.RReLU())},
    "hook": {"model": lambda: shallow(Calls(clips_its_gradient)), "fusion": "always"},
    "in-place change": {"model": lambda: shallow(Calls(clamps_through_a_view)), "dtype": "float32"},
    "more than 131,072 weights": {"model": lambda: classifier(SHAPE, nn.Conv2d(1, 2100, 8), classes=10)},
}


@pytest.mark.slow
@pytest.mark.parametrize("reason", REASONS)
def test_the_result_says_why_replicas_were_not_fused(reason, passes):
    result = dsgd.train(run_of(**{"model": lambda: shallow(), "steps": 1, "n": 2} | REASONS[reason]))
    assert result.execution.startswith("one replica at a time, because")
    assert reason in result.execution
    assert not passes


@pytest.mark.slow
def test_always_overrides_the_rule_but_not_the_check():
    wide, hooked = (REASONS[reason]["model"] for reason in ("more than 131,072 weights", "has hooks"))
    ways = [dsgd.train(run_of(model, fusion="always", steps=1, n=2)).kernels for model in (wide, hooked)]
    assert ways == ["vmapped", "in_turn"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("faulty", "way"), [((torch.float32,), "vmapped"), ((torch.float32, torch.float64), "in_turn")]
)
def test_the_check_forgives_a_small_gap_only_if_it_vanishes_in_float64(monkeypatch, faulty, way):
    def linear(*given):
        outputs = layers.linear(*given)
        return outputs + 0.01 * (outputs.dtype in faulty) * (outputs - outputs.detach())

    monkeypatch.setitem(block.LAYERS_WITH_PLACES, nn.functional.linear, linear)
    assert network(cnn(), "cross_entropy", torch.randn(8, *SHAPE)).way == way


@pytest.mark.slow
def test_bf16_is_fused_on_request_if_the_check_passes_in_it(monkeypatch, passes):
    settings = {"precision": "bf16", "dtype": "float32", "n": 2, "steps": 1, "fusion": "always"}
    fused, plain = (dsgd.train(run_of(**settings, plain=plain)) for plain in (False, True))
    assert passes == [(2, 2)]
    torch.testing.assert_close(fused.params, plain.params, rtol=0, atol=3e-3)

    def linear(*given):
        outputs = layers.linear(*given)
        return outputs + (outputs.dtype == torch.bfloat16) * (outputs - outputs.detach())

    monkeypatch.setitem(block.LAYERS_WITH_PLACES, nn.functional.linear, linear)
    assert "because in bf16 the fused pass differs" in dsgd.train(run_of(**settings)).execution


@pytest.mark.slow
def test_a_built_in_model_is_checked_before_it_is_fused_in_bf16(passes):
    result = dsgd.train(run_of("mlp", precision="bf16", dtype="float32", n=2, steps=1, fusion="always"))
    assert (result.check["way"], passes) == ("vmapped", [(2, 2)])


def batch_of(module, rows, examples=4):
    net = network(module, "cross_entropy", torch.randn(4, *SHAPE))
    assert net.way == "vmapped"
    p = Params(0.1 * torch.randn(rows, net.layout.d), net.layout)
    return Batch(net, torch.randn(rows, examples, *SHAPE), torch.randint(10, (rows, examples))), p


@pytest.mark.slow
def test_a_branch_that_the_check_did_not_reach_takes_the_loop_with_a_warning():
    batch, p = batch_of(cnn(Calls(lambda x: x / x.max().item() if len(x) == 5 else x)), 3, examples=5)
    with pytest.warns(UserWarning, match="replica by replica, because the module or its loss reads"):
        found = batch.loss_and_grad(p)[1]
    assert found.matrix.equal(replace(batch, network=batch.network.unfused("")).loss_and_grad(p)[1].matrix)


@pytest.mark.slow
def test_threads_take_blocks_with_the_same_masks(monkeypatch, passes):
    batch, p = batch_of(cnn(), 11)
    whole = batch.loss_and_grad(p)[1].matrix
    monkeypatch.setattr(plan, "NUMBERS_PER_OPERATION", 1)
    with side_by_side(3):
        torch.testing.assert_close(batch.loss_and_grad(p)[1].matrix, whole)
    assert sorted(rows for rows, _ in passes) == [3, 4, 4, 11]


@pytest.mark.slow
def test_memory_beside_the_gradients_does_not_grow_with_the_replicas(monkeypatch):
    monkeypatch.setattr(plan, "NUMBERS_PER_OPERATION", 1)

    def peak(rows):
        batch, p = batch_of(cnn(), rows, examples=32)
        batch.loss_and_grad(p)
        with recorded(allocations := Allocations(2**30)):
            batch.loss_and_grad(p)
        return torch.tensor([size for size, _ in allocations.changes]).cumsum(0).max() - p.matrix.nbytes

    assert 1.5 * peak(4) < peak(32) < 1.05 * peak(8)


@pytest.mark.parametrize("threads", [1, 2, 7])
def test_blocks_cover_all_rows_and_leave_none_alone(threads):
    assert not plan.split_rows(2 * threads - 1, Fusion(block=8), threads)
    for rows in range(2 * threads, 70):
        blocks = [range(rows)[one] for one in plan.split_rows(rows, Fusion(block=8), threads)]
        assert [row for one in blocks for row in one] == [*range(rows)]
        assert {*map(len, blocks)} <= {*range(2, 9)}


def test_a_network_without_examples_for_its_check_takes_the_loop():
    assert network(with_hook(), "cross_entropy").way == "in_turn"
