"""Does renormalised SAM tolerate larger learning rates, and does it leave saddles that trap SAM?

Question   SSAM gives SAM's step the length of the plain gradient. Does that widen the range of stable learning rates,
           and free SAM from saddle points? In D-SGD, too, where it is every replica's local step?
Claim      Tan et al. 2025 (JMLR 26, 24-0065, arXiv 2401.07250): SAM gets stuck at saddle points more than SGD does and
           beats it in a limited range of learning rates only; SSAM leaves the saddles and widens the range.
Source     The authors' code only, not the paper's constants and tables. Thresholds and traps are derived: H g
           becomes (1 + rho H) H g under USAM, and at curvature -kappa the step changes its sign where rho kappa > 1.
Measured   On quadratics the largest stable learning rate, and the steps to leave a saddle, by dsgd's own gradients. The
           test accuracy of a ReLU network over learning rates, and with noisy labels. The ring of 8 has the same total
           batch; a cosine to 0 lets its replicas come together.
Controls   What must hold by algebra; all methods train at the least learning rate; SGD breaks down at the largest, and
           learns the noise by heart. Equal replicas (the complete graph) share the ring's small mini-batches alone.
Expect     The wider range is supported, on the ring by more. Refuted that SSAM leaves what traps SAM, that it does so
           sooner at every rho, that D-SGD resists label noise as SAM does, and that a radius suits smaller batches.
Takes      smoke 3 seconds; standard 5 minutes on 2 cores, 10 with doubled seeds; long (Fashion-MNIST) about an hour
           (estimated); paper needs a GPU (duration unknown).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import product
from math import log
from statistics import fmean
from typing import Any, NamedTuple

from dsgd.analysis.histories import band, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, LabelNoise
from dsgd.ensemble import generator
from dsgd.errors import bad_value
from dsgd.gradients import Gradient, Plain, Sam, Ssam, Usam
from dsgd.gradients.on_quadratics import asked, escape, stable_lr
from dsgd.metrics import Accuracy, Consensus
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import curves
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, check_own_split, check_shared_batch, warn_of
from dsgd.study.claims import at_least, at_most, between, less_than
from dsgd.study.splits import own_split
from dsgd.training import Cosine, Run, Sgd, Task
from topologies import Static, Topology

question = "Does SSAM widen SAM's range of learning rates and free it from saddle points, in D-SGD too?"
accepts_divergence = True

TRAINING = "train_accuracy_mean_model"
KINDS: dict[str, Callable[[float], Gradient]] = {
    "SGD": lambda rho: Plain(),
    "USAM": Usam,
    "SSAM-U": Ssam,
    "SAM": Sam,
    "SSAM": lambda rho: Ssam(rho, "sam"),
}
ONE, RING, EQUAL = "one", "ring", "equal"
SWEPT = {
    ONE: ("SGD", "USAM(0.1)", "USAM(0.5)", "SSAM-U(0.1)", "SSAM-U(0.5)", "SAM(0.1)", "SAM(0.5)", "SSAM(0.5)"),
    RING: ("SGD", "USAM(0.5)", "SSAM-U(0.5)", "SAM(0.5)"),
}
NOISY = {
    ONE: ("SGD", "USAM(0.5)", "SSAM-U(0.5)", "SSAM-U(1)", "SAM(0.5)", "SSAM(0.5)"),
    RING: ("SGD", "SSAM-U(0.5)", "SSAM-U(1)", "SAM(0.1)", "SAM(0.5)"),
    EQUAL: ("SSAM-U(1)", "SAM(0.5)"),
}
DEFINITIONS = {
    "USAM(rho), SAM(rho)": "the gradient at w + rho g, or at w + rho g / |g|",
    "SSAM-U(rho), SSAM(rho)": "USAM's or SAM's gradient at the length of g, the plain gradient; the paper's is SSAM-U",
    "u": "the vector that the optimizer steps along",
    "lambda, kappa": "a curvature of a quadratic; one of a saddle is -kappa",
    "lr, momentum": "of SGD, the learning rate at the start of a cosine to 0",
    "ring": "D-SGD: each replica steps on its share of the mini-batch and mixes with two neighbours",
    "equal": "C-SGD of such steps: the complete graph, whose replicas stay equal, as in m-SAM",
}


class Rate(NamedTuple):
    """A learning rate and its momentum."""

    lr: float
    momentum: float = 0.0

    def __str__(self) -> str:
        return f"lr {self.lr:g}" + (f", momentum {self.momentum:g}" if self.momentum else "")


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; the first three rates of `sweep`, in ascending order, are also the ring's."""

    seeds: int = 8
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Digits(test_size=797, centred=True))
    model: Model = field(default_factory=lambda: Mlp((128, 128), "relu", init="he"))
    sweep: tuple[Rate, ...] = (Rate(0.5), Rate(1.0), Rate(2.0), Rate(0.3, 0.9), Rate(0.6, 0.9))
    n: int = 8
    batch_size: int = 64
    steps: int = 800
    noise: float = 0.4
    noisy: Rate = field(default=Rate(0.1, 0.9))
    noisy_steps: int = 1500
    weight_decay: float = 5e-4
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        check_own_split("data", self.data, "with noisy labels each seed uses its own split instead")
        check_lists(sweep=self.sweep)
        if len(self.sweep) < 4:
            raise bad_value("sweep", list(self.sweep), "at least four rates")
        if not self.sweep[0].lr <= self.sweep[1].lr <= self.sweep[2].lr:
            warn_of("sweep", list(self.sweep), "the claims take the first three by their places, as if they ascended")


presets = {
    "smoke": Settings(
        1, 0, Digits(64, 200, centred=True), Mlp((8,), "relu", init="he"), n=2, batch_size=8, steps=5, noisy_steps=5
    ),
    "standard": Settings(),
    "long": Settings(5, data=FashionMnist(), steps=2000, noisy_steps=4000),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        model=ResNet18(),
        sweep=(Rate(0.05, 0.9), Rate(0.2, 0.9), Rate(0.8, 0.9), Rate(0.5), Rate(2.0)),
        batch_size=128,
        steps=78_000,
        noisy=Rate(0.05, 0.9),
        noisy_steps=78_000,
        departures=(
            "Radii and learning rates may differ from the paper's: 0.05 with momentum is the example in its code.",
            "GroupNorm in place of BatchNorm, no augmentation.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The sweep over learning rates, and the runs with noisy labels."""
    sweep, noise, seeds = dict[Key, Run](), dict[Key, Run](), seeds_of(settings)
    for place, methods in SWEPT.items():
        rates = settings.sweep if place == ONE else settings.sweep[:3]
        sweep |= grid(partial(_run, settings, False), place=[place], method=methods, rate=rates, seed=seeds)
    for place, methods in NOISY.items():
        noise |= grid(partial(_run, settings, True), place=[place], method=methods, rate=[settings.noisy], seed=seeds)
    return parts(sweep=sweep, noise=noise)


def _run(settings: Settings, noise: bool, place: str, method: str, rate: Rate, seed: int) -> Run:
    n = 1 if place == ONE else settings.n
    data = LabelNoise(own_split(settings.data, seed), settings.noise, draw=seed) if noise else settings.data
    kind, _, rho = method.rstrip(")").partition("(")
    return Run(
        task=Task(data),
        model=settings.model,
        topology=Static(Topology("complete" if place == EQUAL else "ring", n)),
        algorithm="adapt_then_combine" if place == EQUAL else "consensus",
        gradient=KINDS[kind](float(rho or 0)),
        optimizer=Sgd(rate.momentum, weight_decay=settings.weight_decay),
        learning_rate=Cosine(rate.lr),
        batch_size=settings.batch_size // n,
        steps=settings.noisy_steps if noise else settings.steps,
        seed=seed,
        metrics=(Accuracy(every=0), Consensus(every=0)),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    claims = [*_exact_claims(), *_sweep_claims(settings, found), *_noise_claims(found)]
    tables, figures = [*_exact_tables(), *_tables(settings, found)], [*_figures(settings, found)]
    answer = f"{_opening(settings, Verdicts.of(claims))}\n\n{_answer(settings, found)}"
    return Report(claims, tables, figures, settings.departures, answer, DEFINITIONS)


# The exact recursions: plain descent on quadratics, where nothing is random.

LAMBDA, KAPPA = 4.0, 2.0
ONE_CURVATURE, TEN_CURVATURES = (LAMBDA,), tuple(0.1 + (LAMBDA - 0.1) * k / 9 for k in range(10))
RHOS = (0.1, 0.5, 1.0)
STABLE = (("SGD", 0.0), *product(("USAM", "SSAM-U", "SSAM"), RHOS))  # SAM's reach is fixed: it has no threshold
MOST = 3000  # steps; the slowest escape takes 2,305
ESCAPES: dict[str, dict[float, int | None]] = {  # by rho: steps as derived, and as found without dsgd; None: never
    "SGD": {0.0: 233},
    "USAM": {0.05: 259, 0.2: 387, 0.45: 2305, 0.6: None},
    "SSAM-U": {0.05: 262, 0.2: 350, 0.45: 512, 0.6: None},
    "SAM": {0.01: 238, 0.1: None, 0.5: None},
    "SSAM": {0.01: 238, 0.1: None, 0.5: None},
}
SADDLES = [(kind, rho, steps) for kind, by_rho in ESCAPES.items() for rho, steps in by_rho.items()]
RENORMALISED = {"USAM": "SSAM-U", "SAM": "SSAM"}


@cache
def _stable(kind: str, rho: float) -> tuple[float, float, float]:
    """The largest stable learning rate: in theory, with one curvature and with ten."""
    theory, gradient = 2 / (LAMBDA * (1 + rho * LAMBDA)) if kind == "USAM" else 2 / LAMBDA, KINDS[kind](rho)
    return theory, stable_lr(gradient, ONE_CURVATURE), stable_lr(gradient, TEN_CURVATURES)


@cache
def _escape(kind: str, rho: float) -> int | None:
    """The steps until |y| > 1 on x^2 - y^2 from (-3, -0.01); None if MOST are not enough."""
    return escape(KINDS[kind](rho), (2.0, -KAPPA), (-3.0, -0.01), 0.01, MOST)


def _threshold_error(kind: str) -> float:
    """The largest relative distance of the stable learning rate from theory."""
    found = [_stable(*case) for case in STABLE if case[0] == kind]
    return max(abs(lr / theory - 1) for theory, *lrs in found for lr in lrs)


def _length_error() -> float:
    """The largest | |u| / |g| - 1 | of SSAM on both ascents, at a thousand points."""
    import torch

    w = torch.from_numpy(generator(0, "stable_sam", "points").standard_normal((1000, len(TEN_CURVATURES))))
    g = asked(Plain(), TEN_CURVATURES, w).norm(dim=1)
    steps = [asked(KINDS[kind](rho), TEN_CURVATURES, w) for kind, rho in product(RENORMALISED.values(), RHOS)]
    return max(float((u.norm(dim=1) / g - 1).abs().max()) for u in steps)


def _exact_claims() -> Iterator[Claim]:
    near = "relative distance of the largest stable lr from 2 / lambda: 0.01 at most"
    yield at_most("stable lr: SSAM", _threshold_error("SSAM-U"), 0.01, near)
    yield at_most("stable lr: GD", _threshold_error("SGD"), 0.01, near, "control")
    near = "relative distance of the largest stable lr from 2 / (lambda (1 + rho lambda)): 0.01 at most"
    yield at_most("stable lr: USAM", _threshold_error("USAM"), 0.01, near)
    yield at_most("length of the step", _length_error(), 1e-6, "largest | |u| / |g| - 1 |: 1e-6 at most", "control")
    off = max(abs((_escape(kind, rho) or MOST) - steps) for kind, rho, steps in SADDLES if steps)
    yield at_most("saddle: steps", off, 3, "largest distance from the derived steps: 3 at most")
    traps = [(kind, rho) for kind, rho, steps in SADDLES if steps is None]
    freed = sum(_escape(*trap) is not None for trap in traps)
    none = "escapes with rho kappa > 1, or normalised from inside the ball: none"
    yield at_most("saddle: trapped as derived", freed, 0, none, "control")
    later = {rho: log((_escape("SSAM-U", rho) or MOST) / (_escape("USAM", rho) or MOST)) for rho in ESCAPES["USAM"]}
    below = "log of SSAM-U's steps over USAM's, the largest over rho: below 0, so that SSAM escapes sooner at every rho"
    yield less_than("saddle: SSAM sooner, every rho", max(later.values()), 0, below)
    some = max(ratio for rho, ratio in later.items() if 0.4 <= rho * KAPPA < 1)
    yield less_than("saddle: SSAM sooner, rho kappa < 1", some, 0, "the same over 0.4 <= rho kappa < 1 alone")
    left = fmean(_escape(RENORMALISED[kind], rho) is not None for kind, rho in traps if kind in RENORMALISED)
    share = "share of the saddles that trap USAM or SAM which SSAM with the same ascent leaves: all"
    yield at_least("saddle: SSAM leaves what traps SAM", left, 1, share)


def _exact_tables() -> Iterator[Table]:
    columns = ("method", "rho", "theory", "one", "ten")
    caption = f"Curvature {LAMBDA:g}, or ten from 0.1 to {LAMBDA:g}; learning rates are a quarter of a percent apart."
    yield Table("Largest stable learning rate", columns, [(*case, *_stable(*case)) for case in STABLE], caption)
    rows = [
        (kind, rho, rho * KAPPA, steps or "never", _escape(kind, rho) or f"not in {MOST}")
        for kind, rho, steps in SADDLES
    ]
    columns = ("method", "rho", "rho kappa", "steps, derived", "steps")
    yield Table("Leaving the saddle", columns, rows, "Until |y| > 1 on x^2 - y^2 from (-3, -0.01) at lr 0.01.")


# What was trained.


def _accuracy(found: Results, name: str = "test_accuracy_mean_model", **settings: Any) -> Measured:
    """The last accuracies; a run that diverged has that of chance."""
    return found.final_or(0.1, name, **settings)


def _sweep_claims(settings: Settings, found: Results) -> Iterator[Claim]:
    calm, hot, far, fast = settings.sweep[:4]
    stable, plain = "SSAM-U(0.5)", "SGD"

    def at(place: str, method: str, rate: Rate) -> Measured:
        return _accuracy(found, part="sweep", place=place, method=method, rate=rate)

    for place, where in ((ONE, ""), (RING, "ring, ")):
        trained, broken, here = at(place, stable, hot), at(place, "USAM(0.5)", hot), f"{where}{hot}"
        yield at_least(f"{here}: SSAM-U trains", trained, 0.95, f"{here}: accuracy of {stable} >= 0.95")
        yield at_most(f"{here}: USAM breaks down", broken, 0.5, f"{here}: accuracy of USAM(0.5) <= 0.5")
        gain, here = at(place, stable, calm).minus(at(place, plain, calm)), f"{where}{calm}"
        yield between(f"{here}: SSAM-U like SGD", gain, -0.01, 0.01, f"{here}: {stable} less {plain} within 0.01")
    for place, rate, one, other, least in (
        (ONE, far, stable, plain, 0.1),
        (RING, far, stable, plain, 0.1),
        (ONE, hot, "SSAM(0.5)", "SAM(0.5)", 0.2),
        (ONE, fast, stable, "USAM(0.5)", 0.3),
        (RING, hot, stable, plain, 0.3),
    ):
        gain, here = at(place, one, rate).minus(at(place, other, rate)), f"{'ring, ' * (place == RING)}{rate}"
        criterion = f"{here}: accuracy of {one} less {other}'s >= {least:g}"
        yield at_least(f"{here}: {one} above {other}", gain, least, criterion)
    worst, broken = _accuracy(found, part="sweep", place=ONE, rate=calm).by_seed(min), at(ONE, plain, far)
    yield at_least(f"{calm}: all train", worst, 0.85, f"{calm}: least accuracy of all methods >= 0.85", "control")
    yield at_most(f"{far}: SGD breaks down", broken, 0.5, f"{far}: accuracy of SGD <= 0.5", "control")


def _noise_claims(found: Results) -> Iterator[Claim]:
    noisy = partial(_accuracy, found, part="noise")
    sgd, d_sgd = noisy(place=ONE, method="SGD"), noisy(place=RING, method="SGD")
    for place, name, accuracy, base in (
        (ONE, "noise", "noise: accuracy of {}", sgd),
        (RING, "noise, ring", "noise, ring: accuracy of {}", d_sgd),
        (EQUAL, "noise, equal replicas", "noise: accuracy of {} as local step of equal replicas", sgd),
    ):
        for method in ("SAM(0.5)", "SSAM-U(1)"):
            gain = noisy(place=place, method=method).minus(base)
            yield at_least(f"{name}: {method}", gain, 0.1, f"{accuracy.format(method)} less SGD's >= 0.1")
    gain = noisy(place=RING, method="SAM(0.1)").minus(d_sgd)
    yield at_least("noise, ring: SAM(0.1)", gain, 0, "noise, ring: accuracy of SAM(0.1) less D-SGD's >= 0")
    gain = noisy(place=ONE, method="SSAM-U(0.5)").minus(noisy(place=ONE, method="USAM(0.5)"))
    criterion = "noise: accuracy of SSAM-U(0.5) less USAM(0.5)'s within 0.1"
    yield between("noise: SSAM-U like USAM", gain, -0.1, 0.1, criterion)
    criterion = "noise: accuracy of D-SGD on the ring less SGD's >= 0.1"
    yield at_least("noise: D-SGD like SAM", d_sgd.minus(sgd), 0.1, criterion)
    learnt = noisy(TRAINING, place=ONE, method="SGD")
    criterion = "accuracy of SGD on its noisy training labels >= 0.9"
    yield at_least("noise: SGD learns it by heart", learnt, 0.9, criterion, "control")


def _tables(settings: Settings, found: Results) -> Iterator[Table]:
    rows: list[tuple[str | float | None, ...]] = []
    for (place, method, rate), runs in found.select(part="sweep").groups("place", "method", "rate").items():
        accuracy, worst = _accuracy(runs), _accuracy(runs, "test_accuracy_replicas_worst")
        failed = sum(value < 0.5 for value in accuracy.available)
        diverged = sum("diverged" in history[-1] for history in runs.values())
        rows.append((place, method, *rate, accuracy.cell(), worst.cell() if place == RING else None, failed, diverged))
    columns = ("model", "method", "lr", "momentum", "test accuracy", "worst replica's", "below 0.5", "diverged")
    caption = (
        "Means over seeds with 95 % confidence intervals; below 0.5 and diverged are numbers of runs; chance is 0.1."
    )
    yield Table("Learning rates", columns, rows, caption)
    noisy = found.select(part="noise").groups("place", "method")
    rows = [(*which, _accuracy(runs).cell(), _accuracy(runs, TRAINING).cell()) for which, runs in noisy.items()]
    caption = (
        f"{settings.noise:.0%} of the training labels drawn anew; means over seeds with 95 % confidence intervals."
    )
    yield Table("Label noise", ("model", "method", "test accuracy", "accuracy on noisy labels"), rows, caption)


def _figures(settings: Settings, found: Results) -> Iterator[Figure]:
    rates = settings.sweep[:3]
    for place, where in ((ONE, ""), (RING, ", D-SGD on the ring")):
        series = []
        for method in SWEPT[place]:
            if "(0.1)" not in method:  # more curves than colours otherwise
                at = [_accuracy(found, part="sweep", place=place, method=method, rate=rate).available for rate in rates]
                series.append(band(method, [rate.lr for rate in rates], list(zip(*at, strict=True))))
        caption = "Median and range over seeds, diverged runs as chance."
        axes = ("learning rate", "test accuracy")
        yield curves(f"Accuracy over learning rates{where}", series, *axes, caption, logarithmic="x")


def _opening(settings: Settings, said: Verdicts) -> str:
    """The answer in two sentences."""
    hot, saddles = settings.sweep[1], "saddle: SSAM leaves what traps SAM"
    trains, breaks = ([f"{hot}: {what}", f"ring, {hot}: {what}"] for what in ("SSAM-U trains", "USAM breaks down"))
    percent = partial(said.number, form=".0f", times=100)
    return (
        f"At {hot}, in one model and in D-SGD, SSAM {said.verb('exceed', *trains)} 95 % accuracy "
        f"({percent(*trains)} %), and the same step without renormalising {said.verb('break', *breaks)} down "
        f"(accuracy {percent(*breaks)} %). SSAM {said.verb('leave', saddles)} all the saddle points that trap SAM: "
        f"it leaves {percent(saddles)} % of them."
    )


def _answer(settings: Settings, found: Results) -> str:
    """What was found, in words and measured numbers."""

    def means(part: str, place: str, rate: Rate) -> str:
        methods = found.select(part=part, place=place, rate=rate).groups("method").items()
        return ", ".join(f"{method} {_accuracy(runs).mean:.3f}" for (method,), runs in methods)

    hot, noisy = settings.sweep[1], settings.noisy
    ssam, gd, usam = (f"{_stable(*case)[-1]:.2f}" for case in (("SSAM-U", 1.0), ("SGD", 0.0), ("USAM", 1.0)))
    return (
        f"On quadratics SSAM is stable up to {ssam}, GD up to {gd}, USAM at rho 1 up to {usam}. Renormalising "
        "restores the length of a step, not its sign. To leave a saddle with rho kappa < 1, SSAM takes "
        f"{_escape('SSAM-U', 0.45)} steps for USAM's {_escape('USAM', 0.45)} at rho 0.45, and "
        f"{_escape('SSAM-U', 0.05)} for {_escape('USAM', 0.05)} at rho 0.05.\n\n"
        f"Test accuracy at {hot}: {means('sweep', ONE, hot)}. As local steps on the ring: {means('sweep', RING, hot)}."
        f"\n\nWith {settings.noise:.0%} of the training labels drawn anew: {means('noise', ONE, noisy)}. On the ring: "
        f"{means('noise', RING, noisy)}; as equal replicas on its mini-batches: {means('noise', EQUAL, noisy)}."
    )
