"""Which algorithm is better than D-SGD on non-IID data, and by how much?

Question   With shards of few classes D-SGD ends beside the minimum of the mean loss. Do the algorithms that remove or
           dampen this give a more accurate model, tuned alike and with the same number of gradients?
Claim      Lin et al. 2021 (arXiv 2102.04761) and Takezawa et al. 2023 (arXiv 2209.15505) have quasi-global momentum and
           momentum tracking above D-SGD with momentum; Tang et al. 2018 (arXiv 1803.07068) have D2 above D-SGD.
Measured   Test accuracy of the mean model on Fashion-MNIST: a small network, a ring of 16, classes split by
           Dirichlet(0.1), a partition of its own for each seed. All methods mix by the same W; exact diffusion takes
           half a mixing step by definition. Tracking sends two vectors a step, so D-SGD with two rounds of gossip
           stands for its bytes. D-SGD mixes after the update here (`adapt_then_combine`), not before it.
Tuning     Six learning rates a method, on images held out of the training set, on two tuning seeds. Only the best one
           is trained on the verdict's seeds.
Controls   Where all replicas draw from the same data, tracking gains nothing over D-SGD.
Expect     All gain on D-SGD, tracking with momentum the most.
Takes      smoke 5 seconds; standard half an hour on 2 cores.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from typing import Any

from dsgd.algorithms import MomentumTracking, QgDsgdm
from dsgd.analysis.histories import judged, seeds_of
from dsgd.data import DataSource, Digits, Dirichlet, FashionMnist, HeldOut, Iid
from dsgd.errors import bad_value
from dsgd.gossip.strategies import Repeated
from dsgd.metrics import Accuracy, Consensus
from dsgd.models import Mlp, Model
from dsgd.reports import Series, curves
from dsgd.reports.estimates import estimates
from dsgd.statistics import Judged, mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.claims import more_than
from dsgd.sweeps.tuning import choose_rate, scores_of
from dsgd.training import Cosine, Run, Sgd, Task

question = "With strongly skewed data, which algorithm is more accurate than D-SGD at the same number of gradients?"
accepts_divergence = True

ACCURACY = "test_accuracy_mean_model"
HEAVY = Sgd(0.9, nesterov=True)
PLAIN, TWICE, TRACKING = "D-SGD", "D-SGD, two rounds", "gradient tracking"
WITH_MOMENTUM, TWICE_WITH_MOMENTUM = "D-SGD, momentum", "D-SGD, momentum, two rounds"
METHODS: dict[str, Mapping[str, Any]] = {
    PLAIN: {"algorithm": "adapt_then_combine"},
    TWICE: {"algorithm": "adapt_then_combine", "gossip": Repeated(2)},
    "exact diffusion": {"algorithm": "exact_diffusion"},
    TRACKING: {"algorithm": "gradient_tracking"},
    WITH_MOMENTUM: {"algorithm": "adapt_then_combine", "optimizer": HEAVY},
    TWICE_WITH_MOMENTUM: {"algorithm": "adapt_then_combine", "optimizer": HEAVY, "gossip": Repeated(2)},
    "QG-DSGDm": {"algorithm": QgDsgdm(nesterov=True)},
    "momentum tracking": {"algorithm": MomentumTracking()},
    "gradient tracking, momentum": {"algorithm": "gradient_tracking", "optimizer": HEAVY},
    "centralized": {"algorithm": "centralized"},
    "centralized, momentum": {"algorithm": "centralized", "optimizer": HEAVY},
}
BESIDE = {  # the method that a claim compares with, which sends as much or has momentum too
    "exact diffusion": PLAIN,
    TRACKING: TWICE,
    "QG-DSGDm": WITH_MOMENTUM,
    "momentum tracking": TWICE_WITH_MOMENTUM,
    "gradient tracking, momentum": TWICE_WITH_MOMENTUM,
}
SHARED = "the same data: tracking gains nothing"
DEFINITIONS = {
    "D-SGD": "the order adapt_then_combine, which mixes after the update; other studies mean consensus by it",
    "gain": "accuracy less that of D-SGD on the same partition, in percentage points",
    "two rounds": "W applied twice per step, so that a replica sends as much as in tracking",
    "momentum": "0.9, Nesterov's for the optimizer and QG-DSGDm",
    "Mbytes": "sent by all replicas in a step",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes."""

    seeds: int = 10
    seed: int = 900
    data: DataSource = field(default_factory=lambda: FashionMnist(25_000))
    held_out: int = 5000
    alpha: float = 0.1
    model: Model = field(default_factory=lambda: Mlp((64,), "relu", init="he"))
    n: int = 16
    batch_size: int = 32
    steps: int = 600
    lrs: tuple[float, ...] = (0.02, 0.05, 0.1, 0.2, 0.4, 0.8)
    tuning_seeds: tuple[int, ...] = (40, 41)

    def __post_init__(self) -> None:
        for name, values in (("lrs", self.lrs), ("tuning_seeds", self.tuning_seeds)):
            if not values:
                raise bad_value(name, [], "at least one, to tune each method")


presets = {
    "smoke": Settings(
        1, 0, Digits(), 200, 1.0, Mlp((8,), "relu", init="he"), 4, 4, 20, lrs=(0.05, 0.2), tuning_seeds=(1,)
    ),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs."""
    make = partial(_run, settings, HeldOut(settings.data, settings.held_out), alpha=settings.alpha)
    return parts(tuning=grid(make, method=list(METHODS), lr=sorted(settings.lrs), seed=settings.tuning_seeds))


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The verdict's runs with each method's best learning rate, and those of the control."""
    best = {method: _best(found, method) for method in METHODS}

    def make(method: str, seed: int, alpha: float | None = settings.alpha) -> Run:
        return _run(settings, settings.data, method, best[method], seed, alpha)

    verdict = grid(make, method=list(METHODS), seed=seeds_of(settings))
    control = grid(partial(make, alpha=None), method=[PLAIN, TRACKING], seed=seeds_of(settings))
    return parts(verdict=verdict, control=control)


def _best(found: Results, method: str) -> float:
    """The learning rate with the highest accuracy on held-out images, within the grid and whatever failed."""
    scores = scores_of(found.select(part="tuning", method=method), lambda rows: rows[-1][ACCURACY])
    return choose_rate(scores, untrained=0.1, margin=False).rate


def _accuracy(found: Results, **settings: Any) -> Measured:
    """The last accuracies; a run that diverged has that of chance."""
    return found.final_or(0.1, ACCURACY, **settings)


def _run(settings: Settings, data: DataSource, method: str, lr: float, seed: int, alpha: float | None = 0.1) -> Run:
    return Run(
        task=Task(data, Iid() if alpha is None else Dirichlet(alpha, settings.batch_size)),
        model=settings.model,
        topology="ring",
        n=settings.n,
        learning_rate=Cosine(lr),
        batch_size=settings.batch_size,
        steps=settings.steps,
        seed=seed,
        measure_every=settings.steps,
        metrics=(Accuracy(every=0), Consensus()),
        evaluation="full",
        **METHODS[method],
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, the table of all methods, and accuracy against what is sent."""
    claims = [*_claims(found)]
    verdicts = judged(claims)
    figures, answer = [_first_figure(verdicts), _figure(found)], f"{_answer(verdicts)}\n\n{_gains(found)}"
    return Report(claims, [_table(settings, found)], figures, (), answer, DEFINITIONS)


def _final(found: Results, method: str, part: str = "verdict") -> Measured:
    return _accuracy(found, part=part, method=method)


def _claims(found: Results) -> Iterator[Claim]:
    for method, other in BESIDE.items():
        gain = _final(found, method).minus(_final(found, other)).percent
        yield more_than(f"{method}, beside {other}", gain.sample, 0.0, "gain in accuracy > 0 points")
    shared = _final(found, TRACKING, "control").minus(_final(found, PLAIN, "control")).percent
    yield shared.sample.claim(SHARED, "control", -1.0, 1.0, "gain is 0 +- 1 points")


def _table(settings: Settings, found: Results) -> Table:
    plain, rows = _final(found, PLAIN), []
    for method in METHODS:
        accuracy, lr = _final(found, method), _best(found, method)
        gain = "" if method == PLAIN else accuracy.minus(plain).percent.cell()
        rows.append((method, f"{lr:g}", accuracy.percent.cell(), gain, f"{_megabytes(settings, found, method):.3g}"))
    columns = ("method", "learning rate", "accuracy, %", "gain over D-SGD, points", "Mbytes a step")
    return Table("Accuracy of the mean model", columns, rows, "Means over seeds with 95 % confidence intervals.")


def _megabytes(settings: Settings, found: Results, method: str) -> float:
    sent = found.final_or(None, "bytes_sent", part="verdict", method=method).mean or 0.0
    return sent / settings.steps / 1e6


def _figure(found: Results) -> Figure:
    series = []
    for method in METHODS:
        interval = mean_interval(_final(found, method).percent.available)
        sent = found.final_or(None, "bytes_sent", part="verdict", method=method).mean or 0.0
        series.append(Series(method, [sent / 1e9], [interval.estimate], [interval.lo], [interval.hi]))
    return curves("Accuracy against what is sent", series, "gigabytes sent", "test accuracy, %", joined=False)


def _by_method(verdicts: Mapping[str, Judged]) -> dict[str, Judged]:
    """The verdicts by the methods' names as a sentence has them."""
    return {name.replace(", ", " with "): verdicts[f"{name}, beside {other}"] for name, other in BESIDE.items()}


def _first_figure(verdicts: Mapping[str, Judged]) -> Figure:
    rows = {name: one.interval for name, one in _by_method(verdicts).items()}
    caption = (
        "D-SGD sends as much as each, and has momentum if that has. Means over seeds with 95 % confidence intervals."
    )
    return estimates("Gain over a D-SGD of the same cost", rows, "points of test accuracy", caption)


def _answer(verdicts: Mapping[str, Judged]) -> str:
    """Two sentences: the methods that gain, and what is known of the others."""
    gaining, others = [], []
    for name, one in _by_method(verdicts).items():
        gain, most = one.interval.estimate, one.interval.hi
        if one.verdict == "supported":
            gaining.append(f"{name} ({gain:+.1f})")
        elif one.verdict == "refuted":
            others.append(f"{name} is less accurate ({gain:+.1f})")
        elif most is None:
            others.append(f"{name} is undecided")
        else:
            others.append(f"{name} gains less than {max(1, ceil(10 * most)) / 10:g} points, if any")
    rival = "a D-SGD (adapt_then_combine) of the same cost"
    first = f"These gain points of accuracy over {rival}: {', '.join(gaining)}"
    if not gaining:
        first = f"No method is shown to be more accurate than {rival}"
    if verdicts[SHARED].verdict == "refuted":
        others.append("the control failed, so the differences need not come from the skew")
    second = "; ".join(others)
    return f"{first}. {second[0].upper()}{second[1:]}." if second else f"{first}."


def _gains(found: Results) -> str:
    plain = _final(found, PLAIN)
    gains = {method: _final(found, method).minus(plain).percent for method in METHODS if method != PLAIN}
    best = max((name for name in gains if "centralized" not in name), key=lambda name: gains[name].mean or 0.0)
    others = "; ".join(f"{name} {gain.cell()}" for name, gain in gains.items() if name != best)
    return (
        f"The highest mean on the ring is that of {best}: {gains[best].cell()} points above plain D-SGD, which has "
        f"{plain.percent.cell()} %. The others' gains, in points: {others}."
    )
