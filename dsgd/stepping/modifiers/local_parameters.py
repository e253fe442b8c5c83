"""Local parameters, such as a personal head: they take the optimizer's steps, and are never sent."""

from dsgd.algorithms.local_parameters import KeepingLocal
from dsgd.stepping.modifiers.modifier import Keeps, Modifier

LOCAL_PARAMETERS = Modifier(
    "local_parameters",
    "local parameters",
    lambda run: run.local_parameters,
    keeps=(
        Keeps.GRADIENT
        | Keeps.UPDATE
        | Keeps.IN_PLACE
        | Keeps.STACKING
        | Keeps.CORRECTIONS
        | Keeps.TWINS
        | Keeps.ABSENCE
        | Keeps.ASYNCHRONY
        | Keeps.STALENESS
        | Keeps.STRAGGLERS
        | Keeps.PLANNING
    ),
    algorithm=lambda run, inner: KeepingLocal(inner, run.local_parameters, run.n),
    caveat=lambda run: {
        "local parameters": "Gossip never mixes the local parameters, and the theorem assumes small deviations."
    },
)
