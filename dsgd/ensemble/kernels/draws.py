"""Random numbers that a module draws itself, for dropout and other random layers: keyed by seed, step and replica.

Such layers draw from the generators of the process: torch's, NumPy's and Python's. They are seeded before every pass
through the module, and restored afterwards. Other threads share them, so a run may leave the last two alone.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np

from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.ensemble.rng import Row, stream_key

if TYPE_CHECKING:
    import torch
    from torch import Tensor

# True during a run that cannot draw from NumPy's or Python's generator, in that run's thread.
TORCH_ONLY = ContextVar("TORCH_ONLY", default=False)


@dataclass
class Rewritten:
    """The parameters (rows, d) after a pass that wrote to them, if one did; `possible` after any plain pass."""

    possible: bool = False
    matrix: Tensor | None = None


@dataclass(frozen=True)
class Pass:
    """The passes of one step through a module in training mode; all of them draw the same random numbers.

    `buffers` (rows, numbers) are the module's buffers from before the step. The first pass at the replicas' parameters
    `start`, on the `whole` mini-batch, adds their new values to `moved`, and those of the parameters to `rewritten`;
    all others change nothing. `part` is the first example of a part of the mini-batch. `twin` names a reference model.
    If the rows take different parts, `offsets` has the number that each adds to `part`.
    """

    rows: Sequence[Row]
    step: int
    start: Tensor
    buffers: Tensor | None = None
    whole: bool = True
    part: int = 0
    moved: list[Tensor] = field(default_factory=list)
    twin: str = ""
    rewritten: Rewritten = field(default_factory=Rewritten)
    offsets: Sequence[int] = ()

    def moves(self, matrix: Tensor) -> bool:
        """True if the next pass at these parameters is the one whose changes to the module last."""
        return self.whole and not self.moved and matrix is self.start

    def owner(self, row: int) -> Hashable:
        """Return the key of a row's Python state: its replica, or its twin with that replica.

        A twin's state on the first replica's examples has the twin's name alone, since that one is evaluated.
        """
        replica = self.rows[row % len(self.rows)][1]
        if not self.twin:
            return replica
        return (self.twin, replica) if replica else self.twin

    def seed(self, row: int) -> int:
        """Return the seed of a row. Rows beyond the replicas are samples around these, which share their numbers."""
        seed, replica = self.rows[row % len(self.rows)]
        part = self.part + (self.offsets[row] if self.offsets else 0)
        return stream_key(seed, "module", self.step, part, replica)


@contextmanager
def own_draws(device: torch.device) -> Iterator[Callable[[int], None]]:
    """Keep the process's generators as they are, whatever the block draws; yield the function that seeds them."""
    import torch

    def seed(number: int) -> None:
        torch.default_generator.manual_seed(number)
        if device.type == "cuda":
            with torch.cuda.device(device):
                torch.cuda.manual_seed(number)
        if not torch_only:
            random.seed(number)
            np.random.seed(number % 2**32)  # noqa: NPY002

    torch_only = TORCH_ONLY.get()
    with PROCESS_STATE, torch.random.fork_rng(devices=[device] if device.type == "cuda" else []), ExitStack() as undo:
        if not torch_only:
            undo.callback(random.setstate, random.getstate())
            bits: Any = np.random.mtrand.get_bit_generator()
            undo.callback(bits.__setstate__, bits.__getstate__())  # seeding drops the seed sequence that `spawn` needs
            undo.callback(np.random.set_state, np.random.get_state(legacy=False))  # noqa: NPY002
        yield seed


def numpy_state() -> dict[str, Any]:
    """Return the state of NumPy's global generator, with any bit generator, in lists and numbers."""

    def listed(value: Any) -> Any:
        return {k: listed(one) for k, one in value.items()} if isinstance(value, dict) else np.asarray(value).tolist()

    return dict(listed(np.random.get_state(legacy=False)))  # noqa: NPY002


def generator_states(device: torch.device) -> list[Any]:
    """Return the states of the process's generators, as lists and bytes that can be compared."""
    import torch

    others = [] if TORCH_ONLY.get() else [random.getstate(), numpy_state()]
    of_torch = [torch.get_rng_state(), *([torch.cuda.get_rng_state(device)] if device.type == "cuda" else [])]
    return [torch.cat(of_torch).numpy().tobytes(), *others]


@contextmanager
def drawing(seed: int, device: torch.device) -> Iterator[None]:
    """Let everything inside the block draw from generators with this seed."""
    with own_draws(device) as seeded:
        seeded(seed)
        yield
