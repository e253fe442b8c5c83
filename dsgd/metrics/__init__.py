"""Metrics: accuracy, consensus distance, sharpness, Hessian, calibration and others, one quantity a file."""

from dsgd.metrics.accuracy import Accuracy
from dsgd.metrics.class_accuracy import ClassAccuracy
from dsgd.metrics.consensus import Consensus
from dsgd.metrics.curvature import Curvature
from dsgd.metrics.drift import Drift
from dsgd.metrics.equivalence import Equivalence, probe
from dsgd.metrics.explained import Explained, gradients_needed
from dsgd.metrics.features import Features
from dsgd.metrics.gauges import Gauges
from dsgd.metrics.gauss_newton import GaussNewton
from dsgd.metrics.gradient_noise import GradientNoise
from dsgd.metrics.head_curvature import HeadCurvature
from dsgd.metrics.landscape import Landscape
from dsgd.metrics.merging import Merging
from dsgd.metrics.metric import Metric, MetricTraits, Snapshot, Split, StackSnapshot, Values
from dsgd.metrics.numerics.equivalence import gradient_comparison
from dsgd.metrics.numerics.hessian import Hessian, Spectrum, largest_ritz_value, top_eigenvalues, trace_samples
from dsgd.metrics.optimum import Optimum
from dsgd.metrics.perplexity import Perplexity
from dsgd.metrics.preconditioned import Preconditioned
from dsgd.metrics.regulariser import Regulariser
from dsgd.metrics.running_loss import RunningLoss
from dsgd.metrics.sharpness import Sharpness
from dsgd.metrics.smoothing import Smoothing
from dsgd.metrics.spectrum import SpectralDensity
from dsgd.metrics.stability import StabilityEdge
from dsgd.metrics.step_rule import StepRule
from dsgd.metrics.token_loss import TokenLoss
from dsgd.metrics.uncertainty import Uncertainty

METRICS: dict[str, type[Metric]] = {
    "consensus": Consensus,
    "accuracy": Accuracy,
    "class_accuracy": ClassAccuracy,
    "curvature": Curvature,
    "sharpness": Sharpness,
    "smoothing": Smoothing,
    "merging": Merging,
    "gradient_noise": GradientNoise,
    "equivalence": Equivalence,
    "landscape": Landscape,
    "gauges": Gauges,
    "uncertainty": Uncertainty,
    "stability_edge": StabilityEdge,
    "drift": Drift,
    "perplexity": Perplexity,
    "gauss_newton": GaussNewton,
    "features": Features,
    "preconditioned": Preconditioned,
    "explained": Explained,
    "running_loss": RunningLoss,
    "regulariser": Regulariser,
    "spectrum": SpectralDensity,
    "head_curvature": HeadCurvature,
    "optimum": Optimum,
    "token_loss": TokenLoss,
}

__all__ = [
    "METRICS",
    "Accuracy",
    "ClassAccuracy",
    "Consensus",
    "Curvature",
    "Drift",
    "Equivalence",
    "Explained",
    "Features",
    "Gauges",
    "GaussNewton",
    "GradientNoise",
    "HeadCurvature",
    "Hessian",
    "Landscape",
    "Merging",
    "Metric",
    "MetricTraits",
    "Optimum",
    "Perplexity",
    "Preconditioned",
    "Regulariser",
    "RunningLoss",
    "Sharpness",
    "Smoothing",
    "Snapshot",
    "SpectralDensity",
    "Spectrum",
    "Split",
    "StabilityEdge",
    "StackSnapshot",
    "StepRule",
    "TokenLoss",
    "Uncertainty",
    "Values",
    "gradient_comparison",
    "gradients_needed",
    "largest_ritz_value",
    "probe",
    "top_eigenvalues",
    "trace_samples",
]
