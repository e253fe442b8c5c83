"""Read sweeps: overrides with several values, such as `topology.n=8,16,32 seed=0,1`, which describe six runs.

Commas outside of brackets, braces and quotes separate values: `model.widths=[64, 32]` is one value,
`model.widths=[64],[64,32]` are two, and so are `gradient=plain,{name: sam, rho: 0.1}`.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass
from itertools import product
from typing import TYPE_CHECKING, Any

from dsgd.settings.problems import ConfigError
from dsgd.storage.run_count import check_run_count
from dsgd.storage.safe_yaml import read_text

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

NOT_SWEPT = ("name", "backend", "checkpoint_every", "on_full_disk", "checkpoint_minutes", "final_state_mb")
OPENING, CLOSING, QUOTES = "[{", "]}", "'\""

Choice = dict[str, str]  # the value of each swept parameter, as text


@dataclass(frozen=True)
class Sweep:
    """Overrides in their order; the values of the swept parameters are kept as text."""

    words: tuple[str, ...]
    swept: Mapping[str, tuple[str, ...]]

    def choices(self) -> Iterator[Choice]:
        """Yield every combination; the last parameter changes fastest."""
        return (dict(zip(self.swept, values, strict=True)) for values in product(*self.swept.values()))

    def overrides(self, choice: Mapping[str, Any]) -> list[str]:
        """Return the overrides with each swept parameter at its value in `choice`. None leaves one out."""
        words = [word for word in self.words if choice.get(key_of(word), "") is not None]
        return [f"{key}={choice[key]}" if (key := key_of(word)) in choice else word for word in words]

    def fixed(self) -> list[str]:
        """Return the overrides that have one value."""
        return [word for word in self.words if key_of(word) not in self.swept]

    def values(self, choice: Choice) -> dict[str, Any]:
        """Return the values of a choice, parsed."""
        return {key: read_text(text, key, key) for key, text in choice.items()}


def read_sweep(words: Sequence[str]) -> Sweep:
    """Find the swept parameters in overrides; there are none if each has one value.

    If two overrides set the same parameter, the later one counts, as without a sweep. Raise ConfigError for invalid
    sweeps.
    """
    parted = {key_of(word): split_values(word.partition("=")[2]) for word in words}
    swept = {key: values for key, values in parted.items() if len(values) > 1}
    check_run_count({key: len(values) for key, values in swept.items()})
    problems = [problem for key, values in swept.items() for problem in _problems(key, values)]
    if problems:
        raise ConfigError(*problems)
    return Sweep(tuple(words), swept)


def key_of(word: str) -> str:
    return word.partition("=")[0].strip()


def split_values(text: str) -> tuple[str, ...]:
    """Split a text at commas outside of brackets, braces and quotes, and strip spaces."""
    parts, depth, quote = [""], 0, ""
    for sign in text:
        if quote:
            quote = "" if sign == quote else quote
        elif sign in QUOTES and (depth > 0 or not parts[-1].strip()):
            quote = sign
        depth += 0 if quote else (sign in OPENING) - (sign in CLOSING)
        if sign == "," and not quote and depth <= 0:
            parts.append("")
        else:
            parts[-1] += sign
    return tuple(part.strip() for part in parts)


def label_of(choice: Choice) -> str:
    """Format a choice, such as `topology.n=8 seed=0`."""
    return " ".join(f"{key}={value}" for key, value in choice.items())


def file_name_of(choice: Choice) -> str:
    """Format a choice for a folder's name, such as `n-8_seed-0`. Different choices may give the same name."""
    last = Counter(key.rpartition(".")[2] for key in choice)
    parts = [f"{short if last[short := key.rpartition('.')[2]] == 1 else key}-{value}" for key, value in choice.items()]
    return re.sub(r"[^A-Za-z0-9._]+", "-", "_".join(parts)).strip("-._")[:80] or "run"


def _problems(key: str, values: Sequence[str]) -> Iterator[str]:
    if key.partition(".")[0] in NOT_SWEPT:
        yield f"{key}: got {len(values)} values; expected one, since it does not change the results"
    if "" in values:
        yield f"{key}: got an empty value next to a comma; remove the comma, or quote it if it is part of a value"
        return
    try:
        read = [repr(read_text(value, key, key)) for value in values]
    except ValueError as error:
        yield str(error)
        return
    counts = Counter(read)
    if twice := [value for value, text in zip(values, read, strict=True) if counts[text] > 1]:
        yield f"{key}: got {' and '.join(twice)}, which are the same value; expected each value once"
