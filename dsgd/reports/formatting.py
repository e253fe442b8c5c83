"""Format numbers, durations and formulas as text, in the same way for pages and for the terminal."""

from __future__ import annotations

import html
import math
import re
from typing import TYPE_CHECKING, Any

from dsgd.errors import one_line

if TYPE_CHECKING:
    from collections.abc import Mapping

Cell = str | float | int | list[float] | None

LEAST_DECIMALS, MOST_DECIMALS, MOST_DIGITS = 2, 6, 4
HUGE = 1e12  # such as the loss of a run that is about to diverge
RAISED = str.maketrans("-0123456789", "⁻⁰¹²³⁴⁵⁶⁷⁸⁹")
GREEK = {"Xi": "Ξ", "sigma": "σ", "delta": "δ", "eta": "η"}
BOUND = "\u00a0"  # a non-breaking space
SIGNS = {"+-": "±", "<=": "≤", ">=": "≥", "-": "−"}
SIGNS |= {" +- ": f"{BOUND}±{BOUND}", " - ": f"{BOUND}− ", " * ": f"{BOUND}· ", " x ": f"{BOUND}×{BOUND}"}
SIGNS |= {" to ": f"{BOUND}to{BOUND}", " %": f"{BOUND}%", "%": f"{BOUND}%", " ": BOUND}
CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\ud800-\udfff\ufffe\uffff]")
TYPED = re.compile(
    rf"(?<![A-Za-z])(?:{'|'.join(GREEK)})(?![A-Za-z])(?![\w/-]{{0,80}}\.[a-z]{{2}})"  # not in delta.csv
    r"| \+- |\+-|<=|>=| [-*] |(?<=\d) (?:x|to) (?=\d)|(?<=\d) ?%(?!\w)|(?<=\d) (?=(?:s|min|h|[kMGT]?B)\b)"
    r"|(?<![\w-])-(?=[\d.])"  # a hyphen before a number is a minus
    r"|\^(?P<power>-?\d+)"
)


def symbols(text: str) -> str:
    """Replace ASCII in formulas by typographic symbols: `lr^2 +- 0.1` becomes lr² ± 0.1.

    Lines do not break before a symbol, nor between a number and its unit.
    """
    return TYPED.sub(_symbol, text)


def _symbol(found: re.Match[str]) -> str:
    return found["power"].translate(RAISED) if found["power"] else (GREEK | SIGNS)[found[0]]


def plain_lines(text: str) -> str:
    """Escape unprintable characters in each line of the text, as `one_line` does."""
    return "\n".join(map(one_line, text.split("\n")))


def without_controls(text: str) -> str:
    """Escape control characters and others that no drawing or page can contain; keep the line breaks."""
    return CONTROLS.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def plain(text: object) -> str:
    """Put `text` on one line, with Markdown and HTML markup escaped."""
    escaped = html.escape(" ".join(without_controls(str(text)).split()), quote=False)
    # An underscore after a letter or a digit begins no emphasis, so most names stay as they are.
    return re.sub(r"[\\`*\[\]|#~$]|(?<![^\W_])_", r"\\\g<0>", escaped)


def duration(seconds: float) -> str:
    """Format a duration: 7.4 s, 34 s, 3 min 05 s, 2 h 10 min."""
    if round(seconds) < 60:
        return f"{round(seconds, 1):g} s" if seconds < 10 else f"{seconds:.0f} s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes} min {rest:02d} s" if minutes < 60 else f"{minutes // 60} h {minutes % 60:02d} min"


def written(claim: Mapping[str, Any]) -> dict[str, str]:
    """Format a claim's `estimate`, `interval`, `half_width` and `margin`, all with the same number of decimals.

    The half-width has two significant digits, the largest number at most four, and there are at least two decimals.
    Missing values are empty.
    """
    lo, hi = claim["ci"] or (None, None)
    half = None if lo is None or hi is None else (hi - lo) / 2
    shown = decimals([value for value in (claim["estimate"], lo, hi) if value is not None] or [0.0], half)
    texts = {"estimate": claim["estimate"], "lo": lo, "hi": hi, "half_width": half, "margin": claim.get("margin")}
    found = {name: "" if value is None else fixed(value, shown) for name, value in texts.items()}
    return found | {"interval": "" if half is None else f"[{found['lo']}, {found['hi']}]"}


def decimals(values: list[float], half_width: float | None) -> int:
    """Choose the number of decimals for the numbers of one estimate."""
    most = MOST_DIGITS - 1 - _magnitude(max(map(abs, values)))
    return max(LEAST_DECIMALS, min(most, 1 - _magnitude(half_width) if half_width else most))


def fixed(value: float, shown: int) -> str:
    """Format `value` with `shown` decimals, or in powers of ten if that is too long; never as a negative zero."""
    text = f"{value:.{shown}f}" if shown <= MOST_DECIMALS and abs(value) < HUGE else f"{value:.{MOST_DIGITS - 1}g}"
    return text.removeprefix("-") if not float(text) else text


def _magnitude(value: float) -> int:
    """Return the power of ten of a number's first digit; 0 for 0."""
    return math.floor(math.log10(value)) if value else 0


def number(value: Cell) -> str:
    """Format a cell: four significant digits, integers in full, a dash for a missing value."""
    if isinstance(value, list):
        return f"[{', '.join(map(number, value))}]"
    if value is None or value != value:
        return "–"
    if isinstance(value, bool | str):
        return str(value)
    return (str(value) if isinstance(value, int) else f"{value:.4g}").replace("-", "−")
