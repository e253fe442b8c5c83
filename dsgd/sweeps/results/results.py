"""The measurements of many runs, by the settings in which they differ: select runs, pair them over seeds, compare.

>>> runs = grid(lambda method, seed: [{"step": 9, "loss": seed + len(method)}], method=["sgd", "adam"], seed=[1, 2])
>>> found = Results(runs)
>>> found.final("loss", method="adam").minus(found.final("loss", method="sgd")).sample.values
(1.0, 1.0)
"""

from __future__ import annotations

import re
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.analysis.arms import Names, check_one_setting, listed, no_run_with, resolved, selection
from dsgd.analysis.histories import History
from dsgd.analysis.keys import Key as Key
from dsgd.analysis.keys import columns_of, current_key, selectors
from dsgd.analysis.measured import Measured as Measured
from dsgd.analysis.names import check_functions_differ, taking_names
from dsgd.analysis.outcomes import diverged as has_diverged
from dsgd.analysis.outcomes import measured_columns, outcome, units_named, with_printed_names
from dsgd.analysis.per_node import NODE_COLUMNS, NodeHistories, as_runs, node_histories
from dsgd.analysis.selections import read_selection
from dsgd.diagnosis import Symptom, diagnose_folder
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError, UserError, bad_value
from dsgd.glossary import attribute_hint
from dsgd.reports.display import element
from dsgd.reports.figures import Figure
from dsgd.reports.math_labels import with_math
from dsgd.reports.measurements import AUTO, estimates_in, mean_curve, means_caption
from dsgd.reports.pages import Table
from dsgd.reports.paper import USUAL_WIDTH, Limits
from dsgd.reports.plots import Series, curves
from dsgd.reports.selection import (
    Selection,
    check_epsilon_known,
    epsilon_notes,
    is_derived,
    reported_columns,
    selection_notes,
    stopped_early,
)
from dsgd.result_columns import FULL_EPSILON, SPECTRAL_GAP, TRAINING_SECONDS
from dsgd.statistics import FEW_SEEDS
from dsgd.storage.added_metrics import metrics_by_column
from dsgd.storage.files import read_if_intact
from dsgd.storage.run_count import check_run_count, length_of
from dsgd.storage.run_folder import read_summary
from dsgd.targets import check_measured, column_of, quantity_in, target_of

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package
    import torch

    from dsgd.analysis.costs import Targets
    from dsgd.analysis.figure import Plotted
    from dsgd.analysis.to_target import Arrivals
    from dsgd.metrics import Metric
    from dsgd.reports.paper_table import PaperTable
    from dsgd.training.loop import Result
    from dsgd.training.run import Run


class _Usual(str):
    """The band of a figure for which nobody has given one: the confidence interval, unless the seeds are few."""

    __slots__ = ()


USUAL_BAND = _Usual("ci")
MIXED = "got values from different parameters of a metric; expected the same: call with_metrics on all these runs"


# With `skip_unsupported: bool`, type checkers would refuse `grid(make, **values)`.
def grid[Made](
    make: Callable[..., Made], *, skip_unsupported: bool | Any = False, **values: Sequence[Any]
) -> dict[Key, Made]:
    """Call a function with every combination of values, to sweep settings that depend on each other.

    Args:
        make: A function that takes one of each of the `values` by keyword, and usually returns a `dsgd.Run`.
        skip_unsupported: If a combination is not supported, keep its error as the value. `dsgd.sweep` skips such
            combinations, and tables mark them. If no combination is supported, the first error is raised.
        values: A list, range or `dsgd.named` for each argument of `make`.

    Returns:
        A dict from each combination's `Key` to the result of `make`, for `dsgd.sweep` or `dsgd.equivalence`. The last
        argument changes fastest.

    >>> import dsgd
    >>> def make(n, seed):  # keeps the total batch size at 256
    ...     return dsgd.Run(n=n, batch_size=256 // n, seed=seed)
    >>> runs = dsgd.grid(make, n=[8, 16], seed=range(2))
    >>> print(*runs, sep=", ")
    n=8 seed=0, n=8 seed=1, n=16 seed=0, n=16 seed=1
    """
    check_run_count({name: length_of(swept) for name, swept in values.items()})
    for name, swept in values.items():
        check_functions_differ(name, swept)
    make, values = taking_names(make, values)
    keys = [Key(**dict(zip(values, combination, strict=True))) for combination in product(*values.values())]
    found: dict[Key, Any] = {}
    for key in keys:
        try:
            found[key] = make(**dict(key.settings))
            if skip_unsupported:
                _check_combination(found[key])
        except UserError as error:
            if not skip_unsupported:
                raise
            found[key] = error
    if skip_unsupported and keys and all(isinstance(value, UserError) for value in found.values()):
        raise found[keys[0]]
    return found


def _check_combination(made: object) -> None:
    """Raise for a run whose algorithm does not fit its graph or links, which `Run` leaves until training starts."""
    from dsgd.checks.fit import check_mixing
    from dsgd.training.run import Run

    if isinstance(made, Run):
        check_mixing(made)


def parts[Made](**grids: Mapping[Key, Made]) -> dict[Key, Made]:
    """Join the grids of a study whose parts differ in other settings. The keys get the part's name as `part`.

    >>> print(*parts(tuning=grid(dict, lr=[0.1, 0.3]), verdict=grid(dict, seed=[7])), sep=", ")
    part=tuning lr=0.1, part=tuning lr=0.3, part=verdict seed=7
    """
    return {Key(part=name, **dict(key.settings)): made for name, found in grids.items() for key, made in found.items()}


class Results(Mapping[Key, History]):
    """The metrics of many runs, as `dsgd.sweep` and `dsgd.load_runs` return them.

    It is a mapping from each run's `Key` to its history. Printing it shows the main final metrics.

    With `keep_best` or early stopping, `final`, `tabulate` and plots against a setting also take `best.COLUMN`, the
    value at the best step, and `full_length_epsilon`.

    Attributes:
        results[key]: The history of one run, with one dict of metrics per evaluation.

    >>> import dsgd
    >>> run = dsgd.Run(n=4, batch_size=8, steps=2)
    >>> results = dsgd.sweep(run, topology=["ring", "star"], seed=range(2), out="runs/graphs")
    >>> accuracy = results.final("test_accuracy_mean_model", topology="ring").mean
    >>> model = results.result(topology="ring", seed=0).model()
    >>> results.tabulate(rows="topology", percent=True).save("accuracy.tex")
    >>> figure = results.plot(x="epoch", hue="topology", out="accuracy.pdf")
    >>> costs = results.on("wan").to_target("test_accuracy_mean_model", 0.8)
    """

    _whole: Results | None = None  # the runs from which these were selected
    _added: Mapping[Path, Mapping[str, str]] = {}

    def __init__(
        self,
        histories: Mapping[Key, History],
        recorded: Mapping[Key, tuple[Path, Run | None]] | None = None,
        networks: Mapping[Key, str] | None = None,
        *,
        unsupported: Mapping[Key, str] | None = None,
        selections: Mapping[Path, Selection] | None = None,
        added: Mapping[Path, Mapping[str, str]] | None = None,
    ) -> None:
        """Collect the histories of runs.

        Args:
            histories: The histories by their keys.
            recorded: The folder of each run, for `result`, with the run itself if the folder does not describe it.
            networks: The names of the networks that `on` has put runs on.
            unsupported: The combinations that were skipped, each with the reason. Tables mark them.
            selections: The best step of the run in each folder. By default it is read from the folders.
            added: The metric behind each column from `with_metrics`, by folder. By default it is read likewise.
        """
        self._histories, self._recorded = dict(histories), recorded or {}
        self._networks, self._unsupported = networks or {}, unsupported or {}
        self._fallback: Results | None = None  # these runs together with replaced ones, from `load_runs`
        if selections is None:  # read now, since a folder may be deleted or its run extended
            folders = {path: key for key, (path, _) in self._recorded.items() if key in histories}
            selections = {path: read_selection(path, histories[key]) for path, key in folders.items()}
        self._by_folder = selections
        self._added = self._read_added() if added is None else added

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if hint := attribute_hint("results", name):
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{hint}")
            return object.__getattribute__(self, name)  # raises the usual error

    def __setstate__(self, state: dict[str, Any]) -> None:
        if "_by_folder" not in state:  # a pickle may have the histories and their folders alone
            Results.__init__(self, state["_histories"], state.get("_recorded"))
        vars(self).update(state)

    def _with(self, histories: Mapping[Key, History], fallback: Results | None = None) -> Results:
        known: dict[str, Any] = {"unsupported": self._unsupported, "selections": self._by_folder, "added": self._added}
        found = Results(histories, self._recorded, self._networks, **known)
        found._fallback = fallback
        found._whole = self._whole or self
        return found

    def _fitting(self, settings: Mapping[str, Any]) -> Results:
        wanted, skipped = selection(self, settings), selection(self._unsupported, settings)
        histories = {key: history for key, history in self.items() if key.fits(wanted)}
        found = self._with(histories, self._fallback and self._fallback._fitting(settings))
        found._unsupported = {
            key: why
            for key, why in self._unsupported.items()
            if key.fits(skipped) or Key(**dict(key.shown)).fits(wanted)
        }
        return found

    def _differing_in(self, *options: Names) -> Results:
        """Return the runs, together with the replaced ones if only these differ in a setting that an option names."""
        own, wider = ({name for key in runs for name, _ in selectors(key)} for runs in (self, self._fallback or ()))
        asked = {name for option in options for name in listed(resolved(self._fallback or (), option))}
        if self._fallback and (names := (wider - own) & asked):
            warnings.warn(f"using replaced runs too, since only they differ in {min(names)}", stacklevel=3)
            return self._fallback
        return self

    def _rekeyed(self, keys: Mapping[Key, Key]) -> Results:
        """Return the runs with these new keys for the old ones."""

        def rekeyed[Made](values: Mapping[Key, Made]) -> dict[Key, Made]:
            return {keys[key]: value for key, value in values.items() if key in keys}

        results = self._with(rekeyed(self))
        results._recorded, results._networks = rekeyed(self._recorded), rekeyed(self._networks)
        return results

    def _has(self, column: str) -> bool:
        histories = self._deriving(column).values()
        column = column_of(histories, column)
        return any(column in row for rows in histories for row in rows)

    def _folders(self) -> list[Path]:
        return [self._recorded[key][0] for key in self if key in self._recorded]

    def _read_added(self) -> dict[Path, Mapping[str, str]]:
        return {folder: metrics_by_column(folder) for folder in self._folders()}

    def _mixed_columns(self) -> list[str]:
        """Return the columns that the runs have from added metrics with different parameters."""
        pairs = {pair for folder in self._folders() for pair in self._added.get(folder, {}).items()}
        return sorted(column for column, count in Counter(column for column, _ in pairs).items() if count > 1)

    def _check_comparable(self, *asked: str) -> None:
        """Raise InputError if one of these columns or targets names a mixed column."""
        for column in self._mixed_columns():
            if any(re.search(rf"(?<!\w){re.escape(column)}(?!\w)", str(text)) for text in asked):
                raise InputError(f"{column}: {MIXED}")

    def _without_mixed(self, frame: pd.DataFrame) -> pd.DataFrame:
        if mixed := self._mixed_columns():
            warnings.warn(f"left out {', '.join(mixed)}: {MIXED}", stacklevel=3)
        return frame.drop(columns=mixed, errors="ignore")

    def _selections(self) -> dict[Key, Selection]:
        found = dict.fromkeys(self, Selection())
        for key in found.keys() & self._recorded.keys():
            found[key] = self._by_folder.get(self._recorded[key][0], Selection())
        return found

    def _with_derived(self) -> Results:
        """Return the runs with their derived columns in the last row, where every reader of final values looks."""
        histories = dict(self._histories)
        for key, selected in self._selections().items():
            if (rows := self[key]) and (derived := selected.columns(rows)):
                histories[key] = [*rows[:-1], {**rows[-1], **derived}]
        return self._with(histories, self._fallback and self._fallback._with_derived())

    def _deriving(self, *columns: str) -> Results:
        """Return the runs with their derived columns, if one of these columns needs them."""
        runs = self._with_training_seconds() if TRAINING_SECONDS in columns else self
        return runs._with_derived() if any(is_derived(str(name)) for name in columns) else runs

    def _with_training_seconds(self) -> Results:
        """Return the runs with the real time of their training in the last row."""
        histories = dict(self._histories)
        for key, rows in self.items():
            if rows and key in self._recorded:
                summary = read_if_intact(read_summary, self._recorded[key][0]) or {}
                histories[key] = [*rows[:-1], {**rows[-1], TRAINING_SECONDS: summary.get("seconds")}]
        return self._with(histories)

    def _reported(self, columns: Sequence[str]) -> list[str]:
        """Return the columns that commands and pages show by default in place of these."""
        ended = {key: one for key, one in self._selections().items() if not has_diverged(self[key])}
        return reported_columns(columns, ended.values(), [one.columns(self[key]) for key, one in ended.items()])

    def _warn_of_epsilon(self, *columns: str) -> None:
        for note in epsilon_notes(columns, self._selections().values()):
            warnings.warn(note, stacklevel=3)

    def _stopped_early(self) -> set[Key]:
        return {key for key, one in self._selections().items() if one.stopped}

    def _for_plot(self, columns: Sequence[str], x: str) -> Results:
        """Return the runs with the columns of a figure. Raise InputError for a curve of a derived column."""
        from dsgd.analysis.panels import setting_on_x

        self._check_comparable(*columns, x)
        if x == SPECTRAL_GAP and not (setting_on_x(self, x) or self._has(x)):
            return self._with_gaps()._for_final_values(columns)
        if setting_on_x(self, x):
            return self._for_final_values(columns)
        for name in (*columns, x):
            if is_derived(str(name)) and not any(name in row for rows in self.values() for row in rows):
                raise InputError(f"got {name!r}, one value per run; expected it against a setting such as n")
        return self

    def _for_final_values(self, columns: Sequence[str]) -> Results:
        check_epsilon_known(columns, self._selections().values())
        self._warn_of_epsilon(*columns)
        return self._deriving(*columns)

    def _with_gaps(self) -> Results:
        """Return the runs with the spectral gap of their topology as one more setting."""
        from dsgd.sweeps.results.gaps import gaps_of

        gaps = gaps_of(self, self._recorded)
        return self._rekeyed({key: key.extended(SPECTRAL_GAP, gap) for key, gap in gaps.items()})

    def _symptoms(self) -> dict[Key, list[Symptom]]:
        return {key: diagnose_folder(rows, self._recorded.get(key, (None,))[0]) for key, rows in self.items()}

    def _check_labels(self, labels: Mapping[str, str], columns: Sequence[str] = ()) -> None:
        """Raise KnobError for a label of nothing. The labels of all runs serve a selection of them too."""
        from dsgd.analysis.labels import check_labels

        whole = self._whole or self
        keys = [*self, *whole, *whole._unsupported]
        if any(str(column) in NODE_COLUMNS for column in columns):
            keys += as_runs(self._node_histories(), by_name=True)
        check_labels(labels, keys, [*self.values(), *whole.values(), [dict.fromkeys(NODE_COLUMNS.values())]])

    def _warn_of_divergence(self) -> None:
        if lost := [key for key, rows in self.items() if has_diverged(rows)]:
            first = f", first {lost[0]}" if str(lost[0]) else ""
            warnings.warn(f"{len(lost)} of {len(self)} runs diverged and are left out{first}", stacklevel=3)

    def __getitem__(self, key: Key) -> History:
        if key not in self._histories:
            key = current_key(self, key)
        return self._histories[key]

    def __iter__(self) -> Iterator[Key]:
        return iter(self._histories)

    def __len__(self) -> int:
        return len(self._histories)

    def __repr__(self) -> str:
        if overview := self._overview():
            return overview._text(self._title(), self._next_calls())
        return self._title()

    def _repr_html_(self) -> str:
        if overview := self._overview():
            return overview._html(self._title(), self._next_calls())
        return element("p", self._title())

    def _overview(self) -> PaperTable | None:
        """Return the main final values, with marks in place of warnings; None if they make no table."""
        with suppress(OSError, ValueError), filtered_warnings("ignore"):
            if columns := measured_columns(self.values()):
                return self.tabulate(*self._reported(columns), percent=True)._shortened()
        return None

    def _next_calls(self) -> list[str]:
        column = measured_columns(self.values())[0]
        final = f"final_or(None, {column!r})" if any(map(has_diverged, self.values())) else f"final({column!r})"
        return ["results.plot()", "results.tabulate()", f"results.{final}", "results.to_dataframe()"]

    def _node_histories(self) -> NodeHistories:
        return {key: node_histories(rows, *self._recorded.get(key, (None, None))) for key, rows in self.items()}

    def _title(self) -> str:
        names = dict.fromkeys(name for key in self for name, _ in key.settings)
        return f"Results({len(self)} run{'s' * (len(self) != 1)}{' by ' * bool(names)}{', '.join(names)})"

    def select(self, **settings: Any) -> Results:
        """Return the runs that have the given settings.

        Args:
            settings: Values of swept settings, or their names from `dsgd.named`, such as `topology="ring"`. A setting
                may have any name that sets it for training, such as `topology` or `topology.graph`.

        Raises:
            InputError: No run matches.
        """
        found = self._fitting(settings)
        if not found and found._fallback:
            warnings.warn(f"using replaced runs too, to select {Key(**settings)}", stacklevel=2)
            return found._fallback
        if not found and found._unsupported:
            raise InputError(
                f"got no run with {Key(**settings)}, which is not supported: {min(found._unsupported.values())}"
            )
        if not found:
            raise InputError(no_run_with(self, settings))
        return found

    def after_start(self) -> Results:
        """Return the runs without their measurements at step 0, where nothing is trained yet."""
        histories = {key: [row for row in rows if row["step"] > 0] for key, rows in self.items()}
        return self._with(histories, self._fallback and self._fallback.after_start())

    def result(self, **settings: Any) -> Result:
        """Return the `dsgd.Result` of one run, with its trained model.

        Args:
            settings: The settings that select the run, such as `topology="ring", seed=0`.

        Raises:
            InputError: The settings match no run or several runs, or the run has no folder.
        """
        from dsgd.recording.into_folder import result_in

        first, *others = runs = self.select(**settings)
        if others:
            raise InputError(f"got settings of {1 + len(others)} runs; expected those of one, such as {first}")
        if first not in runs._recorded:
            raise InputError("got runs without folders; expected those of dsgd.sweep or dsgd.load_runs")
        found = result_in(*runs._recorded[first])
        return replace(found, history=[*map(dict, self[first])]) if first in self._networks else found

    def values_of(self, name: str) -> list[Any]:
        """Return the values that a setting has, in the order of the runs."""
        return list(dict.fromkeys(key[name] for key in self._differing_in(name)))

    def groups(self, *names: str) -> dict[tuple[Any, ...], Results]:
        """Return the runs by the values of these settings, in the order of the runs."""
        found: dict[tuple[Any, ...], dict[Key, History]] = {}
        for key, history in (every := self._differing_in(names)).items():
            found.setdefault(tuple(key[name] for name in names), {})[key] = history
        return {values: every._with(runs) for values, runs in found.items()}

    def measure(self, of: Callable[[History], float | None], **settings: Any) -> Measured:
        """Reduce each run to one value.

        Args:
            of: Returns the value of a run's history.
            settings: Use only the runs with these settings.
        """
        if not callable(of) or isinstance(of, type) or hasattr(of, "every"):  # the last two are metrics
            remedy = 'to measure the trained models, use results.with_metrics("curvature")'
            raise bad_value("of", of, f"a function of a run's history: {remedy}")
        names = [*selection(runs := self.select(**settings), settings)]
        return Measured({key.without(names): of(rows) for key, rows in runs.items()})

    def final(self, column: str, **settings: Any) -> Measured:
        """Return each run's last value of a metric, for means and paired comparisons.

        Args:
            column: The metric's column, or any other that `tabulate` takes. `"best.test_loss"` is the test loss at the
                best step, and `"steps until test_accuracy >= 0.9"` the cost of a target. A run without such a value
                gets None, with a warning.
            settings: Use only the runs with these settings, as in `select`.

        Raises:
            InputError: No selected run has the column. Or one has diverged, so that a mean would flatter the others:
                use `final_or`. The columns `diverged` and `step` exist for such runs too.
        """
        if (name := column_of(self.values(), column)) in ("diverged", "step"):
            return self.measure(lambda rows: _last(name, rows), **settings)
        runs = self.select(**settings)
        if lost := [key for key, rows in runs.items() if has_diverged(rows)]:
            first = f", first {lost[0]}" if str(lost[0]) else ""
            raise InputError(
                f"got {len(lost)} of {len(runs)} runs that diverged{first}; expected none. To give them a value, call "
                f"final_or(VALUE, {column!r}), or with None to leave them out"
            )

        found = runs.final_or(None, column, **settings)
        if not found.available and " until " not in column and not runs._has(column):
            every = runs._with_derived().values()
            check_measured([*every], column_of(every, column))
        # A loss can overflow while the parameters are still finite.
        if 0 < (lacking := len(runs) - len(found.available)) < len(runs):
            warnings.warn(f"{column}: left out {lacking} of {len(runs)} runs, which have no finite value", stacklevel=2)
        return found

    def final_or(self, diverged: float | None, column: str, **settings: Any) -> Measured:
        """Return the same as `final`, with a fixed value for the runs that diverged.

        Args:
            diverged: Their value, such as the accuracy of chance. With None, means and pairs leave them out.
            column: The metric's column.
            settings: Use only the runs with these settings.
        """
        runs = self._deriving(column)._with_units(column)
        if " until " in column:
            value_of = outcome(runs.values(), column).of
        else:
            column = column_of(runs.values(), column)
            value_of = partial(_last, column)
            if not (runs._has(column) or all(map(has_diverged, runs.values()))):
                check_measured([*runs._with_derived().values()], column)
        selected = runs._fitting(settings)
        selected._check_comparable(column)
        selected._warn_of_epsilon(column)
        found = runs.measure(lambda rows: diverged if has_diverged(rows) else value_of(rows), **settings)
        return replace(found, quantity=quantity_in([[{column: value} for value in found.available]], column))

    def means(self, *columns: str) -> list[float | None]:
        """Return the mean of each column's last values, for a row of a table; None if no run has one."""
        return [self.final(column).mean if self._has(column) else None for column in columns]

    def medians(self, *columns: str) -> list[float | None]:
        """Return the median of each column's last values, for a row of a table; None if no run has one."""
        return [self.final(column).median if self._has(column) else None for column in columns]

    def course(self, column: str, **settings: Any) -> Measured:
        """Return all values of a column in the runs with these settings; `step` becomes one of their settings."""
        values: dict[Key, float | None] = {}
        column, names = column_of(self.values(), column), [*selection(runs := self.select(**settings), settings)]
        runs._check_comparable(column)
        for key, rows in runs.items():
            left = dict(key.without(names).settings)
            values |= {Key(**left, step=row["step"]): row[column] for row in rows if column in row}
        return Measured(values)

    def table(self) -> pd.DataFrame:
        """Return the last measurements as a pandas table, one run a row, with its settings.

        `training_seconds` is the real time that the training took. With `keep_best` or early stopping, the columns
        `best.COLUMN` and `full_length_epsilon` follow.
        """
        import pandas as pd

        self._warn_of_divergence()  # their last rows have no measurements
        self._warn_of_epsilon(FULL_EPSILON)
        runs = self._with_derived() if any(one.active for one in self._selections().values()) else self
        runs = runs._with_training_seconds()
        frame = pd.DataFrame([{**dict(key.settings), **rows[-1]} for key, rows in runs.items()])
        names = pd.DataFrame([*map(columns_of, runs)])
        frame = frame.join(names[[name for name in names if name not in frame]])
        return self._without_mixed(frame[sorted(frame, key=is_derived)])

    def to_dataframe(self, *, per_node: bool = False) -> pd.DataFrame:
        """Return the learning curves as a tidy pandas DataFrame, with one row per run and evaluation.

        The columns are `run`, the settings as the sweep spelled them, `diverged`, `step`, and all metrics except lists.
        A metric with a setting's name gets a prefix: beside the setting `lr`, a step's learning rate is `current_lr`.
        With `keep_best` or early stopping, `is_best` marks the row of each run's best step.

        Args:
            per_node: Return one row per run, node and step. This adds `node`, `node_test_accuracy`, `node_test_loss`
                and `node_distance` (from the averaged model). Nodes that the metrics exclude, such as Byzantine nodes,
                have no rows.
        """
        from dsgd.analysis.data_frames import curves_frame, nodes_frame

        if per_node:
            return nodes_frame(self._node_histories(), self._selections())
        return self._without_mixed(curves_frame(self, [*self._selections().values()]))

    def summary(self, title: str, by: str, columns: Sequence[str], digits: int = 3) -> Table:
        """Return a table of means with their 95 % intervals, for a study's report.

        Args:
            title: The table's title.
            by: The setting whose values are the rows.
            columns: The names of the measurements.
            digits: The digits after the point.
        """

        def cell(column: str, value: Any) -> str:
            seeds = self.final_or(None, column, **{by: value}).sample
            is_partial = seeds.values and seeds.unavailable
            return seeds.cell(digits) + (f" ({len(seeds.values)} of {seeds.measurements})" if is_partial else "")

        self._check_comparable(*columns)
        rows = [(str(value), *(cell(name, value) for name in columns)) for value in self.values_of(by)]
        notes = selection_notes(columns, self._selections().values())
        return Table(title, (by, *columns), rows, " ".join([self._caption(stopped_early(columns)), *notes]))

    def curves(self, title: str, by: str, column: str, xlabel: str = "step") -> Figure:
        """Return a figure for a study's report: a column's mean and 95 % interval by step, for each value of `by`.

        Below five seeds, the single runs replace the interval.
        """
        column = column_of(self.values(), column)
        self._check_comparable(column)
        series = [_mean_curve(str(value), self.select(**{by: value}), column) for value in self.values_of(by)]
        self._warn_of_divergence()
        caption = self._caption("stopped early; a mean ends with its shortest run", means_caption(series))
        return curves(title, series, xlabel, column, caption)

    def _caption(self, ending: str, opening: str = "Means over seeds, with 95 % confidence intervals.") -> str:
        stopped = len(self._stopped_early())
        note = f" {stopped} of {len(self)} runs {ending}."
        return (opening + note).strip() if stopped else opening

    def _with_units(self, *asked: str) -> Results:
        """Return the runs with those of the columns `epoch`, `round` and `tokens` that these texts name."""
        if not (units := units_named(*asked)):
            return self
        from dsgd.analysis.panels import setting_on_x
        from dsgd.sweeps.results.epochs import with_units

        if "tokens" in units and setting_on_x(self, "tokens"):  # an argument of the user's function
            units.remove("tokens")
        found = {key: with_units(self[key], units, *self._recorded[key]) for key in self if key in self._recorded}
        return self._with(self._histories | found)

    def with_metrics(
        self,
        *metrics: str | Mapping[str, Any] | Metric | Callable[[Any], Any],
        device: str | torch.device | None = None,
        model: Any = None,
        task: Any = None,
        loss: Any = None,
        plugins: str | Path | Sequence[str | Path] = (),
        **parameters: Any,
    ) -> Results:
        """Measure the finished runs from their saved weights, and return the results with the new columns.

        The columns are in each run's last row, and its folder keeps them for later calls and commands. A built-in
        metric with the same parameters is measured only once. Diverged runs get no values.

        Args:
            metrics: Names, mappings with a name and parameters, metrics, or functions of the averaged model.
            device: The torch device to compute on, such as "cuda"; by default the CPU.
            model: The custom model of runs from `dsgd.load_runs`, as for `dsgd.load`.
            task: Their custom data, likewise.
            loss: Their custom loss, likewise.
            plugins: Their files of `--plugin`, likewise.
            parameters: The parameters of a single metric that is given by name.

        Returns:
            A new `Results` object with the same keys.

        Raises:
            ValueError: A metric is invalid, or would change a column that the training has recorded. Or a run lacks
                its custom code, or has changed since these results were read.

        >>> import dsgd
        >>> results = dsgd.sweep(n=4, batch_size=8, steps=2, seed=range(2), out="runs/seeds")
        >>> results = results.with_metrics("curvature", examples=32, probes=0)
        >>> results.final("lambda_max").mean > 0
        True
        """
        from dsgd.sweeps.results.added_metrics import Opening, histories_with

        code = {name: part for name, part in (("model", model), ("data", task), ("loss", loss)) if part is not None}
        opening = Opening(code, [plugins] if isinstance(plugins, str | Path) else [*plugins])
        results = self._with(histories_with(self, self._recorded, metrics, parameters, device, opening))
        results._added = results._read_added()
        return results

    def on(self, *networks: Any, **named: Any) -> Results:
        """Return the runs with their simulated wall-clock time on a network, without retraining.

        The time is in the column `simulated_seconds`. With several networks, each run appears once per network, and its
        key gains the setting `network`. Runs that differ only in their original network become one run, without that
        setting.

        Args:
            networks: Names such as "wan", or mappings such as `{"name": "wan", "latency": "20 ms"}`.
            named: Further networks, whose keywords label them in figures and tables.

        Raises:
            ValueError: A network is invalid or does not fit a run, or the runs have no folders. An asynchronous run
                fits only its original network.
        """
        from dsgd.sweeps.results.networks import networks_by_name, on_networks

        timed = on_networks(self, self._recorded, networks_by_name(networks, named))
        results = Results(*timed, unsupported=self._unsupported, selections=self._by_folder, added=self._added)
        results._whole = self._whole
        return results

    def networks(self) -> dict[Key, str]:
        """Return the name of the network on which each run's seconds are simulated; empty for a run without one."""
        from dsgd.sweeps.results.networks import own_network

        own = {key: self._recorded[key] for key in self if key in self._recorded and key not in self._networks}
        return {key: own_network(key, *own[key]) if key in own else self._networks.get(key, "") for key in self}

    def to_target(self, column: str, value: float | str) -> Arrivals:
        """Find the steps, bytes and simulated seconds that each run needs to reach a target (time to accuracy).

        Args:
            column: The metric's column. Its name tells dsgd whether higher or lower is better.
            value: The value to reach. A string such as `">= 3"` also gives the direction.

        Returns:
            A mapping from keys to costs, which prints as a table of medians over seeds. Its method
            `median("seconds", n=8)` gives one median with its confidence interval.

        Raises:
            InputError: No run has the column, the value is impossible, or the direction is unknown.
        """
        from dsgd.analysis.to_target import Arrivals

        return Arrivals(self, target_of(column, value, [*self.values()]), self.networks, self._symptoms)

    def plot(
        self,
        *columns: str,
        x: str = "step",
        out: str | Path | None = None,
        width: float = USUAL_WIDTH,
        height: float | None = None,
        labels: Mapping[str, str] | str | None = None,
        hue: Names = (),
        style: Names = (),
        band: str | None = USUAL_BAND,
        percent: bool | Sequence[str] = False,
        log: str | None = None,
        over: str | Sequence[str] = (),
        col: Names = (),
        row: Names = (),
        xlim: Limits | None = None,
        ylim: Limits | None = None,
        ax: Plotted | None = None,
        math: bool = False,
    ) -> Plotted:
        """Plot metrics for a paper. Runs that differ only in their seed become a mean with an error band.

        Args:
            columns: The metrics, one panel each; by default the averaged model's test accuracy. A per-node metric, such
                as "replica_test_accuracies", shows the nodes' mean and range; `hue="node"` shows each node.
            x: The x-axis: "step", "epoch", "round", "tokens", "bytes", "seconds", another column, a setting such as
                "n", or the topology's "spectral_gap". Seconds are simulated wall-clock time, from `on` or the runs'
                `network`. Each network gets a panel.
            out: A PDF, SVG or PNG file to write.
            width: The figure's width in inches. The default is 3.25, one column of many papers, or 6.75 with `col` or
                several networks.
            height: The figure's height in inches. By default it follows from the width.
            labels: Replacements for labels, such as `{"ring": "Ring", "test_loss": "L"}`, or a single curve's name.
            hue: The setting, or settings, that choose the colour. `{"topology": ["ring", "star"]}` also selects and
                orders the values.
            style: Like `hue`, for the line style.
            band: The error band: "ci" for Student's 95 % confidence interval, "std" for one standard deviation, "range"
                for minimum to maximum, or None for no band. Below five seeds, the single runs are drawn too. If you
                omit it, dsgd uses "auto": the confidence interval for five or more seeds, and only the single runs for
                fewer. The signature shows "ci", which has that effect only as the default.
            percent: Show accuracies and other fractions as percentages. A list names the metrics to show that way.
            log: The logarithmic axes: "x", "y", "xy" or "". By default, axes whose values span a wide range.
            over: Settings to average over within each seed. The band is then that of the seeds' means.
            col: The setting whose values get one panel each, side by side.
            row: Like `col`, for panels below each other.
            xlim: The limits of the x-axis, such as `(0, 500)`. A limit of None stays automatic.
            ylim: Like `xlim`, for the y-axis.
            ax: Matplotlib axes to draw on, or a sequence with one per panel.
            math: Draw the formulas between dollar signs in `labels`, and leave out citations. All else stays text.

        Returns:
            The matplotlib figure, or `ax` if it was given.

        Raises:
            InputError: No run has a named column or setting, an option is invalid, or `out` has another extension.
        """
        from dsgd.analysis.figure import plot
        from dsgd.analysis.panels import Look

        found = self._differing_in(hue, style, over, x, col, row)
        found = found._with_units(*columns, x)
        found = found._for_plot(columns, x)
        if isinstance(labels, Mapping):
            found._check_labels(labels, columns)
        band = AUTO if band is USUAL_BAND else band
        look = Look(hue, style, band, percent, log, over, col, row, xlim, ylim)
        return plot(
            found, columns, x, out, width, height, labels, found.networks, ax, found._node_histories, math, **vars(look)
        )

    def tabulate(
        self,
        *measured: str,
        rows: Names = (),
        columns: Names = (),
        percent: bool | Sequence[str] = False,
        spread: str | None = "ci",
        bold: bool | str | None = None,
        maximize: str | Sequence[str] = (),
        minimize: str | Sequence[str] = (),
        show: str | Sequence[str] | None = None,
        over: str | Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        target: Targets = (),
        flag: bool = True,
        math: bool = False,
        against: Any = None,
    ) -> PaperTable:
        """Tabulate the final metrics for a paper, as means over seeds with confidence intervals.

        Args:
            measured: The metrics; by default the averaged model's test accuracy. `"best.test_accuracy"` is the value at
                the best step, and `"bytes_sent until test_accuracy_mean_model >= 0.9"` the cost to reach a target.
                `"training_seconds"` is the real time that the training took.
            rows: The setting, or settings, whose values are the rows. `{"topology": ["ring", "star"]}` also selects and
                orders the values. dsgd adds other settings in which the runs of a cell would differ.
            columns: Like `rows`, for the table's columns.
            percent: Show accuracies and other fractions as percentages. A list names the metrics to show that way.
            spread: The number after ±: "ci" for the half-width of Student's 95 % confidence interval, "std" for the
                standard deviation, or None.
            bold: Mark the best value of each "column" or "row", or among the values of a named setting. The default is
                "column" if `rows` or `columns` is given.
            maximize: Metrics for which higher is better, if dsgd does not know their direction.
            minimize: Metrics for which lower is better.
            show: The settings to print beside the numbers. By default the learning rate, unless all runs have the
                default one, and other settings that differ between cells.
            over: Settings to average over within each seed. The spread is then that of the seeds' means.
            labels: Replacements for headers and values, such as `{"ring": "Ring", "test_loss": "L"}`.
            target: Report the median steps, bytes and seconds to one or more targets, such as 0.8 or
                `"test_loss_mean_model <= 0.5"`. `measured` may then choose among these three costs.
            flag: Annotate cells, as `dsgd table` does. A cell gets † if a run failed to train, and names a seed that is
                an outlier. With False, warnings replace these marks.
            math: Pass the formulas between dollar signs and the citations in `labels` to LaTeX. All else stays text.
            against: The row to compare the others with, by a value such as "dsgd", or as `{"n": 8}`. Each metric gets
                the mean difference from that row, paired by seed, with its 95 % confidence interval and the p-value of
                the paired t-test. Holm's correction counts the tests of one metric. If several rows have the value,
                a row is compared with the one that has its other settings.

        Returns:
            A `PaperTable`, to print or to save as LaTeX, Markdown or CSV.

        Raises:
            InputError: No run has a named column or setting, an option is invalid, or compared rows lack common seeds.
        """
        from dsgd.analysis.tabulation import Layout, table

        texts = with_printed_names(labels, self._deriving(*measured).values()) if labels else {}
        if math:
            texts = with_math(texts)
        layout = Layout(
            rows, columns, percent, spread, bold, maximize, minimize, show, over, texts, target, flag, against
        )
        found = self._differing_in(rows, columns, over)
        found = found._with_units(*measured)
        found._check_comparable(*measured, str(target))
        check_epsilon_known(measured, found._selections().values())
        found._warn_of_epsilon(*measured)  # CSV has no notes
        tabulated = table(
            found._deriving(*measured),
            measured,
            layout,
            found.networks,
            found._selections(),
            found._unsupported,
            found._symptoms(),
        )
        if labels:
            found._check_labels(labels)
        return tabulated

    def latex(self, *columns: str, **layout: Any) -> str:
        """Return the table of `tabulate`, which has the same arguments, for LaTeX's package booktabs."""
        return self.tabulate(*columns, **layout).latex()

    def markdown(self, *columns: str, **layout: Any) -> str:
        """Return the table of `tabulate`, which has the same arguments, in Markdown."""
        return self.tabulate(*columns, **layout).markdown()


def _last(column: str, rows: History) -> float | None:
    return next((row[column] for row in reversed(rows) if column in row), None)


def _mean_curve(label: str, runs: Results, column: str) -> Series:
    check_one_setting(runs, "select one value of {0}")
    points: dict[float, list[float | None]] = {}
    ended = [rows for rows in runs.values() if not has_diverged(rows)]
    # Beyond the end of a run that stopped early, the mean would jump to that of the remaining runs.
    common = set.intersection(*({row["step"] for row in rows} for rows in ended)) if runs._stopped_early() else None
    for run, rows in enumerate(ended):
        for row in rows:
            if (value := row.get(column)) is not None and (common is None or row["step"] in common):
                # Each run keeps its place among the values, so that its line can be drawn.
                values = points.setdefault(row["step"], [])
                values += [*[None] * (run - len(values)), value]
    if common is None and len({max(row["step"] for row in rows) for rows in ended if rows}) > 1:
        warnings.warn(f"the runs of {label} end at different steps, so later means have fewer runs", stacklevel=3)
    curve = mean_curve(label, sorted(points.items()), "study" if len(ended) >= FEW_SEEDS else AUTO)
    return replace(curve, estimates=estimates_in(ended, column))
