"""The paper's headline: why does centralized SGD lose accuracy at a large batch size, and does D-SGD generalize better?

Question   Zhu et al. fine-tune an ImageNet ResNet-18 at a total batch size of 8,192 and the learning rate 0.8. D-SGD
           is 4 to 5.5 points more accurate than centralized SGD (C-SGD) there, and 2.5 from scratch. What causes that?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913): D-SGD generalizes better at large batch sizes, because it is
           average-direction SAM. Ours: with these weights the new last layer, the head, is far above its stability
           threshold, and that causes the loss of C-SGD.
Measured   Part `cause`: the same weights on 512 images, with and without a lower learning rate for the head.
           Part `generalization`: a CNN with batch normalisation from scratch, until its training loss is near 0.
           Part `protocol`, in the presets paper and paper_short: the authors' experiment on CIFAR-10.
Tuning     None. The learning rates are the paper's.
Controls   Weights with a flat head do not collapse. The CNN's training losses end below 0.05. In the protocol, C-SGD
           loses accuracy at the larger batch size, as published.
Expect     The head causes the collapse. From scratch D-SGD has the lower test loss, but not the higher accuracy.
           Prediction for the protocol: the slow head gives C-SGD back at least 4 of the 6 points that it loses.
Takes      smoke 8 seconds; standard 3 hours of one core; paper_short and paper need a GPU for days.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median
from typing import Any

from dsgd.analysis.histories import History, first_crossing, seeds_of
from dsgd.data import Cifar10, Digits, FashionMnist, Resized, Shards
from dsgd.errors import bad_value, check_least
from dsgd.metrics import Accuracy, HeadCurvature, RunningLoss, Uncertainty
from dsgd.models import Cnn, ImagenetResNet, Model, ResNet8
from dsgd.models.hub import is_hub_name
from dsgd.reports import Series, curves
from dsgd.reports.estimates import estimates
from dsgd.statistics import mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, Verdicts, grid, parts
from dsgd.study.checks import check_lists
from dsgd.study.claims import at_least, between, less_than, more_than
from dsgd.training import Grouped, Multistep, Run, Task

question = "Why does centralized SGD lose accuracy in the paper's experiment, and does D-SGD generalize better?"
accepts_divergence = True

CAUSE, GENERALIZATION, PROTOCOL = "cause", "generalization", "protocol"
CENTRALIZED, RING, GRID, EXPONENTIAL = "C-SGD", "ring", "grid", "exponential"
LOW_RATE, SLOW_HEAD, SLOW_RING, FLAT_HEAD = "C-SGD, lr 0.1", "C-SGD, slow head", "ring, slow head", "C-SGD, flat head"
ROTATED, SPECTRAL = "rotated", "spectral_sam"

SMALL_LR, LARGE_LR = 0.1, 0.8  # the paper's, for batch sizes that differ by the same factor
SLOW = Grouped(("fc.*",), lr_factor=0.05)  # the head at 0.04
WARMUP, DECAYS = 60, (2400, 4800)  # steps of the protocol
CHANCE = 0.1
RING_LIMIT = 2 / 3  # of lr times curvature: 1 plus the smallest eigenvalue of W, for an even n
EARLY_STEPS = 600  # of the figure of the loss

ARMS: dict[str, dict[str, Any]] = {
    LOW_RATE: {"algorithm": "centralized"},
    CENTRALIZED: {"algorithm": "centralized"},
    RING: {},
    SLOW_HEAD: {"algorithm": "centralized", "optimizer": SLOW},
    SLOW_RING: {"optimizer": SLOW},
    FLAT_HEAD: {"algorithm": "centralized"},
    GRID: {"topology": "grid"},
    EXPONENTIAL: {"topology": "exponential"},
    SPECTRAL: {"gradient": SPECTRAL},
}
OF_CAUSE = (LOW_RATE, CENTRALIZED, RING, SLOW_HEAD, SLOW_RING, FLAT_HEAD)
FROM_SCRATCH = (CENTRALIZED, RING, EXPONENTIAL)
OF_PAPER = (CENTRALIZED, RING, GRID, EXPONENTIAL)
TWINS = {RING: (ROTATED, SPECTRAL), EXPONENTIAL: (ROTATED,)}  # spectral_sam needs an undirected graph
PUBLISHED = {  # by total batch size: means of the last five evaluations in the authors' logs, of one seed
    1024: {CENTRALIZED: "94.0", RING: "94.7", GRID: "94.6", EXPONENTIAL: "94.7"},
    8192: {CENTRALIZED: "88.2", RING: "92.2", GRID: "92.6", EXPONENTIAL: "93.7"},
}
FLAT_FROM = 1200  # the step from which their curves are flat

SHOWN = {  # the heading and the digits of a quantity
    "train_loss": ("training loss", 4),
    "test_loss": ("test loss", 3),
    "nll_calibrated": ("calibrated test loss", 3),
    "ece": ("ECE, %", 2),
    "test_accuracy": ("accuracy, %", 2),
}
INTERVALS = "Means over seeds with 95 % confidence intervals."
DEFINITIONS = {
    "C-SGD": "centralized SGD; as in D-SGD, batch normalisation sees one replica's mini-batch",
    "head": "the last layer, which is drawn anew; a slow head has a twentieth of the learning rate",
    "flat head": "the head on other pretrained weights, whose features have a small norm",
    "head curvature": "the largest eigenvalue of the training loss's Hessian within the head",
    "threshold": "the head's highest stable learning rate at the start: 2 / curvature, a third of that on a ring",
    "gain": "a value of the averaged model less that of C-SGD with the same seed",
    "ECE": "the expected calibration error on the test set",
    "calibrated test loss": "the test loss after temperature scaling",
    "equal training loss": "where each run's training loss first falls to the higher of the two final ones",
    ROTATED: "average-direction SAM on the same mini-batches, with the covariance of D-SGD's replicas",
    SPECTRAL: "average-direction SAM that predicts this covariance from the graph's eigenvalues",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. The parts `cause` and `protocol` fine-tune a ResNet; `generalization` trains a CNN."""

    seeds: int = 10
    seed: int = 100
    looks: int = 1
    parts: tuple[str, ...] = (CAUSE, GENERALIZATION)
    data: FashionMnist | Digits | Cifar10 = field(default_factory=FashionMnist)
    n: int = 16  # but the part `cause` has four replicas
    batch_size: int = 32  # per replica; the small batch size is an eighth of it

    weights: str | None = "timm/resnet18.tv_in1k"
    flat_weights: str | None = "timm/resnet18.a1_in1k"
    stem_stride: int = 2
    stand_in: bool = False  # a ResNet-8 without weights, for the preset smoke
    images: int = 512
    size: int = 16
    steps: int = 80
    cause_seeds: int = 5

    cnn_channels: tuple[int, ...] = (16, 32, 64)
    cnn_images: int = 3072
    cnn_size: int = 14
    cnn_steps: int = 1500

    def __post_init__(self) -> None:
        check_lists(parts=self.parts)
        if unknown := [part for part in self.parts if part not in (CAUSE, GENERALIZATION, PROTOCOL)]:
            raise bad_value("parts", unknown[0], f"one of {CAUSE}, {GENERALIZATION}, {PROTOCOL}")
        if self.batch_size < 16 or self.batch_size % 8:
            raise bad_value("batch_size", self.batch_size, "a multiple of 8 from 16 on, since an eighth is compared")
        check_least(self, n=2, cause_seeds=1, steps=WARMUP + 1 if PROTOCOL in self.parts else 2, cnn_steps=2)

    @property
    def batch_sizes(self) -> tuple[int, int]:
        """Return the small and the large batch size per replica."""
        return self.batch_size // 8, self.batch_size

    def resnet(self, flat_head: bool = False) -> Model:
        """Return the model to fine-tune."""
        if self.stand_in:
            return ResNet8("tanh" if flat_head else "relu", norm="batch")
        return ImagenetResNet(self.flat_weights if flat_head else self.weights, stem_stride=self.stem_stride)

    def task(self, images: int, size: int, rgb: bool) -> Task:
        """Return the first training images at another size, in fixed random shards."""
        return Task(Resized(replace(self.data, train_size=images), size, rgb), Shards())


TINY = Settings(2, 10, data=Digits(test_size=60), n=4, batch_size=16, images=64, size=4, steps=3, stand_in=True)
PAPER = Settings(3, parts=(PROTOCOL,), data=Cifar10(), batch_size=512, images=50_000, size=56, stem_stride=1)
presets = {
    "smoke": replace(TINY, cnn_channels=(4,), cnn_images=64, cnn_size=4, cnn_steps=4),
    "standard": Settings(),
    "paper_short": replace(PAPER, steps=FLAT_FROM),
    "paper": replace(PAPER, steps=6000),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Return the runs of the chosen parts."""
    seeds = seeds_of(settings)
    found = {}
    if CAUSE in settings.parts:
        found[CAUSE] = grid(partial(_fine_tuning, settings), seed=seeds[: settings.cause_seeds], method=OF_CAUSE)
    if GENERALIZATION in settings.parts:
        make = partial(_from_scratch, settings)
        found[GENERALIZATION] = grid(make, batch_size=settings.batch_sizes, seed=seeds, method=FROM_SCRATCH)
    if PROTOCOL in settings.parts:
        make = partial(_protocol, settings)
        published = grid(make, batch_size=settings.batch_sizes, seed=seeds, method=OF_PAPER)
        added = grid(make, batch_size=[settings.batch_size], seed=seeds, method=(SLOW_HEAD, SLOW_RING, SPECTRAL))
        found[PROTOCOL] = published | added
    return parts(**found)


def _run(method: str, **settings: Any) -> Run:
    return Run(**{"topology": "ring", "evaluation": "full"} | ARMS[method] | settings)


def _fine_tuning(settings: Settings, method: str, seed: int) -> Run:
    lr = SMALL_LR if method == LOW_RATE else LARGE_LR
    return _run(
        method,
        task=settings.task(settings.images, settings.size, rgb=True),
        model=settings.resnet(flat_head=method == FLAT_HEAD),
        n=4,
        batch_size=settings.batch_size,
        learning_rate=Multistep(lr, warmup=settings.steps // 8, milestones=(0.8,)),
        steps=settings.steps,
        seed=seed,
        running_statistics="recalibrate",
        metrics=(Accuracy(replicas=False, every=0), RunningLoss(every=1), HeadCurvature(every=settings.steps)),
    )


def _from_scratch(settings: Settings, method: str, batch_size: int, seed: int) -> Run:
    steps = settings.cnn_steps
    is_large = batch_size == settings.batch_size
    # C-SGD is expected to pass D-SGD's last training loss early, so its curve needs more points.
    points = 20 if method == CENTRALIZED else 6
    every = max(1, steps // points) if is_large else 0
    calibration = Uncertainty(samples=0, every=every, replicas=False, shifts=False)
    return _run(
        method,
        task=settings.task(settings.cnn_images, settings.cnn_size, rgb=False),
        model=Cnn(settings.cnn_channels, "relu", norm="batch", pooling="max"),
        n=settings.n,
        batch_size=batch_size,
        learning_rate=Multistep(LARGE_LR if is_large else SMALL_LR, warmup=steps // 50, milestones=(0.8,)),
        steps=steps,
        seed=seed,
        running_statistics="recalibrate",
        twins=TWINS.get(method, ()) if is_large else (),
        metrics=(Accuracy(replicas=False, every=every), calibration),
    )


def _protocol(settings: Settings, method: str, batch_size: int, seed: int) -> Run:
    is_large = batch_size == settings.batch_size
    milestones = tuple(step / settings.steps for step in DECAYS if step < settings.steps)
    return _run(
        method,
        task=settings.task(settings.images, settings.size, rgb=True),
        model=settings.resnet(),
        n=settings.n,
        batch_size=batch_size,
        learning_rate=Multistep(LARGE_LR if is_large else SMALL_LR, WARMUP, milestones=milestones, from_zero=True),
        steps=settings.steps,
        seed=seed,
        starts="mean" if method in (CENTRALIZED, SLOW_HEAD, SPECTRAL) else "own",
        running_statistics="first",
        twins=(ROTATED,) if method == RING and is_large else (),
        measure_every=50,
        metrics=(Accuracy(2000, replicas=False), RunningLoss(every=10), HeadCurvature(every=settings.steps)),
    )


def _last(runs: Results, method: str, quantity: str, twin: str = "") -> Measured:
    """Return a final value of the averaged model or of a twin. Accuracy and ECE are in percent."""
    if quantity == "test_accuracy":
        return runs.final_or(CHANCE, _column(quantity, twin), method=method).percent
    found = runs.final_or(None, _column(quantity, twin), method=method)
    return found.percent if quantity == "ece" else found


def _column(quantity: str, twin: str = "") -> str:
    if quantity in ("ece", "nll_calibrated"):
        return f"{quantity}_{twin or 'mean_model'}"
    return f"{twin}_{quantity}" if twin else f"{quantity}_mean_model"


def _gain(runs: Results, method: str, quantity: str, twin: str = "") -> Measured:
    """Return a final value less that of C-SGD with the same seed."""
    return _last(runs, method, quantity, twin).minus(_last(runs, CENTRALIZED, quantity))


def _gain_at_equal_loss(runs: Results, method: str, quantity: str) -> Measured:
    """Return the same, with each run where its training loss first falls to the higher of the two final ones."""
    gains: dict[Key, float | None] = {}
    for key, rows in runs.select(method=method).items():
        (baseline,) = runs.select(method=CENTRALIZED, seed=key["seed"]).values()
        gain = None
        if "diverged" not in rows[-1] and "diverged" not in baseline[-1]:
            curves = _course(rows, quantity), _course(baseline, quantity)
            level = max(curve[-1][0] for curve in curves)
            ours, theirs = (first_crossing(curve, level) for curve in curves)
            gain = None if ours is None or theirs is None else ours - theirs
        gains[Key(seed=key["seed"])] = gain
    return Measured(gains) if quantity in ("test_loss", "nll_calibrated") else Measured(gains).percent


def _course(rows: History, quantity: str) -> list[tuple[float, float]]:
    """Return a quantity over the logarithm of the training loss, which falls about exponentially."""
    return [(math.log(max(row[_column("train_loss")], 1e-12)), row[_column(quantity)]) for row in rows]


def _fraction(part: Measured, whole: Measured) -> Measured:
    """Return the ratio of two means, linearised by seed (the delta method): one seed's `whole` may be near 0."""
    if part.mean is None or not whole.mean:
        return part.map(lambda _: None)
    ratio, scale = part.mean / whole.mean, whole.mean
    return Measured.across([part, whole], lambda pair: ratio + (pair[0] - ratio * pair[1]) / scale)


def _highest_loss(runs: Results, method: str) -> Measured:
    def highest(rows: History) -> float | None:
        return None if "diverged" in rows[-1] else max(row.get("running_loss") or 0.0 for row in rows)

    return runs.measure(highest, method=method)


def _cause_claims(runs: Results) -> Iterator[Claim]:
    accuracy = {method: _last(runs, method, "test_accuracy") for method in OF_CAUSE}
    lost = accuracy[LOW_RATE].minus(accuracy[CENTRALIZED])
    yield at_least("C-SGD collapses", lost, 20.0, "accuracy at lr 0.1 less that at 0.8 >= 20 points")
    left = accuracy[SLOW_HEAD].minus(accuracy[LOW_RATE])
    yield between("the slow head restores it", left, -5.0, 5.0, "accuracy less that at lr 0.1 is 0 +- 5 points")
    behind = accuracy[SLOW_RING].minus(accuracy[SLOW_HEAD])
    yield less_than("slow head: the ring is less accurate", behind, 0.0, "accuracy less that of C-SGD < 0")
    yield less_than("a flat head has no spike", _highest_loss(runs, FLAT_HEAD), 5.0, "highest loss < 5", "control")


def _generalization_claims(runs: Results) -> Iterator[Claim]:
    for graph in (RING, EXPONENTIAL):
        yield more_than(f"{graph}: more accurate", _gain(runs, graph, "test_accuracy"), 0.0, "gain in accuracy > 0")
    for quantity, name in (("test_loss", "test loss"), ("ece", "ECE")):
        for graph in (RING, EXPONENTIAL):
            criterion = f"{name} less that of C-SGD < 0"
            yield less_than(f"{graph}: lower {name}", _gain(runs, graph, quantity), 0.0, criterion)
            equal = _gain_at_equal_loss(runs, graph, quantity)
            yield less_than(f"{graph}: lower {name} at equal training loss", equal, 0.0, criterion)
    for graph, twins in TWINS.items():
        for twin in twins:
            fraction = _fraction(_gain(runs, graph, "test_loss", twin), _gain(runs, graph, "test_loss"))
            criterion = "its change of the test loss over that of D-SGD is 1 +- 0.5"
            yield between(f"{graph}: {twin} reproduces it", fraction, 0.5, 1.5, criterion)
    losses = Measured.across([_last(runs, method, "train_loss") for method in FROM_SCRATCH], max)
    yield less_than("training has converged", losses, 0.05, "highest final training loss < 0.05", "control")


def _protocol_claims(small: Results, large: Results) -> Iterator[Claim]:
    gain = partial(_gain, large, quantity="test_accuracy")
    for graph in (RING, GRID, EXPONENTIAL):
        yield more_than(f"protocol, {graph}: more accurate", gain(graph), 0.0, "gain in accuracy > 0")
    yield at_least("protocol: the slow head restores C-SGD", gain(SLOW_HEAD), 4.0, "gain in accuracy >= 4 points")
    for name, theirs in ((ROTATED, gain(RING, twin=ROTATED)), (SPECTRAL, gain(SPECTRAL))):
        criterion = "its gain over that of the ring is 1 +- 0.5"
        yield between(f"protocol: {name} reproduces the ring", _fraction(theirs, gain(RING)), 0.5, 1.5, criterion)
    at_small, at_large = (_last(runs, CENTRALIZED, "test_accuracy").reduce("batch_size") for runs in (small, large))
    lost = at_small.minus(at_large)
    criterion = "accuracy at the small batch size less that at the large one >= 3 points"
    yield at_least("protocol: C-SGD loses accuracy", lost, 3.0, criterion, "control")


def report(settings: Settings, found: Results) -> Report:
    """Return the claims, tables and figures of the chosen parts."""
    claims: list[Claim] = []
    tables: list[Table] = []
    figures: list[Figure] = []
    if CAUSE in settings.parts:
        runs = found.select(part=CAUSE)
        claims += _cause_claims(runs)
        tables.append(_cause_table(runs))
        figures += [_accuracies("Test accuracy after fine-tuning", runs, OF_CAUSE), _spikes("Fine-tuning", runs)]
    if GENERALIZATION in settings.parts:
        small, large = (found.select(part=GENERALIZATION, batch_size=size) for size in settings.batch_sizes)
        claims += _generalization_claims(large)
        tables += [
            _scratch_table(settings, large, TWINS),
            _equal_loss_table(large),
            _scratch_table(settings, small, {}),
        ]
        figures.append(_test_over_training_loss(large))
    if PROTOCOL in settings.parts:
        small, large = (found.select(part=PROTOCOL, batch_size=size) for size in settings.batch_sizes)
        claims += _protocol_claims(small, large)
        tables += [_protocol_table(settings, runs) for runs in (large, small)]
        figures.append(_accuracies("Test accuracy in the protocol", large, large.values_of("method")))
        figures.append(_spikes("The protocol", large))
    answer = _answer(settings, Verdicts.of(claims))
    return Report(claims, tables, figures, [*_notes(settings, found)], answer, DEFINITIONS)


def _head_curvature(runs: Results, method: str) -> Measured:
    return runs.measure(lambda rows: rows[0].get("head_lambda_max"), method=method)


def _cause_table(runs: Results) -> Table:
    columns = ("method", "lr of the head", "initial head curvature", "threshold of C-SGD", "threshold of the ring")
    rows = []
    for method in OF_CAUSE:
        lr = SMALL_LR if method == LOW_RATE else LARGE_LR
        if method in (SLOW_HEAD, SLOW_RING):
            lr *= SLOW.lr_factor
        curvature = _head_curvature(runs, method)
        thresholds = [f"{limit / curvature.mean:.2g}" if curvature.mean else None for limit in (2, RING_LIMIT)]
        measured = _highest_loss(runs, method), _last(runs, method, "test_accuracy")
        cells = [_cell(one, 1) for one in measured]
        gain = "" if method == CENTRALIZED else _cell(_gain(runs, method, "test_accuracy"), 1)
        rows.append((method, f"{lr:g}", _cell(curvature, 1), *thresholds, *cells, gain))
    return Table("Fine-tuning", (*columns, "highest loss", "accuracy, %", "gain in accuracy"), rows, INTERVALS)


def _scratch_table(settings: Settings, runs: Results, twins: Mapping[str, Sequence[str]]) -> Table:
    rows = []
    for method in FROM_SCRATCH:
        for twin in ("", *twins.get(method, ())):
            cells = [_cell(_last(runs, method, quantity, twin), digits) for quantity, (_, digits) in SHOWN.items()]
            gain = _cell(_gain(runs, method, "test_accuracy", twin), 2) if method != CENTRALIZED else ""
            rows.append((f"{method}: {twin}" if twin else method, *cells, gain))
    columns = ("method", *(name for name, _ in SHOWN.values()), "gain in accuracy")
    return Table(f"From scratch, total batch size {_total(settings, runs):,}", columns, rows, INTERVALS)


def _equal_loss_table(runs: Results) -> Table:
    shown = {quantity: column for quantity, column in SHOWN.items() if quantity != "train_loss"}
    rows = [
        (graph, *(_cell(_gain_at_equal_loss(runs, graph, quantity), digits) for quantity, (_, digits) in shown.items()))
        for graph in (RING, EXPONENTIAL)
    ]
    columns = ("method", *(name for name, _ in shown.values()))
    return Table("From scratch, D-SGD less C-SGD at equal training loss", columns, rows, INTERVALS)


def _protocol_table(settings: Settings, runs: Results) -> Table:
    total = _total(settings, runs)
    published = PUBLISHED[total] if _is_the_papers(settings) else {}
    rows = []
    for method in runs.values_of("method"):
        measured = _head_curvature(runs, method), _highest_loss(runs, method), _last(runs, method, "test_accuracy")
        rows.append((method, *(_cell(one, 1) for one in measured), published.get(method, "")))
    if SPECTRAL in runs.values_of("method"):
        rows.append((f"{RING}: {ROTATED}", "", "", _cell(_last(runs, RING, "test_accuracy", ROTATED), 1), ""))
        lead = _last(runs, SLOW_RING, "test_accuracy").minus(_last(runs, SLOW_HEAD, "test_accuracy"))
        rows.append(("slow head: ring less C-SGD", "", "", _cell(lead, 1), ""))
    columns = ("method", "initial head curvature", "highest loss of 10 steps", "accuracy, %", "published, %")
    return Table(f"The protocol, total batch size {total:,}", columns, rows, INTERVALS)


def _is_the_papers(settings: Settings) -> bool:
    """Return True if the authors' accuracies are comparable. A file of weights is taken to be their checkpoint."""
    fixed = ("data", "n", "batch_size", "stem_stride", "stand_in", "images", "size")
    same = all(getattr(settings, name) == getattr(PAPER, name) for name in fixed)
    weights = settings.weights or ""
    their_weights = weights.partition("@")[0] == PAPER.weights or (weights != "" and not is_hub_name(weights))
    return same and their_weights and settings.steps >= FLAT_FROM


def _total(settings: Settings, runs: Results) -> int:
    return int(settings.n * runs.values_of("batch_size")[0])


def _cell(values: Measured, digits: int) -> str:
    return values.sample.cell(digits)


def _accuracies(title: str, runs: Results, methods: Sequence[str]) -> Figure:
    rows = {method: mean_interval(_last(runs, method, "test_accuracy").available) for method in methods}
    caption = f"The learning rate is {LARGE_LR} unless it is named. {INTERVALS}"
    return estimates(title, rows, "test accuracy, %", caption, ())


def _spikes(part: str, runs: Results) -> Figure:
    series = []
    for method in runs.values_of("method"):
        medians = runs.course("running_loss", method=method).reduce("seed", median).values
        early = {key["step"]: loss for key, loss in medians.items() if 0 < key["step"] <= EARLY_STEPS}
        series.append(Series(method, [*early], [*early.values()]))
    title = f"{part}: the loss of the mini-batches"
    return curves(title, series, "step", "training loss", "Medians over seeds.", logarithmic="y")


def _test_over_training_loss(runs: Results) -> Figure:
    series = []
    for method in FROM_SCRATCH:
        training, test = (
            runs.after_start().course(_column(loss), method=method).reduce("seed", median)
            for loss in ("train_loss", "test_loss")
        )
        series.append(test.points(method, training))
    caption = "A point is one evaluation, as the median over seeds. Training moves from right to left."
    title = "From scratch: test loss over training loss"
    return curves(title, series, "training loss", "test loss", caption, logarithmic="x", joined=False)


def _answer(settings: Settings, found: Verdicts) -> str:
    """Return a sentence for each part, two of which open the report, and the details."""
    sentences = []
    if PROTOCOL in settings.parts:
        sentences.append(_protocol_answer(found))
    if CAUSE in settings.parts:
        sentences.append(_cause_answer(found))
    if GENERALIZATION in settings.parts:
        sentences.append(_generalization_answer(found))
    if settings.seeds == 1:
        sentences[0] = f"On one seed, so without any test of significance: {sentences[0]}"
    paragraphs = [" ".join(sentences[:2]), *sentences[2:]]
    if GENERALIZATION in settings.parts:
        paragraphs.append(_twins_answer(found))
    return "\n\n".join(paragraphs)


def _cause_answer(found: Verdicts) -> str:
    collapses, restores = "C-SGD collapses", "the slow head restores it"
    change = (
        f"In fine-tuning, the learning rate {LARGE_LR} changes centralized SGD's accuracy by "
        f"{found.number(collapses, form='+.0f', times=-1)} points against {SMALL_LR}"
    )
    if found.count("refuted", collapses):
        return f"{change}, which is no collapse."
    return (
        f"{change}; slowing the last layer alone leaves {found.number(restores, form='+.1f')} points, and "
        f"{found.verb('restore', restores)} the accuracy to within 5."
    )


def _generalization_answer(found: Verdicts) -> str:
    if not found.hold("training has converged"):
        return "From scratch the training loss is not shown to end near 0, so the runs compare speed alone."

    def by_graph(claim: str, form: str) -> str:
        return " and ".join(found.number(f"{graph}: {claim}", form=form) for graph in (RING, EXPONENTIAL))

    accurate = [f"{graph}: more accurate" for graph in (RING, EXPONENTIAL)]
    return (
        f"From scratch, {_more_accurate(found, accurate)} ({by_graph('more accurate', '+.2f')} points on the ring and "
        f"the exponential graph); its test loss differs by {by_graph('lower test loss', '+.2f')} at the end, and by "
        f"{by_graph('lower test loss at equal training loss', '+.2f')} at equal training loss."
    )


def _more_accurate(found: Verdicts, claims: Sequence[str]) -> str:
    if found.hold(*claims):
        return "D-SGD is more accurate"
    if found.count("supported", *claims):
        return "D-SGD is shown to be more accurate on only some graphs"
    if found.count("refuted", *claims) == len(claims):
        return "D-SGD is less accurate"
    return "D-SGD is not shown to be more accurate"


def _twins_answer(found: Verdicts) -> str:
    sentences = []
    for graph, twins in TWINS.items():
        if not found.hold("training has converged", f"{graph}: lower test loss"):
            sentences.append(f"On the {graph} graph, no lower test loss is shown that SAM could reproduce.")
            continue
        for twin in twins:
            claim = f"{graph}: {twin} reproduces it"
            sentences.append(
                f"On the {graph} graph, {twin} changes the final test loss {found.number(claim)} times as much as "
                f"D-SGD, and {found.verb('match', claim)} it to within a half."
            )
    return " ".join(sentences)


def _protocol_answer(found: Verdicts) -> str:
    accurate = [f"protocol, {graph}: more accurate" for graph in (RING, GRID, EXPONENTIAL)]
    restores, loses = "protocol: the slow head restores C-SGD", "protocol: C-SGD loses accuracy"
    first = f"In the protocol, {_more_accurate(found, accurate)} ({found.number(*accurate, form='+.1f')} points)"
    if not found.hold(loses):
        return (
            f"{first}, but the control is not met: centralized SGD {found.verb('lose', loses)} 3 points or more at "
            f"the large batch size ({found.number(loses, form='.1f')})."
        )
    return (
        f"{first}, and slowing the last layer {found.verb('give', restores)} centralized SGD 4 points or more "
        f"({found.number(restores, form='+.1f')})."
    )


def _notes(settings: Settings, found: Results) -> Iterator[str]:
    if diverged := [str(key) for key, rows in found.items() if "diverged" in rows[-1]]:
        yield f"These runs diverged, and count with an accuracy of {CHANCE:.0%}: {'; '.join(diverged)}."
    yield "All seeds share the training images. They differ in the shards, the mini-batches and the new weights."
    if CAUSE in settings.parts:
        yield (
            f"Fine-tuning has 4 replicas, {settings.images:,} images and {min(settings.seeds, settings.cause_seeds)} "
            "seeds. It changes the learning rate at one batch size, and stops before a collapse ends. So it "
            "cannot show which method ends more accurate in the paper. The weights with the flat head differ from the "
            "paper's in other ways too."
        )
    if GENERALIZATION in settings.parts:
        yield (
            "From scratch, both batch sizes take the same number of steps, as in the paper. At equal training loss, "
            "the run that would end lower is stopped early, possibly before its learning rate falls. A small batch "
            "size that leaves a high training loss compares speed, not generalization."
        )
    if PROTOCOL in settings.parts:
        yield (
            "Unlike dsgd, the authors' code divides the pixels by standard deviations that are a fifth smaller, and "
            "drops the incomplete last mini-batch of each epoch. The twin is evaluated with the mean of its running "
            "statistics, all other models with the first replica's."
        )
