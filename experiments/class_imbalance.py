"""Does flatness for the rare classes alone help them?

Question   Does SAM on the loss of the tail classes alone raise few-shot accuracy, in one model and on D-SGD's ring?
Claim      ImbSAM (Zhou et al. 2023, ICCV, arXiv 2308.07815): SAM leaves classes of few examples where they are. On the
           tail's loss alone it gains 6 points for 2 of the many-shot classes, and 2 in all on SAM. The source is the
           paper's code, its text was not seen.
Rival      The released code since 2023 doubles the tail's loss: re-weighting, which needs no flatness.
Measured   Test accuracy of the mean model at the last epoch, the mean over all classes and over those of many, medium
           and few training examples. Differences are paired by seed; each seed has its own split and ranking of the
           classes. On a ring of eight replicas with label skew (Dirichlet) and the same total batch a class is of the
           tail by its global count, by a replica's own, or by a replica's own against its share of the threshold.
Bars       A reproduction's, of the same network, data and knobs. Two of its bars are on estimates as they stand, 3
           points on the few-shot classes and 0.7 on SAM in all: no test, and so no claims here.
Controls   A radius so large that it ruins the few-shot classes; a tail without the medium classes must not help these
           as one with them does; label skew alone must not change D-SGD, or its ring would be no baseline.
Expect     All bars are met. ImbSAM helps on the ring too, but not from a small start. SAM itself helps a little.
Takes      smoke 4 seconds; standard 3 minutes on 2 cores, 5 with doubled seeds; long (Fashion-MNIST) 20 or 45 minutes
           (estimated); paper needs a GPU (duration unknown).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import ceil, log2
from typing import Literal

from dsgd.analysis.histories import seeds_of
from dsgd.data import Cifar10, Digits, Dirichlet, FashionMnist, Iid, LongTail
from dsgd.gradients import Gradient, ImbSam, Plain, Sam
from dsgd.metrics import Accuracy, ClassAccuracy, Consensus, Gauges
from dsgd.models import Mlp, Model, ResNet18
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_own_split, check_replaced, check_shared_batch
from dsgd.study.claims import at_least, at_most, between, caveats, more_than
from dsgd.study.splits import own_split
from dsgd.training import Cosine, Run, Sgd, Task
from topologies import Static, Topology

question = "Does sharpness-aware minimisation on the tail classes alone raise few-shot accuracy, in D-SGD too?"

ALONE, SMALL, RING = "one model", "one model, small start", "ring"
SGD, SAM, IMBSAM = "SGD", "SAM", "ImbSAM"
SGD_TWICE, IMBSAM_TWICE = "SGD, tail loss x 2", "ImbSAM, tail loss x 2"
RAREST, FAR = "ImbSAM, tail of the few-shot classes", "ImbSAM, radius too large"
LOCAL, SHARE = "ImbSAM, local counts", "ImbSAM, local counts, eta / n"
MANY, MEDIUM, FEW, ALL = GROUPS = "Many", "Medium", "Few", "ALL"
DEFINITIONS = {
    "Many, Medium, Few": "the classes with many, a medium number of, and few training examples",
    "ALL": "the unweighted mean of all classes' accuracies; accuracies are in points, of the averaged model",
    "eta": "a class with fewer training examples is of the tail",
    "rho": "the radius within which the loss is the worst: of all examples (SAM), of the tail (ImbSAM)",
    "x 2": "the tail's part of the loss counts twice; ImbSAM and SGD are compared with the same weight",
    "small start": "weights as PyTorch draws them, 2.45 times smaller than He's, from which other runs start",
    "local counts": "a replica's own examples decide on its tail, not all replicas'; eta / n: against its share of eta",
    "Tr Xi": "the squared distance of the replicas from their mean",
}
PUBLISHED = (("SGD", 77.8, 46.6, 13.5, 47.6), ("SAM", 79.7, 49.3, 12.4, 48.9), ("ImbSAM", 75.9, 53.5, 19.4, 51.1))
SOURCE = (
    "CIFAR100-LT, factor 100, accuracies in % as the official code's README gives them: one seed, the epoch that is "
    "best on the test set, predictions for images and their mirror images averaged."
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. Where not `as_published`, each seed has its own split of the data and ranking of classes;
    `batch_size` is all replicas' together; `small` is the model with a start of smaller weights, if there is one.
    """

    seeds: int = 16
    seed: int = 800
    data: LongTail = field(default_factory=lambda: LongTail(Digits(test_size=530), 120, 0.02, test_each=50))
    as_published: bool = False
    many: int = 40
    few: int = 10
    model: Model = field(default_factory=lambda: Mlp((256, 128), "relu", init="he"))
    small: Model | Literal["auto"] | None = "auto"
    eta: int = 40
    rho: float = 0.2
    far: float = 1.0
    n: int = 8
    alpha: float = 0.1
    lr: float = 0.05
    weight_decay: float = 1e-3
    batch_size: int = 64
    epochs: int = 80
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        if not self.as_published:
            check_own_split("data.source", self.data.source)
            check_replaced("data", self.data, ["split"], "each seed uses its own ranking of the classes instead")

    @property
    def small_start(self) -> Model | None:
        """The model of the runs with a small start; by default `model` itself, if it is an MLP with a larger one."""
        if not isinstance(self.small, str):
            return self.small
        return replace(self.model, init="uniform") if isinstance(self.model, Mlp) and self.model.init == "he" else None


TINY = LongTail(Digits(test_size=530), 60, 0.05, test_each=20)
presets = {
    "smoke": Settings(2, 20, TINY, model=Mlp((16,), "relu", init="he"), n=4, batch_size=32, epochs=3),
    "standard": Settings(),
    "long": Settings(data=LongTail(FashionMnist(), 500, 0.01), many=100, few=20, eta=100),
    "paper": Settings(
        seeds=3,
        data=LongTail(Cifar10(), 5000, 0.01),
        as_published=True,
        many=1000,
        few=200,
        model=ResNet18(activation="relu"),
        small=None,
        eta=1000,
        rho=0.05,
        far=0.5,
        lr=0.01,
        epochs=200,
        departures=(
            "CIFAR10-LT with ten times the thresholds, for CIFAR100-LT; eta 1000 stands for 100, with which the "
            "published table seems to have been made.",
            "ResNet-18 with GroupNorm, no augmentation, the last epoch; the paper's is ResNet-34 with BatchNorm, crops "
            "and mirror images, and the epoch best on the test set.",
            "The same examples for all seeds, as published: seeds vary start and mini-batches alone.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run by its place, its method and its seed."""
    make, seeds = partial(_run, settings), seeds_of(settings)
    return (
        grid(make, place=[ALONE], method=[SGD, SGD_TWICE, SAM, IMBSAM, IMBSAM_TWICE, RAREST, FAR], seed=seeds)
        | grid(make, place=[SMALL] if settings.small_start else [], method=[SGD, IMBSAM], seed=seeds)
        | grid(make, place=[RING], method=[SGD, SAM, IMBSAM, RAREST, LOCAL, SHARE], seed=seeds)
    )


def _run(settings: Settings, place: str, method: str, seed: int) -> Run:
    n = settings.n if place == RING else 1
    each = settings.batch_size // n
    data = settings.data
    # The images need not be at hand to describe their runs.
    classes = 10 if isinstance(data.source, Digits | FashionMnist | Cifar10) else data.source.load().outputs
    steps = ceil(settings.epochs * int(data.counts(classes).sum()) / settings.batch_size)
    if not settings.as_published:
        data = replace(data, source=own_split(data.source, seed), split=seed)
    return Run(
        task=Task(data, Dirichlet(settings.alpha, each) if n > 1 else Iid()),
        model=settings.small_start if settings.small_start and place == SMALL else settings.model,
        topology=Static(Topology("ring", n)),
        gradient=_gradient(settings, method),
        optimizer=Sgd(momentum=0.9, weight_decay=settings.weight_decay),
        learning_rate=Cosine(settings.lr),
        batch_size=each,
        steps=steps,
        seed=seed,
        measure_every=max(1, steps // 4),
        metrics=(Consensus(), Gauges(), Accuracy(every=0), ClassAccuracy(settings.many, settings.few, every=0)),
        evaluation="full",
    )


def _gradient(settings: Settings, method: str) -> Gradient:
    eta, rho = settings.eta, settings.rho
    gradients: dict[str, Gradient] = {
        SGD: Plain(),
        SGD_TWICE: ImbSam(0, eta, 2),
        SAM: Sam(rho),
        IMBSAM: ImbSam(rho, eta),
        IMBSAM_TWICE: ImbSam(rho, eta, 2),
        RAREST: ImbSam(rho, settings.few),
        FAR: ImbSam(settings.far, eta),
        LOCAL: ImbSam(rho, eta, counts="local"),
        SHARE: ImbSam(rho, eta / settings.n, counts="local"),
    }
    return gradients[method]


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    claims = [*_claims(settings, found)]
    published = Table("The published accuracies", ("method", *GROUPS), PUBLISHED, SOURCE)
    tables = (_accuracies(found), _differences(found), published)
    alone, ring = (SAM, IMBSAM, RAREST, SGD_TWICE), (IMBSAM, RAREST, LOCAL, SHARE)
    figures = (_by_class(found, ALONE, *alone), _by_class(found, RING, *ring))
    return Report(claims, tables, figures, settings.departures, _answer(settings, found, claims), DEFINITIONS)


def _points(found: Results, group: str, place: str, method: str) -> Measured:
    return found.final(f"class_accuracy_{group.lower()}_mean_model", place=place, method=method).percent


def _gain(found: Results, group: str, method: str, base: str = SGD, place: str = ALONE) -> Measured:
    """The points that a method gains over another one in the same place."""
    return _points(found, group, place, method).minus(_points(found, group, place, base))


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    """The first five have the reproduction's bars; the controls come last."""
    gain, ring = partial(_gain, found), partial(_gain, found, place=RING)
    yield more_than("Few: ImbSAM above SGD", gain(FEW, IMBSAM), 0, "Few: ImbSAM - SGD > 0")
    yield more_than("ALL: ImbSAM above SAM", gain(ALL, IMBSAM, SAM), 0, "ALL: ImbSAM - SAM > 0")
    yield at_least("Many: little lost", gain(MANY, IMBSAM), -2, "Many: ImbSAM - SGD >= -2")
    yield more_than("ALL: ImbSAM above SGD", gain(ALL, IMBSAM), 0, "ALL: ImbSAM - SGD > 0")
    twice = gain(ALL, IMBSAM_TWICE, SGD_TWICE)
    yield more_than("ALL: ImbSAM above SGD, tail loss x 2", twice, 0, "tail loss x 2 in both: ALL: ImbSAM - SGD > 0")
    yield at_most("Few: SAM does not help", gain(FEW, SAM), 0, "Few: SAM - SGD <= 0")
    if settings.small_start:
        small = gain(FEW, IMBSAM, place=SMALL)
        yield more_than("Few: ImbSAM above SGD, small start", small, 0, "from PyTorch's start: Few: ImbSAM - SGD > 0")
    yield more_than("ring, Few: ImbSAM above D-SGD", ring(FEW, IMBSAM), 0, "Few: ImbSAM with global counts - D-SGD > 0")
    yield more_than("ring, ALL: ImbSAM above SAM", ring(ALL, IMBSAM, SAM), 0, "ALL: global counts - SAM > 0")
    for method, says in ((LOCAL, "local"), (SHARE, "local counts against eta / n")):
        lead = ring(ALL, IMBSAM, method)
        yield more_than(f"ring, ALL: global counts above {says}", lead, 0, f"ALL: ImbSAM, global counts - {says} > 0")
    kept = ring(ALL, IMBSAM).minus(gain(ALL, IMBSAM).over(2))
    words = "ALL: the gain of ImbSAM on D-SGD, less half of that on SGD, > 0"
    yield more_than("ring, ALL: half of the gain is kept", kept, 0, words)
    words = f"rho = {settings.far:g}: Few: ImbSAM - SGD <= -10"
    yield at_most("Few: too large a radius ruins them", gain(FEW, FAR), -10, words, "control")
    words = "Medium: ImbSAM with the medium classes in the tail - ImbSAM without > 0"
    yield more_than("Medium: only the tail is helped", gain(MEDIUM, IMBSAM, RAREST), 0, words, "control")
    skewed = _points(found, ALL, RING, SGD).minus(_points(found, ALL, ALONE, SGD))
    words = "ALL: D-SGD on the ring - SGD is within 2"
    yield between("ring: label skew alone changes little", skewed, -2, 2, words, "control")


def _accuracies(found: Results) -> Table:
    columns = {group: f"class_accuracy_{group.lower()}_mean_model" for group in GROUPS}
    columns |= {"ALL, replicas' own": "class_accuracy_all_replicas_mean", "training": "train_accuracy_mean_model"}
    gauges = {"share of the tail": "gauge_tail", "Tr Xi": "trace_xi"}
    rows = []
    for arm, runs in found.groups("place", "method").items():
        points = [f"{runs.final(metric).percent.mean:.1f}" for metric in columns.values()]
        on_the_way = runs.after_start()
        rows.append((*arm, *points, *(on_the_way.course(name).reduce("step").mean for name in gauges.values())))
    caption = "Means over seeds, accuracies in points. Share of the tail in mini-batches and Tr Xi: over the whole run."
    return Table("Accuracies", ("place", "method", *columns, *gauges), rows, caption)


def _differences(found: Results) -> Table:
    pairs = [
        (place, method, SGD_TWICE if method == IMBSAM_TWICE else SGD)
        for place, method in found.groups("place", "method")
        if method != SGD
    ]
    pairs += [(ALONE, IMBSAM, SAM), *((RING, IMBSAM, other) for other in (SAM, LOCAL, SHARE)), (RING, SHARE, RAREST)]
    rows = [
        (place, method, base, *(_gain(found, group, method, base, place).sample.cell() for group in GROUPS))
        for place, method, base in pairs
    ]
    columns = ("place", "method", "less", *GROUPS)
    return Table("Differences", columns, rows, "Points, paired by seed, with 95 % confidence intervals.")


def _by_class(found: Results, place: str, *methods: str) -> Figure:
    """What each class gains on SGD. Seeds rank the classes differently, so they are told by their training examples."""
    hits, gain, gains = "class_accuracies_mean_model", "accuracy less that of SGD, points", {}
    for key, rows in found.select(place=place).items():
        if key["method"] in methods:
            plain = found[Key(place=place, method=SGD, seed=key["seed"])]
            classes = zip(rows[-1]["class_training_examples"], rows[-1][hits], plain[-1][hits], strict=True)
            gains[key] = [{"step": log2(count), gain: 100 * (hit - before)} for count, hit, before in classes]
    return Results(gains).curves(f"What a class gains: {place}", "method", gain, "log2 of its training examples")


def _opening(settings: Settings, said: Verdicts) -> str:
    """The answer in two sentences."""
    one, ring, small = "Few: ImbSAM above SGD", "ring, Few: ImbSAM above D-SGD", "Few: ImbSAM above SGD, small start"
    gain = partial(said.number, form="+.1f")
    first = (
        f"SAM on the tail classes alone (ImbSAM) {said.verb('raise', one)} the accuracy of few-shot classes in one "
        f"model ({gain(one)} points), and {said.verb('raise', ring)} it on D-SGD's ring ({gain(ring)})."
    )
    if not settings.small_start:
        return first
    return f"{first} From smaller initial weights it {said.verb('raise', small)} it in one model ({gain(small)})."


def _answer(settings: Settings, found: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers, and what did not come out as claimed."""

    def gain(group: str, method: str, base: str = SGD, place: str = ALONE) -> str:
        return _gain(found, group, method, base, place).sample.cell()

    small = (
        f" From PyTorch's start ImbSAM changes them by {gain(FEW, IMBSAM, place=SMALL)}."
        if settings.small_start
        else ""
    )
    return (
        f"{_opening(settings, Verdicts.of(claims))}\n\n"
        f"In one model ImbSAM changes the few-shot classes' accuracy by {gain(FEW, IMBSAM)} points against SGD, the "
        f"many-shot ones' by {gain(MANY, IMBSAM)} and that of all by {gain(ALL, IMBSAM)}. Few-shot classes change by "
        f"{gain(FEW, SAM)} with SAM, by {gain(FEW, RAREST)} with a tail of them alone, and by {gain(FEW, SGD_TWICE)} "
        f"with SGD where the tail's loss is doubled, to which ImbSAM adds {gain(FEW, IMBSAM_TWICE, SGD_TWICE)}.{small}"
        f"\n\nOn the ring ImbSAM with global counts changes the few-shot classes by {gain(FEW, IMBSAM, place=RING)} "
        f"points against D-SGD, and all by {gain(ALL, IMBSAM, place=RING)}; with a tail of the few-shot ones, all by "
        f"{gain(ALL, RAREST, place=RING)}. Local counts at the same eta change all by {gain(ALL, LOCAL, place=RING)}, "
        f"and against eta / n by {gain(ALL, SHARE, place=RING)}.\n\n{caveats(claims)}"
    )
