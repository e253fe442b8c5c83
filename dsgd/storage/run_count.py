"""The limit on the number of runs that one command or call asks for. Each of them gets a folder."""

from collections.abc import Mapping
from math import prod
from operator import length_hint

from dsgd.errors import ConfigError

MOST_RUNS = 100_000


def check_run_count(lengths: Mapping[str, int]) -> None:
    """Raise ConfigError if the combinations of so many values of each setting are too many runs."""
    if (count := prod(lengths.values())) > MOST_RUNS:
        swept = {name: length for name, length in lengths.items() if length > 1}
        shape = " x ".join(f"{length:,} of {name}" for name, length in swept.items())
        longest = max(swept, key=swept.__getitem__)
        expected = f"at most {MOST_RUNS:,}: sweep fewer values at a time"
        raise ConfigError(f"{longest}: got {count:,} runs ({shape}); expected {expected}")


def length_of(values: object) -> int:
    """Return the number of swept values without reading them; 1 if only reading would tell."""
    if isinstance(values, range) and values:  # `len` overflows
        return values.index(values[-1]) + 1
    return length_hint(values, 1)
