"""Let any optimizer of `torch.optim`, or one written like them, update the replicas, each with a state of its own.

The state lives in the run's memory, so checkpoints and backends carry it. An optimizer is created for each replica and
step, given that state, and asked for one step. `torch_stacks` steps the elementwise ones.
"""

from __future__ import annotations

from bdb import BdbQuit
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from threading import Lock
from types import ModuleType
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.alignment import aligned_parts, all_aligned
from dsgd.ensemble.blocks import is_one_block, over_pieces
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.params import Layout, Params, Scaled
from dsgd.ensemble.state import Memory, storage_of
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.optim.moments import Replace
from dsgd.optim.spare import NOTHING, Spare, room
from dsgd.optim.torch_moments import has_buffer, memory_of, moments_in, step_with, stores_of
from dsgd.optim.torch_stacks import GPU_OPTIONS, drop_gpu_options, may_be_elementwise, step_stacked

if TYPE_CHECKING:
    from torch import Tensor

Create = Callable[..., Any]  # (parameters, lr) -> torch.optim.Optimizer
Options = dict[str, bool | int | float | str | list[int] | list[float] | tuple[float, ...] | None]

NUMBERS: dict[str, Callable[[Any], Any]] = {"bool": bool, "int": int, "float": float}
SOME_LR = 1e-3
TRIAL_STEPS, TRIAL_SIDE = 7, 3
OWN_LR = (
    "got a learning rate of the optimizer's own; expected that of the run, or a multiple of it: "
    "give the learning rate to the run, as lr=..., and not to the optimizer"
)


class _Unset(float):
    """The `lr` of a schedule that was given none. It works as 0.1, but a run knows it by identity, and replaces it."""

    def __reduce__(self) -> str:
        return "UNSET_LR"


UNSET_LR: float = _Unset(0.1)


@dataclass(frozen=True)
class TorchOptimizer:
    """An optimizer of `torch.optim` by name. Elementwise ones, such as Adam, update many replicas at once.

    - `kind`: the name of its class, such as RMSprop
    - `options`: its arguments by name, except the learning rate
    """

    kind: str = "Adam"
    options: Options = field(default_factory=dict, hash=False)

    in_place = True

    def __post_init__(self) -> None:
        if "lr" in self.options:
            raise KnobError("options", OWN_LR)

    def init(self, p: Params) -> Memory:
        _try_out(self._creator(), self.kind, p.layout)
        return {}

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        return _stepped(self._creator(), grads, memory, p, lr, spare)

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        return _stepped_with(self._creator(), grads, memory, p, lr, put)

    def _creator(self) -> Create:
        from torch import optim

        return partial(subclass(optim, optim.Optimizer, self.kind), **self.options)


@dataclass(frozen=True)
class OwnOptimizer:
    """The torch optimizer that `create(parameters, lr=lr)` returns. `dsgd.Run` makes it of the class or function."""

    of: str
    sha256: str
    create: Create = field(repr=False, compare=False)

    in_place = True

    def __post_init__(self) -> None:
        if isinstance(self.create, partial) and "lr" in self.create.keywords:
            raise KnobError("optimizer", OWN_LR)

    def init(self, p: Params) -> Memory:
        _try_out(self.create, self.of, p.layout)
        return {}

    def update(
        self, grads: Params, memory: Memory, p: Params, lr: float, spare: Spare = NOTHING
    ) -> tuple[Scaled, Memory]:
        return _stepped(self.create, grads, memory, p, lr, spare)

    def update_with(self, grads: Params, memory: Memory, p: Params, lr: float, put: Replace) -> tuple[Scaled, Memory]:
        return _stepped_with(self.create, grads, memory, p, lr, put)


def sgd_options(optimizer: object) -> Mapping[str, Any] | None:
    """Return the arguments of torch's SGD, given by its name, its class or a `partial`; None for other optimizers."""
    import torch

    if type(optimizer) is TorchOptimizer and optimizer.kind.lower() == "sgd":
        return optimizer.options
    if type(optimizer) is not OwnOptimizer:
        return None
    create = optimizer.create if isinstance(optimizer.create, partial) else partial(optimizer.create)
    return create.keywords if create.func is torch.optim.SGD else None


def subclass(module: ModuleType, base: type[Any], name: str) -> Create:
    """Return the module's public subclass of `base` with this name, in any letter case. Nothing else can be named."""
    public = {key: one for key, one in vars(module).items() if isinstance(one, type) and not key.startswith("_")}
    known = {key: one for key, one in public.items() if issubclass(one, base) and one is not base}
    for key, one in known.items():
        if key.lower() == name.lower():
            return one
    raise bad_value("kind", name, f"one of {', '.join(known)}")


def _stepped_with(
    create: Create, grads: Params, memory: Memory, p: Params, lr: float, put: Replace
) -> tuple[Scaled, Memory]:
    """Step to learn the new moments, and again if `put` replaces some."""
    step = partial(_stepped, create, grads, memory, p, lr)
    own, held = step(), dict[str, "Tensor"]()
    first, second = moments_in(own[1], len(p))
    if second and has_buffer(first):
        # RMSprop's momentum takes in the gradient after the division, so its new value needs the replaced divisor.
        held = dict(put({}, second))
        own = step(moments=held) if held else own
        first, second = moments_in(own[1], len(p))[0], {}
    if not (moments := put(first, second)):
        return own
    del own, first, second
    return step(moments={**held, **moments})


def _stepped(
    create: Create,
    grads: Params,
    memory: Memory,
    p: Params,
    lr: float,
    spare: Spare = NOTHING,
    moments: Memory | None = None,
) -> tuple[Scaled, Memory]:
    """Return what one step adds to each replica, and the states after it. `moments` replace those that it computes."""
    import torch

    # Torch's optimizers may write to states and gradients, and they step the parameters, which others still read.
    change = grads.matrix if spare.grads else room(grads.matrix, spare=False).copy_(grads.matrix)
    if not spare.memory:
        memory = {key: tensor.clone() for key, tensor in memory.items()}

    def build(row: Tensor, gradient: Tensor) -> tuple[Any, list[Tensor]]:
        leaves = _leaves(p.layout, row, gradient)
        optimizer = create(leaves, lr=lr or SOME_LR)  # some refuse 0, where a warm-up may begin
        drop_gpu_options(optimizer)
        for group in optimizer.param_groups if lr == 0 else ():
            group["lr"] = 0.0
        return optimizer, leaves

    if may_be_elementwise(create):
        after = step_stacked(create, lambda i: build(p.matrix[i], change[i]), p, change, memory, moments or {})
        if after is not None:
            return Scaled(p.like(change), 1.0), after
    states = _States(memory, change)

    def step(i: int, row: Tensor) -> None:
        optimizer, leaves = build(row, change[i])
        stores = stores_of(optimizer, leaves)
        before = {key: tensor[i] for key, tensor in states.before.items()}
        _restore(stores, all_aligned(before), _kept_on_host(optimizer, leaves))
        if moments:
            step_with(optimizer, stores, {key: tensor[i] for key, tensor in moments.items()})
        else:
            optimizer.step()
        states.keep(i, memory_of(stores), before)
        if row.is_cuda:
            torch.cat([leaf.detach().flatten() for leaf in leaves], out=row)

    def alone(i: int) -> None:
        step(i, row := p.matrix[i].clone())
        torch.sub(row, p.matrix[i], out=change[i])

    if is_one_block(p.matrix):
        for i, row in enumerate(new := p.matrix.clone()):
            step(i, row)
        torch.sub(new, p.matrix, out=change)
    else:
        over_pieces(alone, range(p.rows))
    return Scaled(p.like(change), 1.0), states.after()


class _States:
    """The states of all replicas' optimizers, tensors (rows, ...) by name. A step overwrites those from `before` it."""

    def __init__(self, before: Memory, gradients: Tensor) -> None:
        self.before, self._rows, self._device = before, len(gradients), gradients.device
        self._gradients = storage_of(gradients)  # the update takes their place
        self._tensors: dict[str, Tensor] = {}
        # Single numbers are stacked at the end: counters and options on the host, where reading them costs no wait.
        self._numbers: list[dict[str, Tensor]] = [{} for _ in range(self._rows)]
        self._names: list[str] = []
        self._lock = Lock()

    def keep(self, i: int, state: Mapping[str, Tensor], before: Mapping[str, Tensor]) -> None:
        """Store a replica's state after its step; `before` are the views that its optimizer was given."""
        if i == 0:
            self._names = [*state]
        moved = {}
        for key, value in state.items():
            if value.dim() == 0:
                self._numbers[i][key] = value.clone() if storage_of(value) == self._gradients else value
            elif key in before and _place(value) == _place(before[key]):
                self._tensors[key] = self.before[key]
            else:
                moved[key] = value
        # An optimizer may pass a tensor on to another key, so all are read before the first is overwritten.
        old = {storage_of(tensor) for tensor in before.values()} if moved else set()
        moved = {key: one.clone() if storage_of(one) in old else one for key, one in moved.items()}
        for key, value in moved.items():
            self._room(key, value)[i] = value

    def after(self) -> Memory:
        """Return the states after all replicas' steps."""
        import torch

        numbers = {key: torch.stack([own[key] for own in self._numbers]) for key in self._numbers[0]}
        return {key: numbers[key] if key in numbers else self._tensors[key] for key in self._names}

    def _room(self, key: str, value: Tensor) -> Tensor:
        with self._lock:
            if key not in self._tensors:
                old, shape = self.before.get(key), (self._rows, *value.shape)
                fits = old is not None and (old.shape, old.dtype) == (shape, value.dtype)
                self._tensors[key] = self.before[key] if fits else value.new_empty(shape, device=self._device)
            return self._tensors[key]


def _place(tensor: Tensor) -> tuple[object, ...]:
    """Return what is equal for two views of the very same numbers."""
    return tensor.data_ptr(), tensor.shape, tensor.stride(), tensor.dtype


def _leaves(layout: Layout, row: Tensor, gradient: Tensor) -> list[Tensor]:
    """Return parameters that share the row's memory, and whose gradients share that of `gradient`; on a GPU, copies."""
    leaves = [leaf.detach().requires_grad_() for leaf in aligned_parts(layout, row)]
    for leaf, part in zip(leaves, aligned_parts(layout, gradient), strict=True):
        leaf.grad = part
    return leaves


def _counted_on_device(optimizer: Any, leaves: list[Tensor]) -> set[int]:
    """Return the places of the parameters whose `step` torch keeps on their device. It counts the others on the CPU."""
    groups = (group for group in optimizer.param_groups if group.get("fused") or group.get("capturable"))
    theirs = {id(leaf) for group in groups for leaf in group["params"]}
    return {place for place, leaf in enumerate(leaves) if id(leaf) in theirs}


def _kept_on_host(optimizer: Any, leaves: list[Tensor]) -> set[tuple[int, str]]:
    """Return the places and keys of the counters that torch reads on the host. A resume has put them on the GPU."""
    from torch.optim import NAdam

    keys = ("step", "mu_product") if isinstance(optimizer, NAdam) else ("step",)
    return {(place, key) for place in {*range(len(leaves))} - _counted_on_device(optimizer, leaves) for key in keys}


def _restore(stores: list[dict[str, Any]], saved: Mapping[str, Tensor], on_host: set[tuple[int, str]]) -> None:
    for name, tensor in saved.items():
        place, kind, key = name.split(" ", 2)
        if key in GPU_OPTIONS:  # a checkpoint may hold one that this optimizer has dropped
            continue
        if kind in NUMBERS:
            stores[int(place)][key] = NUMBERS[kind](tensor.item())
        else:
            stores[int(place)][key] = tensor.cpu() if (int(place), key) in on_host else tensor


def _check_parameters(optimizer: Any, given: list[Tensor], name: str) -> None:
    """Raise KnobError if the optimizer holds other parameters than it was given: the replicas would never train."""
    held = {id(leaf) for group in optimizer.param_groups for leaf in group["params"]}
    if others := held - {*map(id, given)}:
        wanted = "groups of those in its first argument, which belong to a replica, in the order of model.parameters()"
        raise KnobError(
            "optimizer", f"got {name}, which holds {len(others)} parameters that it was not given; expected {wanted}"
        )


def _check_shapes(create: Create, name: str, layout: Layout, failure: str) -> None:
    """Raise KnobError if one parameter's shape causes a trial's `failure`, whose text describes a trial tensor."""
    import torch

    def failure_with(shape: tuple[int, ...]) -> str | None:
        try:
            create([torch.zeros(shape, dtype=torch.float64, requires_grad=True)], lr=SOME_LR)
        except Exception as error:
            return str(error)
        return None

    if failure_with((TRIAL_SIDE, TRIAL_SIDE)) is not None:
        return
    for parameter, shape, small in zip(layout.names, layout.shapes, small_layout(layout).shapes, strict=True):
        if failure_with(small) == failure:
            got = f"{name} for the parameter {parameter} of shape {tuple(shape)}"
            wanted = f"only parameters that {name} accepts, such as matrices; select them with optimizer=grouped"
            raise KnobError("optimizer", f"got {got}; expected {wanted}")


def small_layout(layout: Layout) -> Layout:
    """Return the same names and axes with a few numbers, for a trial."""
    return Layout(layout.names, tuple(tuple(min(side, TRIAL_SIDE) for side in shape) for shape in layout.shapes))


def _try_out(create: Create, name: str, layout: Layout) -> None:
    """Raise InputError unless some steps on small tensors end where those of one lasting optimizer do."""
    import torch

    small = small_layout(layout)
    with drawing(0, torch.device("cpu")):
        start, *gradients = torch.randn(1 + TRIAL_STEPS, 1, small.d, dtype=torch.float64)
        p, leaves = Params(start.clone(), small), _leaves(small, start[0], start[0].clone())
        memory: Memory = {}
        try:
            lasting, slower = (create(leaves, lr=lr) for lr in (SOME_LR, SOME_LR / 2))
            _check_parameters(lasting, leaves, name)
            drop_gpu_options(lasting)
            for gradient in gradients:
                change, memory = _stepped(create, p.like(gradient), memory, p, SOME_LR)
                p = p + change
                for leaf, part in zip(leaves, small.leaves(gradient[0]).values(), strict=True):
                    leaf.grad = part
                lasting.step()
        except KnobError, BdbQuit:
            raise
        except Exception as error:
            _check_shapes(create, name, layout, str(error))
            wanted = "a torch optimizer that is created by (parameters, lr=...) and steps without a closure"
            raise InputError(f"got {name}, which fails ({type(error).__name__}: {error}); expected {wanted}") from error
    if any(one["lr"] == other["lr"] != 0 for one, other in zip(lasting.param_groups, slower.param_groups, strict=True)):
        raise InputError(OWN_LR)
    if not torch.allclose(p.matrix, start, rtol=0, atol=1e-10):
        wanted = "one that draws nothing, and remembers only tensors and numbers in `state` and `param_groups`"
        raise InputError(f"got {name}, whose steps cannot be repeated from its state; expected {wanted}")
