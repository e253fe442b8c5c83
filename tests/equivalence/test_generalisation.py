"""The answer says first whether D-SGD generalises better, briefly, and how many seeds would decide what is open."""

import math
import re
from random import Random

import numpy as np
import pytest
from scipy import stats

from dsgd.statistics import t_interval
from dsgd.study.equivalence.answer import answer_of, sentences_of
from dsgd.study.equivalence.comparison import compared
from dsgd.study.equivalence.findings import arm_of
from dsgd.study.equivalence.notes import notes_of
from dsgd.study.equivalence.plan import Plan
from dsgd.study.equivalence.power import chance_to_decide, seeds_to_decide
from tests.helpers.planted_arms import TWINS, arm, history, in_sweep

NOISE = (-0.002, 0.0, 0.001, 0.002, -0.001)
DECIDED = [(-math.inf, 0), (0, math.inf), (-1, 1)]


def gaining(gain, **planted):
    """Five seeds, in which D-SGD's accuracy is higher by about `gain`."""
    return arm([history(seed, gain=gain + noise, **planted) for seed, noise in enumerate(NOISE)])


@pytest.mark.parametrize(
    ("gain", "planted", "outcome", "said"),
    [
        (0.02, {}, "better", "D-SGD generalises better than centralized SGD: its test accuracy is 2.0 points higher."),
        (-0.03, {}, "worse", "D-SGD generalises worse than centralized SGD: its test accuracy is 3.0 points lower."),
        (
            0.004,
            {},
            "equal",
            "D-SGD generalises about as well as centralized SGD: its test accuracy is within 1 point.",
        ),
        (
            0.02,
            {"loss": 0.6},
            "better",
            "D-SGD's test accuracy is 2.0 points higher .* but D-SGD's test loss is worse.",
        ),
        (0.0, {"loss": 0.4}, "equal", r"D-SGD is about as accurate .* \(within 1 point\), but .* test loss is better."),
        (0.0, {"loss": 0.4, "classes": False}, "better", "D-SGD generalises better .*: its test loss is 20.0 % lower."),
        (0.2, {"trained": (0.3, 2.2)}, "centralized failed", "Centralized SGD failed to train .*"),
        (-0.2, {"trained": (2.9, 0.3)}, "D-SGD failed", ".* D-SGD failed to train .*"),
        (0.0, {"trained": (2.3, 2.3)}, "both failed", "Neither D-SGD nor centralized SGD lowered the loss.*"),
        (0.02, {"label_noise": 3.0}, "better", "D-SGD generalises better .*"),
        (0.03, {"trained": (2.2, 0.3)}, "better", "D-SGD's test accuracy is 3.0 points higher .* loss is worse."),
        (-0.03, {"trained": (0.3, 2.2)}, "worse", "D-SGD's test accuracy is 3.0 points lower .* loss is better."),
    ],
)
def test_a_decided_answer_begins_with_the_generalisation(gain, planted, outcome, said):
    found = gaining(gain, **planted)
    assert found.generalisation == outcome
    assert re.fullmatch(said, sentences_of(answer_of([found]))[0])


def test_many_seeds_keep_students_interval():
    gains = [0.001 * seed**1.5 - 0.03 for seed in range(20)]
    difference = arm([history(seed, gain=gain) for seed, gain in enumerate(gains)]).values["accuracy_difference"]
    assert (difference.lo, difference.hi) == pytest.approx(stats.ttest_1samp(gains, 0).confidence_interval())


def test_the_difference_is_paired():
    gains = [0.02 + noise for noise in NOISE]
    found = arm([history(seed, accuracy=0.4 + 0.1 * seed, gain=gain) for seed, gain in enumerate(gains)])
    assert found.values["test_accuracy_dsgd"].lo < found.values["test_accuracy_centralized"].estimate
    difference = found.values["accuracy_difference"]
    assert (difference.lo, difference.hi) == pytest.approx(stats.ttest_1samp(gains, 0).confidence_interval())
    assert found.generalisation == "better"


@pytest.mark.parametrize("gains", [(0.03, 0.05), (0.02, 0.02), (0.0, 0.0), (0.05, -0.01, 0.04, 0.03, 0.0)])
def test_a_lead_that_may_be_chance_asks_for_seeds_first(gains):
    found = arm([history(seed, gain=gain) for seed, gain in enumerate(gains)])
    first, second, *_ = sentences_of(answer_of([found]))
    total = found.seeds_needed["generalisation"]
    assert total > len(gains)
    assert re.match(
        f"More seeds are needed to tell whether D-SGD generalises better: .* {total} in all.*--seeds", first
    )
    assert second.endswith("which may be chance.")


def test_no_number_is_promised_where_no_feasible_one_would_decide():
    found = arm([history(seed, gain=0.1 * (-1) ** seed) for seed in range(10)])
    assert found.seeds_needed["generalisation"] is None
    assert answer_of([found]).startswith("The seeds differ so much that even 100 may not tell")


def test_seeds_that_diverge_raise_the_number_and_are_mentioned():
    histories = [history(seed, gain=gain) for seed, gain in enumerate((0.05, -0.01, 0.04, 0.03, 0.0))]
    whole, half = (compared(arm_of(64, histories, TWINS, ["seed 9: inf"] * lost)) for lost in (0, 5))
    assert half.seeds_needed["generalisation"] > whole.seeds_needed["generalisation"]
    assert "not counting runs that diverged" in answer_of([half])


def test_batch_sizes_that_differ_get_their_own_clauses():
    answer = answer_of(in_sweep([gaining(0.0), gaining(0.04)], [{}], [64, 512]))
    assert "is about equal (within 1 point) at batch size 64 and 4.0 points higher at batch size 512." in answer


@pytest.mark.parametrize(
    ("terms", "dominates"), [((0.2, 1.0, 0.1), True), ((1, 0.2, 0.1), False), ((0.1, 0.2, 1), False)]
)
def test_heterogeneity_is_named_where_it_dominates(terms, dominates):
    answer = answer_of([gaining(-0.03, share=0.05, twin=1.0, terms=terms)])
    assert ("Data heterogeneity between the nodes, not SAM" in answer) == dominates


def test_notes_name_a_far_seed_and_a_failed_one(small):
    histories = [history(0), history(1, gain=-0.45, trained=(2.2, 0.3)), history(2, gain=0.01)]
    found = compared(arm_of(16, histories, TWINS, seeds=[7, 8, 9]))
    notes = " ".join(notes_of(Plan(small()), [found], histories))
    assert "Seed 8 is far from the others: D-SGD ends with a test accuracy of 35.0 %, against 80.0 % to 81.0 %" in notes
    assert "D-SGD failed to train in 1 of 3 seeds, first in seed 8" in notes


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
    }
    gain, noise = random.choice([-0.03, 0, 0.03]), random.choice([0.001, 0.03])
    left = random.choice([seeds] * 6 + [seeds // 2, 0])
    histories = [history(seed, gain=random.gauss(gain, noise), **planted) for seed in range(left)]
    return compared(arm_of(64, histories, TWINS, ["seed 0: the loss is inf; twice"] * (seeds - left)))


@pytest.mark.slow
def test_every_answer_has_at_most_four_short_sentences():
    random = Random(0)
    pools = [
        [random_arm(random, seeds, classes) for _ in range(40)] for seeds in (1, 2, 5) for classes in (True, False)
    ]
    pools.append([one for pool in pools[-2:] for one in pool])  # a sweep over tasks with and without classes
    sweeps = [[{}], [{"n": n} for n in (4, 8)], [{"topology": f"graph_{k}", "n": n} for k in range(5) for n in (4, 8)]]
    sweeps.append([{"optimizer": f"{{name: sgd, momentum: 0.{k}, weight_decay: 0.0005}}"} for k in range(3)])
    shapes = set()
    for _ in range(1500):
        settings, batches = random.choice(sweeps), random.choice([[64], [64, 512], [16, 64, 256, 1024]])
        pool = random.sample(random.choice(pools), random.choice([1, 2, 30]))
        arms = in_sweep(random.choices(pool, k=len(settings) * len(batches)), settings, batches)
        answer = answer_of(arms)
        sentences = sentences_of(answer)
        assert len(sentences) <= 4, answer
        assert max(len(sentence.split()) for sentence in sentences) <= 25, answer
        assert not re.search(r"[;\[]|  | [,.]|,,|None|nan", answer), answer
        assert sentences[0].startswith(("More seeds", "The seeds differ")) == any(one.seeds_needed for one in arms)
        if re.search("D-SGD generalises better than", answer):
            leads = [
                one.values["accuracy_difference"].lo or -one.values["loss_difference"].hi for one in arms if one.seeds
            ]
            assert min(leads) > 0, answer
        shapes |= {re.sub(r"[\d.]+", "#", sentence) for sentence in sentences}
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
