"""Report the model that `keep_best` or early stopping has selected, by columns that are derived on reading.

`best.COLUMN` is a column at the best step, and `full_length_epsilon` is the epsilon of all planned steps. A name
without the prefix always means the last evaluation. Every table and page takes its columns and notes from here.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from dsgd.errors import InputError
from dsgd.result_columns import BEST, FULL_EPSILON, SAMPLE_SIZES, sample_of
from dsgd.targets import COSTS

Row = Mapping[str, Any]

AT_BEST = " at best step"  # the prefix `best.` in words


@dataclass(frozen=True)
class Selection:
    """The model selection of a finished run.

    Args:
        step: The best step; None if the run has no criterion.
        column: The column that was best at that step.
        kept: The run has kept the weights of that step. Early stopping alone keeps the last ones.
        stopped: The run has stopped early.
        private: The run has a finite epsilon.
        epsilon: The epsilon of the full length; None if it is unknown.
    """

    step: int | None = None
    column: str = ""
    kept: bool = False
    stopped: bool = False
    private: bool = False
    epsilon: float | None = None

    @property
    def active(self) -> bool:
        """True if the run has a best step, or has stopped early."""
        return self.step is not None or self.stopped

    def columns(self, rows: Sequence[Row]) -> dict[str, Any]:
        """Return the derived columns. A metric that was only estimated at the best step, or not evaluated, has none."""
        best: Row = {}
        if self.step is not None:
            best = next((row for row in rows if row["step"] == self.step), {})
        exact = [name for name in best if name not in SAMPLE_SIZES and not sample_of(best, name)]
        found = {BEST + name: best[name] for name in exact}
        if self.private:
            found[FULL_EPSILON] = self.epsilon
        if self.private and best:  # the choice of the step has seen all later models
            found[BEST + "epsilon"] = self.epsilon
        return found

    def fields(self, rows: Sequence[Row]) -> dict[str, Any]:
        """Return the keys that a run's JSON object gains; none for a run with nothing to report."""
        if self == Selection():
            return {}
        return {"selection": asdict(self), "derived": self.columns(rows)}

    @staticmethod
    def from_fields(run: Row) -> Selection:
        """Return the selection in a run's JSON object."""
        return Selection(**run.get("selection", {}))


def is_derived(column: str) -> bool:
    """True for the name of a derived column."""
    return column.startswith(BEST) or column == FULL_EPSILON


def reported_columns(names: Iterable[str], selections: Collection[Selection], derived: Collection[Row]) -> list[str]:
    """Return the column that people see by default for each name: the kept model's, if every run has it.

    Args:
        names: Measured columns.
        selections: Those of the finished runs.
        derived: The derived columns of the same runs.
    """
    all_kept = bool(selections) and all(one.kept for one in selections)
    private = [one for one in selections if one.private]
    found = []
    for name in names:
        if name == "epsilon":
            known = all(one.epsilon is not None for one in private)
            found.append(FULL_EPSILON if known and any(one.active for one in private) else name)
        elif name in COSTS.values():  # finding the best step costs the whole run
            found.append(name)
        elif all_kept and all(row.get(BEST + name) is not None for row in derived):
            found.append(BEST + name)
        else:
            found.append(name)
    return found


def selection_notes(columns: Collection[str], selections: Collection[Selection]) -> list[str]:
    """Return sentences that say which evaluation these columns show, and which epsilon holds."""
    notes = []
    steps = [one.step for one in selections if one.step is not None]
    kept = sum(one.kept for one in selections)
    if steps and any(name.startswith(BEST) for name in columns):
        criteria = " or ".join(dict.fromkeys(one.column for one in selections if one.column))
        notes.append(f"The best step ({_span(steps, 'd')}) is that of the best {criteria}.")
        if lost := len(steps) - kept:
            notes.append(f"{_runs(lost, selections)} did not keep the model of that step, which needs keep_best.")
        else:
            notes.append("Values at the best step are those of the kept model.")
        if not all(map(is_derived, columns)):
            notes.append("Other values are those of the last evaluation.")
    elif kept and not all(map(is_derived, columns)):
        notes.append(
            f"These are the last evaluations. {_runs(kept, selections)} kept a best model, "
            f"whose columns are named {BEST}COLUMN."
        )
    return notes + epsilon_notes(columns, selections)


def epsilon_notes(columns: Collection[str], selections: Collection[Selection]) -> list[str]:
    """Return warnings if these columns show an epsilon, but not that of the full length."""
    stopped = [one.epsilon for one in selections if one.private and one.stopped]
    known = [epsilon for epsilon in stopped if epsilon is not None]
    notes = []
    if None in stopped and {"epsilon", BEST + "epsilon", FULL_EPSILON} & {*columns}:
        notes.append(
            f"{_runs(stopped.count(None), selections)} recorded only the epsilon until the early stop, which is too "
            f"low. Report that of the full length: dsgd.load(RUN_DIR).{FULL_EPSILON} computes it."
        )
    if known and "epsilon" in columns and FULL_EPSILON not in columns:
        notes.append(f"The epsilon until an early stop is too low. Report {FULL_EPSILON}: {_span(known, '.4g')}.")
    return notes


def check_epsilon_known(columns: Collection[str], selections: Collection[Selection]) -> None:
    """Raise InputError if a column is the epsilon of the full length, and no private run has recorded it."""
    if any(one.epsilon is not None for one in selections):
        return
    for name in (BEST + "epsilon", FULL_EPSILON):
        if name in columns and (notes := epsilon_notes([name], selections)):
            raise InputError(f"got {name!r}, which no run has measured. {notes[0]}")


def stopped_early(columns: Iterable[str]) -> str:
    """Return the words for runs that have stopped early, below a table with these columns."""
    if any(name.startswith(BEST) for name in columns):
        return "stopped early"
    return "stopped early; their last evaluations count"


def _runs(count: int, selections: Collection[Selection]) -> str:
    return "The run" if len(selections) == 1 else f"{count} of {len(selections)} runs"


def _span(values: Collection[float], spec: str) -> str:
    return " to ".join(dict.fromkeys(format(value, spec) for value in (min(values), max(values))))
