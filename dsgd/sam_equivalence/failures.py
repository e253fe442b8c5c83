"""The one rule by which a model has failed to train, whether it is D-SGD's, a twin or a centralized model."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping

import numpy as np

from dsgd.data_arrays.examples import Examples
from dsgd.diagnosis import UNCHANGED

CLEAR_CHANGE = 0.1  # of the initial loss; a model that has lost this much has trained
LEAST_PROGRESS = 0.25  # of the best model's progress
DOMINANT = 0.6  # beside a class with a larger share, a trained model may be less accurate than a constant one


def chance_limit(examples: Examples) -> float | None:
    """Return the accuracy of always predicting the commonest class, plus two standard errors.

    It is None unless each example has one class, and no class dominates.
    """
    labels = examples.inspected_labels
    if labels.ndim != 1 or not np.issubdtype(labels.dtype, np.integer) or not len(labels):
        return None
    _, counts = np.unique(labels, return_counts=True)
    share = int(counts.max()) / len(labels)
    if share > DOMINANT:
        return None
    return share + 2 * math.sqrt(share * (1 - share) / len(labels))


def failed_models(
    initial: float, losses: Mapping[str, float | None], peers: Collection[str], at_chance: Collection[str] = ()
) -> list[str]:
    """Return the models that failed to train in one seed.

    Args:
        initial: The loss at which all models have started.
        losses: Each model's final loss; None if it diverged.
        peers: The models at D-SGD's learning rate, the best of which shows what progress was possible.
        at_chance: The models that are no more accurate than chance. They have failed, whatever their loss.
    """
    progress = {}
    for model, loss in losses.items():
        progress[model] = -math.inf if loss is None else (initial - loss) / abs(initial)
    best = max(progress[model] for model in peers)
    if best < UNCHANGED:
        least = UNCHANGED
    elif best < CLEAR_CHANGE:  # so short a run shows only a loss that has clearly risen
        least = -CLEAR_CHANGE
    else:
        least = min(CLEAR_CHANGE, LEAST_PROGRESS * best)
    return [model for model, own in progress.items() if own < least or model in at_chance]
