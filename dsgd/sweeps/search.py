"""Search several settings together, as lines of trials.

A line varies one setting by the rule of `tuning.py`: the first searched one that its arm has, usually the learning
rate. Its key has the arm's settings, a value of each further searched setting, and None for those that the arm lacks.
An arm has a line for each combination of these values, and takes the best choice of its lines.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import product
from typing import Any

from dsgd.analysis.keys import Key
from dsgd.analysis.names import with_names
from dsgd.sweeps.placement import digest_of
from dsgd.sweeps.tuning import RATES, Choice
from dsgd.training.run import Run


@dataclass(frozen=True)
class Search:
    """The `names` of the searched settings."""

    names: Sequence[str]

    @classmethod
    def of(cls, names: Iterable[str]) -> Search:
        """Return the search with the learning rate first, since only a line's own setting follows its rule."""
        return cls(sorted(names, key=lambda name: name not in RATES))

    def line(self, arm: Key, values: Mapping[str, Any]) -> Key:
        """Return the line of a trial, given its value of each searched setting that its arm has."""
        own = next((name for name in self.names if name in values), None)
        fixed = {name: values.get(name) for name in self.names if name != own}
        return Key(**dict(arm.settings), **fixed)

    def lines(self, arm: Key, tried: Mapping[str, Sequence[float]]) -> dict[Key, list[float]]:
        """Return an arm's lines with their values, given the values of each searched setting that it has."""
        lines: dict[Key, list[float]] = {}
        for combination in product(*tried.values()):
            values = dict(zip(tried, combination, strict=True))
            line = self.line(arm, values)
            lines.setdefault(line, [])
            if setting := self.setting_of(line):
                lines[line].append(values[setting])
        return lines

    def arm_of(self, line: Key) -> Key:
        """Return the arm of a line."""
        return Key(**{name: value for name, value in line.settings if name not in self.names})

    def setting_of(self, line: Key) -> str:
        """Return the setting that a line varies; empty if its arm has none of the searched ones."""
        return next((name for name in self.names if name not in dict(line.settings)), "")

    def fixed_in(self, line: Key) -> dict[str, float]:
        """Return a line's values of the further searched settings."""
        return {name: value for name, value in line.settings if name in self.names and value is not None}

    def best_lines(self, choices: Mapping[Key, Choice]) -> dict[Key, Key]:
        """Return the line with the best choice for each arm; of equal ones the first, also if none has a choice."""

        def rank(line: Key) -> tuple[bool, float]:
            best = choices[line].best
            return (False, 0.0) if best is None else (True, choices[line].means[best])

        return {arm: max(lines, key=rank) for arm, lines in self.by_arm(choices).items()}

    def best_values(self, line: Key, choice: Choice) -> dict[str, float]:
        """Return all searched values of a line's choice."""
        return {self.setting_of(line): choice.rate, **self.fixed_in(line)}

    def by_arm(self, lines: Iterable[Key]) -> dict[Key, list[Key]]:
        """Group lines by their arms."""
        groups: dict[Key, list[Key]] = {}
        for line in lines:
            groups.setdefault(self.arm_of(line), []).append(line)
        return groups

    def trials(self, lines: Iterable[Key], choices: Mapping[Key, Choice]) -> dict[Key, int]:
        """Return the number of combinations of searched values that each arm has tried."""
        counts = {}
        for arm, own in self.by_arm(lines).items():
            counts[arm] = sum(len(choices[line].means) for line in own if line in choices)
        return counts

    def edge_warnings(self, choices: Mapping[Key, Choice], closed: Collection[str] = ()) -> Iterator[str]:
        """Yield a warning for each best value of a further setting at an end of its grid, unless that is `closed`."""
        lines = self.by_arm(choices)
        for arm, best in with_names(self.best_lines(choices)).items():
            if choices[best].best is None:
                continue
            named = f" for {arm}" if arm.settings else ""
            for name, value in self.fixed_in(best).items():
                tried = [self.fixed_in(line)[name] for line in lines[arm]]
                others = [choices[line] for line in lines[arm] if self.fixed_in(line)[name] != value]
                is_at_open_end = value != 0 and value in (min(tried), max(tried))  # as for a grid that dsgd widens
                if others and is_at_open_end and name not in closed and not _is_tied(choices[best], others):
                    yield f"{name}: the value {value:g} is at an end of those tried{named}; try values beyond it"


def _is_tied(best: Choice, others: Iterable[Choice]) -> bool:
    """Return True if another choice has the best score up to rounding, so that the setting has no effect there."""
    scores = (other.means[other.rate] for other in others if other.best is not None)
    return any(math.isclose(score, best.means[best.rate]) for score in scores)


def has_setting(make: Callable[..., Run], name: str, values: Sequence[Any]) -> bool:
    """Return False if each value is refused, or gives the run that `make` returns for None, which leaves it out."""
    try:
        plain = make(**{name: None})
    except ValueError:  # the setting may be what the run needs, and any other fault shows again later
        return True
    for value in values:
        with suppress(ValueError):
            run = make(**{name: value})
            if repr(run) != repr(plain) or digest_of(run) != digest_of(plain):
                return True
    return False
