"""The studies of the equivalence answer by their verdicts, and refuse before training what they cannot do.

Each case plants a result in made-up histories, and reads the sentences that open the report.
"""

import json
import math
import re
from dataclasses import replace
from pathlib import Path

import pytest

from dsgd.data import Digits
from dsgd.errors import KnobError
from dsgd.models import Cnn, Mlp
from dsgd.reports.estimates import estimates
from dsgd.statistics import Claim, Interval, Judged
from tests.experiments import test_reports as reports
from tests.experiments.test_reports import _undrawn, _verdicts_alone  # noqa: F401  # fixtures
from tests.helpers.planted import adam_preconditioner, equivalence, flatness, momentum_and_adam, skewed_data
from tests.helpers.planted.change import more, put, times

RESULTS = Path(__file__).parents[2] / "experiments" / "results"
SMOOTH, DRAW = equivalence.SMOOTH, equivalence.DRAW
FAR_PATHS = put(DRAW, average_direction_sam_offset=lambda row: row["centralized_offset"])
FAR_GRADIENTS = put(SMOOTH, equivalence_ratio=2.0)
SAME = put({})


def opening(report):
    return report.answer.partition("\n\n")[0]


def sentences(text):
    return len(re.findall(r"\.(?: |$)", text))


def regulariser(of_trace):
    return put({}, half_trace_h_xi=lambda row: of_trace(row["trace_xi"]))


def by_total(power):
    return lambda key, row: {"half_trace_h_xi": (key["n"] * key["batch"]) ** power}


def accuracy(method, points):
    return more({"part": "verdict", "method": method}, 0.01, test_accuracy_mean_model=points)


CASES = [
    ("equivalence", SAME, r"^Yes: .* 0\.10 times .* paths follows average-direction SAM; a single path does not\.$"),
    ("equivalence", FAR_GRADIENTS, r"^Only in part: .* 2\.00 times"),
    ("equivalence", FAR_PATHS, r"^Only in part: .* paths does not follow"),
    ("equivalence", equivalence.no_kinks, "^Undecided, for a control"),
    ("equivalence", put(SMOOTH, equivalence_ratio=None), "^Undecided: the gradients could not be compared"),
    ("equivalence", equivalence.CHANGES[6][0], r"follows average-direction SAM\.$"),
    ("batch_size_scaling", SAME, "^That depends .* shrinks with larger mini-batches at a fixed rate; it does not"),
    ("batch_size_scaling", regulariser(lambda xi: 1 / xi), "shrinks with more .* not shrink with .* a fixed rate"),
    ("batch_size_scaling", by_total(1), r"^No\. On a ring the regulariser does not shrink with [^;]*$"),
    ("batch_size_scaling", by_total(-1), r"^Yes\. On a ring the regulariser shrinks with [^;]*$"),
    ("momentum_and_adam", SAME, r"^With momentum, yes: .* 0\.[01] % .* no: it leaves 100\.0 %"),
    ("momentum_and_adam", momentum_and_adam.leaves("momentum", 0.6), r"^With momentum, no: .* 60\.0 %"),
    ("momentum_and_adam", momentum_and_adam.leaves("AdamW", 0.02), r"yes: it leaves 2\.0 %"),
    ("momentum_and_adam", momentum_and_adam.leaves("SGD", 0.6), "^With momentum, undecided, for a control failed"),
    ("adam_preconditioner", adam_preconditioner.CHANGES[0][0], r"SAM does not explain .* 30 %\. .* it leaves half"),
    ("adam_preconditioner", adam_preconditioner.CHANGES[1][0], r"SAM explains .* 2 %\. .* not always leave half"),
    ("adam_preconditioner", adam_preconditioner.APART, "^Undecided, for a control failed"),
    ("large_batches", SAME, r"In 91 .* with momentum, a ring is 0\.\d points less .* by \+2\.0 .* 2\.0 points less"),
    ("large_batches", accuracy("C-SGD", -5), r"points less accurate\. This says little"),
    ("large_batches", accuracy("ring", 2), r"the ring is not shown to differ \([+-]0\.\d points\)"),
    ("large_batches", accuracy("C-SGD, momentum", -5), r"a ring is 4\.\d points more accurate.* by -3\.0"),
    ("flatness", SAME, r"stays near .* -0\.\d\d.* SAM matches .* keeps most of its size .* falls as 1 / \|B\|"),
    ("flatness", flatness.by_batch(0.1, -1.0), r"does not keep most of its size at the edge \(power -1\.00\)"),
    ("flatness", times({"lr": 0.025}, "edge_lambda_max", 0.5), "^A control failed"),
    ("skewed_data", SAME, r"adapt_then_combine.* QG-DSGDm \(\+2\.0\).* \(\+4\.0\)\.$"),
    ("skewed_data", skewed_data.gains("QG-DSGDm", -3), r"\(\+4\.0\)\. QG-DSGDm is less accurate \(-1\.0\)\.$"),
    ("skewed_data", skewed_data.gains("exact diffusion", -0.5), r"Exact diffusion gains less than 0\.1 points"),
    ("skewed_data", skewed_data.gains("gradient tracking", 2, "control"), "The control failed"),
]


@pytest.mark.slow
@pytest.mark.usefixtures("_verdicts_alone")
@pytest.mark.parametrize(("name", "change", "said"), CASES, ids=[f"{case[0]}-{i}" for i, case in enumerate(CASES)])
def test_the_opening_says_what_was_planted_in_two_sentences(name, change, said):
    found = opening(reports.judged(name, reports.changed(name, change))[1])
    assert re.search(said, found), found
    assert sentences(found) <= 2


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
@pytest.mark.parametrize(("left", "concluded"), [(2.0, True), (1.1, False)])
def test_the_shape_of_xi_counts_only_if_isotropic_noise_explains_nothing(left, concluded):
    found = reports.changed("equivalence", put(SMOOTH, equivalence_isotropic_residual=left))
    assert ("the shape of Ξ" in reports.judged("equivalence", found)[1].answer) == concluded


def report_of_equivalence(change, **changes):
    found = reports.given(reports.changed("equivalence", change))
    return reports.STUDIES["equivalence"].report(replace(reports.settings("equivalence"), **changes), found)


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
@pytest.mark.parametrize(
    "own",
    [
        {"data": Digits(300)},
        {"smooth": (Cnn((4,), "gelu"),)},
        {"rough": Cnn((4,), "relu")},
        {"graphs": ("star",)},
        {"n": 6},
    ],
    ids=lambda own: next(iter(own)),
)
def test_with_a_users_setting_the_built_in_paths_are_named_and_do_not_decide(own):
    found = opening(report_of_equivalence(FAR_PATHS, **own))
    assert found.startswith("Yes: ")
    assert "4 claims on paths rest on the built-in MLP on digits" in found
    assert "dsgd equivalence" in found
    assert sentences(found) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_the_built_in_claims_are_those_that_a_users_runs_do_not_reach():
    """With every value of the built-in runs missing, exactly the named claims are left without an estimate."""
    report = report_of_equivalence(FAR_GRADIENTS, n=6)
    assert opening(report).startswith("No: ")
    named = re.search(r"graphs and n are: (.*?)\. So", report.answer)[1].split("; ")
    blank = report_of_equivalence(lambda key, row: dict.fromkeys(row) if key["part"] in ("path", "draw") else {})
    assert named == [claim.name for claim in blank.claims if claim.kind == "claim" and not claim.values]


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
def test_large_batches_widens_its_grid_and_keeps_away_from_a_rate_that_fails():
    fails = put({"part": "tuning", "method": "ring", "batch": 512, "lr": 0.57}, test_accuracy_mean_model=0.1)
    found = reports.given(reports.changed("large_batches", fails))
    study, settings = reports.STUDIES["large_batches"], reports.settings("large_batches")
    assert study.Tuned(settings, found).lr("ring", 512) not in (0.4, 0.57, 0.8)
    highest = put({"part": "tuning", "method": "SAM", "batch": 512, "lr": 1.13}, test_accuracy_mean_model=0.99)
    wanted = study.more_runs(settings, reports.given(reports.changed("large_batches", highest)))
    assert {(key["method"], key["batch"], key["lr"]) for key in wanted} == {("SAM", 512, 1.6)}


@pytest.mark.parametrize(
    ("name", "key", "value", "said"),
    [
        ("equivalence", "smooth", (Mlp((4,), "tanh"), Mlp((4,), "relu")), "without kinks"),
        ("equivalence", "smooth", (), "at least one"),
        ("equivalence", "rough", Mlp((4,), "gelu"), "with kinks"),
        ("equivalence", "graphs", ("ring", "rnig"), "'rnig'"),
        ("equivalence", "lrs", (0.1, 0.1), "two different"),
        ("batch_size_scaling", "methods", ("ring", "complete, ATC", "SAM"), "'SAM'"),
        ("batch_size_scaling", "methods", ("ring", "complete, ATC", "ring, CTA"), "'ring, CTA'"),
        ("batch_size_scaling", "methods", ("ring", "grid"), "also 'ring' and 'complete, ATC'"),
        ("batch_size_scaling", "locals", (4,), "two different"),
        ("large_batches", "methods", ("C-SGD", "ring", "ring, ATC", "hypercube"), "'hypercube'"),
        ("large_batches", "methods", ("C-SGD", "ring"), "those of the claims"),
        ("large_batches", "batches", (128, 32), "largest last"),
        ("large_batches", "lamb_lrs", ((0.1,),), "each of 2 batches"),
        ("momentum_and_adam", "lrs", (), "at least one"),
        ("adam_preconditioner", "n", 3, "at least 4"),
        ("skewed_data", "tuning_seeds", (), "at least one"),
    ],
)
def test_settings_that_a_study_cannot_do_are_refused(name, key, value, said):
    with pytest.raises(KnobError, match=said) as caught:
        replace(reports.STUDIES[name].presets["smoke"], **{key: value})
    assert caught.value.knob == key.replace("graphs", "graph")


def test_a_graph_that_cannot_have_one_of_the_sizes_is_refused():
    with pytest.raises(KnobError, match="got 6; expected a power of two"):
        replace(reports.settings("batch_size_scaling"), methods=("ring", "hypercube", "complete, ATC"), sizes=(4, 6))


@pytest.mark.slow
@pytest.mark.usefixtures("_undrawn")
@pytest.mark.parametrize("fair", [False, True])
def test_the_limit_of_twins_with_one_adamw_is_named_unless_they_are_fair(fair):
    study, found = reports.STUDIES["momentum_and_adam"], reports.given(reports.planted("momentum_and_adam"))
    settings = replace(reports.settings("momentum_and_adam"), fair_twins=fair)
    assert {run.fair_twins for run in study.runs(settings).values()} == {fair}
    assert (study.OWN_MOMENTS in study.report(settings, found).answer) != fair


@pytest.mark.slow
def test_a_refused_study_writes_nothing(dsgd_command, tmp_path):
    status, out, err = dsgd_command("study", "batch_size_scaling", 'methods=[ring, "complete, ATC", hypercub]')
    assert (status, out) == (2, "")
    assert "methods: got 'hypercub'" in err
    assert not [*tmp_path.iterdir()]


def test_a_method_of_batch_size_scaling_trains_the_graph_and_order_of_its_name():
    study = reports.STUDIES["batch_size_scaling"]
    runs = study.runs(replace(study.presets["smoke"], methods=("ring", "hypercube", "star, ATC", "complete, ATC")))
    assert {(key["method"], run.schedule.topology.graph, run.algorithm) for key, run in runs.items()} == {
        ("ring", "ring", "consensus"),
        ("ring, constant noise", "ring", "consensus"),
        ("hypercube", "hypercube", "consensus"),
        ("star, ATC", "star", "adapt_then_combine"),
        ("complete, ATC", "complete", "adapt_then_combine"),
    }


@pytest.mark.parametrize(
    "folder",
    ["equivalence", "batch_size_scaling", "momentum_and_adam", "large_batches", "large_batches/long", "skewed_data"],
)
def test_a_committed_answer_is_what_its_study_says_of_the_committed_verdicts(folder):
    summary = json.loads((RESULTS / folder / "summary.json").read_text("utf-8"))
    study = reports.STUDIES[summary["study"]]
    settings = [] if folder == "skewed_data" else [study.presets[summary["preset"]]]
    assert summary["answer"].startswith(study._answer(*settings, verdicts_in(summary)))


def verdicts_in(summary):
    found = {}
    for row in summary["claims"]:
        claim = Claim(row["name"], row["kind"], (), row["low"], row["high"], row["criterion"])
        interval = Interval(row["estimate"], *row["ci"], row["n"])
        found[row["name"]] = Judged(claim, interval, row["verdict"], row["margin"], row["p_inside"], row["p_outside"])
    return found


@pytest.mark.slow
def test_estimates_stand_in_the_rows_of_their_names(monkeypatch):
    monkeypatch.setattr("dsgd.reports.estimates.rendered", lambda drawing, *_: drawing.axes[0])
    rows = {"a": Interval(2.0, 1.0, 4.0, 5), "b": Interval(None, None, None, 0), "c": Interval(-1.0, None, None, 1)}
    axes = estimates("gains", rows, "points", marks=())
    assert [label.get_text() for label in axes.get_yticklabels()] == ["a", "b (not available)", "c"]
    reach, points = (line.get_xydata().tolist() for line in axes.lines)
    assert (reach, points[::2], math.isnan(points[1][0])) == ([[1, 0], [4, 0]], [[2, 0], [-1, 2]], True)
    assert axes.yaxis_inverted()
