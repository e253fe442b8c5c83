"""Warn if a run's windows of tokens leak into its validation set, or repeat while its file has more."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data.builtin.text import windows_of
from dsgd.data.derived.held_out import HeldOut, ValidationSplit
from dsgd.data.representatives import seeded_sample, source_of
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.training.settings.task_defaults import text_file_of
from dsgd.training.validation.trial_passes import input_tokens

if TYPE_CHECKING:
    from dsgd.data import DataSet, Sampler
    from dsgd.training.run import Run

COMPARED_PAIRS = 32
LEAST_OVERLAP = 4  # tokens; fewer often agree by chance


def warn_of_windows(run: Run, batches: Sampler) -> None:
    """Warn of repeated training windows, and of their overlap with the validation set."""
    _warn_of_repeats(run, batches)
    source = run.task.data
    while source is not None and not isinstance(source, ValidationSplit):
        source = source_of(source)
    if source is not None:
        _warn_of_overlap(source)


def _warn_of_repeats(run: Run, batches: Sampler) -> None:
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


def _warn_of_overlap(split: ValidationSplit) -> None:
    source = source_of(split)
    whole = source.load()
    if not _neighbours_overlap(whole):
        return
    # A random split changes the hash.
    holds_out_last = isinstance(split, HeldOut) and split.load().sha256 == whole.sha256
    if holds_out_last:
        return
    warnings.warn(
        "task: got windows of tokens that overlap, so the held-out ones repeat the training text, and their scores "
        "favour overfitting; use windows that do not overlap, as task.file makes them, or a validation set of other "
        "text, as in task=(train, validation, test)",
        stacklevel=2,
    )


def _neighbours_overlap(data: DataSet) -> bool:
    """Return True if most training rows of tokens end as the next row begins."""
    has_tokens = data.tokens or any(argument.name == IDS for argument in data.arguments)
    if not has_tokens:
        return False
    rows = seeded_sample(len(data.train) - 1, COMPARED_PAIRS)
    pairs = zip(input_tokens(data, rows), input_tokens(data, rows + 1), strict=True)
    return sum(_overlap(row, following) for row, following in pairs) > len(rows) / 2


def _overlap(row: np.ndarray, following: np.ndarray) -> bool:
    for length in range(len(row) - 1, LEAST_OVERLAP - 1, -1):
        if np.array_equal(row[-length:], following[:length]):
            return len(np.unique(row[-length:])) > 1  # padding is no text
    return False
