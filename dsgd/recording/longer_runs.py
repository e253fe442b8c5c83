"""Decide if a longer run may continue from the checkpoint of a shorter one, alone or in a sweep."""

from __future__ import annotations

from dsgd.checks.constraints.baseline import uses_baseline
from dsgd.declarations import declared
from dsgd.gradients.gradient import GradientTraits
from dsgd.optim.learning_rates import without_warmup
from dsgd.provenance.own_parts import custom_code
from dsgd.settings.length import interval_ends
from dsgd.settings.twins import gradient_of
from dsgd.stepping import modifiers
from dsgd.training.run import Run

GIVEN_RATES = ("algorithm", "gossip", "gradient", "twins")  # the settings whose components get a `When`
OTHER_EVALUATIONS = "without measure_every, the steps of the evaluations depend on the length of a short run"


def why_steps_differ(run: Run, shorter: Run, step: int) -> str:
    """Return why the shorter run's steps up to its checkpoint at `step` are not those of `run`; empty if they are."""
    # A row that was written before a checkpoint has the learning rate of the next step.
    past = range(min(shorter.steps, step + 1))
    schedule = f"the learning rate schedule {type(without_warmup(run.learning_rate)).__name__} depends on the length"
    if any(run.when(t).lr != shorter.when(t).lr for t in past):
        return f"{schedule} of the run"
    start, shorter_start = run.when(0), shorter.when(0)
    if start.lr_max != shorter_start.lr_max or (start.lr_last != shorter_start.lr_last and _may_read_last_rate(run)):
        return f"{schedule} by its largest or last rate, which components may read"
    evaluations_decide = run.keep_best or run.early_stopping
    if evaluations_decide and not evaluated_alike(run, shorter, past):
        return f"{OTHER_EVALUATIONS}, and keep_best and early_stopping follow them"
    if uses_baseline(run):
        return "the bands of spectral_sam depend on the length of the run"
    return modifiers.fixes_length(run)


def evaluated_alike(run: Run, other: Run, steps: range) -> bool:
    """Return True if the intervals between the evaluations of two runs end at the same of these steps."""
    return all(interval_ends(run, None, step) == interval_ends(other, None, step) for step in steps)


def _may_read_last_rate(run: Run) -> bool:
    methods = (run.gradient, *(gradient_of(twin) for twin in run.twins))
    if any(declared(GradientTraits, method).follows_lr for method in methods):
        return True
    return any(part.place.startswith(GIVEN_RATES) for part in custom_code(run))
