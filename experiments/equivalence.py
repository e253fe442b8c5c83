"""Is D-SGD average-direction SAM? The test of the instrument, on small networks.

Question   Does the mean of D-SGD's replicas descend E[L(w + ε)], ε ~ N(0, Ξ), with Ξ the covariance of the replicas?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913), theorem 1: yes, in the mean of a step, for equal data, up to terms
           of third order in the replicas' distance.
Measured   What average-direction SAM (AD-SAM) leaves of D-SGD's gradient at the runs' own spread, and of its mean path.
Instrument Orders in the deviations' scale s by Taylor's theorem, and Tr Ξ ~ lr² by linear theory, test the measurement.
Controls   Isotropic noise of Ξ's trace must explain nothing: it is Ξ's shape that counts. One path on mini-batches must
           part from AD-SAM as about lr^1.5: replica j meets the Hessian of its own mini-batch, a difference of first
           order in its deviation, and zero on average. ReLU and replicas' own data must fail the orders.
Your run   is measured by `dsgd equivalence`. Here `data`, `smooth`, `rough`, `graphs` and `n` change the claims on
           gradients alone: those on paths always train the built-in MLP on a ring.
Takes      smoke 8 seconds; demo a minute; standard 2 minutes on 2 cores (estimated), 4 with doubled seeds; paper needs
           a GPU and is untested at full size.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median
from typing import Literal

from dsgd.analysis import histories
from dsgd.analysis.histories import median_curve, one_a_seed, ratios, reach, squared_mean
from dsgd.data import ByLabel, Cifar10, DataSource, Digits, Partition, Shards
from dsgd.errors import bad_value
from dsgd.gradients import Plain, WeightDiversity
from dsgd.metrics import Accuracy, Consensus, Equivalence
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import log_log
from dsgd.reports.estimates import estimates
from dsgd.statistics import Judged, Kind, shown
from dsgd.study import Claim, Figure, Key, Report, Results, Table, grid, parts
from dsgd.study.claims import at_least, at_most, between
from dsgd.training import Constant, LearningRate, Multistep, Run, Scratch, Task
from topologies import Static, Topology

question = "Does D-SGD, on average, descend the loss smoothed over the spread of its replicas?"

SLOPES = {  # of smooth networks over s: the quantity, its order, and the margin
    "correction": ("|G_A − g|", 2.0, 0.1),
    "residual": ("|G_D − G_A|", 3.0, 0.15),
    "symmetrised": ("|G_sym − G_A|", 4.0, 0.2),
    "ratio": ("|G_D − G_A| / |G_A − g|", 1.0, 0.1),
    "one_minus_cosine": ("1 − cos(G_D − g, G_A − g)", 2.0, 0.2),
    "loss_gap": ("|mean L(w_j) − L(w) − s² tr(HΞ)/2|", 3.0, 0.2),
}
HORIZON = 4.0  # lr * steps of a path
NOISE, BATCHES, RELU = "additive noise", "mini-batches", "ReLU, additive noise"
AD_SAM, C_SGD = "average_direction_sam_distance", "centralized_distance"
ISOTROPIC, ONE_PATH = "isotropic noise of the trace of Ξ", "mini-batches: one path from AD-SAM"
MEAN_PATH, NOISY_PATH = "mini-batches: mean over draws", "additive noise: share left unexplained"
POWERS: tuple[tuple[str, Kind, str, str, float, float | None, str], ...] = (  # of lr, in the distance of a path's end
    ("additive noise: from C-SGD", "claim", NOISE, C_SGD, 1.8, 2.1, "1.8 to 2.1"),
    ("additive noise: from AD-SAM", "claim", NOISE, AD_SAM, 2.9, None, "2.9 or more"),
    (ONE_PATH, "control", BATCHES, AD_SAM, 1.2, 1.8, "1.2 to 1.8, not 3"),
    ("ReLU, additive noise: from AD-SAM", "control", RELU, AD_SAM, 0.6, 1.2, "0.6 to 1.2, not 3"),
)
OWN_DATA: dict[str, Partition] = {"random disjoint shards": Shards(), "shards by label": ByLabel()}
INSTEAD = "This study is the test of the instrument. To measure a run of your own, use the command dsgd equivalence."
SYMBOLS = {
    "w, w_j, n": "the mean of the replicas, replica j, and their number",
    "Xi": "covariance of the replicas' deviations w_j - w: the mean of their outer products",
    "s": "scale on all deviations at a fixed mean w; s = 1 is the ensemble as the run left it",
    "g, H": "gradient and Hessian of the loss L at the mean w; g is centralized SGD's, C-SGD",
    "G_D": "D-SGD's mean gradient: the mean of grad L(w + s (w_j - w)) over the replicas",
    "G_A": "average-direction SAM's gradient, AD-SAM: the mean of grad L(w + s e) over e ~ N(0, Xi)",
    "G_iso": "the same over isotropic noise of the trace of Xi",
    "G_sym": "D-SGD's with the replicas made symmetric: G_D averaged with what it is at the mirrored deviations",
    "additive noise": "full-batch gradients, with one Hessian for all replicas, plus Gaussian noise of one size",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes."""

    seeds: int = 5
    seed: int = 1000
    data: DataSource = field(default_factory=Digits)
    smooth: tuple[Model, ...] = tuple(Mlp((32,), activation) for activation in ("tanh", "gelu", "softplus"))
    rough: Model = field(default_factory=lambda: Mlp((32,), "relu"))
    graphs: tuple[str, ...] = ("ring",)
    rates: tuple[LearningRate, ...] = (Constant(0.1), Constant(0.3))
    n: int = 16
    batch_size: int = 8
    steps: int = 400
    # In float32 the last bits would decide which of ReLU's kinks are crossed.
    dtype: Literal["float32", "float64"] = "float64"
    probe_size: int = 512
    rough_probe_size: int = 1432
    pairs: int = 256
    lrs: tuple[float, ...] = (0.4, 0.2, 0.1, 0.05)
    isotropic: int = 64
    draws: int = 8
    draws_lr: float = 0.2
    noisy_n: int = 8
    noisy_data: DataSource = field(default_factory=lambda: Digits(512))
    departures: tuple[str, ...] = ()
    looks: int = 2

    def __post_init__(self) -> None:
        for name in ("smooth", "graphs", "rates"):
            if not getattr(self, name):
                raise bad_value(name, [], "at least one")
        if kinked := [model for model in self.smooth if not model.smooth]:
            remedy = "put it under rough, or give a model of your own smooth: true if it has none"
            raise bad_value("smooth", kinked[0], f"models without kinks, which have the theorem's orders; {remedy}")
        if self.rough.smooth:
            raise bad_value("rough", self.rough, "a model with kinks, as the control; put this one under smooth")
        if len(set(self.lrs)) < 2:
            raise bad_value("lrs", list(self.lrs), "at least two different rates, for the powers of the paths")
        for graph in self.graphs:
            Topology(graph, self.n).matrix()  # refuses an unknown name, and an n that the graph cannot have

    @property
    def probed(self) -> tuple[object, ...]:
        """The settings of the claims on gradients, which do not reach those on paths."""
        return self.data, self.smooth, self.rough, self.graphs, self.n


TINY = Settings(n=4, noisy_n=4, steps=40, probe_size=64, rough_probe_size=64, pairs=32, isotropic=4, lrs=(0.4, 0.2))
SHORT = Settings(steps=100, probe_size=256, rough_probe_size=512, pairs=64, isotropic=8)
BIG = Settings(seeds=3, graphs=("ring", "grid", "exponential", "complete"), batch_size=64, steps=6000, dtype="float32")
DEPARTURES = (
    "GroupNorm, as BatchNorm's statistics make each replica's loss another function; images stay 32 x 32, not 56 x 56.",
    "From scratch, all replicas from one start, where the official code draws a start a replica.",
    "A fresh reshuffled pass is dealt to the replicas, where the official code keeps 16 fixed shards.",
    "GELU for the smooth claims, the paper's own ReLU for the control; trajectories on digits, as in standard.",
)
presets = {
    "smoke": replace(
        TINY, seeds=2, seed=0, smooth=(Mlp((16,), "tanh"),), rough=Mlp((16,), "relu"), draws=2, noisy_data=Digits(64)
    ),
    "demo": replace(SHORT, seeds=4, smooth=(Mlp((32,), "tanh"),), noisy_data=Digits(128), looks=1),
    "standard": Settings(),
    "paper": replace(
        BIG, data=Cifar10(), smooth=(ResNet18("gelu"),), rough=ResNet18(), rates=(Multistep(),), departures=DEPARTURES
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its part, and by what varies there."""
    seeds = histories.seeds_of(settings)
    return parts(
        smooth=grid(partial(_smooth, settings), seed=seeds, graph=settings.graphs, rate=settings.rates),
        relu=grid(partial(_relu, settings), seed=seeds),
        own_data=grid(partial(_own_data, settings), seed=seeds, partition=[*OWN_DATA]),
        path=grid(partial(_path, settings), gradients=[NOISE, BATCHES, RELU], seed=seeds, lr=settings.lrs),
        draw=grid(partial(_draw, settings), seed=seeds, draw=range(settings.draws)),
    )


def _smooth(settings: Settings, seed: int, graph: str, rate: LearningRate) -> Run:
    """An ensemble as its training leaves it; the activations take turns over the seeds."""
    return Run(
        task=Task(settings.data),
        model=settings.smooth[seed % len(settings.smooth)],
        topology=Static(Topology(graph, settings.n)),
        learning_rate=rate,
        batch_size=settings.batch_size,
        steps=settings.steps,
        seed=seed,
        dtype=settings.dtype,
        metrics=(Consensus(), Accuracy(every=0), Equivalence(settings.probe_size, isotropic=settings.isotropic)),
        evaluation="full",
    )


def _relu(settings: Settings, seed: int) -> Run:
    """At the largest rate, probed on as many examples as there are: the more kinks in reach, the less noise."""
    run = _smooth(settings, seed, settings.graphs[0], settings.rates[-1])
    probe = Equivalence(settings.rough_probe_size, settings.pairs, scales=(1.0, *(2.0**-k for k in range(4, 9))))
    return replace(run, model=settings.rough, metrics=(*run.metrics[:2], probe))


def _own_data(settings: Settings, seed: int, partition: str) -> Run:
    """Probed on a quarter of the examples, for the order hardly varies."""
    run = _smooth(settings, seed, settings.graphs[0], settings.rates[seed % len(settings.rates)])
    probe = Equivalence(settings.probe_size // 4, own_shards=True)
    return replace(run, task=Task(settings.data, OWN_DATA[partition]), metrics=(*run.metrics[:2], probe))


def _path(settings: Settings, gradients: str, seed: int, lr: float) -> Run:
    """The ensemble and its twins on the same batches and noise; additive noise has one known size for all replicas."""
    return Run(
        task=Task(settings.noisy_data),
        model=Mlp((32,), "relu" if gradients == RELU else "tanh"),
        topology=Static(Topology("ring", settings.noisy_n)),
        learning_rate=Constant(lr),
        batch_size=settings.batch_size if gradients == BATCHES else "full",
        gradient_noise=0.0 if gradients == BATCHES else 1.0,
        steps=round(HORIZON / lr),
        seed=seed,
        dtype="float64",
        metrics=(Consensus(),),
        twins=(WeightDiversity(samples=0), Plain()),
        fair_twins=False,
        evaluation="full",
    )


def _draw(settings: Settings, seed: int, draw: int) -> Run:
    """One of many paths from the start of a seed, each on mini-batches of its own."""
    run = _path(settings, BATCHES, seed * settings.draws + draw, settings.draws_lr)
    return replace(run, pretraining=Scratch(seed), metrics=(Consensus(every=0, offsets=True),))


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    smooth, paths = found.select(part="smooth"), found.select(part="path")
    claims = [*_findings(smooth, paths, found.select(part="draw")), *_orders(found, smooth)]
    judged = histories.judged(claims)
    tables, figures = [*_tables(smooth, paths)], [_first_figure(judged), *_figures(found)]
    return Report(claims, tables, figures, settings.departures, _answer(settings, judged), SYMBOLS)


def _findings(smooth: Results, paths: Results, draws: Results) -> Iterator[Claim]:
    """What is left at the runs' own spread, the mean over a seed's graphs; then how the mean model's path parts."""
    criterion = "|G_D − G_A| / |G_A − g| at s = 1 is at most 1: nearer to AD-SAM's gradient than that is to SGD's"
    for runs in smooth.groups("rate").values():
        name = f"s = 1, lr {median(runs.final('lr').available):g}"
        yield at_most(name, runs.final("equivalence_ratio"), 1.0, criterion)
    isotropic = smooth.final("equivalence_isotropic_residual").over(smooth.final("equivalence_drift"))
    criterion = "|G_D − G_iso| / |G_D − g| at s = 1 is in [0.95, 1.05]: nothing is explained"
    yield between(ISOTROPIC, isotropic, 0.95, 1.05, criterion, "control")
    for name, kind, gradients, twin, low, high, words in POWERS:
        power = paths.final(twin, gradients=gradients).power("lr")
        yield between(name, power, low, high, f"distance of the end points grows as lr to the power {words}", kind)
    least = paths.values_of("lr")[-1]
    sam, sgd = (paths.final(twin, gradients=NOISE, lr=least) for twin in (AD_SAM, C_SGD))
    criterion = f"at lr = {least:g}, |mean − AD-SAM| is at most 0.01 of |mean − C-SGD|"
    yield at_most(NOISY_PATH, sam.over(sgd), 0.01, criterion)
    # |E (mean − AD-SAM)|² / |E (mean − C-SGD)|² over the draws of each seed: one value a seed, below 0 by chance
    seeds = [[rows[-1] for rows in runs.values()] for runs in draws.groups("seed").values()]
    offsets = ("average_direction_sam_offset", "centralized_offset")
    squares = ([squared_mean([end[name] for end in ends]) for ends in seeds] for name in offsets)
    criterion = "of the squared distance between the mean paths of D-SGD and C-SGD AD-SAM leaves at most 0.1"
    yield at_most(MEAN_PATH, one_a_seed(ratios(*squares)), 0.1, criterion)


def _orders(found: Results, smooth: Results) -> Iterator[Claim]:
    """What the instrument measured at each snapshot: the mean of a seed's snapshots, or the worst of them."""
    for quantity, (formula, order, margin) in SLOPES.items():
        slopes = smooth.final(f"equivalence_slope_{quantity}")
        criterion = f"log-log slope of {formula} in s is {order:g} ± {margin:g}"
        yield between(f"smooth: {quantity} slope", slopes, order - margin, order + margin, criterion, "instrument")
    where = "at the smallest s above rounding, in a seed's worst snapshot"
    ratio, cosine = smooth.final("equivalence_limit_ratio"), smooth.final("equivalence_limit_cosine")
    criterion = f"|G_D − G_A| / |G_A − g| ≤ 0.02 {where}"
    yield at_most("smooth: limit of the ratio", ratio.by_seed(max), 0.02, criterion, "instrument")
    criterion = f"cos(G_D − g, G_A − g) ≥ 0.9999 {where}"
    yield at_least("smooth: limit of the cosine", cosine.by_seed(min), 0.9999, criterion, "instrument")
    trace = found.final("trace_xi", part="path", gradients=NOISE).power("lr")
    yield between("additive noise: trace of Ξ", trace, 1.95, 2.05, "Tr Ξ grows as lr to the 2.0 ± 0.05", "instrument")
    for quantity, high, smooth_order in (("residual", 2.0, 3), ("ratio", 0.75, 1)):
        slopes = found.final(f"equivalence_slope_{quantity}", part="relu")
        criterion = f"log-log slope of {SLOPES[quantity][0]} for s ≤ 1/16 is at most {high:g}, not {smooth_order}"
        yield at_most(f"ReLU: {quantity} slope", slopes, high, criterion, "control")
    criterion = "log-log slope of |G_D − G_A| is 1.0 ± 0.1, not 3"
    for partition in OWN_DATA:
        slopes = found.final("own_shards_slope_residual", part="own_data", partition=partition)
        yield between(f"{partition}: residual slope", slopes, 0.9, 1.1, criterion, "control")


def _tables(smooth: Results, paths: Results) -> Iterator[Table]:
    """The gradients at the runs' own spread, the ends of single paths, and every snapshot's slopes."""
    names = ("equivalence_cosine", "trace_xi", "equivalence_half_trace_h_xi", "test_accuracy_mean_model")
    rows: list[tuple[str | float | None, ...]] = []
    for (graph, _), runs in smooth.groups("graph", "rate").items():
        ratio, drift = runs.final("equivalence_ratio"), runs.final("equivalence_drift")
        shares = (runs.final(f"equivalence_{name}").over(drift) for name in ("residual", "isotropic_residual"))
        medians = [share.median for share in shares] + runs.medians(*names)
        rows.append((graph, runs.final("lr").median, ratio.median, reach(ratio.available), *medians))
    left = ("|G_D − G_A| / |G_A − g|", "its range", "|G_D − G_A| / |G_D − g|", "|G_D − G_iso| / |G_D − g|")
    columns = ["graph", "lr", *left, "cosine", "Tr Ξ", "tr(HΞ)/2", "test accuracy"]
    caption = "Medians over runs, last snapshot. The theorem is asymptotic: real runs are this far from its limit."
    yield Table("At the natural spread, s = 1", columns, rows, caption)
    places = paths.groups("gradients", "lr").items()
    rows = [(*place, ends.final(AD_SAM).over(ends.final(C_SGD)).median) for place, ends in places]
    caption = f"Single paths after lr * steps = {HORIZON:g}, medians over seeds; 1: AD-SAM is no nearer than C-SGD."
    yield Table("Coupled trajectories", ("gradients", "lr", "|mean − AD-SAM| / |mean − C-SGD|"), rows, caption)
    rows = []
    for quantity, (formula, order, margin) in SLOPES.items():
        slopes = smooth.final(f"equivalence_slope_{quantity}")
        missing = len(slopes.values) - len(slopes.available)
        outside = sum(abs(slope - order) > margin for slope in slopes.available)
        rows.append((formula, f"{order:g} ± {margin:g}", reach(slopes.available), len(slopes.values), missing, outside))
    columns = ["quantity", "criterion", "smallest to largest slope", "snapshots", "unavailable", "outside"]
    yield Table("Every snapshot's slopes", columns, rows, "Fits over four octaves of s; unavailable if none is stable.")


def _figures(found: Results) -> Iterator[Figure]:
    """The orders in s, with and without the theorem's assumptions, and those of the paths in the learning rate."""
    smooth, relu, own = ([*found.select(part=part).values()] for part in ("smooth", "relu", "own_data"))
    axes = ("scale s of the replicas' deviations", "norm of the difference")
    x, y = "equivalence_scales", "equivalence_curve_"
    series = [median_curve(SLOPES[of][0], smooth, x, y + of) for of in ("correction", "residual", "symmetrised")]
    caption = "Medians over all smooth runs' last snapshots. Left of the plotted points lies float64 rounding."
    yield log_log("Smooth networks: three orders", series, *axes, caption, guides=((2, "s²"), (3, "s³"), (4, "s⁴")))
    series = [median_curve(f"ReLU: {SLOPES[of][0]}", relu, x, y + of) for of in ("correction", "residual")]
    series += [median_curve("own shards: |G_D − G_A|", own, "own_shards_scales", "own_shards_curve_residual")]
    caption = "ReLU by antithetic Monte Carlo; with replicas' own data the first-order term does not cancel."
    yield log_log("Controls: where the theorem does not hold", series, *axes, caption, guides=((1, "s"),))
    series = [
        found.final(twin, part="path", gradients=gradients).band(f"{gradients}: from {name}", "lr")
        for gradients in (NOISE, BATCHES, RELU)
        for twin, name in ((C_SGD, "C-SGD"), (AD_SAM, "AD-SAM"))
    ]
    axes = ("learning rate", "distance of D-SGD's averaged model")
    caption = f"After lr * steps = {HORIZON:g} on the same batches and noise. Median and range over seeds."
    yield log_log("Coupled trajectories", series, *axes, caption, guides=((1.5, "lr^1.5"), (2, "lr²"), (3, "lr³")))


def _first_figure(judged: Mapping[str, Judged]) -> Figure:
    rows = {f"mean gradient,{name.partition(',')[2]}": one for name, one in judged.items() if name.startswith("s = 1")}
    rows["control: the same by isotropic noise"] = judged[ISOTROPIC]
    rows["built-in MLP: path, additive noise"] = judged[NOISY_PATH]
    rows["built-in MLP: mean of paths on mini-batches (squared distance)"] = judged[MEAN_PATH]
    caption = (
        "0: D-SGD is average-direction SAM. Means over seeds with 95 % confidence intervals; the claims define each "
        "ratio."
    )
    intervals = {name: one.interval for name, one in rows.items()}
    title = "What average-direction SAM leaves unexplained"
    return estimates(title, intervals, "fraction of the difference from SGD", caption, marks=(0.0, 1.0))


def _answer(settings: Settings, judged: Mapping[str, Judged]) -> str:
    """The answer in two sentences; then the numbers behind it, and which claims the settings do not reach."""
    value = {name: shown(one.interval, 3) for name, one in judged.items()}
    spread = ", ".join(f"{value[name]} at {name.split(', ')[1]}" for name in value if name.startswith("s = 1"))
    shape = ": it is the shape of Ξ that counts" if judged[ISOTROPIC].verdict == "supported" else ""
    others = histories.not_supported(judged)
    paths = [name for name, one in judged.items() if _is_of_paths(name) and one.claim.kind == "claim"]
    data = "digits" if isinstance(settings.noisy_data, Digits) else "the data of the setting noisy_data"
    built_in = f"the built-in MLP on {data}, on a ring of {settings.noisy_n}"

    # Settings of the user's own reach the gradients alone, so the paths must not decide the answer about them.
    if settings.probed in [presets[name].probed for name in ("smoke", "demo", "standard")]:
        first = f"{_of_gradients(judged)} {_of_paths(judged)}"
    else:
        first = _of_gradients({name: one for name, one in judged.items() if not _is_of_paths(name)})
        first += f" The {len(paths)} claims on paths rest on {built_in}, not on your setting: use dsgd equivalence."
    return (
        f"{first}\n\n{f'Not supported: {others}. ' if others else ''}"
        f"At the runs' own spread |G_D − G_A| / |G_A − g| is {spread}. Isotropic noise of the same trace leaves "
        f"{value[ISOTROPIC]} of D-SGD's correction{shape}.\n\n"
        f"On mini-batches one path leaves AD-SAM's as lr to the power {value[ONE_PATH]}. Over {settings.draws} draws "
        f"from one start, at lr {settings.draws_lr:g}, AD-SAM leaves {value[MEAN_PATH]} of the squared distance "
        "between the mean paths of D-SGD and C-SGD.\n\n"
        f"These claims rest on {built_in}, whatever data, smooth, rough, graphs and n are: {'; '.join(paths)}. "
        f"So do the controls and the check that are named after additive noise or mini-batches. {INSTEAD}"
    )


def _is_of_paths(name: str) -> bool:
    return name.startswith((NOISE, BATCHES, RELU))


def _of_gradients(judged: Mapping[str, Judged]) -> str:
    """One sentence: the word that these verdicts allow, and how near the gradients are."""
    verdicts = {one.verdict for one in judged.values() if one.claim.kind == "claim"}
    if any(one.verdict == "refuted" for one in judged.values() if one.claim.kind != "claim"):
        word = "Undecided, for a control or a check failed"
    elif "refuted" in verdicts:
        word = "Only in part" if "supported" in verdicts else "No"
    else:
        word = "Undecided" if "inconclusive" in verdicts else "Yes"
    found = [one.interval.estimate for name, one in judged.items() if name.startswith("s = 1")]
    if not (known := sorted(ratio for ratio in found if ratio is not None)):
        return f"{word}: the gradients could not be compared."
    span = " to ".join(dict.fromkeys(f"{ratio:.2f}" for ratio in (known[0], known[-1])))
    return (
        f"{word}: with smooth losses and equal data, D-SGD's mean gradient is {span} times as far from "
        "average-direction SAM's as that is from SGD's."
    )


def _of_paths(judged: Mapping[str, Judged]) -> str:
    follows = {"supported": "follows", "refuted": "does not follow", "inconclusive": "may or may not follow"}
    single = "; a single path does not" if judged[ONE_PATH].verdict == "supported" else ""
    return f"On mini-batches the mean of many paths {follows[judged[MEAN_PATH].verdict]} average-direction SAM{single}."
