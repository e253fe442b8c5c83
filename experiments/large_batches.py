"""At large batches, is D-SGD more accurate than centralized SGD, and why?

Question   At a total batch of 8,192 D-SGD is reported to be up to five points more accurate than C-SGD. Does that hold
           on real images where each method has its own learning rate? What is due to the replicas' covariance Ξ, to the
           order of mixing and update, and to W?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): D-SGD finds flatter minima, however large the batch, and so
           generalises better. Cao et al. 2024 (arXiv 2406.20006): the order `consensus` is flatter,
           `adapt_then_combine` more accurate.
Measured   Test accuracy of the mean model on Fashion-MNIST after 15 epochs at any batch, with warm-up and cosine.
           Average-direction SAM (AD-SAM) on the ring's Ξ has that covariance alone. The lazy ring, W' = (I + W) / 2,
           has no negative eigenvalues. SAM, LAMB and post-local SGD are what others take for large batches.
           Accuracy at equal training loss separates generalisation from optimisation.
Tuning     As many learning rates for each method and batch, on images held out of the training set.
Controls   On the complete graph `adapt_then_combine` is C-SGD. LAMB, made for large batches, is more accurate, so that
           there is a gap to close.
Expect     At |B| = 8,192 the ring is flatter than C-SGD and less accurate; ATC is more accurate. The baseline is weak:
           no SGD has momentum, as the paper's have. AD-SAM's flatness is that at one learning rate, C-SGD's.
Takes      smoke 5 seconds; standard an hour of one core; long, a CNN, about four; paper needs a GPU.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise, product
from math import log
from statistics import fmean
from typing import Any

from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, HeldOut
from dsgd.errors import bad_value
from dsgd.gradients import Sam, WeightDiversity
from dsgd.metrics import Accuracy, Curvature
from dsgd.models import Cnn, Mlp, Model, ResNet18
from dsgd.reports import Series, curves
from dsgd.reports.estimates import estimates
from dsgd.statistics import Judged, mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.histories import History, judged, seeds_of
from dsgd.training import Cosine, Lamb, Run, Task

question = "At large batches, is D-SGD more accurate than centralized SGD, and why?"
accepts_divergence = True

CENTRALIZED, RING, RING_ATC, LAZY, AD_SAM = "C-SGD", "ring", "ring, ATC", "lazy ring", "AD-SAM"
LAMB, COMPLETE = "LAMB", "complete graph, ATC"
ATC, SPREAD = "adapt_then_combine", "half_trace_h_xi"
METHODS: dict[str, Mapping[str, Any]] = {
    CENTRALIZED: {"n": 1},
    RING: {},
    RING_ATC: {"algorithm": ATC},
    LAZY: {"weights": "lazy"},
    "SAM": {"n": 1, "gradient": Sam(0.05)},
    LAMB: {"n": 1, "optimizer": Lamb()},
    "post-local SGD": {"algorithm": ATC, "graph": "complete", "local": 8},
    COMPLETE: {"algorithm": ATC, "graph": "complete"},
}
MAIN = (CENTRALIZED, RING, RING_ATC)
COLUMNS = (
    *("method", "learning rate", "accuracy, %", "gain", "gain at equal training loss", "training loss", "λ_max"),
    *("tr(HΞ)/2 halfway", "flatness"),
)
DEFINITIONS = {
    "|B|": "the mini-batches of all replicas together",
    "w": "the mean of the replicas; accuracies are its own, on the test images",
    "gain": "accuracy less that of C-SGD with the same seed, in percentage points",
    "ATC": "the order adapt_then_combine; the others mix before the update, as Zhu et al. do",
    "AD-SAM": "a single model on the joint batch, whose gradient is averaged over N(0, Ξ) of the ring's replicas",
    "equal training loss": "where each model's training loss first falls to the higher of the two last ones",
    "λ_max": "the largest eigenvalue of the Hessian H of the training loss at w",
    "flatness": "log of λ_max over C-SGD's, both at C-SGD's learning rate; negative is flatter",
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

    def __post_init__(self) -> None:
        if unknown := [method for method in self.methods if method not in METHODS]:
            raise bad_value("methods", unknown[0], f"one of {', '.join(map(repr, METHODS))}")
        if not {*MAIN} <= {*self.methods}:
            raise bad_value("methods", list(self.methods), f"also those of the claims: {', '.join(map(repr, MAIN))}")
        if not self.batches or max(self.batches) != self.batches[-1] or min(self.batches) != self.batches[0]:
            raise bad_value("batches", list(self.batches), "at least one, the smallest first and the largest last")
        if LAMB in self.methods and len(self.lamb_lrs) < len(self.batches):
            raise bad_value("lamb_lrs", list(self.lamb_lrs), f"a list of rates for each of {len(self.batches)} batches")

    def steps(self, batch: int) -> int:
        """The steps of a run at a total batch."""
        return self.epochs * self.train_size // batch

    def rates(self, method: str, batch: int) -> tuple[float, ...]:
        """The learning rates that are tried."""
        if method == LAMB:
            return self.lamb_lrs[self.batches.index(batch)]
        return self.large_lrs if self.large_lrs and batch == self.batches[-1] else self.lrs

    def compared(self, batch: int) -> list[str]:
        """All methods that are measured; AD-SAM, which is slow, runs beside the ring at the largest batch alone."""
        return [*self.methods, *([AD_SAM] if batch == self.batches[-1] else [])]

    def by_cause(self, method: str, batch: int) -> bool:
        """Whether a method also runs at C-SGD's learning rate, for the causes of its flatness."""
        return method in (RING, AD_SAM, LAZY, RING_ATC) and batch == self.batches[-1]


TINY = Settings(2, 10, data=Digits(), train_size=800, held_out=200, model=Mlp((8,), "relu"), n=4, batches=(32, 128))
CNN = Settings(5, looks=2, model=Cnn((8, 16), "relu", strided=True), methods=MAIN, tuning_seeds=(0, 1), examples=1000)
PAPER = Settings(3, data=Cifar10(), train_size=45_000, held_out=5000, model=ResNet18(norm="batch"), epochs=100)
presets = {
    "smoke": replace(TINY, epochs=4, lrs=(0.2, 0.8), lamb_lrs=((0.02, 0.04),) * 2, tuning_seeds=(0,), examples=64),
    "standard": Settings(),
    "long": replace(CNN, lrs=(0.28, 0.4, 0.57, 0.8, 1.13), large_lrs=(0.14, 0.2, 0.28, 0.4, 0.57)),
    "paper": replace(PAPER, batches=(1024, 8192), lrs=(0.1, 0.2, 0.4, 0.8), tuning_seeds=(0,)),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs: every method at every batch and learning rate."""
    make = partial(_run, settings, HeldOut(settings.data, settings.held_out))
    found: dict[Key, Run] = {}
    for method, batch in product(settings.methods, settings.batches):
        rates = settings.rates(method, batch)
        found |= grid(make, method=[method], batch=[batch], lr=rates, seed=settings.tuning_seeds)
    return parts(tuning=found)


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The judged runs: every method at its best learning rate, some also at that of C-SGD, and the control."""
    tuned = Tuned(settings, found)
    data = replace(settings.data, train_size=settings.train_size)
    make = partial(_run, settings, data, final=True)
    chosen: dict[Key, Run] = {}
    for batch in settings.batches:
        theirs = tuned.lr(CENTRALIZED, batch)
        for method in settings.compared(batch):
            rates = {tuned.lr(method, batch), *([theirs] if settings.by_cause(method, batch) else [])}
            chosen |= grid(make, method=[_runs_as(method)], batch=[batch], lr=sorted(rates), seed=seeds_of(settings))
    chosen |= grid(make, method=[COMPLETE], batch=[batch], lr=[theirs], seed=seeds_of(settings))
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
        **knobs,
    )


@dataclass(frozen=True)
class Tuned:
    """The runs by method and batch, at the method's best learning rate if no other is given."""

    settings: Settings
    found: Results

    def lr(self, method: str, batch: int) -> float:
        """The learning rate with the highest accuracy on held-out images; of equal ones the lowest."""
        if method == COMPLETE:
            return self.lr(CENTRALIZED, batch)
        runs = self.found.select(part="tuning", method=_runs_as(method), batch=batch)
        return _last(runs, method, "test_accuracy").best("lr")

    def is_on_a_cliff(self, method: str, batch: int) -> bool:
        """Whether the rate above the best one has less than half of its accuracy on held-out images."""
        runs, best = self.found.select(part="tuning", method=_runs_as(method), batch=batch), self.lr(method, batch)
        above = min((lr for lr in runs.values_of("lr") if lr > best), default=best)
        ours, next_ = (_last(runs.select(lr=lr), method, "test_accuracy").mean or 0.0 for lr in (best, above))
        return next_ < ours / 2

    def runs(self, method: str, batch: int, lr: float | None = None) -> Results:
        """The judged runs, one a seed."""
        at = self.lr(method, batch) if lr is None else lr
        runs = self.found.select(part="verdict", method=_runs_as(method), batch=batch, lr=at)
        return Results({Key(seed=key["seed"]): rows for key, rows in runs.items()})

    def accuracy(self, method: str, batch: int) -> Measured:
        """In percent."""
        return _last(self.runs(method, batch), method, "test_accuracy").percent

    def gain(self, method: str, batch: int) -> Measured:
        """Accuracy less that of C-SGD."""
        return self.accuracy(method, batch).minus(self.accuracy(CENTRALIZED, batch))

    def gain_at_equal_loss(self, method: str, batch: int) -> Measured:
        """The same, each where its training loss first falls to the higher of the two last ones."""
        ours, theirs = self.runs(method, batch), self.runs(CENTRALIZED, batch)
        gains: dict[Key, float | None] = {}
        for seed in ours:
            curves = _course(ours[seed], method), _course(theirs[seed], CENTRALIZED)
            one, other = (_accuracy_at(max(curve[-1][0] for curve in curves), curve) for curve in curves)
            diverged = "diverged" in {*ours[seed][-1], *theirs[seed][-1]}
            gains[seed] = None if diverged or one is None or other is None else 100 * (one - other)
        return Measured(gains)

    def flatness(self, method: str, batch: int) -> Measured:
        """log of λ_max over C-SGD's, both at C-SGD's learning rate."""
        lr = self.lr(CENTRALIZED, batch)
        ours, theirs = (_last(self.runs(one, batch, lr), one, "lambda_max") for one in (method, CENTRALIZED))
        return ours.over(theirs).map(log)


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


def _accuracy_at(loss: float, course: list[tuple[float, float]]) -> float | None:
    """The test accuracy where the training loss first falls to `loss`, between two measurements if need be."""
    for (before, low), (after, high) in pairwise(course):
        if after <= loss < before:
            return low + (high - low) * (before - loss) / (before - after)
    return None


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
    for method in (RING, RING_ATC, AD_SAM):
        yield gain[method].sample.claim(f"{method}: more accurate", "claim", 0.0, None, "gain at the largest |B| > 0")
    for method in (RING, RING_ATC) if small < large else ():
        growth = gain[method].minus(tuned.gain(method, small)).sample
        criterion = "gain at the largest |B| less that at the smallest > 0"
        yield growth.claim(f"{method}: the better, the larger the batch", "claim", 0.0, None, criterion)
    for method in (RING, RING_ATC, AD_SAM):
        flatness = tuned.flatness(method, large).sample
        yield flatness.claim(f"{method}: flatter", "claim", None, 0.0, "flatness at the largest |B| < 0")
    for method in (RING, RING_ATC):
        equal = tuned.gain_at_equal_loss(method, large).sample
        criterion = "gain at equal training loss, at the largest |B|, is 0 +- 0.5"
        yield equal.claim(f"{method}: generalises alike", "claim", -0.5, 0.5, criterion)
    if LAZY in gain:
        better = gain[LAZY].minus(gain[RING]).sample
        yield better.claim(
            "lazy ring: above the ring", "claim", 0.0, None, "gain at the largest |B| less the ring's > 0"
        )
    if LAMB in gain:
        yield gain[LAMB].sample.claim("LAMB closes a gap", "control", 1.0, None, "gain at the largest |B| >= 1")
    same = tuned.gain(COMPLETE, large).sample
    yield same.claim("complete graph, ATC: C-SGD", "control", -0.5, 0.5, "gain at the largest |B| is 0 +- 0.5")


def _notes(tuned: Tuned) -> Iterator[str]:
    settings = tuned.settings
    yield f"Learning rates were tuned on {len(settings.tuning_seeds)} seeds."
    for batch in settings.batches:
        for method in settings.compared(batch):
            if tuned.lr(method, batch) not in settings.rates(method, batch)[1:-1]:
                yield f"{method}, |B| = {batch:,}: the best learning rate is at an end of those tried."
            if tuned.is_on_a_cliff(method, batch):
                yield f"{method}, |B| = {batch:,}: the next higher rate fails in tuning, so the tuned one is at risk."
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
        flatness = str(tuned.flatness(method, batch)) if tuned.settings.by_cause(method, batch) else ""
        rows.append((method, f"{tuned.lr(method, batch):g}", *map(str, shown), spread.mean, flatness))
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
    gains = {one: tuned.gain(one, large).available for one in tuned.settings.compared(large) if one != CENTRALIZED}
    rows = {method: mean_interval(values) for method, values in gains.items()}
    caption = "Each at its own learning rate; no SGD has momentum. Means over seeds with 95 % intervals."
    return estimates(f"Gain over centralized SGD, |B| = {large:,}", rows, "points of test accuracy", caption)


def _answer(settings: Settings, found: Mapping[str, Judged]) -> str:
    """Two sentences: both orders beside C-SGD, and how good that baseline is."""

    def compared(claim: str) -> str:
        gain = found[claim].interval.estimate or 0.0
        if found[claim].verdict == "inconclusive":
            return f"not shown to differ ({gain:+.1f} points)"
        return f"{abs(gain):.1f} points {'more' if gain > 0 else 'less'} accurate"

    baseline = "No stronger baseline was trained."
    if lamb := found.get("LAMB closes a gap"):
        weak = "That baseline is weak: centralized" if lamb.verdict == "supported" else "Centralized"
        baseline = f"{weak} LAMB is {compared(lamb.claim.name)}."
    if found[f"{COMPLETE}: C-SGD"].verdict == "refuted":
        baseline = "This says little: the control, which must equal centralized SGD, does not."
    large = settings.batches[-1]
    return (
        f"Beside centralized SGD without momentum, in {settings.steps(large):,} steps of a total batch of {large:,}, "
        f"a ring is {compared(f'{RING}: more accurate')}, and one that mixes after the update (ATC) is "
        f"{compared(f'{RING_ATC}: more accurate')}. {baseline}"
    )


def _details(tuned: Tuned) -> str:
    large = tuned.settings.batches[-1]
    equal, flat = (
        "; ".join(f"{method} {of(method, large)}" for method in (RING, RING_ATC))
        for of in (tuned.gain_at_equal_loss, tuned.flatness)
    )
    return (
        f"C-SGD has an accuracy of {tuned.accuracy(CENTRALIZED, large)} %. At equal training loss the gains are: "
        f"{equal}.\n\nAt C-SGD's learning rate of {tuned.lr(CENTRALIZED, large):g}, log λ_max less C-SGD's is: {flat}; "
        f"AD-SAM, which borrows the ring's Ξ, {tuned.flatness(AD_SAM, large)}. This says nothing of other rates."
    )
