"""Refuse keys of `labels` that name nothing, since a figure or a table would silently keep its old text."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from dsgd.analysis.arms import unset, value_text
from dsgd.analysis.histories import History
from dsgd.analysis.keys import Key, selectors, setting_name, settings_of
from dsgd.analysis.outcomes import column_of, in_print
from dsgd.errors import KnobError
from dsgd.reports.paper import CUT_BAND, FAR
from dsgd.reports.plots import ESTIMATES
from dsgd.result_columns import BEST, FULL_EPSILON, SPECTRAL_GAP, TRAINING_SECONDS, UNITS
from dsgd.targets import COSTS, did_you_mean

OWN_TEXTS = ("runs", "mean", "difference", "p", CUT_BAND, FAR, ESTIMATES)
DERIVED = (*UNITS, *UNITS.values(), *COSTS, *COSTS.values(), SPECTRAL_GAP, FULL_EPSILON, TRAINING_SECONDS)


def check_labels(labels: Iterable[str], keys: Collection[Key], runs: Collection[History]) -> None:
    """Raise KnobError for a key that contains the name of no setting, value or column.

    One mapping serves several figures and tables, so a key need not be a text of any particular one.
    """
    pairs = [(name, value_text(value)) for key in keys for name, value in (*selectors(key), *settings_of(key).items())]
    settings = dict.fromkeys(name for name, _ in pairs)
    values = dict.fromkeys(value for _, value in pairs if value)
    columns = {*DERIVED, *(name for rows in runs for row in rows for name in row)}
    names = {*OWN_TEXTS, *settings, *values, *columns, *map(unset, settings), *map(in_print, (*settings, *columns))}
    any_name = re.compile(rf"(?<![\w.])(?:{'|'.join(map(re.escape, names))})(?!\.?\w)")

    for key in map(str, labels):
        is_column = column_of(runs, key.removeprefix(BEST)) in columns
        if not (any_name.search(key) or is_column or setting_name(keys, key) in settings):
            wanted = f"a column, a setting ({', '.join(settings)}) or a setting's value"
            raise KnobError("labels", f"got {key!r}{did_you_mean(key, sorted(names))}; expected {wanted}")
