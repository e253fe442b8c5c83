"""The answer follows from the measurements: histories with planted results give each verdict."""

import math
import re
from dataclasses import replace

import pytest

from dsgd.sam_equivalence.answer import answer_of, sentences_of
from dsgd.sam_equivalence.figure import figure_of
from dsgd.sam_equivalence.findings import side_of
from dsgd.sam_equivalence.found import Found
from dsgd.sam_equivalence.notes import caveats_of, details_of
from dsgd.sam_equivalence.plan import Plan
from dsgd.sam_equivalence.tables import digits, hundredths, percent, table_of
from dsgd.statistics import Interval
from tests.helpers import planted_arms

TWINS = ("centralized", "rotated")
WOBBLE = (-0.02, 0.0, 0.01, 0.02, -0.01)


def history(seed, share=0.9, sharp=0.5, twin=0.5, apart=1.2, regulariser=0.1, spread=True, scatter=1.0, losses=(1, 1)):
    """D-SGD is `sharp` times as sharp as the centralized twin, and the SAM twin `twin` times."""
    off, rows = scatter * WOBBLE[seed], []
    for step in (0, 10, 20):
        row = {"step": step, "lr": 0.5, "consensus_distance": 0.3, "edge_predicted": 4 / 3, "edge_residual": 0.0}
        row |= {"edge_lambda_max": 2 * sharp * math.exp(off), "centralized_edge_lambda_max": 2.0}
        row |= {"rotated_edge_lambda_max": 2 * twin * math.exp(-off), "centralized_distance": 1.0}
        row |= {"rotated_distance": apart * math.exp(off)}
        for name in ("train_loss", "test_loss", "test_accuracy"):
            row |= dict.fromkeys((f"{name}_mean_model", *(f"{one}_{name}" for one in TWINS)), 0.5 + off)
        row |= {"train_loss_mean_model": losses[0] * (0.5 + off), "rotated_train_loss": losses[1] * (0.5 + off)}
        if step and spread:
            row |= {"explained_share": share + off, "explained_drift": 1.0}
            row |= {"explained_regulariser": regulariser * math.exp(off)}
        rows.append(row)
    return rows


def arm_of(batch, histories, twins, diverged=()):
    return planted_arms.arm(histories, diverged, batch=batch, twins=twins)


def arm(seeds=5, batch=64, **planted):
    return arm_of(batch, [history(seed, **planted) for seed in range(seeds)], TWINS)


def changed(twins=TWINS, **columns):
    """The arm of five seeds with these columns in every row after the start."""
    return arm_of(64, [[row | columns if row["step"] else row for row in history(seed)] for seed in range(5)], twins)


def rows_of(*arms):
    return {row[0]: row[1:] for row in table_of(arms).rows}


def notes_of(*about):
    return [*caveats_of(*about), *details_of(*about)]


NO_CHANGE = r"ends about as sharp \(1.00 .* There is no clear difference in sharpness for SAM to explain"


@pytest.mark.parametrize(
    ("planted", "conclusion", "said"),
    [
        ({}, "matches", r"D-SGD ends flatter \(0.50 \[0.49, 0.51\] times .* twin matches .* \(100 % \[94, 106\] of it"),
        (
            {"sharp": 2.0, "twin": 2.0},
            "matches",
            r"D-SGD ends sharper \(2.00 .* times as sharp\). The SAM twin matches",
        ),
        ({"sharp": 1.0, "twin": 1.0}, "no difference", NO_CHANGE),
        ({"sharp": 1.001, "twin": 1.001, "scatter": 1e-4}, "no difference", NO_CHANGE),
        ({"sharp": 1.0, "twin": 0.5}, "differs", r"SAM twin does not match D-SGD's sharpness \(D-SGD is 2.00"),
        ({"twin": 0.45}, "matches", r"SAM twin matches .* \(115 %"),
        ({"twin": 0.4}, "overshoots", r"SAM twin overshoots D-SGD's change in log sharpness \(132 %"),
        ({"twin": 0.33, "scatter": 6}, "overshoots", r"SAM twin overshoots .* \(160 % \[1[012]"),
        ({"twin": 0.58, "scatter": 3}, "matches", r"SAM twin matches .* \(79 % \[6., 9.\]"),
        ({"twin": 0.1}, "overshoots", r"SAM twin overshoots .* \(332 %"),
        ({"twin": 0.6}, "falls short", r"SAM twin falls short of .* \(74 %"),
        ({"twin": 2.0}, "differs", r"SAM twin does not match .* \(D-SGD is 0.25"),
        ({"sharp": 0.94, "twin": 0.94}, "matches", r"100 % \[52, 193\] of it"),
        ({"sharp": 0.96, "twin": 0.96}, "unclear", "It is undecided whether the SAM twin matches D-SGD.* seeds"),
        (
            {"sharp": 0.9, "scatter": 20, "twin": 0.9},
            "no difference",
            "undecided whether D-SGD ends flatter or sharper",
        ),
        ({"sharp": 0.0}, "unclear", "D-SGD's sharpness could not be judged"),
        ({"seeds": 1}, "unclear", "One seed decides nothing: start with --seeds 5.$"),
        ({"spread": False}, "nothing to explain", "SAM has nothing to explain.* same test loss"),
    ],
)
def test_the_answer_follows_from_both_confidence_limits(planted, conclusion, said):
    found = arm(**planted)
    answer = answer_of([found])
    assert found.conclusion == conclusion
    assert re.search(said, answer), answer


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(
    ("columns", "answered", "said"),
    [
        (
            {"explained_share": None, "explained_unresolved": "rounding"},
            "SAM twin matches",
            "lost in rounding error",
        ),
        ({"explained_share": None, "explained_unresolved": "sampling"}, "SAM twin matches", "raise --examples"),
        (
            {"edge_lambda_max": None, "edge_residual": None, "edge_missing": "no Hessian"},
            "not be judged",
            ": no Hessian.",
        ),
    ],
)
def test_a_missing_number_gets_its_reason(small, columns, answered, said):
    histories = [[row | columns for row in history(seed)] for seed in range(2)]
    found = arm_of(16, histories, TWINS)
    assert answered in answer_of([found])
    assert ("SAM" in found.seeds_needed) <= ("edge_missing" in columns)
    assert any(said in note for note in notes_of(Plan(small()), [found], histories))
    assert ("sharpness" in figure_of([found]).caption) == ("edge_missing" not in columns)


def test_the_threshold_is_compared_with_the_sharpness_of_the_training_loss():
    found = changed(edge_lambda_max=8.0, edge_training_lambda_max=0.4)
    assert (found.values["lr_sharpness"].estimate, found.threshold) == (4.0, "below")
    assert rows_of(found)["training sharpness / stability threshold, halfway"] == ["0.30"]
    assert changed(edge_lambda_max=8.0, edge_training_lambda_max=None).threshold == "unknown"


@pytest.mark.parametrize("least", [0.035, 0.0])
def test_sharpness_and_threshold_give_their_ratio_and_have_no_negative_limit(least):
    histories = []
    for seed, sharpness in enumerate((0.076, 0.99, least)):
        histories.append([row | {"edge_lambda_max": sharpness} for row in history(seed)])
    values = arm_of(64, histories, TWINS).values
    ratio = values["lr_training_sharpness"].estimate / values["lr_threshold"].estimate
    assert values["threshold_ratio"].estimate == pytest.approx(ratio)
    assert min(values[name].lo for name in ("lr_sharpness", "lr_training_sharpness", "threshold_ratio")) >= 0


@pytest.mark.parametrize(
    ("lo", "hi", "side"), [(0.7, 0.91, "below"), (1.09, 1.49, "above"), (1.02, 1.06, "at"), (0.4, 2, "unclear")]
)
def test_the_side_of_the_threshold(lo, hi, side):
    assert side_of(Interval(math.sqrt(lo * hi), lo, hi, 5)) == side


def test_a_saturated_network_does_not_count_as_below_the_threshold():
    assert side_of(Interval(0.0, 0.0, 0.0, 5)) == "unclear"


@pytest.mark.parametrize(
    ("settings", "columns", "said"),
    [
        ({}, {"edge_residual": 1.0}, "has not converged"),
        ({"algorithm": "combine_then_adapt"}, {}, "before the replicas mix"),
    ],
)
def test_a_limit_of_the_measurement_gets_a_note(small, settings, columns, said):
    histories = [[row | columns for row in history(seed)] for seed in range(2)]
    notes = notes_of(Plan(small(**settings)), [arm_of(16, histories, TWINS)], histories)
    assert any(said in note for note in notes)


def test_the_baseline_s_prediction_is_in_the_table():
    names = "edge_lambda_max", "distance", "train_loss", "test_loss", "test_accuracy"
    rows = rows_of(changed((*TWINS, "spectral_sam"), **{f"spectral_sam_{name}": 0.6 for name in names}))
    assert (rows["sharpness: SAM baseline"], rows["sharpness over centralized: SAM baseline"]) == (["0.600"], ["0.30"])


def test_the_noise_of_the_rotated_twin_is_not_shown_as_a_negative_fraction():
    own = {f"antithetic_rotation_{name}": 1.0 for name in ("distance", "train_loss", "test_loss", "test_accuracy")}
    found = changed((*TWINS, "antithetic_rotation"), rotated_distance=math.sqrt(2), **own)
    assert [cells for label, cells in rows_of(found).items() if "distance explained" in label] == [["0 %"]]


def test_a_closed_spread_at_the_end_does_not_raise_the_share():
    rows = history(1, share=0.2)
    rows[-1] |= {"explained_share": 1.0, "explained_drift": 1e-6}
    found = arm_of(64, [rows], TWINS)
    assert found.values["share"].estimate == pytest.approx(0.2, abs=1e-5)
    assert found.course["share"][20].estimate == 1


def test_one_seed_shows_the_interval_of_its_draws():
    rows = history(1)
    rows[1] |= {"explained_share_lo": 0.7, "explained_share_hi": 0.95}
    assert arm_of(64, [rows], TWINS).course["share"][10] == Interval(0.9, 0.7, 0.95, 1)


def test_batches_with_other_verdicts_are_told_apart_and_divergence_is_counted():
    ended = arm_of(256, [], TWINS, ["seed 0: the twin centralized is not finite"])
    arms = [arm(batch=16), arm(sharp=0.66, twin=0.9), ended]
    (_, of_sam, lost, trend, *_), rows = sentences_of(answer_of(arms)), rows_of(*arms)
    assert re.match(r"The SAM twin matches .* size 16 \(100 % .* falls short of it at batch size 64 \(25 %", of_sam)
    assert lost == "D-SGD diverged in all seeds at batch size 256."
    assert trend.startswith("As the total batch size grows from 16 to 64 (fixed learning rate)")
    assert rows["side of the stability threshold"] == ["below", "at", "unknown"]
    assert [one.conclusion for one in arms] == ["matches", "falls short", "diverged"]
    assert rows["seeds that diverged"] == ["0", "0", "1"]
    assert rows["its stability threshold"] == ["0.667", "0.667", "-"]
    assert answer_of([ended]).startswith("No answer: the runs diverged.")


@pytest.mark.parametrize(("early", "scatter", "advised"), [(0.2, 1, True), (2.0, 1, False), (0.2, 20, False)])
def test_a_larger_rate_is_advised_only_if_no_point_was_near_the_edge(small, early, scatter, advised):
    histories = [history(seed, sharp=0.1, twin=0.1, scatter=scatter) for seed in range(5)]
    for rows in histories:
        rows[1]["edge_lambda_max"], rows[2]["centralized_edge_lambda_max"] = early, 0.2
    notes = notes_of(Plan(small()), [arm_of(16, histories, TWINS)], histories)
    assert any("a larger learning rate" in note for note in notes) == advised


def test_the_advice_on_a_larger_rate_names_its_batch_size(small):
    histories = [history(seed, sharp=0.1, twin=0.1) for seed in range(5)]
    for rows in histories:
        rows[2]["centralized_edge_lambda_max"] = 0.2
    notes = notes_of(Plan(small(), batches=(16, 64)), [arm_of(16, histories, TWINS), arm()], histories)
    assert any("far below its stability threshold at total batch size 16," in note for note in notes)


@pytest.mark.parametrize(("total", "said"), [(50, "about 50"), (None, "over 100")])
def test_the_answer_of_few_seeds_gives_the_estimate_of_the_report(total, said):
    found = replace(arm(seeds=3), seeds_needed={"generalisation": total})
    assert rows_of(found)["seeds needed in all: generalisation"] == [said]
    assert answer_of([found]).endswith(f"the test result may take {said} seeds: try --seeds 10 for a better estimate.")


def test_a_result_that_is_decided_against_sam_asks_for_no_seeds():
    found = arm(twin=0.9, scatter=8)
    assert found.values["compared_sharpness_share"].lo < 0.1 < found.values["compared_sharpness_share"].hi
    assert (found.conclusion, "SAM" in found.seeds_needed) == ("falls short", False)


@pytest.mark.parametrize(("twins", "advised"), [(("spectral_sam",), True), (("rotated",), False), ((), False)])
def test_a_diverged_baseline_is_named(small, twins, advised):
    ended = replace(arm_of(16, [], TWINS), diverged_twins=twins)
    assert any("baseline=False" in note for note in notes_of(Plan(small()), [ended], [])) == advised


def test_numbers_are_short():
    assert percent(Interval(0.874, -0.001, 1.0, 3)) == "87 % [0, 100]"
    assert digits(Interval(0.05834, 0.00004, 123.4, 3)) == "0.0583 [4.00e-05, 123]"
    assert hundredths(Interval(-0.001, None, None, 1)) == "0.00"


@pytest.mark.parametrize(("steps", "when"), [([20], "at the end"), ([10, 20], "halfway"), ([7, 14, 20], "at step 7")])
def test_labels_say_when_the_middle_point_was_measured(steps, when):
    histories = [[history(seed)[-1] | {"step": step} for step in steps] for seed in range(5)]
    found = arm_of(64, histories, TWINS)
    assert f"learning rate times training sharpness, {when}" in rows_of(found)


def test_the_data_frame_has_the_labels_and_numbers_of_the_report():
    pytest.importorskip("pandas")
    arms = {64: arm(), 128: arm_of(128, [], TWINS)}
    frame = Found("", "", {}, arms, None, None, None).to_dataframe().set_index(["total batch", "quantity"])
    assert [*frame.loc[64].index] == [*rows_of(*arms.values())][4:-1]
    share = frame.loc[64, "gradient difference explained"]
    assert Interval(share.estimate, share.lo, share.hi, share.seeds) == arms[64].values["share"]
    assert frame.loc[128].estimate.isna().all()
