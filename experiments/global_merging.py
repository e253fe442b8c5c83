"""Does one averaging at the end make up for gossip that was too rare?

Question   Replicas gossip rarely, or never, and at the end all are averaged once. Is their mean as good as a model
           trained centrally, however poor the replicas are?
Claim      Zhu et al. 2026: a single global merging lifts poor local models, under strong heterogeneity too, to the
           accuracy of parallel SGD, and the merged model is ahead all through training: L(mean) <= mean_j L(w_j), by
           tr(HΞ)/2 up to third order. "Matches parallel SGD" was disputed in its reviews; here it is a test of
           equivalence with a margin of two points of accuracy, on shared data of 0.3.
Source     "On the surprising effectiveness of a single global merging in decentralized learning", arXiv 2507.06542.
Measured   16 replicas, adapt-then-combine, on shared data and on shares by Dirichlet(0.1). All replicas are paired at
           random every 7 steps ("often"), every 47 ("rare", 31 in all; the paper's replicas take 300 rounds of 100
           steps, and exchange in a fifth of the rounds), or "never". What merging would give is measured ten times on
           the way, somewhere between two exchanges, without merging. Centralized SGD takes the replicas' mean gradient.
Controls   Replicas that started "apart", each from its own draw, and never spoke must merge badly. The mean local model
           must miss the centralized one by more than the margin, and so must the merging of replicas with different
           data that never spoke. Where these are, far apart, tr(HΞ)/2 must miss the gain in loss.
Expect     On shared data even replicas that never spoke merge to the accuracy of centralized SGD. On skewed data
           merging lifts much more, but reaches it only if they spoke often, and tr(HΞ)/2 is below the gain in loss.
Takes      smoke 5 seconds; standard one minute on 2 cores; long, on Fashion-MNIST, an hour (estimated); paper needs a
           GPU and is untested.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from dsgd.analysis.histories import Sample, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, Dirichlet, FashionMnist, Iid
from dsgd.errors import bad_value, check_least
from dsgd.metrics import Accuracy, Consensus, Curvature, Merging
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import curves
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_replicas
from dsgd.study.claims import at_least, at_most, between, caveats, less_than, more_than
from dsgd.training import Constant, Run, Sgd, Task
from topologies import Periodic, RandomMatching, Schedule, Topology

question = "Does one global averaging lift poor local models to the accuracy of centralized training?"

SHARED, SKEWED = "shared", "skewed"
OFTEN, RARE, NEVER, APART, CENTRAL = "often", "rare", "never", "apart", "centralized"
DATA, GOSSIP = (SHARED, SKEWED), (OFTEN, RARE, NEVER)
MARGINS = {SHARED: 0.003, SKEWED: 0.02}  # of test accuracy, within which two models are equivalent
LOCAL, MERGED = "test_accuracy_replicas_mean", "test_accuracy_mean_model"
PREDICTION, GAIN = "half_trace_h_xi", "merging_gain_loss_train"  # on the same training examples
DEFINITIONS = {
    "w_j, mean": "replica j, and the mean of all replicas: the merged model",
    "gain in accuracy": "accuracy(mean) - mean_j accuracy(w_j) on the test set, at the end",
    "gain in loss": "mean_j L(w_j) - L(mean)",
    "Xi": "covariance of the replicas around their mean; Tr Xi is the squared consensus distance",
    "H": "Hessian of the training loss at the mean",
    "own share": "the training examples of one replica alone",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `often` and `rare` are the steps from one exchange to the next.

    Neither divides the steps between measurements, which so fall anywhere between two exchanges, not right behind one.
    """

    seeds: int = 20
    seed: int = 800
    data: DataSource = field(default_factory=Digits)
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    n: int = 16
    lr: float = 0.1
    weight_decay: float = 0.0
    batch_size: int = 8
    steps: int = 1500
    often: int = 7
    rare: int = 47
    examples: int = 256
    measurements: int = 10
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_replicas(n=self.n)
        check_least(self, often=1, measurements=1)
        if not self.often <= self.rare <= self.steps:
            raise bad_value("rare", self.rare, f"at least often = {self.often}, and at most steps = {self.steps}")
        if self.measurements > self.steps:
            raise bad_value("measurements", self.measurements, f"at most steps = {self.steps}")


presets = {
    "smoke": Settings(seeds=1, seed=0, n=4, steps=60, rare=19, examples=32, measurements=2),
    "standard": Settings(),
    "long": Settings(seeds=5, data=FashionMnist(), model=Mlp((64,), "tanh"), batch_size=16, steps=3000, rare=97),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        model=ResNet18(activation="gelu"),
        lr=0.01,
        weight_decay=5e-4,
        batch_size=128,
        steps=30_000,
        often=97,
        rare=499,
        departures=(
            "CIFAR-10, and GroupNorm in the ResNet-18; Zhu et al. 2026 take Tiny ImageNet, and BatchNorm.",
            "All replicas exchange in pairs every 499 steps; theirs do with probability 0.2 in every round of 100.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its data, its gossip and its seed."""
    make, seeds = partial(_training, settings), seeds_of(settings)
    trained = grid(make, data=DATA, gossip=(*GOSSIP, CENTRAL), seed=seeds)
    return trained | grid(make, data=(SHARED,), gossip=(APART,), seed=seeds)


def _training(settings: Settings, data: str, gossip: str, seed: int) -> Run:
    merging = (Merging(settings.examples), Curvature(settings.examples, probes=0, every=None))
    return Run(
        task=Task(settings.data, Iid() if data == SHARED else Dirichlet(0.1, settings.batch_size)),
        model=settings.model,
        topology=_schedule(settings, gossip, seed),
        algorithm="centralized" if gossip == CENTRAL else "adapt_then_combine",
        optimizer=Sgd(weight_decay=settings.weight_decay),
        learning_rate=Constant(settings.lr),
        batch_size=settings.batch_size,
        steps=settings.steps,
        seed=seed,
        measure_every=settings.steps // settings.measurements,
        starts="own" if gossip == APART else "same",
        metrics=(Consensus(), Accuracy(), *(merging if gossip in GOSSIP else ())),
        evaluation="full",
    )


def _schedule(settings: Settings, gossip: str, seed: int) -> Schedule:
    """Random pairs of all replicas every so many steps; for centralized training, which uses no graph, the last."""
    pairs = RandomMatching(Topology("complete", settings.n), seed)
    every = {OFTEN: settings.often, RARE: settings.rare}.get(gossip, settings.steps + 1)
    return Periodic(pairs, every)


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    claims, tables, figures = [*_claims(found), *_controls(found)], [_table(found)], [*_figures(found)]
    return Report(claims, tables, figures, settings.departures, _answer(found, claims), DEFINITIONS)


def _claims(found: Results) -> Iterator[Claim]:
    for data, gossip, least in ((SHARED, RARE, 0.0), (SKEWED, OFTEN, 0.0), (SKEWED, RARE, 0.03), (SKEWED, NEVER, 0.03)):
        criterion = f"gain in accuracy {'> 0' if not least else f'>= {least:g}'}"
        claim = at_least if least else more_than
        yield claim(f"{data}, {gossip}: merging lifts", _lift(found, data, gossip), least, criterion)
    for data, gossip in ((SHARED, OFTEN), (SHARED, NEVER), (SKEWED, OFTEN), (SKEWED, RARE)):
        name, margin = f"{data}, {gossip}: as centralized", MARGINS[data]
        criterion = f"accuracy of the merged model less that of centralized SGD is 0 +- {margin:g}"
        yield between(name, _behind(found, data, gossip), -margin, margin, criterion)
    criterion = "share of the measurements on the way with a gain in test loss > 0, the least of five runs, >= 0.95"
    yield at_least("ahead all the way", _least_ahead(found), 0.95, criterion)
    for data, gossip in ((SHARED, OFTEN), (SHARED, NEVER), (SKEWED, OFTEN)):
        criterion = "gain in training loss over tr(H Xi) / 2, the mean on the way, is 1 +- 0.15"
        yield between(f"{data}, {gossip}: the gain in loss", _predicted(found, data, gossip), 0.85, 1.15, criterion)
    own = found.final("merging_gain_loss_shards", data=SKEWED, gossip=RARE)
    criterion = "on its own share a replica has the lower loss: the gain in loss there is < 0"
    yield less_than("skewed, rare: on its own share", own, 0.0, criterion)


def _controls(found: Results) -> Iterator[Claim]:
    criterion = "gain in accuracy <= -0.05"
    yield at_most("shared, apart: merging harms", _lift(found, SHARED, APART), -0.05, criterion, "control")
    for data, gossip in ((SHARED, NEVER), (SKEWED, RARE)):
        name, margin = f"{data}, {gossip}: the local models", MARGINS[data]
        criterion = f"mean accuracy of the replicas less that of centralized SGD is < -{margin:g}"
        yield less_than(name, _behind(found, data, gossip, LOCAL), -margin, criterion, "control")
    criterion = "accuracy of the merged model less that of centralized SGD is < -0.1"
    yield less_than("skewed, never: merging alone", _behind(found, SKEWED, NEVER), -0.1, criterion, "control")
    criterion = "gain in training loss over tr(H Xi) / 2, the mean on the way, is > 1.15: no longer small deviations"
    yield more_than("skewed, never: the gain in loss", _predicted(found, SKEWED, NEVER), 1.15, criterion, "control")


def _lift(found: Results, data: str, gossip: str) -> Sample:
    """The merged model's accuracy less the mean of the replicas'."""
    runs = found.select(data=data, gossip=gossip)
    return runs.final(MERGED).minus(runs.final(LOCAL)).sample


def _behind(found: Results, data: str, gossip: str, accuracy: str = MERGED) -> Sample:
    """An accuracy less that of centralized SGD on the same data."""
    central = found.final(MERGED, data=data, gossip=CENTRAL)
    return found.final(accuracy, data=data, gossip=gossip).minus(central).sample


def _predicted(found: Results, data: str, gossip: str) -> Sample:
    """The gain in training loss over tr(H Xi) / 2, the mean of the measurements on the way."""
    runs = found.select(data=data, gossip=gossip).after_start()
    return runs.course(GAIN).over(runs.course(PREDICTION)).reduce("step").sample


def _least_ahead(found: Results) -> Sample:
    """The share of the measurements on the way at which merging would lower the test loss: a seed's least."""
    ahead = []
    for data, gossip in ((SHARED, OFTEN), (SHARED, NEVER), (SKEWED, OFTEN), (SKEWED, RARE), (SKEWED, NEVER)):
        gains = found.after_start().course("merging_gain_loss_test", data=data, gossip=gossip)
        ahead.append(gains.map(lambda gain: gain > 0).reduce("step"))
    return Measured.across(ahead, min).sample


def _table(found: Results) -> Table:
    names = (LOCAL, MERGED, "merging_gain_loss_test", GAIN, PREDICTION, "merging_gain_loss_shards", "trace_xi")
    rows = [(*place, *runs.means(*names)) for place, runs in found.groups("data", "gossip").items()]
    columns = ("data", "gossip", "local accuracy", "merged accuracy", "gain in test loss", "gain in training loss")
    caption = "Means over seeds at the end; accuracies on the test set."
    return Table("Before and after merging", (*columns, "tr(HΞ)/2", "gain on own share", "Tr Ξ"), rows, caption)


def _figures(found: Results) -> Iterator[Figure]:
    for data in (SKEWED, SHARED):
        runs = found.select(data=data)
        series = [
            runs.course(name, gossip=gossip).band(f"{gossip}, {words}", "step")
            for gossip in (RARE, NEVER)
            for name, words in ((LOCAL, "local"), (MERGED, "merged"))
        ]
        series.append(runs.course(MERGED, gossip=CENTRAL).band(CENTRAL, "step"))
        caption = "Median and range over seeds; merged: what merging would give at that step."
        yield curves(f"On the way, {data} data", series, "step", "test accuracy", caption)
    series = [
        runs.course(GAIN).points(f"{data}, {gossip}", runs.course(PREDICTION))
        for (data, gossip), runs in found.after_start().groups("data", "gossip").items()
        if gossip in GOSSIP
    ]
    title, axes = "The gain in loss and linear theory", ("tr(HΞ)/2", "gain in training loss")
    caption = "One point per evaluation of each run."
    yield curves(title, series, *axes, caption, logarithmic="xy", joined=False, guides=((1.0, "equal"),))


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    never, often, rare = (f"{runs}: as centralized" for runs in ("shared, never", "skewed, often", "skewed, rare"))
    points = partial(said.number, form="+.1f", times=100)
    return (
        f"On shared data one averaging of replicas that never gossiped {said.verb('come', never)} within "
        f"{100 * MARGINS[SHARED]:g} points of centralized SGD's accuracy (difference {points(never)}). On skewed data "
        f"it {said.verb('come', often)} within {100 * MARGINS[SKEWED]:g} points after frequent gossip "
        f"({points(often)}), and {said.verb('come', rare)} that near after rare gossip ({points(rare)})."
    )


def _answer(found: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers, and what did not come out as claimed."""

    def mean(data: str, gossip: str, name: str) -> str:
        return f"{found.final(name, data=data, gossip=gossip).mean:.3f}"

    lifted = ", ".join(f"{gossip} {mean(SKEWED, gossip, LOCAL)} to {mean(SKEWED, gossip, MERGED)}" for gossip in GOSSIP)
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"On shared data replicas that never spoke are merged from an accuracy of {mean(SHARED, NEVER, LOCAL)} to "
        f"{mean(SHARED, NEVER, MERGED)}; centralized SGD has {mean(SHARED, CENTRAL, MERGED)}. On skewed data, by how "
        f"often they speak: {lifted}; centralized {mean(SKEWED, CENTRAL, MERGED)}.\n\n{caveats(claims)}"
    )
