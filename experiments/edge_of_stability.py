"""Where does curvature stop growing, for SAM and for D-SGD?

Question   Does full-batch training hold the Hessian's largest eigenvalue λ at the largest that its step is stable at?
Claim      Agarwala & Dauphin 2023 (ICML, arXiv 2302.08692): SAM has an edge of its own, lr λ (1 + ρ λ) = 2. Where it
           is normalised (Long & Bartlett 2024, arXiv 2309.12488), ρ / |g| stands for ρ.
Ours       SSAM: 2 |g'| / |g| for 2, g' the gradient uphill. D-GD of equal losses, order `consensus`: a mode of the
           replicas with W's eigenvalue μ is multiplied by μ − lr λ, so 1 + μ_min stands for 2. Where W is applied to
           the gradient too (adapt_then_combine), the mean is the first to turn unstable: 2. With shards of their own
           the largest eigenvalue of lr A H A − W must stop at 1.
Measured   λ over the edge: where a quadratic regression model ends that crossed it and converged, and the median of the
           second half of training for a tanh MLP on digits with squared error.
Controls   Where the edge is above what the net reaches, λ must stay below 0.8 of it. D-GD on the complete graph,
           adapt_then_combine, with shards, must sit where GD does.
Instrument SAM's place on its edge, which contains |g|: near a minimum its steps end in a two-cycle whose |g| makes the
           edge equal to λ, on a quadratic of any constant curvature too. What SAM does to training is told by λ itself
           beside GD's. Of the quadratic model the lower bound alone tests: none that converges is above 1.
Departs    Bars and (lr, ρ) of single models are those that a numpy reproduction had found; here GD, USAM and SSAM take
           3,000 steps, not 5,000, and a quadratic model crosses by the loss's Hessian, not by the tangent kernel.
Expect     All supported. The mean mode alone, 2 / lr, tells the edge of D-GD in adapt_then_combine only.
Takes      smoke 5 seconds; standard 8 minutes on 2 cores, twice that with doubled seeds; long (the same with 10 seeds,
           the full 5,000 steps and more, rings of 8) an hour or two; paper needs a GPU and is untested.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median, quantiles

from dsgd.analysis import histories
from dsgd.analysis.histories import History, one_a_seed, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, Iid, NoData, Regression, Shards
from dsgd.errors import bad_value, check_least
from dsgd.gradients import Gradient, Plain, Sam, Ssam, Usam
from dsgd.metrics import Accuracy, Consensus, StabilityEdge
from dsgd.metrics.step_rule import StepRule
from dsgd.models import Mlp, QuadraticRegression
from dsgd.reports import Series, curves
from dsgd.statistics import Kind
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_replicas
from dsgd.study.claims import at_least, at_most, between, caveats, less_than
from dsgd.training import Constant, Multistep, Run, Task
from topologies import Static, Topology

question = "Does training hold the curvature at the edge of stability that lr, rho and the mixing matrix predict?"

ATC = "adapt_then_combine"
EDGE, LAMBDA, RATIO = "edge_predicted", "edge_lambda_max", "edge_ratio"
OF_REPLICAS, ENSEMBLE = "edge_ratio_replicas", "edge_ensemble"
ONE, EQUAL, SHARDS = "one model", "equal losses", "shards"
JUDGED = {ONE: RATIO, EQUAL: OF_REPLICAS, SHARDS: ENSEMBLE}  # the column that must come to 1


@dataclass(frozen=True)
class Arm:
    """How a network is trained, and the bounds claimed for its column in JUDGED, if any are."""

    lr: float
    gradient: Gradient = field(default_factory=Plain)
    bar: tuple[float, float] | None = None
    data: str = ONE
    graph: str = "complete"
    weights: str = "auto"
    order: str = "consensus"


NARROW, HIGHER, WIDE = (0.98, 1.02), (0.98, 1.04), (0.9, 1.1)
ARMS = {
    "GD 0.2": Arm(0.2, Plain(), NARROW),
    "USAM 0.1 0.1": Arm(0.1, Usam(0.1), NARROW),
    "USAM 0.1 0.2": Arm(0.1, Usam(0.2), NARROW),
    "USAM 0.1 0.3": Arm(0.1, Usam(0.3), NARROW),
    "SAM 0.1 0.05": Arm(0.1, Sam(0.05), HIGHER),
    "SAM 0.1 0.1": Arm(0.1, Sam(0.1), HIGHER),
    "SSAM-U 0.2 0.2": Arm(0.2, Ssam(0.2), NARROW),
    "SSAM-U 0.1 0.2": Arm(0.1, Ssam(0.2)),
    "GD 0.1": Arm(0.1),
    "USAM 0.05 0.05": Arm(0.05, Usam(0.05)),
    "D-GD equal ring": Arm(0.1, Plain(), WIDE, EQUAL, "ring"),
    "D-GD equal lazy ring": Arm(0.2, Plain(), WIDE, EQUAL, "ring", "lazy"),
    "D-GD equal complete": Arm(0.1, Plain(), WIDE, EQUAL),
    "D-GD equal ring ATC": Arm(0.2, Plain(), WIDE, EQUAL, "ring", order=ATC),
    "D-USAM equal ring": Arm(0.1, Usam(0.1), WIDE, EQUAL, "ring"),
    "D-SAM equal ring": Arm(0.1, Sam(0.05), WIDE, EQUAL, "ring"),
    "D-GD shards ring": Arm(0.1, Plain(), WIDE, SHARDS, "ring"),
    "D-GD shards lazy ring ATC": Arm(0.2, Plain(), WIDE, SHARDS, "ring", "lazy", ATC),
    "D-USAM shards lazy ring ATC": Arm(0.1, Usam(0.1), None, SHARDS, "ring", "lazy", ATC),
    "D-SAM shards lazy ring ATC": Arm(0.1, Sam(0.05), None, SHARDS, "ring", "lazy", ATC),
    "D-GD shards complete ATC": Arm(0.2, Plain(), None, SHARDS, order=ATC),
}
SETTLING = ("GD 0.2", "USAM 0.1 0.1", "USAM 0.1 0.2", "USAM 0.1 0.3")
NEVER = ("GD 0.1", "USAM 0.05 0.05")
EQUAL_GD = ("D-GD equal ring", "D-GD equal lazy ring", "D-GD equal complete", "D-GD equal ring ATC")
SHARDED = ("D-GD shards ring", "D-GD shards lazy ring ATC")
LR = 0.05  # of the quadratic model, whose edge follows from rho
EDGES = {rho: StepRule(LR, rho=rho, ascent="gradient").edge() for rho in (0.0, 0.05, 0.2, 1.0)}
DEFINITIONS = {
    "lambda": "the largest eigenvalue of the Hessian of the training loss, at the mean of the replicas",
    "edge": "the largest lambda at which a step is stable: lr gamma lambda (1 + c lambda) = 1 + mu",
    "c": "0 for GD, rho for USAM and SSAM-U, rho / |g| for SAM, g the gradient of the moment",
    "gamma": "|g| over the length of the gradient uphill for SSAM, 1 for others",
    "mu": "the least eigenvalue of W in the order consensus, 1 in the order adapt_then_combine (ATC) and for one model",
    "ratio": "lambda over the edge, the median over the second half of training",
    "equal, shards": "every replica has all examples, or a disjoint shard",
    "ensemble": "the largest eigenvalue of lr A H A - W on all replicas' parameters, H of each one's own loss, A = 1 "
    "in the order consensus and W^(1/2) in ATC: a step multiplies by its negative",
    "name lr rho": "how the runs are named; the rings have lr and rho in the table",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `scale` divides lr, and USAM's and SSAM's rho, for data that curve the loss more."""

    seeds: int = 5
    seed: int = 800
    data: DataSource = field(default_factory=lambda: Regression(Digits(train_size=500)))
    widths: tuple[int, ...] = (64, 64)
    scale: float = 1.0
    warmup: int = 0
    equal: int = 4
    shards: int = 10
    steps: int = 3000
    ring_steps: int = 1200
    every: int = 150
    products: int = 16
    landscapes: int = 2
    quadratic_steps: int = 4000
    quadratic_every: int = 20
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_replicas(equal=self.equal, shards=self.shards)
        check_least(self, landscapes=1, every=1, quadratic_every=1)
        if not self.scale > 0:
            raise bad_value("scale", self.scale, "a positive number")
        if self.every >= self.steps:
            raise bad_value("every", self.every, f"less than steps = {self.steps}, or a run has one measurement alone")


presets = {
    "smoke": Settings(
        seeds=1,
        seed=0,
        data=Regression(Digits(train_size=60)),
        widths=(8,),
        shards=4,
        steps=20,
        ring_steps=20,
        every=10,
        products=4,
        landscapes=1,
        quadratic_steps=30,
        quadratic_every=15,
    ),
    "standard": Settings(),
    "long": Settings(10, steps=5000, ring_steps=3000, equal=8, quadratic_every=5),
    "paper": Settings(
        3,
        data=Regression(Cifar10(train_size=5000)),
        widths=(200, 200),
        scale=30.0,
        warmup=1000,
        steps=20_000,
        ring_steps=10_000,
        departures=(
            "Of the paper the abstract alone was read: sizes, learning rates and radii are not its own.",
            "The network and the 5,000 images are those of Cohen et al. 2021 (arXiv 2103.00065).",
            "Learning rates, and the rho of USAM and SSAM, are 1 / 30 of those in the names, after a warm-up.",
        ),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The networks by their arm, and the quadratic models by their rho and landscape."""
    seeds, places = seeds_of(settings), range(settings.landscapes)
    return parts(
        network=grid(partial(_network, settings), arm=list(ARMS), seed=seeds),
        quadratic=grid(partial(_quadratic, settings), rho=list(EDGES), seed=seeds, place=places),
    )


def _network(settings: Settings, arm: str, seed: int) -> Run:
    how = ARMS[arm]
    n = {ONE: 1, EQUAL: settings.equal, SHARDS: settings.shards}[how.data]
    lr = how.lr / settings.scale
    steps = settings.steps if n == 1 else settings.ring_steps
    edge = StabilityEdge(products=settings.products, replicas=n > 1, every=settings.every)
    return Run(
        task=Task(settings.data, Shards() if how.data == SHARDS else Iid()),
        model=Mlp(settings.widths, init="lecun"),
        topology=Static(Topology(how.graph, n, how.weights)),
        algorithm=how.order,
        gradient=_gradient(settings, how),
        learning_rate=Multistep(lr, settings.warmup, milestones=()) if settings.warmup else Constant(lr),
        batch_size="full",
        gradient_noise=1e-6 if how.data == EQUAL else 0.0,  # or equal replicas would be equal for ever
        steps=round(steps * 5 / 3) if arm.startswith("SAM") else steps,
        seed=seed,
        metrics=(Consensus(every=settings.every), Accuracy(every=0), edge),
        evaluation="full",
    )


def _gradient(settings: Settings, arm: Arm) -> Gradient:
    """SAM's rho is a length; that of USAM and SSAM multiplies the gradient as lr does, and is scaled with it."""
    if isinstance(arm.gradient, Usam | Ssam):
        return replace(arm.gradient, rho=arm.gradient.rho / settings.scale)
    return arm.gradient


def _quadratic(settings: Settings, rho: float, seed: int, place: int) -> Run:
    """A model that starts at three quarters of its edge."""
    landscape = seed * settings.landscapes + place
    edge = StabilityEdge(products=settings.products, replicas=False, every=settings.quadratic_every)
    return Run(
        task=Task(NoData()),
        model=QuadraticRegression(kernel=0.75 * EDGES[rho], landscape=landscape),
        topology=Static(Topology("complete", 1)),
        gradient=Usam(rho) if rho else Plain(),
        learning_rate=Constant(LR),
        batch_size="full",
        steps=settings.quadratic_steps,
        seed=seed,
        dtype="float64",
        metrics=(Accuracy(every=0), edge),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    claims = [*_quadratic_claims(found), *_network_claims(found), *_controls(found)]
    tables, figures = [_networks_table(settings, found), _quadratic_table(found)], [*_figures(settings, found)]
    return Report(claims, tables, figures, settings.departures, _answer(found, claims), DEFINITIONS)


def _settled(found: Results, **settings: float) -> Measured:
    """The last ratios of the quadratic models that crossed the edge and converged."""
    models = found.select(part="quadratic", **settings)
    crossed = {key: rows[-1] for key, rows in models.items() if max(row[RATIO] for row in rows) > 1}
    return Measured({key: end[RATIO] for key, end in crossed.items() if end["train_loss_mean_model"] < 1e-6})


def _late(found: Results, arm: str, column: str, of: Callable[[list[float]], float] = median) -> Measured:
    """A column's median over the second half of each run, or another function of its values there."""

    def reduced(rows: History) -> float | None:
        values = [row[column] for row in rows if 2 * row["step"] >= rows[-1]["step"] and row.get(column) is not None]
        return of(values) if values else None

    return found.measure(reduced, part="network", arm=arm)


def _quadratic_claims(found: Results) -> Iterator[Claim]:
    for rho in EDGES:
        words = f"rho {rho:g}: of the runs that crossed the edge and converged, ratio at the end in [0.97, 1.005]"
        yield between(f"quadratic model, rho {rho:g}", _settled(found, rho=rho), 0.97, 1.005, words)
    settled = _settled(found)
    inside = settled.map(lambda ratio: float(0.94 <= ratio <= 1.01))
    yield at_least("quadratic model, every run", inside, 1.0, "share of the same whose ratio is in [0.94, 1.01]: 1")
    share = one_a_seed([len(settled.values) / len(found.select(part="quadratic"))])
    words = "share of all runs that cross the edge and converge: half or more"
    yield at_least("quadratic model, how many", share, 0.5, words)


def _network_claims(found: Results) -> Iterator[Claim]:
    for name, arm in ARMS.items():
        if arm.bar:
            kind: Kind = "instrument" if isinstance(arm.gradient, Sam) else "claim"
            words = f"{name}: {'ensemble' if arm.data == SHARDS else 'ratio'} in [{arm.bar[0]:g}, {arm.bar[1]:g}]"
            yield between(name, _late(found, name, JUDGED[arm.data]), *arm.bar, words, kind)
    farthest = Measured.across((_late(found, name, RATIO, _reach) for name in SETTLING), max)
    words = "10th and 90th percentiles of lambda over the edge, GD and USAM: the farthest is within 0.05 of 1"
    yield at_most("GD, USAM: 10-90 band", farthest, 0.05, words)
    same = _late(found, "USAM 0.1 0.1", LAMBDA).over(_late(found, "GD 0.2", LAMBDA))
    words = "lambda of USAM at lr 0.1, rho 0.1, over that of GD at lr 0.2: in [0.98, 1.02]"
    yield between("one edge for GD and USAM", same, 0.98, 1.02, words)
    sharper = _late(found, "SSAM-U 0.1 0.2", LAMBDA).over(_late(found, "USAM 0.1 0.2", LAMBDA))
    words = "lambda of SSAM-U over that of USAM, at lr 0.1, rho 0.2: 1.3 or more"
    yield at_least("SSAM gives up USAM's hold", sharper, 1.3, words)
    mean, replicas = (_late(found, SHARDED[0], column) for column in (RATIO, OF_REPLICAS))
    words = "D-GD on the ring, shards: lambda of the {} over the edge of equal losses: {}"
    yield at_most("shards: the mean is below", mean, 1.0, words.format("mean model", "at most 1"))
    yield at_least("shards: replicas are above", replicas, 1.0, words.format("replicas", "1 or more"))


def _reach(values: list[float]) -> float:
    """How far the 10th or the 90th percentile is from 1."""
    cuts = quantiles(values, n=10, method="inclusive")
    return max(abs(cuts[0] - 1), abs(cuts[-1] - 1))


def _controls(found: Results) -> Iterator[Claim]:
    for name in NEVER:
        words = f"{name}: the largest lambda of the training over the edge: below 0.8"
        highest = found.course(RATIO, part="network", arm=name).by_seed(max)
        yield less_than(f"{name}: edge not reached", highest, 0.8, words, "control")
    words = "D-GD on the complete graph, adapt_then_combine, shards: ratio in [0.98, 1.03], as GD's"
    yield between("complete graph: GD", _late(found, "D-GD shards complete ATC", RATIO), 0.98, 1.03, words, "control")


def _networks_table(settings: Settings, found: Results) -> Table:
    names = (EDGE, LAMBDA, RATIO, f"{LAMBDA}_replicas", OF_REPLICAS, ENSEMBLE, "trace_xi")
    rows = []
    for name, arm in ARMS.items():
        knobs = (arm.lr / settings.scale, getattr(_gradient(settings, arm), "rho", None))
        rows.append((name, *knobs, *(_late(found, name, column).mean for column in names)))
    columns = ("runs", "lr", "rho", "edge", "lambda", "ratio", "replicas' lambda", "replicas' ratio", "ensemble")
    caption = "Means over seeds of medians over the second half of training."
    return Table("Curvature and its edge", (*columns, "Tr Xi"), rows, caption)


def _quadratic_table(found: Results) -> Table:
    rows = []
    for rho, edge in EDGES.items():
        ends, models = _settled(found, rho=rho), len(found.select(part="quadratic", rho=rho))
        middle = median(ends.available) if ends.available else None
        rows.append((rho, edge, models, len(ends.values), histories.reach(ends.available), middle))
    columns = ("rho", "edge", "runs", "crossed and converged", "least to largest ratio", "median")
    caption = "Ratios at the end of training. None that converges is above 1: the lower bound alone tests."
    return Table("The quadratic regression model, lr 0.05", columns, rows, caption)


def _figures(settings: Settings, found: Results) -> Iterator[Figure]:
    def curve(label: str, arm: str, column: str, factor: float = 1.0) -> Series:
        """The median over seeds."""
        course = found.course(column, part="network", arm=arm).map(lambda value: factor * value)
        return replace(course.band(label, "step"), lo=None, hi=None)

    caption, over = "Medians over seeds.", "lambda over its edge"
    methods = ("GD 0.2", "USAM 0.1 0.2", "SAM 0.1 0.1", "SSAM-U 0.2 0.2", "GD 0.1")
    yield curves("One model", [curve(arm, arm, RATIO) for arm in methods], "step", over, caption)
    pairs = {"": LAMBDA, ", edge": EDGE}
    series = [curve(arm + words, arm, column) for arm in methods[1:3] for words, column in pairs.items()]
    yield curves("Curvature and the edge of SAM", series, "step", "lambda", f"{caption} SAM's edge moves with |g|.")
    series = []
    for arm in EQUAL_GD:
        lr, edge = ARMS[arm].lr / settings.scale, found.final(EDGE, part="network", arm=arm).median or 0.0
        series.append(curve(f"{arm}: {lr * edge:.3g}", arm, LAMBDA, lr))
    yield curves("Replicas of equal losses", series, "step", "lr lambda", f"{caption} Behind the names: 1 + mu.")
    whose = {"mean model": RATIO, "replicas": OF_REPLICAS, "ensemble": ENSEMBLE}
    series = [curve(f"{arm}: {words}", arm, column) for arm in SHARDED for words, column in whose.items()]
    yield curves("Replicas with shards of their own", series, "step", "over the edge", caption)


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    one, several = (*SETTLING, "SSAM-U 0.2 0.2"), (*EQUAL_GD, "D-USAM equal ring", *SHARDED)
    return (
        f"With large steps the curvature of one network {said.verb('settle', *one)} at the edge that lr and rho "
        f"predict ({said.number(*one)} times the edge). With gossip it {said.verb('settle', *several)} at the edge "
        f"that the mixing matrix predicts ({said.number(*several)} times)."
    )


def _answer(found: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers, and what did not come out as claimed."""

    def told(column: str, *arms: str) -> str:
        return ", ".join(f"{arm} {_late(found, arm, column)}" for arm in arms)

    settled, models = _settled(found).available, len(found.select(part="quadratic"))
    highest = max(value for arm in NEVER for value in found.course(RATIO, part="network", arm=arm).available)
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"{len(settled)} of {models} quadratic regression models cross the edge and converge; "
        f"lambda over it is then {histories.reach(settled)}. For networks it is "
        f"{told(RATIO, *SETTLING, 'SSAM-U 0.2 0.2')}. For the controls with small steps it is {highest:.2f} at "
        "most.\n\n"
        "SAM's edge moves with |g|, which makes it equal to lambda near any minimum, on a quadratic too: that SAM is "
        "there tells nothing. Lambda itself at the same lr is "
        f"{told(LAMBDA, 'GD 0.1', 'SAM 0.1 0.05', 'SAM 0.1 0.1')}; of replicas of equal losses "
        f"{told(LAMBDA, 'D-GD equal ring', 'D-SAM equal ring')}.\n\n"
        "For replicas of equal losses, lambda over the edge of their least stable mode is "
        f"{told(OF_REPLICAS, *EQUAL_GD, 'D-USAM equal ring')}.\n\n"
        f"With shards of their own the joint step, whose edge is 1, is at {told(ENSEMBLE, *SHARDED)}. Over the edge "
        f"of equal losses lambda is {told(RATIO, *SHARDED)} for the mean model, and {told(OF_REPLICAS, *SHARDED)} for "
        f"the replicas.\n\n{caveats(claims)}"
    )
