"""Stale gossip: with `max_staleness` the replicas do not wait for each other's messages."""

from dsgd.stepping.modifiers.modifier import Keeps, Modifier

STALE_MESSAGES = Modifier(
    "max_staleness",
    "a limit on staleness",
    lambda run: run.max_staleness is not None,
    keeps=Keeps.GRADIENT | Keeps.UPDATE | Keeps.IN_PLACE | Keeps.ABSENCE | Keeps.STALENESS | Keeps.PLANNING,
    refusals={
        Keeps.ASYNCHRONY: lambda run: (
            "got a limit with ad_psgd, whose pairs average at once; expected no max_staleness, or algorithm=consensus"
        )
    },
    caveat=lambda run: {"stale messages": "The theorem assumes that all replicas mix their current parameters."},
)
