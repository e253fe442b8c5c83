"""Is D-SGD with momentum, or with AdamW, average-direction SAM with that optimizer?

Question   The theorem is about plain SGD. Does the mean of the replicas still follow average-direction SAM if every
           replica takes momentum or AdamW, and so does the SAM model?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913) prove it for SGD alone; their experiments use momentum. Nobody
           claims it of AdamW, but language models train with it.
Measured   The distance of the mean model from the path of average-direction SAM (AD-SAM) over its distance from that of
           centralized training (C-SGD), each with the same optimizer, gradients and noise: full batches with additive
           Gaussian noise, a ring of 8. 0 means that AD-SAM explains the difference, 1 that it explains nothing. For
           AdamW also the largest Hessian eigenvalue in the units of its steps.
Controls   Plain SGD, where the theorem holds. AdamW with an eps so large that it is SGD with momentum.
Expect     Yes with momentum. No with AdamW: the mean of normalised steps is not the normalised mean.
Takes      smoke 5 seconds; standard 3 minutes on 2 cores.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial

from dsgd.data import DataSource, Digits
from dsgd.gradients import Plain, WeightDiversity
from dsgd.metrics import Consensus, Preconditioned
from dsgd.models import Mlp
from dsgd.reports import log_log
from dsgd.statistics import Kind
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.histories import seeds_of
from dsgd.training import AdamW, Constant, Run, Sgd, Task
from dsgd.training.recipe.optimizers import Optimizer

question = "Is D-SGD with momentum, or with AdamW, average-direction SAM with that optimizer?"

LINEAR_EPS = 1e6  # beside which the second moment vanishes


@dataclass(frozen=True)
class Case:
    """An optimizer, and the learning rate with which it moves as far as SGD with rate 1."""

    optimizer: Optimizer
    lr: float = 1.0


SGD, MOMENTUM, NESTEROV, ADAMW, LINEAR = "SGD", "momentum", "Nesterov momentum", "AdamW", "AdamW, large eps"
CASES = {
    SGD: Case(Sgd()),
    MOMENTUM: Case(Sgd(0.9), 0.1),
    NESTEROV: Case(Sgd(0.9, nesterov=True), 0.1),
    ADAMW: Case(AdamW(weight_decay=0.0), 0.05),
    LINEAR: Case(AdamW(eps=LINEAR_EPS, weight_decay=0.0), LINEAR_EPS),
}
SHARE = "distance from AD-SAM's path over that from C-SGD's"


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `lrs` are those of SGD."""

    seeds: int = 10
    seed: int = 1000
    data: DataSource = field(default_factory=lambda: Digits(train_size=512))
    n: int = 8
    noise: float = 1.0
    horizon: float = 4.0  # learning rate times steps
    lrs: tuple[float, ...] = (0.2, 0.1, 0.05)


presets = {"smoke": Settings(1, 0, Digits(train_size=64), n=4, horizon=2.0, lrs=(0.2, 0.1)), "standard": Settings()}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every optimizer at every learning rate."""
    return grid(partial(_run, settings), optimizer=list(CASES), lr=settings.lrs, seed=seeds_of(settings))


def _run(settings: Settings, optimizer: str, lr: float, seed: int) -> Run:
    case = CASES[optimizer]
    return Run(
        task=Task(settings.data),
        model=Mlp((32,), "tanh"),
        topology="ring",
        n=settings.n,
        optimizer=case.optimizer,
        learning_rate=Constant(lr * case.lr),
        batch_size="full",
        gradient_noise=settings.noise,
        steps=round(settings.horizon / lr),
        seed=seed,
        dtype="float64",
        metrics=(Consensus(), Preconditioned(512)),
        twins=(WeightDiversity(samples=0), Plain()),
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, the table and the curves."""
    return Report(
        [*_claims(settings, found)], [_table(settings, found)], [_figure(found)], (), _answer(settings, found)
    )


def _share(found: Results, **settings: object) -> Measured:
    """What AD-SAM leaves unexplained."""
    near = found.final("average_direction_sam_distance", **settings)
    return near.over(found.final("centralized_distance", **settings))


def _flatness(found: Results, lr: float, model: str = "") -> Measured:
    """The curvature that counts for AdamW, of D-SGD or of AD-SAM over C-SGD's."""
    curvature = found.final(f"{model}preconditioned_lambda_max", optimizer=ADAMW, lr=lr)
    return curvature.over(found.final("centralized_preconditioned_lambda_max", optimizer=ADAMW, lr=lr))


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    kinds: dict[str, Kind] = {MOMENTUM: "claim", NESTEROV: "claim", ADAMW: "claim", SGD: "control", LINEAR: "control"}
    for name, kind in kinds.items():
        share = _share(found, optimizer=name, lr=settings.lrs[-1]).sample
        yield share.claim(name, kind, None, 0.1, f"{SHARE} is at most 0.1")
    criterion = "largest eigenvalue in AdamW's units over C-SGD's is"
    flatness = _flatness(found, settings.lrs[-1]).sample
    yield flatness.claim("AdamW: flatter in its units", "claim", None, 0.8, f"{criterion} at most 0.8")
    same = _flatness(found, settings.lrs[-1], "average_direction_sam_").sample
    yield same.claim("AdamW: AD-SAM is as flat as C-SGD", "claim", 0.95, 1.05, f"{criterion} 1 +- 0.05")


def _table(settings: Settings, found: Results) -> Table:
    rows = [(name, *(str(_share(found, optimizer=name, lr=lr)) for lr in settings.lrs)) for name in CASES]
    heads = ("optimizer", *(f"learning rate {lr:g}" for lr in settings.lrs))
    return Table("What average-direction SAM leaves unexplained", heads, rows, "Means over seeds with 95 % intervals.")


def _figure(found: Results) -> Figure:
    curves = [_share(found, optimizer=name).band(name, "lr") for name in CASES]
    return log_log("What average-direction SAM leaves unexplained", curves, "learning rate of SGD", SHARE)


def _answer(settings: Settings, found: Results) -> str:
    momentum, adamw = (_share(found, optimizer=name, lr=settings.lrs[-1]) for name in (MOMENTUM, ADAMW))
    return (
        "Gradients are those of full batches with added Gaussian noise, not of mini-batches. "
        f"At the smallest learning rate, average-direction SAM leaves {momentum} of D-SGD's distance from centralized "
        f"training unexplained with momentum, and {adamw} with AdamW. In the units of AdamW's steps, D-SGD's largest "
        f"Hessian eigenvalue is {_flatness(found, settings.lrs[-1])} of C-SGD's."
    )
