"""`dsgd plot` and `dsgd table`: figures and tables for papers, from the folders of runs."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from dsgd.cli import output
from dsgd.cli.drawing import check_folder
from dsgd.cli.results.report import told_as
from dsgd.errors import InputError
from dsgd.study.panels import main_column, panel, table
from dsgd.study.recorded import load_runs
from dsgd.training.settings.problems import refuse

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

NARROWEST, WIDEST = 1.0, 40.0  # inches


def plotted(
    runs: Sequence[Path],
    columns: Sequence[str],
    x: str,
    out: Path,
    size: tuple[float, float | None],
    labels: Sequence[str],
) -> dict[str, Any]:
    """Draw the columns of the runs, one panel each, into a file. Return its path and what it shows.

    Raises:
        ConfigError: A folder, column or option is wrong, or the file cannot be written.
    """
    from dsgd.reports.paper import ENDINGS, check_ending, drawn, save

    with _naming("--out"):
        check_ending(out, ENDINGS)
    check_folder(out, "--out")
    for option, inches in zip(("--width", "--height"), size, strict=True):
        if inches is not None and not NARROWEST <= inches <= WIDEST:
            refuse(option, f"got {inches:g}; expected inches from {NARROWEST:g} to {WIDEST:g}")
    found = load_runs(*runs)
    shown = columns or [main_column(found)]
    with _naming("--y or --x"):
        panels = [panel(found, name, x) for name in shown]
    drawing = drawn(panels, *size, _labels(labels, [text for one in panels for text in one.texts]))
    with told_as("out", out):
        save(drawing, out)
    return {"runs": len(found), "y": [*shown], "x": x, "figure": str(out)}


def _labels(given: Sequence[str], texts: Sequence[str]) -> dict[str, str]:
    """Read TEXT=NEW words, whose TEXT may itself have signs of equality."""
    found = {}
    for word in given:
        old = next((text for text in sorted(texts, key=len, reverse=True) if word.startswith(f"{text}=")), None)
        if old is None:
            refuse("--label", f"got {word}; expected TEXT=NEW, TEXT one of {'; '.join(dict.fromkeys(texts))}")
        found[old] = word.removeprefix(f"{old}=")
    return found


def tabulated(runs: Sequence[Path], columns: Sequence[str], out: Path | None) -> tuple[dict[str, Any], str]:
    """Make a table of the runs' last measurements. Return it as values and as text, and write the file asked for.

    Raises:
        ConfigError: A folder, column or option is wrong, or the file cannot be written.
    """
    from dsgd.reports.export import as_csv
    from dsgd.reports.paper import check_ending, latex
    from dsgd.storage.files import write_atomically

    if out is not None:
        with _naming("--out"):
            check_ending(out, (".tex", ".csv"))
        check_folder(out, "--out")
    found = load_runs(*runs)
    with _naming("--y"):
        made = table(found, columns or [main_column(found)])
    values: dict[str, Any] = {"columns": [*made.columns], "rows": [[*row] for row in made.rows]}
    text = output.columns([[str(cell) for cell in row] for row in (made.columns, *made.rows)])
    if out is None:
        return values, text
    with told_as("out", out):
        write_atomically(out, as_csv(made) if out.suffix.lower() == ".csv" else latex(made))
    return values | {"table": str(out)}, f"{text}\n\ntable: {out}"


@contextmanager
def _naming(option: str) -> Iterator[None]:
    """Name the option whose value is wrong."""
    try:
        yield
    except InputError as error:
        refuse(option, str(error))
