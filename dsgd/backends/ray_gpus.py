"""Keep the tasks of a sweep away from a cluster's bad GPUs.

Ray gives most tasks to the GPU on which they end first, and cannot be told to avoid one. So a task that arrives on a
bad GPU gets no reply, and keeps that GPU reserved.
"""

from __future__ import annotations

import os
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dsgd.backends.devices import gpu_problem
from dsgd.backends.restarts import MOST_FAILURES
from dsgd.backends.supervisor import BackendError


@dataclass(frozen=True)
class Arrival:
    """A task's first message: its `gpu`, and the `problem` of a trial there, if there was one."""

    gpu: str
    problem: str


def try_own_gpu(node: int) -> Arrival:
    """Try the GPU that Ray has given to this task, on the node with this number."""
    name = f"GPU {os.environ.get('CUDA_VISIBLE_DEVICES')} of cluster node {node}"
    return Arrival(name, gpu_problem("cuda"))


class BadGpus:
    """The failures on each GPU, and the tasks that keep the bad ones. `capacity` counts the places for tasks."""

    def __init__(self, capacity: Callable[[], int]) -> None:
        self.capacity = capacity
        self.blocking: dict[Any, Arrival] = {}  # by task
        self._failed_trials = Counter[str]()
        self._failed_groups: dict[str, set[int]] = defaultdict(set)  # since the GPU has last finished one
        self._gpu_of: dict[int, str] = {}  # by group
        self._reason = ""

    def admit(self, index: int, task: Any, arrival: Arrival) -> bool:
        """Return True if a group's task may train. Otherwise take the task over: the group needs a new one."""
        import ray

        gpu = arrival.gpu
        # Runs that are bad themselves fail on every GPU, so their failures never block more than half.
        can_spare = 2 * (len(self.blocking) + 1) <= self.capacity()
        failed = self._failed_groups[gpu]
        suspect = can_spare and (index in failed or len(failed) >= MOST_FAILURES)
        if not (arrival.problem or suspect):
            self._failed_trials[gpu] = 0
            self._gpu_of[index] = gpu
            return True

        self._failed_trials[gpu] += 1
        if suspect or self._failed_trials[gpu] >= MOST_FAILURES:
            self._reason = f"{gpu} has failed ({arrival.problem or 'during runs'})"
            self.blocking[task] = arrival
            self.check_any_left()
            warnings.warn(f"{self._reason}, so the other GPUs take its runs", stacklevel=1)
        else:  # the process of the task before may still have held the GPU
            ray.cancel(task, force=True)
        return False

    def note_end(self, index: int, failed: bool) -> None:
        """Note that a group's task has ended, and if its GPU may have caused that."""
        gpu = self._gpu_of.pop(index, None)
        if gpu and failed:
            self._failed_groups[gpu].add(index)
        elif gpu:
            self._failed_groups[gpu].clear()

    def note_outcome(self, index: int, bad: bool) -> None:
        """Note that a group needs no more tasks, perhaps because it is `bad` itself. Free the GPUs that this clears."""
        for failed in self._failed_groups.values() if bad else ():
            failed.discard(index)
        self._release(lambda gpu: len(self._failed_groups[gpu]) < MOST_FAILURES)

    def check_any_left(self) -> None:
        """Raise BackendError if no GPU of the cluster passes its trial."""
        import ray

        for task in ray.wait([*self.blocking], num_returns=len(self.blocking), timeout=0)[0]:
            del self.blocking[task]  # it has ended with its node
        capacity = self.capacity()
        if capacity <= len(self.blocking):
            self._release(lambda gpu: True)
        if 0 < capacity <= len(self.blocking):
            raise BackendError(f"no GPU of the cluster works: {self._reason}; `dsgd doctor --address` tests them")

    def _release(self, chosen: Callable[[str], bool]) -> None:
        """End the tasks that keep the chosen GPUs, if these have passed their trial."""
        import ray

        for task, arrival in [*self.blocking.items()]:
            if not arrival.problem and chosen(arrival.gpu):
                ray.cancel(task, force=True)
                del self.blocking[task]
