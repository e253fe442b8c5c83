"""Any swept number gets an exponent, a sentence and a figure, which all use the same statistic."""

import math
from dataclasses import dataclass, replace

import numpy as np
import pytest

import dsgd
from dsgd.errors import KnobError
from dsgd.sam_equivalence.answer import answer_of
from dsgd.sam_equivalence.figure import draw_figure, scaling_panels
from dsgd.sam_equivalence.findings import arm_of
from dsgd.sam_equivalence.tables import settings_table, table_of
from dsgd.sam_equivalence.trends import swept_gaps, trends_of, with_exponents
from dsgd.study import Key
from tests.helpers.planted_arms import TWINS, arm, completed, history

QUICK = {"seeds": 2, "examples": 16, "progress": False, "lr_factors": [], "baseline": False}


def planted(regularisers, **settings):
    histories = [history(1, regulariser=10 * regulariser) for regulariser in regularisers]
    return replace(arm(histories), settings=settings)


@pytest.mark.parametrize(("name", "power"), [("n", 1), ("local_steps", 0.5), ("lr", 2), ("gossip.rounds", -1)])
def test_the_exponent_is_the_planted_one_in_any_order(name, power):
    arms = with_exponents([planted([x**power, 2 * x**power], **{name: x}) for x in (8, 2, 32)])
    assert arms[0].values["power"] == arms[1].values[f"power_in_{name}"]
    assert arms[0].values["power"].estimate == pytest.approx(power)
    direction = "grows" if power > 0 else "shrinks"
    assert f"As {name} grows from 2 to 32, D-SGD's regulariser {direction} (exponent {power:.2f}" in answer_of(arms)
    assert [f"exponent in {name}: SAM's regulariser", *[f"{power:.2f}"] * 3] in [
        [cell.partition(" [")[0] for cell in row] for row in table_of(arms).rows
    ]


@pytest.mark.parametrize("values", [("a", "b"), (True, False), (0, 0.9), (None, 3)])
def test_other_values_have_no_trend(values):
    assert trends_of([planted([1], setting=value) for value in values]) == {}
    assert trends_of([planted([1], **{"topology.seed": seed}) for seed in (1, 2)]) == {}


def test_each_of_two_swept_numbers_has_its_trends():
    arms = with_exponents([planted([n * lr**2] * 2, n=n, lr=lr) for n in (4, 8) for lr in (0.1, 0.2)])
    assert [arms[3].values[name].estimate for name in ("power", "power_in_n", "power_in_lr")] == pytest.approx(
        [1, 1, 2]
    )
    assert "As lr grows from 0.1 to 0.2, D-SGD's regulariser grows in both settings (exponent 2.00)" in answer_of(arms)


def test_a_collapsed_run_is_not_fitted():
    collapsed = replace(arm([history(1, regulariser=1e-6, trained=(2.3, 2.3))]), settings={"lr": 50})
    first, *_ = with_exponents([planted([1], lr=1), planted([4], lr=2), collapsed])
    assert first.values["power"].estimate == pytest.approx(2)


def test_a_seed_that_has_collapsed_everywhere_is_in_no_regulariser():
    arms = []
    for n in (1, 2):
        histories = [history(1, regulariser=n**2), history(1, regulariser=100 / n, trained=(2.3, 0.3))]
        arms.append(replace(arm(histories), settings={"n": n}))
    first, _ = with_exponents(arms)
    assert (first.values["power"].estimate, first.values["regulariser"].estimate) == pytest.approx((2, 0.1))


def test_a_point_with_equal_replicas_adds_no_loss():
    assert arm_of(64, {0: completed(history(1))}, TWINS, points=4).values["regulariser"].estimate == pytest.approx(0.05)


def test_the_table_has_the_rates_that_were_trained():
    arms = [replace(planted([1], lr=lr), lr=2 * lr) for lr in (0.1, 0.5)]
    assert [row[:2] for row in settings_table(arms).rows] == [["0.1", "0.2"], ["0.5", "1"]]
    assert "alone may cause" not in answer_of(arms)


@pytest.mark.slow
def test_the_line_and_the_table_have_the_slope_of_the_exponent():
    """The arithmetic mean rises, while two seeds fall. The last seed has no exponent."""
    arms = [planted([1, 1, 1, 5], n=4), planted([0.2, 0.2, 4, -1], n=8)]
    ((trend,),) = trends_of(arms).values()
    y = draw_figure(arms, panels=scaling_panels([trend])).axes[0].lines[0].get_ydata()
    assert math.log2(y[1] / y[0]) == pytest.approx(trend.power().estimate) == pytest.approx(math.log2(0.16) / 3)
    table = settings_table(arms)
    assert [float(row[table.columns.index("regulariser of, D-SGD")]) for row in table.rows] == pytest.approx(
        y, rel=0.01
    )


@pytest.mark.slow
def test_the_figure_has_the_sharpness_of_the_text():
    histories = [history(seed) for seed in range(2)]
    for rows in histories:
        rows[-1] |= {"edge_scale": "fixed", "edge_fixed_lambda_max": 14.0}
        rows[-1] |= {"centralized_edge_fixed_lambda_max": 2.0, "rotated_edge_fixed_lambda_max": 3.0}
    (axes,) = (axes for axes in draw_figure([arm(histories)]).axes if "eigenvalue" in axes.get_ylabel())
    assert [line.get_ydata()[0] for line in axes.lines] == pytest.approx([14, 2, 3])


def test_graphs_have_a_gap_only_if_nothing_else_differs(small):
    name, gaps = swept_gaps(
        dsgd.grid(lambda lr, graph: small(graph, lr=lr, n=8), lr=[1, 2], graph=["ring", "complete"])
    )
    assert (name, [*gaps.values()]) == ("graph", pytest.approx([(2 - math.sqrt(2)) / 3, 1] * 2))
    assert swept_gaps(dsgd.grid(small, n=[4, 8])) == ("", {})
    mixed = {Key(method="a"): small("ring"), Key(method="b"): small("complete", optimizer="adamw")}
    assert swept_gaps(mixed) == ("", {})


@dataclass(frozen=True)
class leaky:
    def init(self, params):
        return {}

    def advance(self, state, step):
        state, gradient = step.estimate(state)
        state, update = step.update(state, gradient)
        return state.at(step.mix(state.params + update))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_custom_algorithm_has_its_name_and_a_trend_over_n(small, tmp_path):
    found = dsgd.equivalence(small(algorithm=leaky(), lr=0.5), n=[4, 8], batches=[32], **QUICK, out=tmp_path)
    assert "As n grows from 4 to 8, leaky's regulariser" in found.answer
    assert "D-SGD" not in str(found) + found.markdown() + found.page()
    texts = [
        text.get_text() for axes in found.plot_scaling().axes if axes.get_legend() for text in axes.get_legend().texts
    ]
    assert texts[0].startswith("leaky: exponent")

    slopes = []
    for seed in range(2):
        rows = [dsgd.load(tmp_path, n=n, seed=seed).history for n in (4, 8)]
        at_4, at_8 = (
            {row["step"]: row["explained_regulariser"] for row in own if "explained_drift" in row} for own in rows
        )
        assert [*at_4] == [3, 8, 13, 18]
        slopes.append(math.log2(sum(at_8.values()) / sum(at_4.values())))
    assert found.power.estimate == pytest.approx(np.mean(slopes))
    with pytest.raises(KnobError, match=r"^over: .* expected 'n'"):
        found.plot_scaling(over="lr")


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_without_points_graphs_have_a_trend_of_their_sharpness_alone(small, tmp_path):
    asked = {"topology": ["ring", "complete"], "n": 8, **QUICK}
    found = dsgd.equivalence(small(lr=0.5), points=0, **asked, out=tmp_path)
    assert "As the spectral gap grows from 0.195 to 1, D-SGD's sharpness ratio" in found.answer
    assert "regulariser" not in str(found)
    assert not [
        name for rows in dsgd.load_runs(tmp_path).values() for row in rows for name in row if "explained" in name
    ]
    assert found.plot_scaling().axes[0].get_xlabel() == "spectral gap"
    with_points = dsgd.equivalence(small(lr=0.5), **asked)
    for key, own in found.arms.items():
        for name in ("compared_ratio_dsgd", "compared_sharpness_share", "accuracy_difference_vs_centralized_x1"):
            assert own.values[name] == with_points.arms[key].values[name]
