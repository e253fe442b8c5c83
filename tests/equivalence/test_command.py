"""`dsgd equivalence` and `dsgd.equivalence` from end to end."""

import json
import re
import shutil
from dataclasses import replace
from html import unescape
from pathlib import Path

import networkx as nx
import pytest
import torch
from numpy.polynomial.hermite_e import hermegauss
from torch import nn

import dsgd
from dsgd.sam_equivalence.answer import sentences_of
from dsgd.sam_equivalence.plan import Plan

ROOT = Path(__file__).parents[2]
RUN = (
    "task={name: digits, train_size: 64, test_size: 40}",
    "model={widths: [4], activation: relu}",
    "topology.n=4",
    "batch_size=4",
    "steps=4",
)
QUICK = ("--points", "1", "--examples", "16")


def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 2), nn.Tanh(), nn.Linear(2, classes))


def realistic(shape, classes):
    convolution = nn.Conv2d(1, 2, 3), nn.BatchNorm2d(2), nn.ReLU(), nn.Flatten()
    return nn.Sequential(*convolution, nn.Dropout(0.2), nn.Linear(72, classes))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_command_answers_continues_and_is_found_again(dsgd_command):
    command = ("equivalence", *RUN, "lr=0.5", "steps=40", *QUICK, "--out", "runs/mine", "--seeds")
    status, out, err = dsgd_command(*command, "1")
    assert (status, "One seed decides nothing" in out, "does not cover: non-smooth loss." in out) == (0, True, True)
    assert err.startswith("data: 64 training")
    assert "Note: With up to 4 nodes the SAM baseline" in out
    assert not re.search("next:|Data:|The SAM twin is one model", out)
    assert re.search("Data: digits.*next: +dsgd landscape", dsgd_command("show", "runs/mine")[1], re.DOTALL)
    (first,) = Path("runs/mine/runs").glob("batch*/summary.json")
    written = first.stat().st_mtime_ns

    status, out, err = dsgd_command(*command, "2", "--json")
    found = json.loads(out)
    assert (status, err.startswith("1 of 2 runs left"), first.stat().st_mtime_ns) == (0, True, written)
    assert (found["arms"][0]["batch"], found["arms"][0]["values"]["share"]["n"]) == (16, 2)
    assert re.match(r"Data: digits.*mlp.*ring.*4.*4", found["setting"])

    page = Path("runs/mine/report.html").read_text("utf-8")
    order = [
        *sentences_of(found["answer"]),
        "of the final models",
        "Data: digits",
        "SAM on the test set",
        "How much of D-SGD",
    ]
    shown = " ".join(unescape(re.sub("</?code>", "", page)).replace("−", "-").split())
    places = [shown.index(text) for text in order]
    assert places == sorted(places)
    assert re.findall(r"\((\w+\.svg)\)", Path("runs/mine/report.md").read_text("utf-8")) == [
        "comparison.svg",
        "accuracy.svg",
        "answer.svg",
    ]
    assert found["answer"] in " ".join(dsgd_command("show", "runs/mine")[1].split())
    assert dsgd_command("resume", str(first.parent))[0] == 0
    assert "all 2 runs are finished" in dsgd_command("resume", "runs/mine")[2]
    assert "equivalence of 2 runs" in dsgd_command("runs")[1]
    assert "runs/mine/report.html" in dsgd_command("report", "runs/mine")[1]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--batches", "8;16"], "^--batches: got '8;16'"),
        (["--batches", "6"], "^--batches: got 6; expected a multiple of 4"),
        (["--rate", "scaled"], "^--rate: "),
        (["seed=0,1"], "^seed: got several values"),
        (["--out", "."], "^--out: "),
        (["--lr-factors", "half"], "^--lr-factors: got 'half'"),
        (["--lr-factors", "2,0"], "^--lr-factors: got 0"),
    ],
)
def test_wrong_options_are_named(dsgd_command, words, said):
    Path("notes.txt").write_text("mine")
    status, out, err = dsgd_command("equivalence", *RUN, *words)
    assert (status, out, bool(re.match(said, err))) == (2, "", True), err
    assert [path.name for path in Path().iterdir()] == ["notes.txt"]


@pytest.mark.slow
def test_a_dry_run_counts_and_writes_nothing(dsgd_command):
    status, out, _ = dsgd_command("equivalence", *RUN, *QUICK, "--batches", "8,16", "--orders", "--dry-run", "--json")
    assert (status, json.loads(out)["missing"], [*Path().iterdir()]) == (0, 10, [])


@pytest.mark.slow
def test_twins_cannot_borrow_the_preconditioner_of_sgd(dsgd_command):
    status, _, err = dsgd_command("equivalence", *RUN, *QUICK, "--borrow-preconditioner", "--dry-run")
    assert (status, "borrow_preconditioner: got True" in err) == (2, True)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_runs_that_all_diverge_give_no_answer(dsgd_command):
    status, out, _ = dsgd_command("equivalence", *RUN, *QUICK, "--seeds", "2", "learning_rate.lr=1e30")
    assert (status, out.startswith("No answer: the runs diverged."), "first seed 0: " in out) == (1, True, True)
    assert "dsgd landscape" not in out


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_numbers_of_an_own_module_are_those_of_plain_pytorch(small, tmp_path):
    run = small(model=net, topology=nx.star_graph(3), lr=0.2, steps=4)
    found = dsgd.equivalence(
        run, seeds=1, batches=[32], points=1, examples=64, lr_factors=[], out=tmp_path, progress=False
    )
    data, trained = run.task.data.load(), dsgd.train(replace(run, batch_size=8, steps=2))  # the middle
    x, y = torch.from_numpy(data.train.x[:]).double(), torch.from_numpy(data.train.y)
    module = trained.model()
    leaves = dict(module.named_parameters())

    def loss(row):
        parts = row.split([leaf.numel() for leaf in leaves.values()])
        named = {name: part.view_as(leaf) for (name, leaf), part in zip(leaves.items(), parts, strict=True)}
        return nn.functional.cross_entropy(torch.func.functional_call(module, named, (x,)), y)

    rows = torch.cat([trained.params[name].flatten(1) for name in leaves], dim=1)
    mean, gradient = rows.mean(dim=0), torch.func.grad(loss)
    hessian, deviations = torch.func.hessian(loss)(mean), rows - mean
    draws = torch.randn(500, 4, dtype=torch.float64)
    draws = draws @ torch.linalg.inv(torch.linalg.cholesky(draws.T @ draws / 500)).T  # with covariance I exactly
    offsets = draws @ deviations / 2
    g_d, g_a = (torch.vmap(gradient)(at).mean(dim=0) for at in (rows, mean + torch.cat([offsets, -offsets])))

    values = {name: one.estimate for name, one in found.arms[32].values.items()}
    assert values["share"] == pytest.approx(1 - float((g_d - g_a).norm() / (g_d - gradient(mean)).norm()), abs=0.02)
    assert values["regulariser"] == pytest.approx(float((deviations @ hessian * deviations).sum()) / 8, rel=0.1)
    final = torch.cat([leaf.detach().flatten() for leaf in dsgd.train(replace(run, batch_size=8)).model().parameters()])
    sharpness = torch.linalg.eigvalsh(torch.func.hessian(loss)(final))[-1]
    assert values["sharpness_dsgd"] == pytest.approx(float(sharpness), rel=1e-3)
    assert values["train_loss_dsgd"] == pytest.approx(float(loss(final)))
    assert values["lr_edge"] == pytest.approx(
        1 + min(torch.linalg.eigvalsh(torch.tensor(run.topology(0).sparse().toarray())))
    )
    assert found.assumptions == {}


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_centralized_training_in_disguise_has_nothing_to_explain(small):
    run = small("complete", model=realistic, algorithm="adapt_then_combine", optimizer="adamw", clip_norm=0.5, steps=2)
    found = dsgd.equivalence(run, seeds=1, points=1, examples=16, lr_factors=[], progress=False)
    assert (found.arms[16].conclusion, found.folder) == ("nothing to explain", None)
    assert ("the fair twin" in found.answer, "centralized" in found.answer) == (True, False)
    assert "at fixed weight scale" in found.answer
    assert max(found.arms[16].values[f"distance_{twin}"].estimate for twin in ("fair_twin", "rotated")) < 1e-9


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_module_with_other_weights_is_told_why_it_starts_anew(small, tmp_path, capsys):
    for again in (False, True):
        dsgd.equivalence(
            small(model=net((), 10), n=2, steps=1), seeds=1, examples=4, baseline=False, lr_factors=[], out=tmp_path
        )
        assert ("A module has new weights in each process" in capsys.readouterr().err) == again


@pytest.mark.thorough
@pytest.mark.usefixtures("undrawn")
def test_one_replica_a_process_gives_the_same_numbers(small):
    run = small(model=realistic, task={"name": "digits", "partition": "dirichlet"}, steps=6)
    asked = {"seeds": 1, "points": 2, "examples": 32, "progress": False}
    here, there = (dsgd.equivalence(run, **asked, backend=at) for at in (None, {"name": "processes", "actors": 4}))
    for name, value in here.arms[16].values.items():
        expected = None if value.estimate is None else pytest.approx(value.estimate, rel=1e-6)
        assert there.arms[16].values[name].estimate == expected, name


@pytest.mark.thorough
@pytest.mark.usefixtures("undrawn")
def test_the_orders_of_a_smooth_loss_are_two_and_three(small):
    found = dsgd.equivalence(
        small(model=net), seeds=1, points=1, examples=32, orders=True, lr_factors=[], progress=False
    )
    values = found.arms[16].values
    assert (values["order_correction"].estimate, values["order_residual"].estimate) == pytest.approx((2, 3), abs=0.15)


@pytest.mark.thorough
def test_the_demo_finds_a_flatter_model_that_sam_explains(dsgd_command):
    (line,) = re.findall(r"\ndemo:.*\n\t\$\(BIN\)/dsgd (.*)", (ROOT / "Makefile").read_text("utf-8"))
    shutil.copytree(ROOT / "docs" / "examples", "docs/examples")
    status, out, _ = dsgd_command(*line.split())
    assert ("SAM baseline" in out, len(out.splitlines()) <= 40, max(map(len, out.splitlines())) <= 100) == (True,) * 3
    assert status == 0
    # At the edge of stability rounding decides a path, so the numbers vary between machines.
    assert re.search(r"ends flatter \(0\.[45]\d .* SAM twin matches .* \((9|10)\d %", " ".join(out.split()))


@pytest.mark.slow
def test_two_replicas_are_not_explained_by_construction(small):
    """Xi has one direction, along which Gauss-Hermite quadrature gives G_A."""
    result = dsgd.train(small(model=net, n=2, lr=1.0, steps=5))
    module, data = result.model(), result.run.task.data.load()
    x, y = torch.from_numpy(data.train.x[:]).double(), torch.from_numpy(data.train.y)

    def gradient(z):
        at = {
            name: (both.mean(0) + z * (both[0] - both.mean(0))).requires_grad_() for name, both in result.params.items()
        }
        loss = nn.functional.cross_entropy(torch.func.functional_call(module, at, (x,)), y)
        return torch.cat([one.flatten() for one in torch.autograd.grad(loss, [*at.values()])])

    points, weights = hermegauss(12)
    g_a = sum(weight * gradient(z) for z, weight in zip(points, weights / weights.sum(), strict=True))
    g_d = (gradient(1) + gradient(-1)) / 2
    left = float((g_d - g_a).norm() / (g_d - gradient(0)).norm())
    assert 1 - result.probe()["share"] == pytest.approx(left, rel=0.2)


@pytest.mark.slow
def test_the_sharpness_of_twins_is_that_of_the_metric_curvature(small):
    ((run,),) = Plan(small(model=net, steps=3, lr=1.0), seeds=1, points=1, examples=16).runs.values()
    last = dsgd.train(
        replace(run, metrics=(run.metrics[3], {"name": "curvature", "examples": 16, "probes": 0}))
    ).history[-1]
    for twin in ("centralized", "rotated"):
        assert last[f"{twin}_edge_lambda_max"] == pytest.approx(last[f"{twin}_lambda_max"], rel=1e-4)
