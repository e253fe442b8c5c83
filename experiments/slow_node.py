"""With one straggler that is ten times slower, how much time does AD-PSGD save against D-SGD, and what does it cost?

Question   D-SGD waits for its slowest node. AD-PSGD waits for nobody, so a slow node's data count less. When does that
           lower the accuracy?
Claim      Lian et al. 2018 (arXiv 1710.06952) have AD-PSGD hardly slowed by one slow node, with the same loss after the
           same epochs. In their experiments all nodes have data of one distribution.
Measured   Test accuracy of the mean model on Fashion-MNIST over simulated seconds: a small MLP, 10 replicas, the
           network lan, momentum and a constant learning rate. Shares are equal, split by Dirichlet(0.1), or one class
           for each node. D-SGD runs twice: for as many gradients as AD-PSGD, and for as many seconds. A third
           D-SGD leaves out the slow node and its shard, and runs for as many seconds.
Tuning     The rule of `dsgd.tune` gives each method a rate for each kind of shares, and D-SGD one for each length: with
           the slow node, by the accuracy at the end on held-out training images, on two tuning seeds.
Controls   On equal shares the slow node costs AD-PSGD no accuracy.
Expect     AD-PSGD takes its gradients in about a ninth of the time. It pays with accuracy where the slow node has data
           that the others lack. The claims were tried on a pilot with the seeds 100 and 101, except
           those marked post hoc: on equal shares leaving the node out is as good, and with one class each it is worse.
Takes      smoke 4 seconds; standard 40 minutes on one core.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from math import ceil, log2
from statistics import fmean
from typing import Any

from dsgd.analysis.histories import History, seeds_of
from dsgd.data import ByLabel, DataSource, Digits, Dirichlet, FashionMnist, HeldOut, Partition, Shards
from dsgd.errors import bad_value, check_least
from dsgd.gossip import links
from dsgd.metrics import Accuracy
from dsgd.models import Mlp, Model
from dsgd.reports.digits import PERCENT, PLAIN
from dsgd.reports.figures import rendered
from dsgd.reports.paper import Panel, drawn
from dsgd.reports.seconds import over_seconds
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.claims import at_least, between
from dsgd.sweeps.criteria import criterion_of
from dsgd.sweeps.tuning import Choice
from dsgd.targets import SECONDS
from dsgd.training import Run, Sgd, Task

question = "With one node ten times slower, how much time does AD-PSGD save against D-SGD, and what does it cost?"
accepts_divergence = True

ACCURACY = "test_accuracy_mean_model"
SYNCHRONOUS, SHORT, ASYNCHRONOUS, WEIGHED = "D-SGD", "D-SGD, equal time", "AD-PSGD", "AD-PSGD, equal weights"
LEFT_OUT = "D-SGD, slow node left out"
METHODS: Mapping[str, Any] = {
    SYNCHRONOUS: "consensus",
    SHORT: "consensus",
    LEFT_OUT: "consensus",
    ASYNCHRONOUS: "ad_psgd",
    WEIGHED: {"name": "ad_psgd", "equal_weights": True},
}
EQUAL, SKEWED, BY_CLASS = "equal shares", "Dirichlet(0.1)", "one class each"
SHARES: Mapping[str, Partition] = {EQUAL: Shards(), SKEWED: Dirichlet(0.1, 32), BY_CLASS: ByLabel(1)}
ARMS = (*product(SHARES, (SYNCHRONOUS, SHORT, ASYNCHRONOUS, LEFT_OUT)), (BY_CLASS, WEIGHED))
START = {SHORT: 4, WEIGHED: 0.25}  # factors on the first rates: a short run wants higher ones, large updates lower
FASTER, COSTS = "AD-PSGD is faster", f"{BY_CLASS}: the slow node costs"
NO_COST = f"{EQUAL}: the slow node costs nothing"
AS_GOOD = f"{EQUAL}: leaving the node out is as good (post hoc)"
WORSE = f"{BY_CLASS}: leaving the node out is worse (post hoc)"
DEFINITIONS = {
    "D-SGD": "the order consensus: a replica exchanges models with its 6 neighbours while it computes",
    "AD-PSGD": "a replica exchanges models with one neighbour while it computes, so it sends a third of D-SGD's bytes",
    "slow node left out": "it leaves with its shard after the first step, and the averaged model excludes its replica; "
    "the other nodes keep their shards and links, and train for just under AD-PSGD's seconds",
    "post hoc": "added after the results of the other arms were seen, and tested on the same seeds",
    "accuracy": "the mean of the evaluations in the last tenth of a run",
    "cost of the slow node": "AD-PSGD's accuracy without a slow node, less that with one, in points",
}
NOTES = (
    "After the same gradients the methods differ also without a slow node, since D-SGD mixes more. Only the cost of "
    "the slow node shows what its lower weight does.",
    "The runs without a slow node use the learning rates that were tuned with one. That can only lower its cost.",
    "The slow node only computes slowly. Its link is as fast as the others, and it averages while it computes.",
)
UNITS = PLAIN, PERCENT


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. Node 0 is so many times `slower`; `widen` is the most rates that tuning may add."""

    seeds: int = 10
    seed: int = 3800
    looks: int = 1
    data: DataSource = field(default_factory=FashionMnist)
    held_out: int = 5000
    model: Model = field(default_factory=lambda: Mlp((64,), "relu", init="he"))
    n: int = 10
    batch_size: int = 32
    steps: int = 1000
    measurements: int = 50
    slower: float = 10.0
    lrs: tuple[float, ...] = (0.005, 0.01, 0.02, 0.04)
    widen: int = 3
    tuning_seeds: tuple[int, ...] = (40, 41)

    def __post_init__(self) -> None:
        check_least(self, n=2, steps=10, measurements=1, slower=1, widen=0)
        for name, values in (("lrs", self.lrs), ("tuning_seeds", self.tuning_seeds)):
            if not values:
                raise bad_value(name, [], "at least one, to tune each method")


presets = {
    "smoke": Settings(1, 0, 1, Digits(), 200, Mlp((8,), "relu", init="he"), 4, 4, 10, 2, 10.0, (0.02,), 0, (1,)),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """The tuning runs at the first rates."""
    return _tuning(settings, {arm: sorted({lr * START.get(arm[1], 1) for lr in settings.lrs}) for arm in ARMS})


def more_runs(settings: Settings, found: Results) -> dict[Key, Run]:
    """The tuning runs at the rates that the rule asks for next."""
    wanted = {arm: _choice(settings, found, *arm).wanted for arm in ARMS}
    return _tuning(settings, {arm: [lr] for arm, lr in wanted.items() if lr})


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """The methods at their rates, with the slow node and without. D-SGD's two runs are trained once."""

    def make(shares: str, method: str, slow: bool, seed: int) -> Run:
        return _run(settings, settings.data, shares, method, _choice(settings, found, shares, method).rate, seed, slow)

    judged: dict[Key, Run] = {}
    for shares, method in ARMS:
        judged |= grid(make, shares=[shares], method=[method], slow=_slow_or_not(method), seed=seeds_of(settings))
    return parts(verdict=judged)


def _slow_or_not(method: str) -> list[bool]:
    return [False, True] if method in (SYNCHRONOUS, ASYNCHRONOUS) else [True]


def _run(settings: Settings, data: DataSource, shares: str, method: str, lr: float, seed: int, slow: bool) -> Run:
    steps = settings.steps
    if method in (SHORT, LEFT_OUT):  # in the time of one slow gradient, AD-PSGD's other nodes take `slower` each
        steps = ceil(steps * settings.n / (1 + (settings.n - 1) * settings.slower))
    if method == LEFT_OUT:  # the first step is charged at the slow node's time, the others at a fast node's
        steps = 1 + round((steps - 1) * settings.slower)
    return Run(
        task=Task(data, SHARES[shares]),
        model=settings.model,
        topology="exponential_undirected",
        n=settings.n,
        algorithm=METHODS[method],
        optimizer=Sgd(0.9, nesterov=True),
        lr=lr,
        batch_size=settings.batch_size,
        steps=steps,
        seed=seed,
        measure_every=max(1, steps // settings.measurements),
        metrics=(Accuracy(1000, replicas=False, exact=("test_accuracy_mean_model",)),),
        network={"name": "lan", "step_time": "10 ms", "stragglers": [0], "slower": settings.slower if slow else 1.0},
        links=links.Table(absent_in=((0, 1),)) if method == LEFT_OUT else links.Reliable(),
    )


def _tuning(settings: Settings, rates: Mapping[tuple[str, str], list[float]]) -> dict[Key, Run]:
    make, found = partial(_run, settings, HeldOut(settings.data, settings.held_out), slow=True), dict[Key, Run]()
    for (shares, method), lrs in rates.items():
        found |= grid(make, shares=[shares], method=[method], lr=lrs, seed=settings.tuning_seeds)
    return parts(tuning=found)


def _choice(settings: Settings, found: Results, shares: str, method: str) -> Choice:
    tried = found.select(part="tuning", shares=shares, method=method)
    room = settings.widen + len({*settings.lrs}) - len(tried.values_of("lr"))
    return criterion_of(tried, _last_tenth, None).choice(tried, room)


def _last_tenth(rows: History) -> float | None:
    """At a constant rate a single measurement jumps by points, most where nodes have few classes."""
    if "diverged" in rows[-1]:
        return None
    return fmean(row[ACCURACY] for row in rows if row["step"] > 0.9 * rows[-1]["step"] and ACCURACY in row)


def _at_the_end(judged: Results, shares: str, method: str, slow: bool = True) -> Measured:
    return judged.measure(_last_tenth, shares=shares, method=method, slow=slow).percent


def _cost(judged: Results, shares: str) -> Measured:
    return _at_the_end(judged, shares, ASYNCHRONOUS, slow=False).minus(_at_the_end(judged, shares, ASYNCHRONOUS))


def _lead_at_equal_time(judged: Results, shares: str, over: str = SHORT) -> Measured:
    return _at_the_end(judged, shares, ASYNCHRONOUS).minus(_at_the_end(judged, shares, over))


def report(settings: Settings, found: Results) -> Report:
    """The claims, accuracy over seconds, and the accuracies after the same gradients."""
    judged = found.select(part="verdict")
    claims = [*_claims(judged)]
    tables = [_summary(judged), _details(settings, found)]
    return Report(claims, tables, [_figure(settings, judged)], NOTES, _answer(Verdicts.of(claims)), DEFINITIONS)


def _claims(judged: Results) -> Iterator[Claim]:
    late, early = (
        judged.final_or(None, SECONDS, shares=EQUAL, method=one, slow=True) for one in (SYNCHRONOUS, ASYNCHRONOUS)
    )
    criterion = "log2 of the ratio of the seconds for all gradients >= 2"
    yield at_least(FASTER, late.over(early).map(log2), 2, criterion, "instrument")
    for shares in (EQUAL, SKEWED):
        lead = _lead_at_equal_time(judged, shares)
        yield at_least(f"{shares}: AD-PSGD leads at equal time", lead, 2, "lead over D-SGD >= 2 points")
    yield at_least(COSTS, _cost(judged, BY_CLASS), 1, "cost >= 1 point")
    yield between(AS_GOOD, _lead_at_equal_time(judged, EQUAL, LEFT_OUT), -0.5, 0.5, "AD-PSGD's lead is 0 +- 0.5 points")
    yield at_least(WORSE, _lead_at_equal_time(judged, BY_CLASS, LEFT_OUT), 1, "AD-PSGD's lead >= 1 point")
    yield between(NO_COST, _cost(judged, EQUAL), -0.5, 0.5, "cost is 0 +- 0.5 points", "control")


def _summary(judged: Results) -> Table:
    def row(shares: str) -> tuple[str, ...]:
        ends = [_at_the_end(judged, shares, method) for method in (SHORT, LEFT_OUT, ASYNCHRONOUS, SYNCHRONOUS)]
        return shares, *(one.sample.cell(1) for one in (*ends, _cost(judged, shares)))

    columns = ("shares", SHORT, LEFT_OUT, ASYNCHRONOUS, "D-SGD, equal gradients", "cost of the slow node")
    caption = "Test accuracy of the averaged model, in % and points. Means over seeds with 95 % confidence intervals."
    return Table("With one slow node", columns, [row(shares) for shares in SHARES], caption)


def _details(settings: Settings, found: Results) -> Table:
    judged, rows = found.select(part="verdict"), []
    for shares, method in ARMS:
        choice = _choice(settings, found, shares, method)
        for slow in _slow_or_not(method):
            seconds = judged.final_or(None, SECONDS, shares=shares, method=method, slow=slow).mean
            cells = f"{choice.rate:g}", seconds and round(seconds, 1), _at_the_end(judged, shares, method, slow).cell()
            rows.append((shares, method, "yes" if slow else "no", *cells, choice.remark))
    columns = ("shares", "method", "slow node", "rate", "seconds", "accuracy, %", "tuning")
    return Table("All runs", columns, rows, "Means over seeds, with 95 % confidence intervals.")


def _figure(settings: Settings, judged: Results) -> Figure:
    panels = []
    for shares in SHARES:
        by_method = judged.select(shares=shares, slow=True).after_start().groups("method")
        found = [over_seconds(method, [*runs.values()], ACCURACY) for (method,), runs in by_method.items()]
        panels.append(Panel("simulated seconds", "test accuracy", found, "x", units=UNITS, title=shares, group="all"))
    caption = (
        f"One of {settings.n} nodes is {settings.slower:g} times slower. Each curve has its own tuned "
        "learning rate. The averaged model: means over seeds with 95 % confidence intervals."
    )
    return rendered(drawn(panels, width=8.0, height=3.0), "Accuracy over seconds", caption)


def _answer(said: Verdicts) -> str:
    leads = [f"{shares}: AD-PSGD leads at equal time" for shares in (EQUAL, SKEWED)]
    faster = [f"{2**one:.1f}" for one in said.estimates(FASTER)] or ["an unknown number of"]
    opening = (
        f"D-SGD needs {faster[0]} times AD-PSGD's seconds for the same gradients; at equal time AD-PSGD "
        f"{said.verb('lead', *leads)} by 2 points or more on equal and Dirichlet shares "
        f"({said.number(*leads, form='+.1f')}). On equal shares, D-SGD that leaves the slow node out "
        f"{said.verb('be', AS_GOOD)} within half a point of AD-PSGD (post hoc).\n\n"
        f"With one class for each node, the slow node {said.verb('cost', COSTS)} AD-PSGD a point or more "
        f"({said.number(COSTS, form='.1f')}). There AD-PSGD {said.verb('lead', WORSE)} D-SGD without the slow node by "
        f"a point or more ({said.number(WORSE, form='+.1f')}; post hoc)."
    )
    failed = "\n\nThe control is not confirmed: on equal shares too the slow node may change AD-PSGD's accuracy."
    return opening if said.hold(NO_COST) else opening + failed
