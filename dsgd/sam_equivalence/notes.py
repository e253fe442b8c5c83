"""The notes of the findings: caveats that change how the answer reads, and details for the report."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from dsgd.algorithms import CombineThenAdapt
from dsgd.checks.constraints.baseline import is_sharded, why_no_baseline
from dsgd.gradients.spectral_sam import POINTS
from dsgd.models.own import Own
from dsgd.reports.far_seeds import far_seed
from dsgd.sam_equivalence.clauses import listed, numbered
from dsgd.sam_equivalence.comparison import (
    FAILURES,
    RATIO,
    by_accuracy,
    diverged_seeds,
    is_within,
    outcome_against,
    same_rate_outcome,
)
from dsgd.sam_equivalence.final_models import RESCALED, peers_of, reference_of, untrained_seeds
from dsgd.sam_equivalence.findings import DSGD, FAIR_TWIN, NOTHING, Arm, History, change_of, seed_values, value_of
from dsgd.sam_equivalence.plan import BASELINE, MOST_LANCZOS_STEPS, Plan
from dsgd.sam_equivalence.rivals import ORDERS, centralized_run
from dsgd.sam_equivalence.tables import has_separate_twin, model_in_words, other_rivals
from dsgd.settings.optimizer_state import RESET

UNSETTLED = 0.1  # a Lanczos residual above this share of the eigenvalue
UNRESOLVED = {"rounding": "rounding error", "sampling": "sampling error (raise --examples)"}


def caveats_of(plan: Plan, arms: Sequence[Arm], histories: Sequence[History]) -> Iterator[str]:
    """Yield the notes without which a reader would draw a wrong conclusion about one setting."""
    rows = [*chain.from_iterable(histories)]
    for reason in dict.fromkeys(row["edge_missing"] for row in rows if row.get("edge_missing")):
        yield f"Values of the sharpness are missing: {reason.rstrip('.')}."
    for reason in dict.fromkeys(row["edge_scale_reason"] for row in rows if row.get("edge_scale_reason")):
        yield f"Some weights keep their trained scale ({reason}), so a difference in sharpness may be one of scale."
    ends = [history[-1] for history in histories if history[-1]["edge_lambda_max"] is not None]
    if any(row["edge_residual"] > UNSETTLED * abs(row["edge_lambda_max"]) for row in ends):
        yield f"The sharpness has not converged in {MOST_LANCZOS_STEPS} Lanczos steps in some runs, and may be too low."

    for arm in arms:
        yield from _caveats_of_arm(arm, _at([arm], arms))
    if below := [arm for arm in arms if _is_below_edge(arm)]:
        yield (
            f"{arms[0].name} stays far below its stability threshold{_at(below, arms)}, and there hardly changes the "
            "sharpness. Try a larger learning rate."
        )
    if is_sharded(plan.run) and any(BASELINE in arm.twins for arm in arms):
        yield "The SAM baseline assumes IID data. On non-IID shards, its sharpness ratio is unreliable."
    if has_separate_twin(arms[0]) and plan.run.optimizer_state == RESET:
        yield "Centralized training does not reset its optimizer in each round, so the differences include that effect."


def _caveats_of_arm(arm: Arm, at: str) -> Iterator[str]:
    if BASELINE in arm.diverged_twins:
        yield "The SAM baseline diverged. --no-baseline (in Python, baseline=False) trains without it."
    if not arm.seeds:
        yield from (f"All seeds diverged{at}, first {sentence}." for sentence in arm.diverged[:1])
        return
    by_loss = outcome_against(arm, reference_of(arm), "loss")
    if by_loss in ("better", "worse") and same_rate_outcome(arm) not in (by_loss, *FAILURES):
        yield f"Unlike its test accuracy, {arm.name}'s test loss{at} is clearly {by_loss} than {arm.compared_with}'s."


def _is_below_edge(arm: Arm) -> bool:
    """True if D-SGD's sharpness was below half of the edge at every point, and has changed by less than a tenth."""
    if arm.conclusion in ("diverged", NOTHING):
        return False
    pairs = zip(arm.course["training_sharpness"].values(), arm.course["threshold"].values(), strict=True)
    below = all(0 < (reached.estimate or 0.0) < (edge.estimate or 0.0) / 2 for reached, edge in pairs)
    ratio = value_of(arm, RATIO)
    return below and not change_of(ratio) and is_within(ratio, 0.9, 1.1)


def _at(some: Sequence[Arm], arms: Sequence[Arm]) -> str:
    """Name the total batch sizes of some arms of one setting, after a space, unless it has only one."""
    if len(arms) == 1:
        return ""
    return f" at {numbered('total batch size', [arm.batch for arm in some])}"


def baseline_note(plan: Plan, arms: Sequence[Arm]) -> str:
    """Say why the SAM baseline has D-SGD's numbers on a small graph; nothing on a larger one."""
    if plan.run.n > POINTS or not any(arm.seeds and BASELINE in arm.twins for arm in arms):
        return ""
    return f"With up to {POINTS} nodes the SAM baseline tracks all eigenvalues of W, so it nearly equals D-SGD."


def details_of(plan: Plan, arms: Sequence[Arm], histories: Sequence[History]) -> Iterator[str]:
    """Yield the report's further notes on one setting."""
    rows = [*chain.from_iterable(histories)]
    for arm in arms:
        yield from _details_of_arm(plan, arm, _at([arm], arms))
    yield from _of_reference(plan, arms[0])
    yield from _of_settings(plan)
    if any(row.get("explained_statistics") and row.get("explained_own_shards") for row in rows):
        yield "Centralized training keeps batch statistics per node, like DDP, which can hurt on non-IID shards."
    if any(arm.scale in RESCALED for arm in arms):
        yield (
            "Scaling the weights before a normalization changes the sharpness, but no prediction. So the final "
            "sharpness is measured with these weights at a fixed scale, and any running statistics recomputed."
        )
    if reasons := [row["gradient_variance_missing"] for row in rows if "gradient_variance_missing" in row]:
        yield f"Centralized SGD's regulariser is missing: the model has no gradient of a single example ({reasons[0]})."


def _details_of_arm(plan: Plan, arm: Arm, at: str) -> Iterator[str]:
    if arm.diverged and arm.seeds:
        yield f"{len(arm.diverged)} of {plan.seeds} seeds diverged{at} and are left out, first {arm.diverged[0]}."
    if plan.wants_baseline and BASELINE not in arm.twins:
        yield f"The SAM baseline does not apply to this run{at} ({why_no_baseline(plan.runs[arm.batch][0])})."
    if reason := UNRESOLVED.get(arm.missing.get("share", "")):
        yield f"The fraction explained is missing{at}, since the gradient difference is lost in {reason}."
    if not arm.seeds:
        return
    untrained = untrained_seeds(arm)
    for model, failed in arm.failed.items():
        if model in peers_of(arm) or (model == FAIR_TWIN and not has_separate_twin(arm)):  # the answer names them
            continue
        who = model_in_words(arm, model)
        diverged = {*diverged_seeds(arm, model)}
        for event, seeds in (("diverged", diverged), ("failed to train", {*failed} - diverged - untrained)):
            if seeds:
                yield f"{who[0].upper()}{who[1:]} {event}{at} in {numbered('seed', sorted(seeds))}."
    yield from _of_far_seeds(arm, at)


def _of_far_seeds(arm: Arm, at: str) -> Iterator[str]:
    """Point out a seed whose final accuracy, or else loss, is far from the others. It may decide a mean alone."""
    name, form = ("accuracy", ".1%") if by_accuracy(arm) else ("loss", ".3g")
    models = {arm.name: DSGD, arm.compared_with: reference_of(arm), "the SAM twin": arm.twins[1], **other_rivals([arm])}
    by_seed: dict[object, list[str]] = {}
    for label, model in models.items():
        far = far_seed(f"test_{name}_mean_model", [*arm.by_seed], seed_values(arm, f"test_{name}_{model}"))
        if far is None or far.seed in arm.failed.get(model, ()):  # a failure has its own sentence
            continue
        own, least, most = (format(value, form).replace("%", " %") for value in (far.value, far.least, far.most))
        by_seed.setdefault(far.seed, []).append(f"{own} for {label} (others {least} to {most})")
    for seed, values in by_seed.items():
        yield f"Seed {seed} is far from the others{at}: its test {name} is {listed(values)}."


def _of_reference(plan: Plan, arm: Arm) -> Iterator[str]:
    """Say what D-SGD is compared with, where that is not simply centralized SGD."""
    twin = "The fair twin, the theorem's control, has an optimizer per node and exact averaging."
    if has_separate_twin(arm):
        yield f"{twin} Centralized training gives the mean gradient to one optimizer."
    elif not arm.twin_is_centralized:
        yield f"{twin} For this run it may differ from centralized training, which was not run."
    if has_separate_twin(arm) and type(plan.run.scheme) not in ORDERS:
        if centralized_run(plan.first).optimizer == plan.run.optimizer:
            yield f"Centralized training has the run's optimizer alone, without any outer step or state of {arm.name}."
        else:
            yield f"Centralized SGD has the momentum of {arm.name}, as heavy-ball momentum."


def _of_settings(plan: Plan) -> Iterator[str]:
    """Say where the runs depart from the user's settings, or the measurement from the runs."""
    run = plan.run
    if run.early_stopping:
        yield f"Early stopping is off: the comparison needs all {run.steps} steps of every run."
    if isinstance(run.model, Own) and run.model.module is not None and plan.seeds > 1:
        yield "All seeds begin with the weights of your module. To vary those too, pass its class or a function."
    if isinstance(run.scheme, CombineThenAdapt) and plan.intervals:
        yield (
            "The fraction explained is measured before the replicas mix, but combine_then_adapt takes its gradients "
            "afterwards. Use adapt_then_combine, which has the same averaged model, to measure at those points."
        )
    for budget in ("epochs", "local_epochs", "tokens") if len(plan.batches) > 1 else ():
        if amount := run._budgets[budget]:
            yield f"{budget}={amount} holds at batch_size={run.batch_size}. For equal epochs, sweep batch_size instead."
