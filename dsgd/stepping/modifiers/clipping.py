"""Gradient clipping: each replica limits the norm of its gradient before the optimizer gets it."""

from dsgd.stepping.modifiers.modifier import Keeps, Modifier

CLIPPING = Modifier(
    "clip_norm",
    "clipping",
    lambda run: run.clip_norm,
    keeps=(
        Keeps.GOSSIP
        | Keeps.UPDATE
        | Keeps.SHORTCUTS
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
    caveat=lambda run: {
        "clipping": f"Each replica clips its gradient to a norm of {run.clip_norm:g}; the fraction explained "
        "is that of unclipped gradients."
    },
)
