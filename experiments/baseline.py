"""Does the centralized baseline spectral_sam predict D-SGD's sharpness, and where do non-IID data end the flatness?

Question   spectral_sam trains one model and knows the graph by its spectrum alone. Does it end as sharp as D-SGD, over
           graphs and batch sizes, below and at the stability threshold? From IID to Dirichlet(0.1), where does D-SGD
           stop being flatter than centralized SGD (C-SGD), and does the heterogeneity term say so?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): D-SGD is average-direction SAM if all nodes have the same loss. The
           baseline and the heterogeneity term are ours.
Measured   D-SGD on Fashion-MNIST with the twins centralized and spectral_sam, with warm-up and cosine decay. On shards
           also the terms of G_D - g, at four points. Six held-out settings vary model, graph, n, order and optimizer.
Controls   C-SGD must miss D-SGD's sharpness at the threshold, and the baseline must miss it on Dirichlet(0.1).
Expect     The baseline is within 0.15 of D-SGD's log sharpness on IID data. D-SGD stays flatter down to Dirichlet(0.3),
           and is not at 0.1, where the heterogeneity term cancels SAM's term.
Takes      smoke 5 seconds; standard an hour on one core.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from math import log, prod
from statistics import correlation
from typing import TYPE_CHECKING, Any

from dsgd.analysis.histories import History
from dsgd.data import DataSource, Digits, Dirichlet, FashionMnist, Shards
from dsgd.errors import bad_value
from dsgd.metrics import Accuracy, Explained, Metric, StabilityEdge
from dsgd.models import Cnn, Mlp, Model
from dsgd.reports.figures import INK, canvas, rendered
from dsgd.reports.plots import add_legend, floats, legend_entries, look
from dsgd.sam_equivalence.findings import interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table
from dsgd.study.answers import Verdicts
from dsgd.study.claims import at_least, at_most, between, caveats
from dsgd.training import Cosine, Run, Sgd, Task

if TYPE_CHECKING:
    from matplotlib.axes import Axes

question = "Does spectral_sam predict D-SGD's sharpness, and where do non-IID data end D-SGD's flatness?"
accepts_divergence = True

DSGD, BASELINE, CENTRALIZED = "", "spectral_sam_", "centralized_"  # the prefixes of the models' columns
BELOW, AT, HELD_OUT, SHARDED = "below the threshold", "at the threshold", "held-out", "shards"
MARGIN, MISS = 0.15, 0.4  # differences of log sharpness that count as none, and as a clear miss
RANDOM = "random shards"
TRACKS = "the cancelled fraction tracks the flatness"
DOTTED: dict[str, Any] = {"color": INK, "linestyle": (0, (1, 2)), "linewidth": 1.2}


def _setting(model: Model, graph: str, n: int, batch_size: int, lr: float, steps: int, **more: Any) -> dict[str, Any]:
    return {"model": model, "topology": graph, "n": n, "batch_size": batch_size, "lr": lr, "steps": steps, **more}


# None of these had a part in the design of the baseline. They were committed before their first run.
HELD_OUT_SETTINGS = {
    "CNN, ring of 8": _setting(Cnn((8, 16), "relu", strided=True), "ring", 8, 64, 0.05, 200),
    "GELU MLP 200, hypercube of 16": _setting(Mlp((200,), "gelu"), "hypercube", 16, 32, 0.08, 150),
    "ReLU MLP 96-48, ring of 32": _setting(Mlp((96, 48), "relu"), "ring", 32, 32, 0.1, 200),
    "tanh MLP 100, 4-regular graph of 24": _setting(Mlp((100,), "tanh"), "random_regular", 24, 32, 0.2, 150),
    "Nesterov, hypercube of 8": _setting(Mlp((100,), "relu"), "hypercube", 8, 64, 0.05, 200, optimizer=Sgd(0.9, True)),
    "adapt_then_combine with momentum, path of 12": _setting(
        Mlp((100,), "relu"), "path", 12, 8, 0.03, 400, optimizer=Sgd(0.9), algorithm="adapt_then_combine"
    ),
}
DEFINITIONS = {
    "|B|": "the total batch size over all nodes",
    "sharpness": "the largest eigenvalue of the Hessian of the training loss at the end; D-SGD's at the averaged model",
    "flatness": "log of a model's sharpness over C-SGD's, on the same mini-batches; negative is flatter",
    "error": "the baseline's log sharpness minus D-SGD's",
    "stability threshold": "the sharpness (1 + μ_min) / lr, with μ_min the smallest eigenvalue of W",
    "below, at the threshold": "names of two peak learning rates; the sharpness is measured only after their decay",
    "SAM's term": "s = G_A − g: what average-direction SAM adds to the gradient at the averaged model",
    "heterogeneity term": "h = mean of ∇L_j(w_j) − ∇L(w_j): what the nodes' own losses L_j add to D-SGD's gradient",
    "cancelled fraction": "−Σ h·s / Σ s·s over the points of a run; at 1, s + h has no component along s",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. `below` and `at` are peak learning rates; `alphas` descend, and the last is the control."""

    seeds: int = 10
    seed: int = 5200
    looks: int = 1
    data: DataSource = field(default_factory=lambda: FashionMnist(50_000))
    model: Model = field(default_factory=lambda: Mlp((64,), "relu"))
    n: int = 16
    steps: int = 100
    graphs: tuple[str, ...] = ("ring", "torus", "complete", "star")
    batches: tuple[int, ...] = (256, 1024, 4096)
    below: float = 0.01
    at: float = 0.1
    held_out: bool = True
    alphas: tuple[float, ...] = (10, 1, 0.3, 0.1)
    sharded_batch: int = 1024
    sharded_steps: int = 200
    examples: int = 1000

    def __post_init__(self) -> None:
        if len(self.alphas) < 2 or [*self.alphas] != sorted({*self.alphas}, reverse=True):
            raise bad_value("alphas", list(self.alphas), "two or more, descending")

    def cells(self) -> dict[str, dict[str, dict[str, Any]]]:
        """Return the settings of the runs of one seed, by part of the study and by name."""
        n, found = self.n, dict[str, dict[str, dict[str, Any]]]()
        for part, lr in ((BELOW, self.below), (AT, self.at)):
            found[part] = {
                f"{graph}, |B| = {total:,}": _setting(self.model, graph, n, total // n, lr, self.steps)
                for graph, total in product(self.graphs, self.batches)
            }
        ring = _setting(self.model, "ring", n, self.sharded_batch // n, self.at, self.sharded_steps)
        sharded = {RANDOM: ring | {"task": Task(self.data, Shards())}}
        sharded |= {f"Dirichlet({one:g})": ring | {"task": Task(self.data, Dirichlet(one))} for one in self.alphas}
        return found | {HELD_OUT: HELD_OUT_SETTINGS if self.held_out else {}, SHARDED: sharded}


TINY: dict[str, Any] = {"data": Digits(64, 16), "model": Mlp((4,), "relu"), "n": 4, "steps": 2, "examples": 32}
TINY |= {"graphs": ("ring",), "batches": (16,), "alphas": (10, 1), "sharded_batch": 16, "sharded_steps": 2}
presets = {"smoke": Settings(1, 10, held_out=False, **TINY), "standard": Settings()}


def runs(settings: Settings) -> dict[Key, Run]:
    """Return a run with both twins for each cell, seed by seed."""
    found = {}
    twins = ("centralized", "spectral_sam")
    for seed, (part, cells) in product(range(settings.seed, settings.seed + settings.seeds), settings.cells().items()):
        for name, cell in cells.items():
            given, steps = {"task": Task(settings.data)} | cell, cell["steps"]
            edge = StabilityEdge(settings.examples, 16, replicas=False, every=0, twins=True)
            metrics: list[Metric] = [Accuracy(every=0, replicas=False), edge]
            metrics += [Explained(settings.examples // 2, every=max(1, steps // 4))] if part == SHARDED else []
            given |= {"learning_rate": Cosine(given.pop("lr"), warmup=steps // 10), "metrics": metrics, "seed": seed}
            found[Key(part=part, cell=name, seed=seed)] = Run(twins=twins, fair_twins=False, evaluation="full", **given)
    return found


@dataclass(frozen=True)
class Cell:
    """The runs of one setting. Each value has one number per seed, which is unavailable if a model diverged."""

    runs: Results

    def last(self, column: str) -> Measured:
        return self.runs.measure(lambda rows: None if "diverged" in rows[-1] else rows[-1].get(column))

    def flatness(self, model: str = DSGD) -> Measured:
        ratio = self.last(f"{model}edge_lambda_max").over(self.last(f"{CENTRALIZED}edge_lambda_max"))
        return ratio.map(lambda value: log(value) if value > 0 else None)

    def error(self) -> Measured:
        return self.flatness(BASELINE).minus(self.flatness())

    def quotient(self, above: Sequence[str], below: Sequence[str]) -> Measured:
        """Divide two sums over the points of a run, each of a product of columns of the metric `explained`."""

        def total(rows: History, names: Sequence[str]) -> float:
            # There is no cosine where a term cannot be told from 0.
            return sum(prod(row.get(f"explained_{name}") or 0.0 for name in names) for row in rows)

        def of(rows: History) -> float | None:
            return total(rows, above) / size if "diverged" not in rows[-1] and (size := total(rows, below)) else None

        return self.runs.measure(of)

    def resolved(self) -> str:
        points = [row["explained_cosine"] for rows in self.runs.values() for row in rows if "explained_cosine" in row]
        return f"{sum(cosine is not None for cosine in points)} of {len(points)}"

    def cancelled(self) -> Measured:
        return self.quotient(["cosine", "heterogeneity", "correction"], ["correction"] * 2).map(lambda value: -value)


Cells = Mapping[str, Mapping[str, Cell]]


def report(settings: Settings, found: Results) -> Report:
    """Return the claims, the figure, and a row for each cell."""

    def cell_of(part: str, name: str) -> Cell:
        return Cell(Results({Key(seed=key["seed"]): rows for key, rows in found.select(part=part, cell=name).items()}))

    cells = {part: {name: cell_of(part, name) for name in names} for part, names in settings.cells().items()}
    claims = list(_claims(cells))
    lost = [str(key) for key, rows in found.items() if "diverged" in rows[-1]]
    notes = [f"D-SGD or a twin diverged in: {'; '.join(lost)}."] if lost else []
    answer = f"{_answer(cells, Verdicts.of(claims))}\n\n{caveats(claims)}"
    return Report(claims, list(_tables(cells)), [_figure(cells)], notes, answer, DEFINITIONS)


def _claims(cells: Cells) -> Iterator[Claim]:
    for part in (BELOW, AT, HELD_OUT):
        for name, cell in cells[part].items():
            yield between(f"predicts {part}: {name}", cell.error(), -MARGIN, MARGIN, f"the error is 0 +- {MARGIN:g}")
    *milder, (last, extreme) = cells[SHARDED].items()
    for name, cell in milder:
        yield at_most(f"{name}: D-SGD is flatter", cell.flatness(), 0.0, "flatness <= 0")
        yield at_most(f"{name}: SAM's term prevails", cell.cancelled(), 1.0, "the cancelled fraction <= 1")
    yield at_least(f"{last}: D-SGD is not flatter", extreme.flatness(), 0.0, "flatness >= 0")
    yield at_least(f"{last}: SAM's term is cancelled", extreme.cancelled(), 1.0, "the cancelled fraction >= 1")
    pairs = [value for cell in cells[SHARDED].values() for value in (cell.cancelled(), cell.flatness())]
    yield at_least(TRACKS, Measured.across(pairs, _correlation), 0.8, "their correlation over the partitions >= 0.8")

    name, cell = next(iter(cells[AT].items()))
    yield at_most(f"C-SGD misses {AT}: {name}", cell.flatness(), -MISS, f"flatness <= -{MISS:g}", "control")
    yield at_most(f"the baseline misses on {last}", extreme.error(), -MARGIN, f"the error <= -{MARGIN:g}", "control")


def _correlation(pairs: Sequence[float]) -> float | None:
    x, y = pairs[::2], pairs[1::2]
    return correlation(x, y) if len({*x}) > 1 and len({*y}) > 1 else None


def _answer(cells: Cells, found: Verdicts) -> str:
    """Return one sentence on the prediction, and one on non-IID data."""
    iid = [f"predicts {part}: {name}" for part in (BELOW, AT, HELD_OUT) for name in cells[part]]
    *_, milder, last = cells[SHARDED]
    flatter, lost = f"{milder}: D-SGD is flatter", f"{last}: D-SGD is not flatter"
    prevails, cancelled = f"{milder}: SAM's term prevails", f"{last}: SAM's term is cancelled"
    return (
        f"On IID data spectral_sam predicts D-SGD's log sharpness to within {MARGIN:g} in "
        f"{found.count('supported', *iid)} of {len(iid)} settings (errors {found.number(*iid, form='+.2f')}). "
        f"D-SGD {found.verb('stay', flatter)} flatter than centralized SGD on {milder} "
        f"({found.number(flatter, form='+.2f')}) and {found.verb('end', lost)} sharper on {last} "
        f"({found.number(lost, form='+.2f')}); the heterogeneity term {found.verb('track', TRACKS)} this, cancelling "
        f"{found.number(prevails, form='.0f', times=100)} % and {found.number(cancelled, form='.0f', times=100)} % of "
        "SAM's term."
    )


def _tables(cells: Cells) -> Iterator[Table]:
    accuracies = ("test_accuracy_mean_model", f"{BASELINE}test_accuracy", f"{CENTRALIZED}test_accuracy")
    columns = ("setting", "D-SGD's flatness", "error", "D-SGD's sharpness", "D-SGD, %", "baseline, %", "C-SGD, %")
    caption = "Means over seeds with 95 % confidence intervals, and test accuracies."
    for part, named in cells.items():
        rows = [
            (
                name,
                *(value.sample.cell() for value in (cell.flatness(), cell.error())),
                *map(_tenths, [cell.last("edge_lambda_max"), *(cell.last(column).percent for column in accuracies)]),
            )
            for name, cell in named.items()
        ]
        yield from [Table(part.capitalize(), columns, rows, caption)] if rows else []
    terms = ("correction", "heterogeneity", "remainder")
    lengths = [
        (
            name,
            *(cell.quotient([term], ["drift"]).sample.cell() for term in terms),
            cell.cancelled().sample.cell(),
            cell.resolved(),
        )
        for name, cell in cells[SHARDED].items()
    ]
    names = ("partition", "SAM's term", "heterogeneity term", "remainder", "cancelled fraction", "points with a cosine")
    caption = (
        "Lengths over |G_D − g|, each summed over the points of a run. A point has no cosine if sampling cannot tell a "
        "term from 0. It then adds 0 to the cancelled fraction, which is unresolved where most points have none."
    )
    yield Table("The terms of G_D − g", names, lengths, caption)


def _tenths(found: Measured) -> str:
    return "not available" if found.mean is None else f"{found.mean:.1f}"


def _figure(cells: Cells) -> Figure:
    with canvas(4.1, 10.5) as (drawing, whole):
        whole.remove()
        prediction, flatness, terms = drawing.subplots(1, 3)
        for place, part in enumerate(part for part in (BELOW, AT, HELD_OUT) if cells[part]):
            x, y = (floats([cell.flatness(model).mean for cell in cells[part].values()]) for model in (DSGD, BASELINE))
            prediction.plot(x, y, **look(place + 2, part) | {"linestyle": "none"})
        low, high = prediction.get_xlim()
        prediction.plot([low, high], [low, high], **DOTTED)
        band = [low - MARGIN, high - MARGIN], [low + MARGIN, high + MARGIN]
        prediction.fill_between([low, high], *band, color=INK, alpha=0.08, linewidth=0)
        prediction.set(title="IID: the prediction", xlabel="D-SGD's flatness", ylabel="spectral_sam's flatness")

        sharded = cells[SHARDED]
        _curve(flatness, [cell.flatness() for cell in sharded.values()], look(0, "D-SGD"))
        _curve(flatness, [cell.flatness(BASELINE) for cell in sharded.values()], look(1, "spectral_sam"))
        _curve(terms, [cell.cancelled() for cell in sharded.values()], look(0, ""))
        flatness.set(title="Non-IID: flatness", ylabel="log sharpness over C-SGD's")
        terms.set(title="Non-IID: heterogeneity term", ylabel="fraction of SAM's term cancelled")
        for axes, level in ((flatness, 0), (terms, 1)):
            axes.axhline(level, **DOTTED)
            axes.set_xticks(range(len(sharded)), [name.partition("(")[2][:-1] or "IID" for name in sharded])
            axes.set_xlabel("Dirichlet α of the shards")
        for axes in (prediction, flatness):
            add_legend(axes, legend_entries(axes), loc="upper left", fontsize=9)
        caption = (
            "Flatness is the log of the sharpness over that of centralized SGD (C-SGD); negative is flatter. Left: one "
            f"point per setting, with a band of ±{MARGIN:g}. Middle and right: a ring at the stability threshold, with "
            "95 % confidence intervals over seeds. A heterogeneity term that is lost in sampling error counts as 0."
        )
        return rendered(drawing, "Prediction and heterogeneity", caption)


def _curve(axes: Axes, points: Sequence[Measured], style: dict[str, Any]) -> None:
    found = [interval(one.available) for one in points]
    y, lo, hi = (floats(ends) for ends in zip(*((one.estimate, one.lo, one.hi) for one in found), strict=True))
    axes.plot(range(len(y)), y, **style)
    axes.fill_between(range(len(y)), lo, hi, color=style["color"], alpha=0.2, linewidth=0)
