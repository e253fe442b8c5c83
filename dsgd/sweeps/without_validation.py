"""A tuning with `validation=0` leaves the test set in its runs, so no score may read it."""

from __future__ import annotations

from dsgd.errors import KnobError
from dsgd.metrics import ClassAccuracy, Drift, Perplexity, Uncertainty
from dsgd.result_columns import is_test_column
from dsgd.sweeps.criteria import Compared
from dsgd.sweeps.results.results import Results

# They read nothing but test examples, and their columns do not say so. Such a tuning leaves them out.
TEST_METRICS = (ClassAccuracy, Drift, Perplexity, Uncertainty)
WANTED = "a score that does not use the test set, such as minimize train_loss, or examples to hold out"


def check_score(maximize: Compared | None, minimize: Compared | None) -> None:
    """Raise KnobError before any training if the score is one of the test set by its name, as the default is."""
    asked = maximize or minimize
    if not asked:
        raise KnobError("validation", f"got 0 with the default score, which would be the test set's; expected {WANTED}")
    if isinstance(asked, str) and is_test_column(asked):
        raise KnobError("validation", f"got 0 with the score {asked!r}, which is the test set's; expected {WANTED}")


class _Row(dict[str, float]):
    """An evaluation without its test columns, which tells a score function why they are missing."""

    def __missing__(self, column: str) -> float:
        check_score(column, None)
        raise KeyError(column)


def without_test_columns(results: Results) -> Results:
    """Return the runs without the columns of the test set."""
    histories = {}
    for key, rows in results.items():
        histories[key] = [_Row({name: row[name] for name in row if not is_test_column(name)}) for row in rows]
    return Results(histories)
