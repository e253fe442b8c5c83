"""Do the replicas know when they are wrong?

Question   Is the spread of D-SGD's replicas a free estimate of how uncertain their predictions are?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913), first advantage, "free uncertainty evaluation": Ξ, the covariance
           of the replicas, is offered as an estimate of the covariance of the weights' posterior. No rate is given.
Ours       Ξ has rank n − 1 at most; in linear theory its size is set by graph, learning rate and gradient noise, not by
           the inverse Hessian over the number of examples. It is no calibrated posterior; it may order examples still.
Measured   On the test split: scores before and after one fitted temperature, the scale of Ξ that predicts best, and how
           well disagreement ranks errors and shifted inputs above the rest; of the mean model, of the average of the
           replicas' probabilities, and of draws around the mean: from N(0, Ξ), and isotropic of the same trace.
           Yardsticks of as many models and gradients: a deep ensemble (no gossip, starts of their own; Lakshminarayanan
           et al. 2017, arXiv 1612.01474), and no gossip from one start.
Controls   The average of equal replicas (adapt_then_combine on the complete graph) must gain nothing; the mean of a
           deep ensemble's weights must be no model; no average may be worse than its members (Jensen); and the
           directions of replicas that never gossiped must find shifted inputs better than isotropic noise, or none
           could matter. At lr 0.1 they do not, so the directions of Ξ are judged at 0.5 alone.
Expect     Above chance for errors and noise. Refuted as a posterior's size, and beside whatever else is free, such as
           the mean model's entropy. Averaging the replicas gains almost nothing.
Takes      smoke a second; standard 3 minutes on 2 cores, 5 with doubled seeds; long (Fashion-MNIST) half an hour, or an
           hour; paper needs a GPU and is untested at full size.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from math import log2
from statistics import median

from dsgd.analysis import histories
from dsgd.analysis.histories import History, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist
from dsgd.metrics import Accuracy, Consensus, Uncertainty
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import curves
from dsgd.study import Claim, Figure, Judged, Key, Measured, Report, Results, Table
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, check_own_split, check_replicas, warn_of
from dsgd.study.claims import at_least, at_most, between
from dsgd.study.splits import own_split
from dsgd.training import Constant, Multistep, Run, Task
from topologies import Static, Topology

question = "Is the spread of D-SGD's replicas a free and faithful estimate of predictive uncertainty?"

Rate = Constant | Multistep
YARDSTICKS = EQUAL, SAME, OWN = "equal replicas (C-SGD)", "no gossip, one start", "deep ensemble"
DEFINITIONS = {
    "Xi": "covariance of the replicas' deviations from their mean: the mean of their outer products",
    "NLL": "negative log-likelihood of the test labels, in nats an example; calibrated: after one fitted temperature",
    "s": "the factor on draws from N(0, Xi) at which their average has the least NLL; 1 for a calibrated posterior",
    "AUROC": "the chance that an error, or a shifted input, is in more doubt than another example; 0.5 is chance",
    "doubt": "of a model the entropy of its prediction, of several their disagreement, the members' mutual information",
    "shifted": "the test inputs turned by 90 degrees, and with noise of their own standard deviation; the mean of both",
    "deep ensemble": "as many models trained without gossip, each from a start of its own",
}
LIMITS = (
    "Xi has rank n - 1 at most, and in linear theory graph, learning rate and gradient noise set its size. The study "
    "tests how its draws order examples, and what one factor on them mends.",
    "MC dropout is not among the yardsticks.",
)
METRICS = {  # those whose mean is a score, without the name of the predictor
    "errors": ("error_auroc",),
    "noisy": ("ood_auroc_noisy",),
    "rotated": ("ood_auroc_rotated",),
    "shifted": ("ood_auroc_noisy", "ood_auroc_rotated"),
    "NLL": ("nll",),
    "calibrated NLL": ("nll_calibrated",),
}
MEAN, REPLICAS, DRAWS, DEEP = "mean_model", "replicas", "xi", f"replicas of {OWN}"  # predictors
XI, ISOTROPIC, ENTROPY = "information_xi", "information_isotropic", "entropy_mean_model"  # what tells doubt
DEEP_DOUBT = f"information_replicas of {OWN}"
ORDERINGS = (  # each to be >= 0
    ("Xi above isotropic noise", XI, ISOTROPIC, "AUROC of N(0, Xi) - that of N(0, Tr Xi / d I) >= 0"),
    ("Xi above the mean model's entropy", XI, ENTROPY, "AUROC of N(0, Xi) - that of the mean model's own entropy >= 0"),
    ("deep ensemble above Xi", DEEP_DOUBT, XI, "AUROC of a deep ensemble's disagreement - that of N(0, Xi) >= 0"),
)
OF_GOSSIP = ("mean_model", "replicas", "xi", "xi_scaled", "isotropic", "isotropic_scaled", "leafwise")
SHOWN = {EQUAL: ("mean_model",), SAME: ("mean_model", "replicas", "isotropic"), OWN: ("replicas",)}
WORDS = {"supported": "better than", "refuted": "worse than", "inconclusive": "not surely otherwise than"}
GOSSIP = (("consensus", "ring"), ("consensus", "exponential"), ("adapt_then_combine", "ring"))


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. Each seed has its own split of the digits, as it has a start and mini-batches."""

    seeds: int = 20
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Digits(test_size=1285))
    model: Model = field(default_factory=lambda: Mlp((64, 32)))
    gossip: tuple[tuple[str, str], ...] = GOSSIP
    rates: tuple[Rate, ...] = (Constant(0.1), Constant(0.5))
    n: int = 16
    batch_size: int = 8
    steps: int = 1000
    samples: int = 32
    scales: tuple[float, ...] = (1 / 64, *Uncertainty().scales)
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_replicas(n=self.n)
        if self.samples in (0, 1):
            warn_of("samples", self.samples, "fewer than two draws cannot disagree, so their doubt says nothing")
        check_own_split("data", self.data)
        check_lists(gossip=self.gossip, rates=[rate.lr for rate in self.rates])  # the lr names a rate's runs
        check_lists(scales=self.scales)


OFFICIAL = Multistep(lr=0.1, warmup=0, milestones=(0.4, 0.8), decay=0.1)
SMALL = Settings(seeds=2, seed=0, n=4, steps=40, samples=4, scales=(0.25, 1.0, 4.0), gossip=GOSSIP[:1])
ONE_SPLIT = ("One test split for all seeds.",)
OURS = (
    "The paper measures no uncertainty: its training protocol is followed, and the measures are ours.",
    "GroupNorm in place of BatchNorm, and 32 x 32 images, where the official code resizes to 56 x 56.",
    "From scratch, from one start, where the official code draws one a replica; one test split for all seeds.",
)

presets = {
    "smoke": replace(SMALL, data=Digits(train_size=64, test_size=400), model=Mlp((16,))),
    "standard": Settings(),
    "long": Settings(
        5, data=FashionMnist(), model=Mlp((200,)), batch_size=32, steps=2000, samples=16, departures=ONE_SPLIT
    ),
    "paper": Settings(
        3, 800, Cifar10(), ResNet18(), GOSSIP[:2], (OFFICIAL,), batch_size=64, steps=6000, samples=16, departures=OURS
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its kind, learning rate and seed: with gossip, and the yardsticks."""
    found: dict[Key, Run] = {}
    full = Uncertainty(settings.samples, settings.scales)
    for rate, seed in product(settings.rates, seeds_of(settings)):
        make = partial(_training, settings, rate, seed)
        equal = make("adapt_then_combine", "complete", replace(full, scales=()))
        same = replace(equal, local_steps=settings.steps + 1)
        own = replace(same, starts="own", metrics=(*same.metrics[:-1], replace(full, samples=0)))
        gossip = {f"{graph}, {order}": make(order, graph, full) for order, graph in settings.gossip}
        kinds = gossip | {EQUAL: equal, SAME: same, OWN: own}
        found |= {Key(kind=kind, lr=rate.lr, seed=seed): run for kind, run in kinds.items()}
    return found


def _training(settings: Settings, rate: Rate, seed: int, order: str, graph: str, metric: Uncertainty) -> Run:
    return Run(
        task=Task(own_split(settings.data, seed)),
        model=settings.model,
        topology=Static(Topology(graph, settings.n)),
        algorithm=order,
        learning_rate=rate,
        batch_size=settings.batch_size,
        steps=settings.steps,
        seed=seed,
        metrics=(Consensus(every=0), Accuracy(every=0), metric),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    cases = _cases(found)
    claims = [*_claims(cases), *_controls(cases)]
    answer = f"{_opening(settings, Verdicts.of(claims))}\n\n{_answer(settings, cases, histories.judged(claims))}"
    return Report(claims, [*_tables(found)], [_figure(cases)], (*LIMITS, *settings.departures), answer, DEFINITIONS)


def _cases(found: Results) -> Results:
    """The last row of each run with gossip, with those of the yardsticks of its learning rate and seed beside it."""
    cases: dict[Key, History] = {}
    for (lr, seed), runs in found.groups("lr", "seed").items():
        ends = {key["kind"]: rows[-1] for key, rows in runs.items()}
        beside = {f"{name} of {kind}": value for kind in YARDSTICKS for name, value in ends[kind].items()}
        gossip = {kind: row for kind, row in ends.items() if kind not in YARDSTICKS}
        cases |= {Key(kind=kind, lr=lr, seed=seed): [{**row, **beside}] for kind, row in gossip.items()}
    return Results(cases)


def _score(cases: Results, what: str, whose: str) -> Measured:
    """The mean of those metrics that are there."""
    names = [f"{metric}_{whose}" for metric in METRICS[what]]
    return cases.measure(lambda rows: histories.mean(rows[-1].get(name) for name in names))


def _less(cases: Results, what: str, one: str, other: str) -> Measured:
    return _score(cases, what, one).minus(_score(cases, what, other))


def _octaves(cases: Results) -> Measured:
    """log2 of the best scale; None where the replicas are equal."""
    return cases.final("scale_xi_scaled").map(log2)


def _claims(cases: Results) -> Iterator[Claim]:
    above_chance = "AUROC of the disagreement of draws from N(0, Xi) >= 0.5"
    for (lr,), runs in cases.groups("lr").items():
        words = "NLL of the replicas' average - NLL of the mean model <= 0"
        yield at_most(f"NLL: replicas below the mean model, lr {lr:g}", _less(runs, "NLL", REPLICAS, MEAN), 0, words)
        words = "log2 s of N(0, s^2 Xi) is in [-1, 1]: Xi has a posterior's size, to a factor of 2"
        yield between(f"scale of Xi, lr {lr:g}", _octaves(runs), -1, 1, words)
        name = f"rotated: Xi above chance, lr {lr:g}"
        yield at_least(name, _score(runs, "rotated", XI), 0.5, above_chance)
    for what in ("errors", "noisy"):
        yield at_least(f"{what}: Xi above chance", _score(cases, what, XI), 0.5, above_chance)
    last, calibrated = cases.values_of("lr")[-1], "calibrated NLL"
    for what, (name, one, other, words) in product(("errors", "shifted"), ORDERINGS):
        told_apart, at = (cases.select(lr=last), f", lr {last:g}") if other == ISOTROPIC else (cases, "")
        yield at_least(f"{what}: {name}{at}", _less(told_apart, what, one, other), 0, words)
    for how in ("NLL", calibrated):
        words = f"{how} of a deep ensemble - {how} of the average over N(0, Xi) <= 0"
        yield at_most(f"{how}: deep ensemble below Xi", _less(cases, how, DEEP, DRAWS), 0, words)
    words = "NLL of the replicas' average - NLL of the mean model, after one temperature each, <= 0"
    gain = _less(cases, calibrated, REPLICAS, MEAN)
    yield at_most(f"{calibrated}: replicas below the mean model", gain, 0, words)
    words = "the same gain of the replicas' average, less a tenth of a deep ensemble's, >= 0"
    beyond = _less(cases, calibrated, DEEP, MEAN).over(10).minus(gain)
    yield at_least(f"{calibrated}: replicas gain a tenth of a deep ensemble's", beyond, 0, words)
    words = "NLL of N(0, Xi) - NLL of a deep ensemble with one temperature each, less half of that without, >= 0"
    kept = _less(cases, calibrated, DRAWS, DEEP).minus(_less(cases, "NLL", DRAWS, DEEP).over(2))
    yield at_least("temperature: a deep ensemble keeps half its lead", kept, 0, words)


def _controls(cases: Results) -> Iterator[Claim]:
    words = "NLL of the average - NLL of the mean model is 0 where replicas are equal, to 1e-6"
    gain = _less(cases, "NLL", f"replicas of {EQUAL}", f"mean_model of {EQUAL}")
    yield between("equal replicas: no gain", gain, -1e-6, 1e-6, words, "control")
    words = "NLL of a deep ensemble's mean weights - NLL of its average >= 1"
    apart = _less(cases, "NLL", f"mean_model of {OWN}", DEEP)
    yield at_least("starts apart: the mean is no model", apart, 1, words, "control")
    words = "NLL of the average over replicas - mean of their own NLL <= 0 in every run, to rounding"
    yield at_most("no average is worse than its members", cases.measure(_worst_average), 1e-6, words, "instrument")
    last = cases.values_of("lr")[-1]
    words = f"without gossip, lr {last:g}: AUROC of N(0, Xi) for shifted inputs - that of N(0, Tr Xi / d I) >= 0"
    lead = _less(cases.select(lr=last), "shifted", f"{XI} of {SAME}", f"{ISOTROPIC} of {SAME}")
    yield at_least("no gossip: Xi above isotropic noise", lead, 0, words, "control")


def _worst_average(rows: History) -> float:
    """At most 0 by Jensen's inequality, as -log is convex: a check of the instrument."""
    whose = ("", *(f" of {kind}" for kind in YARDSTICKS))
    return max(rows[-1][f"nll_replicas{of}"] - rows[-1][f"test_loss_replicas_mean{of}"] for of in whose)


def _tables(found: Results) -> Iterator[Table]:
    names = ("accuracy", "nll", "nll_calibrated", "brier", "ece", "ece_calibrated", "temperature", "scale")
    columns = ("accuracy", "NLL", "NLL, calibrated", "Brier", "ECE", "ECE, calibrated", "T", "s")
    caption = "Medians over seeds; ECE in 15 bins; T and s: geometric means of the two fitted on either half."
    yield _table(found, "Scores on the test split", dict(zip(columns, names, strict=True)), caption)
    doubts = {"entropy": "entropy", "disagreement": "information"}
    metrics = {
        f"{what}: {doubt}": f"{METRICS[what][0]}_{name}"
        for what in ("errors", "rotated", "noisy")
        for doubt, name in doubts.items()
    }
    caption = "AUROC, medians over seeds; 0.5 is chance, and below it the shifted inputs are in less doubt."
    yield _table(found, "What doubt finds", metrics, caption)


def _table(found: Results, title: str, metrics: Mapping[str, str], caption: str) -> Table:
    """A row for each kind of run, learning rate and predictor that has any of the metrics."""
    rows = []
    for kind, lr in product(found.values_of("kind"), found.values_of("lr")):
        runs = found.select(kind=kind, lr=lr)
        for name in SHOWN.get(kind, OF_GOSSIP):
            medians = runs.medians(*(f"{metric}_{name}" for metric in metrics.values()))
            if any(median is not None for median in medians):
                rows.append((kind, lr, name.replace("_", " "), *medians))
    return Table(title, ("runs", "lr", "predictor", *metrics), rows, caption)


def _figure(cases: Results) -> Figure:
    series = [
        runs.final("scale_xi_scaled").points(f"lr {lr:g}", runs.final("trace_xi"))
        for (lr,), runs in cases.groups("lr").items()
    ]
    title, axes = "The size of Xi against that which predicts best", ("Tr Xi", "best scale s of N(0, s^2 Xi)")
    caption = (
        "One point per run. Were Xi a posterior covariance, s would be 1 at every learning rate and on every graph."
    )
    return curves(title, series, *axes, caption, logarithmic="xy", joined=False)


def _opening(settings: Settings, said: Verdicts) -> str:
    """The answer in two sentences."""
    sizes = [f"scale of Xi, lr {rate.lr:g}" for rate in settings.rates]
    chance, entropy = "errors: Xi above chance", "errors: Xi above the mean model's entropy"
    factors = " and ".join(f"{2**octaves:.2g}" for octaves in said.estimates(*sizes)) or "not available"
    return (
        f"The spread {said.verb('have', *sizes)} the size that predicts best, to a factor of 2 (best factor on it, by "
        f"learning rate: {factors}). It {said.verb('find', chance)} the model's errors better than chance (AUROC "
        f"{said.number(chance)}), and {said.verb('find', entropy)} them as well as the mean model's own entropy "
        f"({said.number(entropy, form='+.3f')})."
    )


def _answer(settings: Settings, cases: Results, judged: Mapping[str, Judged]) -> str:
    """What was found, in words and measured numbers."""

    def means(what: str, *whose: str) -> list[str]:
        found = [histories.mean(_score(cases, what, one).available) for one in whose]
        return ["unmeasured" if mean is None else f"{mean:.4f}" for mean in found]

    scores = "{}, {} and {}; of a deep ensemble {}, of replicas without gossip {}"
    predictors = (MEAN, REPLICAS, DRAWS, DEEP, f"replicas of {SAME}")
    nll, calibrated = (scores.format(*means(how, *predictors)) for how in ("NLL", "calibrated NLL"))
    aurocs = (
        "an AUROC of {}, that of isotropic draws of the same trace with {}, the mean model's own entropy with {}, "
        "a deep ensemble with {}"
    )
    doubts = (XI, ISOTROPIC, ENTROPY, DEEP_DOUBT)
    errors, shifted = (aurocs.format(*means(what, *doubts)) for what in ("errors", "shifted"))
    by_rate = {lr: _octaves(runs).available for (lr,), runs in cases.groups("lr").items()}
    octaves = [(lr, median(values) if values else None) for lr, values in by_rate.items()]
    best = [f"{'an unmeasured factor' if at is None else f'{2**at:.3g}'} at lr {lr:g}" for lr, at in octaves]
    last = f"lr {settings.rates[-1].lr:g}"
    order = WORDS[judged[f"errors: {ORDERINGS[0][0]}, {last}"].verdict]
    return (
        f"Draws from N(0, Xi) predict best when scaled by {' and by '.join(best)} (medians, "
        f"{min(settings.scales):g} to {max(settings.scales):g} were tried), where a posterior's would be by 1.\n\n"
        f"The NLL of the mean model, of the replicas' average and of draws from N(0, Xi) are {nll}. After one "
        f"temperature each they are {calibrated}.\n\n"
        f"The disagreement of draws from N(0, Xi) finds errors with {errors}. So draws in Xi's directions order errors "
        f"{order} draws in all, at {last}. It finds shifted inputs with {shifted}."
    )
