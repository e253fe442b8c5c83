"""Does consensus distance trade optimisation for flatness?

Question   Do replicas that are farther apart train their mean into a flatter minimum of a higher loss, and is it their
           distance alone that decides?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): a larger consensus distance means more sharpness regularisation and
           worse optimisation. Kong et al. 2021 (arXiv 2102.04828): below a critical distance D-SGD is as quick as
           C-SGD; distance in the first phase of training costs accuracy (2.40 points), in the middle it gains (0.43).
           Wang & Johansson 2026 (arXiv 2602.02899): gossip that fades with the learning rate finds flatter minima.
Measured   One training at many distances: set by the graph, the gossip period, the share of gossip that is taken, by
           control to a target, by gossip that fades, or in one third of the steps alone. tr H and λ_max at the mean
           model, its losses and accuracy, paired by seed with C-SGD: the complete graph in adapt_then_combine, which
           is the order of all. Kong's critical distance Γ is measured along C-SGD.
Controls   That graph is C-SGD. Distance that no gradient sees (combine_then_adapt on the complete graph takes its
           gradients at the mean) does nothing; seen (consensus) it does. On a quadratic, whose smoothed gradient is its
           gradient, the mean's path does not feel it. C-SGD that trains less is not flatter.
Expect     The trade is there over all distances. The distance says how flat, but not how well optimised: early it
           raises the loss, in the middle it lowers it and flattens as much, late it does little. Γ² is cautious: ten
           times as much in the first third costs 2 % of loss. Flatter is not more accurate at lr 1.
Takes      smoke 5 seconds; standard 3 minutes on 2 cores; long (Fashion-MNIST) about an hour; paper needs a GPU.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from operator import itemgetter
from statistics import fmean
from typing import Any

import numpy as np

from dsgd.analysis import histories
from dsgd.analysis.histories import History, Sample, one_a_seed, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, NoData
from dsgd.errors import bad_value, check_least
from dsgd.gossip import Adaptive, Gossip, Once, Partial, Phases, Until
from dsgd.metrics import Accuracy, Consensus, Curvature, GradientNoise
from dsgd.models import Mlp, Model, Quadratic, ResNet18
from dsgd.reports import Series, curves
from dsgd.statistics import rank_correlation
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, check_order, check_replicas, warn_of
from dsgd.study.claims import at_least, at_most, between, caveats, less_than, more_than
from dsgd.training import Cosine, Multistep, Run, Task
from topologies import Static, Topology

question = "Does consensus distance trade optimisation for flatness, and is it the distance alone that decides?"

C_SGD = "complete 1"
THIRDS = ("early", "middle", "late")
LOSS, TEST_LOSS, ACCURACY = "train_loss_mean_model", "test_loss_mean_model", "test_accuracy_mean_model"
TRACE, TOP = "hessian_trace", "lambda_max"
# C-SGD that trains for this share of the steps, its learning rate falling all the same
STOPPED = {"stopped 1.3": 1.3, C_SGD: 1.0, "stopped 0.9": 0.9, "stopped 0.8": 0.8, "stopped 0.7": 0.7}
DEFINITIONS = {
    "w, w_j, n": "the mean of the replicas, replica j, and their number",
    "Xi": "covariance of the replicas w_j; its trace is the squared consensus distance, here averaged over the steps",
    "H, lambda_max": "Hessian of the training loss at w when training ends, and its largest eigenvalue",
    "C-SGD": "centralized SGD on the joint mini-batch",
    "graph k": "gossip on this graph every k steps",
    "share s": "complete graph, a replica goes the share s of the way to the mean in each step",
    "until t": "ring, gossip is repeated in each step until Tr Xi <= t",
    "adaptive p": "ring, the share (lr / lr_max)^p of gossip is taken: DSGD-AC",
    "early, middle, late": "complete graph, a small share of gossip in this third of the steps and all of it in others",
    "Gamma^2": "Kong's critical Tr Xi: lr sigma^2 / (lambda_max n) + |grad L(w)|^2 / (8 lambda_max^2), sigma^2 the "
    "variance of a replica's mini-batch gradient",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `rates` are further greatest learning rates, with the loosest share in one third alone."""

    seeds: int = 16
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Digits(train_size=512))
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    n: int = 16
    graphs: tuple[str, ...] = ("complete", "exponential", "grid", "ring")
    periods: tuple[int, ...] = (1, 4, 16)
    shares: tuple[float, ...] = (0.3, 0.1, 0.03, 0.01)
    targets: tuple[float, ...] = (0.003, 0.01, 0.03, 0.1)
    powers: tuple[float, ...] = (1.0, 3.0)
    learning_rate: Cosine | Multistep = field(default_factory=lambda: Cosine(0.5))
    rates: tuple[float, ...] = (0.2, 1.0)
    batch_size: int = 4
    steps: int = 999
    every: int = 23  # steps between two looks at the distance: no multiple of a period, for it falls at each gossip
    looks: int = 9  # at the critical distance
    examples: int = 512
    probes: int = 16
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        # Gamma^2 and the distance are averaged over each third of the steps, without the first and the last step.
        check_least(self, every=1, looks=1, steps=max(3 * self.every + 1, self.looks))
        if 3 * (self.steps // self.looks) >= self.steps:
            raise bad_value("looks", self.looks, "at least 4, for one in each third of the steps")
        for name, values, needed in (("graphs", self.graphs, "complete"), ("periods", self.periods, 1)):
            if needed not in values:
                raise bad_value(name, list(values), f"{needed} among them, for C-SGD")
        check_replicas(n=self.n)
        check_lists(graphs=self.graphs, rates=self.rates)
        check_order(periods=self.periods, targets=self.targets, powers=self.powers)
        check_order(descending=True, shares=self.shares)
        if self.graphs[-1] == "complete":
            warn_of("graphs", list(self.graphs), "the claims take the last one, complete, as the slowest graph")
        if max(self.periods) > self.steps:
            warn_of("periods", list(self.periods), f"runs with a period above steps = {self.steps} never gossip")

    @property
    def named(self) -> tuple[str, str, str, str]:
        """The cells that claims name: the slowest graph, its rarest gossip, the closest control, what fades most."""
        slow = self.graphs[-1]
        return f"{slow} 1", f"{slow} {self.periods[-1]}", f"until {self.targets[0]}", f"adaptive {self.powers[-1]:g}"


presets = {
    "smoke": Settings(
        seeds=1,
        seed=10,
        data=Digits(train_size=128),
        model=Mlp((8,), "tanh"),
        n=4,
        graphs=("complete", "ring"),
        periods=(1, 4),
        shares=(0.1,),
        targets=(0.01,),
        rates=(1.0,),
        steps=27,
        every=5,
        examples=32,
    ),
    "standard": Settings(),
    "long": Settings(
        seeds=5,
        data=FashionMnist(train_size=6000),
        model=Mlp((64,), "tanh"),
        targets=(0.01, 0.03, 0.1, 0.3),
        learning_rate=Cosine(0.2),
        rates=(0.1, 0.3),
        batch_size=8,
        steps=6000,
        examples=1024,
    ),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        model=ResNet18(activation="gelu"),
        learning_rate=Multistep(0.1, warmup=60),
        rates=(0.05, 0.2),
        batch_size=64,
        steps=6000,
        examples=1024,
        departures=(
            "GroupNorm in place of BatchNorm, whose statistics make each replica's loss another function.",
            "Zhu et al. state the trade in words alone: orders, cells and bounds are ours.",
            "Kong et al. have 64 replicas, momentum, and phases that end where the learning rate falls.",
            "Wang & Johansson train a wide ResNet with momentum along another learning rate.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run by its greatest learning rate, the cell that sets its distance, and its seed."""
    cells = {cell: run for knob in _knobs(settings).values() for cell, run in knob.items()}
    cells |= _beside(settings, cells)

    def make(lr: float, cell: str, seed: int) -> Run:
        return replace(cells[cell], learning_rate=replace(settings.learning_rate, lr=lr), seed=seed)

    seeds, slow = seeds_of(settings), [f"{settings.graphs[-1]} {period}" for period in settings.periods]
    others = grid(make, lr=settings.rates, cell=[C_SGD, *slow, *THIRDS], seed=seeds)
    return grid(make, lr=[settings.learning_rate.lr], cell=list(cells), seed=seeds) | others


def _knobs(settings: Settings) -> dict[str, dict[str, Run]]:
    """The cells by the knob that sets their distance."""
    make, slow, third = partial(_run, settings), settings.graphs[-1], settings.steps // 3
    loose, all_of_it = Partial(settings.shares[-1]), Once()
    knobs = {
        f"graphs, gossip every {k}": {f"{one} {k}": make(one, k) for one in settings.graphs} for k in settings.periods
    }
    controlled = {f"until {target}": make(slow, gossip=Until(target)) for target in settings.targets}
    return knobs | {
        "shares": {f"share {share}": make(gossip=Partial(share)) for share in settings.shares},
        "until, adaptive": controlled | {f"adaptive {p:g}": make(slow, gossip=Adaptive(p)) for p in settings.powers},
        "one third": {
            "early": make(gossip=Phases((loose, all_of_it), (third,))),
            "middle": make(gossip=Phases((all_of_it, loose, all_of_it), (third, 2 * third))),
            "late": make(gossip=Phases((all_of_it, loose), (2 * third,))),
        },
    }


def _beside(settings: Settings, cells: dict[str, Run]) -> dict[str, Run]:
    """C-SGD that measures the critical distance, or trains for longer or shorter; and the controls."""
    base, every = cells[C_SGD], settings.steps // settings.looks
    along = (Curvature(settings.examples, probes=0, every=every), GradientNoise(settings.examples, every=every))
    flat: dict[str, Any] = {"task": Task(NoData()), "model": Quadratic(100, (0.1, 1.0)), "dtype": "float64"}
    flat |= {"batch_size": "full", "gradient_noise": 1.0, "metrics": (Consensus(), Accuracy(every=0))}
    found = {cell: replace(base, steps=round(part * settings.steps)) for cell, part in STOPPED.items()}
    found |= {f"quadratic {cell}": replace(cells[cell], **flat) for cell in (C_SGD, settings.named[1])}
    return found | {
        "critical": replace(base, metrics=along, measure_every=every),
        "centralized": replace(base, algorithm="centralized"),
        "unseen": replace(base, algorithm="combine_then_adapt"),
        "seen": replace(base, algorithm="consensus"),
    }


def _run(settings: Settings, graph: str = "complete", period: int = 1, gossip: Gossip | None = None) -> Run:
    return Run(
        task=Task(settings.data),
        model=settings.model,
        topology=Static(Topology(graph, settings.n)),
        algorithm="adapt_then_combine",
        local_steps=period,
        gossip=gossip or Once(),
        learning_rate=settings.learning_rate,
        batch_size=settings.batch_size,
        steps=settings.steps,
        measure_every=settings.every,
        metrics=(Consensus(), Accuracy(every=0), Curvature(settings.examples, probes=settings.probes)),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table and figures behind them."""
    main, fast = (found.select(lr=lr) for lr in (settings.learning_rate.lr, settings.rates[-1]))
    claims = [*_claims(settings, main, fast), *_claims_by_third(settings, main, fast), *_controls(settings, main)]
    table, answer = _table(settings, found), _answer(settings, main, fast, claims)
    return Report(claims, [table], [*_figures(settings, main)], settings.departures, answer, DEFINITIONS)


def _ratio(runs: Results, column: str, cell: str, base: str = C_SGD) -> Sample:
    return runs.final(column, cell=cell).over(runs.final(column, cell=base)).sample


def _points(runs: Results, cell: str, column: str = ACCURACY) -> Sample:
    """Test accuracy, or another column, less C-SGD's: in hundredths."""
    return runs.final(column, cell=cell).minus(runs.final(column, cell=C_SGD)).percent.sample


def _distance(runs: Results, cell: str, third: int | None = None) -> Measured:
    """Tr Xi averaged over the steps, or over one third of them."""
    return runs.measure(partial(_averaged, itemgetter("trace_xi"), third), cell=cell)


def _excess(settings: Settings, runs: Results, cell: str, third: int) -> Measured:
    """Tr Xi over Kong et al.'s Gamma^2, both averaged over a third of the steps."""

    def critical(row: Mapping[str, Any]) -> float:
        noise = row["lr"] * row["gradient_variance"] / settings.batch_size / (row[TOP] * settings.n)
        return float(noise + row["gradient_norm_squared"] / (8 * row[TOP] ** 2))

    return _distance(runs, cell, third).over(runs.measure(partial(_averaged, critical, third), cell="critical"))


def _averaged(of: Callable[[Mapping[str, Any]], float], third: int | None, rows: History) -> float:
    last = rows[-1]["step"]
    return fmean(of(row) for row in rows if 0 < row["step"] < last and third in (None, 3 * row["step"] // last))


def _by_distance(runs: Results, column: str, cells: Sequence[str], of: Callable[..., float | None]) -> Sample:
    """How a column goes with Tr Xi over the cells: one number a seed."""
    distances = zip(*(_distance(runs, cell).available for cell in cells), strict=True)
    values = zip(*(runs.final(column, cell=cell).available for cell in cells), strict=True)
    return one_a_seed([of(x, y) for x, y in zip(distances, values, strict=True)])


def _explained(x: Sequence[float], y: Sequence[float]) -> float:
    """R^2 of a power law."""
    return float(np.corrcoef(np.log(x), np.log(y))[0, 1] ** 2)


def _at_equal_loss(runs: Results, cell: str) -> Sample:
    """tr H over that of a C-SGD which stopped at the same training loss, or at the nearest that there is."""
    cells = (*STOPPED, cell)
    losses, traces = (np.log([runs.final(name, cell=one).available for one in cells]).T for name in (LOSS, TRACE))
    pairs = zip(losses, traces, strict=True)
    return one_a_seed([float(np.exp(y[-1] - np.interp(x[-1], x[:-1], y[:-1]))) for x, y in pairs])


def _claims(settings: Settings, main: Results, fast: Results) -> Iterator[Claim]:
    """Of distance throughout the training: Zhu et al.'s, then Kong et al.'s and Wang & Johansson's."""
    ring, loosest, least, fading = settings.named
    *graphs, shares, controlled, thirds = _knobs(settings).values()
    standing = [cell for knob in (*graphs, shares) for cell in knob]  # one graph or share throughout
    every = [cell for cell in (*standing, *controlled, *thirds) if cell != C_SGD]  # which has no distance
    flatter, worse = (_by_distance(main, column, standing, rank_correlation) for column in (TRACE, LOSS))
    words = "rank correlation of Tr Ξ, set by graph, period or share, with"
    yield at_most("flatter", flatter, -0.9, f"{words} tr H: −0.9 or less")
    yield at_least("worse optimised", worse, 0.7, f"{words} the training loss: 0.7 or more")
    yield at_most("flatter, loosest", _ratio(main, TRACE, loosest), 0.8, f"tr H at {loosest} over C-SGD's: 0.8 or less")
    words = f"training loss at {loosest} over C-SGD's: 1.05 or more"
    yield at_least("worse optimised, loosest", _ratio(main, LOSS, loosest), 1.05, words)
    words = f"tr H at {loosest} over that of a C-SGD stopped at the same training loss: 0.8 or less"
    yield at_most("flatter at equal loss", _at_equal_loss(main, loosest), 0.8, words)
    for name, column, quantity in (("flatness", TRACE, "tr H"), ("loss", LOSS, "the training loss")):
        explained = _by_distance(main, column, every, _explained)
        words = f"R² of a power law of Tr Ξ, averaged over the steps, for {quantity} over all cells, timed ones too"
        yield at_least(f"{name} by the distance", explained, 0.9, f"{words}: 0.9 or more")
    words = f"test accuracy of {ring} less C-SGD's at lr {settings.learning_rate.lr:g}: above 0 points"
    yield more_than("more accurate", _points(main, ring), 0.0, words)
    words = f"test accuracy of {loosest} less C-SGD's at lr {settings.rates[-1]:g}, where it is flatter too"
    yield more_than("flatter, so more accurate", _points(fast, loosest), 0.0, f"{words}: above 0 points")
    words = f"training loss over C-SGD's at {least}, below Γ² in the first third: 1.005 or less"
    yield at_most("below the critical distance", _ratio(main, LOSS, least), 1.005, words)
    words = f"training loss over C-SGD's at {ring}, above Γ² in the first third: 1.005 or more"
    yield at_least("above the critical distance", _ratio(main, LOSS, ring), 1.005, words)
    words = f"tr H of {fading} over that of {ring}: 0.97 or less"
    yield at_most("fading gossip: flatter", _ratio(main, TRACE, fading, ring), 0.97, words)
    words = f"training loss of {fading} over that of {ring}: 1 or less, so that nothing is traded"
    yield at_most("fading gossip: as well optimised", _ratio(main, LOSS, fading, ring), 1.0, words)


def _claims_by_third(settings: Settings, main: Results, fast: Results) -> Iterator[Claim]:
    """The same trade for distance in one third of the training alone; and Kong et al.'s accuracies."""
    for third in THIRDS:
        flatter, worse = (_ratio(main, column, third) for column in (TRACE, LOSS))
        words = f"distance in the {third} third alone:"
        yield at_most(f"{third}: flatter", flatter, 0.99, f"{words} tr H over C-SGD's 0.99 or less")
        yield at_least(f"{third}: worse optimised", worse, 1.01, f"{words} training loss over C-SGD's 1.01 or more")
    words = "distance in the {} third alone, test accuracy less C-SGD's at lr {:g}: {} 0 points"
    early = words.format("early", settings.rates[-1], "below")
    yield less_than("early: less accurate", _points(fast, "early"), 0.0, early)
    middle = words.format("middle", settings.learning_rate.lr, "above")
    yield more_than("middle: more accurate", _points(main, "middle"), 0.0, middle)


def _controls(settings: Settings, main: Results) -> Iterator[Claim]:
    ring, loosest, least, _ = settings.named
    # Within 1 %, as rounding in float32 sets apart what should be equal.
    words = "adapt_then_combine on the complete graph: tr H within 1 % of that of algorithm centralized"
    yield between("complete graph: C-SGD", _ratio(main, TRACE, C_SGD, "centralized"), 0.99, 1.01, words, "control")
    words = "combine_then_adapt on the complete graph, Tr Ξ > 0 but no gradient sees it: tr H within 1 % of C-SGD's"
    yield between("unseen distance", _ratio(main, TRACE, "unseen"), 0.99, 1.01, words, "control")
    words = "consensus on the complete graph, where gradients see it: tr H over C-SGD's 0.95 or less"
    yield at_most("seen distance", _ratio(main, TRACE, "seen"), 0.95, words, "control")
    words = f"on a quadratic, {loosest}: loss of the mean over C-SGD's within 1e-6 of 1"
    quadratic = _ratio(main, LOSS, f"quadratic {loosest}", f"quadratic {C_SGD}")
    yield between("quadratic", quadratic, 1 - 1e-6, 1 + 1e-6, words, "control")
    words = "C-SGD of 70% of the steps: tr H over that of all steps 1 or more"
    yield at_least("less training", _ratio(main, TRACE, "stopped 0.7"), 1.0, words, "control")
    below, above = (_excess(settings, main, cell, 0) for cell in (least, ring))
    words = "Tr Ξ over Γ² in the first third:"
    yield at_most("below Γ²", below, 1.0, f"{least}: {words} 1 or less", "control")
    yield at_least("above Γ²", above, 2.0, f"{ring}: {words} 2 or more", "control")


def _table(settings: Settings, found: Results) -> Table:
    """Every cell at every learning rate that it has."""
    shown = {"unseen", "seen"}.union(*_knobs(settings).values())
    names = {TRACE: "tr H", TOP: "λ_max", LOSS: "train loss", TEST_LOSS: "test loss", ACCURACY: "test accuracy"}
    rows = []
    for lr, cell in (place for place in found.groups("lr", "cell") if place[1] in shown):
        runs, thirds = found.select(lr=lr), range(3) if lr == settings.learning_rate.lr else ()
        excesses = [_excess(settings, runs, cell, third).mean for third in thirds] or [None] * 3
        means = runs.select(cell=cell).means(*names)
        gains = [_ratio(runs, column, cell).cell(3) for column in (TRACE, LOSS)]
        gains += [_points(runs, cell, column).cell(3) for column in (TEST_LOSS, ACCURACY)]
        rows.append((lr, cell, _distance(runs, cell).mean, *excesses, *means, *gains))
    excess = (f"Tr Ξ / Γ², {third}" for third in THIRDS)
    gained = ("tr H / C-SGD's", "train loss / C-SGD's", "100 (test loss − C-SGD's)", "points gained")
    caption = (
        "Means over seeds, paired with C-SGD at the same lr, with 95 % confidence intervals; unseen and seen are "
        "controls."
    )
    return Table("What distance does", ("lr", "cell", "Tr Ξ", *excess, *names.values(), *gained), rows, caption)


def _figures(settings: Settings, main: Results) -> Iterator[Figure]:
    knobs = {knob: [*cells] for knob, cells in _knobs(settings).items()}

    def points(label: str, cells: list[str], x: Callable[[str], Sequence[float]]) -> Series:
        ratios = zip(*(_ratio(main, TRACE, cell).values for cell in cells), strict=True)
        return histories.band(label, [fmean(x(cell)) for cell in cells], [*ratios])

    title, x, y = "Sharpness over consensus distance", "Tr Ξ, averaged over the steps", "tr H / C-SGD's"
    series = [points(*knob, lambda cell: _distance(main, cell).available) for knob in knobs.items()]
    caption = "Each point is a value of a parameter; median and range over seeds."
    yield curves(title, series, x, y, caption, logarithmic="x", joined=False)
    title, x = "Sharpness and training loss", "training loss / C-SGD's"
    knobs["C-SGD, more or fewer steps"] = [cell for cell in STOPPED if cell != C_SGD]
    series = [points(*knob, lambda cell: _ratio(main, LOSS, cell).values) for knob in knobs.items()]
    caption = "C-SGD stands at (1, 1): right of it is worse optimised, below it flatter. Median and range over seeds."
    yield curves(title, series, x, y, caption, joined=False)


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    flat, loss = "flatness by the distance", "loss by the distance"
    return (
        f"A larger consensus distance {said.verb('go', 'flatter')} closely with a flatter mean model (rank correlation "
        f"{said.number('flatter')} with tr H), and {said.verb('go', 'worse optimised')} closely with a higher training "
        f"loss ({said.number('worse optimised')}). Where its timing varies too, the mean distance alone "
        f"{said.verb('explain', flat)} nine tenths of the flatness (R² {said.number(flat)}), and "
        f"{said.verb('explain', loss)} as much of the loss ({said.number(loss)})."
    )


def _answer(settings: Settings, main: Results, fast: Results, claims: Sequence[Claim]) -> str:
    """What was found, in measured numbers, and what did not come out as claimed."""
    _, loosest, _, fading = settings.named

    def changed(cell: str) -> str:
        loss, trace = (_ratio(main, name, cell).cell() for name in (LOSS, TRACE))
        return f"{cell}: training loss {loss} times C-SGD's, tr H {trace} times, {_points(main, cell).cell()} points"

    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        "Points are of test accuracy, more than C-SGD's. Distance throughout, or in one third of the training: "
        f"{'; '.join(map(changed, (loosest, *THIRDS)))}. Gossip that fades: {changed(fading)}. At a learning rate of "
        f"{settings.rates[-1]:g}, points: "
        f"{', '.join(f'{cell} {_points(fast, cell).cell()}' for cell in (*THIRDS, loosest))}.\n\n"
        f"Over a C-SGD that stopped at the same training loss, tr H with {loosest} is "
        f"{_at_equal_loss(main, loosest).cell()} times.\n\n{caveats(claims)}"
    )
