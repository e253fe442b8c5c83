"""Let one elementwise optimizer of `torch.optim` step many replicas at once.

It treats every number alone, so a block (replicas, numbers) of a parameter can stand for the parameter. The arithmetic
is torch's own, and the memory has the names and shapes that `torch_optim` gives it for single replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from typing import TYPE_CHECKING, Any, NamedTuple

from dsgd.ensemble import blocks
from dsgd.ensemble.alignment import aligned, all_aligned
from dsgd.ensemble.params import Params
from dsgd.ensemble.state import Memory
from dsgd.ensemble.threads import over_parts
from dsgd.optim.torch_moments import memory_of, place_of, step_with, stores_of

if TYPE_CHECKING:
    from torch import Tensor

ELEMENTWISE = {"SGD", "Adam", "AdamW", "Adamax", "NAdam", "RAdam", "RMSprop", "Adagrad", "Adadelta", "Rprop", "ASGD"}
COUNTERS = {"step", "mu_product", "eta", "mu"}  # the keys of their states that have one number per parameter
# A fused kernel's rounding depends on a number's position in the tensor, and both options put the counters on the GPU.
GPU_OPTIONS = ("fused", "capturable")
GPU_CALLS = 8  # a GPU copies all that a call reads, and these copies must stay below one ensemble

Build = Callable[[int], tuple[Any, list["Tensor"]]]  # returns a row's new optimizer and its parameters


class _Block(NamedTuple):
    """Some numbers of the parameter at `place`, in replicas whose counters are equal."""

    place: int
    rows: slice
    columns: slice


def may_be_elementwise(create: object) -> bool:
    """False if `create` is known to return another optimizer, without calling it."""
    kind = _class_of(create)
    return kind is None or _is_elementwise(kind)


def drop_gpu_options(optimizer: Any) -> None:
    """Turn off the options that keep a new optimizer from stepping many replicas at once."""
    dropped = [key for key in GPU_OPTIONS if any(group.get(key) for group in optimizer.param_groups)]
    if not (dropped and _is_unmodified(optimizer)):
        return
    for group, key in product(optimizer.param_groups, dropped):
        group[key] = None  # fused=False would also turn off `foreach`
    for state in optimizer.state.values():
        if "step" in state:  # Adagrad's constructor has made its counters
            state["step"] = state["step"].new_zeros((), device="cpu")


def step_stacked(
    create: object, build: Build, p: Params, change: Tensor, memory: Memory, moments: Memory
) -> Memory | None:
    """Step all replicas and return their states. Return None, and change nothing, if they must step one by one.

    Args:
        create: The user's class or function, which `build` calls.
        build: Creates a row's optimizer.
        p: The parameters.
        change: The gradients (rows, d), which the update overwrites.
        memory: The states after an earlier step, which are overwritten; empty before the first step.
        moments: These replace the moments that the optimizer computes.
    """
    first = build(0)
    if not _is_unmodified(first[0]):
        return None
    block = blocks.BLOCK if memory else blocks.BLOCK // 2  # a first step also holds the states that torch creates
    if not memory:
        memory = _initial_memory(build, p.rows, alike=_class_of(create) is not None)
    if not _fits(first[0], memory, p):
        return None
    stack = _Stack(p, change, memory, moments)
    stretches = stack.stretches()
    if change.is_cuda and 2 * len(stretches) > p.rows:  # blocks of single rows would take more launches
        return None
    most = max(blocks.BLOCK, p.layout.d, change.numel() // GPU_CALLS) if change.is_cuda else block
    calls = [*_calls(p.layout.sizes, stretches, most)]

    def part(start: int, stop: int) -> None:
        optimizer, leaves = build(0) if start else first
        groups = _groups_by_place(optimizer, leaves)
        for call in calls[start:stop]:
            stack.step(optimizer, groups, call)

    if blocks.is_one_block(change):
        part(0, len(calls))
    else:
        over_parts(part, len(calls))
    return dict(sorted(stack.after.items(), key=lambda entry: place_of(entry[0])[0]))


def _initial_memory(build: Build, rows: int, alike: bool) -> Memory:
    """Return the options and states of new optimizers. Unless they are `alike`, each may have read its parameters."""
    import torch

    if alike:
        starts = [memory_of(stores_of(*build(0)))] * rows
    else:
        starts = [memory_of(stores_of(*build(row))) for row in range(rows)]
    return {name: torch.stack([start[name] for start in starts]) for name in starts[0]}


@dataclass
class _Stack:
    """The tensors of one step as matrices (rows, numbers), by the place of their parameter."""

    p: Params
    change: Tensor
    memory: Memory
    moments: Memory

    def __post_init__(self) -> None:
        sizes = self.p.layout.sizes
        self.after = dict(self.memory)
        self._weights = self.p.matrix.split_with_sizes(sizes, dim=1)
        self._changes = self.change.split_with_sizes(sizes, dim=1)
        self._states: list[dict[str, Tensor]] = [{} for _ in sizes]
        self._replacements: list[dict[str, Tensor]] = [{} for _ in sizes]
        self._counter_names: list[dict[str, str]] = [{} for _ in sizes]
        for name, tensor in self.memory.items():
            place, key = place_of(name)
            if place >= len(sizes):
                continue
            if key in COUNTERS:
                self._counter_names[place][key] = name
                self.after[name] = tensor.clone()  # each block of a long row starts from the old count
                continue
            self.after[name] = tensor.contiguous()
            self._states[place][key] = self.after[name].view(self.p.rows, sizes[place])
        for name, moment in self.moments.items():
            place, key = place_of(name)
            self._replacements[place][key] = moment.reshape(self.p.rows, sizes[place])

    def stretches(self) -> list[tuple[int, int]]:
        """Return the start and stop of consecutive rows with equal counters. Churn and asynchrony make several."""
        counters = []
        for names in self._counter_names:
            counters += [self.memory[name].tolist() for name in names.values()]
        by_row = [*zip(*counters, strict=True)]
        starts = [row for row in range(1, len(by_row)) if by_row[row] != by_row[row - 1]]
        return [*pairwise([0, *starts, self.p.rows])]

    def step(self, optimizer: Any, groups: list[list[dict[str, Any]]], call: list[_Block]) -> None:
        """Make these blocks the optimizer's parameters, step it, and store their updates and states."""
        import torch

        for group in optimizer.param_groups:
            group["params"] = []
        optimizer.state.clear()
        tensors = []
        replacements = {}
        for number, (place, rows, columns) in enumerate(call):
            weights = self._weights[place][rows, columns]
            change = self._changes[place][rows, columns]
            leaf = weights.clone()
            leaf.grad = aligned(change)
            for group in groups[place]:
                group["params"].append(leaf)
            views = {key: matrix[rows, columns] for key, matrix in self._states[place].items()}
            state = optimizer.state[leaf] = all_aligned(views)
            for key, name in self._counter_names[place].items():
                state[key] = torch.select_copy(self.memory[name], 0, rows.start)
            for key, matrix in self._replacements[place].items():
                replacements[f"{number} tensor {key}"] = matrix[rows, columns]
            tensors.append((leaf, weights, change, views, state))

        if replacements:
            step_with(optimizer, [*optimizer.state.values()], replacements)
        else:
            optimizer.step()

        for (place, rows, columns), (leaf, weights, change, views, state) in zip(call, tensors, strict=True):
            torch.sub(leaf, weights, out=change)
            for key, tensor in state.items():
                if key in COUNTERS:
                    self._room(place, key, tensor, ())[rows] = tensor
                elif tensor is not views.get(key):
                    moment = self._room(place, key, tensor, self.p.layout.shapes[place])
                    moment.view(self.p.rows, -1)[rows, columns] = tensor

    def _room(self, place: int, key: str, like: Tensor, shape: tuple[int, ...]) -> Tensor:
        """Return all replicas' tensor (rows, *shape) of a state. In the first step, the quickest thread creates it."""
        name = f"{place} tensor {key}"
        if name not in self.after:
            self.after.setdefault(name, like.new_empty(self.p.rows, *shape))
        return self.after[name]


def _calls(sizes: tuple[int, ...], stretches: list[tuple[int, int]], most: int) -> Iterator[list[_Block]]:
    """Cut the parameters into blocks, and yield those of each call of `step`: at most `most` numbers together."""
    call: list[_Block] = []
    taken = 0
    for place, size in enumerate(sizes):
        height = max(1, most // max(1, size))
        for start, stop in stretches:
            for rows, columns in product(_slices(start, stop, height), _slices(0, size, most)):
                numbers = (rows.stop - rows.start) * (columns.stop - columns.start)
                if taken + numbers > most:
                    yield call
                    call, taken = [], 0
                call.append(_Block(place, rows, columns))
                taken += numbers
    yield call


def _slices(start: int, stop: int, length: int) -> list[slice]:
    return [slice(low, min(stop, low + length)) for low in range(start, stop, length)]


def _groups_by_place(optimizer: Any, leaves: list[Tensor]) -> list[list[dict[str, Any]]]:
    """Return the groups that hold each parameter. One that the optimizer leaves out has none."""
    groups: dict[int, list[dict[str, Any]]] = {id(leaf): [] for leaf in leaves}
    for group in optimizer.param_groups:
        for leaf in group["params"]:
            groups[id(leaf)].append(group)
    return [*groups.values()]


def _class_of(create: object) -> type | None:
    """Return the class that `create` instantiates; None for a function."""
    kind = create.func if isinstance(create, partial) else create
    return kind if isinstance(kind, type) else None


def _is_elementwise(kind: type) -> bool:
    from torch import optim

    return kind.__name__ in ELEMENTWISE and kind is vars(optim)[kind.__name__]


def _is_unmodified(optimizer: Any) -> bool:
    """True for an elementwise optimizer whose step runs no user's code, which would expect a replica's parameters."""
    if not _is_elementwise(type(optimizer)) or any(map(callable, vars(optimizer).values())):
        return False
    try:
        from torch.optim.optimizer import _global_optimizer_post_hooks, _global_optimizer_pre_hooks

        own_hooks = optimizer._optimizer_step_pre_hooks or optimizer._optimizer_step_post_hooks
    except ImportError, AttributeError:  # a later torch may rename these
        return False
    return not (own_hooks or _global_optimizer_pre_hooks or _global_optimizer_post_hooks)


def _fits(optimizer: Any, memory: Memory, p: Params) -> bool:
    """True if all replicas have this optimizer's options, counters on the host, and moments like their parameters."""
    shapes = p.layout.shapes
    options = {}
    for place, group in enumerate(optimizer.param_groups, len(shapes)):
        for key, value in group.items():
            if key != "lr" and type(value) in (bool, int, float):
                options[place, key] = [value] * p.rows

    stored = {}
    for name, tensor in memory.items():
        place, key = place_of(name)
        if place < len(shapes) and key not in COUNTERS:
            if tensor.shape[1:] != shapes[place]:
                return False
        elif place < len(shapes) and type(optimizer).__name__ == "ASGD":  # torch itself waits for its counters
            continue
        elif tensor.is_cuda:  # comparing the replicas would wait for the GPU
            return False
        elif place >= len(shapes):
            stored[place, key] = tensor.tolist()
    return stored == options
