"""Is D-SGD with momentum, or with AdamW, average-direction SAM with that optimizer?

Question   The theorem is about plain SGD. Does the mean of the replicas still follow average-direction SAM if every
           replica takes momentum or AdamW, and so does the SAM model?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913) prove it for SGD alone; their experiments use momentum. Nobody
           claims it of AdamW, but language models train with it.
Measured   The distance of the mean model from the path of average-direction SAM (AD-SAM) over its distance from that of
           centralized training (C-SGD), each with the same optimizer, gradients and noise: full batches with additive
           Gaussian noise, a ring of 8. 0 means that AD-SAM explains the difference, 1 that it explains nothing.
Controls   Plain SGD, where the theorem holds. AdamW with an eps so large that it is SGD with momentum.
Expect     Yes with momentum. No with AdamW, whatever Ξ is: each replica divides by its own second moments.
Takes      smoke 5 seconds; standard 2 minutes on 2 cores.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial

from dsgd.analysis.histories import judged, seeds_of
from dsgd.data import DataSource, Digits
from dsgd.errors import bad_value
from dsgd.gradients import Plain, WeightDiversity
from dsgd.metrics import Consensus
from dsgd.models import Mlp, Model
from dsgd.optim.optimizers import Optimizer
from dsgd.reports import log_log
from dsgd.statistics import Judged, Kind, shown
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.training import AdamW, Constant, Run, Sgd, Task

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
OWN_MOMENTS = (
    "Under AdamW each replica divides by its own second moments, while C-SGD and AD-SAM have one set each. That "
    "separates them even where Ξ is 0. So AdamW's share does not test the theorem, nor measure an effect of the graph."
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `lrs` are those of SGD. With `fair_twins` the twins have an AdamW for each replica too."""

    seeds: int = 10
    seed: int = 1000
    data: DataSource = field(default_factory=lambda: Digits(train_size=512))
    n: int = 8
    noise: float = 1.0
    horizon: float = 4.0  # learning rate times steps
    lrs: tuple[float, ...] = (0.2, 0.1, 0.05)
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    fair_twins: bool = False

    def __post_init__(self) -> None:
        if not self.lrs:
            raise bad_value("lrs", [], "at least one learning rate; the claims are about the last")


presets = {"smoke": Settings(1, 0, Digits(train_size=64), n=4, horizon=2.0, lrs=(0.2, 0.1)), "standard": Settings()}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every optimizer at every learning rate."""
    return grid(partial(_run, settings), optimizer=list(CASES), lr=settings.lrs, seed=seeds_of(settings))


def _run(settings: Settings, optimizer: str, lr: float, seed: int) -> Run:
    case = CASES[optimizer]
    return Run(
        task=Task(settings.data),
        model=settings.model,
        topology="ring",
        n=settings.n,
        optimizer=case.optimizer,
        learning_rate=Constant(lr * case.lr),
        batch_size="full",
        gradient_noise=settings.noise,
        steps=round(settings.horizon / lr),
        seed=seed,
        dtype="float64",
        metrics=(Consensus(),),
        twins=(WeightDiversity(samples=0), Plain()),
        fair_twins=settings.fair_twins,
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, the table and the curves."""
    claims = [*_claims(settings, found)]
    return Report(claims, [_table(settings, found)], [_figure(found)], (), _answer(settings, judged(claims)))


def _share(found: Results, **settings: object) -> Measured:
    """What AD-SAM leaves unexplained."""
    near = found.final("average_direction_sam_distance", **settings)
    return near.over(found.final("centralized_distance", **settings))


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    kinds: dict[str, Kind] = {MOMENTUM: "claim", NESTEROV: "claim", ADAMW: "claim", SGD: "control", LINEAR: "control"}
    for name, kind in kinds.items():
        share = _share(found, optimizer=name, lr=settings.lrs[-1]).sample
        yield share.claim(name, kind, None, 0.1, f"{SHARE} is at most 0.1")


def _table(settings: Settings, found: Results) -> Table:
    rows = [(name, *(_share(found, optimizer=name, lr=lr).cell() for lr in settings.lrs)) for name in CASES]
    heads = ("optimizer", *(f"learning rate {lr:g}" for lr in settings.lrs))
    return Table("The share that is left unexplained", heads, rows, "Means over seeds with 95 % confidence intervals.")


def _figure(found: Results) -> Figure:
    curves = [_share(found, optimizer=name).band(name, "lr") for name in CASES]
    caption = "The distance from its path over that from C-SGD's; 1: it explains nothing. Median and range over seeds."
    title = "What average-direction SAM leaves unexplained"
    return log_log(title, curves, "learning rate of SGD", "fraction unexplained", caption)


def _answer(settings: Settings, found: Mapping[str, Judged]) -> str:
    """A sentence each on momentum and AdamW; then all shares, and what they cannot show."""
    words: dict[str, str] = {"supported": "yes", "refuted": "no", "inconclusive": "undecided"}
    failed = any(found[control].verdict == "refuted" for control in (SGD, LINEAR))
    heavy, adamw = (
        "undecided, for a control failed" if failed else words[found[name].verdict] for name in (MOMENTUM, ADAMW)
    )
    left = {name: found[name].interval.estimate for name in (MOMENTUM, ADAMW)}
    share = {name: "an unknown share" if one is None else f"{100 * one:.1f} %" for name, one in left.items()}
    shares = "; ".join(f"{name} {shown(one.interval, 4)}" for name, one in found.items())
    limit = "" if settings.fair_twins else f"\n\n{OWN_MOMENTS}"
    return (
        f"With momentum, {heavy}: average-direction SAM leaves {share[MOMENTUM]} of D-SGD's distance from centralized "
        f"training unexplained. With an AdamW for each replica, {adamw}: it leaves {share[ADAMW]}.\n\n"
        "Gradients are those of full batches with added Gaussian noise, not of mini-batches. "
        f"At the learning rate {settings.lrs[-1]:g} these shares are left: {shares}.{limit}"
    )
