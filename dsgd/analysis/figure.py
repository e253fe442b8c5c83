"""The figure that `Result.plot` and `Results.plot` return, which a notebook can display."""

from __future__ import annotations

import warnings
from dataclasses import replace
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import listed
from dsgd.analysis.outcomes import with_printed_names
from dsgd.analysis.panels import Look, panels, warn_of_missing_curves
from dsgd.analysis.per_node import NODE, NODE_COLUMNS, NodeHistories, as_runs
from dsgd.errors import bad_value
from dsgd.reports.math_labels import with_math
from dsgd.reports.measurements import AUTO
from dsgd.reports.paper import Panel, caveats, drawn, save
from dsgd.reports.plots import MOST_NAMED

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import TypeVar

    from matplotlib.figure import Figure

    from dsgd.analysis.arms import Networks
    from dsgd.analysis.histories import History
    from dsgd.analysis.keys import Key

    # The return value of a plot: the argument `ax` if it is given, and else a new figure.
    Plotted = TypeVar("Plotted", default=Figure)


def plot(
    results: Mapping[Key, History],
    columns: Sequence[str],
    x: str = "step",
    out: str | Path | None = None,
    width: float | None = None,
    height: float | None = None,
    labels: Mapping[str, str] | str | None = None,
    networks: Networks = dict,
    ax: object = None,
    nodes: Callable[[], NodeHistories] = dict,
    math: bool = False,
    **look: Any,
) -> Any:
    """Draw the runs, and save the figure if `out` is given. `Results.plot` explains the options."""
    for column in columns:
        if isinstance(column, list | tuple):
            raise bad_value("columns", column, f"an argument for each: plot({', '.join(map(repr, column))})")
    if any(str(column) in NODE_COLUMNS for column in columns):
        parts = _node_panels(nodes(), columns, x, Look(**look), networks)
    else:
        parts = panels(results, columns, x, Look(**look), networks)
    if isinstance(labels, str):
        if any(len(part.series) != 1 or part.scheme for part in parts):
            raise bad_value("labels", labels, "new texts by the old ones, such as {'ring': 'Ring'}")
        parts = [replace(part, series=[replace(part.series[0], label=labels)]) for part in parts]
        labels = {labels: labels}
    elif labels:
        labels = with_printed_names(labels, results.values())
    if labels and math:
        labels = with_math(labels)
    for caveat in caveats(parts, labels or {}):
        warnings.warn(caveat, stacklevel=4)
    if not parts[0].over_setting:
        warn_of_missing_curves(results.values(), columns)
    return finished_figure(drawn(parts, width, height, labels, ax), out, ax)


def _node_panels(nodes: NodeHistories, columns: Sequence[str], x: str, look: Look, networks: Networks) -> list[Panel]:
    """Return a curve for each node of a single run; of many nodes or runs, the nodes' mean and range."""
    for column in columns:
        if column not in NODE_COLUMNS:
            raise bad_value("columns", column, "only columns per node in one call; ax= puts others beside them")
    runs = as_runs(nodes, by_name=True)
    is_separated = x == NODE or any(NODE in listed(names) for names in (look.hue, look.style, look.col, look.row))
    if not is_separated and (len(nodes) > 1 or len(runs) > MOST_NAMED):
        # Nodes are not independent, so their mean gets no confidence interval by default.
        look = replace(look, over=[*listed(look.over), NODE], band="range" if look.band == AUTO else look.band)

    def node_networks() -> dict[Key, str]:
        names = networks()
        return {key: names.get(key.without([NODE]), "") for key in runs}

    parts = panels(runs, [NODE_COLUMNS[column] for column in columns], x, look, node_networks)
    return [replace(part, far=()) for part in parts]


def finished_figure(figure: Figure, out: str | Path | None, ax: object = None) -> Any:
    """Save the figure if `out` is given. Return `ax` if it is given, and else the figure, which notebooks display."""
    if out is not None:
        save(figure, Path(out))
    if ax is not None:  # pyplot shows the user's figure, and a notebook would show a returned one again
        return ax
    figure.set_facecolor("white")  # for dark themes
    # By itself, Jupyter displays a matplotlib figure only after pyplot has drawn one.
    vars(figure)["_repr_png_"] = partial(_notebook_png, figure)
    return figure


def _notebook_png(figure: Figure) -> tuple[bytes, dict[str, int]]:
    figure.savefig(png := BytesIO(), format="png", dpi=240, facecolor="white")
    return png.getvalue(), {"width": round(120 * figure.get_figwidth())}
