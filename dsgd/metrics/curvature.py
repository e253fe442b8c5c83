"""Curvature of the training loss: largest Hessian eigenvalues, trace, and alignment with the replicas' covariance."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, ClassVar

from dsgd.ensemble.perturbations import RANK_TOLERANCE
from dsgd.errors import bad_value, check_least, check_most
from dsgd.metrics.consensus import equal_up_to_rounding
from dsgd.metrics.metric import Snapshot, Values, check_every
from dsgd.metrics.numerics.hessian import NUMBERS_AT_ONCE, Spectrum, top_eigenvalues, trace_samples
from dsgd.metrics.numerics.probe_loss import ProbeLoss, named, probe_losses
from dsgd.metrics.numerics.spread import Spread
from dsgd.statistics import t_interval

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True)
class Curvature:
    """Largest eigenvalues and trace of the loss's Hessian H, and its alignment with the replicas' covariance Xi.

    H is that of the training loss, in float64, at the mean model and at the twins. `lambda_max` is its largest
    eigenvalue. `hessian_eigenvalues` are the largest ones, descending; `hessian_residuals` bound their errors.
    `hessian_trace` has a 95 % interval `_lo`, `_hi`. Values of a twin start with its name. With the replicas'
    covariance Xi of rank r, d parameters and k eigenvalues:

    - `half_trace_h_xi` = tr(H Xi) / 2, exact: the theorem's regulariser, mean_j L(w_j) - L(mean) up to third order
    - `alignment` = tr(H Xi) / (Tr Xi lambda_max), at most 1; `alignment_normalised` = d tr(H Xi) / (Tr Xi tr H), 1 if
      Xi is independent of H
    - `effective_rank` = (Tr Xi)^2 / Tr Xi^2, from 1 to r
    - `span_overlap`, the mean share of a top eigenvector that lies in span{w_j - mean} (by chance r / d), and
      `xi_in_top`, the share of Tr Xi in the top eigenspace (by chance k / d); Dimlioglu & Choromanska 2026, arXiv
      2605.27739

    Quotients by Tr Xi are None if all replicas are equal up to rounding. They and `lambda_max` are None if no
    eigenvalue has converged.

    Parameters:

    - `examples`: the number of training examples for the loss, a fixed sample
    - `eigenvalues`: how many of the largest eigenvalues to compute
    - `probes`: the number of random vectors for the trace; 0 computes no trace
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True

    examples: int = 1000
    eigenvalues: int = 1
    probes: int = 32
    every: int | None = 0

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, examples=1, eigenvalues=1)
        check_most(self, eigenvalues=1000, probes=1_000_000)
        if self.probes < 0 or self.probes == 1:
            raise bad_value("probes", self.probes, "at least 2, or 0 for no trace")

    def __call__(self, snapshot: Snapshot) -> Values:
        values: Values = {}
        for name, loss in probe_losses(snapshot, self.examples).items():
            spectrum = top_eigenvalues(loss.hessian, self.eigenvalues, snapshot.seed)
            trace = self._trace(loss, spectrum, snapshot.seed)
            own = _of_spectrum(spectrum) | trace
            values |= {named(name, key): value for key, value in own.items()}
            if not name:
                values |= _of_spread(loss, spectrum, snapshot.params.matrix, trace.get("hessian_trace"))
        return values

    def try_out(self, snapshot: Snapshot) -> Values:
        """Take one product with the Hessian."""
        loss = probe_losses(snapshot, self.examples)[""]
        loss.hessian.products(loss.point[None])
        return {}

    def _trace(self, loss: ProbeLoss, spectrum: Spectrum, seed: int) -> dict[str, float | None]:
        if not self.probes:
            return {}
        samples = trace_samples(loss.hessian, self.probes, seed, spectrum.vectors)
        found = t_interval(samples.tolist())
        return {"hessian_trace": found.estimate, "hessian_trace_lo": found.lo, "hessian_trace_hi": found.hi}


def _of_spectrum(spectrum: Spectrum) -> Values:
    return {
        "lambda_max": float(spectrum.values[0]) if len(spectrum.values) else None,
        "hessian_eigenvalues": spectrum.values.tolist(),
        "hessian_residuals": spectrum.residuals.tolist(),
    }


def _of_spread(loss: ProbeLoss, spectrum: Spectrum, replicas: Tensor, trace: float | None) -> Values:
    import torch

    peers, d = loss.peers, loss.hessian.d
    spread, trace_h_xi = Spread(replicas, peers), 0.0
    for some in torch.eye(spread.n).split(max(1, NUMBERS_AT_ONCE // loss.network.size)):
        deviations = spread.offsets(some)
        if (
            peers.communicator
        ):  # each worker needs the whole direction for its examples; a sum of padded slices gives it
            width = deviations.shape[1]
            sides = peers.rank * width, (peers.size - 1 - peers.rank) * width
            deviations = peers.total(torch.nn.functional.pad(deviations, sides))[:, :d]
        trace_h_xi += float(loss.hessian.forms(deviations).sum()) / spread.n
    values: Values = {"half_trace_h_xi": trace_h_xi / 2}
    if equal_up_to_rounding(replicas, peers) or not len(spectrum.values):
        names = ("alignment", "alignment_normalised", "effective_rank", "span_overlap", "xi_in_top")
        return values | dict.fromkeys(names)
    # Xi has the nonzero eigenvalues of the Gram matrix over n, whose eigenvectors combine the deviations to its axes.
    variances, combinations = torch.linalg.eigh(spread.gram / spread.n)
    trace_xi, spanned = float(variances.sum()), variances > RANK_TOLERANCE * variances[-1]
    values["alignment"] = _quotient(trace_h_xi, trace_xi * float(spectrum.values[0]))
    if trace is not None:
        values["alignment_normalised"] = _quotient(d * trace_h_xi, trace_xi * trace)
    in_top = (combinations.T @ spread.along(spectrum.vectors)).square().sum(dim=1) / spread.n  # of each axis's variance
    return values | {
        "effective_rank": trace_xi**2 / float(variances.square().sum()),
        "span_overlap": float((in_top / variances)[spanned].sum()) / len(spectrum.values),
        "xi_in_top": float(in_top.sum()) / trace_xi,
    }


def _quotient(a: float, b: float) -> float | None:
    return a / b if b > 0 else None
