"""The answer follows from the measurements: histories with planted results give each verdict."""

import math
import re

import pytest

from dsgd.statistics import Interval
from dsgd.study.equivalence.answer import answer_of, digits, hundredths, percent, table_of
from dsgd.study.equivalence.findings import arm_of, power_of
from dsgd.study.equivalence.notes import notes_of
from dsgd.study.equivalence.plan import Plan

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


def arm(seeds=5, batch=64, **planted):
    return arm_of(batch, [history(seed, **planted) for seed in range(seeds)], TWINS)


@pytest.mark.parametrize(
    ("planted", "verdict", "said"),
    [
        (
            {},
            "yes",
            "^Yes: .* explains 90 % .* 0.50 .* times as sharp .* SAM 0.50 .* times: it repeats most of this change.$",
        ),
        ({"sharp": 2.0, "twin": 2.0}, "yes", "ends 2.00 .* repeats most"),
        ({"sharp": 1.0, "twin": 1.0, "apart": 0.1}, "yes", "explains 90 % .* of the distance between the two"),
        ({"twin": 0.8}, "partly", "^Partly: .* SAM 0.80 .* repeats a part of this change"),
        ({"twin": 1.0, "apart": 0.1}, "partly", "does not clearly repeat this change, but explains 90 %"),
        ({"share": 0.0}, "partly", "^Partly: .* explains nothing of .* repeats most"),
        ({"twin": 1.0}, "in the gradient only", "^In the gradient only: .* SAM 1.00 .* does not clearly repeat"),
        ({"twin": 2.0}, "in the gradient only", "it does the opposite"),
        ({"twin": 0.1}, "in the gradient only", "does not clearly repeat"),
        ({"sharp": 1.0, "twin": 1.0}, "in the gradient only", "no clear change, and .* not clearly follow its path"),
        ({"sharp": 1.001, "twin": 1.001, "scatter": 1e-4}, "in the gradient only", "no clear change"),
        ({"sharp": 1.0, "twin": 1.0, "losses": (1.2, 1.2)}, "in the gradient only", "no clear change"),
        ({"sharp": 0.0}, "in the gradient only", "The sharpness cannot be compared"),
        ({"share": -0.5, "twin": 1.0}, "no", r"^No: .* explains nothing of .* \(its share is -50 %"),
        ({"share": 0.3, "twin": 1.0, "scatter": 20}, "unclear", "^Unclear: "),
        ({"seeds": 1}, "unclear", "^One seed cannot decide: .* 88 % of"),
        ({"spread": False}, "no spread", "^There is nothing to explain"),
    ],
)
def test_the_answer_is_two_sentences_that_follow_from_the_numbers(planted, verdict, said):
    found = arm(**planted)
    answer = answer_of([found], None, "fixed")
    assert found.verdict == verdict
    assert re.search(said, answer), answer
    assert len(re.findall(r"\.(?: |$)", answer)) == 2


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


@pytest.mark.parametrize(("power", "trend"), [(-1, "falls"), (0, "shows no clear change"), (1, "grows")])
def test_the_power_in_the_batch_is_the_planted_one(power, trend):
    histories = {
        batch: {seed: history((seed + k) % 5, regulariser=0.1 * batch**power) for seed in range(5)}
        for k, batch in enumerate((16, 64, 256))
    }
    found = power_of(histories)
    assert found.lo < power < found.hi < found.lo + 0.05
    arms = [arm_of(batch, [*by_seed.values()], TWINS) for batch, by_seed in histories.items()]
    assert f"At a fixed learning rate, the regulariser that SAM adds to the loss {trend} as" in answer_of(
        arms, found, "fixed"
    )


def test_the_power_takes_only_seeds_with_a_positive_regulariser_at_every_batch():
    small = {seed: history(seed) for seed in range(5)}
    large = {0: history(0), 1: history(1, regulariser=-0.1), 2: history(2)}
    assert power_of({16: small, 64: large}).n == 2
    assert power_of({16: small, 64: {}}).estimate is None


def test_batches_with_other_verdicts_are_told_apart_and_divergence_is_counted():
    ended = arm_of(256, [], TWINS, ["seed 0: the twin centralized is not finite"])
    arms = [arm(batch=16), arm(twin=1.0), ended]
    missing = Interval(None, None, None, 0)
    assert answer_of(arms, missing, "scaled").startswith("Yes at a batch of 16, in the gradient only at 64: ")
    rows = {row[0]: row[1:] for row in table_of(arms, missing, TWINS, [10, 20]).rows}
    assert rows["answer"] == ["yes", "in the gradient only", "diverged"]
    assert rows["seeds that diverged"] == ["0", "0", "1"]
    assert rows["the largest that is stable (the edge)"] == ["0.667", "0.667", "not known"]
    assert answer_of([ended], None, "fixed").startswith("No answer: the runs diverged (seed 0: the twin centralized")


@pytest.mark.parametrize(("early", "advised"), [(0.2, True), (2.0, False)])
def test_a_larger_rate_is_advised_only_if_no_point_was_near_the_edge(small, early, advised):
    histories = [history(seed, sharp=0.1, twin=0.1) for seed in range(5)]
    for rows in histories:
        rows[1]["edge_lambda_max"], rows[2]["centralized_edge_lambda_max"] = early, 0.2
    notes = notes_of(Plan(small()), [arm_of(16, histories, TWINS)], histories)
    assert any("A larger rate" in note for note in notes) == advised


def test_numbers_are_short():
    assert percent(Interval(0.874, -0.001, 1.0, 3)) == "87 % [0, 100]"
    assert digits(Interval(0.05834, 0.00004, 123.4, 3)) == "0.0583 [4.00e-05, 123]"
    assert hundredths(Interval(-0.001, None, None, 1)) == "0.00"
