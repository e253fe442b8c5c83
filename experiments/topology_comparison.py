"""Which property of a graph predicts how well it trains?

Question   Which graphs and weight rules are good for n replicas, and which number tells: the spectral gap, the
           effective number of neighbours n_W, or S(P) of linear theory?
Claim      Vogels et al. 2022: the gap does not predict performance, n_W does. Linear theory: Tr Ξ = lr² σ² S(P) at a
           small learning rate. Two contradict each other: by Zhu et al. 2022 a larger gap generalizes better; by Zhu et
           al. 2023 a larger Tr Ξ means a flatter minimum, which is hoped to generalize better.
Source     arXiv 2206.03093 (Vogels), 2206.12680 (Zhu 2022), 2306.02913 (Zhu 2023) and the work before it.
Measured   Spearman's rank correlation over all graphs and weight rules of one n, which decides much and so is held
           fixed. Data are shared by all replicas, also at a small and a large learning rate, or skewed, where topology
           matters more. The order is Zhu's, `consensus`. n_W is that of γ = (1 − lr h)², as Vogels et al. take it on a
           quadratic of curvature h once the loss no longer falls. h = tr(HΞ) / Tr Ξ, the mean curvature that the
           replicas' spread sees, was read off the pilot's runs, one number a setting, and is frozen.
Controls   n_W dealt out to the graphs at random must rank nothing: a check of the pairing and of the averages, not of
           the runs. The torus of 4 x 4 and the hypercube of 16 are one graph under two names and must have one Tr Ξ.
Expect     n_W ranks losses and accuracies better than the gap, with any γ from 0.6 to 0.999, and S(P) ranks Tr Ξ. On
           skewed data n_W ranks Tr Ξ worse than the gap (refuted), for forces that persist favour slow modes. At the
           large learning rate nothing ranks the loss; distance flattens, but tests worse, not better (refuted).
Takes      smoke 5 seconds; standard 4 minutes on 2 cores; long, on Fashion-MNIST, an hour (estimated); paper needs a
           GPU and is untested.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import product
from statistics import fmean

import topologies
from dsgd.analysis import histories
from dsgd.analysis.histories import History, Sample, one_a_seed, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, Dirichlet, FashionMnist, Iid
from dsgd.ensemble import generator
from dsgd.metrics import Accuracy, Consensus, Curvature
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import Series, curves
from dsgd.statistics import rank_correlation
from dsgd.study import Claim, Figure, Key, Report, Results, Table
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists, warn_of
from dsgd.study.claims import between, caveats
from dsgd.training import Constant, Run, Task
from topologies import OnePeerExponential, Schedule, Static, Topology

question = "Which number of a graph tells how far apart its replicas stay, and how well they and their mean learn?"

SHARED, SKEWED, SMALL, LARGE = "shared data", "skewed data", "small lr", "large lr"
CURVATURE = {SHARED: 1.0, SKEWED: 1.5, SMALL: 0.7, LARGE: 0.3}  # h of each setting
GRAPHS = (
    *("ring", "path", "star", "grid", "torus", "hypercube", "exponential", "exponential_undirected", "binary_tree"),
    *("random_regular", "complete", "barbell"),
)
RULES = ("metropolis_hastings", "max_degree", "lazy", "uniform")
ONE_PEER = ("one_peer_exponential", "uniform")  # a schedule: it has no W of its own, and is shown beside the graphs

NUMBERS = GAP, NEIGHBOURS, THEORY = "spectral gap", "n_W", "S(P)"
XI, LOSS, TEST = "trace_xi", "train_loss_mean_model", "test_accuracy_mean_model"
LOCAL_TEST, SPARE, FLAT = "test_accuracy_replicas_mean", "generalization_gap_mean_model", "hessian_trace"
TARGETS = {
    XI: "Tr Xi",
    LOSS: "training loss, mean model",
    TEST: "test accuracy, mean model",
    LOCAL_TEST: "test accuracy, replicas",
    SPARE: "generalization gap",
    "lambda_max": "lambda_max",
    FLAT: "tr H",
}
RISING = (GAP, NEIGHBOURS, TEST, LOCAL_TEST)  # with a graph's connection, as expected; the others fall
PREDICTED = ((SHARED, LOSS), (SKEWED, LOSS), (SKEWED, TEST), (SKEWED, LOCAL_TEST), (SHARED, XI), (SKEWED, XI))
SPREAD, LEAD = "Tr Xi by S(P)", "its rho in the expected sense, less that of"
ABOVE_GAP, AS_N_W = f"{LEAD} the spectral gap, > 0", f"{LEAD} n_W, is 0 +- 0.02: alike at gamma ~ 1"
POWER = "over the graphs, Tr Xi grows as S(P) to the power 1 +- 0.1"
CLAIMS = (  # the setting, the claim, what is ranked, by what, better than by what, the bounds and the criterion
    *((setting, f"{TARGETS[y]}, by n_W", y, NEIGHBOURS, GAP, 0.0, None, ABOVE_GAP) for setting, y in PREDICTED),
    (SMALL, SPREAD, XI, THEORY, "", 0.98, None, "rho is at least 0.98"),
    (LARGE, "a larger gap generalizes better", SPARE, GAP, "", None, 0.0, "rho of the two gaps is < 0 (Zhu 2022)"),
    (LARGE, "distance flattens", FLAT, XI, "", None, 0.0, "rho of Tr Xi and tr H is < 0 (Zhu 2023)"),
    (LARGE, "distance tests better", TEST, XI, "", 0.0, None, "rho of Tr Xi and the mean model's accuracy is > 0"),
    (SMALL, f"{SPREAD}, over the gap", XI, THEORY, GAP, 0.0, None, ABOVE_GAP),
    (SMALL, f"{SPREAD}, beside n_W", XI, THEORY, NEIGHBOURS, -0.02, 0.02, AS_N_W),
    (SMALL, f"{SPREAD}, its power", XI, "power", "", 0.9, 1.1, POWER),
)
DEFINITIONS = {
    "W, P": "the mixing matrix: replica i takes the mean of what it receives with the weights of row i",
    "Xi": "covariance of the replicas around the averaged model; Tr Xi is the squared consensus distance",
    "S(P)": "Tr Xi / (lr^2 sigma^2) in linear theory, for gradient noise of variance sigma^2 (its trace)",
    "spectral gap": "1 - the second largest modulus of an eigenvalue of W",
    "n_W": "effective number of neighbours, 1 / ((1 - gamma) Var) of the walk x <- W (sqrt(gamma) x + noise)",
    "rho": "Spearman's rank correlation over the graphs and weight rules of one n; its mean over n, one value a seed",
    "H, lambda_max": "Hessian of the training loss at the averaged model, and its largest eigenvalue",
    "generalization gap": "test loss minus training loss of the averaged model",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes: shared and skewed data, which Dirichlet(`alpha`) shares out, at `lr` and several `sizes`.

    The other learning rates are for shared data and 16 replicas. With 16 the Hessian is measured, on some `examples`.
    """

    seeds: int = 10
    seed: int = 800
    data: DataSource = field(default_factory=Digits)
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    graphs: tuple[str, ...] = GRAPHS
    rules: tuple[str, ...] = RULES
    sizes: tuple[int, ...] = (8, 16, 32)
    lr: float = 0.1
    small_lr: float = 0.005
    large_lr: float = 0.5
    alpha: float = 0.1
    batch_size: int = 4
    steps: int = 300
    small_steps: int = 1000
    examples: int = 256
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_lists(graphs=self.graphs, rules=self.rules, sizes=self.sizes)
        if 16 not in self.sizes:
            warn_of("sizes", list(self.sizes), "the other rates still use 16 replicas; the table of graphs is empty")

    def rate(self, setting: str) -> float:
        return {SMALL: self.small_lr, LARGE: self.large_lr}.get(setting, self.lr)


FEW = ("ring", "star", "torus", "hypercube", "complete")
DEPARTURES = (
    "Vogels et al. train ResNet-20 and VGG-11 with momentum and tune the learning rate for each graph.",
    "Zhu et al. 2022 train 64 replicas of VGG-11 and ResNet-18; here 16 of ResNet-18 with GroupNorm.",
)
LONG = Settings(5, data=FashionMnist(), model=Mlp((64,), "tanh"), rules=RULES[::3], sizes=(16,), lr=0.05, large_lr=0.3)
PAPER = Settings(3, data=Cifar10(), model=ResNet18(activation="gelu"), sizes=(16,), large_lr=0.8, batch_size=64)

presets = {
    "smoke": Settings(1, 0, graphs=FEW[:4], rules=RULES[:1], sizes=(16,), steps=10, small_steps=10, examples=16),
    "standard": Settings(),
    "long": replace(LONG, batch_size=16, steps=1500, small_steps=1500),
    "paper": replace(PAPER, graphs=(*FEW, "grid", "exponential"), steps=6000, small_steps=6000, departures=DEPARTURES),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its setting, number of replicas, seed, graph and weight rule."""
    _warn_of_impossible(settings)
    return {
        Key(setting=setting, n=n, seed=seed, graph=graph, rule=rule): _training(settings, setting, schedule, seed)
        for setting in CURVATURE
        for n in (settings.sizes if setting in (SHARED, SKEWED) else (16,))
        for seed in seeds_of(settings)
        for (graph, rule), schedule in _schedules(settings.graphs, settings.rules, n, seed).items()
    }


def _warn_of_impossible(settings: Settings) -> None:
    """Warn of a graph or a rule that is left out, because it fits nothing else in the settings."""
    every = product(settings.graphs, settings.sizes, settings.rules)
    possible = [(graph, rule) for graph, n, rule in every if _matrix(Topology(graph, n, rule, seed=settings.seed))]
    for graph in settings.graphs:
        if all(graph != one for one, _ in possible):
            warn_of("graphs", graph, "it is left out at these sizes, where it exists with none of the rules")
    for rule in settings.rules:
        if all(rule != one for _, one in possible):
            warn_of("rules", rule, "it is left out at these sizes, where it fits none of the graphs")


def _matrix(topology: Topology) -> bytes | None:
    """The entries of W; None if there is none: no torus has 8 nodes, no digraph Metropolis-Hastings weights."""
    try:
        if topology.sums == "rows":  # uniform weights on an irregular graph, which the theory does not cover
            return None
        return topology.matrix().sparse().toarray().round(12).tobytes()
    except ValueError:
        return None


def _training(settings: Settings, setting: str, schedule: Schedule, seed: int) -> Run:
    steps = settings.small_steps if setting == SMALL else settings.steps
    sharp = (Curvature(settings.examples, probes=8),) if schedule.n == 16 else ()
    return Run(
        task=Task(settings.data, Dirichlet(settings.alpha, settings.batch_size) if setting == SKEWED else Iid()),
        model=settings.model,
        topology=schedule,
        learning_rate=Constant(settings.rate(setting)),
        batch_size=settings.batch_size,
        steps=steps,
        seed=seed,
        measure_every=max(1, steps // 20),
        metrics=(Consensus(), Accuracy(every=0), *sharp),
        evaluation="full",
    )


@cache
def _schedules(graphs: tuple[str, ...], rules: tuple[str, ...], n: int, seed: int) -> dict[tuple[str, str], Schedule]:
    """Every graph with every rule that it and n allow, but one of each W; and the one-peer schedule."""
    found: dict[bytes, Topology] = {}
    for topology in (Topology(graph, n, rule, seed=seed) for graph, rule in product(graphs, rules)):
        if matrix := _matrix(topology):
            found.setdefault(matrix, topology)
    return {(str(one.graph), one.weights): Static(one) for one in found.values()} | {ONE_PEER: OnePeerExponential(n)}


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    graphs = Results({key: [_theory(settings, key) | _measured(rows)] for key, rows in found.items()})
    ranks = _ranks(graphs)
    claims = [*_claims(graphs, ranks)]
    tables = [*_rank_tables(settings, ranks), _graph_table(graphs)]
    answer = f"{_opening(settings, Verdicts.of(claims))}\n\n{_answer(ranks, claims)}"
    return Report(claims, tables, [*_figures(graphs)], settings.departures, answer, DEFINITIONS)


@cache
def _theory(settings: Settings, key: Key) -> dict[str, float | None]:
    """The numbers of a run's graph; the one-peer schedule has only the spread."""
    schedule = _schedules(settings.graphs, settings.rules, key["n"], key["seed"])[key["graph"], key["rule"]]
    if isinstance(schedule, OnePeerExponential):
        return {GAP: None, NEIGHBOURS: None, THEORY: _periodic_spread(schedule)}
    W, gamma = schedule(0), (1 - settings.rate(key["setting"]) * CURVATURE[key["setting"]]) ** 2
    neighbours, spread = topologies.effective_neighbours(W, gamma), topologies.stationary_consensus(W)
    return {GAP: topologies.spectral_gap(W), NEIGHBOURS: neighbours, THEORY: spread}


def _measured(rows: History) -> dict[str, float | None]:
    """The last values, h = tr(H Xi) / Tr Xi among them, and Tr Xi averaged over the second half of the run."""
    last, late = rows[-1], [row[XI] for row in rows if 2 * row["step"] > rows[-1]["step"]]
    h = 2 * last["half_trace_h_xi"] / last[XI] if last.get("half_trace_h_xi") is not None else None
    return {name: last.get(name) for name in ("bytes_sent", *TARGETS)} | {XI: fmean(late), "h": h}


def _periodic_spread(schedule: OnePeerExponential) -> float:
    """Its S, the mean over a period: X <- W_t X W_t^T + Pi, from consensus; a period forgets all before it."""
    centre = topologies.Identity(schedule.n).sparse().toarray() - 1 / schedule.n
    X, spreads = 0 * centre, []
    for step in range(2 * schedule.period):
        W = schedule(step).sparse().toarray()
        X = W @ X @ W.T + centre
        spreads.append(float(X.trace()) / schedule.n)
    return fmean(spreads[schedule.period :])


def _ranks(graphs: Results) -> Results:
    """One row for each setting, n and seed: what ranks what, among the graphs that have a W."""
    found = {}
    for (setting, n, seed), runs in graphs.groups("setting", "n", "seed").items():
        rows = [row for key, (row,) in runs.items() if key["graph"] != ONE_PEER[0]]
        column = {name: [row[name] for row in rows] for name in rows[0]}
        ranks = {f"{x}, {y}": rank_correlation(column[x], column[y]) for x in (*NUMBERS, XI) for y in TARGETS}
        stream = generator(seed, "dealt", setting, n)
        dealt = [[column[NEIGHBOURS][i] for i in stream.permutation(len(rows))] for _ in range(16)]
        ranks |= {f"dealt, {y}": histories.mean(rank_correlation(x, column[y]) for x in dealt) for y in (XI, LOSS)}
        ranks |= {f"power, {XI}": histories.power(column[THEORY], column[XI]), "h": histories.mean(column["h"])}
        found[Key(setting=setting, n=n, seed=seed)] = [ranks]
    return Results(found)


def _rho(ranks: Results, setting: str, y: str, x: str, over: str = "") -> Sample:
    """The correlation of x and y; or how much better x ranks y than `over` does, both counted in the expected sense."""
    found = ranks.final(f"{x}, {y}", setting=setting)
    if over:
        signs = [1 if (name in RISING) == (y in RISING) else -1 for name in (x, over)]
        other = ranks.final(f"{over}, {y}", setting=setting)
        found = found.map(lambda rho: signs[0] * rho).minus(other.map(lambda rho: signs[1] * rho))
    return found.by_seed()


def _claims(graphs: Results, ranks: Results) -> Iterator[Claim]:
    for setting, name, y, x, over, low, high, criterion in CLAIMS:
        correlations = _rho(ranks, setting, y, x, over)
        yield between(f"{setting}: {name}", correlations, low, high, criterion, strict=0 in (low, high))
    criterion = "rho is 0 +- 0.1 when the graphs' n_W are dealt out at random, 16 times"
    for setting, y in ((SHARED, XI), (SKEWED, LOSS)):
        name = f"{setting}: {TARGETS[y]} by n_W of other graphs"
        yield between(name, _rho(ranks, setting, y, "dealt"), -0.1, 0.1, criterion, "control")
    place = {"setting": SHARED, "n": 16, "rule": RULES[0]}
    twins = ({**place, "graph": graph} for graph in ("torus", "hypercube"))
    spreads = ([rows[0][XI] for key, rows in graphs.items() if key.fits(twin)] for twin in twins)
    ratios = [torus / cube for torus, cube in zip(*spreads, strict=False)]  # none if the settings leave a graph out
    criterion = "Tr Xi of the torus of 4 x 4 over that of the hypercube of 16, the same graph, is 1 +- 0.1"
    yield between(f"{SHARED}: one graph, two names", one_a_seed(ratios), 0.9, 1.1, criterion, "control")


def _rank_tables(settings: Settings, ranks: Results) -> Iterator[Table]:
    rows = [
        (setting, words, *(_rho(ranks, setting, y, x).cell() for x in (*NUMBERS, XI)))
        for setting in CURVATURE
        for y, words in TARGETS.items()
    ]
    caption = "Mean over seeds of rho at fixed n, of the n at which it is defined, with its 95 % confidence interval."
    yield Table("What ranks what", ("setting", "rho of", *NUMBERS, "Tr Xi"), rows, caption)
    seen = {setting: ranks.final("h", setting=setting).by_seed().cell() for setting in CURVATURE}
    curvatures = [(setting, settings.rate(setting), h, seen[setting]) for setting, h in CURVATURE.items()]
    caption = (
        "At 16 replicas, mean over graphs, then over seeds with its 95 % confidence interval; gamma = (1 - lr h)^2 in "
        "n_W."
    )
    yield Table("The curvature h behind n_W", ("setting", "lr", "h, frozen", "tr(H Xi) / Tr Xi"), curvatures, caption)


def _means(graphs: Results, setting: str, *names: str) -> dict[tuple[str, str], list[float | None]]:
    """Of every graph and rule at 16 replicas: the means over seeds."""
    places = graphs.select(setting=setting).groups("n", "graph", "rule").items()
    return {(graph, rule): runs.means(*names) for (n, graph, rule), runs in places if n == 16}


def _graph_table(graphs: Results) -> Table:
    shared = _means(graphs, SHARED, *NUMBERS[::-1], "bytes_sent", XI, LOSS)
    skewed = _means(graphs, SKEWED, LOSS, TEST, LOCAL_TEST)
    nearest_first = sorted(shared, key=lambda place: shared[place][0] or 0.0)
    columns = (
        *("graph", "weights", *NUMBERS[::-1], "bytes sent", f"Tr Xi, {SHARED}", f"loss, {SHARED}"),
        *(f"loss, {SKEWED}", "accuracy, mean model", "accuracy, replicas"),
    )
    caption = f"At 16 replicas, means over seeds: training loss of the averaged model, test accuracies on {SKEWED}."
    return Table("The graphs", columns, [(*place, *shared[place], *skewed[place]) for place in nearest_first], caption)


def _figures(graphs: Results) -> Iterator[Figure]:
    def points(label: str, setting: str, x: str, y: str, scale: float = 1.0) -> Series:
        found = [(scale * at, value) for at, value in _means(graphs, setting, x, y).values() if at is not None]
        return Series(label, [at for at, _ in found], [value for _, value in found])

    every = "A point for each graph with its weights at 16 replicas, means over seeds"
    cloud = partial(curves, joined=False)
    losses = [points(GAP, SKEWED, GAP, LOSS), points("n_W / n", SKEWED, NEIGHBOURS, LOSS, 1 / 16)]
    axes = "spectral gap, or n_W / n", "training loss, mean model"
    yield cloud(f"What ranks the graphs on {SKEWED}", losses, *axes, f"{every}, by two of its numbers.")
    spreads = [points(setting, setting, THEORY, XI) for setting in CURVATURE]
    caption = f"{every}; the dotted line has the exponent that theory gives."
    yield cloud("Spread and linear theory", spreads, "S(P)", "Tr Xi", caption, logarithmic="xy", guides=((1.0, ""),))


def _opening(settings: Settings, said: Verdicts) -> str:
    """The answer in two sentences."""
    learning = [f"{setting}: {TARGETS[y]}, by n_W" for setting, y in PREDICTED if y != XI]
    spread = f"{SMALL}: {SPREAD}"
    return (
        f"At lr {settings.lr:g} the effective number of neighbours {said.verb('rank', *learning)} graphs by loss and "
        f"accuracy better than the spectral gap does (lead in rank correlation {said.number(*learning, form='+.2f')}). "
        f"At lr {settings.small_lr:g} S(P) of linear theory {said.verb('rank', spread)} them almost exactly by how far "
        f"apart their replicas stay (rank correlation {said.number(spread)})."
    )


def _answer(ranks: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers, and what did not come out as claimed."""

    def rho(setting: str, x: str, y: str) -> str:
        values = _rho(ranks, setting, y, x).values
        return f"{fmean(values):.2f}" if values else "(not available)"

    ranked = "; ".join(f"on {s} rho {rho(s, NEIGHBOURS, LOSS)} and {rho(s, GAP, LOSS)}" for s in (SHARED, SKEWED))
    spread = ", ".join(f"{rho(s, THEORY, XI)} at {s}" for s in (SMALL, SHARED, SKEWED, LARGE))
    return (
        f"Among graphs of one size, n_W and the spectral gap rank the mean model's training loss thus: {ranked}; at "
        f"{LARGE} {rho(LARGE, NEIGHBOURS, LOSS)} and {rho(LARGE, GAP, LOSS)}. S(P) ranks Tr Xi with rho {spread}.\n\n"
        f"At {LARGE} rho of Tr Xi is {rho(LARGE, XI, FLAT)} with the mean model's tr H "
        f"and {rho(LARGE, XI, TEST)} with its test accuracy.\n\n{caveats(claims)}"
    )
