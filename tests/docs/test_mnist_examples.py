"""The gallery's scripts for MNIST run on generated images, and take the same steps as plain loops."""

import re
import runpy
from pathlib import Path

import numpy as np
import pytest
import torch

from benchmarks.mnist import EXAMPLES, accuracy, names_in
from benchmarks.mnist.loops import RULES, TORCH_RULES, CnnLoop, SoftmaxLoop, between_minus_one_and_one
from dsgd.data import DataSet, Examples, Mnist
from dsgd.gossip import Local
from dsgd.training.simulation import Simulation

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def generated(monkeypatch):
    """Stand in for MNIST, with a noisy pattern for each class."""
    generator = np.random.default_rng(0)
    patterns = generator.normal(size=(10, 1, 28, 28))

    def examples(count):
        y = np.arange(count) % 10
        return Examples((patterns[y] + generator.normal(size=(count, 1, 28, 28))).astype(np.float32), y)

    data = DataSet(examples(800), examples(120), classes=10, sha256="generated")
    monkeypatch.setattr(Mnist, "load", lambda self: data)
    return data


def run_script(name, **shorter):
    script = (EXAMPLES / f"{name}.py").read_text("utf-8")
    for setting, value in shorter.items():
        script, count = re.subn(rf'\b({setting}(=|": ))[\d_]+', rf"\g<1>{value}", script)
        assert count == 1
    Path("script.py").write_text(script, "utf-8")
    return runpy.run_path("script.py", run_name="__main__")


def trained_beside(loop_of, run, inputs):
    """Return dsgd's parameters after the run, and the loop that has taken the same mini-batches from the same start."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    world = simulation.start()
    loop = loop_of(world.ensemble.params.matrix.clone(), run.schedule(0).sparse().toarray())
    for step in range(run.steps):
        batch = simulation.feed.batch(step)
        loop.step(lambda node, batch=batch: (inputs(batch.x[node].numpy()), batch.y[node].numpy()))
        world = simulation.advance(world)
    return world.ensemble.params.matrix, loop


@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore:loss")
def test_the_script_of_robust_aggregation_prints_what_the_benchmark_compares(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    run_script("robust_aggregation", steps=12, every=1)
    printed = re.findall(r"^(\S.*?) +([\d.]+)%$", capsys.readouterr().out, re.M)
    rows = [row.strip("| ").split(" | ") for row in accuracy.robust_aggregation("runs/robust-aggregation")]
    assert printed == [(name, value) for name, _, _, value, _ in rows]
    assert len(printed) == 7
    assert Path("robust_aggregation.pdf").exists()


@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore:loss")
def test_the_script_of_the_dumbbell_measures_the_first_cliques_average(generated, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    names = run_script("dumbbell", steps=2, batch_size=2, train_examples=10)
    printed = capsys.readouterr().out
    assert all(name in printed for name in accuracy.DUMBBELL)
    assert len([*accuracy.dumbbell("runs/dumbbell")]) == 8
    assert Path("dumbbell.pdf").exists()

    result, model = names["results"].result(run="trimmed mean"), names["Cnn"]().eval()
    model.load_state_dict({name: rows[:10].mean(dim=0) for name, rows in result.params.items()}, strict=False)
    correct = model(torch.from_numpy(generated.test.x)).argmax(dim=1).numpy() == generated.test.y
    assert result.history[-1][names["CLIQUE"]] == pytest.approx(correct.mean())
    assert result.history[-1][names["AVERAGED"]] != pytest.approx(correct.mean())


@pytest.mark.parametrize("name", RULES)
def test_a_rule_on_softmax_regression_takes_the_steps_of_numpy(name):
    run = names_in("robust_aggregation")["RUNS"][name].with_settings(steps=5, dtype="float64")

    def loop_of(params, mixing):
        return SoftmaxLoop(params.numpy(), mixing, run.attackers, RULES[name])

    params, loop = trained_beside(loop_of, run, between_minus_one_and_one)
    np.testing.assert_allclose(params[loop.honest], loop.params[loop.honest], rtol=0, atol=1e-9)


@pytest.mark.thorough
@pytest.mark.parametrize("name", TORCH_RULES)
def test_a_rule_on_the_cnn_takes_the_steps_of_pytorch(name):
    names = names_in("dumbbell")
    model = names["Cnn"]().double()
    run = names["RUNS"][name].with_settings(model=model, steps=2, batch_size=2, dtype="float64")
    params, loop = trained_beside(lambda _, mixing: CnnLoop(model, mixing, TORCH_RULES[name]), run, np.asarray)
    expected = torch.stack([torch.nn.utils.parameters_to_vector(copy.parameters()) for copy in loop.models])
    assert (params - expected).abs().max() < 1e-10


def test_the_honest_nodes_hold_one_class_each(generated):
    for run in names_in("robust_aggregation")["RUNS"].values():
        shards = run.task.partition.shards(generated.train.y, run.n, run.seed)
        honest = [shard for node, shard in enumerate(shards) if node not in run.attackers]
        assert [generated.train.y[shard].tolist() for shard in honest] == [[label] * 80 for label in range(10)]


def test_each_clique_holds_five_classes_in_shards_of_960():
    y = np.arange(60_000) % 10
    shards = np.array(names_in("dumbbell")["RUNS"]["weighted mean"].task.partition.shards(y, 20, 0))
    assert shards.shape == (20, 960)
    assert len(np.unique(shards)) == shards.size
    assert [set(labels) for labels in y[shards]] == [{0, 1, 2, 3, 4}] * 10 + [{5, 6, 7, 8, 9}] * 10
