"""The curves of runs as a tidy pandas DataFrame: one row per run and step."""

from __future__ import annotations

from numbers import Integral, Real
from typing import TYPE_CHECKING, Any

from dsgd._imports import import_pandas
from dsgd.analysis.arms import unset, value_text
from dsgd.analysis.keys import Key, columns_of, setting_name
from dsgd.analysis.outcomes import diverged
from dsgd.analysis.per_node import NODE, NodeHistories, as_runs
from dsgd.reports.selection import Selection
from dsgd.reports.settings import as_typed
from dsgd.result_columns import FULL_EPSILON

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    import pandas as pd  # type: ignore[import-untyped]  # its types are another package

    from dsgd.analysis.histories import History


def curves_frame(results: Mapping[Key, History], selections: Sequence[Selection]) -> pd.DataFrame:
    """Return the frame that `Results.to_dataframe` describes, given each run's selection."""
    pd = import_pandas()

    # The last row of a diverged run has no measurements.
    rows = [(run, row) for run, history in enumerate(results.values()) for row in history if "diverged" not in row]
    lists = {name for _, row in rows for name, value in row.items() if isinstance(value, list | tuple)}
    measured = pd.DataFrame([row for _, row in rows]).drop(columns=[*lists])
    measured = measured.astype({name: float for name in measured if measured[name].isna().all()})

    columns: dict[str, Any] = {"run": [str(key) for key in results]}
    for name, values in _settings([key if isinstance(key, Key) else Key() for key in results]).items():
        given = [value for value in values if value is not None]
        if not all(isinstance(value, Real) for value in given):
            # seaborn and groupby would drop the runs with a missing value.
            columns[name] = [unset(name) if value is None else as_typed(value) for value in values]
        elif len(given) < len(values) and all(isinstance(value, Integral) for value in given):
            columns[name] = pd.array(values)  # Int64 or boolean
        else:
            columns[name] = values
    columns["diverged"] = [*map(diverged, results.values())]
    runs = pd.DataFrame(columns).iloc[[run for run, _ in rows]].reset_index(drop=True)
    frame = runs.join(measured.rename(columns={name: f"current_{name}" for name in columns}))
    if any(one.step is not None for one in selections) and "is_best" not in frame:
        frame["is_best"] = [row["step"] == selections[run].step for run, row in rows]
    if any(one.private and one.active for one in selections):
        frame[FULL_EPSILON] = pd.Series([selections[run].epsilon for run, _ in rows], dtype=float)
    return frame


def nodes_frame(nodes: NodeHistories, selections: Mapping[Key, Selection]) -> pd.DataFrame:
    """Return the frame of `curves_frame` with a row for each node."""
    runs = as_runs(nodes)
    owners = {key: key.without([NODE]) for key in runs}
    frame = curves_frame(runs, [selections[owner] for owner in owners.values()])
    labels = {str(key): str(owner) for key, owner in owners.items()}
    frame["run"] = [labels.get(label, label) for label in frame["run"]]  # named runs have their names there
    return frame


def _settings(keys: Sequence[Key]) -> dict[str, list[Any]]:
    """Return the values of each setting: first under the names that trained the runs, then all others that differ."""
    own = [*map(columns_of, keys)]
    typed = [dict(key.typed) for key in keys]
    others = {name: [one.get(name) for one in own] for name in dict.fromkeys(name for one in own for name in one)}
    found = {}
    for spelling in dict.fromkeys(name for one in typed for name in one):
        recorded = others.pop(setting_name(keys, spelling), None)
        values = [one[spelling] for one in typed if spelling in one]
        # Another command may have used the default or another spelling, and `dsgd tune` records numbers as text.
        if len(values) == len(keys) and values != [*map(value_text, recorded or ())]:
            found[spelling] = values
        elif recorded:
            found[spelling] = recorded
    return found | others
