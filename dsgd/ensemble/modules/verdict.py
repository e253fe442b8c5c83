"""The findings of the check of a user's module, as plain values that workers, records and reports share."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from dsgd.ensemble.params import Layout

if TYPE_CHECKING:
    import torch

BY_MODULE = "vmapped", "in_turn", "plain"  # the ways that call the module, for one replica or block at a time
MOST_NAMED = 3
SMALL_BLOCK = 8  # replicas


@dataclass(frozen=True)
class Habits:
    """The things that a module does in a plain PyTorch loop, beside computing its outputs.

    Args:
        buffers: The buffers and frozen parameters that training changes. Each replica has its own.
        dtypes: The type of each of them.
        random: It draws from the generators of the process.
        rewrites: The trained parameters that a pass writes to.
        written: The paths of all other tensors that a pass or `eval()` writes to in place.
        attributes: The Python attributes that training changes.
        remembered: Those of them that a later pass depends on. The others are caches, or kept activations.
        in_evaluation: The tensors and attributes that `eval()` or an evaluation changes.
        modes: The `training` flag of each layer in an evaluation, if setting these gives the outputs of `eval()`
            without its work, which may hide parameters from derivatives; else empty.
        unused: The trained parameters that got no gradient.
        outside: The numbers in global names, classes and closures that the trial has changed.
        repeats: There are none, and the same pass from the same state gave the same loss twice.
        other_generators: It draws from NumPy's or Python's generator, which threads cannot have apart.
        only_counts: All `remembered` attributes are counters or logs, which change no number of the run.
    """

    buffers: Layout = field(default_factory=lambda: Layout((), ()))
    dtypes: Mapping[str, torch.dtype] = field(default_factory=dict)
    random: bool = False
    rewrites: tuple[str, ...] = ()
    written: frozenset[str] = frozenset()
    attributes: tuple[str, ...] = ()
    remembered: tuple[str, ...] = ()
    in_evaluation: tuple[str, ...] = ()
    modes: tuple[bool, ...] = ()
    unused: tuple[str, ...] = ()
    outside: tuple[str, ...] = ()
    repeats: bool = True
    other_generators: bool = False
    only_counts: bool = False


@dataclass(frozen=True)
class Fusion:
    """The choice between fused blocks of replicas and a loop over them.

    Args:
        setting: The run's `fusion`: auto, always or never.
        block: The most replicas that share a pass; 0 for the loop, or before the choice.
        least: The fewest replicas that do so.
        reason: The reason for the loop.
        pools: Equal replicas may share one copy of their weights.
        autocast: Training passes are to be fused in bf16, so the check must try that too.
    """

    setting: str = "auto"
    block: int = 0
    least: int = 2
    reason: str = ""
    pools: bool = False
    autocast: bool = field(default=False, repr=False)

    def fewest_rows(self, threads: int) -> int:
        """Return the fewest rows that are fused. A module with small blocks gains more from a thread per row."""
        return max(self.least, 2 * threads) if self.block <= SMALL_BLOCK else self.least

    def sentence(self, way: str, replicas: int, threads: int) -> str:
        """Say which path the training steps of a process with so many replicas take, and why not the fused one."""
        if way not in BY_MODULE:
            return "all replicas at once, by batched matrix products"
        if way != "vmapped":
            return f"one replica at a time, because {self.reason}"
        if replicas < (fewest := self.fewest_rows(threads)):
            return f"one replica at a time, because a process has fewer than {fewest} replicas"
        return f"fused in blocks of up to {min(self.block, replicas)} replicas"


@dataclass(frozen=True)
class Verdict:
    """The way that a module is computed, and why.

    Args:
        way: The name of the kernels; "plain" for the module itself.
        reason: The reason for the plain way; empty for any other.
        habits: The module's habits.
        examples: The size of the trial's mini-batches.
        gap: The largest relative gap between the plain loop and the fast way; None if none was compared.
        functional: torch.func can call the module with other parameters, as derivatives do.
        channels_last: The module gives the same numbers with channels last, and is faster so.
        fusion: The block size of the way `vmapped`, or the reason against that way.
    """

    way: str
    reason: str
    habits: Habits
    examples: int
    gap: float | None = None
    functional: bool = False
    channels_last: bool = False
    fusion: Fusion = Fusion()

    def sentence(self) -> str:
        """Say what was compared, and which way was taken."""
        trial = f"2 steps of 2 replicas on {self.examples} example{'s' * (self.examples > 1)}"
        if self.way == "plain":
            said = f"The module ran as a plain PyTorch loop, after a trial of {trial}: {self.reason}."
        else:
            said = (
                f"The module used the fast path {self.way}. In {trial} its losses, gradients, buffers and evaluations "
                f"were those of a plain PyTorch loop, to {self.gap:.0e}."
            )
            said += " Its convolutions had their channels last." * self.channels_last
        return f"{said} No gradient reached {listed(self.habits.unused)}." if self.habits.unused else said

    def record(self) -> dict[str, Any]:
        """Return the verdict for a run's summary."""
        habits = self.habits
        return {
            "way": self.way,
            "sentence": self.sentence(),
            "examples": self.examples,
            "gap": self.gap,
            "channels_last": self.channels_last,
            "tensors_of_each_replica": [*habits.buffers.names],
            "attributes_of_each_replica": [*habits.attributes],
            "without_gradient": [*habits.unused],
        }


def listed(names: Sequence[str]) -> str:
    """Return the first few names, and the number of the others."""
    more = len(names) - MOST_NAMED
    return ", ".join(names[:MOST_NAMED]) + (f" and {more} more" if more > 0 else "")
