"""The notes of the findings, and their section in the text and in Markdown."""

from dsgd.reports.figures import Figure
from dsgd.reports.pages import Table
from dsgd.study.equivalence.findings import Arm
from dsgd.study.equivalence.found import BREAKS_NONE, Found
from dsgd.study.equivalence.notes import _of_scale


def found_with(notes):
    arms = {32: Arm(32, {}, {}, ("centralized", "average_direction_sam"))}
    table = Table("Numbers", ["quantity", "value"], [["share", "0.5"]], "A caption")
    return Found("An answer.", "A setting", {}, arms, None, table, Figure("A figure", "<svg/>"), notes)


def test_the_text_ends_with_notes_only_if_there_are_some():
    without = repr(found_with([]))
    assert without.endswith(BREAKS_NONE)
    assert repr(found_with(["one"])) == f"{without}\n\nNote: one"
    assert repr(found_with(["one", "two"])) == f"{without}\n\nNotes:\n- one\n- two"


def test_the_markdown_ends_with_notes_only_if_there_are_some():
    without = found_with([]).markdown()
    assert without.endswith("A caption\n")
    assert found_with(["one", "two"]).markdown() == f"{without}\n## Notes\n\n- one\n- two\n"


def test_each_reason_for_a_trained_scale_is_noted_once():
    rows = [{"edge_scale_reason": "tied"}, {}, {"edge_scale_reason": None}, {"edge_scale_reason": "tied"}]
    (note,) = _of_scale([], rows)
    assert note.startswith("Some weights keep their trained scale (tied)")
