"""Compare repeated builds of a user's model: they should have one architecture, and weights that follow the seed."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from dsgd.checks.fit import SMALL
from dsgd.data import DataSet
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.ensemble.modules.verdict import listed
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.ensemble.rng import stream_key
from dsgd.learning_task.pretraining import Scratch
from dsgd.learning_task.task import module_for
from dsgd.models.model import Model, is_users
from dsgd.models.own import Own, sharing
from dsgd.settings.spec import RunSpec

if TYPE_CHECKING:
    from torch import nn

SAMPLED = 16  # numbers per parameter


@dataclass(frozen=True)
class _Summary:
    """A module's layers and parameter shapes in words, and some values of each trained parameter."""

    architecture: list[str]
    samples: dict[str, str]


@dataclass
class _Watched:
    """A model that notes if its constructor seeds torch's global generator."""

    model: Model
    smooth: bool = False
    reseeds: bool = False

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        import torch

        seed = torch.initial_seed()
        module = self.model.build(shape, classes)
        self.reseeds = torch.initial_seed() != seed
        return module


def build_and_compare(run: RunSpec, data: DataSet, start: Scratch) -> nn.Module:
    """Return the run's initial module. Warn if another seed gives another architecture, or the same random weights."""
    is_instance = isinstance(run.model, Own) and run.model.module is not None
    if is_instance or not is_users(run.model):
        return start.start(sharing(run.model), data, run.seed)

    model = _Watched(run.model)
    module = start.start(model, data, run.seed)
    affected = _expected_to_differ(run, start)
    is_small = sum(tensor.numel() for tensor in tensors_of(module).values()) <= SMALL
    if is_small:
        _compare(_summary(module), partial(module_for, run.model, data), affected)
        # A constructor may initialize layers that all its modules share, so the last build has the run's seed.
        with _extra_builds():
            start.start(model, data, run.seed)
    elif affected and model.reseeds:
        first = _summary(module)
        del module  # one large module at a time
        _compare(first, partial(module_for, run.model, data), affected)
        module = start.start(model, data, run.seed)
    return module


def _expected_to_differ(run: RunSpec, start: Scratch) -> str | None:
    """Name the models that the user expects to have different initial weights, if there are any."""
    if run.starts != "same":
        return f"all replicas, despite starts={run.starts},"
    # A run does not know the other runs. But of several seeds, at least one is not the default.
    if run.seed != 0 and start.seed is None:
        return "runs with different seeds"
    return None


@contextmanager
def _extra_builds() -> Iterator[None]:
    """Seed builds that the run does not need, and ignore their warnings and errors."""
    import torch

    try:
        with drawing(stream_key(0, "repeated build"), torch.device("cpu")), filtered_warnings("ignore"):
            yield
    except Exception as error:
        if is_fatal(error):
            raise


def _compare(first: _Summary, create: Callable[[], nn.Module], affected: str | None) -> None:
    problem = None
    with _extra_builds():
        problem = _problem(first, create, affected)
    if problem:
        warnings.warn(f"model: {problem}", stacklevel=1)


def _problem(first: _Summary, create: Callable[[], nn.Module], affected: str | None) -> str | None:
    second = _summary(create())
    for one, other in zip_longest(first.architecture, second.architecture, fillvalue="nothing"):
        if one != other:
            return (
                f"got different architectures from two builds ({one}, then {other}), so runs may train different "
                "models; expected a constructor that draws no sizes and changes no shared state, such as a list in a "
                "default argument"
            )

    equal = [name for name, sample in first.samples.items() if sample == second.samples[name]]
    if not (affected and equal):
        return None
    # Loaded and constant weights are equal too, but they stay so with other random numbers.
    third = _summary(_with_other_draws(create))
    drawn = [name for name in equal if first.samples[name] != third.samples[name]]
    if not drawn:
        return None
    return (
        f"got a constructor that sets its own seed, so {affected} get equal initial weights in {listed(drawn)}; "
        "remove its call of manual_seed: dsgd seeds every build"
    )


def _summary(module: nn.Module) -> _Summary:
    import torch
    from torch.nn.parameter import is_lazy

    # Lazy and sparse parameters are left to the module check, which explains what it cannot train.
    leaves = {name: leaf for name, leaf in module.named_parameters() if not is_lazy(leaf)}
    architecture = [f"{name} of shape {tuple(leaf.shape)}" for name, leaf in leaves.items()]
    architecture += [f"a layer {type(layer).__name__}" for layer in module.modules()]
    samples = {}
    for name, leaf in leaves.items():
        is_dense = type(leaf.data) is torch.Tensor and leaf.layout == torch.strided and not leaf.is_meta
        if leaf.requires_grad and is_dense:
            values = leaf.detach().flatten()
            # The sum tells sparse initializations apart, whose sampled values may all be 0.
            samples[name] = repr((values[:SAMPLED].tolist(), values.sum().item()))
    return _Summary(architecture, samples)


def _with_other_draws(create: Callable[[], nn.Module]) -> nn.Module:
    """Build a module, skipping a random number before each torch call, so that even a fixed seed gives other draws."""
    import torch

    class Skipping(torch.overrides.TorchFunctionMode):
        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            kwargs = kwargs or {}
            generator = kwargs.get("generator") or torch.default_generator
            torch.rand(1, generator=generator, device=generator.device)
            return func(*args, **kwargs)

    with Skipping():
        return create()
