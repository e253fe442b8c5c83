"""The answer to the paper's claim on batch size: both regularisers, the protocol, the sharpness and their figure."""

import json
import re
import shlex
from dataclasses import replace
from html import unescape
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

import dsgd
from dsgd.errors import KnobError
from dsgd.metrics import GradientNoise
from dsgd.sam_equivalence.answer import answer_of, sentences_of
from dsgd.sam_equivalence.figure import draw_figure, scaling_panels
from dsgd.sam_equivalence.plan import Plan
from dsgd.sam_equivalence.trends import trends_of, with_exponents
from tests.helpers import readme
from tests.helpers.planted_arms import WOBBLE, arm, history

QUICK = {"seeds": 1, "points": 2, "examples": 16, "progress": False, "lr_factors": [], "baseline": False}
GEOMETRIC = np.prod(0.1 + np.array(WOBBLE)) ** (1 / 5)  # the mean of the planted regularisers
FIXED, SCALED, SQRT = (0.1, 0.1), (0.1, 0.4), (0.1, 0.2)


def series(rates, regularisers, sharp=(0.5, 0.5), noise=0.01, settings=None, variances=(1, 1, 1), **planted):
    """Arms at batch sizes 16, 64 and so on, whose fair twins have these gradient variances."""
    arms = []
    for k, (lr, regulariser, ratio) in enumerate(zip(rates, regularisers, sharp, strict=True)):
        histories = []
        for seed in range(5):
            own = regulariser * np.exp(k * noise * (seed - 2))
            rows = history(seed, regulariser=own, sharp=ratio, twin=ratio, **planted)
            histories.append([row | {"lr": lr, "centralized_gradient_variance": variances[k]} for row in rows])
        arms.append(replace(arm(histories, batch=16 * 4**k, pool=10**9), lr=lr, settings=settings or {}))
    return with_exponents(arms)


@pytest.mark.parametrize(
    ("rates", "regularisers", "planted", "trend", "verdict"),
    [
        (
            FIXED,
            (4, 1),
            {},
            r"fixed learning rate\), D-SGD's regulariser shrinks \(exponent -1.00 .*s \(-1.00",
            "does not test",
        ),
        (FIXED, (1, 4), {}, "D-SGD's regulariser grows", "does not test"),
        (SQRT, (1, 1), {}, r"16 to 64 \(learning rate 0.1 to 0.2\), .* shrinks \(-0.50", "does not test"),
        (SCALED, (1, 4), {}, r"regulariser grows \(exponent 1.00 \[0.99, 1.01\]\), and centralized", "confirms"),
        (SCALED, (1, 1), {}, "regulariser does not shrink", "confirms"),
        (SCALED, (2, 1), {}, r"regulariser shrinks \(exponent -0.50", "contradicts"),
        (SCALED, (1, 1), {"noise": 0.5}, "regulariser has an undecided trend", "does not decide"),
        (SCALED, (1, 4), {"trained": (2.3, 2.3)}, "regulariser grows", "does not decide"),
        ((*SCALED, 1.6), (1, 16, 8), {"sharp": [0.5] * 3}, "shrinks only between some values", "partly contradicts"),
    ],
)
def test_only_linear_scaling_confirms_or_contradicts_the_claim(rates, regularisers, planted, trend, verdict):
    answer = answer_of(series(rates, regularisers, **planted))
    regulariser = next(sentence for sentence in sentences_of(answer) if "regulariser" in sentence)
    (claim,) = (sentence for sentence in sentences_of(answer) if "Zhu" in sentence)
    assert re.search(trend, regulariser), regulariser
    assert re.match(f"(This|Under their protocol this) {verdict} Zhu et al.'s claim", claim)
    assert ("--rate scaled" in claim) == (verdict == "does not test")
    assert ("the learning rate alone may cause" in answer) == (rates != FIXED and "trained" not in planted)


@pytest.mark.parametrize(("variances", "has_contrast"), [((2, 1), True), ((1, 1.1), False)])
def test_a_confirmation_says_if_centralized_sgds_regulariser_does_not_shrink(variances, has_contrast):
    answer = answer_of(series(SCALED, (1, 4), variances=variances))
    assert "This confirms" in answer
    assert ("but centralized SGD's is not shown to decrease either" not in answer) == has_contrast


def test_other_steps_than_plain_sgds_do_not_test_the_claim():
    arms = [replace(one, is_plain_sgd=False) for one in series(SCALED, (1, 4))]
    assert re.search("This does not test Zhu .* about plain SGD", answer_of(arms))


def test_a_contradiction_names_the_other_possible_cause():
    assert re.search("this contradicts .* have only converged further", answer_of(series(SCALED, (2, 1))))


def test_centralized_sgds_regulariser_has_the_factor_of_drawing_without_replacement():
    histories = [[row | {"centralized_gradient_variance": 3.0} for row in history(0)]]
    half, whole, sharded = (arm(histories, batch=64, pool=pool) for pool in (129, 64, 0))
    assert half.values["regulariser_centralized"].estimate == pytest.approx(65 / 128 * 0.5 / (4 * 64) * 3)
    assert whole.values["regulariser_centralized"].estimate == 0
    assert "regulariser_centralized" not in sharded.values
    first, _ = with_exponents([arm(histories, batch=16, pool=64), whole])
    assert (first.values["power"].n, first.values["power_centralized"].n) == (1, 0)


@pytest.mark.parametrize(
    ("sharp", "said"),
    [
        ((1.0, 0.5), "sharpness ratio falls (from 1.00 to 0.50)"),
        ((0.4, 0.6), "sharpness ratio rises (from 0.40 to 0.60)"),
        ((0.96, 1.0), "sharpness ratio stays near 1"),
        ((0.5, 0.5), "sharpness ratio has an undecided trend"),
        ((1.0, 7.3), "sharper at batch size 64 (7.30 [7.16, 7.44] times as sharp)"),
        ((0.5, 0.0), "sharpness could not be judged at batch size 64"),
    ],
)
def test_the_sharpness_has_a_direction_and_a_number(sharp, said):
    assert said in answer_of(series(FIXED, (4, 1), sharp))


def test_each_setting_of_a_sweep_has_its_own_outcome():
    arms = [*series(SCALED, (1, 4), settings={"n": 4}), *series(SCALED, (2, 1), settings={"n": 8})]
    regulariser, claim = (one for one in sentences_of(answer_of(arms)) if re.match("As the total|Zhu", one))
    assert re.search(r"regulariser grows for n=4 \(exponent 1.00 .* shrinks for n=8 \(exponent -0.50", regulariser)
    assert "centralized SGD's" in regulariser
    assert claim.endswith("this confirms it for n=4, and contradicts it for n=8.")


@pytest.mark.slow
def test_the_figure_has_both_regularisers_and_the_flattening_on_logarithmic_axes():
    arms = series(SCALED, (1, 4), sharp=(1.0, 0.5))
    drawing = draw_figure(arms, panels=scaling_panels(trends_of(arms)["total batch size"]))
    regularisers, flattening = (axes for axes in drawing.axes if axes.lines)
    assert {scale for axes in (regularisers, flattening) for scale in (axes.get_xscale(), axes.get_yscale())} == {"log"}
    own, centralized, *_ = (line.get_ydata() for line in regularisers.lines)
    assert (own, centralized) == (pytest.approx([GEOMETRIC, 4 * GEOMETRIC]), pytest.approx([0.1 / 64, 0.4 / 256]))
    assert (flattening.lines[0].get_ydata(), flattening.yaxis_inverted()) == (pytest.approx([1.0, 0.5]), False)
    assert [label.get_text() for label in flattening.get_xticklabels()] == ["16\nlr 0.1", "64\nlr 0.4"]


@pytest.mark.slow
def test_the_sharpness_of_several_arms_has_a_logarithmic_axis():
    drawing = draw_figure(series(SCALED, (1, 4)))
    assert [axes.get_yscale() for axes in drawing.axes if "eigenvalue" in axes.get_ylabel()] == ["log"]


def net(shape, classes):
    return nn.Sequential(nn.Conv2d(1, 2, 3), nn.Tanh(), nn.Flatten(), nn.Linear(72, classes))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_centralized_sgds_regulariser_is_that_of_plain_pytorch(small, tmp_path):
    run = small(model=net, lr=0.1, steps=16)
    found = dsgd.equivalence(run, batches=[16, 32], rate="scaled", **QUICK, out=tmp_path)
    train, expected = run.task.data.load().train, []
    x, y = torch.from_numpy(train.x[:16]).double(), torch.from_numpy(train.y[:16])
    for total, lr in ((16, 0.1), (32, 0.2)):
        variances = []
        for steps in (4, 12):
            settings = {"algorithm": "centralized", "batch_size": total // 4, "lr": lr, "steps": steps}
            module = dsgd.train(run, **settings).model()
            losses = nn.functional.cross_entropy(module(x), y, reduction="none")
            gradients = [torch.autograd.grad(loss, [*module.parameters()], retain_graph=True) for loss in losses]
            rows = torch.stack([torch.cat([part.flatten() for part in parts]) for parts in gradients])
            variances.append(float(rows.var(dim=0, unbiased=False).sum()))
        expected.append((len(train) - total) / (len(train) - 1) * lr / (4 * total) * np.mean(variances))
    values = [one.values for one in found.arms.values()]
    assert [own["regulariser_centralized"].estimate for own in values] == pytest.approx(expected)
    assert values[0]["power_centralized"].estimate == pytest.approx(np.log2(expected[1] / expected[0]))

    page = unescape(Path(tmp_path, "report.html").read_text("utf-8"))
    order = ["flatter or more accurate", "Zhu et al.", "The main numbers", "Regularisers and", "of the final models"]
    assert [page.index(text) for text in order] == sorted(page.index(text) for text in order)
    assert re.search(r"\((\w+\.svg)\)", Path(tmp_path, "report.md").read_text("utf-8"))[1] == "scaling.svg"
    assert {path.name for path in tmp_path.glob("scaling.*")} == {"scaling.svg", "scaling.pdf"}
    stored = json.loads(Path(tmp_path, "equivalence.json").read_text("utf-8"))
    assert re.search(r"\n16 +0.1 .*\n32 +0.2 ", stored["overview"])
    assert (stored["overview"] in str(found), "next:" in str(found), "next:" in repr(found)) == (True, False, True)
    assert "The SAM twin is one model" in page

    assert "One seed decides nothing: start with --seeds 5." in found.answer

    alone = dsgd.equivalence(run, **QUICK, out=tmp_path)
    assert not [*tmp_path.glob("scaling.*")]
    with pytest.raises(KnobError, match=r"^batches: "):
        alone.plot_scaling()


@pytest.mark.parametrize(
    ("settings", "is_measured"),
    [
        ({"optimizer": {"name": "sgd", "weight_decay": 0.01}, "algorithm": "adapt_then_combine"}, True),
        ({"optimizer": {"name": "sgd", "momentum": 0.9}}, False),
        ({"optimizer": "adamw"}, False),
        ({"clip_norm": 1.0}, False),
        ({"gradient": "sam"}, False),
        ({"gradient_noise": 0.1}, False),
        ({"task": {"name": "digits", "partition": "dirichlet"}}, False),
    ],
)
def test_centralized_sgds_regulariser_is_withheld_for_other_steps(small, settings, is_measured):
    plan = Plan(small(**settings), batches=(16, 64))
    assert any(isinstance(metric, GradientNoise) for metric in plan.first.metrics) == is_measured


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_with_momentum_the_answer_has_only_dsgds_regulariser(small):
    run = small(optimizer={"name": "sgd", "momentum": 0.9}, steps=2)
    found = dsgd.equivalence(run, batches=[16, 32], rate="scaled", **QUICK)
    assert "centralized" not in next(one for one in sentences_of(found.answer) if "regulariser" in one)
    assert "about plain SGD" in found.answer


class Squeezing(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(64, 10)

    def forward(self, x):
        return self.layer(x.squeeze().flatten(1).tanh()).tanh()


class Standardizing(Squeezing):
    def forward(self, x):
        hidden = self.layer(x.flatten(1))
        return (hidden - hidden.mean(dim=0)) / (hidden.var(dim=0, unbiased=False) + 1e-5).sqrt()


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("model", [Squeezing, Standardizing])
def test_a_module_without_gradients_of_single_examples_keeps_its_answer(small, model):
    found = dsgd.equivalence(small(model=model, steps=2), batches=[16, 32], **QUICK)
    assert (found.power.n, found.arms[16].values["power_centralized"].n) == (1, 0)
    assert any("no gradient of a single example" in note for note in found.notes)


@pytest.mark.thorough
@pytest.mark.usefixtures("undrawn")
def test_readme_and_the_guide_show_what_their_command_prints(dsgd_command):
    (command,) = re.findall(r"^dsgd (.*--batches.*)", readme.README, re.MULTILINE)
    guide = (readme.ROOT / "docs" / "guides" / "equivalence.md").read_text("utf-8").replace("\\\n  ", "")
    shown = re.search(r"```text\n(Compared with[^`]*?batch size 128[^`]*)```", guide, re.DOTALL)[1]
    exponents = re.findall(r"\S+ \[\S+ \S+\]", readme.README.partition(command)[2].partition("##")[0])
    assert (command in guide, [exponent in shown for exponent in exponents]) == (True, [True, True])
    assert readme.missing_lines(shown, dsgd_command(*shlex.split(command))[1]) == []
