"""Does a perturbation sized by a trust region keep what a language model knew, in one place and on a ring?

Question   TRAM takes ASAM's perturbation with a divergence d of the model's predictions in the place of its radius. Is
           it a radius that needs no tuning, and does the model forget less of other domains while it is fine-tuned?
Claim      Sherborne et al. 2024 (ICLR, arXiv 2310.03646), table 4: TRAM has the least perplexity in the domain and
           zero-shot; the best variant takes as d the divergence from the model of the step before (20.9 and 22.5, where
           Adam has 24.8 and 26.5, Fisher SAM 21.7 and 23.2); with inputs with noise, TRAM-x, it has 21.9 and 23.2.
Ours       The same steps with a small model: a window of 12 characters, embeddings, one hidden layer, pre-trained on
           five domains of text that come with Python and fine-tuned on one, the language reference. The decentralized
           twin, which nobody has published: 8 replicas on a ring, each with a local Adam and an eighth of the batch,
           the model of the step before being the replica's own before gossip.
Measured   Perplexity of the mean model on held-out text of the domain, and zero-shot: the mean over the four others.
Controls   Fine-tuning must learn and must forget, or nothing could be kept; with little noise TRAM-x is Adam.
Departures Embeddings begin at N(0, 1), so that the noise is 0.1, 0.3 and 1: d is 0.8 at 1, as at 0.3 with embeddings of
           smaller scale. Radii are not tuned here: those of SAM, ASAM and Fisher SAM are the paper's.
Expect     Perturbations gain in the domain and keep more zero-shot, a constant radius as much as TRAM-x. Small steps
           keep more than either. The d of the step before is nothing, on the ring too.
Takes      smoke 3 seconds; standard 6 minutes on 2 cores, 12 with doubled seeds; long (a transformer, more text) and
           paper (the same with a larger one, for a GPU) are of unknown duration.
"""

from __future__ import annotations

import platform
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from math import log
from statistics import fmean

from dsgd.analysis.histories import History, Sample, mean, seeds_of
from dsgd.data import Text
from dsgd.data.builtin.text import DOMAINS
from dsgd.errors import bad_value
from dsgd.gradients import Asam, FisherSam, Gradient, Plain, Sam, Tram
from dsgd.metrics import Consensus, Gauges, Perplexity
from dsgd.models import Model, NeuralLm, Transformer
from dsgd.reports import curves
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_shared_batch
from dsgd.study.claims import at_least, at_most, between, caveats
from dsgd.training import AdamW, Cosine, Pretrained, Run, Task
from topologies import Static, Topology

question = (
    "Does a trust-region radius keep a language model's other domains while it is fine-tuned, with no radius to tune?"
)

DOMAIN = "prose"
OTHERS = tuple(domain for domain in DOMAINS if domain != DOMAIN)
BEFORE, ADAM, SLOW, X, PREVIOUS, INITIAL = "before", "Adam", "Adam-slow", "TRAM-x-1", "TRAM-previous", "TRAM-initial"
SIGMAS = {"TRAM-x-0.1": 0.1, "TRAM-x-0.3": 0.3, X: 1.0}
ONE: dict[str, Gradient] = {
    ADAM: Plain(),
    SLOW: Plain(),
    "SAM": Sam(0.05),
    "ASAM": Asam(0.5),
    "ASAM-constant": Asam(0.8, "all"),
    "FSAM": FisherSam(0.1, 0.1),
    **{name: Tram("input", sigma=sigma) for name, sigma in SIGMAS.items()},
    PREVIOUS: Tram("previous"),
    INITIAL: Tram("initial"),
    "TRAM-Fisher": Tram("fisher"),
}
RING_ADAM, RING_X, RING_PREVIOUS = f"{ADAM}, ring", f"{X}, ring", f"{PREVIOUS}, ring"
RING = {f"{name}, ring": ONE[name] for name in (ADAM, "ASAM", X, PREVIOUS)}
PPL, ZERO_SHOT, D = "perplexity_mean_model", "zero_shot_perplexity_mean_model", "gauge_d"
OF_OTHERS = tuple(f"perplexity_of_{k}_mean_model" for k in range(len(OTHERS)))
DEFINITIONS = {
    "perplexity": "exp of the mean cross-entropy of the next character, on held-out text; zero-shot its mean over the "
    "four domains that were not fine-tuned on",
    "d": "the mean over the mini-batch of KL(target || current) of the predictions, in nats",
    "TRAM-x-SIGMA": "target: the model at embeddings with noise N(0, SIGMA^2)",
    "TRAM-previous, TRAM-initial": "target: the replica's own model of the step before, before gossip; the start",
    "TRAM-Fisher": "Fisher SAM with the squared gradient at embeddings with noise N(0, 0.1^2)",
    "ASAM-constant": "TRAM's perturbation with the constant 0.8 in the place of d; compare TRAM-x-1's mean d",
    "Adam-slow": "Adam at a fraction of the learning rate",
    "e": "the perturbation; w the parameters, e / w one by the other",
    "ring": "replicas on a ring, each with a share of the mini-batch; the mean of their weights is judged. Others are "
    "a single model",
}
LIMITS = (
    "No gain over ASAM or Fisher SAM is claimed, whose radii are not tuned here; nor anything of other models. Adam's "
    "learning rate is not tuned either: Adam-slow shows what a smaller one does.",
    "What is called zero-shot was in the pre-training: it is kept or forgotten, not met for the first time.",
    "Seeds vary the start, its pre-training, mini-batches and noise, not the text: intervals say nothing of others.",
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `batch_size` is that of all replicas together, and so it is for the pre-training."""

    seeds: int = 10
    seed: int = 800
    model: Model = field(default_factory=NeuralLm)
    context: int = 12
    pretraining_size: int = 100_000
    train_size: int = 10_000
    test_size: int = 4_000
    pretraining_steps: int = 3000
    steps: int = 800
    batch_size: int = 64
    n: int = 8
    lr: float = 1e-3
    slow: float = 0.4
    departures: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_shared_batch(self.batch_size, self.n)
        if not 0 <= self.slow < 1:
            raise bad_value("slow", self.slow, "a share of lr from 0 to below 1")

    def text(self, domain: str, train_size: int = 1) -> Text:
        return Text(domain, self.context, train_size, self.test_size)


SCALED = (
    "Characters and five small domains in the place of GPT-2's tokens and M2D2.",
    "A cosine in the place of the paper's polynomial decay of the learning rate, with the same fifth of warm-up.",
)

presets = {
    "smoke": Settings(2, 0, NeuralLm(4, 12), 6, 500, 400, 100, pretraining_steps=40, steps=30, batch_size=16, n=4),
    "standard": Settings(departures=SCALED),
    "long": Settings(
        5, 800, Transformer(64, 2, 4), 32, train_size=30_000, pretraining_steps=20_000, steps=2000, departures=SCALED
    ),
    "paper": Settings(
        5,
        model=Transformer(256, 6, 8),
        context=128,
        train_size=100_000,
        pretraining_steps=100_000,
        steps=10_000,
        lr=2e-4,
        departures=(*SCALED, "A small transformer, pre-trained on these five domains, where the paper has GPT-2."),
    ),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every run of the study by its method and seed."""
    return grid(partial(_run, settings), method=(*ONE, *RING), seed=seeds_of(settings))


def _run(settings: Settings, method: str, seed: int) -> Run:
    n, lr = settings.n if method in RING else 1, settings.lr * (settings.slow if method == SLOW else 1)
    everything = settings.text("all", settings.pretraining_size)
    return Run(
        task=Task(settings.text(DOMAIN, settings.train_size)),
        model=settings.model,
        topology=Static(Topology("ring", n)),
        gradient=(ONE | RING)[method],
        optimizer=AdamW(0.9, 0.99, weight_decay=0.0),
        learning_rate=Cosine(lr, warmup=settings.steps // 5, floor=0.0),
        batch_size=settings.batch_size // n,
        steps=settings.steps,
        seed=seed,
        pretraining=Pretrained(everything, settings.pretraining_steps, settings.batch_size, settings.lr),
        measure_every=max(1, settings.steps // 16),
        metrics=(Consensus(), Gauges(), Perplexity(tuple(map(settings.text, OTHERS)), every=settings.steps)),
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the table and figures behind them. The start of Adam's runs counts as a method."""
    starts = {Key(method=BEFORE, seed=key["seed"]): rows[:1] for key, rows in found.select(method=ADAM).items()}
    found = Results({**starts, **found})
    claims = [*_perplexities(found), *_mechanism(found), *_ring(found), *_controls(found)]
    notes = (*settings.departures, f"The texts are those of Python {platform.python_version()}.", *LIMITS)
    return Report(claims, [_table(found)], [*_figures(found)], notes, _answer(found, claims), DEFINITIONS)


def _less(found: Results, column: str, method: str, base: str = ADAM) -> Sample:
    """A perplexity less that of another method."""
    return found.final(column, method=method).minus(found.final(column, method=base)).sample


def _perplexities(found: Results) -> Iterator[Claim]:
    words = "perplexity in the domain less Adam's: -0.05 or less"
    for name, method in (("TRAM-x", X), ("TRAM-previous", PREVIOUS), ("TRAM-initial", INITIAL)):
        yield at_most(f"{name}: in domain", _less(found, PPL, method), -0.05, words)
    words = "zero-shot perplexity less Adam's: 0.02 or less"
    for name, method in (("TRAM-x", X), ("TRAM-initial", INITIAL)):
        yield at_most(f"{name}: zero-shot", _less(found, ZERO_SHOT, method), 0.02, words)
    words = "zero-shot perplexity less Adam's: -0.05 or less, as the paper's best method's"
    yield at_most("TRAM-previous: zero-shot", _less(found, ZERO_SHOT, PREVIOUS), -0.05, words)
    words = "zero-shot perplexity of TRAM-x less ASAM's: 0.05 or less"
    yield at_most("TRAM-x beside ASAM: zero-shot", _less(found, ZERO_SHOT, X, "ASAM"), 0.05, words)
    words = "zero-shot perplexity of TRAM-x less Adam's at the smaller learning rate: 0 or less"
    yield at_most("TRAM-x beside small steps: zero-shot", _less(found, ZERO_SHOT, X, SLOW), 0.0, words)
    words = "perplexity in the domain less that with d's mean as a constant radius: within 0.01"
    yield between("TRAM-x: as good as a constant radius", _less(found, PPL, X, "ASAM-constant"), -0.01, 0.01, words)
    words = "perplexity in the domain with noise 1 less that with noise 0.3: -0.05 or less"
    yield at_most("TRAM-x: its noise is its radius", _less(found, PPL, X, "TRAM-x-0.3"), -0.05, words)
    words = "mean over the other domains of the log of the perplexity, less Adam's: -0.01 or less"
    ours, adams = (found.measure(_log_of_others, method=method) for method in (X, ADAM))
    yield at_most("TRAM-x: kept, in logarithms", ours.minus(adams), -0.01, words)


def _log_of_others(rows: History) -> float:
    return fmean(log(rows[-1][name]) for name in OF_OTHERS)


def _mean_d(found: Results, method: str) -> Measured:
    """The mean of d over each run."""
    return found.course(D, method=method).reduce("step")


def _mechanism(found: Results) -> Iterator[Claim]:
    off = found.course("gauge_own_length", method=X).over(found.course(D, method=X)).minus(1).map(abs)
    words = "TRAM-x: the largest of | |e / w| / d - 1 | on the way: 1e-5 or less"
    yield at_most("|e / w| is d", off.by_seed(max), 1e-5, words, "control")
    steps = (_mean_d(found, more).over(_mean_d(found, less)) for less, more in pairwise(SIGMAS))
    words = f"d at noise {', '.join(f'{sigma:g}' for sigma in SIGMAS.values())}: each at least 4 times the one before"
    yield at_least("d grows with the noise", Measured.across(steps, min), 4.0, words, "control")
    largest = found.course(D, method=PREVIOUS).by_seed(max)
    yield at_most("d of TRAM-previous is nothing", largest, 1e-3, "the largest d on the way: 0.001 or less")


def _ring(found: Results) -> Iterator[Claim]:
    words = "on the ring, zero-shot perplexity less Adam's on the ring: 0.02 or less"
    yield at_most("ring: TRAM-x: zero-shot", _less(found, ZERO_SHOT, RING_X, RING_ADAM), 0.02, words)
    words = "on the ring, perplexity in the domain less Adam's on the ring: -0.05 or less"
    yield at_most("ring: TRAM-x: in domain", _less(found, PPL, RING_X, RING_ADAM), -0.05, words)
    words = "d of the step before, on the ring, over that of a single model: 3 or more"
    ratios = _mean_d(found, RING_PREVIOUS).over(_mean_d(found, PREVIOUS))
    yield at_least("ring: d of TRAM-previous sees the gossip", ratios, 3.0, words)
    words = "Adam's zero-shot perplexity on the ring less that of a single model: -0.5 or less"
    yield at_most("ring: forgets less", _less(found, ZERO_SHOT, RING_ADAM), -0.5, words)
    words = "the same less that of a single model at the smaller learning rate: -0.05 or less"
    yield at_most("ring: forgets less than small steps", _less(found, ZERO_SHOT, RING_ADAM, SLOW), -0.05, words)


def _controls(found: Results) -> Iterator[Claim]:
    learnt, forgot = (_less(found, name, ADAM, BEFORE) for name in (PPL, ZERO_SHOT))
    yield at_most("fine-tuning learns", learnt, -0.5, "Adam's perplexity in the domain falls by 0.5 or more", "control")
    yield at_least("fine-tuning forgets", forgot, 0.5, "Adam's zero-shot perplexity rises by 0.5 or more", "control")
    words = "with noise 0.1, perplexity in the domain less Adam's: within 0.01"
    yield between("little noise: Adam", _less(found, PPL, "TRAM-x-0.1"), -0.01, 0.01, words, "control")


def _table(found: Results) -> Table:
    """Perplexities of each method, of the others' domains too, and what they differ by from Adam's in its place."""
    rows = []
    for (method,), runs in found.groups("method").items():
        base = RING_ADAM if method in RING else ADAM
        less = [_less(found, name, method, base).cell(3) if method != base else None for name in (PPL, ZERO_SHOT)]
        gauges = [mean(runs.course(name).available) for name in (D, "gauge_length")]
        rows.append((method, *runs.means(PPL, ZERO_SHOT), *less, *runs.means(*OF_OTHERS), *gauges))
    columns = ("method", "in domain", "zero-shot", "in domain less Adam's", "zero-shot less Adam's", *OTHERS)
    caption = (
        f"Means over seeds and their 95 % confidence intervals, differences paired by seed. The domain is {DOMAIN}."
    )
    return Table("Perplexities", (*columns, "mean d", "mean |e|"), rows, caption)


def _figures(found: Results) -> Iterator[Figure]:
    series = [
        found.final(ZERO_SHOT, method=method).points(method, found.final(PPL, method=method))
        for method in (ADAM, SLOW, "ASAM", X, RING_ADAM, RING_X)
    ]
    axes = ("perplexity in the domain", "zero-shot perplexity")
    caption = "A point a seed; each seed has a start of its own."
    yield curves("What is kept and what is learnt", series, *axes, caption, joined=False)
    shown = (*SIGMAS, INITIAL, PREVIOUS, RING_X, RING_PREVIOUS)
    series = [found.course(D, method=method).band(method, "step") for method in shown]
    yield curves("d on the way", series, "step", "d", "Median and range over seeds.", logarithmic="y")


def _opening(said: Verdicts) -> str:
    """The answer in two sentences."""
    kept, slow = "TRAM-x: kept, in logarithms", "TRAM-x beside small steps: zero-shot"
    noise, previous = "TRAM-x: its noise is its radius", "TRAM-previous: zero-shot"
    change = partial(said.number, form="+.2f")
    return (
        f"TRAM with noisy inputs {said.verb('keep', kept)} the other domains clearly better than Adam (their "
        f"perplexity {change('TRAM-x: zero-shot')}), and {said.verb('keep', slow)} them as well as Adam with a "
        f"smaller learning rate ({change(slow)}). Its gain {said.verb('grow', noise)} clearly with the noise, which "
        f"the user must choose, and the variant by the step before {said.verb('keep', previous)} clearly more than "
        f"Adam ({change(previous)})."
    )


def _answer(found: Results, claims: Sequence[Claim]) -> str:
    """What was found, in words and measured numbers."""

    def less(method: str, base: str = ADAM) -> str:
        domain, zero_shot = (_less(found, name, method, base).cell(3) for name in (PPL, ZERO_SHOT))
        return f"{domain} in the domain and {zero_shot} zero-shot"

    before, after, on_ring = (found.final(ZERO_SHOT, method=method).mean for method in (BEFORE, ADAM, RING_ADAM))
    return (
        f"{_opening(Verdicts.of(claims))}\n\n"
        f"Fine-tuning with Adam takes the zero-shot perplexity from {before:.2f} to {after:.2f}. Perplexity less "
        f"Adam's: with TRAM-x at noise 1 {less(X)}; with ASAM at 0.5 {less('ASAM')}; with a smaller learning rate "
        f"alone {less(SLOW)}; with the model of the step before {less(PREVIOUS)}, where d is "
        f"{_mean_d(found, PREVIOUS).mean:.1e} at the mean.\n\n"
        f"On the ring Adam's zero-shot perplexity is {on_ring:.2f}; TRAM-x's less Adam's there "
        f"{less(RING_X, RING_ADAM)}; d of the step before is {_mean_d(found, RING_PREVIOUS).mean:.1e} there.\n\n"
        f"{caveats(claims)}"
    )
