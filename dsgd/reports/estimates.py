"""Plot named estimates with their intervals, one a row."""

from __future__ import annotations

from textwrap import fill
from typing import TYPE_CHECKING

from dsgd.reports.figures import INK, Figure, canvas, rendered
from dsgd.reports.formatting import symbols
from dsgd.reports.plots import add_legend, floats, legend_entries, look
from dsgd.statistics import Interval

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

ROW, AROUND = 0.42, 0.9  # inches of a row, and of the axis with its label
LONGEST_LINE = 34  # characters of a row's name


def estimates(
    title: str,
    rows: Mapping[str, Interval | Mapping[str, Interval]],
    xlabel: str,
    caption: str = "",
    marks: Sequence[float] = (0.0,),
) -> Figure:
    """Plot each estimate as a point with its interval as a line, the first at the top.

    Args:
        title: The figure's title.
        rows: The intervals by their names. One without an estimate keeps its row, and is called not available. A row
            may hold several, by their labels in a legend.
        xlabel: The quantity.
        caption: A sentence below the figure.
        marks: The values to compare with, which are drawn as vertical lines.
    """
    labelled = {name: {"": row} if isinstance(row, Interval) else row for name, row in rows.items()}
    labels = list(dict.fromkeys(label for row in labelled.values() for label in row))
    with canvas(AROUND + ROW * len(rows)) as (drawing, axes):
        for mark in marks:
            axes.axvline(mark, color=INK, alpha=0.7, linewidth=1.0)
        for index, label in enumerate(labels):
            style = look(index, label)
            style["linestyle"] = ""
            shift = 0.75 * ((index + 0.5) / len(labels) - 0.5)  # the points of a row must not hide each other
            shown = {place + shift: row[label] for place, row in enumerate(labelled.values()) if label in row}
            for height, found in shown.items():
                if found.lo is not None and found.hi is not None:
                    axes.plot([found.lo, found.hi], [height, height], color=style["color"], linewidth=2.0)
            axes.plot(floats([found.estimate for found in shown.values()]), list(shown), **style)
        if len(labels) > 1:
            for place in range(1, len(rows), 2):
                axes.axhspan(place - 0.5, place + 0.5, color=INK, alpha=0.06, linewidth=0)
            add_legend(drawing, legend_entries(axes), loc="outside upper center", ncols=2)
        names = [
            fill(symbols(name) + " (not available)" * all(one.estimate is None for one in row.values()), LONGEST_LINE)
            for name, row in labelled.items()
        ]
        axes.set_yticks(range(len(rows)), names)
        axes.set(xlabel=symbols(xlabel), ylim=(len(rows) - 0.5, -0.5))
        return rendered(drawing, title, caption)
