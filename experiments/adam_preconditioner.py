"""Under AdamW, what restores the equivalence of D-SGD and average-direction SAM?

Question   Each replica divides its step by second moments. Does the mean model follow average-direction SAM (AD-SAM) if
           the replicas share these, or if the twins divide by the replicas' moments and not by their own?
Claim      Ours; Zhu et al. 2023 (ICML, arXiv 2306.02913) prove the theorem for SGD alone. With one preconditioner for
           all replicas and twins the mean step is linear in the mean gradient again, so the theorem applies.
Measured   The distance of the mean model from the AD-SAM twin over its distance from the centralized twin of the same
           kind: full batches with additive Gaussian noise, a ring of 8. 0 means that AD-SAM explains the difference,
           1 that it explains nothing.
Controls   The complete graph with adapt_then_combine, where Ξ is 0. There twins with an AdamW for each replica are the
           mean model, and a twin with one AdamW is as far from it as on the ring.
Expect     At most 0.1 is left if second moments are averaged over all and the twins borrow them; else most of it.
Takes      smoke 5 seconds; standard 7 minutes on 2 cores.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Literal

from dsgd.analysis.histories import seeds_of
from dsgd.data import DataSource, Digits
from dsgd.errors import bad_value
from dsgd.gradients import Plain, WeightDiversity
from dsgd.metrics import Consensus
from dsgd.models import Mlp, Model
from dsgd.reports import log_log
from dsgd.study import Claim, Figure, Key, Measured, Report, Results, Table, grid
from dsgd.study.answers import Verdicts
from dsgd.study.checks import check_lists
from dsgd.study.claims import at_least, at_most, between, caveats
from dsgd.training import AdamW, Constant, Run, Task

question = "Under AdamW, what restores the equivalence of D-SGD and average-direction SAM?"


@dataclass(frozen=True)
class Arm:
    """The replicas' `optimizer_state`, whether the twins `borrow` their second moments, and whether they are `fair`."""

    optimizer_state: Literal["local", "mix", "average", "mix_second_moments", "average_second_moments"]
    borrow: bool = False
    fair: bool = True


SINGLE, SHARED = "own; twins with one AdamW", "averaged; twins borrow"
ARMS = {  # by the replicas' second moments, and those of the twins
    SINGLE: Arm("local", fair=False),
    "own; twins compute theirs": Arm("local"),
    "own; twins borrow": Arm("local", borrow=True),
    "mixed by W; twins compute theirs": Arm("mix_second_moments"),
    "mixed by W; twins borrow": Arm("mix_second_moments", borrow=True),
    "averaged; twins compute theirs": Arm("average_second_moments"),
    SHARED: Arm("average_second_moments", borrow=True),
}
OTHERS = [name for name in ARMS if name != SHARED]
RING, COMPLETE = "ring", "complete"
SAM, CENTRALIZED = "average_direction_sam_distance", "centralized_distance"
VANISHES, REMAINS = "Ξ = 0: an AdamW for each replica", "Ξ = 0: one AdamW"
LITTLE, MOST = 0.1, 0.5
SHARE = "distance from AD-SAM's path over that from the centralized twin's"
NOTES = (
    "An arm is named by the replicas' second moments, and by those of both twins. First moments are never mixed.",
    "A twin that borrows needs the replicas: it is no method of its own. The centralized twin borrows too, so the "
    "distance that AD-SAM explains leaves out all that the replicas' deviations do through the second moments.",
    "Averaged second moments hold the mean of the squared gradients. Centralized AdamW has the square of their mean, "
    "which holds less noise, so it takes longer steps.",
)


@dataclass(frozen=True)
class Settings:
    """What a preset fixes. The control has the first of the `lrs`."""

    seeds: int = 10
    seed: int = 3500
    data: DataSource = field(default_factory=lambda: Digits(train_size=256))
    n: int = 8
    batch_size: int | Literal["full"] = "full"
    noise: float = 1.0
    horizon: float = 0.2  # learning rate times steps
    lrs: tuple[float, ...] = (0.01, 0.005, 0.0025)
    model: Model = field(default_factory=lambda: Mlp((32,), "tanh"))
    looks: int = 1

    def __post_init__(self) -> None:
        check_lists(lrs=self.lrs)
        if self.n < 4:
            raise bad_value("n", self.n, "at least 4: a smaller ring is the complete graph, on which W averages")
        if self.batch_size == "full" and not self.noise:
            raise bad_value("noise", self.noise, "more than 0 with full batches, or the replicas never part")
        if not 0 < 2 * max(self.lrs) <= self.horizon or min(self.lrs) <= 0:
            raise bad_value("lrs", list(self.lrs), "rates above 0 that take two steps or more to the horizon")


presets = {
    "smoke": Settings(1, 0, Digits(train_size=64), n=4, horizon=0.03, lrs=(0.01,)),
    "standard": Settings(),
}


def runs(settings: Settings) -> dict[Key, Run]:
    """Every arm on the ring at every learning rate, and without a spread at the first."""
    make, each = partial(_run, settings), {"arm": list(ARMS), "seed": seeds_of(settings)}
    return grid(make, graph=[RING], lr=settings.lrs, **each) | grid(make, graph=[COMPLETE], lr=settings.lrs[:1], **each)


def _run(settings: Settings, graph: str, lr: float, arm: str, seed: int) -> Run:
    return Run(
        task=Task(settings.data),
        model=settings.model,
        topology=graph,
        n=settings.n,
        algorithm="consensus" if graph == RING else "adapt_then_combine",
        optimizer=AdamW(weight_decay=0.0),
        learning_rate=Constant(lr),
        batch_size=settings.batch_size,
        gradient_noise=settings.noise,
        steps=round(settings.horizon / lr),
        seed=seed,
        dtype="float64",
        metrics=(Consensus(every=0),),
        twins=(WeightDiversity(samples=0), Plain()),
        fair_twins=ARMS[arm].fair,
        optimizer_state=ARMS[arm].optimizer_state,
        borrow_preconditioner=ARMS[arm].borrow,
        evaluation="full",
    )


def report(settings: Settings, found: Results) -> Report:
    """The claims, the shares and distances, and the curves."""
    claims = [*_claims(settings, found)]
    answer = f"{_answer(settings, Verdicts.of(claims))}\n\n{_gradients(settings)} {caveats(claims)}"
    return Report(claims, [*_tables(settings, found)], [_figure(found)], NOTES, answer)


def _share(found: Results, **settings: object) -> Measured:
    """What AD-SAM leaves unexplained on the ring."""
    return found.final(SAM, graph=RING, **settings).over(found.final(CENTRALIZED, graph=RING, **settings))


def _without_spread(settings: Settings, found: Results, arm: str, column: str) -> Measured:
    """A twin's distance at Ξ = 0 over that of the centralized twin on the ring."""
    alike = {"arm": arm, "lr": settings.lrs[0]}
    return found.final(column, graph=COMPLETE, **alike).over(found.final(CENTRALIZED, graph=RING, **alike))


def _claims(settings: Settings, found: Results) -> Iterator[Claim]:
    worst = _share(found, arm=SHARED).reduce("lr", max)
    yield at_most(SHARED, worst, LITTLE, f"{SHARE} is at most {LITTLE}, at the rate where it is largest")
    for arm in OTHERS:
        best = _share(found, arm=arm).reduce("lr", min)
        yield at_least(arm, best, MOST, f"{SHARE} is at least {MOST}, at the rate where it is least")
    over_ring = "distance from the mean model over the centralized twin's on the ring"
    fair = [_without_spread(settings, found, arm, twin) for arm in ARMS if arm != SINGLE for twin in (SAM, CENTRALIZED)]
    yield at_most(VANISHES, Measured.across(fair, max), 1e-6, f"the largest {over_ring} is at most 1e-6", "control")
    single = _without_spread(settings, found, SINGLE, CENTRALIZED)
    yield between(REMAINS, single, 0.9, 1.1, f"{over_ring} is 1 +- 0.1", "control")


def _tables(settings: Settings, found: Results) -> Iterator[Table]:
    heads, caption = (
        ("second moments", *(f"learning rate {lr:g}" for lr in settings.lrs)),
        "Means with 95 % confidence intervals.",
    )
    rows = [(arm, *(_share(found, arm=arm, lr=lr).cell() for lr in settings.lrs)) for arm in ARMS]
    yield Table("The share that is left unexplained", heads, rows, caption)
    far = partial(found.final, CENTRALIZED, graph=RING)
    rows = [(arm, *(far(arm=arm, lr=lr).map(lambda one: 1000 * one).cell() for lr in settings.lrs)) for arm in ARMS]
    yield Table("The distance from the centralized twin, in thousandths", heads, rows, caption)


def _figure(found: Results) -> Figure:
    curves = [_share(found, arm=arm).band(arm, "lr") for arm in ARMS]
    caption = "By the second moments of replicas and twins; 1: it explains nothing. Median and range over seeds."
    title = "What average-direction SAM leaves unexplained under AdamW"
    return log_log(title, curves, "learning rate", "fraction unexplained", caption)


def _answer(settings: Settings, found: Verdicts) -> str:
    """A sentence on the condition, and one on the arms that lack a part of it."""
    if found.count("refuted", VANISHES, REMAINS):
        return "Undecided, for a control failed: without a spread the twins are not where they must be."
    percent = partial(found.number, form=".0f", times=100)
    model = "a smooth model" if settings.model.smooth else "a model with kinks"
    batches = "full batches" if settings.batch_size == "full" else "mini-batches"
    return (
        "If the replicas average their second moments over all, and the twins borrow this one preconditioner, "
        f"average-direction SAM {found.verb('explain', SHARED)} nine tenths or more of D-SGD's distance from the "
        f"centralized twin: for {model} on {batches} it leaves {percent(SHARED)} %. If second moments are each "
        f"replica's own or mixed by W, or if the twins compute theirs, it {found.verb('leave', *OTHERS)} half or more "
        f"({percent(*OTHERS)} %)."
    )


def _gradients(settings: Settings) -> str:
    if settings.batch_size == "full":
        return "Gradients are those of full batches with added Gaussian noise. The notes have pilots of other settings."
    return "On mini-batches a single path also strays at random, which no twin can follow even with SGD."
