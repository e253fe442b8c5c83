"""Every part runs on a GPU, gives the CPU's numbers where it draws nothing there, and keeps the host from waiting."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import dsgd
from dsgd.data import Digits, EmergingClasses, NoData, Shards, Text, Xor
from dsgd.ensemble import Noise, as_rows
from dsgd.gossip import Local
from dsgd.metrics import Drift
from dsgd.models import Cosine, Mlp
from dsgd.settings.registry import KINDS
from dsgd.training.gathering import gather_parameters
from dsgd.training.simulation import Simulation
from tests.helpers.host import outside_gpu, train_on_both
from tests.helpers.node_loops import example
from tests.helpers.own_algorithms import Median, Weighed
from tests.helpers.recurrent import SMALL_METRICS
from tests.helpers.rows import near
from tests.models.test_any_module import MODULES
from tests.training.test_token_weights import Language, texts

pytestmark = pytest.mark.gpu

TEXT = Text(train_size=64, test_size=8, context=4)
NEEDS = {  # beside the part's name
    "two_layer": {"task": Xor(test_size=8)},
    "sim_bn": {"task": Xor(test_size=8)},
    "quadratic": {"task": NoData(), "batch_size": 1},
    "quadratic_regression": {"task": NoData(), "batch_size": 1},
    "neural_lm": {"task": TEXT},
    "transformer": {"task": TEXT},
    "gpt": {"task": replace(TEXT, labels="each")},
    "resnet18": {"n": 1},
    "imagenet_resnet": {"n": 1, "model": {"name": "imagenet_resnet", "stem_stride": 1}, "lr": 1e-4},
    "dp_sgd": {"task": dsgd.Task(Digits(train_size=128), Shards())},
    "decor": {"task": dsgd.Task(Digits(train_size=128), Shards())},
    "csam": {"model": "cnn"},
    "d2": {"graph": "path"},
    "relay_sgd": {"graph": "path"},
    "streaming_diloco": {"algorithm": {"name": "streaming_diloco", "fragments": 1, "delay": 1}, "local_steps": 2},
    "compressed_diloco": {"graph": "complete"},
    "sparse_loco": {"graph": "complete"},
    "partial": {"gossip": {"name": "partial", "share": 0.5}},
    "overlapped_gossip": {"algorithm": "overlapped_gossip", "local_steps": 2},
    "adaptive": {"learning_rate": "cosine"},
    "repeated": {"gossip": {"name": "repeated", "times": 2}},
    "until": {"gossip": {"name": "until", "trace_xi": 1e-6}},
    "phases": {"gossip": {"name": "phases", "gossips": ["once", "adaptive"], "starts": [3]}},
}
KINDS_OF_PARTS = {kind: kind for kind in ("model", "gradient", "algorithm", "gossip")} | {"augmentation": "augment"}
CASES = {
    name: {field: [name] if field == "augment" else name} | NEEDS.get(name, {})
    for kind, field in KINDS_OF_PARTS.items()
    for name in KINDS[kind].table
}
CASES |= {name: {"optimizer": name} for name in ("adamw", "lamb")}
CASES |= {
    f"{name}, {n}": {"topology": {"graph": "ring", "n": n, "schedule": name}, "batch_size": 1}
    for name in ("random_matching", "permuted")
    for n in (4, 200)
}
CASES |= {
    name: {"topology": {"n": 7, "schedule": name}, "batch_size": 1}
    for name in ("base_k", "epidemic_oracle", "epidemic_local", "od_equidyn")
}
CASES |= {
    name: {"algorithm": {"name": "choco", "compressor": name}} for name in KINDS["compressor"].table if name != "top_k"
}
CASES |= {name: {"attack": name} for name in KINDS["attack"].table if name != "none"}
RULES = [name for name in KINDS["aggregation"].table if name != "weighted_mean"]
CASES |= {name: {"aggregation": name, "graph": "complete", "n": 6, "links": "lossy"} for name in RULES}
ABSENT = {"name": "table", "absent_in": [[0, 0, 1], [1, 1, 3], [2, 2]]}
ONE_WAY = {"name": "lossy", "probability": 0.4, "one_way": True}
JITTER = {"step_time": "10 ms", "spread": 0.5}
BATCH_NORM = {"model": {"name": "cnn", "channels": [4, 6], "norm": "batch"}}
CASES |= {
    "torch's optimizer": {"optimizer": torch.optim.Adam},
    "fair twins": {"twins": ["centralized", "average_direction_sam", "rotated", "own_spread"], "fair_twins": True},
    "baseline as a twin": {"twins": ["spectral_sam", "antithetic_rotation"], "n": 8},
    "baseline, batch norm": BATCH_NORM | {"gradient": "spectral_sam", "n": 16, "optimizer": "adamw", "lr": 1e-3},
    "mixed moments": {"optimizer": "adamw", "optimizer_state": "mix", "twins": ["sam"], "borrow_preconditioner": True},
    "reset": {"optimizer": {"name": "torch", "kind": "Adagrad"}, "optimizer_state": "reset", "local_steps": 2},
    "local parameters": {"local_parameters": ["3.*"], "algorithm": "gradient_tracking"},
    "batch norm, sam, CUDA graphs": BATCH_NORM | {"gradient": "sam", "fusion": "never"},
    "twins, CUDA graphs": {"model": "cnn", "twins": ["centralized", "average_direction_sam"], "fusion": "never"},
    "micro-batches": BATCH_NORM | {"micro_batch_size": 2, "clip_norm": 0.1},
    "unequal batches": {"task": {"name": "digits", "train_size": 62, "partition": "shards"}, "batch_size": "full"},
    "neighbours": {"algorithm": Median(), "graph": "star"},
    "unequal speeds": {"algorithm": "ad_psgd", "network": {"name": "lan", "spread": 1}, "links": [ABSENT, "lossy"]},
    "stale": {"model": Mlp((1000,), "relu", "batch"), "max_staleness": 2, "network": JITTER, "links": ABSENT},
    "stale, after the update": {"algorithm": "adapt_then_combine", "max_staleness": 1, "network": JITTER},
    "stale, a rule": {"max_staleness": 2, "network": JITTER, "attack": "sign_flip", "aggregation": "clipped_gossip"},
    "gossip learning": {"algorithm": example("gossip_learning.py", "GossipLearning")(), "max_staleness": 2},
    # It chooses all other nodes, whatever noise the device draws.
    "chosen peers": {"algorithm": example("dac.py", "Dac")(3), "links": ABSENT, "model": "cnn", "graph": "complete"},
    "compressed fragments": {
        "algorithm": {"name": "compressed_diloco", "delay": 1, "compressor": "quantized_top_k"},
        "graph": "complete",
        "local_steps": 3,
    },
    "a scalar": {"algorithm": Weighed()},
    "quarantine": {"not_finite": "quarantine"},
    "lossy": {"links": {"name": "lossy", "probability": 0.4}},
    "one way": BATCH_NORM | {"graph": "random_directed", "algorithm": "push_sum", "links": [ABSENT, ONE_WAY]},
    "absent nodes": {"links": ABSENT, "optimizer": "adamw", "lr": 0.01, "metrics": ["running_loss"]},
    "absent nodes, batch norm": BATCH_NORM | {"links": ABSENT, "algorithm": "diloco", "graph": "complete"},
}
DRIFT = {
    "task": EmergingClasses(Digits(train_size=200, test_size=200), base=8),
    "model": Cosine(Mlp((8,), "relu", "batch")),
    "metrics": [Drift(method="rsgs", batch_size=16, examples=32, replicas=2)],
}
DRAW = ("random_direction", "average_direction", "tram", "qsgd", "noise", "dp_sgd", "decor")
DECIDE_BY_NUMBERS = ("until", "quarantine", "torch's optimizer", *RULES, *(set(KINDS["attack"].table) - {"none"}))
DECIDE_BY_NUMBERS += ("stale, a rule", "gossip learning", "chosen peers")
DEEP = ("resnet18", "resnet20", "imagenet_resnet")  # resnet8 and test_protocol have their layers
STEPPED = [name for name in CASES if name not in DEEP]
STEPPED += [pytest.param(name, marks=pytest.mark.thorough) for name in DEEP]


def last_state(run, device, before_last=lambda: None):
    simulation = Simulation(run, Local(run.n), torch.device(device))
    world = simulation.advance(simulation.advance(simulation.start()))
    before_last()
    state = simulation.advance(world).ensemble
    if device == "cuda":
        torch.cuda.set_sync_debug_mode("default")
    return {name: leaf.cpu() for name, leaf in gather_parameters(simulation, state).items()}


@pytest.mark.parametrize("name", STEPPED)
def test_a_step(small, no_waiting, name):
    run = small(**CASES[name])
    found = last_state(run, "cuda", *([] if name in DECIDE_BY_NUMBERS else [no_waiting]))
    if name in DRAW:
        expected = last_state(run, "cuda")
    else:
        with outside_gpu():
            expected = last_state(run, "cpu")
    torch.testing.assert_close(found, expected, rtol=1e-7, atol=1e-9)


@pytest.mark.parametrize("name", KINDS["compressor"].table)
def test_a_message_has_the_bytes_of_the_cpus(name):
    x = torch.randn(3, 101, generator=torch.Generator().manual_seed(0)).round(decimals=1)  # with ties
    noise, compressor = Noise(0, ((0, 0), (0, 1), (0, 2))), KINDS["compressor"].table[name]()
    on_gpu, on_cpu = (compressor.compress(as_rows(x.to(device)), noise) for device in ("cuda", "cpu"))
    assert on_gpu.unpack(on_gpu.pack()[1:].cpu(), [1, 2]).equal(on_gpu.matrix[1:])
    # Which way a half is rounded may depend on the device's division.
    assert name in ("qsgd", "int8", "quantized") or on_gpu.pack().cpu().equal(on_cpu.pack())


# test_optimum.py and test_language_models.py have the other two.
@pytest.mark.parametrize("name", [name for name in KINDS["metric"].table if name not in ("optimum", "token_loss")])
def test_a_metric(small, name):
    """But for the scores of noise that is drawn on the device."""
    costly = "smoothing", "stability_edge", "uncertainty", "spectrum", "equivalence", "preconditioned", "landscape"
    metric = SMALL_METRICS[name] if name in costly else name
    parts = DRIFT if name == "drift" else {"task": Digits(train_size=64, test_size=40), "metrics": [metric]}
    run = small(steps=3, optimizer="adamw", lr=0.01, **parts)
    on_gpu, on_cpu = (result.history[-1] for result in train_on_both(run))
    on_cpu |= {
        key: on_gpu[key] for key in on_cpu if name == "uncertainty" and ("isotropic" in key or "leafwise" in key)
    }
    assert on_gpu == near(on_cpu, rel=0.05 if name == "equivalence" else 1e-4, abs=1e-7)


def test_a_concave_loss_has_no_normalised_alignment(small):
    parts = {"loss": lambda outputs, y: -outputs.square().mean(dim=-1), "metrics": [SMALL_METRICS["curvature"]]}
    result = dsgd.train(small(model="linear", steps=2, **parts), device="cuda")
    assert result.history[-1]["alignment_normalised"] is None


@pytest.mark.parametrize("statistics", ["local", "recalibrate"])
def test_the_running_statistics_of_the_averaged_model(small, statistics):
    run = small(model=Mlp((8,), "relu", "batch"), running_statistics=statistics, steps=2)
    on_gpu, on_cpu = (result.model().state_dict() for result in train_on_both(run))
    torch.testing.assert_close(on_gpu, on_cpu, check_device=False)


def test_tokens_that_weigh_equally(small):
    parts = {"task": texts(), "model": Language(), "metrics": ["accuracy", "perplexity"], "micro_batch_size": 2}
    run = small(loss="of_model", algorithm="centralized", batch_size=3, steps=2, **parts)
    on_gpu, on_cpu = (result.history[-1] for result in train_on_both(run))
    assert on_gpu == near(on_cpu, rel=1e-4, abs=1e-7)


def test_the_best_replicas_by_their_own_validation_examples(small):
    task = {"name": "validated", "source": {"name": "digits", "train_size": 64}, "size": 16, "partition": "shards"}
    run = small(task=task, steps=3, metrics=["accuracy"], own_tests=True, keep_best="own_validation_loss_replicas_mean")
    on_gpu, on_cpu = (dsgd.train(run, device=device).best for device in ("cuda", "cpu"))
    assert on_gpu.step == on_cpu.step
    torch.testing.assert_close(on_gpu.params, on_cpu.params)


@pytest.mark.parametrize(
    "name",
    [
        "cumulative batch norm",
        "attention dropout",
        "recomputed",
        "lazy",
    ],
)
def test_a_users_module_repeats_its_numbers_whatever_was_drawn_before(small, name):
    run = small(model=MODULES[name], n=2)
    once = last_state(run, "cuda")
    torch.rand(5, device="cuda")
    torch.testing.assert_close(last_state(run, "cuda"), once)


class Clamping(nn.Conv2d):
    """A layer whose Python decides by numbers, which no graph can repeat."""

    def forward(self, x):
        return super().forward(x if float(x.mean()) > 0.3 else -x)


def test_a_module_that_reads_numbers_is_not_captured_even_if_it_says_that_it_can_be(small):
    module = nn.Sequential(Clamping(1, 10, 8), nn.Flatten())
    module.capturable = True
    run = small(model=module)
    torch.testing.assert_close(last_state(run, "cuda"), last_state(run, "cpu"))


@pytest.mark.parametrize("model", ["mlp", "cnn"])
def test_a_users_loss_that_changes_over_the_run_is_not_frozen_into_a_graph(small, model):
    def on(device):
        weight = [1.0]
        run = small(model=model, fusion="never", loss=lambda outputs, y: weight[-1] * outputs.square().mean(dim=-1))
        return last_state(run, device, lambda: weight.append(5.0))

    torch.testing.assert_close(on("cuda"), on("cpu"))
