"""Continue and read the equivalence folders of earlier releases, dsgd 0.3 to 0.6."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any

from dsgd.errors import KnobError
from dsgd.storage.run_folder import RUNS, valid_name
from dsgd.study.analysis.keys import Key
from dsgd.study.equivalence import comparison
from dsgd.study.equivalence.findings import FAIR_TWIN, MOST, SOME, Arm, History, change_of, value_of
from dsgd.study.equivalence.plan import Plan
from dsgd.study.run_store import holds_runs
from dsgd.training.provenance import fingerprint
from dsgd.training.run import Run

# Programs select the rows of a report by these labels.
VERDICTS = {"generalisation": "D-SGD's generalisation", "flatness": "D-SGD's minimum"}
LABELS = VERDICTS | {"conclusion": "SAM explains D-SGD", FAIR_TWIN: "centralized"}


def default_folder(name: str, run: Run) -> Path:
    """Return the folder that an equivalence of this run has unless the user names one."""
    return RUNS / valid_name(f"equivalence-{name[:70]}-{fingerprint.key(run)[:8]}")


def candidate_plans(plans: Mapping[Key, Plan], folder: Path) -> list[Mapping[Key, Plan]]:
    """Return the plans whose runs a folder may hold, newest first.

    0.6 had no gradient variance, 0.5 no rivals, 0.4 no curves, and 0.3 no sweeps.
    """
    if not holds_runs(folder):
        return [plans]
    of_0_6 = {key: replace(plan, gradient_variance=False) for key, plan in plans.items()}
    of_0_5 = {key: replace(plan, final_models=False, lr_factors=()) for key, plan in of_0_6.items()}
    releases = [plans, of_0_6, of_0_5]
    with suppress(KnobError):  # these releases could not scale every schedule
        of_0_4 = {key: replace(plan, curves=False, scales_schedule=True) for key, plan in of_0_5.items()}
        for plan in of_0_4.values():
            _ = plan.runs
        releases.append(of_0_4)
        if Key() in plans:
            releases.append({Key(): replace(of_0_4[Key()], baseline=False, extended=False)})
    return releases


def upgrade_history(history: History) -> History:
    """Add the columns that dsgd 0.3 lacks, and the weights' scale, of which 0.5 tells only by batch normalization."""
    rows = [dict(row) for row in history]
    normalizes = any(row.get("explained_statistics") for row in rows)
    for row in rows:
        row.setdefault("edge_scale", "trained" if normalizes else "plain")
        row.setdefault("edge_training_predicted", row.get("edge_predicted"))
        row.setdefault("edge_training_lambda_max", None if normalizes else row.get("edge_lambda_max"))
        if not row.get("explained_unresolved"):
            row["explained_unresolved"] = "sampling" if row.get("explained_own_shards") else "rounding"
    return rows


def upgrade_divergence(summary: Mapping[str, Any]) -> dict[str, Any]:
    """Add `diverged_twin` to the summary of a diverged run. Earlier releases name the twin only in the message."""
    twin = re.search(r"the twin (\S+) is not finite", summary["error"])
    return {"diverged_twin": twin[1] if twin else "", **summary}


def judge_arm(arm: Arm) -> Arm:
    """Return the arm with its verdicts. One of dsgd 0.5 or earlier keeps its labels and its question about SAM."""
    if arm.test_examples:
        return comparison.compared(arm)
    return comparison.compared(replace(arm, labels=LABELS), _open_conclusion)


def _open_conclusion(arm: Arm) -> Iterator[comparison.Question]:
    if "share" in arm.missing or comparison.is_heterogeneous(arm):
        return
    most = 1 - SOME
    if arm.conclusion == "unclear":
        yield "SAM", comparison.known_values(arm, "share"), [(SOME, inf), (-inf, MOST)]
    elif arm.conclusion == "at least in the gradient" and change_of(value_of(arm, comparison.TWIN_RATIO)):
        yield "SAM", comparison.missed_changes(arm), [(-most, most), (most, inf), (-inf, -most)]


def release_notes(plan: Plan) -> Iterator[str]:
    """Yield the note on what the runs of an earlier release lack."""
    if plan.final_models:
        return
    runs = "0.5" if plan.curves else "0.4, which lack the curves"
    if not plan.extended:
        runs = "0.3, which lack the curves, the SAM baseline and several measurements"
    yield (
        f"This folder continues runs of dsgd {runs}. Its verdicts compare D-SGD with the fair twin (labelled "
        "centralized), at one learning rate and at the trained scale of the weights, and its intervals ignore the "
        "sampling error of the test set. For the full comparison and --lr-factors, use a new folder."
    )


def overview_in(summary: Mapping[str, Any]) -> str:
    """Return the overview of a stored summary. dsgd 0.3 has only the whole table."""
    widths = [max(map(len, column)) for column in zip(*summary["table"], strict=True)]
    table = "\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in summary["table"])
    return summary.get("overview", table)
