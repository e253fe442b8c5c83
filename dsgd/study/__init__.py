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
    from dsgd.study.analysis import histories as histories  # `lazy` finds it among the moved modules
    from dsgd.study.analysis.loading import load_runs as load_runs
    from dsgd.study.answers import Verdicts as Verdicts
    from dsgd.study.claims import at_least as at_least
    from dsgd.study.claims import at_most as at_most
    from dsgd.study.claims import between as between
    from dsgd.study.discovery import SettingsTraits as SettingsTraits
    from dsgd.study.discovery import StudyTraits as StudyTraits
    from dsgd.study.splits import own_split as own_split
    from dsgd.study.sweeps.sweep import sweep as sweep
    from dsgd.study.sweeps.tune import Tuned as Tuned
    from dsgd.study.sweeps.tuning import Choice as Choice
    from dsgd.study.sweeps.tuning import choose_rate as choose_rate
    from dsgd.study.sweeps.tuning import scores_of as scores_of

__all__ = [
    "MARK",
    "Choice",
    "Claim",
    "Figure",
    "Judged",
    "Key",
    "Measured",
    "Report",
    "Results",
    "SettingsTraits",
    "Study",
    "StudyError",
    "StudyTraits",
    "Table",
    "Tuned",
    "Verdicts",
    "at_least",
    "at_most",
    "between",
    "choose_rate",
    "conduct",
    "find_study",
    "grid",
    "histories",
    "judge",
    "list_studies",
    "load_runs",
    "own_split",
    "parts",
    "scores_of",
    "settings_of",
    "study_costs",
    "study_folder",
    "sweep",
]

__getattr__ = lazy(
    __name__,
    {
        "analysis.loading": "load_runs",
        "answers": "Verdicts",
        "claims": "at_least at_most between",
        "discovery": "SettingsTraits StudyTraits",
        "splits": "own_split",
        "sweeps.sweep": "sweep",
        "sweeps.tune": "Tuned",
        "sweeps.tuning": "Choice choose_rate scores_of",
    },
)
