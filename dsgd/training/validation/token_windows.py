"""Warn if a run's windows of tokens repeat while its file has more."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

from dsgd.data.builtin.text import windows_of
from dsgd.training.settings.task_defaults import text_file_of

if TYPE_CHECKING:
    from dsgd.data import Sampler
    from dsgd.training.run import Run


def warn_of_windows(run: Run, batches: Sampler) -> None:
    """Warn of repeated training windows."""
    if (text := text_file_of(run.task)) is None:
        return
    available = windows_of(text).available
    trained = run.steps * batches.examples_per_step
    if text.train_size < min(trained, available):
        warnings.warn(
            f"task.train_size: the run trains on {trained:,} windows, and so repeats the {text.train_size:,} that were "
            f"taken, although the file has {available:,}; set task.train_size={min(trained, available)}",
            stacklevel=2,
        )
