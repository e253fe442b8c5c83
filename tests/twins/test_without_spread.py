"""Where the replicas do not spread, every fair twin is the run itself: for each kind of algorithm and of state."""

from dataclasses import replace

import numpy as np
import pytest

import dsgd
from dsgd.data import Digits, Shards
from dsgd.errors import UserError
from dsgd.settings.registry import KINDS
from dsgd.training import Task
from dsgd.training.run import twin_names
from tests.helpers import own_modules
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
    "algorithm=choco": "it mixes compressed copies",
    "algorithm=sparta": "it mixes a share of the parameters",
    "algorithm=streaming_diloco": "it mixes one fragment at a time",
    "gossip=adaptive": "it mixes a share as the learning rate falls",
}
ASYNCHRONOUS = ("ad_psgd",)  # their replicas take no common step, so no setting gives them twins
# These keep the same kinds of state as extra, gradient_tracking, qg_dsgdm or compressed_diloco.
RELATIVES = ("d2", "exact_diffusion", "diging", "momentum_tracking", "decentlam", "slowmo", "sparse_loco")
BATCH_NORM = {"model": {"name": "mlp", "widths": [4], "norm": "batch"}}
MODULES = own_modules.HEALTHY | {name: make for name, (make, *_) in own_modules.ODD.items()}
# One module for each kind of state or of pass. tests/models trains all of them without twins.
CHOSEN_MODULES = ("norm limit", "reentrant checkpoint", "counter")
# These draw random numbers, read the spread, add noise along edges, or remember the last point.
CHOSEN_METHODS = ("random_direction", "weight_diversity", "decor", "tram")
OPTIMIZER_OF = {
    "adapt_then_combine": "sgd/nesterov",
    "consensus": "grouped",
    "combine_then_adapt": "torch",
    "centralized": "lamb",
    "gradient_tracking": "adamw",
    "qg_dsgdm": "sgd/decay",
    "diloco": "adamw",
    "choco": "sgd/momentum",
}
# Its backward pass moves the running statistics a second time. Average-direction SAM has none at the twin itself.
RECOMPUTE = ("module reentrant checkpoint",)
OF_MODULES = {"task": own_modules.TASK, "n": 2, "batch_size": 12}
OF_RESNETS = {"n": 2, "steps": 1, "batch_size": 2, "task": Digits(train_size=12, test_size=2)}
DIGITS = Digits(train_size=48, test_size=8)


def config_of(setting, name):
    return next(row.config for row in ROWS[setting] if row.name == name)


def cases():
    """Return the settings of each case by name. Algorithms and methods have the reference simulator's parameters."""
    found = {f"algorithm={row.name}": {"algorithm": row.config} for row in ROWS["algorithm"] if row.name == row.part}
    found["algorithm=relay_sgd"] |= {"graph": "path", "n": 2}  # the only tree on which no message is late
    found["algorithm=streaming_diloco"] |= {"local_steps": 2, "steps": 6}
    for name in (*ASYNCHRONOUS, *RELATIVES):
        del found[f"algorithm={name}"]
    for algorithm, optimizer in OPTIMIZER_OF.items():
        found[f"algorithm={algorithm}"] |= {"optimizer": config_of("optimizer", optimizer), "clip_norm": 0.5}
    found |= {f"gradient={name}": {"gradient": config_of("gradient", name)} for name in CHOSEN_METHODS}
    found |= {f"own {type(one).__name__}": {"algorithm": one} for one in (Median(), Summed(), Weighed())}
    found |= {f"module {name}": OF_MODULES | {"model": MODULES[name]} for name in CHOSEN_MODULES}
    everything = {"model": MODULES["batch norm and dropout"], "clip_norm": 0.3, "gradient_noise": 0.2}
    everything |= {"micro_batch_size": 4, "gradient": "look_sam", "optimizer": {"name": "adamw", "eps": 1e-3}}
    return found | {
        "gossip=adaptive": {
            "gossip": config_of("gossip", "adaptive"),
            "learning_rate": {"name": "cosine", "lr": 0.1},
            "steps": 6,  # it mixes fully at first
        },
        "loss=of_model": {"loss": "of_model", "task": texts(), "model": Language(), "batch_size": 3},
        "augmentations": {"task": DIGITS, "augment": [*KINDS["augmentation"].table]},
        "local statistics": BATCH_NORM | {"running_statistics": "local", "micro_batch_size": 3},
        "recalibrated statistics": BATCH_NORM | {"running_statistics": "recalibrate"},
        "unequal batches": BATCH_NORM
        | {"task": Task(Digits(train_size=20, test_size=8), Shards()), "batch_size": "full"},
        "quarantine": {"not_finite": "quarantine", "gradient_noise": 0.5},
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
    return replace(run, task=Task(run.task.data), batch_size="full")


def assert_twins_are_the_run(run, evaluated=TWINS):
    start, *_, end = dsgd.train(run).history
    assert abs(end["train_loss_mean_model"] - start["train_loss_mean_model"]) > EFFECT
    for twin in TWINS:
        assert end[f"{twin}_distance"] < ROUNDING
    for twin in evaluated:  # the loss also shows running statistics and state in Python
        assert end[f"{twin}_train_loss"] == pytest.approx(end["train_loss_mean_model"], rel=1e-8)


CASES = cases()
METHODS = ("random_direction", "weight_diversity", "m_sam", "gsam", "look_sam", "imb_sam", "tram")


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
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.filterwarnings("ignore:gradient. got weight_diversity")
def test_a_gradient_method_as_a_twin_is_the_centralized_run_with_that_method(method):
    config = config_of("gradient", method)
    how = {"optimizer": {"name": "sgd", "momentum": 0.5}, "metrics": [{"name": "consensus", "offsets": True}]}
    run = run_of(how | {"gradient": config, "twins": [config, "plain"]})
    result = dsgd.train(run)
    end = result.history[-1]
    assert end[f"{twin_names(run.twins)[0]}_distance"] < ROUNDING
    # The twin `plain` leaves the run's method out.
    own, plain = result.params, dsgd.train(replace(run, gradient="plain", twins=())).params
    offset = np.concatenate([(own[name][0] - plain[name][0]).flatten() for name in own])
    np.testing.assert_allclose(end["plain_offset"], offset, atol=1e-12)
