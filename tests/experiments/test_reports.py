"""Every study finds what is planted in made-up histories: its claims follow from the runs that they name.

`tests/helpers/planted/` has a file for each study: the histories in which its theory holds, and changes with the claims
that each refutes.
"""

import json
import re
from dataclasses import replace
from functools import cache
from importlib import import_module
from pathlib import Path
from random import Random

import pytest

from dsgd import clock
from dsgd.analysis import histories
from dsgd.backends import train
from dsgd.data import NoData
from dsgd.declarations import declared
from dsgd.gradients.plain import Plain
from dsgd.gradients.sam import Sam
from dsgd.learning_task.task import Task
from dsgd.metrics import StabilityEdge
from dsgd.models import Quadratic
from dsgd.optim.learning_rates import Constant
from dsgd.study import Key, Results
from dsgd.study.discovery import StudyTraits
from dsgd.study.report import paragraphs
from dsgd.study.runner import Figure, find_study
from dsgd.training.run import Run
from tests.helpers.committed import agree, claims_of, pairs_of, sentences_in
from tests.helpers.planted.change import within
from topologies import OnePeerExponential, Static, Topology

RESULTS = Path(__file__).parents[2] / "experiments" / "results"
PLANTED = {
    path.stem: import_module(f"tests.helpers.planted.{path.stem}")
    for path in sorted(Path(__file__).parents[1].glob("helpers/planted/*.py"))
    if path.stem != "change"
}
CHANGES = [(name, *change) for name in PLANTED for change in PLANTED[name].CHANGES]
GAPS = [(name, *gap) for name in PLANTED for gap in getattr(PLANTED[name], "GAPS", ())]
STUDIES = {name: find_study(name) for name in PLANTED}  # each call makes another module, with caches of its own
EXPLICIT = STUDIES["sharpness_and_generalization"].Explicit
MEASURED = cache(EXPLICIT.measured)  # takes seconds
# The search for a stable learning rate takes half a second, so each method keeps only its last radius.
STUDIES["stable_sam"].STABLE = [*dict(STUDIES["stable_sam"].STABLE).items()]
UNCOMMITTED = {"headline", "rare_synchronisation"}  # some of their planted parts have no committed results
OTHER_DISPLAYS = {  # functions that return a table or a figure, although their names do not say so
    "class_imbalance": ("_accuracies", "_differences", "_by_class"),
    "drift_stream": ("_sessions",),
    "sam_shootout": ("ranking",),
    "sharpness_and_generalization": ("_medians",),
    "slow_networks": ("_details",),
}
INCLUSIVE = r"([<>]=|[≤≥]) [-−]?\d|at (least|most)|or (more|less)|within|none"
STRICT = r"([<>]|above|below) [-−]?\d|(positive|negative) power"
DENIALS = {  # a pattern of claims, and words that the answer opens with if and only if one of them is refuted
    "calibration": ("SAM: ECE", "SAM does not lower the calibration error"),
    "class_imbalance": ("ring, Few: ImbSAM above D-SGD", "does not raise it on D-SGD's ring"),
    "drift_stream": ("D-SGD base: AA as of C-SGD", "D-SGD is not within 2 points"),
    "edge_of_stability": ("D-(GD|USAM) (equal|shards) .*", "With gossip it does not"),
    "flatness": ("AD-SAM has its flatness.*", "SAM does not always match"),
    "global_merging": ("skewed, rare: as centralized", "does not come that near after rare gossip"),
    "headline": ("protocol: the slow head restores C-SGD", "does not give centralized SGD 4 points"),
    "gradient_smoothing": ("smooth early: along the span", "spread does not"),
    "private_gossip": ("the twin predicts tr H.*", "twin does not predict"),
    "regularization_tradeoff": ("flatter", "does not go closely with a flatter"),
    "sam_shootout": ("(clean|noisy)(, ring)?: SAM above (D-)?SGD", "SAM does not"),
    "sharpness_and_generalization": ("no bias, 1-SAM: accuracy", "does not exceed 99 %"),
    "stable_sam": ("(ring, )?lr 1: SSAM-U trains", "does not always exceed 95 %"),
    "topology_comparison": ("shared data: training loss, mean model, by n_W", "does not always rank graphs"),
    "trust_region": ("TRAM-x beside small steps: zero-shot", "does not keep them as well as Adam"),
    "uncertainty": ("scale of Xi, .*", "does not have the size that predicts best"),
}


@cache
def settings(name):
    preset, *others = PLANTED[name].PRESET.items()
    return replace(STUDIES[name].presets[preset[1]], **dict(others))


@cache
def first_runs(name):
    return STUDIES[name].runs(settings(name))


@cache
def runs_after(name):
    return STUDIES[name].runs_after(settings(name), given(planted(name)))


@cache
def planted(name):
    """The histories of a study's runs, and of those that follow from them."""
    traits, stream, found = declared(StudyTraits, STUDIES[name]), Random(1), {}

    def plant(runs):
        found.update({label: PLANTED[name].rows(label, run, stream) for label, run in runs.items()})

    plant(first_runs(name))
    while traits.more_runs and (more := traits.more_runs(settings(name), given(found))):
        plant(more)
    if traits.runs_after:
        plant(traits.runs_after(settings(name), given(found)))
    return found


def given(found):
    """The histories as a study gets them, which are `Results` where the runs have keys."""
    return Results(found) if all(isinstance(label, Key) for label in found) else found


def changed(name, change):
    return {label: [row | change(label, row) for row in rows] for label, rows in planted(name).items()}


def judged(name, found):
    report = STUDIES[name].report(settings(name), given(found))
    return histories.judged(report.claims), report


def denied(name, refuted):
    return any(re.fullmatch(DENIALS[name][0], claim) for claim in refuted)


def never_judged(name, claims):
    """The claims that the study's committed results do not have with the same kind and criterion."""
    summary = json.loads((RESULTS / name / "summary.json").read_text(encoding="utf-8"))
    committed = [" ".join(claim) for claim in claims_of(summary["claims"])]
    pairs = pairs_of(settings(name), STUDIES[name].presets["standard"])
    today = [" ".join(claim) for claim in claims_of(claim.row() for claim in claims)]
    return [claim for claim in today if not any(agree(claim, other, pairs) for other in committed)]


def verdicts(name, found):
    """The names of its claims, by verdict."""
    of = {"supported": set(), "refuted": set(), "inconclusive": set()}
    for claim, one in judged(name, found)[0].items():
        of[one.verdict].add(claim)
    return of


@pytest.fixture
def _undrawn(monkeypatch, undrawn):
    """Figures, which take most of a report's time, have a title alone."""
    for study in STUDIES.values():
        for kind in {"curves", "estimates", "log_log", "surface"} & set(vars(study)):
            monkeypatch.setattr(study, kind, lambda title, *_, **__: Figure(title, "<svg/>"))
    monkeypatch.setattr(STUDIES["private_gossip"], "_figure", lambda *_: Figure("privacy", "<svg/>"))
    monkeypatch.setattr(Results, "curves", lambda _, title, *__, **___: Figure(title, "<svg/>"))
    monkeypatch.setattr(EXPLICIT, "measured", MEASURED)


@pytest.fixture
def _verdicts_alone(name, monkeypatch, _undrawn):
    """The report of the study `name` has claims and an answer, but empty tables and figures."""
    for function in vars(STUDIES[name]):
        if re.fullmatch(r"\w*_(table|figure)s?", function) or function in OTHER_DISPLAYS.get(name, ()):
            monkeypatch.setattr(STUDIES[name], function, lambda *_, **__: ())


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("name", PLANTED)
def test_theory_supports_its_claims(name):
    found, report = judged(name, planted(name))
    refuted = {claim for claim, one in found.items() if one.verdict == "refuted"}
    open_ = {claim for claim, one in found.items() if one.verdict == "inconclusive"}
    assert refuted == getattr(PLANTED[name], "REFUTED", set())
    assert open_ <= getattr(PLANTED[name], "UNDECIDED", set())
    for claim, (value, margin) in getattr(PLANTED[name], "ESTIMATES", {}).items():
        assert found[claim].interval.estimate == pytest.approx(value, abs=margin), claim
    assert 1 <= sentences_in(opening := paragraphs(report.answer)[0]) <= 2
    assert name not in DENIALS or (DENIALS[name][1] in opening) == denied(name, refuted)
    assert report.figures
    assert all("<svg" in figure.svg for figure in report.figures)
    if name not in UNCOMMITTED:
        assert never_judged(name, found.values()) == []


@pytest.mark.slow
@pytest.mark.usefixtures("_verdicts_alone")
@pytest.mark.parametrize(("name", "change", "refuted"), CHANGES)
def test_a_change_refutes_its_claims_and_no_others(name, change, refuted):
    found, report = judged(name, changed(name, change))
    assert {claim for claim, one in found.items() if one.verdict == "refuted"} == refuted
    if name in DENIALS:
        assert (DENIALS[name][1] in paragraphs(report.answer)[0]) == denied(name, refuted)


@pytest.mark.slow
@pytest.mark.usefixtures("_verdicts_alone")
@pytest.mark.parametrize("name", PLANTED)
def test_a_bound_is_strict_if_its_criterion_says_so(name):
    for claim in judged(name, planted(name))[1].claims:
        if re.search(INCLUSIVE, claim.criterion):
            assert not claim.strict, claim.criterion
        elif re.search(STRICT, claim.criterion):
            assert claim.strict, claim.criterion


def test_every_denial_is_planted():
    for name in DENIALS:
        assert any(denied(name, refuted) for _, refuted in PLANTED[name].CHANGES), name


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
@pytest.mark.parametrize(("name", "start", "metric", "claim"), GAPS)
def test_an_unavailable_metric_leaves_its_claim_open(name, start, metric, claim):
    found = verdicts(name, changed(name, lambda label, row: {metric: None} if within(start, label) else {}))
    assert claim in found["inconclusive"]
    assert found["refuted"] <= getattr(PLANTED[name], "REFUTED", set())


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
@pytest.mark.parametrize(("missing", "verdict"), [(1, "supported"), (2, "inconclusive"), (10, "inconclusive")])
def test_beyond_a_tenth_of_missing_values_nothing_is_concluded(missing, verdict):
    seeds = range(first := settings("equivalence").seed, first + missing)

    def gaps(key, row):
        return {"equivalence_slope_residual": None} if key["part"] == "smooth" and key["seed"] in seeds else {}

    row = judged("equivalence", changed("equivalence", gaps))[0]["smooth: residual slope"].row()
    assert (row["verdict"], row["unavailable"], row["measurements"]) == (verdict, 2 * missing, 20)  # at two rates
    assert (row["estimate"] is None) == (missing == 10)


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_a_diverged_run_counts_as_chance():
    runs = {"part": "sweep", "place": "ring", "method": "SSAM-U(0.5)", "rate": (1, 0)}
    found = {
        key: [{"step": 3, "diverged": 1.0}] if key.fits(runs) else rows for key, rows in planted("stable_sam").items()
    }
    claims, report = judged("stable_sam", found)
    assert claims["ring, lr 1: SSAM-U trains"].verdict == "refuted"
    (row,) = [row for row in report.tables[2].rows if row[:3] == ("ring", "SSAM-U(0.5)", 1.0)]
    assert row[4:] == ("0.100 [0.100, 0.100]", "0.100 [0.100, 0.100]", 3, 3)


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_saddles_are_left_after_the_derived_steps_and_stable_rates_are_theorys():
    rates, saddles = judged("stable_sam", planted("stable_sam"))[1].tables[:2]
    assert [row[4] for row in saddles.rows if row[3] == "never"] == ["not in 3000"] * 6
    assert [row[4] for row in saddles.rows if row[3] != "never"] == [233, 259, 387, 2305, 262, 350, 512, 238, 238]
    for row in rates.rows:
        assert row[3:] == pytest.approx((row[2], row[2]), rel=0.005)


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_the_explicit_solutions_are_the_papers():
    """Computed anew: 4 sqrt(31), 4 sqrt(31), 2, 2 and 0, 1, 0, 1."""
    name = "sharpness_and_generalization"
    shown = [(float(row[1]), float(row[3])) for row in judged(name, planted(name))[1].tables[0].rows]
    expected = [(22.2711, 0.0), (22.2711, 1.0), (2.0, 0.0), (2.0, 1.0)]
    assert [x for pair in shown for x in pair] == pytest.approx([x for pair in expected for x in pair], abs=1e-4)


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_c_sgds_regulariser_is_its_twins_variance_over_the_total_batch():
    table = judged("batch_size_scaling", planted("batch_size_scaling"))[1].tables[2]
    column = table.columns.index("C-SGD: lr/(4|B|) tr Cov")
    rows = {(row[0], row[1]): row[column] for row in table.rows}
    assert rows["A", 64] == pytest.approx(0.1 / (4 * 64) * 8.0 * (1437 - 64) / 1436)
    assert rows["B", 256] == pytest.approx(0.1 / (4 * 256) * 8.0 * (1437 - 256) / 1436)


def test_one_peer_has_the_spread_that_noise_gives_it():
    """Noise of k steps ago has been averaged over 2^k replicas: (1/n) sum over k < log2 n of n (1/2^k - 1/n)."""
    spread = STUDIES["topology_comparison"]._periodic_spread(OnePeerExponential(16))
    assert spread == pytest.approx(sum(2.0**-k - 1 / 16 for k in range(4)))


@pytest.mark.slow
@pytest.mark.parametrize(("gradient", "ratio"), [(Plain(), 0.05), (Sam(0.05), 1.0)])
def test_sam_is_at_its_edge_where_curvature_never_changes(gradient, ratio):
    """So its place there says nothing of training: near a minimum its two-cycle has the |g| that makes the edge so."""
    run = Run(
        task=Task(NoData()),
        model=Quadratic(4, curvature=(1.0, 1.0)),
        topology=Static(Topology("complete", 1)),
        gradient=gradient,
        learning_rate=Constant(0.1),
        batch_size="full",
        gradient_noise=1e-6,  # to leave the minimum, where it starts
        steps=300,
        dtype="float64",
        metrics=(StabilityEdge(replicas=False, every=0),),
    )
    assert train(run, device="cpu").history[-1]["edge_ratio"] == pytest.approx(ratio, rel=0.02)


@pytest.mark.slow
def test_the_best_learning_rate_in_tuning_is_trained():
    runs = runs_after("sam_shootout")
    first = {"setting": "noisy", "place": "ring", "seed": 800}
    tuned = {key["method"]: run for key, run in runs.items() if key.fits(first)}
    rates = {name: tuned[name].learning_rate.lr for name in ("SGD", "SGD-again", "SGD-half", "SAM")}
    assert rates == {"SGD": 0.06, "SGD-again": 0.06, "SGD-half": 0.1, "SAM": 0.03}
    assert tuned["SAM"].gradient.rho == pytest.approx(0.06)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["sam_shootout", "large_batches", "slow_networks", "private_gossip"])
def test_tuning_sees_neither_the_verdicts_seeds_nor_its_test_examples(name):
    runs = first_runs(name) | runs_after(name)
    tuned = [run for label, run in runs.items() if "tuning" in str(label).split()[0]]
    others = [run for label, run in runs.items() if "tuning" not in str(label).split()[0]]
    assert not {run.seed for run in tuned} & {run.seed for run in others}
    assert all("HeldOut" in repr(run.task.data) for run in tuned)
    assert not any("HeldOut" in repr(run.task.data) for run in others)


@pytest.mark.slow
def test_only_the_ring_of_class_imbalance_has_several_replicas():
    for key, run in first_runs("class_imbalance").items():
        assert run.n == (settings("class_imbalance").n if key["place"] == STUDIES["class_imbalance"].RING else 1)


@pytest.mark.slow
def test_private_gossip_averages_exactly_only_in_its_central_and_exact_arms():
    study = STUDIES["private_gossip"]
    centralized = {key["arm"] for key, run in runs_after("private_gossip").items() if run.algorithm == "centralized"}
    assert centralized == {study.CENTRAL, study.EXACT, study.EXACT_NO_EDGE}


@pytest.mark.slow
def test_gradient_smoothing_measures_its_isotropic_control_on_the_networks():
    probed = set()
    for key, run in first_runs("gradient_smoothing").items():
        if any(getattr(metric, "isotropic", False) for metric in run.metrics):
            probed.add(key["part"])
    assert probed == {"network"}


def test_all_methods_of_the_shootout_have_as_many_knobs_and_gradients():
    study = STUDIES["sam_shootout"]
    given = study.presets["standard"]
    knobs = {len(given.grid(name, place)) for name in (*study.METHODS, study.HALF) for place in study.PLACES}
    assert len(knobs) == 1
    for name, method in {**study.METHODS, study.HALF: study.RIVAL}.items():
        steps = given.steps(name)
        assert steps * method.cost <= given.budget + 1e-6 < (steps + 1) * method.cost


@pytest.mark.slow
@pytest.mark.parametrize("name", ["calibration", "class_imbalance", "sam_shootout", "stable_sam"])
def test_all_runs_of_a_comparison_have_the_same_total_batch(name):
    assert {run.n * run.batch_size for run in first_runs(name).values()} == {64}


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_judged_run_that_diverged_has_no_course_and_is_named():
    lost = {"part": "verdict", "method": "ring", "seed": settings("large_batches").seed}
    found = planted("large_batches")
    found = found | {key: [rows[0], {"step": 3, "diverged": 1.0}] for key, rows in found.items() if key.fits(lost)}
    claims, report = judged("large_batches", found)
    assert claims["ring: generalises alike"].row()["unavailable"] == 1
    assert any("1 of" in note and "diverged" in note for note in report.notes)


@pytest.mark.slow
def test_slow_networks_judges_the_variant_and_rate_that_arrive_first_and_shows_what_is_refused():
    study = STUDIES["slow_networks"]
    runs = runs_after("slow_networks")
    diloco = [run for key, run in runs.items() if key.fits({"method": "DiLoCo"})]
    assert {(run.local_steps, run.learning_rate.lr) for run in diloco} == {(20, 0.05)}
    verdict = given(planted("slow_networks")).select(part="verdict")
    rows = {row[0]: row[1:] for row in study._seconds_table(settings("slow_networks"), verdict).rows}
    assert (rows["CHOCO"][3], rows["shared mask"][:2]) == ("refused", ("", ""))
    assert float(rows["shared mask"][3].split()[0]) == pytest.approx(8, rel=0.01)


@pytest.mark.slow
def test_slow_networks_times_the_same_runs_with_both_all_reduces():
    study = STUDIES["slow_networks"]
    runs = runs_after("slow_networks")
    for direct, default in study.DIRECT.items():
        timed, trained = ([run for key, run in runs.items() if key.fits({"network": one})] for one in (direct, default))
        reducing = [run for run in trained if run.topology == Static(Topology("complete", run.n))]
        assert timed == [replace(run, network=replace(run.network, collective="direct")) for run in reducing] != []


@pytest.mark.slow
def test_the_arm_without_the_slow_node_gets_the_seconds_of_ad_psgd():
    study = STUDIES["slow_node"]
    small = replace(study.presets["smoke"], n=10, steps=1000)
    left_out, asynchronous = (
        clock(study._run(small, small.data, study.EQUAL, method, 0.1, 0, slow=True)).seconds[-1]
        for method in (study.LEFT_OUT, study.ASYNCHRONOUS)
    )
    assert 0.99 * asynchronous < left_out <= asynchronous
