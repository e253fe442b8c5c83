"""Refuse runs whose workers must draw the same random numbers on different GPU models.

Once a tensor fills the GPU, torch's draws depend on its multiprocessors (`calc_execution_policy` in torch's
DistributionTemplates.h).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from dsgd.ensemble.kernels import Network
from dsgd.errors import KnobError
from dsgd.gradients.decor import Decor
from dsgd.metrics import Explained
from dsgd.training.run import Run


@dataclass(frozen=True)
class GpuModel:
    """A kind of GPU. Equal ones draw the same numbers, whatever their names and memories."""

    name: str = field(compare=False)
    multiprocessors: int
    capability: tuple[int, int]


def model_of(gpu: int) -> GpuModel:
    """Return the model of the GPU with this number."""
    import torch

    card = torch.cuda.get_device_properties(gpu)
    return GpuModel(card.name, card.multi_processor_count, (card.major, card.minor))


def check_same_draws(run: Run, network: Network, models: Sequence[GpuModel]) -> None:
    """Raise KnobError if the run would give wrong numbers on workers with these GPUs."""
    distinct = dict.fromkeys(models)
    if len(distinct) > 1 and (shared := _shared_draws(run, network)):
        names = " and ".join(model.name for model in distinct)
        raise KnobError(
            "backend",
            f"got GPUs of several models ({names}), which draw different {shared}; expected one model: "
            "select it by backend.labels on Ray, or else by CUDA_VISIBLE_DEVICES",
        )


def _shared_draws(run: Run, network: Network) -> str:
    """Name the random numbers that must cancel between workers; empty if the run has none."""
    method = run.gradient
    if isinstance(method, Decor) and method.edge_noise_std != 0 and method.threat_model != "central":
        return "edge noise for decor"
    draws = network.verdict.habits.random if network.verdict else network.random
    if draws and any(isinstance(metric, Explained) for metric in run.metrics):
        return "dropout masks for the metric explained"
    return ""
