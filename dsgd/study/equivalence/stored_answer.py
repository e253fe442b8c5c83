"""Protect the stored answer of an equivalence whose runs cannot give an answer again."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd.errors import ConfigError
from dsgd.storage.files import json_in
from dsgd.storage.run_index import Entry
from dsgd.study.run_store import EQUIVALENCE, is_rival, read_requests


def refuse_lacking_metrics(folder: Path, is_plain_sgd: bool = False) -> None:
    """Raise ConfigError if the runs that a folder has last requested lack metrics which an answer needs.

    `is_plain_sgd` says that some of these runs are plain SGD. Otherwise only a stored answer tells that.
    """
    requests, _ = read_requests(folder)
    if not requests:
        return
    runs = [_metrics(entry) for entry in requests[-1].entries if entry.config and not is_rival(entry)]
    if not runs:
        return
    arms = _stored_arms(folder)
    has_example_scores = all(metrics.get("accuracy", {}).get("each_example") for metrics in runs)
    # Only plain SGD needs the gradient variance. An arm that does not say whether it is plain SGD may be.
    needs_variance = is_plain_sgd or any(arm.get("is_plain_sgd", True) for arm in arms)
    has_variance = any("gradient_noise" in metrics for metrics in runs)
    if has_example_scores and (has_variance or not needs_variance):
        return
    remedy = "expected a new folder, to train them again (--out, or out= in Python)"
    if arms:
        remedy += ". This folder keeps its answer and report: dsgd show prints the answer"
    raise ConfigError(f"{folder}: got an equivalence whose runs lack metrics that its answer now needs; {remedy}")


def _metrics(entry: Entry) -> dict[str, Mapping[str, Any]]:
    """Return the parameters of a run's metrics, by the names of the metrics."""
    return {metric["name"]: metric for metric in entry.config.get("metrics", ()) if isinstance(metric, Mapping)}


def _stored_arms(folder: Path) -> list[Mapping[str, Any]]:
    """Return the arms of the folder's answer; none if it is unfinished or damaged."""
    with suppress(OSError, ValueError):
        return json_in(folder / EQUIVALENCE).get("arms", [])
    return []
