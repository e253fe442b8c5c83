"""Which sharpness-aware method is best at the same budget of gradients, in one model and in D-SGD?

Question   Every method counts its own gradients differently, most take two a step. Tuned alike and given the same
           number of gradients, is any better than SGD with as many, and are the same ones better on D-SGD's ring?
Claim      Each method's paper has it above SGD, mostly for the same number of steps, which is twice the gradients:
           SAM (Foret et al. 2021), ASAM (Kwon et al. 2021), Fisher SAM (Kim et al. 2022), VaSSO (Li & Giannakis 2023),
           SSAM (Tan et al. 2025) and the others of `dsgd list gradients`. Zhu et al. 2023: D-SGD is such a method.
           Nobody has published them side by side as local steps of D-SGD.
Measured   Accuracy, calibration and sharpness of the mean model at the end, with few training examples and with noisy
           labels. What is flat here is so by tuned learning rate, radius and number of steps together. RSGS is left
           out: it adapts a trained model to a stream without labels. docs/background/performance.md has step times.
Tuning     15 pairs of learning rate and radius a method, a setting and a place, or 15 learning rates within the same
           reach, by accuracy on held-out examples without noise, on three tuning seeds; of equally good pairs the
           first. Only the tuned pair is trained on the verdict's seeds; how well it is known is not in the intervals.
Rival      With noisy labels whoever trains less learns less of the noise by heart. So SGD also gets half of the budget,
           tuned for itself: as many steps as SAM takes.
Controls   A random direction of radius 0 is SGD, step for step; SGD with other seeds on the same data is as accurate;
           half of the budget is no gain where labels are clean.
Expect     With few examples all are within a point of SGD; with noisy labels SAM and others gain. Flatter is better.
Takes      smoke 5 seconds; standard 10 minutes on 2 cores, 14 with doubled seeds; long (Fashion-MNIST) is of unknown
           duration; paper needs a GPU (duration unknown).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from math import log
from statistics import fmean

from dsgd.analysis.histories import Sample, cell, one_a_seed, seeds_of
from dsgd.analysis.ranks import rank_against_rank, rank_correlation, ranking, ranks_by_seed, same_order
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, HeldOut, LabelNoise
from dsgd.errors import bad_value
from dsgd.metrics import Accuracy, Consensus, Curvature, Sharpness, Uncertainty
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import curves
from dsgd.statistics import Interval, mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, check_own_split, check_replaced, check_shared_batch, warn_of
from dsgd.study.claims import at_least, at_most, between, less_than, more_than
from dsgd.study.splits import own_split
from dsgd.sweeps.budgets import FACTORS, METHODS, OF_RING, TERMS, Knobs, Method, best_knobs, shown_knobs
from dsgd.training import Cosine, Run, Sgd, Task
from topologies import Static, Topology

question = "At the same budget of gradients, tuned alike: which sharpness-aware method is best, alone and in D-SGD?"
accepts_divergence = True

DISTANCE = 0.5  # at which the metric `sharpness` looks
CLEAN, NOISY = SETTINGS = ("clean", "noisy")
ALONE, RING = PLACES = ("alone", "ring")
WORDS = {CLEAN: "few examples", NOISY: "noisy labels", ALONE: "one model", RING: "ring"}

Tuned = Mapping[tuple[str, ...], Knobs]  # by setting, place and method
Ranks = Mapping[tuple[str, str], Mapping[str, Interval]]  # by setting and place, then by method

PLAIN_LRS = (0.003, 0.004, 0.006, 0.008, 0.01, 0.014, 0.02, 0.03, 0.04, 0.06, 0.08, 0.1, 0.14, 0.2, 0.3)
HALF, AGAIN, RADIUS_0 = "SGD-half", "SGD-again", "random-0"
RIVAL = Method("plain", 2, ())
CONTROLS = {AGAIN: METHODS["SGD"], RADIUS_0: METHODS["random"]}  # with SGD's tuned learning rate, and the radius 0
ALL = {**METHODS, HALF: RIVAL, **CONTROLS}  # dsgd.sweeps.budgets has the cost and radii of the METHODS
LEADING = ("SAM", "ASAM", "FisherSAM", "VaSSO", "SSAM")
SCORES = {"ece_mean_model": 4, "nll_mean_model": 3, "lambda_max": 2, "hessian_trace": 1}  # and digits to show
SCORES |= {"sharpness_ascent": 4, "sharpness_average": 5}
DEFINITIONS = {
    **TERMS,
    "lambda_max, tr H": "largest eigenvalue and trace of the Hessian of the training loss at the averaged model",
    "ascent, average": f"the rise of the training loss {DISTANCE:g} along the gradient, and as far in any direction",
    "rank": "1 is the most accurate of a seed; equal ones share the mean of their ranks",
    "ring": "D-SGD: each replica takes the method's step on its share of the mini-batch and mixes with two neighbours",
}
LIMITS = (
    "Verdicts are of the knobs that were tuned, on few seeds: how well these are known is not in the intervals.",
    "Some methods are nearly one: FisherSAM, VaSSO and SAM; SGD, random and average. What is said of many methods' "
    "order, or of flatness over them, counts them all.",
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `few` and `some` training examples are clean and noisy, `radii` of each method are tried."""

    seeds: int = 10
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Digits(test_size=797, centred=True))
    few: int = 300
    some: int = 500
    held_out: int = 500
    noise: float = 0.4
    model: Model = field(default_factory=lambda: Mlp((64,), "relu", init="he"))
    methods: tuple[str, ...] = tuple(METHODS)
    n: int = 8
    batch_size: int = 64
    budget: int = 600
    lrs: tuple[float, ...] = (0.003, 0.01, 0.03, 0.1, 0.3)
    plain_lrs: tuple[float, ...] = PLAIN_LRS
    radii: int = 3
    weight_decay: float = 5e-4
    examples: int = 256
    tuning_seeds: int = 3
    first_tuning_seed: int = 40
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        check_lists(lrs=self.lrs, plain_lrs=self.plain_lrs)
        if not {"SGD", *LEADING} <= set(self.methods) <= ALL.keys():
            others = ", ".join(name for name in METHODS if name not in ("SGD", *LEADING))
            raise bad_value("methods", list(self.methods), f"SGD, {', '.join(LEADING)}, and any of {others}")
        if len(set(self.methods)) < len(self.methods):
            raise bad_value("methods", list(self.methods), "each method once, or it takes two ranks")
        if not (tried := len(FACTORS[: self.radii])):
            raise bad_value("radii", self.radii, f"1 to {len(FACTORS)}, as many as each method has")
        if tried != self.radii:
            warn_of("radii", self.radii, f"{tried} radii of each method are tried")
        if self.tuning_seeds < 1:
            raise bad_value("tuning_seeds", self.tuning_seeds, "at least 1")
        if "train_size" not in vars(self.data):
            raise bad_value("data", self.data, "a data set with the parameter train_size, such as digits")
        check_replaced(
            "data", self.data, ["train_size"], "`few` and `some` set the number of training examples instead"
        )
        check_own_split("data", self.data)

    def ranked(self, place: str) -> list[str]:
        """The methods of a place: one model has no spread."""
        return [name for name in self.methods if place == RING or name != OF_RING]

    def grid(self, name: str, place: str) -> list[Knobs]:
        """The learning rates and radii that are tried."""
        method = ALL[name]
        radii = [rho * (method.on_ring if place == RING else 1) for rho in method.radii[: self.radii]]
        return list(product(self.lrs, radii) if radii else product(self.plain_lrs, [0.0]))

    def steps(self, name: str) -> int:
        """As many as the budget allows."""
        return int(self.budget / ALL[name].cost + 1e-9)


TINY = Settings(1, 20, Digits(test_size=400, centred=True), 64, 64, held_out=64, model=Mlp((8,), "relu", init="he"))
TINY = replace(TINY, methods=("SGD", OF_RING, *LEADING), n=2, batch_size=16, budget=12, examples=32)
presets = {
    "smoke": replace(TINY, lrs=(0.05, 0.1), plain_lrs=(0.05, 0.1), radii=1, tuning_seeds=1),
    "standard": Settings(),
    "long": Settings(
        seeds=5,
        data=FashionMnist(),
        few=1000,
        some=4000,
        held_out=2000,
        model=Mlp((128,), "relu", init="he"),
        budget=3000,
        examples=1000,
        departures=("One set of training examples for all seeds, which vary start, mini-batches and noise alone.",),
    ),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        few=45_000,
        some=45_000,
        held_out=5000,
        model=ResNet18(activation="relu"),
        batch_size=128,
        budget=140_000,
        lrs=(0.05, 0.1),
        plain_lrs=(0.01, 0.02, 0.05, 0.1, 0.2, 0.4),
        tuning_seeds=1,
        departures=(
            "The papers' settings differ; this is CIFAR-10 with 400 epochs of SGD, and so 200 of SAM.",
            "GroupNorm in place of BatchNorm, no augmentation; 5,000 of the training images are left to tune on.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs."""
    make, found = partial(_run, settings, True), dict[Key, Run]()
    seeds = range(settings.first_tuning_seed, settings.first_tuning_seed + settings.tuning_seeds)
    for place in PLACES:
        for name in (*settings.ranked(place), HALF):
            knobs = settings.grid(name, place)
            found |= grid(make, setting=SETTINGS, place=[place], method=[name], knobs=knobs, seed=seeds)
    return parts(tuning=found)


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The verdict's runs with the tuned knobs; the controls have SGD's."""
    tuned, verdict = _tuned(found), dict[Key, Run]()

    def make(setting: str, place: str, method: str, seed: int) -> Run:
        knobs = tuned[setting, place, "SGD" if method in CONTROLS else method]
        return _run(settings, False, setting, place, method, knobs, seed)

    for place in PLACES:
        methods = [*settings.ranked(place), HALF, *CONTROLS]
        verdict |= grid(make, setting=SETTINGS, place=[place], method=methods, seed=seeds_of(settings))
    return parts(verdict=verdict)


def _tuned(found: Results) -> Tuned:
    """The knobs with the highest mean accuracy on held-out examples."""
    tried = found.select(part="tuning").groups("setting", "place", "method")
    return {where: best_knobs(_points(runs)) for where, runs in tried.items()}


def _run(settings: Settings, tuning: bool, setting: str, place: str, method: str, knobs: Knobs, seed: int) -> Run:
    n, examples = 1 if place == ALONE else settings.n, settings.few if setting == CLEAN else settings.some
    (lr, rho), batch, of = knobs, settings.batch_size // n, ALL[method]
    surface = (Curvature(settings.examples, probes=16), Sharpness(settings.examples, samples=8, rho=DISTANCE))
    verdict = (Consensus(every=0), Uncertainty(0, (), every=0), *surface)
    return Run(
        task=Task(_data(settings, examples, setting == NOISY, seed, tuning)),
        model=settings.model,
        topology=Static(Topology("ring", n)),
        gradient=of.gradient(rho, batch, examples),
        optimizer=Sgd(0.9, weight_decay=settings.weight_decay),
        learning_rate=Cosine(lr),
        batch_size=batch,
        steps=settings.steps(method),
        seed=seed + 400 * (method == AGAIN),
        measure_every=settings.steps(method),
        metrics=(Accuracy(every=0), *(() if tuning else verdict)),
        evaluation="full",
    )


def _data(settings: Settings, examples: int, noisy: bool, seed: int, tuning: bool) -> DataSource:
    """As many training examples in tuning as in the verdict; a seed's own split of the digits, and its own noise."""
    size = examples + settings.held_out * tuning
    data = own_split(replace(settings.data, train_size=size), seed)  # type: ignore[type-var]  # all have it
    data = HeldOut(data, settings.held_out) if tuning else data
    return LabelNoise(data, settings.noise, draw=seed) if noisy else data


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    verdict, tuned = found.select(part="verdict"), _tuned(found)
    claims = [*_claims(settings, verdict), *_controls(verdict)]
    means = {where: _mean_ranks(settings, verdict, *where) for where in product(SETTINGS, PLACES)}
    answer = f"{_opening(means, Verdicts.of(claims))}\n\n{_answer(settings, verdict, means)}"
    tables = [_table(settings, verdict, tuned, *where) for where in product(SETTINGS, PLACES)]
    named = {f"{WORDS[setting]}, {WORDS[place]}": ranks for (setting, place), ranks in means.items()}
    figures, notes = [ranking(named), _figure(settings, verdict)], [*LIMITS, *settings.departures]
    if (plain := len(settings.plain_lrs)) != (others := len(settings.lrs) * len(FACTORS[: settings.radii])):
        notes.append(f"The methods are not tuned alike: those without a radius had {plain} trials, others {others}.")
    return Report(claims, tables, figures, notes, answer, DEFINITIONS)


def _points(found: Results, whose: str = "mean_model", **settings: str) -> Measured:
    """The last accuracies in percent; a run that diverged has that of chance."""
    return found.final_or(0.1, f"test_accuracy_{whose}", **settings).percent


def _gain(found: Results, setting: str, place: str, name: str, base: str = "SGD") -> Measured:
    """Accuracy less the base's in the same place, in points."""
    runs = found.select(setting=setting, place=place)
    return _points(runs, method=name).minus(_points(runs, method=base))


def _ranks(found: Results, names: Sequence[str], **where: str) -> dict[str, list[float]]:
    """The ranks of each method among these, one a seed."""
    return ranks_by_seed({name: _points(found, method=name, **where).available for name in names})


def _mean_ranks(settings: Settings, found: Results, setting: str, place: str) -> dict[str, Interval]:
    placed = _ranks(found, settings.ranked(place), setting=setting, place=place)
    return {name: mean_interval(of_seeds) for name, of_seeds in placed.items()}


def _same_order(found: Results, names: Sequence[str], setting: str) -> Sample:
    return same_order(*(_ranks(found, names, setting=setting, place=place) for place in PLACES))


def _flatness_tells(found: Results, names: Sequence[str]) -> Sample:
    """The rank correlation of lambda_max and accuracy over the methods that did not diverge, one a seed."""
    seeds = []
    for runs in found.groups("seed").values():
        pairs = [
            (_points(runs, method=name).mean, runs.final_or(None, "lambda_max", method=name).mean) for name in names
        ]
        seeds.append(rank_correlation(*zip(*pairs, strict=True)))
    return one_a_seed(seeds)


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    def above(name: str, gain: Measured, words: str) -> Claim:
        return more_than(name, gain, 0.0, f"accuracy of {words}, in points: above 0")

    for name in LEADING:
        words = f"{name} less SGD's, one model with noisy labels"
        yield above(f"noisy: {name} above SGD", _gain(found, NOISY, ALONE, name), words)
    gain, words = _gain(found, NOISY, ALONE, "SAM", HALF), "SAM less SGD-half's, one model with noisy labels"
    yield above("noisy: SAM above SGD of as few steps", gain, words)
    yield above("clean: SAM above SGD", _gain(found, CLEAN, ALONE, "SAM"), "SAM less SGD's, one model, clean labels")
    for setting in SETTINGS:
        words = f"SAM as local step less D-SGD's, {WORDS[setting]}"
        yield above(f"{setting}, ring: SAM above D-SGD", _gain(found, setting, RING, "SAM"), words)
        ring, alone = (_points(found, setting=setting, place=place, method="SGD") for place in (RING, ALONE))
        yield above(f"{setting}: D-SGD above SGD", ring.minus(alone), f"D-SGD less SGD's, {WORDS[setting]}")
        order = _same_order(found, settings.ranked(ALONE), setting)
        criterion = f"{WORDS[setting]}: correlation of the methods' mean ranks alone and on the ring: 0.5 or more"
        yield at_least(f"{setting}: the same order on the ring", order, 0.5, criterion)
    for setting, place in product(SETTINGS, PLACES):
        runs, at = found.select(setting=setting, place=place), f"{WORDS[setting]}, {WORDS[place]}"
        sam, sgd = (runs.final_or(None, "lambda_max", method=name) for name in ("SAM", "SGD"))
        flatter = sam.over(sgd).map(lambda ratio: log(ratio) if ratio > 0 else None)
        criterion = f"{at}: log of SAM's λ_max over SGD's: below 0"
        yield less_than(f"{setting}, {place}: SAM flatter", flatter, 0.0, criterion)
        criterion = f"{at}: rank correlation of λ_max and accuracy over methods: below 0"
        better = _flatness_tells(runs, settings.ranked(place))
        yield less_than(f"{setting}, {place}: flatter is better", better, 0.0, criterion)


def _controls(found: Results) -> Iterator[Claim]:
    worst = _points(found, method=RADIUS_0).minus(_points(found, method="SGD")).map(abs).by_seed(max)
    criterion = "accuracy of a random direction of radius 0 less SGD's, the largest distance, in points: 0.2 at most"
    yield at_most("radius 0 is SGD", worst, 0.2, criterion, "control")
    again, half = (_gain(found, CLEAN, ALONE, name) for name in (AGAIN, HALF))
    criterion = "accuracy of SGD with other seeds less SGD's, one model with clean labels, in points: within 0.5"
    yield between("SGD with other seeds", again, -0.5, 0.5, criterion, "control")
    criterion = "accuracy of SGD-half less SGD's, one model with clean labels, in points: 0.5 at most"
    yield at_most("half of the budget", half, 0.5, criterion, "control")


def _table(settings: Settings, found: Results, tuned: Tuned, setting: str, place: str) -> Table:
    runs, rows = found.select(setting=setting, place=place), list[tuple[str | float | None, ...]]()
    placed = _ranks(runs, settings.ranked(place))
    for name in (*sorted(placed, key=lambda name: fmean(placed[name])), HALF):
        knobs = shown_knobs(tuned[setting, place, name], settings.grid(name, place))
        points = _points(runs, method=name).sample.cell()
        replicas = _points(runs, "replicas_mean", method=name).sample.cell() if place == RING else None
        rank = cell(placed[name], 1) if name in placed else None
        diverged = len(runs.final("diverged", method=name).available)
        scores = (runs.final_or(None, score, method=name).sample.cell(digits) for score, digits in SCORES.items())
        cost = f"{ALL[name].cost:.3g}"
        rows.append((name, cost, settings.steps(name), *knobs, points, replicas, rank, diverged, *scores))
    columns = ("method", "cost", "steps", "lr", "rho", "accuracy, %", "replicas', %", "rank", "diverged", "ECE", "NLL")
    caption = (
        "Tuned parameters, starred at an end of the grid; means over seeds with 95 % confidence intervals, "
        "best mean rank first; diverged is a number of runs, whose accuracy counts as chance."
    )
    title = f"{WORDS[setting].capitalize()}, {WORDS[place]}"
    return Table(title, (*columns, "λ_max", "tr H", "ascent", "average"), rows, caption)


def _figure(settings: Settings, found: Results) -> Figure:
    series = []
    for setting in SETTINGS:
        alone, ring = (_ranks(found, settings.ranked(ALONE), setting=setting, place=place) for place in PLACES)
        series.append(rank_against_rank(WORDS[setting], alone, ring))
    caption = (
        "One point per method: mean and 95 % confidence intervals over seeds of its rank among the methods that both "
        "have."
    )
    return curves("Ranks", series, "mean rank, one model", "mean rank, ring", caption, joined=False)


def _opening(means: Ranks, said: Verdicts) -> str:
    """The answer in two sentences."""
    sentences = []
    for setting in (NOISY, CLEAN):
        alone, ring = (min(means[setting, at].items(), key=lambda row: row[1].estimate or 0.0)[0] for at in PLACES)
        gains = (f"{setting}: SAM above SGD", f"{setting}, ring: SAM above D-SGD")
        sentences.append(
            f"With {WORDS[setting]} the best mean rank goes to “{alone}” in one model and to “{ring}” on the ring, and "
            f"SAM {said.verb('beat', *gains)} plain gradients ({said.number(*gains, form='+.1f')} points)."
        )
    return " ".join(sentences)


def _answer(settings: Settings, found: Results, means: Ranks) -> str:
    """What was found, in words and measured numbers."""
    said = []
    for setting, place in product(SETTINGS, PLACES):
        placed = means[setting, place]
        best, *_, worst = sorted(placed, key=lambda name: placed[name].estimate or 0.0)
        gains = ", ".join(f"{name} {_gain(found, setting, place, name).sample.cell()}" for name in LEADING)
        sgd = _points(found, setting=setting, place=place, method="SGD").sample.cell()
        said.append(
            f"{WORDS[setting].capitalize()}, {WORDS[place]}: of {len(placed)} methods {best} has the best mean rank, "
            f"{worst} the worst. SGD has {sgd} % accuracy. Gains on it in points: {gains}."
        )
    half, sam = (_gain(found, NOISY, ALONE, *pair).sample.cell() for pair in ((HALF, "SGD"), ("SAM", HALF)))
    orders = (f"{_same_order(found, settings.ranked(ALONE), one).cell()} with {WORDS[one]}" for one in SETTINGS)
    said.append(
        f"With noisy labels half of the budget alone is worth {half} points to SGD, and SAM gains {sam} on it at as "
        f"many steps. The methods' mean ranks alone and on the ring correlate {' and '.join(orders)}."
    )
    return "\n\n".join(said)
