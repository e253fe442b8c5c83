"""Simulated time follows the gradients and examples of a step, unless the network has a time per step."""

import json
import pickle
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch.utils.data import TensorDataset

import dsgd
from dsgd.ensemble.ledger import ledger_from
from dsgd.errors import KnobError
from dsgd.gradients import Estimate
from dsgd.recording.stored.opening import stored_work
from dsgd.stepping.clock.work import Work
from dsgd.storage.run_record import read_record

SECONDS = "simulated_seconds"
FREE = {"gradient_time": "32 s"}  # one second per example, and none for messages
X = torch.randn(40, 3, generator=torch.Generator().manual_seed(0))
DATA = X, (X[:, 0] > 0).long()
UNEQUAL = [TensorDataset(X[rows], DATA[1][rows]) for rows in torch.arange(40).split([3, 12, 25])], TensorDataset(*DATA)
SMALL = {"task": (DATA, DATA), "model": "linear", "n": 3, "batch_size": 4, "steps": 6, "metrics": ["consensus"]}


@dataclass(frozen=True)
class Thrice:
    cost = "3"

    def init(self, p):
        return {}

    def estimate(self, objective, p, noise, memory, at):
        for _ in range(3):
            loss, grads = objective.loss_and_grad(p)
        return Estimate(loss, grads, memory)


@dataclass(frozen=True)
class Extragradient:
    def init(self, p):
        return {}

    def advance(self, state, step):
        _, grads = step.estimate(state)
        _, grads = step.estimate(state.at(state.params - step.at.lr * grads))
        state, update = step.update(state, grads)
        return state.at(step.mix(state.params + update))


def run_of(**settings):
    return dsgd.Run(**SMALL | {"network": FREE} | settings)


@pytest.mark.parametrize(
    ("settings", "steps"),
    [
        ({"gradient": "asam", "batch_size": 10}, [20] * 6),
        ({"gradient": {"name": "look_sam", "k": 4}}, [8, 4, 4, 4, 8, 4]),
        ({"gradient": {"name": "random_direction", "samples": 5}, "links": "participation"}, [20] * 6),
        ({"gradient": Thrice(), "algorithm": Extragradient()}, [24] * 6),
        ({"task": UNEQUAL, "batch_size": "full"}, [25] * 6),
        ({"task": UNEQUAL, "batch_size": 8, "network": {"gradient_time": ["320 s", "32 s", "32 s"]}}, [30] * 6),
        ({"gradient": Thrice(), "algorithm": "ad_psgd"}, [12] * 6),
        ({"gradient": "sam", "algorithm": Extragradient(), "max_staleness": 3}, [16] * 6),
        ({"gradient": "sam", "network": {"name": "lan", "step_time": "7 s"}}, [7] * 6),
    ],
)
def test_history_result_and_folder_have_the_seconds_of_the_work(settings, steps, tmp_path):
    result = dsgd.train(run_of(**settings, measure_every=1), out=tmp_path / "run")
    expected = pytest.approx(np.cumsum([0, *steps]))
    assert [row[SECONDS] for row in result.history] == expected
    assert dsgd.clock(result).seconds == expected
    assert dsgd.clock(tmp_path / "run").seconds == expected
    if not isinstance(settings.get("algorithm"), Extragradient):
        assert dsgd.clock(result.run).seconds == expected


def test_a_budget_holds_fewer_steps_of_more_work():
    budget = {"steps": None, "seconds": 100}
    assert run_of(**budget).steps == 25
    assert run_of(**budget, gradient="sam", batch_size=8).steps == 6
    assert run_of(**budget, algorithm=Extragradient()).steps == 12


def test_asynchronous_nodes_with_fewer_examples_take_more_turns():
    run = run_of(task=UNEQUAL, batch_size=12, algorithm="ad_psgd")
    assert run.gradient_counts(10).tolist() == [20, 5, 5]


@pytest.mark.parametrize(
    ("gradient", "count"),
    [
        ({"name": "tram", "target": "fisher"}, 3),
        ({"name": "tram", "target": "fisher", "single_pass": True}, 2),
        ({"name": "weight_diversity", "samples": 0}, 4),
        ({"name": "weight_diversity", "samples": 2, "source": "stationary"}, 6),
    ],
)
def test_a_cost_with_several_formulas_follows_the_parameters(gradient, count):
    assert Work(run_of(gradient=gradient).gradient, 3, np.ones).mean_gradients == count


def test_a_table_of_nodes_has_times_per_gradient_or_per_step(tmp_path):
    for column, seconds in (("gradient_time", 2.5), ("step_time", 10)):
        (file := tmp_path / f"{column}.csv").write_text(f"{column} (s)\n1\n2\n10\n")
        run = run_of(gradient="sam", network={"name": "wan", "latency": 0, "nodes": str(file)})
        assert dsgd.clock(run).at(1) == pytest.approx(seconds)


def test_a_folder_without_counts_or_shard_sizes_is_timed_by_its_settings(tmp_path):
    settings = {"task": "digits", "gradient": "sam", "batch_size": "full", "network": None}
    result = dsgd.train(run_of(**settings, steps=1), out=tmp_path)
    (tmp_path / "nodes.npz").unlink()
    record = result.traffic.record()
    del record["gradients"]
    work = stored_work(read_record(tmp_path), 3)
    assert work.gradients(ledger_from(json.loads(json.dumps(record))), 0) == 2
    assert work.batch_sizes().tolist() == [len(result.run.task.data.load().train)] * 3


def test_an_asynchronous_run_is_timed_only_where_its_turns_take_as_long():
    run = run_of(algorithm="ad_psgd", network={"step_time": "4 s"})
    assert dsgd.clock(run, FREE).at(6) == 24
    with pytest.raises(KnobError, match="network: got another"):
        dsgd.clock(run.with_settings(gradient="sam"), FREE)


def test_a_table_of_seconds_states_the_computing_time(tmp_path):
    results = dsgd.sweep(run_of(network=None), gradient=["plain", "sam"], seed=[0, 1], out=tmp_path)
    timed = pickle.loads(pickle.dumps(results.on(FREE)))
    assert [timed.final(SECONDS, gradient=name).mean for name in ("plain", "sam")] == [24, 48]
    measured = results.final("training_seconds", gradient="sam", seed=1).mean
    assert measured == results.result(gradient="sam", seed=1).seconds > 0
    assert "training" in str(results.tabulate("training_seconds"))
    table = results.on("lan").tabulate(SECONDS)
    for text in (str(table), table.markdown(), table.latex()):
        assert "10 ms per gradient of 32 examples." in " ".join(text.replace("\n%", "\n").split())
    several = results.on("mobile", measured={"step_time": "0.2 s"}).tabulate(SECONDS).markdown()
    assert "200 ms per step on measured; 36 ms per gradient of 32 examples on mobile." in several
    assert "Computing" not in str(results.on("lan").tabulate("consensus_distance"))
