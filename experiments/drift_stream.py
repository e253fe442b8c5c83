"""What does adaptation without labels gain on a drifting stream with emerging classes, and does it decentralise?

Question   Which parts of CSFA help on a stream whose inputs drift and whose classes emerge: calibrated prototypes, the
           batch's own statistics, entropy minimisation (Tent, SAR, RSGS)? What is left of them on a D-SGD base, and
           when replicas adapt to their parts of the stream and gossip?
Claim      Yu, Lu & Zhang 2025 (CSFA, arXiv 2506.05736), of which we know the abstract alone: training-free calibration
           of prototypes and reliable surrogate gap minimisation (RSGS) improve a source model on such streams.
Ours       The stream and the rules: TEEN's calibration (arXiv 2312.05229), SAR's filter (arXiv 2302.12400), GSAM's gap
           (arXiv 2203.08065). It is our reading of an abstract and no reproduction.
Measured   A cosine classifier is trained on six classes. Then four sessions each bring one class with five labelled
           shots, and noise, less contrast, a rotation or brightness. All methods see one base and one stream a seed;
           differences are paired. Bases trained on a ring of 8 and on the complete graph have the same total batch. 4
           replicas adapt by RSGS to their parts of each batch, with gossip or without.
Controls   On a stream without drift the batch's statistics must gain nothing; prototypes that are all calibration must
           lose the new classes; the stress must hurt Tent, or nothing is tested; replicas that stay frozen must lose by
           the statistics of their small parts.
Expect     The batch's statistics gain under drift, calibration a little. RSGS does not beat the frozen model, but under
           stress it loses less than SAR. A D-SGD base is as good as C-SGD's; replicas lose by their small batches.
Takes      smoke 3 seconds; standard 2 minutes on 2 cores, 4 with doubled seeds; long (Fashion-MNIST) about half an hour
           (estimated); paper needs a GPU and is untested.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from dsgd.analysis import histories
from dsgd.analysis.histories import seeds_of
from dsgd.data import Cifar10, DataSource, Digits, EmergingClasses, FashionMnist
from dsgd.errors import bad_value
from dsgd.metrics import Accuracy, Drift
from dsgd.models import Cosine, Mlp, Model, ResNet18
from dsgd.statistics import Kind, shown
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import changed, check_own_split, check_replaced, check_shared_batch
from dsgd.study.splits import own_split
from dsgd.training import Constant, Run, Sgd, Task
from topologies import Static, Topology

question = (
    "What does adaptation without labels gain on a drifting stream with emerging classes, and does it decentralise?"
)

HIGH = {"lr": 0.2, "rho": 1.0, "alpha": 1.0}
LESS = HIGH | {"lr": 0.05}
APART = {"replicas": 4, "graph": "none"}
STILL = {"noise": 0.0, "contrast": 1.0, "rotation": 0.0, "brightness": 0.0}
ARMS: dict[str, tuple[str, dict[str, Any]]] = {  # label of the metric: in words, and its knobs
    "source": ("frozen, source statistics", {"statistics": "source"}),
    "frozen": ("frozen", {}),
    "uncalibrated": ("frozen, calibration 0", {"calibration": 0.0}),
    "light": ("frozen, calibration 0.1", {"calibration": 0.1}),
    "absorbed": ("frozen, calibration 1", {"calibration": 1.0}),
    "still_source": ("no drift: frozen, source statistics", {"statistics": "source", **STILL}),
    "still": ("no drift: frozen", STILL),
    "drifted_source": ("drifted shots: frozen, source statistics", {"statistics": "source", "drifted_shots": True}),
    "drifted": ("drifted shots: frozen", {"drifted_shots": True}),
    "careful": ("RSGS, lr 0.002, rho 0.05", {"method": "rsgs"}),
    "bolder": ("RSGS, lr 0.02, rho 0.05", {"method": "rsgs", "lr": 0.02}),
    "tent_less": ("stress, lr 0.05: Tent", {"method": "tent", **LESS}),
    "sar_less": ("stress, lr 0.05: SAR", {"method": "sar", **LESS}),
    "rsgs_less": ("stress, lr 0.05: RSGS", {"method": "rsgs", **LESS}),
    "tent": ("stress, lr 0.2: Tent", {"method": "tent", **HIGH}),
    "sar": ("stress, lr 0.2: SAR", {"method": "sar", **HIGH}),
    "rsgs": ("stress, lr 0.2: RSGS", {"method": "rsgs", **HIGH}),
    "parts": ("4 replicas: frozen", {"replicas": 4}),
    "apart": ("4 replicas, stress, lr 0.2: RSGS, no gossip", {"method": "rsgs", **APART, **HIGH}),
    "gossip": ("4 replicas, stress, lr 0.2: RSGS, ring", {"method": "rsgs", "replicas": 4, **HIGH}),
}
TWIN = ("source", "frozen", "uncalibrated", "careful", "sar_less", "rsgs_less")  # arms of a base trained in parts
ALONE, RING, PARTS = "one model", "D-SGD on a ring", "C-SGD, batches in parts"
BASES = {ALONE: tuple(ARMS), RING: TWIN, PARTS: TWIN}
QUANTITIES = {"accuracy": "AA", "base": "base", "new": "new", "harmonic": "harmonic mean"}
DEFINITIONS = {
    "AA": "accuracy on the stream, of predictions made before their batch adapts anything; the mean over sessions",
    "base": "the same on the classes trained on; new: on those that emerged since",
    "harmonic mean": "2 base new / (base + new)",
    "point": "a hundredth, the unit of all accuracies and differences",
    "calibration": "the share alpha of a new prototype that is a mean of base prototypes, weighed by softmax(16 cos)",
    "source statistics": "batch normalisation by the running statistics of training; elsewhere by the batch's own",
    "drifted shots": "labelled under the session's drift; elsewhere the shots are as clean as the training examples",
    "kept": "share of examples whose entropy is below 0.4 ln(classes), at the weights and after the ascent",
    "stress": "learning rates far too high, at rho 1, alpha 1; SAR is RSGS at alpha 0, Tent also at rho 0, all kept",
}
LIMITS = (
    "Of the paper only the abstract was read: data, models, streams, thresholds and tables are unknown, and nothing "
    "here contradicts a number of the paper.",
    "No recovery: SAR's reset is off for all methods, so that the stress shows.",
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. Each seed has an order of classes, a start, mini-batches and a stream; digits also a split.

    `bars` are those of the stress test: RSGS - SAR in AA and on new classes, in points.
    """

    seeds: int = 20
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Digits(test_size=897))
    model: Model = field(default_factory=lambda: Mlp((128, 64), "relu", "batch"))
    n: int = 8
    batch_size: int = 64
    steps: int = 200
    lr: float = 0.05
    stream: Drift = field(default_factory=Drift)
    bars: tuple[float, float] = (0.0, 0.0)
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        check_own_split("data", self.data)
        of_arms = {knob for _, knobs in ARMS.values() for knob in knobs} - {"alpha", *STILL}  # in no fixed name
        for knob, value in changed(self.stream, [*of_arms]).items():
            raise bad_value(f"stream.{knob}", value, "no value, because the report names the arms by their own")
        check_replaced("stream", self.stream, ["label"], "each arm uses its own label instead")


STANDARDISED = Drift(noise=0.85, contrast=0.32, rotation=24.0, brightness=1.13)  # by Fashion-MNIST's deviation, 0.353
SMALL = Settings(seeds=1, seed=0, data=Digits(test_size=397), n=2, batch_size=16, steps=20)

presets = {
    "smoke": replace(SMALL, model=Mlp((16, 8), "relu", "batch"), stream=Drift(batch_size=16, examples=16)),
    "standard": Settings(),
    "long": Settings(
        5,
        data=FashionMnist(train_size=20_000),
        steps=1000,
        stream=STANDARDISED,
        bars=(1.0, 4.0),
        departures=("Fashion-MNIST at 28 x 28 in the place of MNIST at 14 x 14; one test split for all seeds.",),
    ),
    "paper": Settings(
        seeds=5,
        data=Cifar10(),
        model=ResNet18(norm="batch"),
        batch_size=128,
        steps=20_000,
        stream=replace(STANDARDISED, noise=0.6, brightness=0.8),
        bars=(1.0, 4.0),
        departures=("The paper's data sets, models and streams are not in its abstract; CIFAR-10 is our choice.",),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run by the way its base is trained, and its seed. Its metrics are the arms that start from this base."""
    return grid(partial(_training, settings), base=list(BASES), seed=seeds_of(settings))


def _training(settings: Settings, base: str, seed: int) -> Run:
    n = 1 if base == ALONE else settings.n
    return Run(
        task=Task(EmergingClasses(own_split(settings.data, seed), order=seed)),
        model=Cosine(settings.model),
        topology=Static(Topology("complete" if base == PARTS else "ring", n)),
        algorithm="consensus" if base == ALONE else "adapt_then_combine",
        optimizer=Sgd(momentum=0.9),
        learning_rate=Constant(settings.lr),
        batch_size=settings.batch_size // n,
        steps=settings.steps,
        seed=seed,
        metrics=(Accuracy(every=0), *(replace(settings.stream, label=arm, **ARMS[arm][1]) for arm in BASES[base])),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table and the figure behind them."""
    claims = [*_claims(settings, found)]
    notes = (*LIMITS, *settings.departures)
    return Report(claims, [_table(found)], [_sessions(found)], notes, _answer(found, claims), DEFINITIONS)


def _points(found: Results, quantity: str, arm: str, base: str = ALONE) -> Measured:
    return found.final(f"{arm}_{quantity}", base=base).percent


def _claim(
    found: Results,
    name: str,
    quantity: str,
    one: str,
    other: str,
    low: float | None = None,
    high: float | None = None,
    bases: Sequence[str] = (ALONE, ALONE),
    kind: Kind = "claim",
) -> Claim:
    """The claim that the difference of two arms, in points, is at least `low` and at most `high`."""
    arms = list(zip((one, other), bases, strict=True))
    gain = _points(found, quantity, *arms[0]).minus(_points(found, quantity, *arms[1]))
    words = [ARMS[arm][0] if base == ALONE else f"{ARMS[arm][0]}, {base}" for arm, base in arms]
    bounds = " and ".join(f"{sign} {bound:g}" for sign, bound in ((">=", low), ("<=", high)) if bound is not None)
    criterion = f"{QUANTITIES[quantity]} of {words[0]} - that of {words[1]} {bounds} points"
    return gain.sample.claim(name, kind, low, high, criterion)


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    claim = partial(_claim, found)
    yield claim("calibration: new classes", "new", "frozen", "uncalibrated", 1.5)
    yield claim("calibration: harmonic mean", "harmonic", "frozen", "uncalibrated", 1)
    yield claim("calibration: base classes", "base", "frozen", "uncalibrated", -2)
    yield claim("batch statistics: AA", "accuracy", "frozen", "source", 3)
    yield claim("batch statistics, drifted shots: new classes", "new", "drifted", "drifted_source", None, -5)
    for end, at, bars in (("_less", "lr 0.05", (0, 0)), ("", "lr 0.2", settings.bars)):
        yield claim(f"stress, {at}: RSGS above SAR, AA", "accuracy", f"rsgs{end}", f"sar{end}", bars[0])
        yield claim(f"stress, {at}: RSGS above SAR, new", "new", f"rsgs{end}", f"sar{end}", bars[1])
        yield claim(f"stress, {at}: RSGS above Tent, AA", "accuracy", f"rsgs{end}", f"tent{end}", 0)
    yield claim("safety: RSGS at lr 0.002 as frozen", "accuracy", "careful", "frozen", -0.2, 0.2)
    yield claim("RSGS above frozen, lr 0.002", "accuracy", "careful", "frozen", 0.1)
    yield claim("RSGS above frozen, lr 0.02", "accuracy", "bolder", "frozen", 0.1)
    ring = partial(claim, bases=(RING, RING))
    yield claim("D-SGD base: AA as of C-SGD", "accuracy", "frozen", "frozen", -2, 2, (RING, PARTS))
    yield claim("D-SGD base: new classes above one model's", "new", "frozen", "frozen", 3, None, (RING, ALONE))
    yield ring("D-SGD base: batch statistics, AA", "accuracy", "frozen", "source", 3)
    yield ring("D-SGD base, stress, lr 0.05: RSGS above SAR, new", "new", "rsgs_less", "sar_less", 0)
    yield claim("replicas, stress, lr 0.2: gossip above none, AA", "accuracy", "gossip", "apart", 0)
    control = partial(claim, kind="control")
    yield control("no drift: batch statistics gain nothing", "accuracy", "still", "still_source", high=0)
    yield control("calibration 1 loses new classes", "new", "absorbed", "uncalibrated", high=-3)
    yield control("stress, lr 0.2: Tent below frozen", "accuracy", "tent", "frozen", high=-0.5)
    yield control("replicas: small parts cost", "accuracy", "parts", "frozen", high=-1)


def _table(found: Results) -> Table:
    """Every arm on its base; those that adapt also beside the same base, frozen on batches of the same size."""
    rows = []
    for base, arm in ((base, arm) for base, arms in BASES.items() for arm in arms):
        words, knobs = ARMS[arm]
        frozen = "parts" if "replicas" in knobs else "frozen"
        gains = (_points(found, of, arm, base).minus(_points(found, of, frozen, base)) for of in ("accuracy", "new"))
        levels = (_points(found, name, arm, base).mean for name in (*QUANTITIES, "kept"))
        rows.append((base, words, *levels, *(gain.sample.cell() if "method" in knobs else "" for gain in gains)))
    columns = ("base trained as", "on the stream", *QUANTITIES.values(), "kept", "AA over frozen", "new over frozen")
    caption = "Means over seeds, in points; calibration 0.3 unless said. Frozen are as many replicas, on the same base."
    return Table("Accuracy on the stream", columns, rows, caption)


def _sessions(found: Results) -> Figure:
    """The accuracy of one model in each session, which has a class more and another drift."""

    def sessions(arm: str, seed: int) -> list[dict[str, float]]:
        accuracies = found[Key(base=ALONE, seed=seed)][-1][f"{arm}_sessions"]
        return [{"step": session, "accuracy": accuracy} for session, accuracy in enumerate(accuracies, 1)]

    arms = ["source", "frozen", "tent", "sar", "rsgs", "parts"]
    by_session = Results(grid(sessions, arm=arms, seed=found.values_of("seed")))
    axis = "session: noise, contrast, rotation, brightness"
    return by_session.curves("Accuracy of one model by session", "arm", "accuracy", axis)


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    new, batch = "calibration: new classes", "batch statistics: AA"
    rsgs = ("RSGS above frozen, lr 0.002", "RSGS above frozen, lr 0.02")
    base, gossip = "D-SGD base: AA as of C-SGD", "replicas, stress, lr 0.2: gossip above none, AA"
    gain = partial(said.number, form="+.2f")
    return (
        f"Calibrating the prototypes {said.verb('gain', new)} 1.5 points or more on new classes ({gain(new)}), "
        f"normalising by each batch {said.verb('gain', batch)} 3 or more overall ({gain(batch)}), and adapting by "
        f"RSGS {said.verb('gain', *rsgs)} 0.1 or more on the frozen model ({gain(*rsgs)}). A base trained by "
        f"D-SGD {said.verb('be', base)} within 2 points of a centralized one ({gain(base)}), and gossip "
        f"{said.verb('help', gossip)} replicas that adapt at too high a rate ({gain(gossip)})."
    )


def _answer(found: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers."""
    judged = histories.judged(claims)

    def gain(name: str) -> str:
        return f"{shown(judged[name].interval)} ({judged[name].verdict})"

    def level(arm: str, base: str = ALONE) -> str:
        return f"{_points(found, 'accuracy', arm, base).mean:.1f}"

    at_lr = {lr: f"stress, lr {lr}: RSGS above SAR" for lr in ("0.05", "0.2")}
    above = (f"{gain(f'{name}, AA')} at lr {lr}, on new classes {gain(f'{name}, new')}" for lr, name in at_lr.items())
    of_new = gain("D-SGD base: new classes above one model's")
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"Frozen, with calibrated prototypes and the batch's statistics, one model has an AA of {level('frozen')} "
        f"points, with source statistics {level('source')}: a gain of {gain('batch statistics: AA')}. Where shots are "
        "labelled under the drift, the batch's statistics change the accuracy on new classes by "
        f"{gain('batch statistics, drifted shots: new classes')}. Calibration by 0.3 changes new classes by "
        f"{gain('calibration: new classes')}, and base classes by {gain('calibration: base classes')}.\n\n"
        f"RSGS differs from the frozen model in AA by {gain('RSGS above frozen, lr 0.002')} at lr 0.002 and by "
        f"{gain('RSGS above frozen, lr 0.02')} at 0.02: an improvement would be 0.1. At learning rates far too high it "
        f"is above SAR in AA by {' and by '.join(above)}; its AA is {level('rsgs_less')} and {level('rsgs')}.\n\n"
        f"A base trained by D-SGD on a ring has an AA of {level('frozen', RING)}, by C-SGD with the same parts of "
        f"batches {level('frozen', PARTS)}, apart by {gain('D-SGD base: AA as of C-SGD')}; on new classes the ring's "
        f"is above one model by {of_new}. Replicas that adapt to their parts of each batch have {level('parts')} "
        "already when frozen, by the statistics of small parts; under stress gossip changes it by "
        f"{gain('replicas, stress, lr 0.2: gossip above none, AA')}."
    )
