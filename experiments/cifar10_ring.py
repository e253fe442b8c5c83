"""Does dsgd reach the published accuracies of the field's usual comparison, CIFAR-10 on a ring of 16?

Question   Papers on skewed data compare on one task: ResNet-20 with EvoNorm, a ring of 16, Dirichlet shares.
Claim      Lin et al. 2021 (arXiv 2102.04761): D-SGD reaches 89.90, 88.88 and 74.55 +- 2.07 % at alpha = 10, 1
           and 0.1. Quasi-global momentum is more accurate than local momentum where the skew is strong.
Measured   The replicas' mean test accuracy after the last step. Network, partition and recipe are those of the authors'
           code: 300 epochs, mini-batches of 32, crop and flip, weight decay 1e-4, a warm-up of 5 epochs from 0.1, a
           tenth of the rate after half and after three quarters of the steps, and mixing after the update.
Departures The authors' code also keeps its best epoch. It divides images by smaller deviations, and its norms without
           running statistics see fewer test images at once.
Tuning     By the rule of `dsgd.tune` for each method and alpha, on one seed and images held out of the training set.
Controls   Skew harms: D-SGD is more accurate at the largest alpha than at the smallest.
Expect     The preset standard has not been run. The preset trial takes the same recipe through two epochs of a tenth
           of Fashion-MNIST: it shows that the study runs, and says nothing of the published numbers.
Takes      smoke 20 seconds; trial 3 minutes per run; standard needs your copy of CIFAR-10, and a GPU.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any

from dsgd.algorithms import QgDsgdm
from dsgd.analysis.histories import seeds_of
from dsgd.data import Cifar10, Crop, DataSource, Digits, FashionMnist, Flip, GroupedDirichlet, HeldOut
from dsgd.metrics import Accuracy, Consensus
from dsgd.models import Model, ResNet20
from dsgd.reports import Series, curves
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists
from dsgd.study.claims import more_than
from dsgd.sweeps.tuning import Choice, choose_rate, scores_of
from dsgd.training import Multistep, Run, Sgd, Task

question = "Does dsgd reach the published accuracies of the field's usual comparison, CIFAR-10 on a ring of 16?"
accepts_divergence = True

ACCURACY, DECAY, FIRST_LR = "test_accuracy_replicas_mean", 1e-4, 0.1
PLAIN, LOCAL, QG = "D-SGD", "DSGDm-N", "QG-DSGDm-N"
METHODS: dict[str, Mapping[str, Any]] = {
    PLAIN: {"algorithm": "adapt_then_combine", "optimizer": Sgd(weight_decay=DECAY)},
    LOCAL: {"algorithm": "adapt_then_combine", "optimizer": Sgd(0.9, nesterov=True, weight_decay=DECAY)},
    QG: {"algorithm": QgDsgdm(nesterov=True), "optimizer": Sgd(weight_decay=DECAY)},
}
PUBLISHED = {10.0: (89.90, 1.0), 1.0: (88.88, 1.0), 0.1: (74.55, 2 * 2.07)}  # by alpha: D-SGD's accuracy, our margin


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `examples` make an epoch."""

    seeds: int = 3
    seed: int = 100
    looks: int = 2
    data: DataSource = field(default_factory=Cifar10)
    examples: int = 50_000
    model: Model = field(default_factory=lambda: ResNet20("evo_batch"))
    n: int = 16
    alphas: tuple[float, ...] = tuple(PUBLISHED)
    batch_size: int = 32
    epochs: int = 300
    warmup_epochs: int = 5
    lrs: tuple[float, ...] = (0.2, 0.4, 0.8, 1.6)
    widen: int = 2  # the most rates that tuning adds for a method
    equal_sizes: bool = True  # as in the authors' code

    def __post_init__(self) -> None:
        check_lists(alphas=self.alphas, lrs=self.lrs)

    @property
    def published(self) -> bool:
        """True if the published numbers are those of this task and training."""
        decisive = ("data", "examples", "model", "n", "batch_size", "epochs", "warmup_epochs", "equal_sizes")
        return all(getattr(self, name) == getattr(Settings(), name) for name in decisive)


presets = {
    "smoke": Settings(
        1,
        1,
        1,
        Digits(100, 20),
        32,
        n=2,
        alphas=(10.0, 0.1),
        batch_size=8,
        epochs=2,
        warmup_epochs=1,
        lrs=(0.1, 0.2),
        equal_sizes=False,  # it tunes on three images, by which no rate qualifies on the equal shards
    ),
    "trial": Settings(1, 1, 1, HeldOut(FashionMnist(7000), 1000), 6000, epochs=2, warmup_epochs=1, lrs=(0.2,)),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs; with a single learning rate, the judged ones at once."""
    if len(settings.lrs) == 1:
        return _judged(settings, Results({}))
    make = partial(_run, settings, HeldOut(settings.data, settings.examples // 10))
    return parts(tuning=grid(make, method=list(METHODS), alpha=settings.alphas, lr=settings.lrs, seed=[0]))


def more_runs(settings: Settings, found: Results) -> dict[Key, Run]:
    """The tuning runs at the rates that the rule asks for next."""
    make, wanted = partial(_run, settings, HeldOut(settings.data, settings.examples // 10)), dict[Key, Run]()
    for method, alpha in product(METHODS, settings.alphas) if len(settings.lrs) > 1 else ():
        if lr := _choice(settings, found, method, alpha).wanted:
            wanted |= grid(make, method=[method], alpha=[alpha], lr=[lr], seed=[0])
    return parts(tuning=wanted)


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The judged runs, after the tuning."""
    return _judged(settings, found) if len(settings.lrs) > 1 else {}


def _judged(settings: Settings, found: Results) -> dict[Key, Run]:
    def make(method: str, alpha: float, seed: int) -> Run:
        return _run(settings, settings.data, method, alpha, _best(settings, found, method, alpha), seed)

    return parts(verdict=grid(make, method=list(METHODS), alpha=settings.alphas, seed=seeds_of(settings)))


def _best(settings: Settings, found: Results, method: str, alpha: float) -> float:
    """The tuned learning rate."""
    return settings.lrs[0] if len(settings.lrs) == 1 else _choice(settings, found, method, alpha).rate


def _choice(settings: Settings, found: Results, method: str, alpha: float) -> Choice:
    scores = scores_of(found.select(part="tuning", method=method, alpha=alpha), lambda rows: rows[-1][ACCURACY])
    return choose_rate(scores, untrained=0.1, room=settings.widen + len(settings.lrs) - len(scores))


def _run(settings: Settings, data: DataSource, method: str, alpha: float, lr: float, seed: int) -> Run:
    epoch = settings.examples / (settings.n * settings.batch_size)
    return Run(
        task=Task(data, GroupedDirichlet(alpha, equal_sizes=settings.equal_sizes)),
        model=settings.model,
        topology="ring",
        n=settings.n,
        augment=(Flip(), Crop(4)),
        learning_rate=Multistep(lr, round(settings.warmup_epochs * epoch), min(1, FIRST_LR / lr), (0.5, 0.75)),
        batch_size=settings.batch_size,
        steps=round(settings.epochs * epoch),
        seed=seed,
        measure_every=max(1, round(epoch)),
        metrics=(Accuracy(settings.examples // 20, every=0), Consensus()),
        evaluation="full",
        **METHODS[method],
    )


def _accuracy(found: Results, method: str, alpha: float) -> Measured:
    """In percent; a run that diverged has the accuracy of chance."""
    return found.final_or(0.1, ACCURACY, part="verdict", method=method, alpha=alpha).percent


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table in the paper's form."""

    def cell(method: str, alpha: float) -> str:
        return f"{_accuracy(found, method, alpha)} at {_best(settings, found, method, alpha):g}"

    rows = [(method, *(cell(method, alpha) for alpha in settings.alphas)) for method in METHODS]
    if settings.published:
        rows.append(
            ("D-SGD, published", *(f"{PUBLISHED[a][0]:.2f}" if a in PUBLISHED else "" for a in settings.alphas))
        )
    columns = ("method", *(f"α = {alpha:g}" for alpha in settings.alphas))
    table = Table("Test accuracy, %", columns, rows, "Means over replicas and seeds, at the chosen learning rate.")
    ours = "; ".join(f"{_accuracy(found, PLAIN, alpha)} % at α = {alpha:g}" for alpha in settings.alphas)
    claims = [*_claims(settings, found)]
    answer = f"{_opening(settings, Verdicts.of(claims))}\n\nD-SGD reaches {ours}."
    return Report(claims, [table], [_figure(settings, found)], (), answer)


def _compared(settings: Settings) -> list[float]:
    """The alphas at which there is a published number for these settings."""
    return [alpha for alpha in PUBLISHED if settings.published and alpha in settings.alphas]


def _figure(settings: Settings, found: Results) -> Figure:
    accuracies = {method: found.final_or(0.1, ACCURACY, part="verdict", method=method).percent for method in METHODS}
    series = [accuracy.band(method, "alpha") for method, accuracy in accuracies.items()]
    if alphas := _compared(settings):
        series.append(Series("D-SGD, published", alphas, [PUBLISHED[alpha][0] for alpha in alphas]))
    axes = ("Dirichlet α: more non-IID to the left", "test accuracy of the replicas, %")
    return curves("Accuracy over the skew", series, *axes, "Median and range over seeds.", logarithmic="x")


def _opening(settings: Settings, said: Verdicts) -> str:
    """The answer in two sentences."""
    first = "The paper has no numbers for these settings, so this run cannot tell."
    if names := [f"D-SGD as published, α = {alpha:g}" for alpha in _compared(settings)]:
        first = f"D-SGD {said.verb('match', *names)} the published accuracy (here {said.number(*names)} %)."
    gain = "quasi-global above local momentum"
    return (
        f"{first} At the strongest skew quasi-global momentum {said.verb('beat', gain)} local momentum "
        f"({said.number(gain, form='+.1f')} points)."
    )


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    for alpha in _compared(settings):
        theirs, margin = PUBLISHED[alpha]
        ours, criterion = _accuracy(found, PLAIN, alpha).sample, f"accuracy is {theirs:.2f} +- {margin:g} %"
        yield ours.claim(f"D-SGD as published, α = {alpha:g}", "claim", theirs - margin, theirs + margin, criterion)
    skewed, even = min(settings.alphas), max(settings.alphas)
    gain = _accuracy(found, QG, skewed).minus(_accuracy(found, LOCAL, skewed)).sample
    yield more_than("quasi-global above local momentum", gain, 0.0, "gain at the smallest α > 0 points")
    if skewed < even:
        loss = _accuracy(found, PLAIN, even).minus(_accuracy(found, PLAIN, skewed)).sample
        yield more_than("skew harms D-SGD", loss, 0.0, "accuracy at the largest α less at the smallest > 0", "control")
