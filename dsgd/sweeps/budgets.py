"""The SAM family for comparisons at one budget of gradients: each method's cost, and the radii to tune."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from dsgd.gradients import GRADIENTS, Gradient
from dsgd.sweeps.results.results import Measured
from dsgd.sweeps.tuning import choose_rate

Knobs = tuple[float, float]  # learning rate and radius


@dataclass(frozen=True)
class Method:
    """A gradient by its name, its cost in gradients a step, and the radii that are tuned with the learning rate.

    `parameters` follow from the radius, the replica's mini-batch and the number of training examples. On the ring,
    whose mini-batches are small and whose gradients are long, radii are `on_ring` times as large.
    """

    name: str
    cost: float = 2
    radii: tuple[float, ...] = (0.05, 0.2, 0.6)
    parameters: Callable[[float, int, int], Mapping[str, object]] = lambda rho, batch, examples: {"rho": rho}
    on_ring: float = 0.3

    def gradient(self, rho: float, batch: int, examples: int) -> Gradient:
        """Return the method at a radius, for a replica's mini-batch and a number of training examples."""
        return GRADIENTS[self.name](**(self.parameters(rho, batch, examples) if self.radii else {}))


TOWARDS_NOISE = (0.3, 1.5, 6.0)  # directions that are not the gradient's have larger radii
WITH_FORWARD = 2 + 2 / 3  # a pass forward is a third of a gradient: the pass backward is twice as dear
FACTORS = (3.0, 30.0, 300.0)
OF_RING = "N(0,Xi)"
METHODS = {
    "SGD": Method("plain", 1, ()),
    "random": Method("random_direction", 1, TOWARDS_NOISE, on_ring=1),
    "average": Method("average_direction", 1, TOWARDS_NOISE, on_ring=1),
    OF_RING: Method("weight_diversity", 2, ()),
    "SAM": Method("sam"),
    "USAM": Method("usam"),
    "unified": Method("unified_sam"),
    "m-SAM": Method("m_sam", parameters=lambda rho, batch, _: {"rho": rho, "m": max(1, batch // 4)}),
    "ASAM": Method("asam", 2, (0.3, 1.0, 2.0), on_ring=1),
    "FisherSAM": Method("fisher_sam", parameters=lambda rho, *_: {"gamma": rho}),
    "GSAM": Method("gsam", parameters=lambda rho, *_: {"rho_max": rho, "rho_min": rho / 2}),
    "LookSAM": Method("look_sam", 1 + 1 / 5, parameters=lambda rho, *_: {"rho": rho, "k": 5}),
    "VaSSO": Method("vasso"),
    "SSAM": Method("ssam"),
    "ImbSAM": Method("imb_sam", 3, parameters=lambda rho, _, examples: {"rho": rho, "eta": examples / 10}),
    "CSAM": Method("csam"),
    "TRAM": Method("tram", WITH_FORWARD, FACTORS, lambda rho, *_: {"d_scale": rho}, 1),
    "TRAM-x": Method("tram", WITH_FORWARD, FACTORS, lambda rho, *_: {"d_scale": rho, "target": "input"}, 1),
}
TERMS = {  # for the definitions of a report
    "budget": "gradients of a mini-batch that a run may take; a method's steps are budget / cost, and so is its cosine",
    "cost": "gradients per step; a forward pass alone counts as a third of one",
    "rho": "the radius, of TRAM the factor d_scale of its divergence",
    "SGD-half": "SGD with half of the budget, as many steps as SAM takes, tuned for itself",
    "average, N(0,Xi)": "average-direction SAM with an isotropic Gaussian, and with the replicas' own covariance Xi",
    "LookSAM": "with k = 5; GSAM with rho_min = rho / 2; m-SAM with four parts per mini-batch",
    "ImbSAM": "with the classes below the mean number of training examples as its tail",
    "TRAM, TRAM-x": "by the predictions of the step before, and by those of inputs with noise",
}


def best_knobs(points: Measured) -> Knobs:
    """Return the best of each radius's best rate, by the accuracies in percent of runs with the setting `knobs`.

    It stays within the grid and ignores failures, so that all methods get as many pairs.
    """
    scores: dict[float, dict[float, list[float | None]]] = {}
    for key, value in points.values.items():
        lr, rho = key["knobs"]
        scores.setdefault(rho, {}).setdefault(lr, []).append(value)
    choices = {rho: choose_rate(by_rate, untrained=10.0, margin=False) for rho, by_rate in scores.items()}
    means = {(choice.rate, rho): choice.means[choice.rate] for rho, choice in choices.items()}
    return max(sorted(means), key=means.__getitem__)


def shown_knobs(tuned: Knobs, tried: Sequence[Knobs]) -> list[str | None]:
    """Return the learning rate and the radius, with a star at an end of what was tried; None if there is no radius."""
    columns = zip(tuned, zip(*tried, strict=True), strict=True)
    return [f"{knob:g}{'*' * (knob in (min(all_), max(all_)))}" if any(all_) else None for knob, all_ in columns]
