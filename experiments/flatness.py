"""When does average-direction SAM explain D-SGD's flatness, and why do large batches not weaken it?

Question   D-SGD ends flatter than centralized SGD (C-SGD). Does a single model that trains by average-direction SAM
           (AD-SAM) end as flat? What keeps the replicas apart when a large batch takes their noise away?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): D-SGD is AD-SAM, and its regulariser does not vanish with the
           batch. Ours is the condition. The replicas' disagreement is unstable from the sharpness (1 + mu_min) / lr on,
           with mu_min the smallest eigenvalue of W. Below that edge noise feeds the spread, and at it instability does.
Measured   The runs of `dsgd.equivalence` on Fashion-MNIST, with the twin `own_spread` and the metric `regulariser`
           added. Every batch has the same rate and steps, with warm-up and cosine.
Controls   Below the edge the regulariser falls as 1 / |B| and flattens nothing. Isotropic noise with the trace of Xi
           flattens nothing at the edge.
Expect     At the edge the twin has the ring's flatness, at every batch. At four times that rate it has lost it, unless
           its spread evolves around itself. The CNN overshoots the edge, which is that of linear theory.
Takes      smoke 5 seconds; standard an hour and a quarter on one core; long, a CNN, two hours.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import log
from typing import TYPE_CHECKING, Any

from dsgd.analysis.histories import History
from dsgd.data import DataSource, Digits, FashionMnist
from dsgd.errors import bad_value
from dsgd.gradients import WeightDiversity
from dsgd.gradients.covariance import Isotropic
from dsgd.metrics import Accuracy, Consensus, Explained, Regulariser, StabilityEdge
from dsgd.models import Cnn, Mlp, Model
from dsgd.reports.figures import INK, canvas, rendered
from dsgd.reports.plots import add_legend, floats, legend_entries, look, plain_log_ticks
from dsgd.sam_equivalence.findings import interval
from dsgd.sam_equivalence.plan import Plan
from dsgd.settings.twins import twin_name
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table
from dsgd.study.answers import Verdicts
from dsgd.study.claims import at_least, at_most, between, caveats, less_than
from dsgd.training import Cosine, Run, Sgd, Task

if TYPE_CHECKING:
    from matplotlib.axes import Axes

question = "When does average-direction SAM explain D-SGD's flatness, and why do large batches not weaken it?"
accepts_divergence = True

RING, LAZY, COMPLETE, ATC, SMOOTH, MOMENTUM = "ring", "lazy ring", "complete graph", "ring, ATC", "GELU", "momentum"
VARIANTS: dict[str, Mapping[str, Any]] = {
    RING: {},
    LAZY: {"weights": "lazy"},
    COMPLETE: {"graph": "complete"},
    ATC: {"algorithm": "adapt_then_combine"},
    SMOOTH: {},
    MOMENTUM: {"optimizer": Sgd(0.9)},
}
# The models of a run, by how their columns begin
LANCZOS_STEPS = 16
DSGD, CENTRALIZED, ROTATED, OWN, NOISE = "", "centralized_", "rotated_", "own_spread_", "average_direction_sam_"
LABELS = {DSGD: "D-SGD on a ring", ROTATED: "SAM twin with the ring's spread", OWN: "SAM twin with its own spread"}
MARGIN = 0.15  # within which two flatnesses are the same: a quarter of the ring's in the pilot
POWER, POWER_BELOW = "at the edge the batch does not matter", "below the edge the regulariser falls as 1 / |B|"
DEFINITIONS = {
    "|B|": "the mini-batches of all replicas together",
    "flatness": "log of a model's λ_max over C-SGD's at the end, on the same mini-batches; negative is flatter",
    "λ_max": "the largest eigenvalue of the Hessian of the training loss, at the mean of the replicas or at a twin",
    "edge": "the largest lr·λ_max at which a step is stable: 1 + μ_min for D-SGD without momentum, 2 for C-SGD",
    "μ_min": "the smallest eigenvalue of W: −1/3 for the ring, 0 for the complete graph, 1/3 for the lazy ring",
    "regulariser": "the mean rise of the loss from a model w to w ± δ halfway, with the replicas' deviations δ",
    "AD-SAM": "the twin rotated: one model, whose gradients are taken at random points with the replicas' covariance Ξ",
    "own spread": "the same with deviations that evolve around the twin itself; it is near D-SGD by construction",
    "ATC": "the order adapt_then_combine; all others mix before the update, as Zhu et al. do",
    "lr": "the peak of the cosine schedule; lr·λ_max has the learning rate of the step at which it is measured",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. `below`, `edge` and `above` are rates beside the ring's edge; the others only are shown."""

    seeds: int = 10
    seed: int = 2000
    looks: int = 1
    data: DataSource = field(default_factory=lambda: FashionMnist(50_000))
    model: Model = field(default_factory=lambda: Mlp((64,), "relu"))
    smooth: Model = field(default_factory=lambda: Mlp((64,), "gelu"))
    n: int = 16
    steps: int = 91
    batch: int = 8192
    batches: tuple[int, ...] = (512, 2048, 32_768)  # further totals, at the rates `below` and `edge`
    below: float = 0.025
    edge: float = 0.1
    above: tuple[float, ...] = (0.2, 0.4)
    other_lrs: tuple[float, ...] = (0.05,)
    momentum_lrs: tuple[float, ...] = (0.05, 0.2)
    variants: bool = True  # at the rate `edge`: other graphs, ATC, the smooth model, and isotropic noise
    examples: int = 1000

    def __post_init__(self) -> None:
        if not self.above or not self.below < self.edge < self.above[0] or [*self.above] != sorted({*self.above}):
            raise bad_value("above", list(self.above), "ascending rates, with below < edge < the first of them")
        if self.n < 3:
            raise bad_value("n", self.n, "at least 3, for the twin rotated")
        if self.steps < 2:
            raise bad_value("steps", self.steps, "at least 2, to measure halfway")

    @property
    def totals(self) -> list[int]:
        """All total batches, ascending."""
        return sorted({self.batch, *self.batches})

    @property
    def lrs(self) -> list[float]:
        """All rates of the ring without momentum, ascending."""
        return sorted({self.below, self.edge, *self.above, *self.other_lrs})

    def cells(self) -> Iterator[tuple[str, float, int]]:
        """The variant, rate and total batch of the runs of one seed."""
        for lr in self.lrs:
            yield from ((RING, lr, total) for total in (self.totals if lr in (self.below, self.edge) else [self.batch]))
        yield from ((name, self.edge, self.batch) for name in (COMPLETE, LAZY, ATC, SMOOTH) if self.variants)
        yield from ((MOMENTUM, lr, self.batch) for lr in self.momentum_lrs)


TINY = Settings(2, 10, data=Digits(), model=Mlp((4,), "relu"), smooth=Mlp((4,), "gelu"), n=4, steps=4, examples=8)
CNN = Settings(model=Cnn((8, 16), "relu", strided=True), batches=(), other_lrs=(), momentum_lrs=(), variants=False)
presets = {
    "smoke": replace(TINY, seeds=1, batch=64, batches=(16,), other_lrs=()),
    "standard": Settings(),
    "long": replace(CNN, below=0.0125, edge=0.05, above=(0.2,), examples=500),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The runs that `dsgd.equivalence` trains for each cell, seed by seed."""
    planned = {cell: _planned(settings, *cell) for cell in settings.cells()}
    return {
        Key(variant=variant, lr=lr, batch=batch, seed=seeded[k].seed): seeded[k]
        for k in range(settings.seeds)
        for (variant, lr, batch), seeded in planned.items()
    }


def _planned(settings: Settings, variant: str, lr: float, batch: int) -> list[Run]:
    knobs = dict(VARIANTS[variant])
    is_control = settings.variants and (variant, lr, batch) == (RING, settings.edge, settings.batch)
    run = Run(
        task=Task(settings.data),
        model=settings.smooth if variant == SMOOTH else settings.model,
        topology={"n": settings.n, "graph": knobs.pop("graph", "ring"), "weights": knobs.pop("weights", "auto")},
        learning_rate=Cosine(lr, warmup=settings.steps // 10),
        steps=settings.steps,
        seed=settings.seed,
        twins=("own_spread", *([WeightDiversity(Isotropic())] if is_control else [])),
        fair_twins=True,
        evaluation="full",
        **knobs,
    )
    plan = Plan(run, settings.seeds, (batch,), points=2, examples=settings.examples)
    metrics = (
        Consensus(every=plan.every),
        Accuracy(every=0, replicas=False),
        Explained(settings.examples, every=plan.every),
        StabilityEdge(settings.examples, LANCZOS_STEPS, replicas=False, every=plan.every, twins=True),
        Regulariser(settings.examples, plan.every),
    )
    twins = tuple(twin for twin in plan.first.twins if twin_name(twin) != "antithetic_rotation")
    return [replace(one, metrics=metrics, twins=twins) for one in plan.runs[batch]]


@dataclass(frozen=True)
class Cell:
    """The runs of one variant, rate and batch. Each value is one a seed, and unavailable if a model diverged."""

    runs: Results

    def last(self, column: str) -> Measured:
        return self.runs.measure(lambda rows: rows[-1].get(column))

    def halfway(self, column: str) -> Measured:
        def of(rows: History) -> float | None:
            return None if "diverged" in rows[-1] else next(row.get(column) for row in rows if row["step"])

        return self.runs.measure(of)

    def flatness(self, whose: str = DSGD) -> Measured:
        ratio = self.last(f"{whose}edge_lambda_max").over(self.last(f"{CENTRALIZED}edge_lambda_max"))
        return ratio.map(lambda value: log(value) if value > 0 else None)

    def missed(self, whose: str) -> Measured:
        """A twin's flatness less D-SGD's."""
        return self.flatness(whose).minus(self.flatness())

    def times_lr(self, column: str) -> Measured:
        return Measured.across([self.halfway(column), self.halfway("lr")], lambda pair: pair[0] * pair[1])


@dataclass(frozen=True)
class Cells:
    """All cells of the study."""

    settings: Settings
    found: Results

    def at(self, lr: float, batch: int | None = None, variant: str = RING) -> Cell:
        chosen = self.found.select(variant=variant, lr=lr, batch=batch or self.settings.batch)
        return Cell(Results({Key(seed=key["seed"]): rows for key, rows in chosen.items()}))

    def power(self, lr: float) -> Measured:
        """The slope of the regulariser over the batch, in logarithms."""
        return Cell(self.found.select(variant=RING, lr=lr)).halfway("regulariser").power("batch")


def report(settings: Settings, found: Results) -> Report:
    """The claims, the figure, and all cells."""
    cells = Cells(settings, found)
    claims = [*_claims(cells), *_of_variants(cells), *_of_momentum(cells), *_controls(cells)]
    edge = _mean(cells.at(settings.edge).times_lr("edge_predicted"), 2)
    answer = f"{_answer(settings, Verdicts.of(claims), edge)}\n\n{caveats(claims)}"
    lost = [str(key) for key, rows in found.items() if "diverged" in rows[-1]]
    notes = [f"D-SGD or a twin diverged in: {'; '.join(lost)}."] if lost else []
    return Report(claims, _tables(cells), [_figure(cells)], notes, answer, DEFINITIONS)


def _same(name: str, missed: Measured, twin: str = "AD-SAM's", margin: float = MARGIN) -> Claim:
    return between(name, missed, -margin, margin, f"{twin} flatness less D-SGD's is 0 +- {margin:g}")


def _claims(cells: Cells) -> Iterator[Claim]:
    settings, edge = cells.settings, cells.settings.edge
    for total in settings.totals:
        cell = cells.at(edge, total)
        yield at_most(f"the ring is flatter, |B| = {total:,}", cell.flatness(), -0.4, "flatness at the edge <= -0.4")
        yield _same(f"AD-SAM has its flatness, |B| = {total:,}", cell.missed(ROTATED))
    if len(settings.totals) > 1:
        yield between(POWER, cells.power(edge), -0.25, 0.25, "the regulariser's power in |B| is 0 +- 0.25")
    for lr in (edge, *settings.above[:-1]):
        near = cells.at(lr).times_lr("edge_lambda_max")
        yield between(f"the ring sits at its edge, lr {lr:g}", near, 0.6, 0.9, "lr·λ_max halfway is 0.6 to 0.9")
    for lr in settings.above:
        yield _same(f"with its own spread also at lr {lr:g}", cells.at(lr).missed(OWN), "its")
    criterion = f"AD-SAM's flatness less D-SGD's >= {MARGIN:g}"
    yield at_least(f"with the ring's spread not at lr {lr:g}", cells.at(lr).missed(ROTATED), MARGIN, criterion)


def _of_variants(cells: Cells) -> Iterator[Claim]:
    if not cells.settings.variants:
        return
    complete, lazy, atc, smooth = (cells.at(cells.settings.edge, variant=one) for one in (COMPLETE, LAZY, ATC, SMOOTH))
    criterion = "the complete graph's flatness less the lazy ring's < 0"
    yield less_than("μ_min counts, not the spectral gap", complete.flatness().minus(lazy.flatness()), 0.0, criterion)
    yield between("ATC, with C-SGD's edge, is not flatter", atc.flatness(), -MARGIN, MARGIN, "flatness is 0 +- 0.15")
    yield at_most("GELU: the ring is flatter", smooth.flatness(), -0.4, "flatness at the edge <= -0.4")
    yield _same("GELU: AD-SAM has its flatness", smooth.missed(ROTATED))


def _of_momentum(cells: Cells) -> Iterator[Claim]:
    for k, lr in enumerate(cells.settings.momentum_lrs):
        cell = cells.at(lr, variant=MOMENTUM)
        criterion = "flatness is -0.4 to -0.05"
        yield between(f"momentum, lr {lr:g}: the ring is a little flatter", cell.flatness(), -0.4, -0.05, criterion)
        if k == 0:  # the ring's flatness is small there, so the usual margin would hold for C-SGD too
            yield _same(f"momentum, lr {lr:g}: AD-SAM has its flatness", cell.missed(ROTATED), margin=0.05)


def _controls(cells: Cells) -> Iterator[Claim]:
    settings = cells.settings
    if len(settings.totals) > 1:
        criterion = "its power in |B| is -1 +- 0.25"
        yield between(POWER_BELOW, cells.power(settings.below), -1.25, -0.75, criterion, "control")
    for total in settings.totals:
        name, flatness = f"below the edge nothing flattens, |B| = {total:,}", cells.at(settings.below, total).flatness()
        yield between(name, flatness, -0.05, 0.05, "flatness is 0 +- 0.05", "control")
    if settings.variants:
        name, flatness = "isotropic noise of Ξ's trace does not flatten", cells.at(settings.edge).flatness(NOISE)
        yield between(name, flatness, -MARGIN, MARGIN, "its flatness at the edge is 0 +- 0.15", "control")


def _answer(settings: Settings, found: Verdicts, edge: str) -> str:
    """A sentence on the flatness, and one on the batch or, without several, on the largest rate."""
    flatter, same, below = (
        [f"{name}, |B| = {total:,}" for total in settings.totals]
        for name in ("the ring is flatter", "AD-SAM has its flatness", "below the edge nothing flattens")
    )
    if found.count("refuted", *below):
        return "A control failed: the ring's sharpness is not C-SGD's at the rate that should be below its edge."
    near = f"the ring sits at its edge, lr {settings.edge:g}"
    first = (
        f"At the learning rate {settings.edge:g} the ring {found.verb('stay', near)} near its edge of stability "
        f"(lr·λ_max {found.number(near)}, edge {edge}), and the log of its sharpness over C-SGD's is "
        f"{found.number(*flatter)}; average-direction SAM {found.verb('match', *same)} that to within {MARGIN:g}."
    )
    if len(settings.totals) == 1:
        lr = f"{settings.above[-1]:g}"
        own = found.verb("match", f"with its own spread also at lr {lr}")
        missed = found.number(f"with the ring's spread not at lr {lr}")
        return f"{first} At {lr} SAM with the ring's spread misses it by {missed}, and SAM with its own {own} it."
    return (
        f"{first} From a total batch of {settings.totals[0]:,} to {settings.totals[-1]:,} the regulariser "
        f"{found.verb('keep', POWER)} most of its size at the edge (power {found.number(POWER)}), and "
        f"{found.verb('fall', POWER_BELOW)} as 1 / |B| below it (power {found.number(POWER_BELOW)})."
    )


def _tables(cells: Cells) -> list[Table]:
    flat: list[Sequence[Any]] = []
    others: list[Sequence[Any]] = []
    for variant, lr, batch in cells.settings.cells():
        cell, named = cells.at(lr, batch, variant), (variant, f"{lr:g}", f"{batch:,}")
        flat.append(
            (*named, *(cell.flatness(whose).sample.cell() for whose in LABELS), cell.halfway("regulariser").mean)
        )
        sharpness = ("edge_predicted", "edge_lambda_max", f"{CENTRALIZED}edge_lambda_max")
        accuracies = ("test_accuracy_mean_model", *(f"{twin}test_accuracy" for twin in (CENTRALIZED, ROTATED, OWN)))
        means = [_mean(cell.times_lr(column), 2) for column in sharpness]
        means += [_mean(cell.halfway("explained_share").percent, 0)]
        others.append((*named, *means, *(_mean(cell.last(column).percent, 1) for column in accuracies)))
    cell_names = ("variant", "lr", "|B|")
    of_others = ("edge", "D-SGD's", "C-SGD's", "share, %", "D-SGD, %", "C-SGD, %", "AD-SAM, %", "own spread, %")
    said = (
        "Means over seeds. Halfway: D-SGD's stability threshold, lr·λ_max of D-SGD and C-SGD, and the "
        "fraction of the gradient difference that AD-SAM explains. At the end: test accuracies."
    )
    columns = (*cell_names, "D-SGD", "AD-SAM", "own spread", "regulariser")
    return [
        Table(
            "Flatness", columns, flat, "Means over seeds with 95 % confidence intervals; the regulariser is D-SGD's."
        ),
        Table("Stability and accuracy", (*cell_names, *of_others), others, said),
    ]


def _mean(found: Measured, digits: int) -> str:
    return "not available" if found.mean is None else f"{found.mean:.{digits}f}"


def _figure(cells: Cells) -> Figure:
    settings, several = cells.settings, len(cells.settings.totals) > 1
    with canvas(3.9, 10.5 if several else 6.4) as (drawing, whole):
        whole.remove()
        *by_batch, by_rate = drawing.subplots(1, 3 if several else 1, squeeze=False)[0]
        for whose in LABELS:
            _curve(by_rate, whose, {lr: cells.at(lr).flatness(whose) for lr in settings.lrs})
        _frame(by_rate, f"Flatness at a batch of {settings.batch:,}", "learning rate", settings.lrs)
        if by_batch:
            _over_batches(cells, *by_batch)
        add_legend(drawing, legend_entries(by_rate), loc="outside lower center", ncols=3 if several else 2)
        caption = (
            "Flatness is the log of λ_max over that of centralized SGD; negative is flatter. The regulariser is the "
            "rise of each model's loss under the ring's covariance. Means over seeds with 95 % confidence intervals."
        )
        return rendered(drawing, "Regulariser and flatness" if several else "Flatness", caption)


def _over_batches(cells: Cells, regulariser: Axes, flatness: Axes) -> None:
    settings = cells.settings
    for lr, regime in ((settings.below, "below the edge"), (settings.edge, "at the edge")):
        of = {total: cells.at(lr, total) for total in settings.totals}
        for whose in LABELS:
            rises = _curve(regulariser, whose, {at: cell.halfway(f"{whose}regulariser") for at, cell in of.items()})
            flat = _curve(flatness, whose, {at: cell.flatness(whose) for at, cell in of.items()})
        below = lr == settings.below
        for axes, y, lift in ((regulariser, rises[0], 10 if below else -24), (flatness, flat[0], -22 if below else 26)):
            where: dict[str, Any] = {"xytext": (0, lift), "textcoords": "offset points", "fontsize": 10}
            axes.annotate(f"{regime}, lr {lr:g}", (settings.totals[0], y), **where)
    _frame(flatness, "Flatness", "total batch", settings.totals)
    _frame(regulariser, "Regulariser", "total batch", settings.totals, logarithmic=True)


def _curve(axes: Axes, whose: str, points: Mapping[Any, Measured]) -> list[float]:
    """Draw a model's means with their intervals, and return the means. The twins often lie on D-SGD."""
    found = [interval(one.available) for one in points.values()]
    y, lo, hi = (floats(ends) for ends in zip(*((one.estimate, one.lo, one.hi) for one in found), strict=True))
    size = {"linewidth": 3, "markersize": 8} if whose == DSGD else {"linestyle": "--", "markersize": 4}
    style = look(list(LABELS).index(whose), LABELS[whose]) | size
    axes.plot(list(points), y, **style)
    axes.fill_between(list(points), lo, hi, color=style["color"], alpha=0.2, linewidth=0)
    return y


def _frame(axes: Axes, title: str, xlabel: str, ticks: Sequence[float], logarithmic: bool = False) -> None:
    axes.set(title=title, xlabel=xlabel, xscale="log")
    if logarithmic:
        axes.set(ylabel="rise of the loss", yscale="log" if axes.dataLim.ymax > 0 else "linear")
    else:
        axes.set(ylabel="log sharpness over centralized SGD's")
        axes.axhline(0, color=INK, linestyle=(0, (1, 2)), linewidth=1.2)
    plain_log_ticks(axes)
    axes.set_xticks(ticks, [f"{tick:,g}" for tick in ticks])
    axes.set_xticks([], minor=True)
