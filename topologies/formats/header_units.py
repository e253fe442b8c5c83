"""Read the unit in a column's header or in a matrix's corner, such as `LATENCY (MS)` or `rtt/usec`."""

from __future__ import annotations

import re
import unicodedata

from topologies.units import TIME, Quantity

TIME_WORDS = re.compile(r"(?:(n|nano)|(u|\N{GREEK SMALL LETTER MU}|micro)|(m|milli))?(?:s|secs?|seconds?)")
RATE_WORDS = re.compile(r"([kmgt]?)(bit|byte)s?(?:/s|/sec|ps)")
MEASURES = re.compile("lat|latency|latencies|(delay|rtt|ping|time|trip|unit)s?")
QUALIFIERS = re.compile(r"in|avg|average|mean|median|min|max|p\d+")
ALSO_WORDS = ("s", "us", "ns", "h", "min")  # as in Region(s), Region (US) and rtt_min


def standard_unit(written: str, quantity: Quantity) -> str | None:
    """Return a header's unit as `quantity` spells it; None if it is unknown, or may mean bits or bytes, like MBPS."""
    unit = "".join(written.removeprefix("in ").split())
    if unit in quantity.units:
        return unit
    if quantity is TIME:
        found = TIME_WORDS.fullmatch(unit.casefold())
        return ("s", "ns", "us", "ms")[found.lastindex or 0] if found else None
    if unit in ("mbps", "gbps"):
        return unit.capitalize()
    found = RATE_WORDS.fullmatch(unit.lower())
    return f"{found[1].upper()}{found[2]}/s" if found else None


def unit_in(header: str, quantity: Quantity) -> str | None:
    """Return the unit that a header has in brackets or as its last word; None if it has none for certain."""
    header = unicodedata.normalize("NFKC", header)  # full-width brackets
    bracketed = [(found.start(), found[1]) for found in re.finditer(r"[(\[]([^()\[\]]*)[)\]]", header)]
    endings = [(gap.start(), header[gap.end() :]) for gap in re.finditer(r"^|[\s_/,:.-]|(?<=[a-z])(?=[A-Z])", header)]
    for start, written in (*bracketed, *endings):
        before = [word for word in words_of(header[:start]) if not QUALIFIERS.fullmatch(word)]
        previous = before[-1] if before else ""
        word = written.removeprefix("in ").strip()
        is_amount = re.fullmatch(r"x?\d+", previous) and header[start:].strip() == word  # as in over 60 seconds
        is_name = not word.islower() and not header.isupper()  # as in Latency US
        if word == "min" or is_amount:
            continue
        if word.lower() in ALSO_WORDS and (is_name or not MEASURES.fullmatch(previous)):
            continue
        if unit := standard_unit(written, quantity):
            return unit
    return None


def words_of(header: str) -> list[str]:
    """Return a header's words in lower case, also those of `avgLatency` and `rtt_ms`."""
    return [word.lower() for word in re.split(r"[\W_]+|(?<=[a-z])(?=[A-Z])", header) if word]
