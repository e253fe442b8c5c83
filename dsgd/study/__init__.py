"""Studies: train many runs, test a paper's claims over seeds, and write a report."""

from typing import TYPE_CHECKING

import dsgd.study.equivalence  # noqa: F401  # an attribute, as the manual writes it
from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.analysis import histories as histories
    from dsgd.study.answers import Verdicts as Verdicts
    from dsgd.study.claims import at_least as at_least
    from dsgd.study.claims import at_most as at_most
    from dsgd.study.claims import between as between
    from dsgd.study.claims import less_than as less_than
    from dsgd.study.claims import more_than as more_than
    from dsgd.study.discovery import SettingsTraits as SettingsTraits
    from dsgd.study.discovery import StudyTraits as StudyTraits
    from dsgd.study.runner import MARK as MARK
    from dsgd.study.runner import Claim as Claim
    from dsgd.study.runner import Figure as Figure
    from dsgd.study.runner import Judged as Judged
    from dsgd.study.runner import Report as Report
    from dsgd.study.runner import Study as Study
    from dsgd.study.runner import StudyError as StudyError
    from dsgd.study.runner import Table as Table
    from dsgd.study.runner import conduct as conduct
    from dsgd.study.runner import find_study as find_study
    from dsgd.study.runner import judge as judge
    from dsgd.study.runner import list_studies as list_studies
    from dsgd.study.runner import settings_of as settings_of
    from dsgd.study.runner import study_costs as study_costs
    from dsgd.study.runner import study_folder as study_folder
    from dsgd.study.splits import own_split as own_split
    from dsgd.sweeps.benchmark.verdict import Benchmark as Benchmark
    from dsgd.sweeps.results.loading import load_runs as load_runs
    from dsgd.sweeps.results.results import Key as Key
    from dsgd.sweeps.results.results import Measured as Measured
    from dsgd.sweeps.results.results import Results as Results
    from dsgd.sweeps.results.results import grid as grid
    from dsgd.sweeps.results.results import parts as parts
    from dsgd.sweeps.sweep import sweep as sweep
    from dsgd.sweeps.tune import Tuned as Tuned
    from dsgd.sweeps.tuning import Choice as Choice
    from dsgd.sweeps.tuning import choose_rate as choose_rate
    from dsgd.sweeps.tuning import scores_of as scores_of


__getattr__ = lazy(__name__)
