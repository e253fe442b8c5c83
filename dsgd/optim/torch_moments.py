"""Let a torch optimizer step with other moments than its own.

Its `step` takes in the gradient and moves the parameters in one call. So it is called twice from the same state. The
first call yields the new moments. In the second, each write to a moment is replaced by the value that it shall have.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.state import Memory
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor

# The keys from which torch's optimizers make their divisor. Centered RMSprop subtracts the square of `grad_avg`.
SECOND = {"exp_avg_sq", "max_exp_avg_sq", "exp_inf", "square_avg", "grad_avg", "acc_delta", "sum"}
SECOND |= {"row_var", "col_var", "variance"}
FIRST = {"exp_avg", "momentum_buffer"}

Place = tuple[int, str]  # the number of a parameter, and a key of its state


def place_of(name: str) -> Place:
    """Return the place of a name in the memory, such as "0 tensor exp_avg"."""
    place, _, key = name.split(" ", 2)
    return int(place), key


def stores_of(optimizer: Any, leaves: list[Tensor]) -> list[dict[str, Any]]:
    """Return the states of an optimizer's parameters, and then its groups, in the order of their places."""
    return [*(optimizer.state[leaf] for leaf in leaves), *optimizer.param_groups]


def memory_of(stores: list[dict[str, Any]]) -> dict[str, Tensor]:
    """Return the tensors and numbers of an optimizer's states and groups, each named by place, type and key."""
    import torch

    saved = {}
    for place, store in enumerate(stores):
        for key, value in store.items():
            if key == "lr" and "params" in store:
                continue
            if isinstance(value, torch.Tensor):
                saved[f"{place} tensor {key}"] = value.detach()
            elif type(value) in (bool, int, float):
                saved[f"{place} {type(value).__name__} {key}"] = torch.tensor(value, dtype=torch.float64)
    return saved


def moments_in(memory: Memory, leaves: int) -> tuple[Memory, Memory]:
    """Return the first and the second moments in the states of so many parameters. Counters are neither."""
    states = {name: one for name, one in memory.items() if place_of(name)[0] < leaves and one.is_floating_point()}
    # The moment of a single number looks like a counter, but has the key of the other parameters' moments.
    keys = {*FIRST, *SECOND, *(place_of(name)[1] for name, one in states.items() if one[0].numel() > 1)}
    second = {name: one for name, one in states.items() if place_of(name)[1] in SECOND}
    return {name: one for name, one in states.items() if place_of(name)[1] in keys and name not in second}, second


def has_buffer(moments: Memory) -> bool:
    """True if one of the moments is a `momentum_buffer`, as SGD and RMSprop keep it."""
    return any(place_of(name)[1] == "momentum_buffer" for name in moments)


def step_with(optimizer: Any, stores: list[dict[str, Any]], moments: Mapping[str, Tensor]) -> None:
    """Step a replica's optimizer, whose `stores` get these moments in place of those that it computes."""
    if any(group.get("fused") for group in optimizer.param_groups):
        raise KnobError("optimizer", "got a fused one, whose moments cannot be mixed or borrowed; expected fused=False")
    wanted = {place_of(name): moment for name, moment in moments.items()}
    for (place, key), moment in wanted.items():
        # SGD makes its first buffer outside its state, where no write would be seen.
        if key == "momentum_buffer" and not stores[place] and _is_sgd(optimizer):
            stores[place][key] = moment.clone()
    with _holding()(stores, wanted):
        optimizer.step()


def _is_sgd(optimizer: Any) -> bool:
    from torch.optim import SGD

    return isinstance(optimizer, SGD)


@cache
def _holding() -> type[Any]:
    """Return the class of the mode. It is made on demand, since its base needs torch."""
    import torch
    from torch.overrides import TorchFunctionMode

    class Holding(TorchFunctionMode):
        """Follows each write to a wanted tensor of the stores by a copy of its wanted value."""

        def __init__(self, stores: list[dict[str, Any]], wanted: Mapping[Place, Tensor]) -> None:
            super().__init__()
            self.stores, self.awaited = stores, dict(wanted)
            self.held: dict[int, tuple[Tensor, Tensor]] = {}

        def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            # In its first step an optimizer creates its state.
            for place, key in [one for one in self.awaited if self.stores[one[0]].get(one[1]) is not None]:
                own = self.stores[place][key]
                self.held[id(own)] = own, self.awaited.pop((place, key))
            given = (*args, *(kwargs or {}).values())
            flat = (one for some in given for one in (some if isinstance(some, list | tuple) else (some,)))
            touched = [(*self.held[id(one)], one._version) for one in flat if id(one) in self.held]
            result = func(*args, **(kwargs or {}))
            # Optimizers on a GPU write to lists of tensors, and under a dispatch mode that raises no version.
            name = getattr(func, "__name__", "")
            written = {*map(id, args[0])} if name.startswith("_foreach_") and name.endswith("_") else ()
            for own, value, version in touched:
                if own._version != version or id(own) in written:
                    with torch.no_grad():
                        own.copy_(value)
            return result

    return Holding
