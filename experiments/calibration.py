"""Does SAM calibrate, does its calibrated form do so better, and does D-SGD, which is like it?

Question   SAM is said to calibrate by itself, CSAM beyond it. Is that the sharpness, or the weight that CSAM puts on
           the loss? And is D-SGD, average-direction SAM in the limit, better calibrated for the same reason?
Claim      Tan et al. 2025 (arXiv 2505.23866, ICLR 2026): SAM implicitly maximises the entropy of predictions and lowers
           the ECE; CSAM, which weighs -log p by (1 + p)^-gamma where p > 1/2, lowers it further. Zhu et al. 2023 (arXiv
           2306.02913): D-SGD is average-direction SAM, and should share what SAM does.
Source     Summaries of the ICLR version only, so epochs, learning rates and bins may differ from the paper's.
Measured   Digits with Gaussian noise on their pixels, a ReLU network with batch normalisation judged by its running
           statistics: one model, and the mean model of a ring of 8 on the same total batch. Each seed has its own split
           and noise. 797 test examples bias an ECE upwards by about a point: methods are compared, never quoted alone.
Controls   SGD must be overconfident and mend by a temperature; how the mean model gets its statistics must not matter.
           SGD with CSAM's weight and rho 0 is no SAM. C-SGD with each replica's own batch statistics (the complete
           graph) shares the ring's small batches and not its spread.
Expect     The bars are met, and D-SGD is calibrated by its small batches. Refuted that one model's radii suit them.
Takes      smoke 3 seconds; standard 5 minutes on 2 cores, 10 with doubled seeds; long (Fashion-MNIST) about an hour
           (estimated); paper needs a GPU (duration unknown).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product

from dsgd.analysis.histories import cell, judged, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, InputNoise
from dsgd.gradients import Csam, Plain, Sam
from dsgd.metrics import Accuracy, Consensus, Uncertainty
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import curves
from dsgd.statistics import Kind
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_own_split, check_replaced, check_shared_batch
from dsgd.training import Cosine, Run, Sgd, Task
from topologies import Static, Topology

question = "Do SAM, CSAM and D-SGD calibrate, and is it by sharpness or by a weight on the loss?"

SGD, WEIGHT, SAM, CSAM = "SGD", "weight", "SAM", "CSAM"
SMALL, LARGE, CSAM_SMALL, CSAM_LARGE = "SAM-small", "SAM-large", "CSAM-small", "CSAM-large"
ONE, RING, COMPLETE, RECALIBRATED = "one", "ring", "complete", "recalibrated"
Trained = tuple[str, str]  # a place and a method
TRAINED: tuple[Trained, ...] = (
    *product([ONE], [SGD, WEIGHT, SAM, LARGE, CSAM, CSAM_LARGE]),
    *product([RING], [SGD, SMALL, LARGE, CSAM_SMALL, CSAM]),
    *product([COMPLETE, RECALIBRATED], [SGD]),
)
DIFFERENCES: tuple[tuple[str, Kind, str, Trained, Trained, float | None, float | None], ...] = (
    # the claim that a score of the first model less the second's lies between the bounds
    ("SAM: ECE", "claim", "ece", (ONE, LARGE), (ONE, SGD), None, -1),
    ("SAM: accuracy", "claim", "accuracy", (ONE, LARGE), (ONE, SGD), 0, None),
    ("SAM: NLL beyond a temperature", "claim", "nll_calibrated", (ONE, LARGE), (ONE, SGD), None, 0),
    ("CSAM beyond SAM: ECE", "claim", "ece", (ONE, CSAM), (ONE, SAM), None, -0.8),
    ("CSAM beyond SAM: accuracy", "claim", "accuracy", (ONE, CSAM), (ONE, SAM), -0.7, None),
    ("CSAM: NLL", "claim", "nll", (ONE, CSAM), (ONE, SGD), None, 0),
    ("weight alone: ECE", "claim", "ece", (ONE, WEIGHT), (ONE, SGD), None, -0.8),
    ("CSAM beyond the weight: ECE", "claim", "ece", (ONE, CSAM), (ONE, WEIGHT), None, 0),
    ("CSAM beyond the weight: NLL", "claim", "nll", (ONE, CSAM), (ONE, WEIGHT), None, 0),
    ("D-SGD: ECE", "claim", "ece", (RING, SGD), (ONE, SGD), None, -1),
    ("D-SGD beyond its small batches: ECE", "claim", "ece", (RING, SGD), (COMPLETE, SGD), None, -1),
    ("ring, SAM: ECE", "claim", "ece", (RING, LARGE), (RING, SGD), None, -1),
    ("ring, CSAM: NLL", "claim", "nll", (RING, CSAM), (RING, SGD), None, 0),
    ("ring, small radius, SAM: ECE", "claim", "ece", (RING, SMALL), (RING, SGD), None, 0),
    ("ring, small radius, CSAM: NLL", "claim", "nll", (RING, CSAM_SMALL), (RING, SGD), None, 0),
    ("running statistics", "control", "ece", (RECALIBRATED, SGD), (RING, SGD), -1, 1),
)
SCORES = ("accuracy", "ece", "ece_calibrated", "nll", "nll_calibrated", "brier", "temperature")
WORDS = {
    "accuracy": "accuracy, in points,",
    "ece": "ECE, in points,",
    "nll": "NLL",
    "nll_calibrated": "NLL after one temperature each",
}
DEFINITIONS = {
    "ECE": "expected calibration error: the mean of |accuracy - confidence| over 15 bins of the confidence",
    "NLL": "negative log-likelihood of the test labels, in nats an example",
    "T": "the temperature of least NLL, fitted on half of the test examples and evaluated on the rest; above 1 where "
    "a model is overconfident; calibrated: after it",
    "weight": "SGD on the loss of CSAM: -log p weighed by (1 + p)^-gamma where p, of the true label, is above 1/2",
    "ring": "D-SGD; its averaged model has the mean of the replicas' running statistics, recalibrated: new ones",
    "complete": "C-SGD with the ring's mini-batches: each of its replicas normalises by its own",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes: three radii of SAM, the small one for the ring's mini-batches, and CSAM's exponent gamma."""

    seeds: int = 8
    seed: int = 800
    data: DataSource = field(default_factory=lambda: InputNoise(Digits(train_size=800, test_size=797), 0.3))
    model: Model = field(default_factory=lambda: Mlp((256, 128), "relu", "batch"))
    small_rho: float = 0.1
    rho: float = 0.5
    large_rho: float = 1.0
    gamma: float = 2.0
    lr: float = 0.05
    momentum: float = 0.9
    weight_decay: float = 5e-4
    n: int = 8
    batch_size: int = 64
    steps: int = 750
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        if isinstance(self.data, InputNoise) and isinstance(self.data.source, Digits):
            check_own_split("data.source", self.data.source)
            check_replaced("data", self.data, ["draw"], "each seed uses its own noise instead")

    def radius(self, method: str) -> float:
        """The radius that a method's name stands for; 0 for the weight alone."""
        of = {"small": self.small_rho, "large": self.large_rho}
        return 0.0 if method == WEIGHT else of.get(method.partition("-")[2], self.rho)


SMOKE_DATA = InputNoise(Digits(train_size=128, test_size=400), 0.3)
presets = {
    "smoke": Settings(1, 0, SMOKE_DATA, Mlp((16,), "relu", "batch"), n=4, batch_size=16, steps=40),
    "standard": Settings(),
    "long": Settings(
        seeds=5,
        data=FashionMnist(train_size=10_000),
        steps=9400,
        departures=("No noise on the pixels, and one test split for all seeds.",),
    ),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        model=ResNet18(norm="batch"),
        small_rho=0.01,
        rho=0.05,
        large_rho=0.2,
        gamma=1.0,
        lr=0.1,
        batch_size=128,
        steps=78_000,
        departures=(
            "Learning rate, batch, epochs and weight decay may differ from the paper's; its CIFAR-10 radius is 0.05.",
            "No augmentation.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its place and method, and by its seed."""
    return grid(partial(_run, settings), model=TRAINED, seed=seeds_of(settings))


def _run(settings: Settings, model: Trained, seed: int) -> Run:
    place, method = model
    n, rho = 1 if place == ONE else settings.n, settings.radius(method)
    gradient = Sam(rho) if method.startswith(SAM) else Csam(rho, settings.gamma)
    data = settings.data
    if isinstance(data, InputNoise) and isinstance(data.source, Digits):
        data = replace(data, source=replace(data.source, split=seed), draw=seed)
    return Run(
        task=Task(data),
        model=settings.model,
        topology=Static(Topology("complete" if place == COMPLETE else "ring", n)),
        algorithm="adapt_then_combine" if place == COMPLETE else "consensus",
        gradient=Plain() if method == SGD else gradient,
        optimizer=Sgd(settings.momentum, weight_decay=settings.weight_decay),
        learning_rate=Cosine(settings.lr),
        batch_size=settings.batch_size // n,
        steps=settings.steps,
        seed=seed,
        metrics=(Accuracy(every=0), Consensus(every=0), Uncertainty(samples=0, scales=(), every=0)),
        running_statistics="recalibrate" if place == RECALIBRATED else "mix",
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table and figures behind them."""
    claims, tables, figures = [*_claims(settings, found)], [_table(settings, found)], [*_figures(settings, found)]
    return Report(claims, tables, figures, settings.departures, _answer(settings, claims), DEFINITIONS)


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    for name, kind, score, one, other, low, high in DIFFERENCES:
        difference = _score(found, score, one).minus(_score(found, score, other)).sample
        bounds = f"at least {low:g}" if high is None else f"at most {high:g}" if low is None else f"within {high:g}"
        criterion = f"{WORDS[score]} of {_named(settings, one)} less {_named(settings, other)}'s: {bounds}"
        yield difference.claim(name, kind, low, high, criterion)
    hot = _score(found, "temperature", (ONE, SGD)).sample
    yield hot.claim("SGD is overconfident", "control", 1.1, None, "T of SGD: at least 1.1")
    mended = _score(found, "ece_calibrated", (ONE, SGD)).minus(_score(found, "ece", (ONE, SGD))).sample
    criterion = "ECE of SGD, in points, after one temperature less before: at most -1"
    yield mended.claim("a temperature mends it", "control", None, -1, criterion)


def _score(found: Results, name: str, model: Trained) -> Measured:
    """The last scores of a mean model; accuracies and calibration errors in percentage points."""
    scores = found.final(f"{name}_mean_model", model=model)
    return scores.percent if name.startswith(("accuracy", "ece")) else scores


def _named(settings: Settings, model: Trained) -> str:
    """The method with its radius, and its place if there are several replicas."""
    place, method = model
    radius = f"{method.partition('-')[0]}({settings.radius(method):g})"
    name = {SGD: SGD, WEIGHT: "SGD, weighed"}.get(method, radius)
    return {ONE: name, RING: f"{name} on the ring"}.get(place, f"{name}, {place}")


def _table(settings: Settings, found: Results) -> Table:
    rows = []
    for place, method in TRAINED:
        accuracy, ece, *others = (_score(found, name, (place, method)) for name in SCORES)
        cells = (accuracy.sample.cell(), ece.sample.cell(), *(score.mean for score in others))
        rows.append((place, _named(settings, (ONE, method)), *cells))
    columns = ("model", "method", "accuracy, %", "ECE", "calibrated", "NLL", "calibrated", "Brier", "T")
    caption = "Averaged model; accuracy and ECE (15 bins) in points; means over seeds, 95 % confidence intervals."
    return Table("Scores on the test split", columns, rows, caption)


def _figures(settings: Settings, found: Results) -> Iterator[Figure]:
    caption = "One point a seed. Right is more accurate, below better calibrated."
    for title, places in (("", (ONE,)), (", D-SGD", (RING, COMPLETE))):
        series = [
            _score(found, "ece", model).points(_named(settings, model), _score(found, "accuracy", model))
            for model in TRAINED
            if model[0] in places
        ]
        axes = ("test accuracy, %", "ECE, points")
        yield curves(f"Accuracy and calibration{title}", series, *axes, caption, joined=False)


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    sam, weight, ring = "SAM: ECE", "weight alone: ECE", "D-SGD beyond its small batches: ECE"
    change = partial(said.number, form="+.1f")
    return (
        f"In one model SAM {said.verb('lower', sam)} the calibration error by a point or more (change {change(sam)}), "
        f"and CSAM's weight on the loss, without any SAM, {said.verb('lower', weight)} it by 0.8 or more "
        f"({change(weight)}). D-SGD {said.verb('lower', ring)} it by a point beyond centralized SGD on the same small "
        f"batches ({change(ring)})."
    )


def _answer(settings: Settings, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers."""
    verdicts = judged(claims)
    found = {name: cell(one.claim.values, 3 if "NLL" in name else 2) for name, one in verdicts.items()}
    small, sam, large, csam = (_named(settings, (ONE, method)) for method in (SMALL, SAM, LARGE, CSAM))
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"{large} changes SGD's ECE by {found['SAM: ECE']} points and its accuracy by {found['SAM: accuracy']}; {csam} "
        f"changes {sam}'s ECE by {found['CSAM beyond SAM: ECE']}. SGD with CSAM's weight and no SAM changes SGD's by "
        f"{found['weight alone: ECE']}, and CSAM that by {found['CSAM beyond the weight: ECE']}: that SAM adds to the "
        f"weight is {verdicts['CSAM beyond the weight: ECE'].verdict}. In NLL it changes "
        f"{found['CSAM beyond the weight: NLL']}.\n\n"
        f"D-SGD changes SGD's ECE by {found['D-SGD: ECE']} points, and that of C-SGD on the same mini-batches by "
        f"{found['D-SGD beyond its small batches: ECE']}: that it calibrates as SAM does is "
        f"{verdicts['D-SGD beyond its small batches: ECE'].verdict}. As its local step, {large} changes its ECE by "
        f"{found['ring, SAM: ECE']}, {small} by {found['ring, small radius, SAM: ECE']}."
    )
