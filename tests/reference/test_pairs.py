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
from tests.reference import ways
from tests.reference.cases import (
    FIRST,
    REFUSED,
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


def test_plain_d_sgd_alone_and_stacked():
    assert_right([FIRST], ways.alone, ways.stacked)


@pytest.mark.slow
def test_every_value_in_every_way():
    cases, refused = covering(1)
    assert not refused, f"dsgd refuses {label(dict(refused[0]))}: {refusal(FIRST | dict(refused[0]))}"
    assert_right(cases, ways.alone, ways.swept, ways.plainly, ways.stacked_and_wide)  # a sweep stacks its runs


@pytest.mark.thorough
@pytest.mark.parametrize("algorithm", ROWS["algorithm"], ids=lambda row: row.name)
def test_every_pair(algorithm):
    cases = [case for case in covering(2)[0] if case["algorithm"] is algorithm]
    assert_right(cases, ways.alone, ways.stacked, ways.alone_and_wide)


@pytest.mark.slow
def test_the_refused_pairs_are_those_of_the_list():
    listed, found, lifts = listed_refusals(), {}, []
    accepted = set()
    for values in tuples(2):
        pair = dict(values)
        if label(pair) not in listed and values in accepted:
            continue
        if label(pair) not in listed and (case := completed(pair, lifts)):
            accepted |= shown_by(case, 2)
        else:
            found[label(pair)] = refusal(FIRST | pair)
            assert found[label(pair)], f"dsgd accepts {label(pair)}; {IF_INTENDED}"
            with pytest.raises(UserError):
                dsgd.train(run_of(FIRST | pair))
    assert found == listed, IF_INTENDED


@pytest.mark.thorough
def test_no_third_setting_lifts_a_refusal_of_the_list():
    assert refused_text().splitlines() == REFUSED.read_text().splitlines(), IF_INTENDED


@pytest.mark.slow
@pytest.mark.parametrize("setting", ROWS)
def test_the_runs_tell_all_values_of_a_setting_apart(setting):
    """A value that changed nothing, such as a filter that no example passes, would be right for no good reason."""
    rows = {row.name: row for row in ROWS[setting] if row.name != "dsgd"}  # another name of gradient_tracking
    ends = {name: matrix_of(ways.BACKEND.train(run_of(completed({setting: row})))) for name, row in rows.items()}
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


@pytest.mark.parametrize("file", ["simulator.py", "equations.py", "failures.py"])
def test_the_reference_imports_nothing_of_dsgd(file):
    nodes = list(ast.walk(ast.parse(Path(__file__).with_name(file).read_text())))
    modules = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    assert not {name.partition(".")[0] for name in modules} & {"dsgd", "topologies", "tests"}
