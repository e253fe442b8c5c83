"""What a reader must know of the numbers beyond the theorem's assumptions: limits of this measurement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from dsgd.algorithms import CombineThenAdapt
from dsgd.models.own import Own
from dsgd.study.equivalence.findings import DSGD, SOME, Arm, History, change_of
from dsgd.study.equivalence.plan import LANCZOS_STEPS, Plan
from dsgd.training.run import FULL
from dsgd.training.settings.run_fields import stopping_rule

UNSETTLED = 0.1  # a Lanczos residual above this share of the eigenvalue
FEW_SEEDS = 5


def notes_of(plan: Plan, arms: Sequence[Arm], histories: Sequence[History]) -> Iterator[str]:
    """Yield the notes that apply to these runs."""
    run, rows = plan.run, [row for history in histories for row in history]
    if stopping_rule(run):
        yield f"Early stopping is off: the comparison needs all {run.steps} steps of every run."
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
    compared = [row for row in rows if "explained_drift" in row]
    if unresolved := [row for row in compared if row["explained_share"] is None]:
        why = "0 up to rounding, as for a quadratic loss"
        if unresolved[0]["explained_own_shards"]:
            why = "too small for so few examples"
        yield f"The share leaves out {len(unresolved)} of {len(compared)} points, where the difference is {why}."
    if isinstance(run.model, Own) and run.model.module is not None and plan.seeds > 1:
        yield "All seeds begin with the weights of your module. To vary those too, pass its class or a function."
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
    """True if D-SGD's sharpness was below half of the edge at every point, and has not clearly changed."""
    pairs = zip(arm.course[f"sharpness_{DSGD}"].values(), arm.course["edge"].values(), strict=True)
    below = all(0 < (reached.estimate or 0.0) < (edge.estimate or 0.0) / 2 for reached, edge in pairs)
    return below and not change_of(arm.values[f"sharpness_ratio_{DSGD}"])
