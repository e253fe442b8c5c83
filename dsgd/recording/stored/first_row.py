"""Evaluate a stored run's step 0 again. That notices what no digest sees, such as a file that a custom loss reads."""

from __future__ import annotations

import math
from bdb import BdbQuit
from contextlib import suppress
from dataclasses import replace

from dsgd.backends.local import LocalBackend
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.introspection.calls import once_per_call
from dsgd.metrics import Values
from dsgd.provenance.fingerprint import digest_of
from dsgd.provenance.own_parts import OwnPart, own_parts
from dsgd.recording.display.console import say
from dsgd.recording.identity import ROUNDING
from dsgd.recording.stored import migrations
from dsgd.recording.stored.evidence import Evidence
from dsgd.result_columns import sample_of
from dsgd.settings.task_defaults import text_file_of
from dsgd.storage.run_folder import read_history
from dsgd.storage.run_state import RESULTS, state_of
from dsgd.training.observers import ObserverTraits
from dsgd.training.run import Run

EVALUATED = ("loss", "metrics", "task.partition", "pretraining")  # a model has a trial, and data have a hash
NEGLIGIBLE = 1e-7  # as is the distance of equal replicas


class _Evaluated(BaseException):
    """Ends a training at its first row. No handler for the errors of a user's code may take it."""


def has_other_first_row(evidence: Evidence, run: Run) -> bool:
    """Return True if a run with custom code, or of another release, begins with other numbers than its log."""
    parts = [part for part in own_parts(run) if part.place.startswith(EVALUATED) and part.read().functions]
    is_unknown = evidence.has_unknown_data(run.task) or (own_parts(run) and not evidence.identity.parts)
    if not (parts or is_unknown or _may_compute_otherwise(evidence, run)) or not evidence.has_results:
        return False
    # One run stands for all that a call has trained with the same objects, model and data.
    call = evidence.first_event("started").get("call", str(evidence.path))
    objects = [(part.place, part.read().sha256) for part in parts]
    verdicts, key = _verdicts(), digest_of([call, objects, evidence.config.get("model"), evidence.config.get("task")])
    if key not in verdicts:
        verdicts[key] = _differs(evidence, run, parts)
    return verdicts[key]


def _may_compute_otherwise(evidence: Evidence, run: Run) -> bool:
    """Return True for another release's run that is to continue, or whose metrics took other examples."""
    continues = evidence.checkpoint is not None or state_of(evidence.summary) not in RESULTS
    return (continues and migrations.is_of_earlier_release(evidence)) or migrations.took_first_examples(evidence, run)


@once_per_call
def _verdicts() -> dict[str, bool]:
    return {}


def _differs(evidence: Evidence, run: Run, parts: list[OwnPart]) -> bool:
    logged: Values = {}
    with suppress(OSError, ValueError):  # the run's state reports the damage
        logged = next((row for row in read_history(evidence.path) if row["step"] == 0), {})
    # Rounding can tip an accuracy. The columns of a custom metric may have any name.
    has_metric = any(part.place.startswith("metrics") for part in parts)
    columns = [name for name in logged if "loss" in name or (has_metric and "accurac" not in name)]
    if not columns:
        return False
    if migrations.had_other_evaluation(evidence, run) and not text_file_of(run.task):  # its row has no estimates
        run = replace(run, evaluation="full")
    row = _evaluate(run)
    # A longer run has larger samples.
    comparable = [name for name in columns if sample_of(logged, name) == sample_of(row, name)]
    differing = [name for name in comparable if not _is_close(logged[name], row.get(name))]
    if not differing:
        return False
    again = _evaluate(run)  # a metric may read a clock
    return any(row[name] == again.get(name) for name in differing)


def _is_close(logged: object, now: object) -> bool:
    if not (isinstance(logged, int | float) and isinstance(now, int | float)):
        return True
    return math.isclose(logged, now, rel_tol=ROUNDING, abs_tol=NEGLIGIBLE)


def _evaluate(run: Run) -> Values:
    """Return a run's first row; nothing if this process cannot compute it, as for a run that needs a cluster."""

    def end(row: Values) -> None:
        raise _Evaluated(row)

    try:
        with filtered_warnings("ignore"):  # the training has shown them
            LocalBackend().train(run, [ObserverTraits(measured=end)])
    except _Evaluated as evaluated:
        return dict(evaluated.args[0])
    except BdbQuit:
        raise
    except Exception as error:  # the user's code runs here
        say(f"warning: step 0 cannot be evaluated again, so a change in what your code reads goes unnoticed: {error}")
    return {}
