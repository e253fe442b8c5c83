"""Word the answer of a study by its verdicts, so that no conclusion is fixed text.

>>> from dsgd.study import at_most
>>> found = Verdicts.of([at_most("flatter", 1.25, 1.0, "ratio of the curvatures <= 1")])
>>> f"Gossip {found.verb('flatten', 'flatter')} the minimum (ratio {found.number('flatter')})."
'Gossip does not flatten the minimum (ratio 1.25).'
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from dsgd.statistics import Claim, judge

IRREGULAR = {"be": "is", "have": "has"}


class Verdicts:
    """The verdicts and estimates of a study's claims, by their names.

    Args:
        rows: The `claims` of a study's summary. `Verdicts.of` judges the claims themselves.
    """

    def __init__(self, rows: Iterable[Mapping[str, Any]]) -> None:
        self._rows = {row["name"]: row for row in rows}

    @classmethod
    def of(cls, claims: Sequence[Claim]) -> Verdicts:
        """Judge the claims. Give all claims of the study, because their number changes the verdicts."""
        return cls(one.row() for one in judge(claims))

    def count(self, verdict: str, *names: str) -> int:
        """Return how many of these claims have the verdict."""
        return sum(self._rows[name]["verdict"] == verdict for name in names)

    def hold(self, *names: str) -> bool:
        """Return True if all these claims are supported."""
        return self.count("supported", *names) == len(names)

    def verb(self, verb: str, *names: str) -> str:
        """Inflect a verb for a singular subject, and negate it as the verdicts on these claims require.

        "Refuted" means only that the value lies outside the claim's bounds, so a smaller effect may still exist. Your
        sentence should therefore name the bound, as in "does not lower the loss by 10 %", unless the bound is "no
        effect".

        Returns:
            For "lower": "lowers" if all claims are supported, "does not lower" if all are refuted, "does not always
            lower" if some are, and otherwise "is not shown to lower".
        """
        if self.hold(*names):
            return IRREGULAR.get(verb, verb + ("es" if verb.endswith(("s", "sh", "ch", "x", "o")) else "s"))
        if not (refuted := self.count("refuted", *names)):
            return f"is not shown to {verb}"
        negation = "not" if refuted == len(names) else "not always"
        return f"is {negation}" if verb == "be" else f"does {negation} {verb}"

    def estimates(self, *names: str) -> list[float]:
        """Return the estimates of those claims that have one."""
        return [estimate for name in names if (estimate := self._rows[name]["estimate"]) is not None]

    def number(self, *names: str, form: str = ".2f", times: float = 1.0) -> str:
        """Format the estimate of a claim, or the range of those of several.

        Args:
            names: The claims.
            form: The format of a number, such as "+.1f" for a difference.
            times: A factor, such as 100 for percent.
        """
        found = sorted(times * estimate for estimate in self.estimates(*names))
        # A value that rounds to zero has no sign.
        ends = [text if float(text := format(end, form)) else text.lstrip("+-") for end in found[:1] + found[-1:]]
        return " to ".join(dict.fromkeys(ends)) or "not available"
