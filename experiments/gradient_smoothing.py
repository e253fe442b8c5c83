"""Does the replica covariance smooth the gradient?

Question   Is the gradient less Lipschitz for the loss averaged over the replicas' N(0, Ξ) than for the loss itself?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913) count smoothing among D-SGD's advantages. Their bound, which we know
           at second hand: the averaged gradient is min(√2 α/σ_min, β)-Lipschitz, σ_min² the least eigenvalue of Ξ. But
           the rank of Ξ is n − 1 at most: σ_min is 0, the minimum is β, and the global bound says nothing.
Derived    Along a unit vector u in the span of the deviations the averaged gradient changes by α √(2/π) √(uᵀΞ⁺u) at
           most. Off the span nothing is bounded, and a ratio of 1 was expected.
Measured   The largest change of the gradient per distance on lines through the mean model, one standard deviation of
           the replicas to both sides, on real D-SGD snapshots early and late in training; deviations also scaled by s.
Controls   A quadratic is not smoothed. Isotropic noise of Ξ's trace is too thin to change a smooth network's gradient,
           and smooths a ReLU network along the span no more than off it.
Expect     Smoothing early in training, none late: around a trained mean the loss is more curved where the replicas are
           than at the mean, by more than averaging cancels. It sets in only with the deviations blown up. Off the span
           the ratio is not 1: much as along it, and 0.5 for ReLU, whose kinks are blurred in all directions. The bound
           holds, but is 1.7 to 16 times β, so that it says nothing either.
Takes      smoke 6 seconds; standard 3 minutes on 2 cores, 6 with doubled seeds; long an hour; paper needs a GPU and is
           untested at full size.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from statistics import median
from typing import Literal

from dsgd.analysis import histories
from dsgd.analysis.histories import one_a_seed, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist, NoData
from dsgd.errors import bad_value
from dsgd.metrics import Accuracy, Consensus, Smoothing
from dsgd.models import Mlp, Model, Quadratic, ResNet18
from dsgd.reports import Series, curves
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, check_replicas, warn_of
from dsgd.study.claims import at_least, at_most, between, caveats, less_than
from dsgd.training import Constant, LearningRate, Run, Task
from topologies import Static, Topology

question = "Is the gradient less Lipschitz for the loss averaged over the spread of D-SGD's replicas?"

SMOOTH, RELU, EARLY, LATE = "smooth", "ReLU", "early", "late"
ISOTROPIC = "isotropic_smoothing"
DEFINITIONS = {
    "n, w, Xi": "the number of replicas, their mean, and the covariance of their deviations from it",
    "L, L_Xi": "the training loss, and its average over N(0, Xi): L_Xi(w) is the mean of L(w + e)",
    "alpha, beta": "Lipschitz constants of L and of grad L, as the largest |grad L| and the largest change of it that "
    "were seen: estimates from below",
    "ratio": "largest change per distance of grad L_Xi on a line through w, over that of grad L on the same line",
    "surroundings": "the same of grad L on the line shifted by e, root mean square over e, over grad L's on the line",
    "cancelling": "ratio / surroundings: what averaging leaves of these changes, 1 if they all point the same way",
    "the span": "of the replicas' deviations, n - 1 dimensions; a line in it points to a draw of N(0, Xi)",
    "s": "scale on all deviations; s = 1 is the ensemble as the run left it",
    "the bound": "alpha sqrt(2/pi) sqrt(u' Xi^+ u) along a unit vector u in the span, Xi^+ the pseudo-inverse",
}


@dataclass(frozen=True)
class Training:
    """How fast and on how many examples a replica learns, and so how far apart the replicas are."""

    learning_rate: LearningRate
    batch_size: int


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `early` and `late` are numbers of steps, `scales` ascend from below 1 over 1 to above."""

    seeds: int = 10
    seed: int = 800
    data: DataSource = field(default_factory=Digits)
    smooth: tuple[Model, ...] = (Mlp((32,), "tanh"), Mlp((32,), "gelu"))
    rough: tuple[Model, ...] = (Mlp((32,), "relu"),)
    graphs: tuple[str, ...] = ("ring", "exponential")
    n: int = 16
    near: Training = Training(Constant(0.1), 8)
    far: Training = Training(Constant(0.3), 2)
    early: int = 50
    late: int = 400
    dtype: Literal["float32", "float64"] = "float64"
    examples: int = 256
    directions: int = 4
    pairs: int = 16
    scales: tuple[float, ...] = (0.25, 1.0, 2.0, 4.0)
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_replicas(n=self.n)
        check_lists(graphs=self.graphs)
        if 1 not in self.scales or not self.scales[0] < 1 < self.scales[-1]:
            raise bad_value("scales", list(self.scales), "1, with a value below it first and one above it last")
        if self.early > self.late:
            raise bad_value("early", self.early, f"no more steps than late = {self.late}")
        for name, models, smooth in (("smooth", self.smooth, True), ("rough", self.rough, False)):
            if not models or any(model.smooth != smooth for model in models):
                raise bad_value(name, list(models), f"one or more models {'without' if smooth else 'with'} kinks")
            if any("activation" not in vars(model) for model in models):
                raise bad_value(name, list(models), "models with the parameter `activation`, which names them")
            if len(_named(models)) < len(models):
                warn_of(name, list(models), "of models with the same activation only the last is trained")


def _named(models: tuple[Model, ...]) -> dict[str, Model]:
    """The models by their activation."""
    return {str(vars(model)["activation"]): model for model in models}


presets = {
    "smoke": Settings(
        seeds=2,
        seed=0,
        smooth=(Mlp((16,), "tanh"),),
        rough=(Mlp((16,), "relu"),),
        graphs=("ring",),
        n=4,
        early=10,
        late=30,
        examples=16,
        directions=1,
        pairs=8,
        scales=(0.25, 1.0, 4.0),
    ),
    "standard": Settings(),
    "long": Settings(
        seeds=5,
        data=FashionMnist(),
        smooth=(Mlp((64, 32), "tanh"), Mlp((64, 32), "gelu")),
        rough=(Mlp((64, 32), "relu"),),
        late=2000,
        examples=512,
        directions=6,
        pairs=24,
    ),
    "paper": Settings(
        seeds=3,
        data=Cifar10(),
        smooth=(ResNet18(activation="gelu"),),
        rough=(ResNet18(activation="relu"),),
        graphs=("ring",),
        near=Training(Constant(0.1), 64),
        far=Training(Constant(0.4), 64),
        early=500,
        late=6000,
        dtype="float32",
        departures=(
            "The paper bounds the gradient's Lipschitz constant and never measures it: there is no protocol to depart "
            "from. Network, data, batch size and learning rate are those of its training runs.",
            "GroupNorm in place of BatchNorm, whose statistics make each replica's loss a different function.",
            "The learning rate is constant, so that the early snapshots are of the same training as the late ones.",
            "32 x 32 images, where the official code resizes to 56 x 56.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The networks early and late in training, and the quadratic.

    Early snapshots are the ends of short runs, whose steps are the first of the long ones.
    """
    make, networks = partial(_network, settings), dict[Key, Run]()
    for kind, models in ((SMOOTH, settings.smooth), (RELU, settings.rough)):
        for stage, graphs in ((EARLY, settings.graphs[:1]), (LATE, settings.graphs)):
            chosen = {"kind": [kind], "stage": [stage], "activation": [*_named(models)], "graph": graphs}
            networks |= grid(make, **chosen, replicas=("near", "far"), seed=seeds_of(settings))
    return parts(network=networks, quadratic=grid(partial(_quadratic, settings), seed=seeds_of(settings)))


def _network(settings: Settings, kind: str, stage: str, activation: str, graph: str, replicas: str, seed: int) -> Run:
    training = settings.near if replicas == "near" else settings.far
    isotropic = stage == LATE and graph == settings.graphs[0]
    return Run(
        task=Task(settings.data),
        model=_named(settings.smooth if kind == SMOOTH else settings.rough)[activation],
        topology=Static(Topology(graph, settings.n)),
        learning_rate=training.learning_rate,
        batch_size=training.batch_size,
        steps=settings.early if stage == EARLY else settings.late,
        seed=seed,
        dtype=settings.dtype,
        metrics=(Consensus(every=0), Accuracy(every=0), *_probes(settings, isotropic)),
        evaluation="full",
    )


def _quadratic(settings: Settings, seed: int) -> Run:
    """A loss with the same Hessian everywhere, trained with noise alone."""
    return Run(
        task=Task(NoData()),
        model=Quadratic(200, (0.1, 1.0, 2.0)),
        topology=Static(Topology(settings.graphs[0], settings.n)),
        batch_size="full",
        gradient_noise=1.0,
        steps=settings.early,
        seed=seed,
        dtype="float64",
        metrics=tuple(_probes(settings, isotropic=False)),
        evaluation="full",
    )


def _probes(settings: Settings, isotropic: bool) -> Iterator[Smoothing]:
    probe = Smoothing(settings.examples, settings.directions, settings.pairs)
    yield from (replace(probe, scale=scale) for scale in settings.scales)
    if isotropic:
        yield replace(probe, isotropic=True)


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table and figures behind them."""
    networks = found.select(part="network")
    claims = [*_claims(settings, networks), *_controls(settings, found)]
    table, figures = _table(settings, networks), [*_figures(settings, networks)]
    return Report(claims, [table], figures, settings.departures, _answer(settings, networks, claims), DEFINITIONS)


def _places(networks: Results) -> dict[str, Results]:
    """The networks of each kind, early and late in training."""
    return {f"{kind} {stage}": runs for (kind, stage), runs in networks.groups("kind", "stage").items()}


def _scaled(runs: Results, quantity: str, scales: Sequence[float]) -> Measured:
    """What the probes found with all deviations multiplied by s, which becomes a setting."""
    found = {s: runs.final(f"{Smoothing(scale=s).prefix}_{quantity}") for s in scales}
    return Measured({Key(**dict(key.settings), s=s): v for s, one in found.items() for key, v in one.values.items()})


def _claims(settings: Settings, networks: Results) -> Iterator[Claim]:
    """What the replicas' own spread does, what it does as all deviations are multiplied by s, and the bound."""
    for where, direction, low, high, words in (
        ("span", "along the span", None, 1.0, "along the span is below 1"),
        ("off", "off the span", 0.95, 1.05, "in directions orthogonal to the span is 1 ± 0.05"),
    ):
        for place, runs in _places(networks).items():
            ratios = runs.final(f"smoothing_ratio_{where}")
            yield between(f"{place}: {direction}", ratios, low, high, f"the mean ratio {words}", strict=low is None)
    small, large = settings.scales[0], settings.scales[-1]
    for name, scales in (("up to s = 1", (small, 1.0)), ("beyond s = 1", (1.0, large))):
        words = f"from s = {scales[0]:g} to {scales[1]:g} the ratio along the span goes as s to a power below 0"
        for place, runs in _places(networks).items():
            powers = _scaled(runs, "ratio_span", scales).power("s")
            yield less_than(f"{place}: smoothing grows {name}", powers, 0.0, words)
    words = "what averaging leaves of the changes along the span goes as s to a power below 0"
    for kind in (SMOOTH, RELU):
        powers = _scaled(networks.select(kind=kind), "cancelling_span", (small, large)).power("s")
        yield less_than(f"{kind}: cancelling grows", powers, 0.0, words)
    seeds = networks.groups("seed").values()
    relu = [histories.mean(_scaled(runs.select(kind=RELU), "ratio_span", [small]).available) for runs in seeds]
    smooth = [histories.mean(_scaled(runs.select(kind=SMOOTH), "ratio_span", [small]).available) for runs in seeds]
    kinks = one_a_seed(histories.differences(relu, smooth))
    words = f"at s = {small:g} the ratio along the span is smaller for ReLU than for smooth networks"
    yield less_than("kinks are smoothed", kinks, 0.0, words)
    failures = _scaled(networks, "bound_failures", settings.scales).by_seed(max)
    words = "the averaged gradient changes by more than the bound in none of the directions, at no s"
    yield at_most("the bound holds", failures, 0.0, words)
    words = "at s = 1 the least bound of a snapshot's directions is below β, on average"
    yield less_than("the bound says more than β", networks.final("smoothing_bound_to_beta"), 1.0, words)


def _controls(settings: Settings, found: Results) -> Iterator[Claim]:
    ratios = found.final("smoothing_ratio_span", part="quadratic")
    yield between("quadratic", ratios, 1 - 1e-9, 1 + 1e-9, "the ratio along the span is 1 to nine digits", "control")
    probed = found.select(part="network", stage=LATE, graph=settings.graphs[0])
    words = "with isotropic noise of Ξ's trace the mean ratio along the span is"
    ratios = probed.final(f"{ISOTROPIC}_ratio_span", kind=SMOOTH)
    yield between("smooth late: isotropic noise", ratios, 0.99, 1.01, f"{words} 1 ± 0.01", "control")
    along, off = (probed.final(f"{ISOTROPIC}_ratio_{where}", kind=RELU) for where in ("span", "off"))
    yield at_least("ReLU late: isotropic noise", along.minus(off), 0.0, f"{words} not below that off it", "control")


def _table(settings: Settings, networks: Results) -> Table:
    columns = {
        "sd along the span": "spread",
        "ratio, span": "ratio_span",
        "± sampling": "ratio_span_error",
        "ratio, off": "ratio_off",
        "± sampling, off": "ratio_off_error",
        "surroundings": "surroundings_span",
        "cancelling": "cancelling_span",
        "share of the bound": "bound_share",
    }
    rows = [
        (*place, s, *(_scaled(runs, name, [s]).median for name in columns.values()))
        for place, runs in networks.groups("stage", "activation", "graph", "replicas").items()
        for s in settings.scales
    ]
    caption = (
        f"Medians over seeds, after {settings.early} and {settings.late} steps. Replicas are far apart at the larger "
        "learning rate with the smaller batches. The sampling error is that of the draws of N(0, Ξ); surroundings and "
        "cancelling are along the span."
    )
    heads = ("stage", "activation", "graph", "replicas", "s", *columns)
    return Table("Early and late in training", heads, rows, caption)


def _figures(settings: Settings, networks: Results) -> Iterator[Figure]:
    def over_spread(label: str, runs: Results, ratio: str) -> Series:
        """The median over seeds and the range, for each way of training and s."""
        points = []
        for trained, s in product(runs.groups("replicas").values(), settings.scales):
            x, y = (_scaled(trained, quantity, [s]).by_seed().values for quantity in ("spread", ratio))
            points += [(median(x), median(y), min(y), max(y))] if x and y else []
        return Series(label, *(zip(*sorted(points), strict=True) if points else ((), ())))

    axes = ("standard deviation of the replicas along a line", "ratio of the constants")
    caption = "A point for each s and way of training: median over seeds, and range. Below 1 there is smoothing."
    for ratio, title in (("ratio_span", "Along the span of the replicas"), ("ratio_off", "Off the span")):
        series = [over_spread(place, runs, ratio) for place, runs in _places(networks).items()]
        yield curves(title, series, *axes, caption, logarithmic="xy", joined=False)


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    early, late = ([f"{kind} {stage}: along the span" for kind in (SMOOTH, RELU)] for stage in (EARLY, LATE))
    return (
        f"Early in training, averaging over the replicas' spread {said.verb('smooth', *early)} the gradient along "
        f"their deviations: its Lipschitz constant is {said.number(*early)} times the plain one. Late in training it "
        f"{said.verb('smooth', *late)} the gradient ({said.number(*late)} times)."
    )


def _answer(settings: Settings, networks: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers, and what did not come out as claimed."""

    def each(quantity: str) -> str:
        found = {place: runs.final(f"smoothing_{quantity}").by_seed() for place, runs in _places(networks).items()}
        return ", ".join(f"{place} {sample.cell()}" for place, sample in found.items())

    rank = max(networks.final("smoothing_rank").available, default=0.0)
    shares = _scaled(networks, "bound_share", settings.scales).available
    to_beta = networks.final("smoothing_bound_to_beta").available
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"Ξ had rank {rank:g}, of at most n − 1 = {settings.n - 1}. For a model with more parameters σ_min is 0, so "
        "the global bound min(√2 α/σ_min, β) is β, which any average keeps to.\n\n"
        "Averaging over the replicas' own spread smooths the gradient where the ratio is below 1. Along the span it is "
        f"{each('ratio_span')}; off the span, where 1 was expected, {each('ratio_off')}.\n\n"
        "The ratio is how much more curved the loss is where the replicas are than at their mean, "
        f"{each('surroundings_span')}, times what averaging leaves of that, {each('cancelling_span')}. No average "
        "raises the largest constant over all w; a ratio above 1 says that the mean lies where the loss is less curved "
        "than around it.\n\n"
        f"Along the span the averaged gradient changed by {histories.reach(shares)} of the bound, the nearest in a "
        f"snapshot. At s = 1 a snapshot's least bound was {histories.reach(to_beta)} times β; above 1 it says nothing "
        f"that β does not.\n\n{caveats(claims)}"
    )
