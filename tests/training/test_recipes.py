"""Each part of a training recipe gives the numbers of a plain PyTorch loop, on every backend and after resuming."""

from collections import OrderedDict
from copy import deepcopy
from dataclasses import replace
from functools import partial

import pytest
import torch
from torch import nn, optim
from torch.nn.functional import cross_entropy
from torch.nn.utils import clip_grad_norm_, parameters_to_vector, vector_to_parameters
from torch.optim import lr_scheduler

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.data import Crop, Digits, Dirichlet
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.models import Mlp
from dsgd.training import AdamW, Grouped, Sgd, Task, TorchOptimizer, TorchScheduler
from dsgd.training.simulation import Simulation
from tests.helpers.fusion import Calls, classifier, with_formulas

UNEVEN = Task(Digits(train_size=64), Dirichlet(0.3, 3))


def ours(run, **how):
    params = dsgd.train(run, **how).params
    return torch.cat([leaf.flatten(1) for name, leaf in params.items() if "running" not in name], dim=1)


def by_hand(run, create=lambda module: optim.SGD(module.parameters(), 0.1), schedule=None, smoothing=0.0):
    """Adapt, then combine, with a module and an optimizer of torch for each replica, on the run's mini-batches."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    modules = [deepcopy(simulation.network.module) for _ in range(run.n)]
    optimizers = [*map(create, modules)]
    schedulers = [*map(schedule, optimizers)] if schedule else []
    W = torch.from_numpy(run.topology(0).sparse().toarray()).to(simulation.data.dtype)
    for step in range(run.steps):
        for j, (module, optimizer) in enumerate(zip(modules, optimizers, strict=True)):
            (x,), (y,) = simulation.feed.of([j]).examples(step)
            optimizer.zero_grad()
            for part in torch.arange(len(y)).split(run.micro_batch_size or len(y)):
                with torch.autocast("cpu", torch.bfloat16, enabled=run.precision == "bf16"):
                    loss = cross_entropy(module(x[part]).to(x.dtype), y[part], label_smoothing=smoothing)
                (loss * len(part) / len(y)).backward()
            if run.clip_norm:
                clip_grad_norm_(module.parameters(), run.clip_norm)
            optimizer.step()
        for scheduler in schedulers:
            scheduler.step()
        mixed = W @ torch.stack([parameters_to_vector(module.parameters()).detach() for module in modules])
        for module, row in zip(modules, mixed, strict=True):
            vector_to_parameters(row.clone(), module.parameters())
    return mixed


def two_groups(kind, chosen, own, **rest):
    def create(module):
        named = [*module.named_parameters()]
        groups = [[leaf for name, leaf in named if chosen(name) == wanted] for wanted in (True, False)]
        return kind([{"params": groups[0], **own}, {"params": groups[1]}], lr=0.1, **rest)

    return {"create": create}


def is_bias(name):
    return name.endswith("bias")


CYCLE = {"max_lr": 0.3, "total_steps": 8, "cycle_momentum": False}
STEPPED = partial(lr_scheduler.StepLR, step_size=3)
RECIPES = {
    "smoothing with mixup": ({"loss": "label_smoothing", "augment": [Crop(1), "mixup"]}, {"smoothing": 0.1}),
    "smoothing": ({"loss": "label_smoothing"}, {"smoothing": 0.1}),
    "torch's loss": ({"loss": nn.CrossEntropyLoss(label_smoothing=0.25)}, {"smoothing": 0.25}),
    "torch's function": ({"loss": cross_entropy, "augment": "mixup"}, {}),
    "clipping": ({"clip_norm": 0.9}, {}),
    "augmented full batches": ({"augment": "flip", "batch_size": "full"}, {}),
    "micro-batches, batch norm": ({"micro_batch_size": 5, "batch_size": 8, "model": Mlp((8,), norm="batch")}, {}),
    "small shards, batch norm": ({"task": UNEVEN, "batch_size": 16, "model": Mlp((8,), norm="batch")}, {}),
    "small shards, padded": ({"task": UNEVEN, "batch_size": 16, "augment": [Crop(1), "flip"]}, {}),
    "small shards, padded and fused": ({"task": UNEVEN, "batch_size": "full", "model": Mlp((8,), norm="layer")}, {}),
    "unequal full batches": ({"task": UNEVEN, "batch_size": "full", "augment": "mixup"}, {}),
    "decay of weights": (
        {"optimizer": Sgd(0.9, True, 0.1, "weights")},
        two_groups(optim.SGD, is_bias, {"weight_decay": 0}, momentum=0.9, nesterov=True, weight_decay=0.1),
    ),
    "AdamW's decay": ({"optimizer": AdamW(decay="weights")}, two_groups(optim.AdamW, is_bias, {"weight_decay": 0})),
    "groups": (
        {"optimizer": Grouped(("*.bias",), Sgd(0.5), 3.0, partial(optim.SGD, momentum=0.9))},
        two_groups(optim.SGD, is_bias, {"lr": 0.3, "momentum": 0.5}, momentum=0.9),
    ),
    "scheduler": ({"learning_rate": STEPPED, "lr": 0.1}, {"schedule": STEPPED}),
    "scheduler by name": (
        {"learning_rate": {"name": "torch", "kind": "OneCycleLR", "options": CYCLE}},
        {"schedule": partial(lr_scheduler.OneCycleLR, **CYCLE)},
    ),
    **{
        kind: (
            {"optimizer": {"name": "torch", "kind": kind.lower()}},
            {"create": lambda module, kind=kind: getattr(optim, kind)(module.parameters(), lr=0.1)},
        )
        for kind in ("Adafactor", "NAdam", "Rprop")
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("name", RECIPES)
def test_it_ends_where_a_loop_of_torch_ends(name, small):
    settings, loop = RECIPES[name]
    run = small(algorithm="adapt_then_combine", steps=8, **settings)
    torch.testing.assert_close(ours(run), by_hand(run, **loop), rtol=0, atol=1e-9)


def test_bf16_is_torchs_autocast_on_float32_replicas(small):
    run = small(algorithm="adapt_then_combine", steps=1, dtype="float32", precision="bf16")
    torch.testing.assert_close(ours(run), by_hand(run), rtol=0, atol=1e-6)
    assert (ours(run) - ours(replace(run, precision="full"))).abs().max() > 2e-5


def test_tf32_is_allowed_in_steps_alone(small):
    seen = []
    run = small(
        dtype="float32", precision="tf32", augment=lambda x: seen.append(torch.backends.cuda.matmul.allow_tf32) or x
    )
    dsgd.train(run)
    assert (set(seen), torch.backends.cuda.matmul.allow_tf32) == ({True}, False)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["average_direction_sam", "m_sam", "imb_sam", "csam", "tram", "rsgs"])
def test_micro_batches_change_no_gradient_method_also_on_small_shards(method, small):
    run = small(gradient=method, steps=2, task=UNEVEN, batch_size=16, model=Mlp((8,), norm="layer"))
    torch.testing.assert_close(ours(replace(run, micro_batch_size=9)), ours(run), rtol=0, atol=1e-12)


def whole_recipe(small, **more):
    optimizer = Grouped(
        ("*.bias",), TorchOptimizer("NAdam", {"betas": [0.8, 0.9]}), 0.1, Sgd(0.9, True, 0.01, "weights")
    )
    settings = {"augment": [Crop(1), "flip", "mixup"], "loss": "label_smoothing", "clip_norm": 1.0, "gradient": "sam"}
    return small(optimizer=optimizer, learning_rate=TorchScheduler(0.1, "StepLR", {"step_size": 4}), **settings, **more)


@pytest.mark.slow
def test_a_recipe_is_recorded_and_resumed(small, tmp_path):
    run = whole_recipe(small, steps=6, task=UNEVEN, batch_size=16, micro_batch_size=8)
    dsgd.train(replace(run, steps=3), out=tmp_path / "run", checkpoint_every=2)
    dsgd.train(run, out=tmp_path / "run", resume=True)
    loaded = dsgd.load(tmp_path / "run")
    assert loaded.run == run
    torch.testing.assert_close(dict(loaded.params), dict(dsgd.train(run).params), rtol=0, atol=0)


@pytest.mark.slow
def test_runs_with_a_recipe_are_trained_together_unless_their_mini_batches_differ(small):
    runs, backend = [whole_recipe(small, steps=3, seed=seed) for seed in range(2)], LocalBackend("cpu")
    assert backend.packs(runs) == [[0, 1]]
    assert backend.packs([replace(run, task=UNEVEN, batch_size=16) for run in runs]) == [[0], [1]]
    for run, result in zip(runs, backend.train_pack(runs, [[], []]), strict=True):
        torch.testing.assert_close(dict(result.params), dict(dsgd.train(run).params), rtol=0, atol=1e-10)


@pytest.mark.slow
@pytest.mark.thorough
def test_a_recipe_is_the_same_in_processes(small, tmp_path):
    run = whole_recipe(small, steps=6, task=UNEVEN, batch_size=16, micro_batch_size=8)
    found = dsgd.train(run, backend="processes", out=tmp_path / "run", checkpoint_every=2)
    torch.testing.assert_close(dict(found.params), dict(dsgd.train(run).params), rtol=0, atol=1e-10)


@pytest.mark.slow
@pytest.mark.filterwarnings("error:model. got")
@pytest.mark.parametrize("backend", ["aot_eager", pytest.param("inductor", marks=pytest.mark.thorough)])
def test_one_compilation_serves_all_replicas_and_steps(small, monkeypatch, backend):
    from torch._dynamo.utils import counters

    torch.compiler.reset()
    if backend != "inductor":  # whose C++ compiler takes most of a minute

        def without_inductor(module, options, real=torch.compile, **how):
            assert options == {"fallback_random": True}  # or inductor would draw other dropout masks
            return real(module, backend=backend, **how)

        monkeypatch.setattr(torch, "compile", without_inductor)
    # On a GPU the rule allows dropout.
    monkeypatch.setattr("dsgd.checks.module_check.gains_by_compiling", lambda *_: True)
    module = with_formulas(nn.BatchNorm1d(7), nn.Dropout(0.2))
    run, before = small(model=module, gradient="sam", fusion="never", steps=3), counters["stats"]["unique_graphs"]
    compiled = dsgd.train(replace(run, compile=True))
    assert counters["stats"]["unique_graphs"] == before + 1
    torch.testing.assert_close(dict(compiled.params), dict(dsgd.train(run).params), rtol=0, atol=1e-9)


def by_rows(layer):
    return classifier((1, 8, 8), Calls(lambda x, layer: layer(x[:, 0])[0], layer), classes=10)


def by_cell(x, cell):
    state = None
    for row in x[:, 0].unbind(dim=1):
        state = cell(row, state)
    return state


def standard_layers():
    layers = [nn.Sequential(nn.Linear(width, 7), nn.LayerNorm(7), nn.GELU()) for width in (64, 7, 7, 7)]
    return nn.Sequential(nn.Flatten(), *layers, nn.Linear(7, 10))


NOT_COMPILED = {
    "a chain of linear layers": dict,
    "fused blocks": lambda: {"model": with_formulas()},
    "a branch on a value": lambda: {"model": with_formulas(Calls(lambda x: x if x.max() < 1e4 else x / 2))},
    "dropout": lambda: {"model": with_formulas(nn.Dropout(0.1)), "fusion": "never"},
    "a convolution": lambda: {"model": nn.Sequential(nn.Conv2d(1, 1, 1), with_formulas()), "fusion": "never"},
    "layers of torch": lambda: {"model": standard_layers(), "fusion": "never"},
    "few operations": lambda: {"model": classifier((1, 8, 8), nn.Tanh(), classes=10), "fusion": "never"},
    "a recurrent layer": lambda: {"model": by_rows(nn.GRU(8, 3, batch_first=True)), "fusion": "never"},
}


@pytest.fixture
def compiled_passes(monkeypatch):
    """Return the list of the passes through `torch.compile`, which compiles nothing."""
    passes = []
    monkeypatch.setattr(torch, "compile", lambda module, **_: lambda x: passes.append(x) or module(x))
    return passes


@pytest.mark.parametrize("case", NOT_COMPILED)
def test_compile_changes_nothing_where_it_would_be_slower(small, compiled_passes, case):
    run = small(steps=2, **NOT_COMPILED[case]())
    asked, usual = dsgd.train(replace(run, compile=True)), dsgd.train(run)
    assert not compiled_passes
    assert asked.execution == f"{usual.execution}; not compiled, since no gain is expected"
    torch.testing.assert_close(dict(asked.params), dict(usual.params), rtol=0, atol=0)


def test_compile_leaves_clipped_examples_under_vmap(small, compiled_passes):
    run = small(task=UNEVEN, model=with_formulas(), gradient="dp_sgd", fusion="never", steps=2)
    asked = dsgd.train(replace(run, compile=True))
    assert len(compiled_passes) <= 2  # the comparison of vmap with the loop
    torch.testing.assert_close(dict(asked.params), dict(dsgd.train(run).params), rtol=0, atol=0)


def test_a_loop_over_recurrent_cells_is_compiled(small, compiled_passes):
    run = small(model=classifier((1, 8, 8), Calls(by_cell, nn.GRUCell(8, 3)), classes=10), steps=2, compile=True)
    dsgd.train(run)
    assert len(compiled_passes) == 2 * run.n


def test_settings_that_a_function_reads_from_a_class_tell_runs_apart():
    class Settings:
        factor = 0.5

    def make():
        return dsgd.Run(learning_rate=lambda o: lr_scheduler.ExponentialLR(o, Settings.factor), lr=1.0, steps=3)

    first, Settings.factor = make(), 0.25
    assert (first.when(1).lr, make().when(1).lr) == (0.5, 0.25)
    assert first != make()


class Forgetful(optim.SGD):
    """Counts its steps outside of its state."""

    count = 0

    def step(self):
        self.count += 1
        if self.count % 2:
            super().step()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"precision": "bf16"}, "precision: "),
        ({"precision": "tf32"}, "precision: "),
        ({"micro_batch_size": 3, "model": Mlp(norm="batch")}, "micro_batch_size: "),
        ({"optimizer": partial(optim.Adam, lr=0.001)}, "learning rate of the optimizer's own"),
        ({"optimizer": lambda leaves, lr: optim.Adam(leaves)}, "learning rate of the optimizer's own"),
        ({"loss": nn.CrossEntropyLoss(torch.rand(10))}, "loss: .*reduction"),
        ({"loss": nn.BCEWithLogitsLoss()}, "loss: "),
        (
            {"optimizer": lambda p, lr: optim.SGD([{"params": p[:1], "lr": 1}, {"params": p[1:]}], lr)},
            "optimizer's own",
        ),
        ({"clip_norm": None}, "clip_norm: "),
        ({"loss": cross_entropy, "task": "xor"}, "loss: "),
        ({"optimizer": optim.LBFGS}, "without a closure"),
        ({"optimizer": Forgetful}, "cannot be repeated"),
        ({"optimizer": TorchOptimizer("lr_scheduler")}, "kind: "),
        ({"optimizer": Grouped(("head.*",))}, "parameters: "),
        ({"learning_rate": lr_scheduler.ReduceLROnPlateau, "lr": 0.1}, "learning_rate: "),
        ({"learning_rate": TorchScheduler(0.1, "OneCycleLR", {"max_lr": 1, "total_steps": 20})}, "cycle_momentum"),
    ],
)
def test_what_would_train_otherwise_than_it_says_is_refused(settings, message, small):
    with pytest.raises(UserError, match=message):
        dsgd.train(small(**settings))


@pytest.mark.skipif(not hasattr(optim, "Muon"), reason="torch 2.9 brought Muon")
@pytest.mark.parametrize(
    ("pattern", "options", "message"),
    [
        ("*.weight", {}, r"^optimizer: got Muon for the parameter norm\.weight of shape \(8,\); expected "),
        ("norm.weight", {}, r"^optimizer: got Muon for the parameter norm\.weight of shape \(8,\); expected "),
        ("*.weight", {"momentum": -1.0}, r"got Muon, which fails \(ValueError: momentum"),
    ],
)
def test_a_parameter_that_the_optimizer_rejects_is_named(pattern, options, message, small):
    model = nn.Sequential(OrderedDict(flat=nn.Flatten(), hidden=nn.Linear(64, 8), norm=nn.RMSNorm(8)))
    model.add_module("head", nn.Linear(8, 10))
    with pytest.raises(UserError, match=message):
        dsgd.train(small(model=model, optimizer=Grouped((pattern,), TorchOptimizer("Muon", options))))
