"""The answer says briefly what was measured on the test set, and then how many seeds would decide what is open."""

import math
import re
from dataclasses import replace
from pathlib import Path
from random import Random

import numpy as np
import pytest
from scipy import stats

from dsgd.sam_equivalence.answer import answer_of, further_findings, sentences_of
from dsgd.sam_equivalence.assumptions import CHECKS
from dsgd.sam_equivalence.findings import excludes
from dsgd.sam_equivalence.found import Found
from dsgd.sam_equivalence.intervals import difference_interval, error_of_test_set, ratio_of_means
from dsgd.sam_equivalence.plan import Plan
from dsgd.sam_equivalence.power import chance_to_decide, seeds_to_decide
from dsgd.sam_equivalence.screen import in_text
from dsgd.sam_equivalence.tables import table_of
from dsgd.statistics import t_interval
from tests.equivalence.test_answers import notes_of
from tests.helpers.planted_arms import arm, history, in_sweep

NOISE = (-0.002, 0.0, 0.001, 0.002, -0.001)
DECIDED = [(-math.inf, 0), (0, math.inf), (-1, 1)]


def five(gain, **planted):
    """Five seeds, in which the accuracy is higher than the twins' by about `gain`."""
    return [history(seed, gain=gain + noise, **planted) for seed, noise in enumerate(NOISE)]


def gaining(gain, examples=360, **planted):
    return arm(five(gain, **planted), test_examples=examples)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("gain", "planted", "outcome", "said"),
    [
        (0.02, {}, "better", "D-SGD's test accuracy is higher (+2.0 ± 0.2 points, and +0.0 ± 0.2 points in training"),
        (-0.03, {"fit": 0.02}, "worse", "(-3.0 ± 0.2 points), but D-SGD's training accuracy is higher (+2.0 ± 0.2"),
        (-0.03, {"fit": -0.04}, "worse", "(-3.0 ± 0.2 points), as is its training accuracy (-4.0 ± 0.2 points)."),
        (0.004, {}, "equal", "centralized SGD at learning rate 0.5, D-SGD's test accuracy is within 1 point"),
        (0.0, {"examples": 299}, "unclear", "the difference in test accuracy is undecided"),
        (0.01, {"disagreement": 0.2}, "unclear", "is undecided (+1.0 ± 2.1 points"),
        (0.01, {"disagreement": 0.2, "examples": 10_000}, "better", "(+1.0 ± 0.4 points"),
        (0.0, {"loss": 0.4, "classes": False}, "better", "test loss is lower (-0.1"),
        (0.2, {"trained": (0.3, 2.2)}, "centralized failed", "Centralized SGD failed to train in all seeds"),
        (-0.2, {"trained": (2.9, 0.3)}, "D-SGD failed", "D-SGD failed to train"),
        (0.0, {"trained": (2.3, 2.3)}, "both failed", "All models failed to train in all seeds"),
        (0.02, {"label_noise": 3.0}, "better", "higher"),
        (0.03, {"trained": (2.2, 0.3)}, "better", "higher"),
        (-0.03, {"trained": (0.3, 2.2)}, "worse", "lower"),
    ],
)
def test_the_answer_has_the_test_and_training_result(gain, planted, outcome, said):
    found = gaining(gain, **planted)
    assert found.generalisation == outcome
    assert said in answer_of([found])


@pytest.mark.parametrize(
    ("twice", "outcome", "said"),
    [
        (five(-0.01, sharp=1), "better", "at twice the learning rate (best alternative tried), D-SGD scores +3.0"),
        (five(0.05, sharp=1), "unclear", "scores -3.0 ± 0.2 points and is 0.50"),
        (five(0.02), "unclear", "scores +0.0 ± 0.2"),
        (five(0.05, loss=1e9), "better", "at half the learning rate (best stable"),
        ([None] * 5, "better", "at half the learning rate"),
        ([None, *five(0.05)[1:]], "unclear", "at half the learning rate"),
    ],
)
def test_better_means_better_than_every_rival_and_a_diverged_one_costs_no_seed(twice, outcome, said):
    found = arm(five(0.02), rivals={0.5: five(-0.05), 2.0: twice[::-1]}, test_examples=360)
    assert (found.generalisation, found.seeds, found.seeds_needed) == (outcome, 5, {})
    assert said in answer_of([found])


def test_a_non_linear_step_is_judged_by_the_rival_and_sam_by_the_fair_twin():
    found = arm(five(0.0), rivals={1.0: five(0.05, sharp=0.25)}, twin_is_centralized=False, test_examples=360)
    assert (found.generalisation, found.flatness) == ("worse", "sharper")
    assert found.values["accuracy_difference"].estimate == pytest.approx(0)
    assert re.search(
        r"sharper \(2.00.* fair twin .* is 0.50 .* SAM twin matches .* from the fair twin \(100 %", answer_of([found])
    )
    assert arm(five(0.0), rivals={1.0: [None] * 5}, twin_is_centralized=False).generalisation == "centralized failed"


@pytest.mark.parametrize(
    ("scale", "of_rival", "said"),
    [
        ("fixed", "fixed", "at fixed weight scale, D-SGD ends sharper (2.00 times as sharp). The SAM twin falls short"),
        ("partly fixed", "partly fixed", "at partly fixed scale, D-SGD ends sharper (2.00 times"),
        ("fixed", "trained", "at the trained scale, D-SGD ends flatter (0.50"),
    ],
)
def test_flatness_is_judged_at_the_scale_that_all_models_have(scale, of_rival, said):
    own, rival = five(0.0), five(0.0)
    fixed = {"edge_fixed_lambda_max": 4.0, "centralized_edge_fixed_lambda_max": 2, "rotated_edge_fixed_lambda_max": 2}
    for rows in own + rival:
        rows[-1] |= fixed | {"edge_scale": scale}
    rival[0][-1]["edge_scale"] = of_rival
    found = arm(own, rivals={2.0: rival}, test_examples=360)
    assert said in answer_of([found])
    assert found.values["sharpness_dsgd"].estimate == pytest.approx(1.0)


def test_a_poor_learning_rate_asks_for_tuning_and_not_for_seeds():
    own = [history(seed, accuracy=0.6, gain=0.1 * (seed - 2)) for seed in range(5)]
    found = arm(own, rivals={0.5: five(0.13)}, test_examples=360)
    assert found.seeds_needed == {}
    assert re.search("only 60 % .* needs tuning before these comparisons", answer_of([found]))


def test_no_seeds_are_advised_where_the_test_set_is_the_limit():
    found = gaining(0.01, disagreement=0.2)
    assert (found.limited_by_test_set, found.seeds_needed) == (True, {"generalisation": None})
    assert "The 360 test examples, not the seeds, limit" in answer_of([found])
    assert "--seeds" not in answer_of([found])


@pytest.mark.slow
@pytest.mark.parametrize("examples", [360, pytest.param(2000, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("seeds", [5, pytest.param(20, marks=pytest.mark.thorough)])
def test_the_interval_covers_the_difference_on_unseen_examples(seeds, examples):
    """Each model is more often right on 3 % of the examples, so the true difference is 0."""
    random, misses = np.random.default_rng(0), []
    for _ in range(1000):
        favoured = random.choice([-1, 0, 1], examples, p=[0.03, 0.94, 0.03])
        scores = favoured * (random.random((seeds, examples), dtype="f") < 0.5)
        errors = error_of_test_set(scores, examples), 0.0
        misses.append([excludes(difference_interval(scores.mean(axis=1).tolist(), error), 0) for error in errors])
    over_both, over_seeds = np.mean(misses, axis=0)
    assert 0.02 < over_both <= 0.07 < 0.2 < over_seeds


def test_sams_fraction_has_the_limits_at_which_a_paired_t_test_rejects():
    sam, own = np.array([1.0, 1.4, 0.7, 1.2]), np.array([2.0, 2.1, 1.2, 3.0])
    found = ratio_of_means(sam, own)
    assert [stats.ttest_rel(sam, limit * own).pvalue for limit in (found.lo, found.hi)] == pytest.approx([0.05] * 2)
    assert ratio_of_means(sam, own - 2).lo is None


def test_models_that_agree_on_every_test_example_may_differ_on_others():
    found = arm([history(seed) for seed in range(5)], test_examples=600)
    assert found.values["accuracy_difference_vs_centralized_x1"].half_width == 3 / 600


@pytest.mark.slow
def test_many_seeds_keep_students_interval():
    gains = [0.001 * seed**1.5 - 0.03 for seed in range(20)]
    difference = arm([history(seed, gain=gain) for seed, gain in enumerate(gains)]).values["accuracy_difference"]
    assert (difference.lo, difference.hi) == pytest.approx(stats.ttest_1samp(gains, 0).confidence_interval())


def test_the_difference_is_paired():
    gains = [0.02 + noise for noise in NOISE]
    found = arm([history(seed, accuracy=0.4 + 0.1 * seed, gain=gain) for seed, gain in enumerate(gains)])
    assert found.values["test_accuracy_dsgd"].lo < found.values["test_accuracy_fair_twin"].estimate
    difference = found.values["accuracy_difference"]
    assert (difference.lo, difference.hi) == pytest.approx(stats.ttest_1samp(gains, 0).confidence_interval())
    assert found.generalisation == "better"


@pytest.mark.parametrize("gains", [(0.03, 0.05), (0.02, 0.02), (0.0, 0.0), (0.05, -0.01, 0.04, 0.03, 0.0)])
def test_a_lead_that_may_be_chance_asks_for_seeds_last(gains):
    found = arm([history(seed, gain=gain) for seed, gain in enumerate(gains)], test_examples=360)
    *_, test_result, last = sentences_of(answer_of([found]))
    assert "is undecided" in test_result
    assert len(gains) < int(re.search(r"--seeds (\d+)", last)[1]) <= found.seeds_needed["generalisation"]


def test_no_number_is_promised_where_no_feasible_one_would_decide():
    found = arm([history(seed, gain=0.1 * (-1) ** seed) for seed in range(10)])
    assert found.seeds_needed["generalisation"] is None
    assert answer_of([found]).endswith("Even 100 seeds may not decide the test result on 360 examples.")


def test_seeds_that_diverge_raise_the_number_and_are_mentioned():
    histories = [history(seed, gain=gain) for seed, gain in enumerate((0.05, -0.01, 0.04, 0.03, 0.0))]
    whole, half = (arm(histories, ["seed 9: inf"] * lost) for lost in (0, 5))
    assert half.seeds_needed["generalisation"] > whole.seeds_needed["generalisation"]
    assert "D-SGD diverged in 5 of 10 seeds" in answer_of([half])


def test_settings_that_differ_get_their_own_clauses():
    answer = answer_of(in_sweep([gaining(0.0), gaining(0.04, sharp=0.75)], [{"n": 4}, {"n": 8}], [64]))
    assert "within 1 point for n=4 (+0.0 ± 0.2 points), and higher for n=8 (+4.0 ± 0.2 points)" in answer
    assert "flatter in both settings (0.50 to 0.75 times as sharp)" in answer


@pytest.mark.parametrize(
    ("sharp", "said"),
    [
        ((0.5, 0.5, 2, 2, 0.5, 0.5), "flatter for topology=ring and star (0.50 times as sharp), and sharper for topo"),
        ((0.5, 2, 0.5, 2, 0.5, 2), "flatter for n=4 (0.50 times as sharp), and sharper for n=8 (2.00"),
        ((2, 0.5, 0.5, 0.5, 0.5, 2), "sharper for topology=ring n=4 and topology=star n=8 (2.00"),
    ],
)
def test_settings_are_named_and_not_counted(sharp, said):
    settings = [{"topology": graph, "n": n} for graph in ("ring", "torus", "star") for n in (4, 8)]
    assert said in answer_of(in_sweep([gaining(0.0, sharp=ratio) for ratio in sharp], settings, [64]))


def test_a_rival_that_wins_is_named_with_its_setting_and_lead():
    arms = [arm(five(0.0), rivals={2.0: [history(0, gain=lead)] * 5}, test_examples=360) for lead in (0.0, 0.05)]
    said = "loses to another centralized learning rate for n=8 (-5.0 ± 0.2 points)."
    assert said in answer_of(in_sweep(arms, [{"n": 4}, {"n": 8}], [64]))


def test_the_advised_seeds_are_those_of_the_named_batch_size():
    arms = [replace(gaining(0.0), seeds_needed={"generalisation": total}) for total in (100, 20)]
    advice = answer_of(in_sweep(arms, [{}], [32, 512]))
    assert advice.endswith("the test result at batch size 512 (--seeds 20).")


@pytest.mark.parametrize(
    ("terms", "dominates"), [((0.2, 1.0, 0.1), True), ((1, 0.2, 0.1), False), ((0.1, 0.2, 1), False)]
)
def test_heterogeneity_is_named_where_it_dominates(terms, dominates):
    answer = answer_of([gaining(-0.03, share=0.05, twin=1.0, terms=terms)])
    assert ("data heterogeneity dominates" in answer) == dominates


def test_a_note_names_a_far_seed(small):
    histories = [history(0), history(1, gain=-0.45), history(2, gain=0.01)]
    found = arm(histories, batch=16, seeds=[7, 8, 9])
    notes = " ".join(notes_of(Plan(small()), [found], histories))
    assert "Seed 8 is far from the others: its test accuracy is 35.0 % for D-SGD (others 80.0 % to 81.0 %)." in notes
    assert "D-SGD failed" not in answer_of([found])


def test_a_seed_that_is_far_for_every_model_gets_one_note(small):
    histories = [history(seed, accuracy=0.4 if seed == 3 else 0.8) for seed in range(5)]
    found = arm(histories, batch=16, rivals={2.0: histories})
    (note,) = (note for note in notes_of(Plan(small()), [found], histories) if "far from" in note)
    assert re.match("Seed 3 .* for D-SGD .* for centralized SGD .* for the SAM twin .* for centralized ×2", note)


def test_a_rivals_failed_seed_is_named(small):
    twice = five(0.0)
    twice[3] = history(3, gain=-0.7, trained=(2.3, 0.3))
    found = arm(five(0.0), batch=16, rivals={2.0: twice}, test_examples=360)
    assert "Centralized training at twice the rate failed in seed 3" in answer_of([found])
    (note,) = (note for note in notes_of(Plan(small()), [found], five(0.0)) if "eed 3" in note)
    assert "2 times the rate failed to train in seed 3" in note


@pytest.mark.parametrize(("loss", "noted"), [(0.6, True), (0.4, False)])
def test_a_test_loss_that_disagrees_gets_a_note(small, loss, noted):
    notes = notes_of(Plan(small()), [gaining(0.02, loss=loss)], five(0.02, loss=loss))
    assert any(note.startswith("Unlike its test accuracy") for note in notes) == noted


def random_arm(random, seeds, classes):
    planted = {
        "share": random.choice([-0.5, 0.3, 0.9]),
        "sharp": random.choice([0.0, 0.5, 0.97, 1.0, 2.0]),
        "twin": random.choice([0.5, 0.8, 1.0]),
        "loss": random.choice([0.4, 0.5, 0.5, 0.6]),
        "trained": random.choice([(0.3, 0.3)] * 6 + [(0.3, 2.3), (2.3, 0.3), (2.3, 2.3)]),
        "terms": random.choice([None, None, (0.2, 1.0, 0.1)]),
        "spread": random.random() < 0.9,
        "scatter": random.choice([0.01, 1, 20]),
        "classes": classes,
        "disagreement": random.choice([0, 0.3]),
        "fit": random.choice([0, -0.03]),
    }
    gain, noise = random.choice([-0.03, 0, 0.03]), random.choice([0.001, 0.03])
    left = random.choice([seeds] * 6 + [seeds // 2, 0])
    histories = [history(seed, gain=random.gauss(gain, noise), **planted) for seed in range(left)]
    linear, scale = random.choice([True, False]), random.choice(["plain", "trained"])
    for rows in histories:
        rows[-1]["edge_scale"] = scale
    rivals = {}
    for factor in (0.5, 3.0) if linear else (0.5, 1.0, 3.0):
        lead, finished = random.choice([-0.05, 0, 0.05, 0.18]), random.choice([seeds] * 4 + [seeds - 1, 0])
        rivals[factor] = [history(seed, gain=lead, classes=classes) for seed in range(finished)]
    diverged = ["seed 0: the loss is inf; twice"] * (seeds - left)
    return arm(histories, diverged, rivals, twin_is_centralized=linear, test_examples=360)


@pytest.mark.slow
def test_any_sweep_fits_one_screen_and_tells_its_sharpness_and_sams_outcome():
    random = Random(0)
    pools = [
        [random_arm(random, seeds, classes) for _ in range(20)] for seeds in (1, 2, 5) for classes in (True, False)
    ]
    pools.append([one for pool in pools[-2:] for one in pool])  # a sweep over tasks with and without classes
    sweeps = [[{}], [{"n": n} for n in (4, 8)], [{"topology": f"graph_{k}", "n": n} for k in range(5) for n in (4, 8)]]
    sweeps.append([{"optimizer": f"{{name: sgd, momentum: 0.{k}, weight_decay: 0.0005}}"} for k in range(3)])
    shapes = set()
    for _ in range(300):
        settings, batches = random.choice(sweeps), random.choice([[64], [64, 512], [16, 64, 256, 1024]])
        pool = random.sample(random.choice(pools), random.choice([1, 2, 15]))
        arms = in_sweep(random.choices(pool, k=len(settings) * len(batches)), settings, batches)
        rule = random.choice([0, 0.5, 1, 1])
        arms = [replace(one, lr=0.01 * one.batch**rule) for one in arms]
        answer = answer_of(arms)
        caveats = [*further_findings(arms), *["A long note. " * 20] * random.choice([0, 1, 30])]
        broken = dict.fromkeys(CHECKS, "")
        found = Found(answer, "A setting. " * 50, broken, dict(enumerate(arms)), None, table_of(arms), None, caveats)
        screen = in_text(replace(found, caveats=caveats, folder=Path("out")).summary())
        assert len(screen.splitlines()) <= 38, screen
        assert answer.split() == screen.partition("\n\n")[0].split()
        assert not re.search(r";|  | [,.]|,,|None|nan|minim|generalis|unclear", answer), answer
        if any(one.seeds for one in arms):
            assert re.match("Compared with .*(flatter|sharp)", sentences_of(answer)[0]), answer
            assert "SAM" in " ".join(sentences_of(answer)[1:3]), answer
        for one in arms:
            if one.generalisation == "better" and one.values["accuracy_difference"].n:
                leads = [one.values[f"accuracy_difference_vs_{rival}"] for rival in one.rivals]
                assert all(lead.lo > 0 for lead in leads if lead.n == one.seeds), answer
        shapes |= {re.sub(r"[\d.]+", "#", sentence) for sentence in sentences_of(answer)}
    assert len(shapes) > 200


def is_decided(values):
    found = t_interval(values.tolist())
    return any(low <= found.lo and found.hi <= high for low, high in DECIDED)


@pytest.mark.slow
@pytest.mark.parametrize("pilot", [2, 5])
def test_the_advised_number_of_seeds_mostly_decides_and_half_of_it_less_often(pilot):
    """True differences and their scatter are of the size of the margin, 1, as in the paper's table."""
    random = np.random.default_rng(pilot)
    advised, halved = [], []
    while len(advised) < 300:
        values = random.normal(random.normal(0, 1.5), math.exp(random.uniform(-1, 1.2)), size=100)
        if not is_decided(values[:pilot]) and (total := seeds_to_decide(values[:pilot].tolist(), DECIDED, pilot)):
            advised.append(is_decided(values[:total]))
            halved.append(is_decided(values[: max(pilot, total // 2)]))
    print(pilot, np.mean(advised), np.mean(halved))
    assert np.mean(advised) > 0.75
    assert np.mean(halved) < np.mean(advised) - 0.05


@pytest.mark.parametrize("values", [[0.2, 1.4], [1.0, -0.5, 2.0, 0.3, 0.9]])
def test_the_chance_to_decide_is_that_of_simulated_further_seeds(values):
    random, have, count, draws = np.random.default_rng(0), len(values), 20, 4000
    sigma = np.sqrt((have - 1) * np.var(values, ddof=1) / random.chisquare(have - 1, (draws, 1)))
    mu = random.normal(np.mean(values), sigma / math.sqrt(have))
    every = np.hstack([np.tile(values, (draws, 1)), random.normal(mu, sigma, (draws, count - have))])
    lo, hi = stats.t.interval(0.95, count - 1, every.mean(axis=1), stats.sem(every, axis=1))
    simulated = np.mean((lo > 0) | (hi < 0) | ((lo >= -1) & (hi <= 1)))
    assert chance_to_decide(values, DECIDED, count) == pytest.approx(simulated, abs=0.04)
