"""Several estimates share a named row."""

from dsgd.reports import estimates
from dsgd.statistics import Interval


def test_each_estimate_stands_in_its_row_under_its_label(monkeypatch):
    monkeypatch.setattr(estimates, "rendered", lambda drawing, *_: drawing.axes[0])
    rows = {"ring": {"early": Interval(1.0, 0.5, 2.0, 3), "late": Interval(3.0, None, None, 1)}}
    axes = estimates.estimates("t", rows | {"star": {"late": Interval(-1.0, None, None, 1)}}, "x", marks=())
    names = [label.get_text() for label in axes.get_yticklabels()]
    bar, *points = axes.lines
    drawn = [(names[round(y)], line.get_label(), x) for line in points for x, y in line.get_xydata()]
    assert drawn == [("ring", "early", 1.0), ("ring", "late", 3.0), ("star", "late", -1.0)]
    assert list(bar.get_xdata()) == [0.5, 2.0]
