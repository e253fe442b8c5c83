"""The metric `optimum` has the minimizer that SciPy finds, and says when there is none, or several."""

from functools import partial

import numpy as np
import pytest
import torch
from scipy import optimize, special
from sklearn import datasets
from torch import nn
from torch.utils.data import TensorDataset

import dsgd
from dsgd.data import from_torch
from dsgd.errors import UserError
from dsgd.gossip import Local
from dsgd.result_columns import OPTIMUM_COLUMNS
from dsgd.training.simulation import Simulation

REPLICAS, MEAN, GAP = OPTIMUM_COLUMNS
ONE = {"name": "linear", "outputs": 1}
SKEWED = {"name": "dirichlet", "alpha": 0.5, "min_partition_size": 3}
COMMON = {"metrics": ["optimum"], "dtype": "float64", "batch_size": "full", "n": 4, "steps": 3, "lr": 0.01}


def public(name, standardise=True):
    x, y = getattr(datasets, f"load_{name}")(return_X_y=True)
    return ((x - x.mean(0)) / np.where(x.std(0), x.std(0), 1) if standardise else x), y


def task_of(x, y, partition="iid"):
    examples = TensorDataset(torch.tensor(x), torch.tensor(y))
    return {"name": from_torch(examples, examples), "partition": partition}


def minimizer(run):
    """dsgd's weights (outputs, inputs), with the bias in a last column."""
    return Simulation(run, Local(run.n), torch.device("cpu")).problem.minimum().at.w.numpy()


def objective(run, decay, decays_bias=True):
    """The mean of the nodes' losses and its gradient, in NumPy, for weights with the bias in a last column."""
    simulation = Simulation(run, Local(run.n), torch.device("cpu"))
    x, y = simulation.data.train.x.flatten(1).numpy(), simulation.data.train.y.numpy()
    x = np.column_stack([x, np.ones(len(x))])
    shards = simulation.feed.sampler.shards or [np.arange(len(x))]
    decays = decay * np.r_[np.ones(x.shape[1] - 1), decays_bias]

    def f(flat):
        w = flat.reshape(-1, x.shape[1])
        value, gradient = (decays * w**2).sum() / 2, decays * w
        for shard in shards:
            z, labels = x[shard] @ w.T, y[shard]
            if labels.dtype.kind == "f":
                losses, slopes = (z - labels) ** 2, 2 * (z - labels)
            elif len(w) == 1:
                losses, slopes = np.logaddexp(0, z) - labels[:, None] * z, special.expit(z) - labels[:, None]
            else:
                losses = -special.log_softmax(z, axis=1)[np.arange(len(z)), labels]
                slopes = special.softmax(z, axis=1) - np.eye(len(w))[labels]
            value += losses.mean() / len(shards)
            gradient = gradient + slopes.T @ x[shard] / len(shard) / len(shards)
        return value, gradient.ravel()

    return f


def by_scipy(f, size):
    """BFGS stops where the values no longer fall, so a root of the gradient gives the last digits."""
    rough = optimize.minimize(f, np.zeros(size), jac=True, method="BFGS", options={"gtol": 1e-10}).x
    return optimize.root(lambda w: f(w)[1], rough, tol=1e-15).x


def as_libsvm(name, folder):
    datasets.dump_svmlight_file(*public(name), str(folder / name), zero_based=False)
    return {"name": "libsvm", "file": str(folder / name)}


def as_table(name, folder):
    x, y = public(name)
    header = ",".join([*(f"x{j}" for j in range(x.shape[1])), "y"])
    np.savetxt(folder / "data.csv", np.column_stack([x, y / 100]), delimiter=",", header=header, comments="")
    return {"name": "table", "file": str(folder / "data.csv"), "y": "y"}


PUBLIC = {
    "logistic": (as_libsvm, "breast_cancer", ONE, SKEWED, {"weight_decay": 1e-3}),
    "ridge": (as_table, "diabetes", "linear", "shards", {"weight_decay": 0.1, "decay": "weights"}),
    "least squares": (as_table, "diabetes", "linear", "iid", {"weight_decay": 0}),
    "softmax": (as_libsvm, "wine", "linear", SKEWED, {"weight_decay": 1e-2}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PUBLIC)
def test_the_columns_are_those_of_scipys_minimizer(tmp_path, name):
    save, data, model, partition, optimizer = PUBLIC[name]
    run = dsgd.Run(task=save(data, tmp_path) | {"partition": partition}, model=model, optimizer=optimizer, **COMMON)
    f = objective(run, optimizer["weight_decay"], "decay" not in optimizer)
    found = minimizer(run)
    best = by_scipy(f, found.size)
    assert found.ravel() == pytest.approx(best, abs=1e-11)

    result = dsgd.train(run)
    rows = np.concatenate([result.params["1.weight"], result.params["1.bias"][..., None]], axis=2).reshape(run.n, -1)
    last = result.history[-1]
    assert last[REPLICAS] == pytest.approx(((rows - best) ** 2).sum(1).mean(), rel=1e-9)
    assert last[MEAN] == pytest.approx(((rows.mean(0) - best) ** 2).sum(), rel=1e-9)
    assert last[GAP] == pytest.approx(f(rows.mean(0))[0] - f(best)[0], rel=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("labels", ["numbers", "classes"])
def test_an_exact_method_reaches_the_optimum_of_unequal_shards_to_rounding(tmp_path, labels):
    (tmp_path / "lists.json").write_text(str([[*range(10)], [*range(10, 40)], [*range(40, 200)]]))
    lists = {"name": "index_lists", "file": str(tmp_path / "lists.json")}
    task = {"name": "synthetic", "labels": labels, "noise": 0.2, "train_size": 200, "dimension": 3, "partition": lists}
    settings = {"algorithm": "exact_diffusion", "optimizer": {"weight_decay": 0.2}, "batch_size": "full"}
    history = dsgd.train(task=task, n=3, lr=0.5, steps=300, measure_every=10, **settings).history
    assert history[-1][REPLICAS] < 1e-27
    # The suboptimality follows the distance all the way down, where a difference of losses would be noise.
    assert all(0.1 <= row[GAP] / row[MEAN] < 1 for row in history if row[MEAN])


class Logistic(nn.Module):
    def __init__(self, after=torch.sigmoid):
        super().__init__()
        self.layer, self.after = nn.Linear(30, 1), after

    def forward(self, x):
        return self.after(self.layer(x))


class Vector(nn.Module):
    def __init__(self):
        super().__init__()
        self.b, self.w = nn.Parameter(torch.zeros(())), nn.Parameter(torch.zeros(30))

    def forward(self, x):
        return x @ self.w + self.b


DECAYED = {"optimizer": {"weight_decay": 0.01}}
SPELLINGS = {
    "a sigmoid": {"model": Logistic},
    "probabilities": {"model": Logistic, "loss": nn.BCELoss()},
    "a plain loop": {"model": Logistic, "plain": True},
    "a vector": {"model": Vector, "loss": nn.BCEWithLogitsLoss()},
    "a custom loss": {"model": Vector, "loss": lambda z, y: nn.functional.softplus((1 - 2 * y) * z).mean()},
    "torch's SGD": {"optimizer": partial(torch.optim.SGD, weight_decay=0.01)},
    "a declared decay": {"optimizer": "adamw", "metrics": [{"name": "optimum", "weight_decay": 0.01}]},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SPELLINGS)
def test_other_spellings_of_logistic_regression_have_its_minimum(name):
    settings = COMMON | DECAYED | {"task": task_of(*public("breast_cancer"), SKEWED), "model": ONE}
    expected = minimizer(dsgd.Run(**settings))
    result = dsgd.train(**settings | SPELLINGS[name])
    leaves = sorted((leaf.reshape(4, -1) for leaf in result.params.values()), key=lambda leaf: -leaf.shape[1])
    mean = torch.cat(leaves, dim=1).mean(0).numpy()
    assert result.history[-1][MEAN] == pytest.approx(((mean - expected) ** 2).sum(), rel=1e-8)


@pytest.mark.parametrize(("last", "loss"), [(nn.LogSoftmax(1), nn.NLLLoss()), (nn.Softmax(1), "of_task")], ids=str)
def test_a_module_may_end_in_a_softmax(last, loss):
    run = dsgd.Run(task=task_of(*public("wine")), model="linear", **COMMON, **DECAYED)
    own = run.with_settings(model=nn.Sequential(nn.Linear(13, 3), last), loss=loss)
    assert minimizer(own) == pytest.approx(minimizer(run), abs=1e-12)


def squared_hinge(outputs, y):
    return (1 - outputs * (2 * y - 1)).clamp(min=0).square().mean()


def positive_inputs(sign):
    x = np.random.default_rng(0).uniform(1, 2, (20, 1))
    return task_of(sign * x, x)


def with_relu():
    return nn.Sequential(nn.Linear(1, 1, bias=False), nn.ReLU())


def cauchy(outputs, y):
    return (outputs - y).square().log1p().mean()


def diabetes():
    x, y = public("diabetes")
    return task_of(x, y[:, None] / 50)


def with_rare_feature():
    """One input occurs in three examples alone, all of one class, as in a9a."""
    x, y = public("breast_cancer")
    rare = np.isin(np.arange(len(y)), np.flatnonzero(y)[:3])
    return task_of(np.column_stack([x[:, :2], rare]), y)


REFUSED = {
    "separable": ("no minimum", lambda: {"task": task_of(*public("breast_cancer")), "model": ONE}),
    "a rare feature": ("no minimum", lambda: {"task": with_rare_feature(), "model": ONE}),
    "one separable class": ("no minimum", lambda: {"task": task_of(*public("iris")), "model": "linear"}),
    "only at the end": (
        "before step 1.*no minimum",
        lambda: {"task": with_rare_feature(), "model": ONE, "metrics": [{"name": "optimum", "every": 0}]},
    ),
    "an MLP": ("not linear", lambda: {"task": "digits"}),
    "a ReLU": ("not linear", lambda: {"task": task_of(*public("breast_cancer")), "model": Logistic(torch.relu)}),
    "a ReLU on positive inputs": ("not linear", lambda: {"task": positive_inputs(1), "model": with_relu()}),
    "a ReLU on negative inputs": ("not linear", lambda: {"task": positive_inputs(-1), "model": with_relu()}),
    "a clamp": (
        "not linear",
        lambda: {"task": diabetes(), "model": nn.Sequential(nn.Linear(10, 1), nn.Hardtanh(-9, 9))},
    ),
    "a flat minimum": (
        "0 on a whole region",
        lambda: {
            "task": {"name": "synthetic", "labels": "classes", "train_size": 99},
            "model": nn.Linear(40, 1),
            "loss": squared_hinge,
        },
    ),
    "dropout": ("not linear", lambda: {"task": diabetes(), "model": nn.Sequential(nn.Dropout(), nn.Linear(10, 1))}),
    "Cauchy's loss": ("not convex", lambda: {"task": diabetes(), "model": "linear", "loss": cauchy}),
    "kinks": ("smooth convex", lambda: {"task": diabetes(), "model": "linear", "loss": nn.L1Loss()}),
    "decoupled decay": ("weight decay is unknown", lambda: {"task": "least_squares", "optimizer": "adamw"}),
    "mixup": ("augmentation", lambda: {"task": "least_squares", "augment": "mixup"}),
    "personal": ("local_parameters", lambda: {"task": diabetes(), "model": "linear", "local_parameters": "*.bias"}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", REFUSED)
def test_a_run_without_such_a_minimum_is_refused(name):
    cause, settings = REFUSED[name]
    with pytest.raises(UserError, match=f"^metrics.*optimum.*{cause}"):
        dsgd.train(**COMMON | settings())


def test_hubers_loss_has_a_minimum_although_it_is_linear_at_the_start():
    x, y = public("diabetes")
    y = y + 0.5
    run = dsgd.Run(task=task_of(x, y[:, None]), model="linear", loss=nn.HuberLoss(), **COMMON)
    x = np.column_stack([x, np.ones(len(x))])
    assert abs(x.T @ (x @ minimizer(run)[0] - y).clip(-1, 1)).max() < 1e-9


def test_unscaled_inputs_have_their_minimum():
    run = dsgd.Run(task=task_of(*public("breast_cancer", False)), model=ONE, **COMMON, optimizer={"weight_decay": 1e-8})
    assert abs(objective(run, 1e-8)(minimizer(run))[1]).max() < 1e-11


def test_many_inputs_need_no_hessian_in_memory(monkeypatch):
    run = dsgd.Run(task=task_of(*public("wine")), model="linear", **COMMON, **DECAYED)
    expected = minimizer(run)
    monkeypatch.setattr("dsgd.metrics.numerics.newton.MOST_FACTORED", 5)
    assert minimizer(run) == pytest.approx(expected, abs=1e-12)


def test_more_inputs_than_examples_have_the_distance_to_the_nearest_minimizer():
    task = {"name": "synthetic", "train_size": 5, "dimension": 12}
    with pytest.warns(UserWarning, match="not unique, because the inputs are linearly dependent"):
        result = dsgd.train(task=task, model={"init": "random"}, **COMMON)
    train, mean = result.run.task.data.load().train.in_float64(), result.params["1.weight"].mean(0)[0].numpy()
    residuals = train.x @ mean - train.y[:, 0]
    assert result.history[-1][MEAN] == pytest.approx(((np.linalg.pinv(train.x) @ residuals) ** 2).sum(), rel=1e-10)
    assert result.history[-1][GAP] == pytest.approx((residuals**2).mean() / 2, rel=1e-10)


def test_a_softmax_without_decay_reaches_one_of_its_minimizers():
    task = {"name": "synthetic", "labels": "classes", "noise": 0.3, "train_size": 100, "dimension": 2}
    with pytest.warns(UserWarning, match="not unique, because the softmax.*model.outputs=1"):
        result = dsgd.train(task=task, model="linear", **COMMON | {"lr": 1, "steps": 100})
    assert result.history[-1][REPLICAS] < 1e-20 < 0.01 < result.history[0][REPLICAS]


def test_the_optimum_is_that_of_the_honest_nodes():
    attack = {"name": "sign_flip", "attackers": [3]}
    run = dsgd.Run(task={"name": "least_squares", "zeta": 1}, attack=attack, **COMMON)
    train = run.task.data.load().train.in_float64()
    honest = train.owners != 3
    assert minimizer(run) == pytest.approx(np.linalg.lstsq(train.x[honest], train.y[honest])[0].T, abs=1e-13)


@pytest.mark.slow
def test_workers_measure_what_one_process_does():
    run = dsgd.Run(task=task_of(*public("breast_cancer"), SKEWED), model=ONE, **COMMON, **DECAYED, measure_every=1)
    found = dsgd.train(run, backend={"name": "processes", "actors": 2}).history
    for row, expected in zip(found, dsgd.train(run).history, strict=True):
        assert row == pytest.approx(expected, rel=1e-10)


def test_shard_size_weights_give_the_optimum_of_the_pooled_loss(tmp_path):
    x, y = public("diabetes")
    x, y = x[:60, :3], y[:60] / 100
    examples = TensorDataset(torch.tensor(x), torch.tensor(y))
    task = [TensorDataset(*examples[rows]) for rows in torch.arange(60).split([40, 15, 5])], examples
    run = dsgd.Run(**COMMON | {"n": 3, "steps": 150, "lr": 0.3}, task=task, model=ONE, algorithm="adapt_then_combine")
    equal, by_size = (run.with_settings(topology={"graph": "complete", "weights": w}) for w in ("auto", "shard_size"))
    pooled = np.linalg.lstsq(np.column_stack([x, np.ones(60)]), y)[0]
    assert minimizer(by_size)[0] == pytest.approx(pooled)
    assert minimizer(equal)[0] != pytest.approx(pooled, rel=0.01)
    # Each run reaches its own optimum, also where the two are stacked.
    results = dsgd.sweep({"equal": equal, "by size": by_size}, out=tmp_path)
    assert all(rows[-1][MEAN] < 1e-10 for rows in results.values())
    with pytest.warns(UserWarning, match="shard_size has no effect"):
        assert dsgd.train(by_size.with_settings(algorithm="centralized")).history[-1][MEAN] < 1e-10
