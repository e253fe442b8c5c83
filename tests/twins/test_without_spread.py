"""Where the replicas do not spread, every fair twin is the run itself: for each part of the registry."""

from dataclasses import replace

import numpy as np
import pytest

import dsgd
from dsgd.data import ByColumn, Digits, Shards, from_torch
from dsgd.errors import UserError
from dsgd.training import Task
from dsgd.training.run import twin_names
from dsgd.training.settings.registry import KINDS
from tests.gpu.test_every_part import NEEDS
from tests.helpers import own_modules
from tests.helpers.matrices import in_turn
from tests.helpers.own_algorithms import Median, Summed, Weighed
from tests.reference.cases import first_run
from tests.reference.rows import ROWS
from tests.training.test_token_weights import Language, texts
from topologies import Static, Topology

TWINS = ("centralized", "average_direction_sam", "rotated", "antithetic_rotation", "own_spread")
ROUNDING = 1e-10
EFFECT = 1e-5

# With these the replicas spread even on the complete graph, unless they have the same examples.
APART = {
    "algorithm=consensus": "the update is added after the average",
    "algorithm=overlapped_gossip": "the update is added after the average",
    "algorithm=extra": "the update is added after the average",
    "algorithm=diging": "the update is added after the average",
    "algorithm=momentum_tracking": "the update is added after the average",
    "algorithm=exact_diffusion": "it mixes by (I + W) / 2",
    "algorithm=choco": "it mixes compressed copies",
    "algorithm=choco/sign": "it mixes compressed copies",
    "algorithm=sparta": "it mixes a share of the parameters",
    "algorithm=streaming_diloco": "it mixes one fragment at a time",
    "algorithm=streaming_diloco/delay": "replicas keep a share of their local steps",
    "algorithm=compressed_diloco/halves": "it mixes one fragment at a time",
    "algorithm=compressed_diloco/delay": "replicas keep a share of their local steps",
    "gossip=partial": "it mixes a share",
    "gossip=adaptive": "it mixes a share as the learning rate falls",
    "gossip=phases": "one phase mixes a share",
    "local_steps=2": "replicas step alone between two averages",
}
ASYNCHRONOUS = ("ad_psgd",)  # their replicas take no common step, so no setting gives them twins
FALLING = {"learning_rate": {"name": "cosine", "lr": 0.1}}
BATCH_NORM = {"model": {"name": "mlp", "widths": [4], "norm": "batch"}}
MODULES = own_modules.HEALTHY | {name: make for name, (make, *_) in own_modules.ODD.items()}
# One module for each kind of state or of pass. tests/models trains all of them without twins.
CHOSEN_MODULES = (
    "convolution with batch norm",
    "lstm",
    "spectral norm",
    "experts",
    "frozen body",
    "scripted",
    "merges in eval",
    "norm limit",
    "frozen average",
    "cache in evaluation",
    "buffer from None",
    "complex",
    "reentrant checkpoint",
    "starts from data",
    "counter",
    "own generators",
)
# Its backward pass moves the running statistics a second time. Average-direction SAM has none at the twin itself.
RECOMPUTE = ("module reentrant checkpoint",)
OF_MODULES = {"task": own_modules.TASK, "n": 2, "batch_size": 12}
OF_RESNETS = {"n": 2, "steps": 1, "batch_size": 2, "task": Digits(train_size=12, test_size=2)}
DIGITS = Digits(train_size=48, test_size=8)


def cases():
    """Return the settings of each case by name. All parts of the reference simulator have its parameters."""
    found = {
        f"{setting}={row.name}": {setting: row.config} | (FALLING if setting == "gossip" else {})
        for setting in ("algorithm", "gossip")
        for row in ROWS[setting]
    }
    for gradient, rate in in_turn(ROWS["gradient"], ROWS["learning_rate"]):
        settings = {"gradient": gradient.config, "learning_rate": rate.config, "steps": 5}  # beyond every warmup
        found[f"gradient={gradient.name}, {rate.name}"] = settings
    for name in ("adaptive", "phases"):  # they mix fully at first
        found[f"gossip={name}"] |= {"steps": 6}
    found["algorithm=relay_sgd"] |= {"graph": "path", "n": 2}  # the only tree on which no message is late
    for name in ("streaming_diloco", "streaming_diloco/delay", "compressed_diloco/halves", "compressed_diloco/delay"):
        found[f"algorithm={name}"] |= {"local_steps": 2, "steps": 6}
    for name in ASYNCHRONOUS:
        del found[f"algorithm={name}"]
    for name in KINDS["model"].table:
        found[f"model={name}"] = {"task": DIGITS, "model": name} | NEEDS.get(name, {}) | {"steps": 2}
    found["model=gpt"] |= {"model": {"name": "gpt", "width": 8, "depth": 1, "heads": 2}}
    found["model=cnn"] |= {"model": {"name": "cnn", "channels": [2, 3]}}
    found["model=neural_lm"] |= {"model": {"name": "neural_lm", "embedding": 3, "width": 5}}
    found["model=resnet8"] |= OF_RESNETS
    del found["model=resnet18"], found["model=resnet20"]  # they have their own test
    del found["model=imagenet_resnet"]  # its batch normalisation is that of resnet20
    found["model=quadratic"] |= {"model": {"name": "quadratic", "curvature": 1.0}, "gradient_noise": 1.0}
    found |= {f"loss={name}": {"loss": name} for name in KINDS["loss"].table}
    found["loss=of_model"] |= {"task": texts(), "model": Language(), "batch_size": 3}
    found |= {f"augment={name}": {"task": DIGITS, "augment": [name]} for name in KINDS["augmentation"].table}
    for name in KINDS["partition"].table.keys() - {"index_lists"}:  # which reads the same shares from a file
        task = {"name": "digits", "train_size": 120, "test_size": 8, "partition": name}
        found[f"partition={name}"] = {"task": task, "n": 5}
    points = np.random.default_rng(0).normal(size=(30, 5)).astype(np.float32)
    examples = [{"x": x, "label": k % 2, "site": "abc"[k % 3]} for k, x in enumerate(points)]
    found["partition=by_column"] = {"task": Task(from_torch(examples, examples), ByColumn("site"))}
    found["loss=binary_cross_entropy"] |= {"task": from_torch(examples, examples)}
    for policy in ("mix", "local", "recalibrate"):
        found[f"running_statistics={policy}"] = BATCH_NORM | {"running_statistics": policy}
    found |= {f"own {type(one).__name__}": {"algorithm": one} for one in (Median(), Summed(), Weighed())}
    found |= {f"module {name}": OF_MODULES | {"model": MODULES[name]} for name in CHOSEN_MODULES}
    everything = {"model": MODULES["batch norm and dropout"], "clip_norm": 0.3, "gradient_noise": 0.2}
    everything |= {"micro_batch_size": 4, "gradient": "look_sam", "optimizer": {"name": "adamw", "eps": 1e-3}}
    return found | {
        "clip_norm": {"clip_norm": 0.1},
        "gradient_noise": {"gradient_noise": 0.5},
        "micro_batch_size": BATCH_NORM | {"micro_batch_size": 3},
        "unequal batches": BATCH_NORM
        | {"task": Task(Digits(train_size=20, test_size=8), Shards()), "batch_size": "full"},
        "quarantine": {"not_finite": "quarantine"},
        "local_steps=2": {"local_steps": 2, "steps": 5},
        "one replica": {"n": 1, "task": DIGITS},
        "everything": OF_MODULES | everything,
    }


def run_of(settings):
    usual = {"graph": "complete", "n": 3, "algorithm": "adapt_then_combine", "batch_size": 6, "steps": 3, "lr": 0.1}
    usual |= {"task": first_run().task, "model": first_run().model, "dtype": "float64"}
    settings = usual | {"metrics": ["consensus", "accuracy"], "twins": TWINS, "fair_twins": True} | settings
    if "learning_rate" in settings:
        del settings["lr"]
    return dsgd.Run(topology=Static(Topology(settings.pop("graph"), settings.pop("n"))), **settings)


def with_the_same_examples(run):
    return replace(run, task=run.task.data, batch_size="full")


def assert_twins_are_the_run(run, evaluated=TWINS):
    start, *_, end = dsgd.train(run).history
    assert abs(end["train_loss_mean_model"] - start["train_loss_mean_model"]) > EFFECT
    for twin in TWINS:
        assert end[f"{twin}_distance"] < ROUNDING
    for twin in evaluated:  # the loss also shows running statistics and state in Python
        assert end[f"{twin}_train_loss"] == pytest.approx(end["train_loss_mean_model"], rel=1e-8)


CASES = cases()
OPTIMIZERS = {row.name: row.config for row in ROWS["optimizer"]}
# As twins the first names mean others, and the private methods are refused.
METHODS = [row for row in ROWS["gradient"] if row.part not in ("plain", *TWINS, "dp_sgd", "decor")]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:gradient. got weight_diversity")
@pytest.mark.parametrize("name", sorted(CASES))
def test_each_fair_twin_is_the_run(name):
    run = run_of(CASES[name])
    if name in APART:
        assert dsgd.train(replace(run, twins=())).history[-1]["consensus_distance"] > EFFECT, APART[name]
        run = with_the_same_examples(run)
    assert_twins_are_the_run(run, [twin for twin in TWINS if twin != "average_direction_sam" or name not in RECOMPUTE])


@pytest.mark.thorough
@pytest.mark.parametrize(("model", "steps"), [("resnet18", 1), ("resnet20", 2)])
def test_also_with_a_deep_residual_network(model, steps):
    assert_twins_are_the_run(run_of(OF_RESNETS | {"model": model, "steps": steps}))


@pytest.mark.parametrize("twin", TWINS)
@pytest.mark.parametrize("algorithm", ASYNCHRONOUS)
def test_an_asynchronous_algorithm_refuses_twins(algorithm, twin):
    with pytest.raises(UserError, match=f"^twins: .*{algorithm}"):
        dsgd.train(run_of({"algorithm": algorithm, "twins": [twin]}))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("algorithm", "optimizer"),
    [
        *in_turn(["adapt_then_combine", "consensus", "combine_then_adapt"], OPTIMIZERS),
        ("adapt_then_combine", "adamw"),
        ("centralized", "lamb"),
        ("gradient_tracking", "adamw"),
        ("qg_dsgdm", "sgd/decay"),
        ("diloco", "adamw"),
        ("choco", "sgd/momentum"),
        ("push_sum", "sgd/nesterov"),
    ],
)
def test_also_with_each_optimizer(algorithm, optimizer):
    name = f"algorithm={algorithm}"
    run = run_of(CASES[name] | {"optimizer": OPTIMIZERS[optimizer], "clip_norm": 0.5})
    assert_twins_are_the_run(with_the_same_examples(run) if name in APART else run)


@pytest.mark.parametrize(
    "row",
    [pytest.param(row, marks=() if row.name == "sam" else pytest.mark.slow) for row in METHODS],
    ids=lambda row: row.name,
)
@pytest.mark.filterwarnings("ignore:gradient. got weight_diversity")
def test_a_gradient_method_as_a_twin_is_the_centralized_run_with_that_method(row):
    how = {"optimizer": {"name": "sgd", "momentum": 0.5}, "metrics": [{"name": "consensus", "offsets": True}]}
    run = run_of(how | {"gradient": row.config, "twins": [row.config, "plain"]})
    result = dsgd.train(run)
    end = result.history[-1]
    assert end[f"{twin_names(run.twins)[0]}_distance"] < ROUNDING
    # The twin `plain` leaves the run's method out.
    own, plain = result.params, dsgd.train(replace(run, gradient="plain", twins=())).params
    offset = np.concatenate([(own[name][0] - plain[name][0]).flatten() for name in own])
    np.testing.assert_allclose(end["plain_offset"], offset, atol=1e-12)
