"""The order of overrides matters only for a key that is set twice."""

from itertools import permutations

import pytest

import dsgd
from tests.helpers.sweeps import current


def read(words):
    return dsgd.load_config({"task": "digits"}, words)


@pytest.mark.slow
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "words",
    [
        "task=digits task.partition=dirichlet task.partition.alpha=0.3",
        "topology=permuted topology.graph=star topology.n=5 topology.schedule.seed=2",
        "topology=permuted topology.graph.name=star topology.n=5",
        "learning_rate=cosine learning_rate.lr=0.3 n=4",
    ],
)
def test_every_order_gives_the_same_run(words):
    assert len({repr(read(order)) for order in permutations(words.split())}) == 1


@pytest.mark.parametrize(
    "words",
    [
        ["n=4", "n=5"],
        ["gradient={name: sam, rho: 0.3}", "gradient=plain"],
        ["gradient.name=sam", "gradient=usam"],
        ["topology.graph=complete", "topology=star"],
        ["gradient.rho=0.3", "gradient={name: sam, rho: 0.2}"],
    ],
)
def test_the_later_value_of_a_key_counts(words):
    assert read(words) == read(words[-1:])


@pytest.mark.slow
def test_a_sweep_keeps_parameters_and_so_does_a_resume_on_the_same_backend(dsgd_command):
    words = "run gradient.rho=0.3 gradient=sam,usam task=digits n=3 steps=1 backend.device=cpu --out out"
    assert dsgd_command(*words.split())[0] == 0
    assert dsgd_command("resume", "out", "steps=2", "backend=local")[0] == 0
    assert [run.entry.config["gradient"]["rho"] for run in current("out")] == [0.3, 0.3]
    assert "backend.device=cpu" in current("out")[0].request.command


def test_an_earlier_parameter_that_the_component_lacks_is_an_error():
    with pytest.raises(dsgd.UserError, match=r"^gradient\.rho: "):
        read(["gradient.rho=0.1", "gradient=plain"])


def test_a_component_that_is_chosen_again_keeps_the_other_overrides():
    run = read(["topology=ring", "topology.n=9", "task.partition=by_label", "topology=torus", "task=digits"])
    assert run == dsgd.Run({"name": "digits", "partition": "by_label"}, topology="torus", n=9)
