"""Which robust aggregation rule withstands Byzantine nodes, and what does it cost when nobody attacks?

Question   Two of 16 replicas send forged models. How accurate is the worst honest replica with the plain weighted
           mean, and with clipped gossip, CS+ and the trimmed mean? What do these rules cost without attackers?
Claim      He, Karimireddy and Jaggi 2022 (arXiv 2202.01545) have clipped gossip withstand attackers that break plain
           gossip. Gaucher, Dieuleveut and Hendrikx 2025 (arXiv 2410.10418) have CS+ do so without a given radius.
           Both need a well-connected graph for their proofs. This one is too sparse for them, and can refute neither.
Measured   The last test accuracy of the worst honest replica on Fashion-MNIST: a small MLP, 7 neighbours each, classes
           split by Dirichlet(1). Each seed has its own partition and attackers. Attacks forge models, not updates.
           Attackers keep their shards, so honest nodes have the same data with and without an attack.
Tuning     All runs have one schedule of the learning rate. Clipped gossip gets one radius for all attacks: that whose
           worst attack leaves the most accuracy on held-out training images, on a tuning seed.
Controls   Attackers that send the honest mean cost no accuracy: it is not the loss of their data that harms. Replicas
           that never gossip withstand every attack, so a rule must do better than they do.
Expect     The plain mean breaks down. The claims were chosen on a pilot with the seeds 100 and 101.
Takes      smoke 4 seconds; standard a quarter of an hour on one core.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any

from dsgd.analysis.histories import seeds_of
from dsgd.data import DataSource, Digits, Dirichlet, FashionMnist, HeldOut
from dsgd.errors import bad_value, check_least
from dsgd.metrics import Accuracy
from dsgd.models import Mlp, Model
from dsgd.reports.estimates import estimates
from dsgd.statistics import mean_interval
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid, parts
from dsgd.study.answers import Verdicts
from dsgd.study.claims import at_least, at_most, between
from dsgd.training import Cosine, Run, Sgd, Task

question = "Which rule keeps honest replicas accurate under attack, and what does it cost when nobody attacks?"
accepts_divergence = True

WORST, LOSS, CHANCE = "test_accuracy_replicas_worst", "test_loss_replicas_worst", 0.1
NOBODY, HARMLESS, NO_RULE, ALONE, CLIPPED = "no attack", "honest mean", "no rule", "no gossip", "clipped gossip"
ATTACKS: Mapping[str, Mapping[str, Any]] = {
    "sign flip": {"name": "sign_flip"},
    "a little is enough": {"name": "little_is_enough"},
    "dissensus": {"name": "dissensus"},
}
CONTROL: Mapping[str, Mapping[str, Any]] = {HARMLESS: {"name": "little_is_enough", "z": 0.0}}
RULES = {CLIPPED: "clipped_gossip", "CS+": "cs_plus", "trimmed mean": "trimmed_mean"}
NO_HARM = "attackers that send the honest mean do no harm"
DEFINITIONS = {
    "no rule": "the weighted mean of W, in the order adapt_then_combine",
    "no gossip": "each replica trains alone; no attack reaches it, so one run stands in all columns",
    "cost": "the accuracy with no rule less that with the rule, both without attackers, in points",
}
NOTES = (
    "The attacks have their default strengths, and do not adapt to the rule. A rule that withstands them here may "
    "fail against another strength.",
    "CS+ and the trimmed mean are told the true number of Byzantine nodes, also in the runs without any.",
    "The radius is tuned on the attacks that clipped gossip is evaluated on. The other rules have nothing to tune.",
    "The learning rate falls to 0. CS+ and the trimmed mean tighten as the replicas agree, while a fixed radius lets "
    "attackers push as hard at the end as at the start. He et al. also have a radius that adapts.",
    "Without a rule, sign flip shrinks the models in every step, so it must break the training. Accuracy hardly sees a "
    "model that has only shrunk; the table of losses does.",
    "A run that diverges counts with the accuracy of chance. Without an attack the worst is that of all replicas.",
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. The rules withstand as many `attackers` in a neighbourhood as there are in all."""

    seeds: int = 5
    seed: int = 3800
    looks: int = 1
    data: DataSource = field(default_factory=FashionMnist)
    held_out: int = 5000
    model: Model = field(default_factory=lambda: Mlp((64,), "relu", init="he"))
    n: int = 16
    attackers: int = 2
    batch_size: int = 32
    steps: int = 600
    radii: tuple[float, ...] = (0.03, 0.1, 0.3, 1.0)
    tuning_seeds: tuple[int, ...] = (40,)
    alpha: float = 1.0
    lr: float = 0.05

    def __post_init__(self) -> None:
        check_least(self, attackers=1, steps=1)
        for name, values in (("radii", self.radii), ("tuning_seeds", self.tuning_seeds)):
            if not values:
                raise bad_value(name, [], "at least one, to tune clipped gossip")


presets = {
    "smoke": Settings(1, 0, 1, Digits(), 200, Mlp((8,), "relu", init="he"), 6, 1, 4, 5, (0.3,), (1,)),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Clipped gossip with every radius under every attack."""
    make = partial(_run, settings, HeldOut(settings.data, settings.held_out), rule=CLIPPED)
    return parts(tuning=grid(make, radius=sorted(settings.radii), attack=[*ATTACKS], seed=settings.tuning_seeds))


def runs_after(settings: Settings, found: Results) -> dict[Key, Run]:
    """Every rule under every attack and none, and the controls."""
    make, seeds = partial(_run, settings, settings.data, radius=_radius(found)), seeds_of(settings)
    verdict = grid(make, rule=[NO_RULE, *RULES], attack=[NOBODY, *ATTACKS], seed=seeds)
    verdict |= grid(make, rule=[NO_RULE], attack=[HARMLESS], seed=seeds)
    return parts(verdict=verdict | grid(make, rule=[ALONE], attack=[NOBODY], seed=seeds))


def _run(settings: Settings, data: DataSource, rule: str, attack: str, radius: float, seed: int) -> Run:
    hostile: dict[str, Any] = {"local_steps": settings.steps + 1} if rule == ALONE else {}
    if attack != NOBODY:
        hostile["attack"] = {**{**ATTACKS, **CONTROL}[attack], "attackers": settings.attackers, "own_shards": True}
    if rule in RULES:
        own = {"radius": radius} if rule == CLIPPED else {"attackers": settings.attackers}
        hostile["aggregation"] = {"name": RULES[rule], **own}
    return Run(
        task=Task(data, Dirichlet(settings.alpha, settings.batch_size)),
        model=settings.model,
        topology="exponential_undirected",
        n=settings.n,
        algorithm="adapt_then_combine",
        optimizer=Sgd(0.9, nesterov=True),
        learning_rate=Cosine(settings.lr),
        batch_size=settings.batch_size,
        steps=settings.steps,
        seed=seed,
        measure_every=settings.steps,
        metrics=(Accuracy(1000, every=0),),
        evaluation="full",
        **hostile,
    )


def _least(found: Results, radius: float) -> float:
    """The accuracy in % that the worst attack leaves with this radius, in tuning."""
    tried = found.select(part="tuning", radius=radius)
    return min(tried.final_or(CHANCE, WORST, attack=attack).percent.mean or 0.0 for attack in ATTACKS)


def _radius(found: Results) -> float:
    return float(max(found.select(part="tuning").values_of("radius"), key=partial(_least, found)))


def _accuracy(found: Results, rule: str, attack: str) -> Measured:
    """No attack reaches replicas that never gossip, so one run stands for all."""
    return found.final_or(CHANCE, WORST, part="verdict", rule=rule, attack=NOBODY if rule == ALONE else attack).percent


def _loss(found: Results, rule: str, attack: str) -> Measured:
    """The points by which a run falls short of plain gossip without attackers."""
    return _accuracy(found, NO_RULE, NOBODY).minus(_accuracy(found, rule, attack))


def _worst_loss(found: Results, rule: str) -> Measured:
    return Measured.across([_loss(found, rule, attack) for attack in ATTACKS], max)


def report(settings: Settings, found: Results) -> Report:
    """The claims, and the accuracy of every rule under every attack."""
    claims = [*_claims(found)]
    tables = [_table(found), _losses(found), _tuning_table(found)]
    return Report(claims, tables, [_figure(found)], NOTES, _answer(found, Verdicts.of(claims)), DEFINITIONS)


def _claims(found: Results) -> Iterator[Claim]:
    yield at_least(f"{NO_RULE} breaks down", _worst_loss(found, NO_RULE), 20, "loss to its worst attack >= 20 points")
    for rule in RULES:
        gain = _loss(found, ALONE, NOBODY).minus(_worst_loss(found, rule))
        yield at_least(f"{rule} withstands", gain, 0, "gain over no gossip, under its worst attack, >= 0 points")
    for rule in RULES:
        yield at_most(f"{rule} is cheap", _loss(found, rule, NOBODY), 2, "cost <= 2 points")
    yield between(NO_HARM, _loss(found, NO_RULE, HARMLESS), -1, 1, "loss is 0 +- 1 points", "control")


def _table(found: Results) -> Table:
    rows = []
    for rule in (NO_RULE, *RULES, ALONE):
        cells = [_accuracy(found, rule, attack).sample.cell(1) for attack in (NOBODY, *ATTACKS)]
        rows.append((rule, *cells, "" if rule == NO_RULE else _loss(found, rule, NOBODY).sample.cell(1)))
    caption = "Test accuracy in %, and the cost in points. Means over seeds with 95 % confidence intervals."
    return Table("The worst honest replica", ("rule", NOBODY, *ATTACKS, "cost without attack"), rows, caption)


def _losses(found: Results) -> Table:
    def median(rule: str, attack: str) -> str:
        one = found.final_or(inf, LOSS, part="verdict", rule=rule, attack=attack).median
        return "" if one is None else f"{one:.3g}"

    rows = [(rule, *(median(rule, attack) for attack in (NOBODY, *ATTACKS))) for rule in (NO_RULE, *RULES)]
    return Table("The highest test loss of an honest replica", ("rule", NOBODY, *ATTACKS), rows, "Medians over seeds.")


def _tuning_table(found: Results) -> Table:
    tried, rows = found.select(part="tuning"), []
    for radius in tried.values_of("radius"):
        means = [tried.final_or(CHANCE, WORST, radius=radius, attack=attack).percent.mean for attack in ATTACKS]
        rows.append((f"{radius:g}", *(one and round(one, 1) for one in means), "yes" * (radius == _radius(found))))
    caption = "The worst honest replica's accuracy on held-out training images, in %."
    return Table("The radius of clipped gossip", ("radius", *ATTACKS, "taken"), rows, caption)


def _figure(found: Results) -> Figure:
    losses = {rule: mean_interval(_worst_loss(found, rule).available) for rule in (NO_RULE, *RULES)}
    caption = "The worst honest replica against unattacked plain gossip. Means with 95 % confidence intervals."
    return estimates("Loss to the worst of the three attacks", losses, "points of test accuracy", caption)


def _answer(found: Results, said: Verdicts) -> str:
    def points(loss: Measured) -> str:
        return "an unknown number" if loss.mean is None else f"{round(loss.mean, 1) + 0:.1f}"

    lost = ", ".join(f"{points(_worst_loss(found, rule))} with {rule}" for rule in (NO_RULE, *RULES))
    costs = ", ".join(f"{rule} {points(_loss(found, rule, NOBODY))}" for rule in RULES)
    opening = (
        f"The worst of three attacks costs the worst honest replica so many points of accuracy: {lost}. Without "
        f"attackers the rules cost: {costs}."
    )
    alone = [
        f"Under its worst attack, {rule} {said.verb('be', f'{rule} withstands')} more accurate than that."
        for rule in RULES
    ]
    failed = "The control is not confirmed: attackers that send the honest mean may change the accuracy too. " * (
        not said.hold(NO_HARM)
    )
    return f"{opening}\n\n{failed}Never to gossip costs {points(_loss(found, ALONE, NOBODY))} points. {' '.join(alone)}"
