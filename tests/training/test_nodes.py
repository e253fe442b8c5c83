"""A result gives its nodes and its mixing matrices; plain PyTorch and the user's own arrays are the judges."""

import json
import pickle
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.cli.results.report import record_of
from dsgd.cli.results.run_page import made
from dsgd.data import Dirichlet, HeldOut, LabelNoise, LongTail, Shards, from_torch, per_replica, with_validation
from dsgd.data.derived.source_rows import source_rows
from dsgd.errors import InputError
from dsgd.gossip.links import Lossy, Participation
from dsgd.metrics import Accuracy

X = torch.randn(120, 5, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(dim=1)
RELEASED = Path(__file__).parents[1] / "released"
ORDER = ["z.weight", "z.bias", "a.weight", "a.bias"]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.z = nn.Linear(5, 4)
        self.a = nn.Linear(4, 3)

    def forward(self, x):
        return self.a(self.z(x).tanh())


class Leaves:
    """Node 1 leaves for good after two steps."""

    def present(self, at):
        return ~self.gone(at)

    def working(self, at, edges):
        return None

    def gone(self, at):
        return (np.arange(at.n) == 1) & (at.step >= 2)


def data(y=Y, **options):
    return from_torch(TensorDataset(X[:90], y[:90]), TensorDataset(X[90:], y[90:]), **options)


def run_of(**settings):
    usual = {"task": dsgd.Task(data(), Dirichlet(0.5)), "model": Net, "n": 4, "steps": 4, "batch_size": 4, "lr": 0.5}
    return dsgd.Run(**usual | settings)


def check_scores(result, lost=()):
    nodes = result.nodes
    assert np.flatnonzero(~nodes.counted).tolist() == np.flatnonzero(np.isnan(nodes.accuracy)).tolist() == [*lost]
    for node in np.flatnonzero(nodes.counted):
        logits = torch.func.functional_call(Net(), {name: leaf[node] for name, leaf in result.params.items()}, X[90:])
        assert nodes.accuracy[node] == pytest.approx((logits.argmax(dim=1) == Y[90:]).float().mean().item())
        assert nodes.loss[node] == pytest.approx(nn.functional.cross_entropy(logits, Y[90:]).item(), rel=1e-5)


def check_counts(nodes):
    assert nodes.class_counts.tolist() == [Y[shard.tolist()].bincount(minlength=3).tolist() for shard in nodes.indices]


@pytest.mark.slow
def test_nodes_keep_their_numbers_in_memory_and_without_the_code(tmp_path, undrawn):
    run = run_of(attack={"name": "sign_flip", "attackers": [2]}, links=Leaves())
    dsgd.train(run, out=tmp_path)
    assert dsgd.load(tmp_path).run is None
    for result in dsgd.train(run), dsgd.load(tmp_path):
        check_scores(result, [1, 2])
        check_counts(pickle.loads(pickle.dumps(result.nodes)))
        honest = [shard for node, shard in enumerate(result.nodes.indices) if node != 2]
        assert sorted(np.concatenate(honest)) == [*range(90)]
    graph, counts = made(record_of(tmp_path)).nodes
    assert [node for node, colour in enumerate(graph.frames.colours[-1]) if colour == " "] == [1]
    assert (graph.title, counts.title) == ("Graph: ring, n = 4: test accuracy", "Class counts")
    summary = json.loads((tmp_path / "summary.json").read_text())
    assert (summary["input_shape"], summary["outputs"]) == ([5], 3)


@pytest.mark.slow
def test_a_node_in_quarantine(tmp_path, undrawn):
    class Breaks:
        def init(self, params):
            return {}

        def advance(self, state, step):
            matrix = state.params.matrix.clone()
            matrix[1] = torch.nan
            return replace(state, params=step.mix(state.params.like(matrix)))

    result = dsgd.train(run_of(algorithm=Breaks(), not_finite="quarantine", starts="own"), out=tmp_path)
    check_scores(dsgd.load(tmp_path), [1])
    assert made(record_of(tmp_path)).nodes[0].frames.colours[-1].index(" ") == 1
    with pytest.raises(InputError, match=r"step: .* quarantine"):
        result.mixing_matrix(2)


@pytest.mark.slow
def test_a_run_without_metrics(tmp_path):
    result = dsgd.train(run_of(metrics=[]), out=tmp_path)
    check_scores(result)
    loaded = dsgd.load(tmp_path)
    assert str(result)[:14] == str(loaded)[:14] == "Result(4 steps"
    with pytest.warns(UserWarning, match="nodes: accuracy and loss are NaN"):
        check_counts(loaded.nodes)


@pytest.mark.parametrize("place", [1, -1])
@pytest.mark.slow
def test_a_custom_metric_may_not_take_the_column_of_the_accuracies(place):
    class Mine:
        every = None

        def __call__(self, snapshot):
            return {"replica_test_accuracies": [7.0] * 4}

    with pytest.raises(ValueError, match="got the column replica_test_accuracies, which is there already"):
        dsgd.train(run_of(model="linear", metrics=[Accuracy(), Mine()][::place]))


@pytest.mark.parametrize("owned", [False, True])
@pytest.mark.parametrize(
    "derive",
    [
        lambda source: source,
        lambda source: with_validation(source, 20),
        lambda source: with_validation(source, source),
        lambda source: HeldOut(LabelNoise(LongTail(source, largest=20, imbalance=0.5), 0.2), 5),
    ],
)
def test_indices_mean_the_users_examples(derive, owned):
    parts = [TensorDataset(X[start : start + 30], Y[start : start + 30]) for start in range(0, 120, 30)]
    source = derive(per_replica(parts[:3], parts[3]) if owned else data())
    assert np.array_equal(X[source_rows(source)], source.load().train.x)


def test_indices_of_a_table_are_its_rows(tmp_path):
    file = tmp_path / "table.csv"
    file.write_text("x,y\n" + "".join(f"{x[0]:.3f},{'abc'[y]}\n" for x, y in zip(X, Y, strict=True)))
    table = dsgd.data.DATASETS["table"](str(file), "y")
    check_counts(dsgd.train(run_of(task=dsgd.Task(with_validation(table, 9), Shards()), model="linear")).nodes)


@pytest.mark.slow
def test_iid_regression_and_multi_label(tmp_path):
    nodes = dsgd.train(run_of(model="linear", task=data(X[:, :3])), out=tmp_path).nodes
    assert nodes.class_counts is None
    assert np.isnan(nodes.accuracy).all()
    assert np.isfinite(nodes.loss).all()
    assert [shard.tolist() for shard in nodes.indices] == [[*range(90)]] * 4

    labels = (X[:, :3] > 0).float()
    nodes = dsgd.train(run_of(task=dsgd.Task(data(labels), Shards()), loss=nn.BCEWithLogitsLoss())).nodes
    assert nodes.class_counts.tolist() == [labels[shard].sum(dim=0).tolist() for shard in nodes.indices]


def test_the_data_frame_with_own_tests():
    pytest.importorskip("pandas")
    result = dsgd.train(run_of(model="linear", own_tests=True))
    frame = result.nodes.to_dataframe()
    assert frame.own_accuracy.tolist() == result.history[-1]["replica_own_test_accuracies"]
    assert frame.filter(like="class_").sum(axis=1).tolist() == [*frame.examples] == [*map(len, frame.indices)]


@pytest.mark.parametrize("content", [b"", None])
@pytest.mark.slow
def test_a_damaged_file_is_named_and_the_page_is_still_drawn(content, tmp_path, undrawn):
    dsgd.train(run_of(model="linear", metrics=[]), out=tmp_path)
    np.savez(tmp_path / "nodes.npz", counted=np.array([{}]))
    if content is not None:
        (tmp_path / "nodes.npz").write_bytes(content)
    with pytest.raises(InputError, match=r"nodes\.npz: got a damaged file"):
        _ = dsgd.load(tmp_path).nodes
    assert "class counts are not shown" in " ".join(made(record_of(tmp_path)).notes)


@pytest.mark.parametrize(
    "settings",
    [
        {"local_steps": 2, "topology": "one_peer_exponential"},
        {"links": [Lossy(0.4), Participation(0.8)], "seed": 3},
        {"gossip": {"name": "repeated", "times": 2}},
        {"gossip": {"name": "until", "trace_xi": 0.01}},
        {"gossip": "adaptive", "learning_rate": "cosine"},
    ],
)
@pytest.mark.slow
def test_the_mixing_matrix_is_the_one_that_moved_the_replicas(settings, tmp_path):
    class Weights:
        every = 1

        def __call__(self, snapshot):
            return {"weights": snapshot.params.matrix.flatten().tolist()}

    run = run_of(model="linear", lr=1e-30, starts="own", dtype="float64", metrics=[Weights()], **settings)
    for result in dsgd.train(run, out=tmp_path), dsgd.load(tmp_path):
        weights = [np.reshape(row["weights"], (4, -1)) for row in result.history]
        for step in range(4):
            np.testing.assert_allclose(result.mixing_matrix(step) @ weights[step], weights[step + 1], atol=1e-12)


@pytest.mark.parametrize(
    ("settings", "step", "key"),
    [
        ({}, 4, "step"),
        ({}, 0.5, "step"),
        ({"aggregation": "median", "topology": "complete"}, 0, "aggregation"),
        ({"algorithm": "centralized"}, 0, "algorithm"),
        ({"algorithm": "relay_sgd", "topology": "path"}, 0, "algorithm"),
        ({"algorithm": "ad_psgd", "network": "lan"}, 0, "algorithm"),
    ],
)
@pytest.mark.slow
def test_a_step_without_a_mixing_matrix_is_refused(settings, step, key, tmp_path):
    dsgd.train(run_of(model="linear", metrics=[], **settings), out=tmp_path)
    with pytest.raises(ValueError, match=f"^{key}: got"):
        dsgd.load(tmp_path).mixing_matrix(step)


@pytest.mark.slow
def test_resumed_and_swept_runs_keep_the_modules_order(tmp_path):
    run = run_of(keep_best="train_loss_mean_model", local_parameters=["z.bias"])
    dsgd.train(run, out=tmp_path / "run")
    resumed = dsgd.train(replace(run, steps=6), out=tmp_path / "run", resume=True)
    dsgd.sweep(dsgd.grid(lambda seed: replace(run, seed=seed), seed=[0, 1]), out=tmp_path / "sweep")
    for result in resumed, dsgd.load(tmp_path / "run"), dsgd.load_runs(tmp_path / "sweep").result(seed=1):
        assert [*result.params] == [*result.best.params] == ORDER
        check_scores(result)


@pytest.mark.slow
def test_on_workers():
    run = run_of(keep_best="train_loss_mean_model", attack={"name": "sign_flip", "attackers": [1]})
    result = dsgd.train(run, backend={"name": "processes", "actors": 2})
    assert [*result.params] == [*result.best.params] == ORDER
    check_scores(result, [1])


@pytest.mark.slow
@pytest.mark.parametrize("instance", [False, True])
def test_the_order_of_a_custom_module_without_recorded_names(instance, tmp_path):
    run = run_of(model=Net() if instance else Net)
    dsgd.train(run, out=tmp_path)
    summary = tmp_path / "summary.json"
    summary.write_text(summary.read_text().replace("parameter_names", "other"))
    assert [*dsgd.load(tmp_path).params] == ORDER
    shutil.rmtree(tmp_path / "checkpoints")
    assert [*dsgd.load(tmp_path, None if instance else run).params] == ORDER


@pytest.mark.slow
@pytest.mark.parametrize("release", ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"])
def test_folders_of_earlier_releases(release):
    result = dsgd.load(RELEASED / release / "folders/finished")
    assert [*result.params] == [*dict(result.model().named_parameters())]
    assert result.nodes.accuracy.mean() == pytest.approx(result.history[-1]["test_accuracy_replicas_mean"])
    if release != "0.1.0":  # which did not copy the graph's file
        assert dsgd.load(RELEASED / release / "folders/own_graph").mixing_matrix(0).sum(axis=1) == pytest.approx(1)
