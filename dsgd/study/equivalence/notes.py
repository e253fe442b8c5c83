"""What a reader must know of the numbers beyond the theorem's assumptions: limits of this measurement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dsgd.algorithms import CombineThenAdapt
from dsgd.study.equivalence.findings import DSGD, SOME, Arm, History, excludes
from dsgd.study.equivalence.plan import LANCZOS_STEPS, Plan
from dsgd.training.run import FULL

UNSETTLED = 0.1  # a Lanczos residual above this share of the eigenvalue
FEW_SEEDS = 5


def notes_of(plan: Plan, arms: Sequence[Arm], histories: Sequence[History]) -> Iterator[str]:
    """Yield the notes that apply to these runs."""
    run, rows = plan.run, [row for history in histories for row in history]
    for arm in arms:
        if arm.diverged:
            yield (
                f"At batch {arm.batch}, {len(arm.diverged)} of {plan.seeds} seeds diverged and are left out, "
                f"first {arm.diverged[0]}."
            )
    measured = [arm for arm in arms if arm.verdict not in ("diverged", "no spread")]
    if not measured:
        return
    if plan.seeds < FEW_SEEDS and any(arm.verdict != "yes" for arm in measured):
        yield "Few seeds give wide intervals, and the answer rests on their limits. More seeds reuse these runs."
    if run.batch_size != FULL and any((arm.values["path_share"].estimate or 0.0) < SOME for arm in measured):
        yield (
            "On mini-batches one path of D-SGD also strays at random, which no twin can follow. "
            "So the distances say less than the sharpness."
        )
    if any(map(_is_below_edge, measured)):
        yield "Far below its edge of stability, D-SGD hardly changes the sharpness. A larger rate nears the edge."
    if statistics := next((row["explained_statistics"] for row in rows if row.get("explained_statistics")), ""):
        yield (
            f"The compared gradients use {statistics}. The sharpness is that of the model in evaluation mode, "
            "which may lie above the edge of stability of its training."
        )
    if unresolved := sum("explained_drift" in row and row["explained_share"] is None for row in rows):
        yield (
            f"At {unresolved} of {sum('explained_drift' in row for row in rows)} points the probe cannot resolve the "
            "difference of the gradients, and the share leaves them out. More examples may resolve it."
        )
    if run.augment:
        yield "Gradients and sharpness are measured on examples without augmentation."
    if isinstance(run.scheme, CombineThenAdapt):
        yield (
            "The share is that of the replicas before they mix, but combine_then_adapt takes its gradients afterwards. "
            "adapt_then_combine has the same mean model, and shows those points."
        )
    ends = [history[-1] for history in histories]
    if any(row["edge_residual"] > UNSETTLED * abs(row["edge_lambda_max"]) for row in ends):
        yield f"The sharpness has not settled in {LANCZOS_STEPS} Lanczos steps in some runs, and may be too low."
    if len(arms) > 1:
        yield f"Every batch takes the same {run.steps} steps, so a larger one sees more examples."


def _is_below_edge(arm: Arm) -> bool:
    reached, edge = arm.values["lr_sharpness"].estimate, arm.values["lr_edge"].estimate
    if reached is None or edge is None:
        return False
    return reached < edge / 2 and not excludes(arm.values[f"sharpness_ratio_{DSGD}"], 1.0)
