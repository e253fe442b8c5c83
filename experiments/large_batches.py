"""At large batches, is D-SGD more accurate than centralized SGD, and why?

Question   At a total batch of 8,192 D-SGD is reported to be up to five points more accurate than C-SGD. Does that hold
           on real images where each method has its own learning rate, with and without momentum? What is due to the
           replicas' covariance Ξ, to the order of mixing and update, and to W?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): D-SGD generalises better at large batches; their released scripts
           and logs use no momentum. Cao et al. 2024 (arXiv 2406.20006): `adapt_then_combine` (ATC) is the more accurate
           order. The study `flatness` has the claims on the minimum.
Measured   Test accuracy of the mean model on Fashion-MNIST after 15 epochs at any batch, with warm-up and cosine.
           Average-direction SAM (AD-SAM) on the ring's Ξ has that covariance alone. The lazy ring, W' = (I + W) / 2,
           has no negative eigenvalues. SAM, LAMB and post-local SGD are what others take for large batches.
           Accuracy at equal training loss separates generalisation from optimisation.
Tuning     By the rule of `dsgd.tune`, for each method and batch, on images held out of the training set.
Controls   On the complete graph ATC is C-SGD. Momentum, and LAMB, make C-SGD more accurate, so there is a gap to close.
Expect     At |B| = 8,192 without momentum the ring is less accurate than C-SGD, and ATC more. With momentum neither is
           more accurate.
Takes      smoke 8 seconds; standard an hour and a half of one core; long, a CNN, about six; paper needs a GPU.

The preset `paper` asks this question for a ResNet-18 on CIFAR-10: from scratch, at 32 pixels, with tuned cosine rates,
and with a C-SGD that normalises over the whole batch. The authors' protocol is the preset `paper` of `headline`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from statistics import fmean
from typing import Any

from dsgd.analysis.histories import History, first_crossing, judged, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, HeldOut
from dsgd.errors import bad_value
from dsgd.gradients import Sam, WeightDiversity
from dsgd.metrics import Accuracy, Curvature
from dsgd.models import Cnn, Mlp, Model, ResNet18
from dsgd.reports import Series, curves
from dsgd.reports.estimates import estimates
from dsgd.statistics import Judged, mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.checks import check_lists
from dsgd.study.claims import at_least, between, more_than
from dsgd.sweeps.tuning import Choice, choose_rate, scores_of
from dsgd.training import Cosine, Lamb, Run, Sgd, Task

question = "At large batches, is D-SGD more accurate than centralized SGD, and why?"
accepts_divergence = True

CENTRALIZED, RING, RING_ATC, LAZY, AD_SAM = "C-SGD", "ring", "ring, ATC", "lazy ring", "AD-SAM"
LAMB, COMPLETE = "LAMB", "complete graph, ATC"
ATC, SPREAD = "adapt_then_combine", "half_trace_h_xi"
MAIN = (CENTRALIZED, RING, RING_ATC)
HEAVY = {method: f"{method}, momentum" for method in MAIN}
METHODS: dict[str, Mapping[str, Any]] = {
    CENTRALIZED: {"n": 1},
    RING: {},
    RING_ATC: {"algorithm": ATC},
    HEAVY[CENTRALIZED]: {"n": 1, "optimizer": Sgd(0.9)},
    HEAVY[RING]: {"optimizer": Sgd(0.9)},
    HEAVY[RING_ATC]: {"algorithm": ATC, "optimizer": Sgd(0.9)},
    LAZY: {"weights": "lazy"},
    "SAM": {"n": 1, "gradient": Sam(0.05)},
    LAMB: {"n": 1, "optimizer": Lamb()},
    "post-local SGD": {"algorithm": ATC, "graph": "complete", "local": 8},
    COMPLETE: {"algorithm": ATC, "graph": "complete"},
}
CHANCE = 0.1
MOMENTUM_HELPS, SAME = "momentum closes a gap", f"{COMPLETE}: C-SGD"
COLUMNS = ("method", "lr", "accuracy, %", "gain", "at equal loss", "training loss", "λ_max", "tr(HΞ)/2 halfway")
DEFINITIONS = {
    "|B|": "the mini-batches of all replicas together",
    "w": "the mean of the replicas; accuracies are its own, on the test images",
    "gain": "accuracy less that of C-SGD with the same seed, in points; a ring with momentum is beside C-SGD with it",
    "momentum": "heavy-ball momentum of 0.9, each replica with its own",
    "ATC": "the order adapt_then_combine; the others mix before the update, as Zhu et al. do",
    "AD-SAM": "a single model on the joint batch, whose gradient is averaged over N(0, Ξ) of the ring's replicas",
    "equal training loss": "where each model's training loss first falls to the higher of the two last ones",
    "λ_max": "the largest eigenvalue of the Hessian H of the training loss at w",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `batches` are those of all replicas together."""

    seeds: int = 10
    seed: int = 1000
    looks: int = 1
    data: FashionMnist | Digits | Cifar10 = field(default_factory=FashionMnist)
    train_size: int = 50_000
    held_out: int = 10_000
    model: Model = field(default_factory=lambda: Mlp((64,), "relu"))
    methods: tuple[str, ...] = tuple(method for method in METHODS if method != COMPLETE)
    n: int = 16
    batches: tuple[int, ...] = (512, 8192)
    epochs: int = 15
    lrs: tuple[float, ...] = (0.2, 0.28, 0.4, 0.57, 0.8, 1.13)
    large_lrs: tuple[float, ...] = ()  # at the largest batch, if they are others
    lamb_lrs: tuple[tuple[float, ...], ...] = (  # for each batch
        (0.0025, 0.0035, 0.005, 0.007, 0.01, 0.02),
        (0.01, 0.02, 0.04, 0.057, 0.08, 0.113),
    )
    tuning_seeds: tuple[int, ...] = (0, 1, 2)
    examples: int = 2000
    momentum_lrs: tuple[float, ...] = (0.025, 0.035, 0.05, 0.07, 0.1, 0.14)  # none: momentum at the largest batch alone
    large_momentum_lrs: tuple[float, ...] = (0.07, 0.1, 0.14, 0.2, 0.28, 0.4)
    widen: int = 4  # the most rates that tuning adds for a method

    def __post_init__(self) -> None:
        if unknown := [method for method in self.methods if method not in METHODS]:
            raise bad_value("methods", unknown[0], f"one of {', '.join(map(repr, METHODS))}")
        if not {*MAIN} <= {*self.methods}:
            raise bad_value("methods", list(self.methods), f"also those of the claims: {', '.join(map(repr, MAIN))}")
        if not self.batches or max(self.batches) != self.batches[-1] or min(self.batches) != self.batches[0]:
            raise bad_value("batches", list(self.batches), "at least one, the smallest first and the largest last")
        if LAMB in self.methods and len(self.lamb_lrs) < len(self.batches):
            raise bad_value("lamb_lrs", list(self.lamb_lrs), f"a list of rates for each of {len(self.batches)} batches")
        check_lists(large_momentum_lrs=self.large_momentum_lrs)
        if self.has_momentum and not {*HEAVY.values()} <= {*self.methods}:
            raise bad_value("methods", list(self.methods), f"all or none of {', '.join(map(repr, HEAVY.values()))}")

    @property
    def has_momentum(self) -> bool:
        """Whether methods with momentum are compared."""
        return any(method in self.methods for method in HEAVY.values())

    def steps(self, batch: int) -> int:
        """The steps of a run at a total batch."""
        return self.epochs * self.train_size // batch

    def rates(self, method: str, batch: int) -> tuple[float, ...]:
        """The learning rates with which tuning begins."""
        if method in HEAVY.values():
            return self.large_momentum_lrs if batch == self.batches[-1] else self.momentum_lrs
        if method == LAMB:
            return self.lamb_lrs[self.batches.index(batch)]
        return self.large_lrs if self.large_lrs and batch == self.batches[-1] else self.lrs

    def compared(self, batch: int) -> list[str]:
        """All methods that are measured; AD-SAM, which is slow, runs beside the ring at the largest batch alone."""
        tuned = [method for method in self.methods if self.rates(method, batch)]
        return [*tuned, *([AD_SAM] if batch == self.batches[-1] else [])]


TINY = Settings(2, 10, data=Digits(), train_size=800, held_out=200, model=Mlp((8,), "relu"), n=4, batches=(32, 128))
TINY = replace(TINY, epochs=4, lrs=(0.2, 0.4), tuning_seeds=(0,), examples=64, widen=1)
CNN = Settings(5, looks=2, model=Cnn((8, 16), "relu", strided=True), tuning_seeds=(0, 1), examples=1000)
CNN = replace(CNN, lrs=(0.28, 0.4, 0.57, 0.8, 1.13))
CNN = replace(CNN, methods=(*MAIN, *HEAVY.values()), large_momentum_lrs=(0.05, 0.07, 0.1, 0.14, 0.2))
PAPER = Settings(3, data=Cifar10(), train_size=45_000, held_out=5000, model=ResNet18(norm="batch"), epochs=100)
presets = {
    "smoke": replace(TINY, lamb_lrs=((0.02, 0.04),) * 2, momentum_lrs=(), large_momentum_lrs=(0.02, 0.04)),
    "standard": Settings(),
    "long": replace(CNN, large_lrs=(0.14, 0.2, 0.28, 0.4, 0.57), momentum_lrs=(0.025, 0.035, 0.05, 0.07)),
    "paper": replace(PAPER, batches=(1024, 8192), lrs=(0.1, 0.2, 0.4, 0.8), tuning_seeds=(0,)),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs: every method at every batch and learning rate."""
    make, found = partial(_run, settings, HeldOut(settings.data, settings.held_out)), dict[Key, Run]()
    for method, batch in product(settings.methods, settings.batches):
        rates = settings.rates(method, batch)
        found |= grid(make, method=[method], batch=[batch], lr=rates, seed=settings.tuning_seeds)
    return parts(tuning=found)


def more_runs(settings: Settings, found: Results) -> dict[Key, Run]:
    """The tuning runs at the rates that the rule asks for next."""
    make, tuned = partial(_run, settings, HeldOut(settings.data, settings.held_out)), Tuned(settings, found)
    wanted: dict[Key, Run] = {}
    for batch in settings.batches:
        for method in settings.compared(batch):
            if lr := tuned.choice(method, batch).wanted:
                wanted |= grid(make, method=[_runs_as(method)], batch=[batch], lr=[lr], seed=settings.tuning_seeds)
    return parts(tuning=wanted)


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The judged runs: every method at its best learning rate, and the control at that of C-SGD."""
    make = partial(_run, settings, replace(settings.data, train_size=settings.train_size), final=True)
    tuned, chosen = Tuned(settings, found), dict[Key, Run]()
    for batch in settings.batches:
        for method in (*settings.compared(batch), *([COMPLETE] if batch == settings.batches[-1] else [])):
            lr = tuned.lr(method, batch)
            chosen |= grid(make, method=[_runs_as(method)], batch=[batch], lr=[lr], seed=seeds_of(settings))
    return parts(verdict=chosen)


def _runs_as(method: str) -> str:
    return RING if method == AD_SAM else method


def _run(
    settings: Settings, data: DataSource, method: str, batch: int, lr: float, seed: int, final: bool = False
) -> Run:
    knobs = dict(METHODS[method])
    steps = settings.steps(batch)
    n, graph = knobs.pop("n", settings.n), knobs.pop("graph", "ring")
    topology = {"n": n, "graph": graph, "weights": knobs.pop("weights", "auto")}
    if every := knobs.pop("local", None):
        topology["schedule"] = {"name": "post_local", "inner": "static", "every": every, "start": steps // 2}
    accuracy = Accuracy(replicas=False, every=None if final else 0)
    beside = (WeightDiversity(),) if method == RING and batch == settings.batches[-1] else ()
    return Run(
        task=Task(data),
        model=settings.model,
        topology=topology,
        batch_size=batch // n,
        learning_rate=Cosine(lr, warmup=steps // 10),
        steps=steps,
        seed=seed,
        measure_every=max(1, steps // settings.epochs),
        metrics=(accuracy, Curvature(settings.examples, probes=0, every=steps // 2)) if final else (accuracy,),
        twins=beside,
        fair_twins=False,
        evaluation="full",
        **knobs,
    )


@dataclass(frozen=True)
class Tuned:
    """The runs by method and batch, at the method's best learning rate."""

    settings: Settings
    found: Results

    def choice(self, method: str, batch: int) -> Choice:
        """The tuning by the accuracy on held-out images."""
        runs = self.found.select(part="tuning", method=_runs_as(method), batch=batch)
        scores = scores_of(runs, lambda rows: rows[-1][_column(method, "test_accuracy")])
        return choose_rate(scores, CHANCE, self.settings.widen + len(self.settings.rates(method, batch)) - len(scores))

    def lr(self, method: str, batch: int) -> float:
        """The tuned learning rate."""
        return self.choice(CENTRALIZED if method == COMPLETE else method, batch).rate

    def runs(self, method: str, batch: int) -> Results:
        """The judged runs, one a seed."""
        runs = self.found.select(part="verdict", method=_runs_as(method), batch=batch, lr=self.lr(method, batch))
        return Results({Key(seed=key["seed"]): rows for key, rows in runs.items()})

    def accuracy(self, method: str, batch: int) -> Measured:
        """In percent."""
        return _last(self.runs(method, batch), method, "test_accuracy").percent

    def gain(self, method: str, batch: int) -> Measured:
        """Accuracy less that of the method's baseline."""
        return self.accuracy(method, batch).minus(self.accuracy(_baseline(method), batch))

    def gain_at_equal_loss(self, method: str, batch: int) -> Measured:
        """The same, each where its training loss first falls to the higher of the two last ones."""
        ours, theirs = self.runs(method, batch), self.runs(_baseline(method), batch)
        gains: dict[Key, float | None] = {}
        for seed in ours:
            curves = _course(ours[seed], method), _course(theirs[seed], CENTRALIZED)
            one, other = (first_crossing(curve, max(curve[-1][0] for curve in curves)) for curve in curves)
            diverged = "diverged" in {*ours[seed][-1], *theirs[seed][-1]}
            gains[seed] = None if diverged or one is None or other is None else 100 * (one - other)
        return Measured(gains)


def _baseline(method: str) -> str:
    return HEAVY[CENTRALIZED] if method in (HEAVY[RING], HEAVY[RING_ATC]) else CENTRALIZED


def _column(method: str, name: str) -> str:
    if method == AD_SAM:
        return f"average_direction_sam_{name}"
    return name if name == "lambda_max" else f"{name}_mean_model"


def _last(runs: Results, method: str, name: str) -> Measured:
    """The last values of the method's own model; a run that diverged has the accuracy 0, and no other value."""
    column = _column(method, name)
    return runs.final_or(0.0, column) if name == "test_accuracy" else runs.measure(lambda rows: rows[-1].get(column))


def _course(rows: History, method: str) -> list[tuple[float, float]]:
    """Training loss and test accuracy over the training."""
    loss, accuracy = _column(method, "train_loss"), _column(method, "test_accuracy")
    return [(row[loss], row[accuracy]) for row in rows if loss in row]


def report(settings: Settings, found: Results) -> Report:
    """The claims, a table for each batch, and accuracy against training loss."""
    tuned = Tuned(settings, found)
    tables = [_table(tuned, batch) for batch in settings.batches]
    figures = [_first_figure(tuned), *(_figure(tuned, batch) for batch in settings.batches)]
    claims = [*_claims(tuned)]
    answer = f"{_answer(settings, judged(claims))}\n\n{_details(tuned)}"
    return Report(claims, tables, figures, [*_notes(tuned)], answer, DEFINITIONS)


def _claims(tuned: Tuned) -> Iterator[Claim]:
    small, large = tuned.settings.batches[0], tuned.settings.batches[-1]
    gain = {method: tuned.gain(method, large) for method in tuned.settings.compared(large)}
    heavy = (HEAVY[RING], HEAVY[RING_ATC]) if tuned.settings.has_momentum else ()
    for method in (*heavy, RING, RING_ATC, AD_SAM):
        yield more_than(f"{method}: more accurate", gain[method], 0.0, "gain at the largest |B| > 0")
    for method in (RING, RING_ATC) if small < large else ():
        name, growth = f"{method}: the better, the larger the batch", gain[method].minus(tuned.gain(method, small))
        yield more_than(name, growth, 0.0, "gain at the largest |B| less that at the smallest > 0")
    for method in (RING, RING_ATC):
        name, equal = f"{method}: generalises alike", tuned.gain_at_equal_loss(method, large)
        yield between(name, equal, -0.5, 0.5, "gain at equal training loss, at the largest |B|, is 0 +- 0.5")
    if LAZY in gain:
        better = gain[LAZY].minus(gain[RING])
        yield more_than("lazy ring: above the ring", better, 0.0, "gain at the largest |B| less the ring's > 0")
    if heavy:
        yield more_than(MOMENTUM_HELPS, gain[HEAVY[CENTRALIZED]], 0.0, "gain at the largest |B| > 0", "control")
    if LAMB in gain:
        yield at_least("LAMB closes a gap", gain[LAMB], 1.0, "gain at the largest |B| >= 1", "control")
    yield between(SAME, tuned.gain(COMPLETE, large), -0.5, 0.5, "gain at the largest |B| is 0 +- 0.5", "control")


def _notes(tuned: Tuned) -> Iterator[str]:
    settings = tuned.settings
    yield f"Learning rates were tuned on {len(settings.tuning_seeds)} seeds."
    for batch in settings.batches:
        for method in settings.compared(batch):
            if remark := tuned.choice(method, batch).remark:
                yield f"{method}, |B| = {batch:,}: {remark}."
            if count := sum("diverged" in rows[-1] for rows in tuned.runs(method, batch).values()):
                yield f"{method}, |B| = {batch:,}: {count} of {settings.seeds} runs diverged, with the accuracy 0."
            if max(each := tuned.accuracy(method, batch).available) - min(each) > 10:
                listed = ", ".join(f"{accuracy:.1f}" for accuracy in each)
                yield f"{method}, |B| = {batch:,}: unstable at its tuned rate ({listed} %). Comparisons say little."


def _table(tuned: Tuned, batch: int) -> Table:
    rows = []
    for method in tuned.settings.compared(batch):
        runs = tuned.runs(method, batch)
        shown = [tuned.accuracy(method, batch), tuned.gain(method, batch), tuned.gain_at_equal_loss(method, batch)]
        shown += [_last(runs, method, "train_loss"), _last(runs, method, "lambda_max")]
        spread = runs.measure(lambda rows: next((row[SPREAD] for row in rows[1:] if SPREAD in row), None))
        rows.append((method, f"{tuned.lr(method, batch):g}", *(one.sample.cell() for one in shown), spread.mean))
    return Table(f"|B| = {batch:,}", COLUMNS, rows, "Means over seeds with 95 % intervals.")


def _figure(tuned: Tuned, batch: int) -> Figure:
    series = []
    for method in tuned.settings.compared(batch):
        ended = [rows for rows in tuned.runs(method, batch).values() if "diverged" not in rows[-1]]
        courses = zip(*(_course(rows[len(rows) // 2 :], method) for rows in ended), strict=True)
        points = [tuple(fmean(values) for values in zip(*at, strict=True)) for at in courses]
        series.append(Series(method, [loss for loss, _ in points], [100 * accuracy for _, accuracy in points]))
    title = f"Accuracy against training loss over the training, |B| = {batch:,}"
    return curves(title, series, "training loss", "test accuracy, %", "Its second half: means over seeds by epoch.")


def _first_figure(tuned: Tuned) -> Figure:
    large = tuned.settings.batches[-1]
    rows = {one: mean_interval(tuned.accuracy(one, large).available) for one in tuned.settings.compared(large)}
    marks = [rows[one].estimate or 0.0 for one in (CENTRALIZED, HEAVY[CENTRALIZED]) if one in rows]
    caption = "Each at its own learning rate; the lines mark centralized SGD. Means over seeds with 95 % intervals."
    return estimates(f"Test accuracy, |B| = {large:,}", rows, "per cent", caption, marks)


def _answer(settings: Settings, found: Mapping[str, Judged]) -> str:
    """Two sentences: both orders beside C-SGD with momentum, and without."""

    def compared(method: str) -> str:
        one = found[f"{method}: more accurate"]
        gain = one.interval.estimate or 0.0
        if one.verdict == "inconclusive":
            return f"not shown to differ ({gain:+.1f} points)"
        return f"{abs(gain):.1f} points {'more' if gain > 0 else 'less'} accurate"

    large = settings.batches[-1]
    ring, atc = (HEAVY[method] if settings.has_momentum else method for method in (RING, RING_ATC))
    first = (
        f"In {settings.steps(large):,} steps of a total batch of {large:,}, beside centralized SGD and all "
        f"{'with' if settings.has_momentum else 'without'} momentum, a ring is {compared(ring)}, and one that mixes "
        f"after the update (ATC) is {compared(atc)}."
    )
    if found[SAME].verdict == "refuted":
        return f"{first} This says little: the control, which must equal centralized SGD, does not."
    if not settings.has_momentum:
        return first
    gap = found[MOMENTUM_HELPS].interval.estimate or 0.0
    return (
        f"{first} Without momentum, which changes centralized SGD by {gap:+.1f} points, the ring is "
        f"{compared(RING)} and ATC is {compared(RING_ATC)}."
    )


def _details(tuned: Tuned) -> str:
    large, methods = tuned.settings.batches[-1], tuned.settings.methods
    baselines = (method for method in (CENTRALIZED, HEAVY[CENTRALIZED], LAMB) if method in methods)
    accuracies = "; ".join(f"{method} {tuned.accuracy(method, large).sample.cell()}" for method in baselines)
    equal = "; ".join(f"{one} {tuned.gain_at_equal_loss(one, large).sample.cell()}" for one in (RING, RING_ATC))
    return f"Centralized accuracies in %: {accuracies}. At equal training loss the gains are: {equal}."
