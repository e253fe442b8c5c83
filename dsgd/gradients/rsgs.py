"""Reliable surrogate gap minimisation (RSGS) on entropies, without labels: our interpretation of an abstract.

The abstract is that of Yu, Lu & Zhang 2025, arXiv 2506.05736; this is no reproduction. It combines GSAM (arXiv
2203.08065, algorithm 1) with the entropies and filters of SAR (Niu et al. 2023, arXiv 2302.12400).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, ClassVar, Literal

from dsgd.ensemble.objective import Objective
from dsgd.ensemble.params import TINY, Params, leaves_of, moved, norm, normalisation_names
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import Memory, When
from dsgd.errors import bad_value, check_least
from dsgd.gradients.ascent import without_across
from dsgd.gradients.gradient import Estimate, check_choice

if TYPE_CHECKING:
    from torch import Tensor

Adapts = Literal["all", "normalisation"]


@dataclass(frozen=True)
class Rsgs:
    """Adapt a trained model without labels: GSAM on the entropy of its confident predictions.

    g = h' - alpha h_perp, as in GSAM, for the mean entropy of the confident predictions: those whose entropy is below
    `margin` ln(classes). h is its gradient at w, h' that at w + rho h / |h| over the examples that are still confident
    there. Without any confident example the gradient is 0, as for most untrained models.

    - `rho`: the length of the perturbation
    - `alpha`: the weight of GSAM's gap; 0 gives SAR, and with rho = 0 and an infinite margin Tent
    - `margin`: the largest entropy of a confident prediction, as a share of ln(classes)
    - `scale`: a factor on the model's outputs
    - `adapts`: change all parameters ("all"), or only those of normalisation layers ("normalisation")

    The metric `gauges` reports the share of examples used, |e| as `length`, and their entropy at w + e.
    """

    row_wise: ClassVar[bool] = True
    lr_by_row: ClassVar[bool] = True
    cost: ClassVar[str] = "2 and 2 forward passes"
    classifies: ClassVar[bool] = True

    rho: float = 0.05
    alpha: float = 0.1
    margin: float = 0.4
    scale: float = 1.0
    adapts: Adapts = "all"

    def __post_init__(self) -> None:
        check_least(self, rho=0, alpha=0, margin=0)
        if not self.scale > 0:
            raise bad_value("scale", self.scale, "a number above 0")
        check_choice("adapts", self.adapts, Adapts)

    @cached_property
    def entropy(self) -> Entropy:
        return Entropy(self.scale)

    def init(self, p: Params) -> Memory:
        self._adapted(p)
        return {}

    def estimate(self, objective: Objective, p: Params, noise: Noise, memory: Memory, at: When) -> Estimate:
        unlabelled, adapted = objective.under(self.entropy), self._adapted(p)
        sure = self._sure(objective, p)
        loss, g = unlabelled.loss_and_grad(p, mean_over(sure, p.matrix))
        g = _only(g, adapted)
        scale = self.rho / (norm(g) + TINY)
        worst = moved(p, g, scale)
        still = sure & self._sure(objective, worst)
        entropy, perturbed = unlabelled.loss_and_grad(worst, mean_over(still, p.matrix))
        perturbed = _only(perturbed, adapted)
        grads = without_across(g, perturbed, self.alpha) if self.alpha else perturbed
        any_sure = still.any(dim=1)
        if any_sure.is_cuda or not any_sure.all():  # a look at a GPU costs more than the product
            grads = grads * any_sure.to(p.matrix.dtype)
        kept = still.to(p.matrix.dtype).mean(dim=1, keepdim=True)
        length = (scale * norm(g)).unsqueeze(1)
        return Estimate(loss, grads, memory, {"kept": kept, "length": length, "entropy": entropy.unsqueeze(1)})

    def _sure(self, objective: Objective, p: Params) -> Tensor:
        """Return a mask (rows, B) of the examples whose entropy is below the margin."""
        outputs = objective.logits(p)
        return self.entropy(outputs, objective.y) < self.margin * math.log(outputs.shape[-1])

    def _adapted(self, p: Params) -> Tensor | None:
        """Return a mask of the d parameters that change; None: all."""
        if self.adapts == "all":
            return None
        names = normalisation_names(p)
        if not names:
            raise bad_value("adapts", "normalisation", "all: the model has no normalisation layers")
        return leaves_of(p, names)


@dataclass(frozen=True)
class Entropy:
    """The entropy (..., B) of the predictions from outputs (..., B, classes) times `scale`."""

    scale: float = 1.0

    def __call__(self, outputs: Tensor, y: Tensor) -> Tensor:
        log_p = (self.scale * outputs).log_softmax(dim=-1)
        return -(log_p.exp() * log_p).sum(dim=-1)


def mean_over(chosen: Tensor, like: Tensor) -> Tensor:
    """Return weights (rows, B) that turn a sum into the mean over the chosen examples; 0 if there are none."""
    weights = chosen.to(like.dtype)
    return weights / weights.sum(dim=1, keepdim=True).clamp(min=1)


def _only(g: Params, chosen: Tensor | None) -> Params:
    return g if chosen is None else g.like(g.matrix.where(chosen, 0.0))
