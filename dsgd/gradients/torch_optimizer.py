"""Use SAM and the other gradient methods in your own torch training script, as a wrapper around any optimizer."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import torch
from torch import nn
from torch.optim import Optimizer

from dsgd.declarations import declared
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.params import Layout, Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import When, as_memory
from dsgd.errors import InputError
from dsgd.gradients import Gradient
from dsgd.gradients.estimates import checked_estimate
from dsgd.gradients.gradient import GradientTraits
from dsgd.gradients.training import Training

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.ensemble.kernels import Criterion

Closure = Callable[[], Any]


def wrap(
    gradient: Gradient,
    module: nn.Module,
    base: Optimizer,
    *,
    seed: int = 0,
    class_counts: Tensor | None = None,
    lr_max: float = 0.0,
    lr_last: float = 0.0,
) -> Wrapped:
    """Use SAM or another gradient method in a torch training script, around any optimizer.

    Running statistics of normalisation layers change once per step, in the forward pass at the unperturbed parameters.
    Steps work inside `torch.autocast`. For 16-bit parameters the method computes in float32.

    Args:
        gradient: The method as an object of `dsgd.gradients`, such as `Sam(rho=0.05)`; not its name.
        module: The model, with all its parameters of one dtype on one device.
        base: The optimizer of the model's parameters. LBFGS is not supported.
        seed: The seed of methods that draw random numbers.
        class_counts: The number of training examples of each class, shape (classes,); needed by `ImbSam`.
        lr_max: The largest learning rate of the training; needed by `Gsam` if its radius follows the learning rate.
        lr_last: The last learning rate, for the same purpose.

    Returns:
        An optimizer that steps along the method's gradients. See `Wrapped.step`. Learning rate schedulers accept it or
        `base`, since both share their parameter groups.

    Raises:
        ValueError: The method needs a value that is missing, or the optimizer does not belong to the module.

    >>> import torch
    >>> import dsgd
    >>> from dsgd.gradients import Sam
    >>> model = torch.nn.Linear(4, 3)
    >>> optimizer = dsgd.wrap(Sam(rho=0.05), model, torch.optim.SGD(model.parameters(), lr=0.1))
    >>> loss = optimizer.step(torch.randn(8, 4), torch.zeros(8, dtype=torch.int64))
    """
    return Wrapped(gradient, module, base, seed, class_counts, lr_max, lr_last)


def _training_by(base: Optimizer) -> Training:
    """Describe a script's training. Its optimizer counts as SGD if all parameters take the same undamped step."""
    if type(base) is torch.optim.SGD:
        steps = {(float(g["lr"]), g["momentum"], g["nesterov"], g["dampening"]) for g in base.param_groups}
        _, momentum, nesterov, dampening = steps.pop()
        if not steps and not dampening:
            return Training(momentum=momentum, nesterov=nesterov)
    return Training(optimizer=type(base).__name__, momentum=None)


class Wrapped(Optimizer):
    """The optimizer that `dsgd.wrap` returns.

    `state_dict` holds the state of `base`, the gradient method's state and the step count.

    Attributes:
        param_groups: The parameter groups, which it shares with the wrapped optimizer.

    >>> import torch
    >>> import dsgd
    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = dsgd.wrap(dsgd.gradients.Sam(rho=0.05), model, torch.optim.AdamW(model.parameters()))
    >>> x, y = torch.randn(8, 4), torch.randn(8, 1)
    >>> def closure():
    ...     optimizer.zero_grad()
    ...     loss = torch.nn.functional.mse_loss(model(x), y)
    ...     loss.backward()
    ...     return loss
    >>> loss = optimizer.step(closure)
    """

    _step_supports_amp_scaling = True  # GradScaler then sets `found_inf` before it calls `step`

    def __init__(
        self,
        gradient: Gradient,
        module: nn.Module,
        base: Optimizer,
        seed: int,
        class_counts: Tensor | None,
        lr_max: float,
        lr_last: float,
    ) -> None:
        if isinstance(base, torch.optim.LBFGS):
            raise InputError(
                "got LBFGS, which asks for the loss itself between its own steps; expected another optimizer"
            )
        if declared(GradientTraits, gradient).follows_lr and not lr_max > 0:
            raise InputError(
                "got no learning rates, which this method follows; expected the greatest and the last, lr_max and "
                "lr_last"
            )
        stepped = {id(p) for group in base.param_groups for p in group["params"]}
        named = {name: p for name, p in module.named_parameters() if id(p) in stepped}
        if len(named) < len(stepped):
            raise InputError(
                "got an optimizer with parameters that the module does not have; expected one of this module"
            )
        if len({(p.dtype, p.device) for p in named.values()}) > 1:
            raise InputError(
                "got parameters of several dtypes or devices; expected a module of one dtype on one device"
            )
        within = declared(GradientTraits, gradient).within
        self._method = within(_training_by(base)) if within else gradient
        super().__init__(base.param_groups, base.defaults)
        self.base, self.param_groups, self.state = base, base.param_groups, base.state
        self.gradient, self._seed, self._span = gradient, seed, (lr_max, lr_last)
        self._within = Within(module, named, class_counts)
        self._steps, self._memory = 0, as_memory(self._method.init(self._within.read()))

    def step(self, closure: Any = None, y: Tensor | None = None) -> Any:
        """Take a step, on a mini-batch `step(x, y)` or on a closure's loss `step(closure)`.

        A closure clears the gradients, computes the loss, calls its `backward()` and returns it. It is called more than
        once. Methods that need single examples accept mini-batches only, and a `GradScaler` cannot be combined with a
        closure.

        Args:
            closure: The closure; or the inputs x (B, ...), for the mean cross entropy of the module's outputs (B,
                classes).
            y: The labels (B,) of a mini-batch.

        Returns:
            The loss. For most methods it is the loss before the step.
        """
        if y is None and vars(self).pop("found_inf", None) is not None:
            raise InputError(
                "GradScaler.step: got a wrapped optimizer and no mini-batch; expected optimizer.step(closure), without "
                "the scaler, which cannot unscale the gradients that the closure leaves. Autocast to bfloat16 needs "
                "no scaler; with float16 let the closure divide its gradients by scaler.get_scale()"
            )
        if closure is None or (y is None and not callable(closure)):
            raise InputError("a wrapped optimizer asks for the loss more than once; give step a closure, or x and y")
        objective = OfClosure(self._within, closure) if y is None else OfExamples(self._within, closure, y)
        p, at = self._within.read(), When(self._steps, self.param_groups[0]["lr"], *self._span)
        noise = Noise(self._steps, ((self._seed, 0),))
        with self._within.visit(p, objective.look):
            found = checked_estimate(self._method, self._method.estimate(objective, p, noise, self._memory, at), p)
        self._within.set_gradients(found.grads)
        self.base.step()
        torch.clear_autocast_cache()
        self._steps, self._memory = self._steps + 1, as_memory(found.memory)
        return found.loss[0]

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        if hasattr(self, "_within"):
            raise InputError("got new parameters for a wrapped optimizer; expected all of them in the base: wrap anew")
        super().add_param_group(param_group)

    def zero_grad(self, set_to_none: bool = True) -> None:
        self.base.zero_grad(set_to_none)

    def state_dict(self) -> dict[str, Any]:
        memory = {name: tensor.clone() for name, tensor in self._memory.items()}
        return {"base": self.base.state_dict(), "gradient": memory, "steps": self._steps}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        if set(state_dict.get("gradient", {"none": None})) != set(self._memory):
            raise InputError("got the state of another gradient method; expected that of the one it was saved from")
        self.base.load_state_dict(state_dict["base"])
        self.param_groups, self.state = self.base.param_groups, self.base.state
        self._memory = {name: state_dict["gradient"][name].to(own) for name, own in self._memory.items()}
        self._steps = state_dict["steps"]


@dataclass
class Within:
    """A module's parameters as one row of numbers, and its losses at other rows.

    Rows of 16-bit parameters are float32: in float16 the squares of small gradients are 0, and so is `TINY`.
    """

    module: nn.Module
    named: Mapping[str, nn.Parameter]
    class_counts: Tensor | None
    unused: set[str] = field(default_factory=set)
    clean: Params | None = None  # set while running statistics are still to be updated in this step

    @property
    def layout(self) -> Layout:
        return Layout(tuple(self.named), tuple(tuple(p.shape) for p in self.named.values()))

    def read(self) -> Params:
        """Return a copy of the parameters."""
        return self._row([p.detach() for p in self.named.values()])

    def _row(self, leaves: Iterable[Tensor]) -> Params:
        row = torch.cat([leaf.reshape(-1) for leaf in leaves])[None]
        return Params(at_least_float32(row), self.layout)

    def write(self, p: Params) -> None:
        """Set the parameters to p, and drop autocast's cached copies, which would be used otherwise."""
        with torch.no_grad():
            for name, own in self.named.items():
                own.copy_(p[name][0])
        torch.clear_autocast_cache()

    @contextmanager
    def visit(self, p: Params, look: Callable[[], Any]) -> Iterator[None]:
        """Restore the parameters to p after the block, by copy.

        Running statistics are updated once, in a pass on the whole mini-batch at p: one of the block's, or else `look`.
        """
        self.clean = p if any(True for _ in self.module.buffers()) else None
        try:
            yield
            if self.clean is not None:
                with self.at(p):
                    look()
        finally:
            self.clean = None
            self.write(p)

    def set_gradients(self, grads: Params) -> None:
        """Store the gradients. A parameter that the loss does not depend on gets none, so the optimizer skips it."""
        for name, own in self.named.items():
            own.grad = None if name in self.unused else grads[name][0].to(own.dtype, copy=True)

    def gradients(self) -> Params:
        """Return the gradients of the last backward pass."""
        self.unused = {name for name, own in self.named.items() if own.grad is None}
        return self._row(torch.zeros_like(p) if p.grad is None else p.grad for p in self.named.values())

    @contextmanager
    def at(self, p: Params, whole: bool = True) -> Iterator[None]:
        """Evaluate the module at p.

        Its buffers change only in the first such block at the parameters on the `whole` batch.
        """
        self.write(p)
        moves = whole and self.clean is not None and torch.equal(p.matrix, self.clean.matrix)
        self.clean = None if moves else self.clean
        kept = {} if moves else {name: buffer.clone() for name, buffer in self.module.named_buffers()}
        try:
            yield
        finally:
            with torch.no_grad():
                for name, buffer in self.module.named_buffers():
                    if name in kept:
                        buffer.copy_(kept[name])


@dataclass(frozen=True)
class OfClosure:
    """The loss that a closure computes, without access to single examples."""

    within: Within
    closure: Closure

    def loss_and_grad(self, p: Params, weights: Tensor | None = None) -> tuple[Tensor, Params]:
        if weights is not None:
            self._needs_examples()
        return _row_by_row(self._one, p, None)

    def _one(self, p: Params, weights: Tensor | None) -> tuple[Tensor, Params]:
        with self.within.at(p), torch.enable_grad():
            self.within.module.zero_grad()
            loss = self.closure()
        if all(own.grad is None for own in self.within.named.values()):
            raise InputError(
                "got a closure that left no gradients; expected one that calls backward() on the loss that it returns"
            )
        return torch.as_tensor(loss).detach(), self.within.gradients()

    def look(self) -> None:
        """Run one forward pass to update the running statistics."""
        with torch.enable_grad():
            self.closure()

    def joint(self) -> OfClosure:
        return self

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return self._needs_examples()

    def _needs_examples(self) -> Any:
        raise InputError("got step(closure); expected step(x, y), since this method looks at single examples")


@dataclass(frozen=True)
class OfExamples:
    """The mean loss of the module's outputs on a mini-batch, as an objective of one row."""

    within: Within
    inputs: Tensor
    labels: Tensor
    criterion: Criterion | None = None
    whole: bool = True

    def look(self) -> None:
        """Run one forward pass to update the running statistics."""
        with torch.no_grad():
            self.within.module(self.inputs)

    @property
    def x(self) -> Tensor:
        return self.inputs[None]

    @property
    def y(self) -> Tensor:
        return self.labels[None]

    @property
    def size(self) -> int:
        return len(self.labels)

    def logits(self, p: Params) -> Tensor:
        """Return outputs (rows, B, classes), at least float32, because methods compare almost equal predictions."""
        rows = []
        for row in range(p.rows):
            with self.within.at(p.row(row), self.whole), torch.no_grad():
                rows.append(self.within.module(self.inputs))
        return at_least_float32(torch.stack(rows))

    def losses(self, p: Params) -> Tensor:
        return torch.stack([self._losses(outputs) for outputs in self.logits(p)])

    def loss(self, p: Params) -> Tensor:
        return self.losses(p).mean(dim=1)

    def loss_and_grad(self, p: Params, weights: Tensor | None = None) -> tuple[Tensor, Params]:
        return _row_by_row(self._one, p, weights)

    def _one(self, p: Params, weights: Tensor | None) -> tuple[Tensor, Params]:
        with self.within.at(p, self.whole), torch.enable_grad():
            self.within.module.zero_grad()
            losses = self._losses(self.within.module(self.inputs))
            loss = losses.mean() if weights is None else (losses * weights).sum()
            loss.backward()
        return loss.detach(), self.within.gradients()

    def _losses(self, outputs: Tensor) -> Tensor:
        if self.criterion:
            return self.criterion(outputs, self.labels)
        return nn.functional.cross_entropy(outputs, self.labels, reduction="none")

    def joint(self) -> OfExamples:
        return self

    def part(self, start: int, stop: int) -> OfExamples:
        whole = self.whole and (start, stop) == (0, len(self.labels))
        return replace(self, inputs=self.inputs[start:stop], labels=self.labels[start:stop], whole=whole)

    @property
    def noise_shape(self) -> tuple[int, ...]:
        return tuple(self.inputs.shape[1:])

    def noised(self, noise: Tensor) -> OfExamples:
        return replace(self, inputs=self.inputs + noise[0], whole=False)

    def under(self, criterion: Criterion) -> OfExamples:
        return replace(self, criterion=criterion)

    def in_step(self, during: Pass) -> OfExamples:
        """Return the same objective: the module keeps its buffers itself, and draws from torch's generator."""
        return self

    def class_counts(self, of: str) -> Tensor:
        if self.within.class_counts is None:
            raise InputError(
                "class_counts: got none; expected the number of training examples of each class, which this method uses"
            )
        counts = torch.as_tensor(self.within.class_counts, device=self.labels.device)
        if counts.dim() != 1 or int(self.labels.max()) >= len(counts) or (counts < 0).any():
            raise InputError(
                f"class_counts: got shape {tuple(counts.shape)}; expected one number, at least 0, for each class, of "
                f"which a label is {int(self.labels.max())}"
            )
        return counts[None]


def at_least_float32(numbers: Tensor) -> Tensor:
    return numbers.to(torch.promote_types(numbers.dtype, torch.float32))


def _row_by_row(
    one: Callable[[Params, Tensor | None], tuple[Tensor, Params]], p: Params, weights: Tensor | None
) -> tuple[Tensor, Params]:
    found = [one(p.row(row), None if weights is None else weights[row]) for row in range(p.rows)]
    return torch.stack([loss for loss, _ in found]), p.like(torch.cat([grads.matrix for _, grads in found]))
