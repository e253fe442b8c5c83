"""Chosen peers: an algorithm with `chooses_peers` decides in each step which edges of the graph carry messages."""

from dsgd.errors import bad_value
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.spec import RunSpec
from dsgd.stepping.modifiers.modifier import Keeps, Modifier, needs_synchrony


def _check_moments(run: RunSpec) -> None:
    if run.optimizer_state in MIXINGS and run.algorithm_traits.chooses_peers:
        wanted = "local with an algorithm that chooses its peers, since the moments would reach other nodes too"
        raise bad_value("optimizer_state", run.optimizer_state, wanted)


CHOSEN_PEERS = Modifier(
    "algorithm",
    "an algorithm that chooses its peers",
    lambda run: run.algorithm_traits.chooses_peers,
    keeps=Keeps.GRADIENT | Keeps.UPDATE | Keeps.IN_PLACE | Keeps.ABSENCE | Keeps.PLANNING,
    refusals={
        Keeps.STALENESS: needs_synchrony("chooses_peers", "whose messages leave unasked", "all neighbours"),
    },
    check=_check_moments,
    caveat=lambda run: {"chosen peers": "The theorem assumes a mixing matrix that does not depend on the replicas."},
)
