"""Every pair of algorithm, gradient method, optimizer, gossip and schedules trains as the reference simulator does."""

import ast
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

import pytest
import torch
from torch.nn.utils import parameters_to_vector

import dsgd
from dsgd.errors import UserError
from dsgd.gradients import Sam
from tests.helpers.worlds import world_after
from tests.reference import ways
from tests.reference.cases import (
    FIRST,
    REFUSED,
    chosen_cases,
    completed,
    covering,
    label,
    limits,
    listed_refusals,
    refusal,
    refused_text,
    run_of,
    shown_by,
    tuples,
)
from tests.reference.rows import NO_REFERENCE, NOT_STACKED, ROWS, given, missing

# Graphs of four nodes are too small for attackers and for most rules.
pytestmark = pytest.mark.filterwarnings("ignore:attack", "ignore:aggregation")
# A gap is the largest error of a parameter, divided by the largest change of one in the run. Rounding is far smaller,
# but dsgd adds 1e-12 to the lengths that it divides by, and the papers do not.
MOST_GAP = 1e-7
IF_INTENDED = "if that is intended, run python -m tests.reference.cases and commit the list"
# Values that coincide on the usual graph, and a graph on which they differ. Push-sum's weights stay 1 under a doubly
# stochastic W, and the median of four numbers is their trimmed mean.
SEPARATING_GRAPHS = {
    ("adapt_then_combine", "push_sum"): given("static/irregular", graph="random_directed"),
    ("trimmed_mean", "median"): given("static/complete", graph="complete", n=5),
}
# The chosen cases that also train in a sweep's folder, and without shortcuts.
IN_EVERY_WAY = {
    "adapt_then_combine-unified_sam",
    "consensus-look_sam/tensor",
    "combine_then_adapt-csam",
    "diging-vasso",
    "diloco-fisher_sam",
    "relay_sgd-imb_sam",
    "ad_psgd-dp_sgd",
}


def short_label(case):
    return f"{case['algorithm'].name}-{case['gradient'].name}"


def matrix_of(result):
    return torch.cat([result.params[name].flatten(1) for name in ("1.weight", "1.bias", "3.weight", "3.bias")], dim=1)


def gaps(case, tried):
    """Return the gap of each way from the judge: the reference, or without one the plainest way of dsgd."""
    runs = [run_of(case, seed) for seed in (1, 0, 2)]
    run, stacks = runs[ways.JUDGED], NOT_STACKED not in limits(case)
    assert len(ways.BACKEND.packs(runs)) == (1 if stacks else len(runs)), "only rows with NOT_STACKED train alone"
    if NO_REFERENCE in limits(case):
        expected, tried = matrix_of(ways.plainly(runs)), [way for way in tried if way is not ways.plainly]
    else:
        expected = ways.by_reference(case, run)
    results = {way.__name__: way(runs) for way in tried if stacks or way not in ways.STACKING}
    sent = {name: result.history[-1]["bytes_sent"] for name, result in results.items()}
    assert len(set(sent.values())) == 1, f"the ways send different bytes: {sent}"
    moved = (expected - parameters_to_vector(ways.first_module(run).parameters()).detach()).abs().max()
    return {name: float((matrix_of(result) - expected).abs().max() / moved) for name, result in results.items()}


def assert_right(cases, *tried):
    wrong = []
    for case in cases:
        try:
            found = gaps(case, tried)
        except Exception as error:
            error.add_note(label(case))
            raise
        wrong += [f"{name}, gap {gap:.1e}: {label(case)}" for name, gap in found.items() if not gap < MOST_GAP]
    assert cases
    assert not wrong, "\n".join(wrong)


def test_every_part_of_the_registry_has_a_row_with_its_parameters():
    assert not (sentences := missing()), "\n".join(sentences)


@pytest.mark.slow
def test_plain_d_sgd_alone_and_stacked():
    assert_right([FIRST], ways.alone, ways.stacked)


def test_the_chosen_cases_show_every_value():
    shown = set().union(*(shown_by(case, 1) for case in chosen_cases()))
    absent = [label(dict(value)) for value in tuples(1) if value not in shown]
    assert set(map(short_label, chosen_cases())) >= IN_EVERY_WAY
    assert not absent, f"add cases with {absent} to CHOSEN in tests/reference/cases.py"


@pytest.mark.slow
@pytest.mark.parametrize("case", chosen_cases(), ids=short_label)
def test_every_value_alone_and_stacked(case):
    tried = [ways.alone, ways.stacked_and_wide]
    if short_label(case) in IN_EVERY_WAY:
        tried += [ways.swept, ways.plainly]
    assert_right([case], *tried)


@pytest.mark.thorough
@pytest.mark.parametrize("algorithm", ROWS["algorithm"], ids=lambda row: row.name)
def test_every_pair(algorithm):
    cases = [case for case in covering()[0] if case["algorithm"] is algorithm]
    assert_right(cases, ways.alone, ways.stacked, ways.alone_and_wide)


@pytest.mark.slow
def test_the_listed_pairs_are_refused():
    listed = listed_refusals()
    cases = {label(pair): FIRST | pair for pair in map(dict, tuples(2)) if label(pair) in listed}
    assert {name: refusal(case) for name, case in cases.items()} == listed, IF_INTENDED
    by_key = {listed[name].partition(":")[0]: case for name, case in cases.items()}
    for case in by_key.values():
        with pytest.raises(UserError):
            dsgd.train(run_of(case))


@pytest.mark.thorough
def test_no_third_setting_lifts_a_refusal_of_the_list():
    assert refused_text().splitlines() == REFUSED.read_text().splitlines(), IF_INTENDED


@pytest.mark.slow
@pytest.mark.parametrize("setting", ROWS)
def test_the_runs_tell_all_values_of_a_setting_apart(setting):
    """A value that changed nothing, such as a filter that no example passes, would be right for no good reason."""
    rows = {row.name: row for row in ROWS[setting] if row.name != "dsgd"}  # another name of gradient_tracking
    lifts = []
    runs = {name: run_of(completed({setting: row}, lifts)) for name, row in rows.items()}
    ends = {name: world_after(run, run.steps).ensemble.params.matrix for name, run in runs.items()}
    alike = []
    for pair in combinations(rows, 2):
        one, other = (ends[name] for name in pair)
        if pair in SEPARATING_GRAPHS:
            cases = [FIRST | {setting: rows[name], "schedule": SEPARATING_GRAPHS[pair]} for name in pair]
            # dsgd refuses one of adapt_then_combine and push_sum on every W that separates them. So the reference
            # shows the difference, and dsgd must match the reference for each value that it accepts.
            accepted = [case for case in cases if case[setting].name != "adapt_then_combine"]
            assert all(refusal(case) for case in cases if case not in accepted)
            assert_right(accepted, ways.alone, ways.stacked)
            one, other = (ways.by_reference(case, run_of(case)) for case in cases)
        if pair == ("consensus", "overlapped_gossip"):  # they differ only with local steps
            cases = [FIRST | {setting: rows[name], "local_steps": ROWS["local_steps"][1]} for name in pair]
            assert_right(cases, ways.alone, ways.stacked)
            one, other = (ways.by_reference(case, run_of(case)) for case in cases)
        if (one - other).abs().max() < 1e-4:
            alike.append(pair)
    assert alike == []


@pytest.mark.usefixtures("own_parts")
def test_a_new_part_or_parameter_is_asked_for(monkeypatch):
    @dataclass(frozen=True)
    class Later(Sam):
        power: float = 1.0

    before = missing()
    dsgd.register("gradient", "later")(Later)
    monkeypatch.setitem(dsgd.gradients.GRADIENTS, "sam", Later)
    assert [sentence for sentence in missing() if sentence not in before] == [
        "The gradient sam lacks a parameter: add power=... to its row in tests/reference/rows.py.",
        'The gradient later has no row: add row("later", EQUATIONS or None, rho=..., milestones=..., rhos=..., '
        'power=...) to ROWS["gradient"] in tests/reference/rows.py.',
    ]


@pytest.mark.parametrize("file", ["simulator.py", "equations.py", "failures.py", "pseudocode.py"])
def test_the_reference_imports_nothing_of_dsgd(file):
    nodes = list(ast.walk(ast.parse(Path(__file__).with_name(file).read_text())))
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert not {name.partition(".")[0] for name in modules} & {"dsgd", "topologies", "tests"}
