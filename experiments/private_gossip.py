"""What does differential privacy cost in gossip, and does noise that cancels between neighbours act as SAM?

Question   How accurate are central, local and correlated noise at the same epsilon for all data of a node? Edge noise
           cancels in the averaged model and only spreads the replicas. Does it flatten that model despite clipping and
           the independent noise, and does average-direction SAM predict by how much?
Claim      Allouah et al. 2024 (Decor, arXiv 2405.01031): correlated noise beats local noise and approaches central
           noise. Ours, after Zhu et al. 2023 (arXiv 2306.02913): the replica covariance is v I at every batch size, so
           the averaged model follows isotropic average-direction SAM, which penalises tr H.
Measured   Test accuracy, losses and tr H of the averaged model: a small tanh MLP on Fashion-MNIST, in 64 IID shards on
           a hypercube. DP-SGD, which protects one example, is shown for comparison.
Tuning     One rule for every arm and epsilon, on validation images and separate seeds: extend the grid until the best
           point has worse neighbours on every side. It tunes the learning rate, and the edge noise where there is any.
Controls   With exact averaging, edge noise flattens nothing. Without privacy noise, the replica covariance falls with
           the batch size.
Expect     Correlated noise lies between local and central noise. It flattens as the twin predicts, and that costs
           accuracy. 64 nodes are too few for a useful model at a node-level epsilon of 10.
Takes      smoke 8 seconds; standard half an hour on one core. Both need the extra dsgd[privacy].
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from math import log2, prod
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.analysis.histories import History, seeds_of
from dsgd.data import DataSource, Digits, FashionMnist, HeldOut, Shards
from dsgd.errors import bad_value, check_least
from dsgd.gradients import Isotropic, WeightDiversity
from dsgd.metrics import Accuracy, Consensus, Curvature
from dsgd.models import Mlp
from dsgd.reports.figures import INK, canvas, rendered
from dsgd.reports.plots import add_legend, floats, legend_entries, look
from dsgd.statistics import mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists
from dsgd.study.claims import at_least, at_most, between
from dsgd.training import Run, Task

if TYPE_CHECKING:
    from matplotlib.axes import Axes

question = "What does differential privacy cost in gossip, and does noise that cancels between neighbours act as SAM?"

ACCURACY, LOSS, TRACE = "test_accuracy_mean_model", "train_loss_mean_model", "hessian_trace"
TWIN = "average_direction_sam_"
PLAIN, CENTRAL, CORRELATED, LOCAL = "no privacy", "central", "correlated", "local"
CENTRAL_SGD, LOCAL_SGD = "central DP-SGD", "local DP-SGD"
# Ablations of the correlated arm, at its learning rate. They do not have its epsilon.
NO_EDGE, NO_NOISE = "no edge noise", "clipping alone"
EXACT, EXACT_NO_EDGE = "exact averaging", "exact averaging, no edge noise"
# Tuning starts near lr = factor * epsilon^power. The search is local, so the starts come from pilots.
STARTS = {PLAIN: (0.5, 0), CENTRAL: (0.018, 0.75), CORRELATED: (0.007, 0.75), LOCAL: (0.0015, 0.75)}
STARTS |= {CENTRAL_SGD: (4, 0.25), LOCAL_SGD: (1, 0.5)}
BEATS, NEAR, USEFUL = "correlated beats local", "correlated is near central", "correlated is useful"
FLATTENS, AT_EQUAL_LOSS = "edge noise flattens", "it flattens at equal loss"
PREDICTS, HELPS = "the twin predicts tr H", "edge noise raises the accuracy"
THEORY, BATCH = "the replica covariance has the size v", "it does not fall with the batch size"
CANCELS, FALLS = "with exact averaging edge noise does not flatten", "without privacy noise the covariance falls"
DEFINITIONS = {
    "ε": "the privacy budget at δ = 0.00001, for all data of one node; with DP-SGD, for one example",
    "s, c": "the standard deviations of a node's independent noise and of an edge's noise",
    CENTRAL: "centralized SGD on the nodes' clipped gradients; the adversary sees only their noisy mean",
    LOCAL: "gossip with independent noise alone; the adversary sees all messages",
    CORRELATED: "Decor: gossip with independent and edge noise; the adversary sees all messages, but is no node",
    PLAIN: "gossip without clipping or noise",
    "DP-SGD": "central: one model with all data and the total batch size; local: gossip, with DP-SGD on each node",
    NO_EDGE: "the correlated run with the same learning rate and independent noise, but c = 0; its ε is far larger",
    NO_NOISE: "the same with s = 0 too",
    "SAM twin": "one model with the correlated run's batches, clipping and noise, whose gradients are taken at "
    "isotropic Gaussian perturbations with the trace of the replica covariance Ξ",
    "tr H": "the trace of the Hessian at the averaged model, for the loss on the first training examples, from 16 "
    "random probes; the runs of one seed and their twins share examples and probes",
    "v": "(lr² / n) Σ λ² (s² + c² μ) / (1 − λ²), over the eigenvalues λ < 1 of W and μ of the graph's Laplacian",
}
NOTES = (
    "ε covers one run, and neither the tuning nor the training losses and curvatures in this report.",
    "Steps, batch size, clipping norm and the constant schedule are the same in all arms, and are not tuned. The "
    "correlated arm has a second tuned setting, so it gets more tuning runs.",
    "The results are those of one graph and one small tanh network, which has not converged. More nodes lower the "
    "central noise, and a denser graph lowers v. So a gap to central noise does not contradict Allouah et al.",
    "Accuracies are those of the averaged model. A single replica also carries noise of the variance v.",
    "The twin reads the size of its perturbations from the replicas. The claim on v tests if theory gives that size. "
    "The noise is isotropic and Gaussian by design, so the twin tests only if fresh perturbations can replace the "
    "replicas' deviations, which are correlated over steps and nodes. It does not test a penalty on tr H.",
    "The control with exact averaging checks the implementation: there the edge noise cancels algebraically.",
    "Far from a minimum, H is indefinite, and tr H also counts the curvature of tanh. Equal loss does not control for "
    "that, nor for saturated units.",
    "For equal loss, the run without edge noise is interpolated to where it first reaches the correlated run's last "
    "training loss. If it never does, its end counts.",
)

Point = tuple[int, int]  # (i, j) of the tuning grid: lr = 2^i, and c = 2^(j / 4 - 1) times the local arm's s


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. The controls and other `batch_sizes` run at the largest of the node-level `epsilons`."""

    seeds: int = 10
    seed: int = 5700
    looks: int = 1
    data: DataSource = field(default_factory=FashionMnist)
    held_out: int = 5000
    width: int = 10
    n: int = 64
    steps: int = 100
    batch_size: int = 32
    batch_sizes: tuple[int, ...] = (8, 128)
    max_grad_norm: float = 0.5
    epsilons: tuple[float, ...] = (3, 10, 30, 100)
    useful_epsilon: float = 10  # the largest that counts as private
    example_epsilons: tuple[float, ...] = (1, 3, 10)
    tuning_seeds: tuple[int, ...] = (40, 41)
    reach: int = 6  # how many grid points the tuning may move from its start
    examples: int = 500  # for tr H

    def __post_init__(self) -> None:
        check_least(self, n=4, steps=1, reach=0)
        check_lists(epsilons=self.epsilons, example_epsilons=self.example_epsilons, tuning_seeds=self.tuning_seeds)
        for name, values in (("epsilons", self.epsilons), ("example_epsilons", self.example_epsilons)):
            if min(values) <= 0:
                raise bad_value(name, list(values), "numbers greater than 0")
        if self.useful_epsilon not in self.epsilons:
            raise bad_value("useful_epsilon", self.useful_epsilon, f"one of the epsilons {list(self.epsilons)}")
        if len({*self.batch_sizes}) < 2:
            raise bad_value("batch_sizes", list(self.batch_sizes), "two different ones, for a scaling exponent")

    def arms(self) -> Iterator[tuple[str, float]]:
        """Yield each tuned arm with its epsilon; 0 stands for none."""
        yield PLAIN, 0
        yield from ((arm, epsilon) for arm in (CENTRAL, CORRELATED, LOCAL) for epsilon in self.epsilons)
        yield from ((arm, epsilon) for arm in (CENTRAL_SGD, LOCAL_SGD) for epsilon in self.example_epsilons)


# Full batches, because calibrating the noise for sampled ones takes seconds.
TINY = Settings(1, 0, data=Digits(129), held_out=1, width=2, n=4, steps=2, tuning_seeds=(1,), reach=0, examples=8)
presets = {"smoke": replace(TINY, epsilons=(10,), example_epsilons=(1,), batch_sizes=(2, 8)), "standard": Settings()}


def _run(settings: Settings, arm: str, lr: float, seed: int, **noise: float) -> Run:
    gradient = {"name": "decor", "max_grad_norm": settings.max_grad_norm, **noise}
    if arm in (CENTRAL_SGD, LOCAL_SGD):
        gradient["name"] = "dp_sgd"
    elif arm == CENTRAL:
        gradient["threat_model"] = "central"
    else:
        gradient.setdefault("edge_noise_std", 0.0)
    n = 1 if arm == CENTRAL_SGD else settings.n
    return Run(
        task=Task(settings.data, Shards()),
        model=Mlp((settings.width,), "tanh"),
        topology="hypercube" if n > 1 else "complete",
        n=n,
        algorithm="centralized" if arm in (CENTRAL, EXACT, EXACT_NO_EDGE) else "adapt_then_combine",
        gradient="plain" if arm == PLAIN else gradient,
        lr=lr,
        batch_size=settings.batch_size * settings.n // n,
        steps=settings.steps,
        seed=seed,
        measure_every=settings.steps,
        metrics=(Accuracy(2000, every=0, replicas=False),),
        evaluation="full",
    )


@dataclass(frozen=True)
class Tuning:
    """The search of one arm at one epsilon, given the runs that are `found` so far."""

    settings: Settings
    found: Results
    arm: str
    epsilon: float

    def key(self, point: Point, seed: int) -> Key:
        return Key(part="tuning", arm=self.arm, epsilon=self.epsilon, i=point[0], j=point[1], seed=seed)

    @property
    def start(self) -> Point:
        factor, power = STARTS[self.arm]
        return round(log2(factor * self.epsilon**power)), 0

    @property
    def scores(self) -> dict[Point, float]:
        """Return the validation accuracy in % at each point that was tried."""
        tried = self.found.select(part="tuning").groups("arm", "epsilon").get((self.arm, self.epsilon))
        groups = tried.groups("i", "j") if tried else {}
        return {(i, j): some.final(ACCURACY).percent.mean or 0.0 for (i, j), some in groups.items()}

    @property
    def best(self) -> Point:
        scores = self.scores
        return max(scores, key=scores.__getitem__, default=self.start)

    def missing(self) -> list[Point]:
        """Return those of the best point and its neighbours that were not tried."""
        i, j = self.best
        # Two learning rates on each side, because accuracies near chance have spurious local maxima.
        around = {(i + k, j) for k in range(-2, 3)} | {(i, j + k) for k in (-1, 1) if self.arm == CORRELATED}
        return sorted(around - self.scores.keys())

    def noise_std(self, point: Point) -> float:
        """Return the s that the accountant chose at a point."""
        return float(self.found[self.key(point, self.settings.tuning_seeds[0])][-1]["noise_std"])

    def edge_noise_std(self, point: Point) -> float:
        local = replace(self, arm=LOCAL)
        return float(f"{2 ** (point[1] / 4 - 1) * local.noise_std(local.start):.3g}")

    def run(self, point: Point, seed: int) -> Run:
        edge = {"edge_noise_std": self.edge_noise_std(point)} if self.arm == CORRELATED else {}
        return _run(self.settings, self.arm, 2.0 ** point[0], seed, epsilon=self.epsilon, **edge)

    def validation_runs(self, point: Point) -> dict[Key, Run]:
        task = Task(HeldOut(self.settings.data, self.settings.held_out), Shards())
        return {self.key(point, seed): replace(self.run(point, seed), task=task) for seed in self.settings.tuning_seeds}


def runs(settings: Settings) -> dict[Key, Run]:
    """Return the first tuning runs. The correlated arm follows later, since the local arm's noise is its unit."""
    searches = [Tuning(settings, Results({}), arm, epsilon) for arm, epsilon in settings.arms() if arm != CORRELATED]
    return {key: run for search in searches for key, run in search.validation_runs(search.start).items()}


def more_runs(settings: Settings, found: Results) -> dict[Key, Run]:
    """Return the tuning runs that are missing around each arm's best point."""
    wanted: dict[Key, Run] = {}
    for search in (Tuning(settings, found, *arm) for arm in settings.arms()):
        for i, j in search.missing():
            if max(abs(i - search.start[0]), abs(j)) <= settings.reach:
                wanted |= search.validation_runs((i, j))
    return wanted


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """Return the judged runs: every arm at its best point, and the ablations of the correlated arm."""
    planned: dict[tuple[str, str, float, int], Run] = {}

    def add(arm: str, epsilon: float, run: Run, every: int = 0, **changes: Any) -> None:
        metrics: list[Any] = [Accuracy(2000, every, replicas=False), Consensus(0)]
        if arm not in (CENTRAL_SGD, LOCAL_SGD):
            metrics.append(Curvature(settings.examples, probes=16, every=every))
        planned["verdict", arm, epsilon, settings.batch_size] = replace(run, metrics=tuple(metrics), **changes)

    for arm, epsilon in settings.arms():
        search = Tuning(settings, found, arm, epsilon)
        tuned = search.run(best := search.best, 0)
        if arm != CORRELATED:
            add(arm, epsilon, tuned)
            continue
        lr, s, c = 2.0 ** best[0], search.noise_std(best), search.edge_noise_std(best)
        add(arm, epsilon, tuned, twins=(WeightDiversity(Isotropic()),), fair_twins=True)
        add(NO_EDGE, epsilon, _run(settings, NO_EDGE, lr, 0, noise_std=s), every=max(1, settings.steps // 4))
        add(NO_NOISE, epsilon, _run(settings, NO_NOISE, lr, 0, noise_std=0.0))
        if epsilon == max(settings.epsilons):
            add(EXACT, epsilon, _run(settings, EXACT, lr, 0, noise_std=s, edge_noise_std=c))
            add(EXACT_NO_EDGE, epsilon, _run(settings, EXACT_NO_EDGE, lr, 0, noise_std=s))
            # Clipping rescales a small batch's larger gradients, so the control on the batch size does without it.
            for name, run in ((CORRELATED, tuned), (PLAIN, _run(settings, PLAIN, lr, 0))):
                for size in settings.batch_sizes:
                    planned["batch", name, epsilon, size] = replace(run, batch_size=size, metrics=(Consensus(0),))
    return {
        Key(part=part, arm=arm, epsilon=epsilon, batch=size, seed=seed): replace(run, seed=seed)
        for seed in seeds_of(settings)
        for (part, arm, epsilon, size), run in planned.items()
    }


@dataclass(frozen=True)
class Budget:
    """The judged runs at one epsilon. Each measurement has one value per seed."""

    settings: Settings
    found: Results
    epsilon: float

    def histories(self, arm: str) -> dict[Key, History]:
        chosen = self.found.select(part="verdict", arm=arm, epsilon=0 if arm == PLAIN else self.epsilon)
        return {Key(seed=key["seed"]): rows for key, rows in chosen.items()}

    def last(self, arm: str, column: str) -> Measured:
        """Return a column's last values. The arm TWIN is the twin of the correlated runs."""
        if arm == TWIN:
            arm, column = CORRELATED, TWIN + column.removesuffix("_mean_model")
        return Measured({key: rows[-1][column] for key, rows in self.histories(arm).items()})

    def accuracy(self, arm: str) -> Measured:
        return self.last(arm, ACCURACY).percent

    def gain(self, arm: str, over: str) -> Measured:
        return self.accuracy(arm).minus(self.accuracy(over))

    def ratio(self, arm: str, over: str) -> Measured:
        return self.last(arm, TRACE).over(self.last(over, TRACE))

    def ratio_at_equal_loss(self) -> Measured:
        ends = self.histories(CORRELATED)
        matched = {key: _trace_at(rows, ends[key][-1][LOSS]) for key, rows in self.histories(NO_EDGE).items()}
        return self.last(CORRELATED, TRACE).over(Measured(matched))

    def covariance_over_theory(self) -> Measured:
        """Return tr Xi / (d v), from the spectrum of the hypercube, where W = I - L / (degree + 1)."""
        settings, search = self.settings, Tuning(self.settings, self.found, CORRELATED, self.epsilon)
        best, degree = search.best, settings.n.bit_length() - 1
        mu = np.array([2 * k.bit_count() for k in range(1, settings.n)])
        squares = (1 - mu / (degree + 1)) ** 2
        variances = search.noise_std(best) ** 2 + search.edge_noise_std(best) ** 2 * mu
        v = (2.0 ** best[0]) ** 2 / settings.n * (squares * variances / (1 - squares)).sum()
        data = settings.data.load()
        d = (prod(data.train.x.shape[1:]) + 1) * settings.width + (settings.width + 1) * data.classes
        return self.last(CORRELATED, "trace_xi").over(float(d * v))


def _trace_at(rows: History, loss: float) -> float:
    """Interpolate tr H to where a run first reaches a training loss; return its last if it never does."""
    for before, after in pairwise(rows):
        if after[LOSS] <= loss:
            return float(np.interp(loss, (after[LOSS], before[LOSS]), (after[TRACE], before[TRACE])))
    return float(rows[-1][TRACE])


def report(settings: Settings, found: Results) -> Report:
    """Return the claims, the figure, and the tables of accuracy, fit, curvature and tuning."""
    budgets = [Budget(settings, found, epsilon) for epsilon in sorted({*settings.epsilons})]
    examples = [Budget(settings, found, epsilon) for epsilon in sorted({*settings.example_epsilons})]
    claims = [*_claims(settings, found, budgets)]
    tables = [
        _accuracies("Node-level privacy", budgets, (CENTRAL, CORRELATED, LOCAL, PLAIN)),
        _accuracies("Example-level privacy", examples, (CENTRAL_SGD, LOCAL_SGD, PLAIN)),
        _fit_table(budgets),
        _ratio_table(budgets),
        _tuning_table(settings, found),
    ]
    answer = _answer(Budget(settings, found, settings.useful_epsilon), Verdicts.of(claims))
    return Report(claims, tables, [_figure(budgets, examples)], NOTES, answer, DEFINITIONS)


def _at(claim: str, epsilon: float) -> str:
    return f"{claim}, ε = {epsilon:g}"


def _claims(settings: Settings, found: Results, budgets: Sequence[Budget]) -> Iterator[Claim]:
    for one in budgets:
        e = one.epsilon
        yield at_least(_at(BEATS, e), one.gain(CORRELATED, LOCAL), 0, "gain over local >= 0 points")
        yield at_most(_at(NEAR, e), one.gain(CENTRAL, CORRELATED), 5, "loss to central <= 5 points")
        if e == settings.useful_epsilon:
            yield at_most(_at(USEFUL, e), one.gain(PLAIN, CORRELATED), 10, "loss to no privacy <= 10 points")
        flatter = "tr H over that without edge noise <= 0.8"
        yield at_most(_at(FLATTENS, e), one.ratio(CORRELATED, NO_EDGE), 0.8, flatter)
        yield at_most(_at(AT_EQUAL_LOSS, e), one.ratio_at_equal_loss(), 0.8, f"at equal training loss, {flatter}")
        yield between(_at(PREDICTS, e), one.ratio(TWIN, CORRELATED), 0.9, 1.1, "its tr H over the run's is 1 +- 0.1")
        yield at_least(_at(HELPS, e), one.gain(CORRELATED, NO_EDGE), 0, "gain over no edge noise >= 0 points")
    ratios = [one.covariance_over_theory() for one in budgets]
    worst = Measured.across(ratios, lambda values: max(values, key=lambda value: abs(value - 1)))
    yield between(THEORY, worst, 0.95, 1.05, "tr Ξ / (d v) is 1 +- 0.05 at the worst ε")
    private, plain = (found.final("trace_xi", part="batch", arm=arm).power("batch") for arm in (CORRELATED, PLAIN))
    yield between(BATCH, private, -0.05, 0.05, "the exponent of tr Ξ in the batch size is 0 +- 0.05")
    yield at_most(FALLS, plain, -0.5, "the exponent of tr Ξ in the batch size <= -0.5", "control")
    exact = budgets[-1].ratio(EXACT, EXACT_NO_EDGE)
    yield between(CANCELS, exact, 0.99, 1.01, "tr H over that without edge noise is 1 +- 0.01", "control")


def _answer(useful: Budget, said: Verdicts) -> str:
    settings, e = useful.settings, useful.epsilon
    if said.count("refuted", CANCELS, FALLS):
        return "A control failed, so the runs do not show what edge noise does."
    central, correlated, local, plain = (
        f"{useful.accuracy(arm).mean:.0f} %" for arm in (CENTRAL, CORRELATED, LOCAL, PLAIN)
    )
    lines = [
        f"With {settings.n} nodes and a node-level ε of {e:g}, the accuracy is {central} with central, {correlated} "
        f"with correlated and {local} with local noise, against {plain} without privacy. There edge noise "
        f"{said.verb('lower', _at(FLATTENS, e))} tr H by a fifth or more (ratio {said.number(_at(FLATTENS, e))}) and "
        f"changes the accuracy by {said.number(_at(HELPS, e), form='+.1f')} points; the SAM twin "
        f"{said.verb('predict', _at(PREDICTS, e))} tr H to within 10 %.",
        f"At ε = {e:g}, correlated noise {said.verb('stay', _at(USEFUL, e))} within 10 points of training without "
        f"privacy. Its tr H is {useful.last(CORRELATED, TRACE).mean:.0f}, against "
        f"{useful.last(CENTRAL, TRACE).mean:.0f} with central and {useful.last(LOCAL, TRACE).mean:.0f} with local "
        "noise, each at its own learning rate.",
        f"The replica covariance {said.verb('match', THEORY)} v to within 5 %, and its scaling exponent in "
        f"the batch size is {said.number(BATCH)}, against {said.number(FALLS)} without privacy.",
    ]
    for e in sorted({*settings.epsilons}):
        lines.append(
            f"At ε = {e:g}, correlated noise {said.verb('beat', _at(BEATS, e))} local noise, and "
            f"{said.verb('come', _at(NEAR, e))} within 5 points of central noise. At equal training loss, edge noise "
            f"{said.verb('lower', _at(AT_EQUAL_LOSS, e))} tr H by a fifth (ratio {said.number(_at(AT_EQUAL_LOSS, e))})."
        )
    return "\n\n".join(lines)


def _accuracies(title: str, budgets: Sequence[Budget], arms: Sequence[str]) -> Table:
    rows = [(f"{one.epsilon:g}", *(one.accuracy(arm).sample.cell(1) for arm in arms)) for one in budgets]
    return Table(title, ("ε", *arms), rows, "Test accuracy in %. Means over seeds with 95 % confidence intervals.")


def _fit_table(budgets: Sequence[Budget]) -> Table:
    def cells(one: Budget, arm: str) -> list[str]:
        losses = [one.last(arm, column).sample.cell(2) for column in (LOSS, "test_loss_mean_model")]
        name = "SAM twin" if arm == TWIN else arm
        return [name, one.last(arm, TRACE).sample.cell(1), *losses, one.accuracy(arm).sample.cell(1)]

    arms = NO_NOISE, NO_EDGE, CORRELATED, TWIN, LOCAL, CENTRAL
    rows = [(f"{one.epsilon:g}", *cells(one, arm)) for one in budgets for arm in arms]
    caption = "The first four rows of each ε share a learning rate. The first two are ablations, which exceed that ε."
    columns = "ε", "model", "tr H", "training loss", "test loss", "test accuracy, %"
    return Table("Flatness and fit", columns, [*rows, ("", *cells(budgets[0], PLAIN))], caption)


def _ratio_table(budgets: Sequence[Budget]) -> Table:
    rows = []
    for one in budgets:
        traces = [one.ratio(arm, CORRELATED) for arm in (TWIN, NO_EDGE, LOCAL, CENTRAL)]
        rows.append((f"{one.epsilon:g}", *(ratio.sample.cell(2) for ratio in traces)))
    caption = (
        "Paired by seed. A twin whose perturbations had no effect would be near the run without edge noise. Local and "
        "central noise have the correlated run's ε, but their own learning rates and losses. The last three columns "
        "were chosen after the runs, and have no criterion."
    )
    return Table("tr H over that of the correlated run", ("ε", "SAM twin", NO_EDGE, LOCAL, CENTRAL), rows, caption)


def _tuning_table(settings: Settings, found: Results) -> Table:
    rows = []
    for arm, epsilon in settings.arms():
        search = Tuning(settings, found, arm, epsilon)
        best, scores = search.best, search.scores
        s = search.noise_std(best) if arm in (CENTRAL, CORRELATED, LOCAL) else 0
        ratio = search.edge_noise_std(best) / s if arm == CORRELATED else 0
        numbers = [f"{value:.3g}" if value else "" for value in (epsilon, 2.0 ** best[0], s, ratio, scores[best])]
        rows.append((arm, *numbers, len(scores), "yes" if search.missing() else "no"))
    columns = "arm", "ε", "lr", "s", "c / s", "validation accuracy, %", "points tried", "at the grid's edge"
    return Table("Tuning", columns, rows, "Neighbours on the grid differ by a factor of 2 in lr, or of 1.19 in c.")


def _figure(budgets: Sequence[Budget], examples: Sequence[Budget]) -> Figure:
    with canvas(4.1, 10.5) as (drawing, whole):
        whole.remove()
        example, node, flatness = drawing.subplots(1, 3)
        for place, arm in enumerate((CENTRAL, CORRELATED, LOCAL)):
            _curve(node, look(place, arm), {one.epsilon: one.accuracy(arm) for one in budgets})
        for place, arm in ((0, CENTRAL_SGD), (2, LOCAL_SGD)):
            _curve(example, look(place, arm), {one.epsilon: one.accuracy(arm) for one in examples})
        for axes, unit in ((example, "an example"), (node, "a node")):
            axes.axhline(budgets[0].accuracy(PLAIN).mean, color=INK, linestyle=":", linewidth=1.2, label=PLAIN)
            axes.set(title=f"Privacy of {unit}", xlabel="ε", ylabel="test accuracy, %", ylim=(0, 100))
        twin = look(5, "SAM twin") | {"linestyle": "--", "linewidth": 1.2, "markersize": 4}
        styles = {CORRELATED: look(1, CORRELATED), TWIN: twin, NO_EDGE: look(3, NO_EDGE), NO_NOISE: look(4, NO_NOISE)}
        for arm, style in styles.items():
            _curve(flatness, style, {one.epsilon: one.last(arm, TRACE) for one in budgets})
        flatness.set(title="Flatness", xlabel="ε of the correlated run", ylabel="tr H", ylim=(0, None))
        entries = [*legend_entries(node), *legend_entries(flatness)[1:]]
        add_legend(drawing, entries, loc="outside lower center", ncols=len(entries))
        caption = (
            "Left and middle: each arm at its tuned settings. Right: the correlated run, its twin, and the same run "
            "without edge noise and without any noise. Means over seeds with 95 % confidence intervals."
        )
        return rendered(drawing, "Accuracy and flatness under privacy", caption)


def _curve(axes: Axes, style: Mapping[str, Any], points: Mapping[float, Measured]) -> None:
    found = [mean_interval(one.available) for one in points.values()]
    y, lo, hi = (floats(ends) for ends in zip(*((one.estimate, one.lo, one.hi) for one in found), strict=True))
    axes.plot([*points], y, **style)
    axes.fill_between([*points], lo, hi, color=style["color"], alpha=0.2, linewidth=0)
    axes.set_xscale("log")
    axes.set_xticks([*points], [f"{epsilon:g}" for epsilon in points])
    axes.set_xticks([], minor=True)
