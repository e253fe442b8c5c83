"""The notes of the findings, and their section in the text and in Markdown."""

from dsgd.reports.figures import Figure
from dsgd.reports.pages import Table
from dsgd.sam_equivalence.findings import Arm
from dsgd.sam_equivalence.found import Found
from dsgd.sam_equivalence.notes import caveats_of
from dsgd.sam_equivalence.plan import Plan
from tests.helpers.planted_arms import arm, history


def found_with(notes, caveats=()):
    arms = {32: Arm(32, {}, {}, ("centralized", "average_direction_sam"))}
    table = Table("Numbers", ["quantity", "value"], [["share", "0.5"]], "A caption")
    return Found("An answer.", "A setting", {}, arms, None, table, Figure("A figure", "<svg/>"), notes, caveats=caveats)


def test_the_text_has_the_caveats_but_no_other_note():
    without = repr(found_with([]))
    assert repr(found_with(["one", "two"])) == without
    assert repr(found_with(["one", "two"], ["one"])) == f"{without}\n\nNote: one"


def test_the_markdown_ends_with_notes_only_if_there_are_some():
    without = found_with([]).markdown()
    assert without.endswith("A caption\n")
    assert found_with(["one", "two"]).markdown() == f"{without}\n## Notes\n\n- one\n- two\n"


def test_each_reason_for_a_trained_scale_is_noted_once(small):
    histories = [[row | {"edge_scale_reason": "tied"} for row in history(seed)] for seed in range(2)]
    (note,) = caveats_of(Plan(small()), [arm(histories)], histories)
    assert note.startswith("Some weights keep their trained scale (tied)")
