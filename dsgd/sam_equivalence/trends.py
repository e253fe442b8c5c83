"""Follow the results along a swept number: the total batch size, a setting such as n, or the graphs' spectral gap."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from dsgd.analysis.keys import Key
from dsgd.errors import InputError
from dsgd.provenance.own_parts import described
from dsgd.sam_equivalence.final_models import is_untrained, ratio_change
from dsgd.sam_equivalence.findings import (
    CENTRALIZED_POWER,
    CENTRALIZED_REGULARISER,
    MISSING,
    REGULARISER,
    Arm,
    interval,
    of_positive,
)
from dsgd.statistics import Interval, log_slope
from dsgd.storage.run_folder import jsonable
from dsgd.sweeps.placement import plain_settings
from dsgd.sweeps.results.gaps import gap_of
from dsgd.sweeps.results.run_store import settings_text
from dsgd.training.run import Run

BATCH, GAP = "total batch size", "spectral gap"

Place = dict[str, Any]  # the values that tell one arm or trend from the others


@dataclass(frozen=True)
class Trend:
    """The arms that differ only in the number `axis`, by ascending `positions`. `place` has their other settings."""

    axis: str
    place: Place
    arms: Sequence[Arm]
    positions: Sequence[float]

    @cached_property
    def fitted(self) -> Trend:
        """Return the part of the trend in which D-SGD has a regulariser. Equal or diverged replicas have none."""
        return self.keeping(lambda arm: bool(self._positive(arm, REGULARISER)))

    def keeping(self, condition: Callable[[Arm], bool]) -> Trend:
        """Return the trend of the arms that meet a condition."""
        kept = [index for index, arm in enumerate(self.arms) if condition(arm)]
        return replace(self, arms=[self.arms[i] for i in kept], positions=[self.positions[i] for i in kept])

    def regularisers(self, name: str = REGULARISER) -> list[list[float]]:
        """Return a regulariser at each `fitted` position, for each seed that has it at all of them."""
        by_arm = [self._positive(arm, name) for arm in self.fitted.arms]
        if len({*self.fitted.positions}) < 2:
            return []
        seeds = [seed for seed in by_arm[0] if all(seed in values for values in by_arm)]
        return [[values[seed] for values in by_arm] for seed in seeds]

    def power(self, name: str = REGULARISER) -> Interval:
        """Return the mean of the seeds' exponents, which is also the exponent of their geometric means."""
        return interval(log_slope(self.fitted.positions, values) for values in self.regularisers(name))

    def mean(self, arm: Arm, name: str = REGULARISER) -> Interval:
        """Return an arm's regulariser as the geometric mean over the seeds of the exponent."""
        for index, fitted in enumerate(self.fitted.arms):
            if fitted is arm:
                return of_positive(values[index] for values in self.regularisers(name))
        return MISSING

    @property
    def rate_exponent(self) -> float:
        """Return the exponent of the learning rate along the trend: 1 for linear scaling."""
        rates = [arm.lr or 0.0 for arm in self.arms]
        return round(log_slope(self.positions, rates), 6) if all(rates) else 0.0

    @property
    def linear_theory(self) -> float:
        """Return the exponent of lr² / batch size, along the batch size."""
        return 2 * self.rate_exponent - 1

    @property
    def changes_centralized(self) -> bool:
        """True if centralized SGD's regulariser is measured, and its batch size or learning rate changes."""
        return len({(arm.batch, arm.lr) for arm in self.arms}) > 1 and self.power(CENTRALIZED_REGULARISER).n > 0

    def _positive(self, arm: Arm, name: str) -> dict[int, float]:
        """Return a regulariser by seed. That of untrained models counts only in a trend that has no others."""
        if is_untrained(arm) and not all(map(is_untrained, self.arms)):
            return {}
        values = {seed: own.get(name) or 0.0 for seed, own in arm.by_seed.items()}
        return {seed: value for seed, value in values.items() if value > 0}


def has_batches(arms: Sequence[Arm]) -> bool:
    """True if each setting was trained at several total batch sizes."""
    return len({str(arm.settings) for arm in arms}) < len(arms)


def places_of(arms: Sequence[Arm]) -> list[Place]:
    """Return each arm's swept settings and, unless these identify it, its total batch size."""
    if has_batches(arms):
        return [arm.settings | {BATCH: arm.batch} for arm in arms]
    return [arm.settings for arm in arms]


def trends_of(arms: Sequence[Arm]) -> dict[str, list[Trend]]:
    """Return the trends by their axis: first the total batch size, and then the swept settings in their order."""
    places = places_of(arms)
    trends: dict[str, list[Trend]] = {}
    for name in sorted(places[0], key=lambda name: name != BATCH):
        axis = GAP if name == arms[0].graph_setting else name
        series: dict[str, tuple[Place, list[tuple[float, Arm]]]] = {}
        for arm, place in zip(arms, places, strict=True):
            position = arm.spectral_gap if axis == GAP else place.get(name)
            if _is_number(name, position) and position:  # a power law has no place for 0
                others = {other: value for other, value in place.items() if other != name}
                series.setdefault(str(others), (others, []))[1].append((position, arm))
        for others, points in series.values():
            positions, ordered = zip(*sorted(points, key=lambda point: point[0]), strict=True)
            if positions[0] < positions[-1]:
                trends.setdefault(axis, []).append(Trend(axis, others, ordered, positions))
    return trends


def is_rate(setting: str) -> bool:
    """True for the name of the learning rate's setting."""
    return setting in ("lr", "learning_rate", "learning_rate.lr")


def _is_number(name: str, value: object) -> bool:
    if isinstance(value, bool) or not isinstance(value, int | float):
        return False
    return value >= 0 and not name.endswith("seed")


def trend_through(arm: Arm, trends: Sequence[Trend]) -> Trend | None:
    """Return the one of these trends that has this arm."""
    return next((trend for trend in trends if any(arm is other for other in trend.arms)), None)


def with_exponents(arms: Sequence[Arm]) -> list[Arm]:
    """Return the arms with D-SGD's exponent along each axis, and with the other values of the first axis."""
    values = {id(arm): dict(arm.values) for arm in arms}
    for index, trends in enumerate(trends_of(arms).values()):
        for trend in trends:
            added = {f"power_in_{trend.axis.replace(' ', '_')}": trend.power()}
            if index == 0:
                added["power"] = trend.power()
                added[CENTRALIZED_POWER] = trend.power(CENTRALIZED_REGULARISER)
                added["compared_ratio_change"] = ratio_change(trend.arms[0], trend.arms[-1])
            for arm in trend.arms:
                values[id(arm)] |= added
    return [replace(arm, values=values[id(arm)]) for arm in arms]


def swept_gaps(runs: Mapping[Key, Run]) -> tuple[str, dict[Key, float]]:
    """Return the first swept setting that chooses the graph, and each run's spectral gap if it is known.

    That setting may change the learning rate too, as a tuning does, but neither n nor anything else.
    """
    places = {key: plain_settings(key) for key in runs}
    for name in next(iter(places.values())):
        if any(isinstance(place.get(name), int | float) for place in places.values()):
            continue
        by_others: dict[str, set[tuple[int, str]]] = {}
        for key, run in runs.items():
            rest = settings_text(jsonable(described(run)), ["topology", "learning_rate"])
            by_others.setdefault(str(places[key] | {name: None}), set()).add((run.n, rest))
        if any(len(rests) > 1 for rests in by_others.values()):
            continue
        try:
            gaps = {key: gap_of(run.topology) for key, run in runs.items()}
        except InputError:
            break
        if len({*gaps.values()}) > 1:
            return name, gaps
    return "", {}
