"""Print means and their spread with the digits and the unit that suit them."""

from __future__ import annotations

from dataclasses import dataclass
from statistics import median_low
from typing import TYPE_CHECKING

from dsgd.errors import bad_value

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

SPREADS = ("ci", "std", "range")
SMALLEST, LARGEST = 1e-4, 1e6  # numbers beyond them get a power of ten
MOST_DIGITS = 6


@dataclass(frozen=True)
class Unit:
    """A unit in which numbers are printed: a value is divided by `size`."""

    name: str = ""
    size: float = 1.0

    def after(self, text: str) -> str:
        """Return the label of an axis or a column with this unit."""
        return text + f" ({self.name})" if self.name and text else text


PLAIN, PERCENT = Unit(), Unit("%", 0.01)
BYTES = (PLAIN, Unit("kB", 1e3), Unit("MB", 1e6), Unit("GB", 1e9), Unit("TB", 1e12))


def bytes_unit(values: Iterable[float | None]) -> Unit:
    """Return the largest unit that the largest value fills."""
    most = max((value for value in values if value is not None), default=0.0)
    return next((unit for unit in reversed(BYTES) if most >= unit.size), PLAIN)


def check_spread(name: str, spread: str | None, allowed: Sequence[str] = SPREADS) -> None:
    """Raise KnobError for the parameter `name` unless the spread is allowed or None."""
    if spread is not None and spread not in allowed:
        raise bad_value(name, spread, f"{', '.join(allowed)} or none")


def printed(numbers: Sequence[tuple[float, float]]) -> list[str]:
    """Format means with their half-widths for one column: all have the same decimals, and a width of 0 is left out.

    The middle half-width has two digits, and no number has fewer than two. Without half-widths the middle number has
    three, and whole numbers have no decimals. Very small and very large numbers get their own power of ten.

    >>> printed([(92.59, 3.14), (95.93, 2.04), (10.0, 0.0)])
    ['92.6 ± 3.1', '95.9 ± 2.0', '10.0']
    >>> printed([(47.09376, 0), (141.28128, 0)]), printed([(0.0401, 0.0026), (3.21e-8, 4.4e-9)])
    (['47.1', '141.3'], ['0.0401 ± 0.0026', '(3.21 ± 0.44)e-8'])
    """
    ordinary = [number for number in numbers if not _size(number) or SMALLEST <= _size(number) < LARGEST]
    decimals = _decimals(ordinary)
    return [_fixed(*number, decimals) if number in ordinary else _scientific(*number) for number in numbers]


def printed_intervals(numbers: Sequence[tuple[float, float]]) -> list[str]:
    """Format differences with their half-widths for one column, as a signed mean and its limits.

    >>> printed_intervals([(-3.91, 2.1), (0.13, 0.6), (0.0, 0.0), (3.21e-8, 4.4e-9)])
    ['-3.91 [-6.01, -1.81]', '+0.13 [-0.47, 0.73]', '0', '+3.21e-08 [2.77e-08, 3.65e-08]']
    """
    ordinary = [number for number in numbers if SMALLEST <= _size(number) < LARGEST]
    fixed = f".{_decimals(ordinary)}f"
    texts = []
    for mean, half in numbers:
        form = fixed if (mean, half) in ordinary else ".2e"
        limits = f" [{mean - half:{form}}, {mean + half:{form}}]" if half else ""
        texts.append(f"{mean:+{form}}{limits}" if mean or half else "0")
    return texts


def _decimals(numbers: Sequence[tuple[float, float]]) -> int:
    sizes, halves = [size for size in map(_size, numbers) if size], [half for _, half in numbers if half]
    if not halves:
        whole = all(float(mean).is_integer() for mean, _ in numbers)
        return 0 if whole else max(0, 2 - _power(median_low(sizes)), 1 - _power(min(sizes)))
    usual = 1 - _power(median_low(halves))
    # One more decimal may keep a narrow interval visible; more would only add noise to all other cells.
    wanted = min(max(usual, -_power(min(halves))), usual + 1, MOST_DIGITS - 1 - _power(max(sizes)))
    return max(0, wanted, 1 - _power(min(sizes)))


def _fixed(mean: float, half: float, decimals: int) -> str:
    text = f"{mean:.{decimals}f}"
    text = text if float(text) else text.removeprefix("-")
    # A width below the last digit is rounded up: "± 0.00" would say that the runs agree.
    return f"{text} ± {max(half, 10.0**-decimals):.{decimals}f}" if half else text


def _scientific(mean: float, half: float) -> str:
    power = _power(_size((mean, half)))
    scaled = mean / 10.0**power, half / 10.0**power
    text = _fixed(*scaled, _decimals([scaled]))
    return f"({text})e{power}" if half else f"{text}e{power}"


def _size(number: tuple[float, float]) -> float:
    return max(abs(number[0]), number[1])


def _power(value: float) -> int:
    """Return the power of ten of a positive number's first digit, once it is rounded to three."""
    return int(f"{value:.2e}".partition("e")[2])
