"""Continue an equivalence of an earlier release with its runs, or protect its answer where they cannot give one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from dsgd.analysis.keys import Key
from dsgd.errors import ConfigError
from dsgd.sam_equivalence.plan import Plan
from dsgd.storage.files import json_in
from dsgd.storage.run_index import Entry
from dsgd.sweeps.results.run_store import EQUIVALENCE, is_rival, read_requests

Metrics = dict[str, Mapping[str, Any]]


def refuse_lacking_metrics(folder: Path, is_plain_sgd: bool = False) -> None:
    """Raise ConfigError if the runs that a folder has last requested lack metrics which an answer needs.

    `is_plain_sgd` says that some of these runs are plain SGD. Otherwise only a stored answer tells that.
    """
    runs = _last_metrics(folder)
    if not runs or not _measured_ends(runs):
        return
    has_example_scores = all(metrics.get("accuracy", {}).get("each_example") for metrics in runs)
    # Only plain SGD needs the gradient variance. An arm that does not say whether it is plain SGD may be.
    needs_variance = is_plain_sgd or any(arm.get("is_plain_sgd", True) for arm in _stored_arms(folder))
    has_variance = any("gradient_noise" in metrics for metrics in runs)
    if not has_example_scores or (needs_variance and not has_variance):
        _refuse(folder, "lack metrics that its answer now needs")


def plans_in(folder: Path, plans: Mapping[Key, Plan]) -> Mapping[Key, Plan]:
    """Return the plans that use the runs of dsgd 0.7, if the folder has such. Raise ConfigError if they cannot."""
    if not _measured_ends(_last_metrics(folder)):
        return plans
    for plan in plans.values():
        if not plan.intervals:
            _refuse(folder, "have compared the gradients, which points=0 omits")
        if plan.rate != "fixed" and plan.base_total not in (None, plan.own_total):
            _refuse(folder, "have different learning rates at one total batch size")
        if plan.decays and (len(plans) > 1 or len(plan.batches) > 1):
            _refuse(folder, "have measured the regularisers at steps which their decaying learning rate biases")
    return {key: replace(plan, measures_ends=True) for key, plan in plans.items()}


def _refuse(folder: Path, fault: str) -> NoReturn:
    remedy = "expected a new folder, to train them again (--out, or out= in Python)"
    if _stored_arms(folder):
        remedy += ". This folder keeps its answer and report: dsgd show prints the answer"
    raise ConfigError(f"{folder}: got an equivalence whose runs {fault}; {remedy}")


def _last_metrics(folder: Path) -> list[Metrics]:
    """Return the metrics of the D-SGD runs that a folder has last requested."""
    requests, _ = read_requests(folder)
    entries = requests[-1].entries if requests else ()
    return [_metrics(entry) for entry in entries if entry.config and not is_rival(entry)]


def _measured_ends(runs: Sequence[Metrics]) -> bool:
    """True for the runs of dsgd 0.7 and earlier, which compare the gradients at regular intervals."""
    return any("explained" in metrics and not metrics["explained"].get("only_at") for metrics in runs)


def _metrics(entry: Entry) -> Metrics:
    """Return the parameters of a run's metrics, by the names of the metrics."""
    return {metric["name"]: metric for metric in entry.config.get("metrics", ()) if isinstance(metric, Mapping)}


def _stored_arms(folder: Path) -> list[Mapping[str, Any]]:
    """Return the arms of the folder's answer; none if it is unfinished or damaged."""
    with suppress(OSError, ValueError):
        return json_in(folder / EQUIVALENCE).get("arms", [])
    return []
