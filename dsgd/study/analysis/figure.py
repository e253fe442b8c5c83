"""The figure that `Result.plot` and `Results.plot` return, which a notebook can display."""

from __future__ import annotations

from functools import partial
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.reports.paper import drawn, save
from dsgd.study.analysis.panels import Look, panels

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from matplotlib.figure import Figure

    from dsgd.study.analysis.arms import Networks
    from dsgd.study.analysis.histories import History
    from dsgd.study.analysis.keys import Key


def plot(
    results: Mapping[Key, History],
    columns: Sequence[str],
    x: str = "step",
    out: str | Path | None = None,
    width: float | None = None,
    height: float | None = None,
    labels: Mapping[str, str] | None = None,
    networks: Networks = dict,
    **look: Any,
) -> Figure:
    """Draw the runs, and save the figure if `out` is given. `Results.plot` explains the options."""
    return finished_figure(drawn(panels(results, columns, x, Look(**look), networks), width, height, labels), out)


def finished_figure(figure: Figure, out: str | Path | None) -> Figure:
    """Save the figure if `out` is given, and let notebooks display it."""
    if out is not None:
        save(figure, Path(out))
    # By itself, Jupyter displays a matplotlib figure only after pyplot has drawn one.
    vars(figure)["_repr_png_"] = partial(_notebook_png, figure)
    return figure


def _notebook_png(figure: Figure) -> tuple[bytes, dict[str, int]]:
    figure.savefig(png := BytesIO(), format="png", dpi=240, facecolor="white")
    return png.getvalue(), {"width": round(120 * figure.get_figwidth())}
