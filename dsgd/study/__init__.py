"""Studies: train many runs, test a paper's claims over seeds, and write a report."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy
from dsgd.study.analysis.results import Key, Measured, Results, grid, parts
from dsgd.study.runner import (
    MARK,
    Claim,
    Figure,
    Judged,
    Report,
    Study,
    StudyError,
    Table,
    conduct,
    find_study,
    judge,
    list_studies,
    settings_of,
    study_costs,
    study_folder,
)

if TYPE_CHECKING:
    from dsgd.study.analysis.loading import load_runs as load_runs
    from dsgd.study.sweeps.sweep import sweep as sweep

__all__ = [
    "MARK",
    "Claim",
    "Figure",
    "Judged",
    "Key",
    "Measured",
    "Report",
    "Results",
    "Study",
    "StudyError",
    "Table",
    "conduct",
    "find_study",
    "grid",
    "judge",
    "list_studies",
    "load_runs",
    "parts",
    "settings_of",
    "study_costs",
    "study_folder",
    "sweep",
]

__getattr__ = lazy(__name__, {"sweeps.sweep": "sweep", "analysis.loading": "load_runs"})
