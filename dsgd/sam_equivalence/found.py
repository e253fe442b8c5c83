"""The findings of `dsgd.equivalence`, and their forms: plain values, text, Markdown and a page."""

from __future__ import annotations

import math
from dataclasses import InitVar, asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd._imports import import_pandas
from dsgd._pickles import restore_fields
from dsgd.analysis.figure import finished_figure
from dsgd.analysis.keys import Key
from dsgd.errors import KnobError, bad_value
from dsgd.reports.display import element, next_html
from dsgd.reports.figures import Figure
from dsgd.reports.formatting import plain, without_controls
from dsgd.reports.pages import Table, inline, prose, template
from dsgd.reports.paper import ENDINGS, check_ending, drawn
from dsgd.reports.paper_table import PaperTable
from dsgd.sam_equivalence.answer import sentences_of
from dsgd.sam_equivalence.assumptions import TITLES
from dsgd.sam_equivalence.clauses import WIDTH
from dsgd.sam_equivalence.comparison_figure import draw_comparison
from dsgd.sam_equivalence.curves import panels_of, save_curves
from dsgd.sam_equivalence.figure import draw_figure, figure_of, scaling_panels
from dsgd.sam_equivalence.final_models import untrained_seeds
from dsgd.sam_equivalence.findings import MISSING, Arm
from dsgd.sam_equivalence.plan import Total
from dsgd.sam_equivalence.screen import screen_of
from dsgd.sam_equivalence.tables import common_name, lines_of_table, models_table, quantities_of, settings_table
from dsgd.sam_equivalence.trends import trends_of
from dsgd.statistics import Interval
from dsgd.storage.files import write_atomically
from dsgd.storage.run_folder import jsonable
from dsgd.sweeps.results.results import Results

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package

    from dsgd.analysis.figure import Plotted

FIGURE, CURVES, COMPARISON, SCALING = "answer.svg", "accuracy.svg", "comparison.svg", "scaling.svg"
# The stored findings name the command's options. A display in Python names the keywords.
KEYWORDS = {
    "--seeds ": "seeds=",
    "=average_second_moments": '="average_second_moments"',
    "--rate scaled": 'rate="scaled"',
    "--examples": "examples=",
    "--no-baseline (in Python, baseline=False)": "baseline=False",
    "--borrow-preconditioner (in Python, borrow_preconditioner=True)": "borrow_preconditioner=True",
}
BREAKS = "Assumptions of the theorem that this run breaks"
BREAKS_NONE = "This run breaks none of the theorem's assumptions that dsgd checks."
QUESTION = "Is {} flatter or more accurate than centralized training, and does SAM explain the difference?"


@dataclass(frozen=True, repr=False)
class Found:
    """The result of `dsgd.equivalence`: how D-SGD compares with centralized training and SAM.

    Printing it shows the answer, one table and the caveats, on one screen.

    Attributes:
        answer: The answer in a few sentences.
        setting: One line that names the dataset, model, graph, n and steps.
        assumptions: The theorem's assumptions that the run breaks, by name, each with an explanation.
        arms: An `Arm` for each total batch size. In a sweep, each key is a `Key` of the swept settings, followed by
            `batch` if there are several batch sizes: `Key(n=8, batch=64)`.
        power: The scaling exponent of SAM's regulariser, with its confidence interval: in the total batch size, or else
            in the swept number. It is None without such a trend. With several trends, each arm has its own exponents,
            such as `values["power_in_n"]`, and that of the first axis as `values["power"]`.
        table: All numbers with their confidence intervals.
        notes: The report's notes. They begin with the `caveats`, which change how the answer reads.
        folder: The folder with the runs and report.html; None without `out`.

    >>> import dsgd
    >>> run = dsgd.Run(topology="ring", n=4, lr=0.5, batch_size=8, steps=4)
    >>> found = dsgd.equivalence(run, seeds=2, batches=[16, 64], lr_factors=[], points=1, examples=32, progress=False)
    >>> exponent = found.power.estimate
    >>> figure = found.plot_comparison(out="comparison.svg")
    >>> found.save("table.tex")
    """

    answer: str
    setting: str
    assumptions: dict[str, str]
    arms: dict[Total | Key, Arm]
    power: Interval | None
    table: Table
    figure: Figure
    """The figure of `plot`, as SVG."""
    notes: list[str] = field(default_factory=list)
    folder: Path | None = None
    curves: Figure | None = None
    """The figure of `plot_curves`, as SVG."""
    comparison: Figure | None = None
    """The figure of `plot_comparison`, as SVG."""
    runs: InitVar[Results | None] = None
    """The D-SGD runs in the folder, for `dsgd.plot_landscapes` and `dsgd.plot_spectra`."""
    scaling: Figure | None = field(default=None, kw_only=True)
    """The figure of `plot_scaling`, as SVG; None without a trend."""
    caveats: list[str] = field(default_factory=list, kw_only=True)
    _has_sampled_curves: bool = field(default=False, kw_only=True)

    def __post_init__(self, runs: Results | None) -> None:
        # The runs hold the user's model and data, which `asdict` must not copy, and pickle may be unable to.
        vars(self)["runs"] = runs

    __setstate__ = restore_fields

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"runs": None}

    def _trained_runs(self) -> Results | Path:
        """Return the D-SGD runs, or else their folder. Raise KnobError if the models were not kept."""
        if self.folder is None:
            wanted = 'one with a folder: dsgd.equivalence(..., out="runs/equivalence")'
            raise KnobError("out", f"got an equivalence that has not kept its models; expected {wanted}")
        return vars(self).get("runs") or self.folder

    def summary(self) -> dict[str, Any]:
        """Return the findings as plain values, as `dsgd equivalence --json` prints them."""
        found: dict[str, Any] = jsonable(
            {
                "answer": self.answer,
                "setting": self.setting,
                "assumptions": self.assumptions,
                "arms": [asdict(arm) for arm in self.arms.values()],
                "power": None if self.power is None else asdict(self.power),
                "table": [self.table.columns, *self.table.rows],
                "overview": "\n".join(lines_of_table(self._main_table(WIDTH))),
                "caveats": self.caveats,
                "notes": self.notes,
                "folder": self.folder,
            }
        )
        for arm in found["arms"]:
            del arm["_main_table"]  # the table has its rows
        return found

    def to_dataframe(self) -> pd.DataFrame:
        """Return the report's numbers as a pandas DataFrame, with one row per arm and quantity.

        The swept settings, `total batch`, `learning rate`, `generalisation` and `answer` (`Arm.conclusion`) describe
        the arm. `quantity` is the report's label, and `estimate` its value. `lo` and `hi` are the 95 % confidence
        limits, and `seeds` counts the seeds. Percentages and percentage points are given as fractions, and a missing
        value is NaN.
        """
        arms = list(self.arms.values())
        # If every seed has diverged, each arm still gets a row with that answer.
        quantities = {one.label: one.intervals for one in quantities_of(arms)} or {"": [MISSING] * len(arms)}
        rows = []
        for place, arm in enumerate(arms):
            setting = arm.settings | {"total batch": arm.batch, "learning rate": arm.lr}
            setting |= {"generalisation": arm.generalisation, "answer": arm.conclusion}
            for label, intervals in quantities.items():
                value = intervals[place]
                numbers = {"estimate": value.estimate, "lo": value.lo, "hi": value.hi, "seeds": value.n}
                rows.append(setting | {"quantity": label} | numbers)
        return import_pandas().DataFrame(rows).astype({"estimate": float, "lo": float, "hi": float})

    def plot(self, *, out: str | Path | None = None, ax: Plotted | None = None) -> Plotted:
        """Plot the fraction that SAM explains, and the sharpness. One arm with over two `points` gets its course.

        Args:
            out: A PDF, SVG or PNG file to write.
            ax: Matplotlib axes to draw on, or a sequence with one per panel.

        Returns:
            The matplotlib figure, or `ax` if it was given.
        """
        return finished_figure(draw_figure([*self.arms.values()], ax), out, ax)

    def plot_curves(self, *, out: str | Path | None = None, ax: Plotted | None = None) -> Plotted:
        """Plot the test accuracy and test loss during training.

        On a large test set the curves use a fixed sample, so they end at other values than the table has.

        Args:
            out: A PDF, SVG or PNG file to write.
            ax: Matplotlib axes to draw on, or a sequence with one per panel.

        Returns:
            The matplotlib figure, or `ax` if it was given.
        """
        panels = panels_of([*self.arms.values()], self._has_sampled_curves)
        return finished_figure(drawn(panels, ax=ax), out, ax)

    def plot_comparison(self, *, out: str | Path | None = None, ax: Plotted | None = None) -> Plotted:
        """Plot each final model's test accuracy, or a language model's test loss, against its sharpness.

        Args:
            out: A PDF, SVG or PNG file to write.
            ax: Matplotlib axes to draw on, or a sequence with one per panel.

        Returns:
            The matplotlib figure, or `ax` if it was given.
        """
        return finished_figure(draw_comparison([*self.arms.values()], ax), out, ax)

    def plot_scaling(
        self, *, over: str | None = None, out: str | Path | None = None, ax: Plotted | None = None
    ) -> Plotted:
        """Plot the regularisers of D-SGD and centralized SGD, and D-SGD's sharpness ratio, over a swept number.

        Args:
            over: "total batch size", "spectral gap", or a swept setting such as "n"; by default the answer's first.
            out: A PDF, SVG or PNG file to write.
            ax: A sequence of two matplotlib axes to draw on, or one if no regulariser was measured.

        Returns:
            The matplotlib figure, or `ax` if it was given.

        Raises:
            ValueError: The equivalence has no such trend.
        """
        arms = [*self.arms.values()]
        trends = trends_of(arms)
        if not trends:
            wanted = "several, as in batches=[128, 1024], or a swept number or graph, as in n=[4, 16]"
            raise KnobError("batches", f"got one batch size; expected {wanted}")
        axis = next(iter(trends)) if over is None else over
        if axis not in trends:
            raise bad_value("over", over, " or ".join(map(repr, trends)))
        return finished_figure(draw_figure(arms, ax, scaling_panels(trends[axis])), out, ax)

    def save(self, path: str | Path) -> None:
        """Write the main tables, or the figure of `plot`.

        Args:
            path: A .tex or .md file for the tables, or a .pdf, .svg or .png file for the figure.
        """
        check_ending(file := Path(path), (*ENDINGS, ".tex", ".md"))
        if file.suffix.lower() in ENDINGS:
            figure_of([*self.arms.values()], file)
            return
        tables = [settings_table([*self.arms.values()]), models_table([*self.arms.values()])]
        if file.suffix.lower() == ".tex":
            write_atomically(file, "\n\\medskip\n\n".join(table.latex() for table in tables))
        else:
            write_atomically(file, "\n".join(table.markdown() for table in tables))

    def save_curves(self, path: str | Path) -> None:
        """Write the curves of test accuracy and loss as a .pdf, .svg or .png file, sized for a paper."""
        check_ending(file := Path(path), ENDINGS)
        save_curves([*self.arms.values()], file, self._has_sampled_curves)

    @property
    def _figures(self) -> dict[str, Figure]:
        """Return the figures in the report's order, by the names of their files."""
        figures = {SCALING: self.scaling, COMPARISON: self.comparison, CURVES: self.curves, FIGURE: self.figure}
        return {name: figure for name, figure in figures.items() if figure}

    def _main_table(self, width: float = math.inf) -> PaperTable:
        """Return the table below the answer, with a row for each model of a single arm, or else for each arm."""
        arms = [*self.arms.values()]
        return models_table(arms, width) if len(arms) == 1 else settings_table(arms, width)

    @property
    def _question(self) -> str:
        return QUESTION.format(common_name([*self.arms.values()]))

    def _next_calls(self) -> list[str]:
        if not any(arm.values for arm in self.arms.values()):
            return []
        calls = ['found.plot(out="equivalence.pdf")', "found.to_dataframe()"]
        if self.folder:
            calls += ['dsgd.plot_landscapes(found, kind="eigenvectors")', "dsgd.plot_spectra(found)"]
        return calls

    def _python_summary(self) -> dict[str, Any]:
        return self.summary() | {
            "answer": _with_keywords(self.answer),
            "caveats": [*map(_with_keywords, self.caveats)],
        }

    def __str__(self) -> str:
        return screen_of(self._python_summary())

    def __repr__(self) -> str:
        return screen_of(self._python_summary(), self._next_calls())

    def _repr_html_(self) -> str:
        """Return answer, figures and tables for notebooks."""
        parts = [f"<p>{element('b', _with_keywords(self.answer))}</p>", self._main_table()._html()]
        parts += [element("p", text) for text in (self.setting, *map(_with_keywords, self.caveats))]
        first, *others = self._figures.values()
        parts.append(first._repr_html_())
        for figure in others:  # Jupyter puts a long output into a small box
            parts.append(f"<details>{element('summary', figure.title)}{figure._repr_html_()}</details>")
        broken = [f"{TITLES.get(name, name)}: {why}" for name, why in self.assumptions.items()]
        for title, items in ((BREAKS, broken), ("Notes", self.notes[len(self.caveats) :])):
            if items:
                entries = "".join(element("li", _with_keywords(item)) for item in items)
                parts.append(f"<details>{element('summary', title)}<ul>{entries}</ul></details>")
        if self.folder:
            parts.append(element("p", f"Report: {Path(self.folder, 'report.html')}"))
        return "".join(parts) + next_html(self._next_calls())

    def page(self) -> str:
        """Return the report as one HTML page."""
        words = {"question": self._question, "breaks": BREAKS, "breaks_none": BREAKS_NONE, "titles": TITLES}
        is_decided = all(arm.seeds and not (arm.seeds_needed or untrained_seeds(arm)) for arm in self.arms.values())
        table = self._main_table()
        main = Table("The main numbers", [" ".join(head).strip() for head in table.heads], table.rows, table.notes[0])
        answer = {"sentences": sentences_of(self.answer), "is_decided": is_decided, "main_table": main}
        figures = inline([*self._figures.values()])
        return without_controls(template("equivalence.html.j2").render(found=self, drawn=figures, **answer, **words))

    def markdown(self) -> str:
        """Return the report as Markdown, which shows the figures from files beside it."""
        lines = [self.table.columns, ["---"] * len(self.table.columns), *self.table.rows]
        broken = [f"- **{plain(TITLES.get(name, name))}**: {plain(why)}" for name, why in self.assumptions.items()]
        parts = [
            f"# {self._question}",
            f"**{prose(self.answer)}**",
            self._main_table().markdown().rstrip(),
            *(f"![{figure.title}]({name})" for name, figure in self._figures.items()),
            plain(self.setting),
            *([f"## {BREAKS}", "\n".join(broken)] if broken else [BREAKS_NONE]),
            f"## {self.table.title}",
            "\n".join(f"| {' | '.join(prose(str(cell)) for cell in line)} |" for line in lines),
            prose(self.table.caption),
            *(["## Notes", "\n".join(f"- {plain(note)}" for note in self.notes)] if self.notes else []),
        ]
        return "\n\n".join(parts) + "\n"


def _with_keywords(text: str) -> str:
    for option, keyword in KEYWORDS.items():
        text = text.replace(option, keyword)
    return text
