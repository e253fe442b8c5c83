"""Does D-SGD's regularisation shrink as the total batch size grows?

Question   C-SGD's implicit regulariser falls as 1/|B| with the total batch. D-SGD's, tr(HΞ)/2, is claimed not to fall.
           Does it?
Claim      Zhu et al. 2023 (ICML, arXiv 2306.02913), abstract: the sharpness regularisation does not decrease with the
           total batch. Abstract and poster do not say how the batch grows, and Ξ depends on it.
Measured   Total batches |B| = n B in three modes that must not be confused. A: the learning rate fixed, B grows. B: B
           fixed, n grows. C: B grows and the learning rate with it (linear scaling, the paper's protocol). In each the
           powers of Tr Ξ, of tr(HΞ)/2, of λ_max and tr H at the mean model, and of C-SGD's own
           lr/(4|B|) tr Cov (N − |B|)/(N − 1) (Smith et al. 2021, arXiv 2101.12176), averaged from half of the steps on.
           C-SGD and AD-SAM are twins on the same batches. Replicas are dealt disjoint mini-batches of one pass, whose
           differences have variance 2σ²/B N/(N − 1): Tr Ξ needs no correction for drawing without replacement.
Instrument How Tr Ξ goes with B and n is arithmetic of lr² σ² S(P) / B, and the gap in loss Taylor's theorem.
Controls   adapt_then_combine on the complete graph is C-SGD: it has no Ξ. Under additive noise that does not depend
           on B Tr Ξ must not fall in mode A.
Expect     Mode A refutes "does not fall"; modes B and C support it. In mode C Tr Ξ goes as B to the 0.7, less than
           the 1 of linear theory at a given noise, for the gradients' variance falls as training gets further.
Limits     Mode A holds below the edge of stability, where noise feeds Ξ. All runs take plain SGD; for a run of your
           own, with any optimizer, use `dsgd equivalence --batches`.
Takes      smoke 4 seconds; standard 3 minutes on 2 cores; long (Fashion-MNIST) half an hour; paper needs a GPU.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from dsgd.analysis import histories
from dsgd.analysis.histories import History, Sample, seeds_of
from dsgd.data import Cifar10, DataSource, Digits, FashionMnist
from dsgd.errors import bad_value
from dsgd.gradients import Plain, WeightDiversity
from dsgd.metrics import Accuracy, Consensus, Curvature, Equivalence, GradientNoise
from dsgd.models import Mlp, Model, ResNet18
from dsgd.reports import log_log
from dsgd.reports.estimates import estimates
from dsgd.statistics import Judged, Kind, shown
from dsgd.study import Claim, Figure, Key, Report, Results, Table
from dsgd.study.claims import at_most, between
from dsgd.training import Constant, Run, Task
from topologies import GRAPHS, Static, Topology, stationary_consensus
from topologies.spectral import Order, spectrum

question = "Does D-SGD's sharpness regularisation shrink as the total batch grows?"

METHODS = ("ring", "grid", "exponential", "ring, ATC", "exponential, ATC", "complete, ATC")
FIRST, CONTROL, NOISY = "ring", "complete, ATC", "ring, constant noise"  # the last is the first under such noise
MODES = {
    "A": "lr fixed, local batch B grows",
    "B": "local batch fixed, n grows",
    "C": "local batch B grows, lr in proportion",
}
GROWTH = {"A": "larger mini-batches at a fixed rate", "B": "more replicas", "C": "larger mini-batches at a scaled rate"}
XI, REGULARISER, SHARP, FLAT = "trace_xi", "half_trace_h_xi", "lambda_max", "hessian_trace"
NOISE_REGULARISER, SPREAD_PER_NOISE = "noise_regulariser", "spread_per_noise"
QUANTITIES = {
    XI: "Tr Ξ",
    SPREAD_PER_NOISE: "Tr Ξ / tr Cov",
    REGULARISER: "tr(HΞ)/2",
    NOISE_REGULARISER: "C-SGD: lr/(4|B|) tr Cov",
    SHARP: "λ_max",
    FLAT: "tr H",
}
TWINS = {"centralized": "C-SGD", "average_direction_sam": "AD-SAM"}
ACCURACIES = {"test_accuracy_mean_model": "w", "test_accuracy_replicas_mean": "the replicas"}
ACCURACIES |= {f"{twin}_test_accuracy": name for twin, name in TWINS.items()}
OF_TWINS = {f"{twin}_{name}": f"{QUANTITIES[name]}, {TWINS[twin]}" for name in (SHARP, FLAT) for twin in TWINS}
STEP_NOISE = "step_noise"  # lr² σ², the noise that a step adds; Tr Ξ over it is S(P) in linear theory
VARIANCES = ("gradient_variance", "centralized_gradient_variance")
MEASURED = (XI, REGULARISER, SHARP, FLAT, *VARIANCES, *OF_TWINS, *ACCURACIES)
NOT_FALLING = "tr(HΞ)/2 does not fall with |B|: a power of 0 or more"
EQUAL_NOISE = "Tr Ξ / tr Cov goes as B to a power of 0.85 to 1.3: the noise itself falls as training gets further"
FLATTER = "λ_max at the mean over C-SGD's falls with |B|: a negative power"
AS_FLAT = "λ_max at the mean over AD-SAM's stays as it is: a power of 0 ± 0.05"
POWERS: tuple[tuple[str, str, str, str, Kind, float | None, float | None, str], ...] = (
    # the mode, the claim, the quantity, the one that it is divided by, the kind, the bounds of the power, the criterion
    ("A", "Tr Xi", XI, "", "instrument", -1.15, -0.85, "Tr Ξ goes as B to the −1 ± 0.15"),
    ("B", "Tr Xi grows", XI, "", "instrument", 0.0, None, "Tr Ξ grows with n: a positive power"),
    ("C", "Tr Xi grows", XI, "", "instrument", 0.0, None, "Tr Ξ grows with B: a positive power"),
    *((mode, "regulariser does not fall", REGULARISER, "", "claim", 0.0, None, NOT_FALLING) for mode in MODES),
    ("C", "Tr Xi at equal noise", SPREAD_PER_NOISE, "", "instrument", 0.85, 1.3, EQUAL_NOISE),
    ("C", "flatter than C-SGD", SHARP, "centralized_lambda_max", "claim", None, 0.0, FLATTER),
    ("C", "as flat as AD-SAM", SHARP, "average_direction_sam_lambda_max", "claim", -0.05, 0.05, AS_FLAT),
)
DEFINITIONS = {
    "w, n": "the mean of the replicas, and their number",
    "B, |B|": "a replica's mini-batch, and all replicas' together, n B",
    "Xi": "covariance of the replicas' deviations from their mean w",
    "H, lambda_max": "Hessian of the training loss at w, and its largest eigenvalue",
    "tr(HΞ)/2": "D-SGD's regulariser: how much the replica covariance raises the loss, to second order",
    "tr Cov, N": "variance of the gradient of one training example's loss, and the number of examples",
    "S(P)": "Tr Xi / (lr^2 sigma^2) in linear theory for gradient noise of variance sigma^2, here tr Cov / B",
    "AD-SAM": "average-direction SAM: a single model on the joint batch, perturbed by N(0, Xi) of the ring's replicas",
    "ATC": "the order adapt_then_combine; without it consensus, which is Zhu et al.'s",
}


@dataclass(frozen=True)
class Settings:
    """What a preset fixes: `locals` are the local batches of modes A and C, `sizes` the n of mode B.

    `n`, `local` and `lr` are what a mode holds fixed; in mode C the learning rate is lr at the batch `local`. `noise`
    is the control's, additive, of a variance well above that of the smallest mini-batch's gradient. A method is the
    name of a graph, with ", ATC" after it for the order adapt_then_combine.
    """

    seeds: int = 10
    seed: int = 900
    data: DataSource = field(default_factory=Digits)
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    methods: tuple[str, ...] = METHODS
    locals: tuple[int, ...] = (4, 8, 16, 32)
    sizes: tuple[int, ...] = (4, 8, 16, 32)
    n: int = 8
    local: int = 8
    lr: float = 0.1
    noise: float = 4.0
    steps: int = 400
    examples: int = 512
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for method in self.methods:
            if (graph := _graph_and_order(method)[0]) not in GRAPHS:
                raise bad_value("methods", method, f"a graph, or one with ', ATC' after it: {', '.join(GRAPHS)}")
            for n in (self.n, *self.sizes):
                Topology(graph, n).graph_object()  # refuses an n that the graph cannot have
        if not {FIRST, CONTROL} <= {*self.methods}:
            raise bad_value(
                "methods", list(self.methods), f"also {FIRST!r} and {CONTROL!r}, which the claims are about"
            )
        for name, values in (("locals", self.locals), ("sizes", self.sizes)):
            if len(set(values)) < 2:
                raise bad_value(name, list(values), "at least two different values, for a power")
        if self.local not in self.locals and self.n not in self.sizes:
            raise bad_value("local", self.local, "one of locals, or else n one of sizes: that run has the loss gap")

    def shapes(self, mode: str) -> list[tuple[int, int, float]]:
        """Replicas, local batch and learning rate at each size in a mode."""
        if mode == "B":
            return [(n, self.local, self.lr) for n in self.sizes]
        return [(self.n, size, self.lr * (size / self.local if mode == "C" else 1)) for size in self.locals]


def _graph_and_order(method: str) -> tuple[str, Order]:
    graph = FIRST if method == NOISY else method.removesuffix(", ATC")
    return graph, "adapt_then_combine" if method.endswith(", ATC") else "consensus"


FEW = ("ring", "grid", "exponential", CONTROL)
DEPARTURES = (
    "GroupNorm in place of BatchNorm; 32 x 32 images, where the official code resizes to 56 x 56.",
    "From scratch, all from one start, where the official runs are mostly pre-trained on ImageNet.",
    "A fresh reshuffled pass is dealt to the replicas, where the official code keeps 16 fixed shards.",
    "A constant learning rate, where the official one warms up and falls twice: powers need a steady state.",
)
SMALL = Settings(2, 0, Digits(train_size=256), Mlp((8,), "tanh"), (FIRST, CONTROL), (2, 4), (4, 8), n=4, local=4)
LONG = Settings(5, data=FashionMnist(), model=Mlp((64,), "tanh"), locals=(8, 32, 128, 512), sizes=(8, 16, 32, 64), n=16)
PAPER = Settings(3, data=Cifar10(), model=ResNet18(activation="relu"), locals=(8, 64, 512), sizes=(4, 16), n=16)

presets = {
    "smoke": replace(SMALL, steps=40, examples=64),
    "standard": Settings(),
    "long": replace(LONG, steps=1500, examples=2048),
    "paper": replace(PAPER, methods=FEW, local=64, steps=6000, examples=2048, departures=DEPARTURES),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its method, number of replicas, local batch, learning rate and seed."""
    return {key: _run(settings, **dict(key.settings)) for key in _places(settings).values()}


def _places(settings: Settings) -> dict[Key, Key]:
    """The run for each mode, method, total batch and seed; modes share the runs that they have in common."""
    return {
        Key(mode=mode, method=method, total=n * batch, seed=seed): Key(
            method=method, seed=seed, n=n, batch=batch, lr=lr
        )
        for mode in MODES
        for method in (*settings.methods, NOISY)
        if mode == "A" or method not in (CONTROL, NOISY)
        for n, batch, lr in settings.shapes(mode)
        for seed in seeds_of(settings)
    }


def _run(settings: Settings, method: str, n: int, batch: int, lr: float, seed: int) -> Run:
    """Twins advance beside the first method; where the modes meet the order of the loss gap is measured."""
    graph, order = _graph_and_order(method)
    half, consensus = settings.steps // 2, Consensus(settings.steps // 20)
    curvature, noise = Curvature(settings.examples, probes=16, every=half), GradientNoise(settings.examples, every=half)
    measures_gap = method == FIRST and (n, batch, lr) == (settings.n, settings.local, settings.lr)
    gap = (Equivalence(settings.examples),) if measures_gap else ()
    run = Run(
        task=Task(settings.data),
        model=settings.model,
        topology=Static(Topology(graph, n)),
        algorithm=order,
        twins=(WeightDiversity(), Plain()) if method == FIRST else (),
        fair_twins=False,
        batch_size=batch,
        learning_rate=Constant(lr),
        steps=settings.steps,
        seed=seed,
        metrics=(consensus, Accuracy(every=0), curvature, noise, *gap),
        evaluation="full",
    )
    return replace(run, gradient_noise=settings.noise, metrics=(consensus,)) if method == NOISY else run


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the tables and figures behind them."""
    examples = len(settings.data.load().train)
    late = Results({place: [_late(settings, examples, run, found[run])] for place, run in _places(settings).items()})
    claims = [*_claims(settings, found, late)]
    judged = histories.judged(claims)
    figures = [_first_figure(judged), *(_figure(late, mode) for mode in MODES)]
    return Report(claims, [*_tables(late)], figures, settings.departures, _answer(settings, judged), DEFINITIONS)


def _late(settings: Settings, examples: int, key: Key, history: History) -> dict[str, float | None]:
    """A run's means over the snapshots from half of the steps on, accuracies in percent, and what follows from them."""
    rows = [row for row in history if row["step"] >= settings.steps // 2]
    ratios = [row[XI] / row["gradient_variance"] for row in rows if "gradient_variance" in row]
    late = {name: histories.mean(row.get(name) for row in rows) for name in MEASURED}
    lr, total = key["lr"], key["n"] * key["batch"]
    factor = lr / (4 * total) * max(0, examples - total) / (examples - 1)
    return late | {
        **{name: _times(100, late[name]) for name in ACCURACIES},
        NOISE_REGULARISER: _times(factor, late["centralized_gradient_variance"]),
        STEP_NOISE: _times(lr**2 / key["batch"], late["gradient_variance"]),
        SPREAD_PER_NOISE: histories.mean(ratios),
        "lr": lr,
    }


def _times(factor: float, value: float | None) -> float | None:
    return None if value is None else factor * value


def _power(late: Results, mode: str, method: str, quantity: str, over: str = "") -> Sample:
    """Of the total batch, one a seed."""
    found = late.final(quantity, mode=mode, method=method)
    return (found.over(late.final(over, mode=mode, method=method)) if over else found).power("total").sample


def _claims(settings: Settings, found: Results, late: Results) -> Iterator[Claim]:
    for mode, name, quantity, over, kind, low, high, criterion in POWERS:
        powers = _power(late, mode, FIRST, quantity, over)
        strict = 0 in (low, high) and criterion != NOT_FALLING
        yield between(f"mode {mode}: {name}", powers, low, high, criterion, kind, strict=strict)
    slopes = found.select(method=FIRST, n=settings.n, batch=settings.local, lr=settings.lr)
    criterion = "|mean L(w_j) − L(w) − s² tr(HΞ)/2| goes as s to the power 3 ± 0.2, s a scale on the deviations"
    yield between("loss gap", slopes.final("equivalence_slope_loss_gap"), 2.8, 3.2, criterion, "instrument")
    graph, order = _graph_and_order(FIRST)
    theory = stationary_consensus(Topology(graph, settings.n).matrix(), order)
    spreads, noise = (late.final(name, mode="A", method=FIRST) for name in (XI, STEP_NOISE))
    shares = spreads.over(noise).over(theory).by_seed(max)
    criterion = "mode A: Tr Ξ is at most 1.05 times lr² σ² S(P) at every B: curvature damps what gossip leaves"
    yield at_most("Tr Xi below linear theory", shares, 1.05, criterion)
    criterion = "on the complete graph after the update Tr Ξ is at most 1e-10"
    largest = late.final(XI, mode="A", method=CONTROL).by_seed(max)
    yield at_most("complete graph: no spread", largest, 1e-10, criterion, "control")
    criterion = "mode A under noise that does not depend on B: Tr Ξ goes as B to the 0 ± 0.15"
    yield between("constant noise", _power(late, "A", NOISY, XI), -0.15, 0.15, criterion, "control")


def _tables(late: Results) -> Iterator[Table]:
    def powers(mode: str, method: str, names: Iterable[str]) -> list[str]:
        return [_power(late, mode, method, name).cell(missing="") for name in names]

    methods = [method for method in late.values_of("method") if method not in (CONTROL, NOISY)]
    rows = [(mode, method, *powers(mode, method, QUANTITIES)) for mode in MODES for method in methods]
    modes = "; ".join(f"{mode}: {text}" for mode, text in MODES.items())
    caption = f"Scaling exponents in the total batch size, with 95 % confidence intervals over seeds. {modes}."
    yield Table("How each quantity goes with the total batch", ("mode", "method", *QUANTITIES.values()), rows, caption)
    rows = [(mode, *powers(mode, FIRST, OF_TWINS)) for mode in MODES]
    yield Table(
        "The same for the twins of the ring",
        ("mode", *OF_TWINS.values()),
        rows,
        "Scaling exponents in the total batch size.",
    )
    groups = late.select(method=FIRST).groups("mode", "total").items()
    values = [(*place, *runs.means("lr", *QUANTITIES, *ACCURACIES)) for place, runs in groups]
    columns = ("mode", "|B|", "lr", *QUANTITIES.values(), *(f"accuracy of {name}, %" for name in ACCURACIES.values()))
    caption = "Means over seeds; accuracies at the end of the runs."
    yield Table("The ring, number by number", columns, values, caption)


def _figure(late: Results, mode: str) -> Figure:
    runs = late.select(mode=mode)
    ours = (XI, REGULARISER, NOISE_REGULARISER)
    series = [runs.final(name, method=FIRST).band(QUANTITIES[name], "total") for name in ours]
    others = [method for method in runs.values_of("method") if method not in (FIRST, CONTROL, NOISY)]
    series += [runs.final(REGULARISER, method=method).band(f"tr(HΞ)/2, {method}", "total") for method in others]
    caption = "On the ring where nothing else is said. Late snapshots; median and range over seeds."
    return log_log(f"Mode {mode}: {MODES[mode]}", series, "total batch size |B|", "squared distance, or loss", caption)


def _regularisers(judged: Mapping[str, Judged]) -> dict[str, Judged]:
    return {mode: judged[f"mode {mode}: regulariser does not fall"] for mode in MODES}


def _first_figure(judged: Mapping[str, Judged]) -> Figure:
    rows = {f"{mode}: {GROWTH[mode]}": one.interval for mode, one in _regularisers(judged).items()}
    caption = (
        "On the ring. Below 0 it shrinks, at −1 as C-SGD's does at a fixed learning rate. Means with 95 % confidence "
        "intervals."
    )
    return estimates("How the regulariser goes with the total batch", rows, "exponent of |B| in tr(HΞ)/2", caption)


def _answer(settings: Settings, judged: Mapping[str, Judged]) -> str:
    """The answer by the verdicts on the three modes; then their powers, and the condition of mode A."""
    found = _regularisers(judged)
    words = {"refuted": "shrinks", "supported": "does not shrink", "inconclusive": "may or may not shrink"}
    ways = {word: [GROWTH[mode] for mode in MODES if found[mode].verdict == verdict] for verdict, word in words.items()}
    said = [f"{word} with {' or with '.join(modes)}" for word, modes in ways.items() if modes]
    if any(one.verdict == "refuted" for one in judged.values() if one.claim.kind != "claim"):
        lead = "Undecided, for a control or a check failed"
    elif ways["shrinks"] and ways["does not shrink"]:
        lead = "That depends on how the batch grows"
    else:
        lead = "Undecided" if ways["may or may not shrink"] else "Yes" if ways["shrinks"] else "No"
    powers = "; ".join(f"{shown(one.interval)} in mode {mode} ({MODES[mode]})" for mode, one in found.items())
    c_sgd, ad_sam = (shown(judged[f"mode C: {name}"].interval) for name in ("flatter than C-SGD", "as flat as AD-SAM"))
    edge = (1 + spectrum(Topology(FIRST, settings.n).matrix()).real.min()) / settings.lr
    return (
        f"{lead}. On a ring the regulariser {'; it '.join(said)}.\n\n"
        f"The regulariser tr(HΞ)/2 goes as |B| to the {powers}.\n\n"
        f"Mode A has the learning rate {settings.lr:g}, at which the ring's edge of stability is λ_max = {edge:.3g}; "
        "the last table has the runs' λ_max. A fall below that edge says nothing of runs at it, where instability "
        "feeds Ξ and not the noise of mini-batches.\n\n"
        f"Under linear scaling λ_max at the mean model over that of C-SGD goes as |B| to the {c_sgd}, and over that of "
        f"AD-SAM to the {ad_sam}."
    )
