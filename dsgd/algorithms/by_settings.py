"""D-SGD and its exact relatives by two settings, for sweeps over both."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd.algorithms.algorithm import Algorithm, Step
from dsgd.algorithms.corrections import ExactDiffusion, Extra
from dsgd.algorithms.orders import AdaptThenCombine, Consensus
from dsgd.algorithms.tracking import Diging, GradientTracking
from dsgd.errors import bad_value

if TYPE_CHECKING:
    from dsgd.ensemble.params import Params
    from dsgd.ensemble.state import Memory, State

NAMED: dict[str, dict[str, type[Algorithm]]] = {
    "consensus": {"none": Consensus, "exact": Extra, "tracking": Diging},
    "adapt_then_combine": {"none": AdaptThenCombine, "exact": ExactDiffusion, "tracking": GradientTracking},
}


@dataclass(frozen=True)
class DSgd:
    """D-SGD or one of its five relatives, selected by update order and bias correction.

    A run records the selected algorithm by its own name, under which its equations stand.

    - `order`: consensus mixes the parameters, adapt_then_combine the update too
    - `correction`: none; exact, which gives extra and exact_diffusion; or tracking, which gives diging and
      gradient_tracking
    """

    order: str = "consensus"
    correction: str = "none"

    def __new__(cls, order: str = "consensus", correction: str = "none") -> Algorithm:  # type: ignore[misc]
        """Return the algorithm itself."""
        if order not in NAMED:
            raise bad_value("order", order, f"one of {', '.join(NAMED)}")
        if correction not in NAMED[order]:
            raise bad_value("correction", correction, f"one of {', '.join(NAMED[order])}")
        return NAMED[order][correction]()

    if TYPE_CHECKING:

        def init(self, p: Params) -> Memory: ...
        def advance(self, state: State, step: Step) -> State: ...
