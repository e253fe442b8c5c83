"""The landscapes and spectra on a page, for the runs that have measured them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from dsgd.reports import spectra
from dsgd.reports.landscapes import caption_of, draw_landscapes
from dsgd.reports.models import MOST_MODELS, MeasuredRun, as_figure, model_names

if TYPE_CHECKING:
    from dsgd.reports.figures import Figure
    from dsgd.storage.run_record import Record

TITLE = "Landscapes and spectra"
LANDSCAPES = {  # by kind
    "random": "Loss landscape along random directions",
    "eigenvectors": "Loss landscape along Hessian eigenvectors",
    "replicas": "Loss landscape along the replicas' axes",
}


def geometry_figures(records: Mapping[str, Record]) -> list[Figure]:
    """Return a figure for each kind of landscape and one for the spectra, at the last evaluations of these runs."""
    figures = []
    for kind, title in LANDSCAPES.items():
        runs, note = _measured(records, f"landscape_{kind}_loss")
        if runs and (drawing := draw_landscapes(runs, kind)):
            figures.append(as_figure(drawing, title, f"{caption_of(runs, kind)} {note}"))
    runs, note = _measured(records, spectra.NODES)
    if runs and (drawing := spectra.draw_spectra(runs)):
        figures.append(as_figure(drawing, "Hessian spectrum", f"{spectra.CAPTION} {note}"))
    return figures


def _measured(records: Mapping[str, Record], column: str) -> tuple[list[MeasuredRun], str]:
    """Return the runs that have a column, as many as fit into a figure, and a sentence on what is shown."""
    runs = []
    for label, record in records.items():
        if row := next((row for row in reversed(record.rows) if column in row), None):
            algorithm = record.config.get("algorithm")
            fair_twins = record.config.get("fair_twins") is True
            names = model_names(algorithm if isinstance(algorithm, str) else "", record.twins, fair_twins)
            runs.append(MeasuredRun(label, row, names).having(column))

    shown: list[MeasuredRun] = []
    for run in runs:
        if shown and sum(len(one.models) for one in (*shown, run)) > MOST_MODELS:
            break
        shown.append(run)
    steps = ", ".join(dict.fromkeys(str(run.row.get("step")) for run in shown))
    note = f"Measured at step {steps}"
    seeds = {str(records[run.label].config.get("seed")) for run in shown}
    note += f", with seed {seeds.pop()}." if len(seeds) == 1 else "."
    if len(shown) < len(runs):
        note += f" Only the first {len(shown)} of {len(runs)} settings are drawn."
    return shown, note
