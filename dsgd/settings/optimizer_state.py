"""The values of a run's `optimizer_state`: which moments of the replicas' optimizers are mixed, and by what."""

from typing import NamedTuple


class Mixing(NamedTuple):
    """Moments are mixed `by_graph`, as the parameters are, or else averaged over all; the `first` ones too, or not."""

    by_graph: bool
    first: bool


LOCAL = "local"
RESET = "reset"
MIXINGS = {
    "mix": Mixing(by_graph=True, first=True),
    "average": Mixing(by_graph=False, first=True),
    "mix_second_moments": Mixing(by_graph=True, first=False),
    "average_second_moments": Mixing(by_graph=False, first=False),
}
