"""Do language models that synchronise rarely end in flatter minima than one model on the same tokens?

Question   Large language models are trained in data centres that average seldom, as in DiLoCo. Between two averages the
           replicas spread, and spread flattens in D-SGD. Does it here, with AdamW? Then large models may inherit it.
Claim      None is published. Douillard et al. 2023 (arXiv 2311.08105) have DiLoCo as good as one model, Kolehmainen et
           al. 2025 (arXiv 2506.10911) NoLoCo.
Measured   A GPT of 0.29 million parameters, one pass over 0.6 million characters: equal parts of five domains and of
           the King James text. All take the same steps, tokens and learning rate; outer steps have their papers'
           parameters. The largest Hessian eigenvalue at the mean model, plain and in AdamW's units, over that of one
           model on the joint batches, and over that of DiLoCo with one worker.
Controls   DiLoCo with one worker: it has the outer steps, and no replicas that spread. One model on a fifth of the
           tokens shows how flat a model is that has merely learnt less.
Expect     All are flatter than one model, and worse in test loss. One worker is flatter too, so the control fails.
Takes      smoke 8 seconds; standard half an hour on one core, and needs Debian's package bible-kjv.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from math import log
from statistics import fmean
from typing import Any

from dsgd.analysis.histories import seeds_of
from dsgd.data import Text
from dsgd.data.builtin.text import TOGETHER
from dsgd.errors import bad_value, check_least
from dsgd.metrics import Accuracy, Consensus, Curvature, Preconditioned
from dsgd.models import Gpt
from dsgd.reports.estimates import estimates
from dsgd.statistics import Interval, mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_replicas
from dsgd.study.claims import less_than
from dsgd.training import AdamW, Cosine, Run, Task

question = "Do language models that synchronise rarely end in flatter minima than one model on the same tokens?"

ONE, ALONE, SHORT = "one model", "DiLoCo, one worker", "one model, a fifth of the tokens"
PAIRS = {"schedule": "random_matching"}
METHODS: dict[str, Mapping[str, Any]] = {
    ONE: {"n": 1},
    SHORT: {"n": 1},
    ALONE: {"n": 1, "algorithm": "diloco"},
    "DiLoCo": {"algorithm": "diloco", "topology": {"graph": "complete"}},
    "NoLoCo": {"algorithm": "noloco", "topology": {"graph": "complete", **PAIRS}},
    "gossip on a ring": {"algorithm": "adapt_then_combine", "topology": {"graph": "ring"}},
}
SHARPNESS = {"lambda_max": "λ_max", "preconditioned_lambda_max": "λ_max in AdamW's units"}
SPREAD = ("DiLoCo", "NoLoCo", "gossip on a ring")
LOSS = "test_loss_mean_model"


@dataclass(frozen=True)
class Settings:
    """What a preset fixes; `batch_size` is that of a replica, `rare` the steps between two averages."""

    seeds: int = 3
    seed: int = 500
    looks: int = 1
    data: Text = field(default_factory=lambda: Text("all_and_bible", 32, 3200, 100, "each"))
    model: Gpt = field(default_factory=lambda: Gpt(104, 2, 4))
    n: int = 8
    batch_size: int = 4
    lr: float = 0.003
    rare: int = 25
    examples: int = 48

    def __post_init__(self) -> None:
        check_replicas(n=self.n)
        check_least(self, batch_size=1, rare=1)
        if self.steps < 10:
            raise bad_value("data.train_size", self.data.train_size, "enough windows for 10 steps of all replicas")
        if self.rare > self.steps:
            raise bad_value("rare", self.rare, f"at most the {self.steps} steps, or the replicas never synchronise")

    @property
    def steps(self) -> int:
        """One pass over the domains, whose windows do not overlap."""
        assert self.data.train_size is not None
        return (
            len(TOGETHER.get(self.data.domain, [self.data.domain])) * self.data.train_size // (self.n * self.batch_size)
        )


presets = {
    "smoke": Settings(1, 0, 1, Text("all", 8, 64, 20, "each"), Gpt(8, 1, 2), 2, 8, rare=5, examples=10),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every method with every seed."""
    return grid(partial(_run, settings), method=list(METHODS), seed=seeds_of(settings))


def _run(settings: Settings, method: str, seed: int) -> Run:
    knobs = dict(METHODS[method])
    n, steps = knobs.pop("n", settings.n), settings.steps // (5 if method == SHORT else 1)
    return Run(
        task=Task(settings.data),
        model=settings.model,
        topology={"n": n, **knobs.pop("topology", {})},
        optimizer=AdamW(),
        learning_rate=Cosine(settings.lr, warmup=steps // 20),
        local_steps=1 if method in (ONE, SHORT) else settings.rare,
        batch_size=settings.batch_size * settings.n // n,
        steps=steps,
        seed=seed,
        measure_every=settings.steps // 10,
        metrics=(
            Accuracy(10 * settings.examples, every=0, replicas=False),
            Consensus(),
            Curvature(settings.examples, probes=0, every=0),
            Preconditioned(settings.examples, products=24),
        ),
        evaluation="full",
        **knobs,
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, the table, and figures of the sharpness and of the replicas' spread."""
    claims = [*_claims(found)]
    spread = found.curves("How far the replicas are apart", "method", "consensus_distance")
    losses = {method: fmean(found.final(LOSS, method=method).available) for method in METHODS}
    answer = f"{_opening(losses, Verdicts.of(claims))}\n\n{_answer(found)}"
    return Report(claims, [_table(found)], [_figure(found), spread], (), answer)


def _flatness(found: Results, method: str, column: str, other: str = ONE) -> Measured:
    """log of the sharpness over that of another method with the same seed."""
    return found.final(column, method=method).over(found.final(column, method=other)).map(log)


def _claims(found: Results) -> Iterator[Claim]:
    for method, (column, name) in product(METHODS, SHARPNESS.items()):
        claimed, criterion = f"{method}: {name}", f"log of {name} over one model's is"
        sample = _flatness(found, method, column).sample
        if method == ALONE:
            yield sample.claim(claimed, "control", -0.1, 0.1, f"{criterion} 0 +- 0.1")
        elif method in SPREAD:
            yield less_than(claimed, sample, 0.0, f"{criterion} < 0")
    for column, name in SHARPNESS.items():
        sample, criterion = _flatness(found, "DiLoCo", column, ALONE).sample, f"log of {name} over one worker's is < 0"
        yield less_than(f"DiLoCo beside one worker: {name}", sample, 0.0, criterion)


def _table(found: Results) -> Table:
    names = {
        LOSS: "test loss",
        "test_accuracy_mean_model": "test accuracy",
        "consensus_distance": "distance",
    } | SHARPNESS
    rows = [(method, *(found.final(name, method=method).cell() for name in names)) for method in METHODS]
    return Table("At the end", ("method", *names.values()), rows, "Means over seeds with 95 % confidence intervals.")


def _figure(found: Results) -> Figure:
    rows: dict[str, dict[str, Interval]] = {}
    for method, (column, name) in product((*SPREAD, ALONE, SHORT), SHARPNESS.items()):
        if values := _flatness(found, method, column).available:
            rows.setdefault(method, {})[name] = mean_interval(values)
    caption = (
        "Means over seeds with 95 % confidence intervals. Left of the line is flatter than one model on the same "
        "tokens."
    )
    return estimates("Sharpness beside one model's", rows, "log of the sharpness over one model's", caption)


def _opening(losses: Mapping[str, float], said: Verdicts) -> str:
    """The answer in two sentences."""
    claims = [f"{method}: {name}" for method in SPREAD for name in SHARPNESS.values()]
    controls = [f"{ALONE}: {name}" for name in SHARPNESS.values()]
    flatter, sharper, undecided = (said.count(verdict, *claims) for verdict in ("supported", "refuted", "inconclusive"))
    least, most = (of(losses[method] for method in SPREAD) for of in (min, max))
    meaning = "the outer steps alone explain no difference"
    if not said.hold(*controls):
        meaning = "a difference need not come from the replicas' spread"
    return (
        f"In {len(claims)} comparisons with one model, rare synchronisation ends flatter in {flatter} and sharper in "
        f"{sharper}, with {undecided} undecided; its test loss is {least:.2f} to {most:.2f}, against "
        f"{losses[ONE]:.2f}. The control, DiLoCo with one worker, {said.verb('be', *controls)} as sharp "
        f"as one model, so {meaning}."
    )


def _answer(found: Results) -> str:
    shown = {
        name: "; ".join(f"{method} {_flatness(found, method, column)}" for method in METHODS if method != ONE)
        for column, name in SHARPNESS.items()
    }
    flatness = " ".join(f"log of {name} over that of one model: {values}." for name, values in shown.items())
    losses = "; ".join(f"{method} {found.final(LOSS, method=method).cell()}" for method in METHODS)
    return f"{flatness}\n\nSharpness changes as a model learns, so read it beside the test loss: {losses}."
