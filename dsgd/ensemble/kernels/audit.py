"""Notice what a user's module begins to change after its check, which saw two steps alone."""

from __future__ import annotations

import warnings
from queue import SimpleQueue
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.batched_network import Network
from dsgd.ensemble.modules.state import HOOK_NUMBER, ModuleState, is_below, outermost
from dsgd.ensemble.modules.tensors import saved_names
from dsgd.ensemble.modules.verdict import listed
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from dsgd.ensemble.kernels.worker import Worker


class Audit:
    """Watches the network that trains. For a module of dsgd's own it does nothing."""

    def __init__(self, network: Network) -> None:
        self.network, self._told = network, set[str]()
        self._in_rows = {*network.layout.names, *network.statistics_layout.names}
        plain = network.real if network.way == "plain" else None
        self._checksums = plain.start.checksums(self._in_rows) if plain else {}

    def __call__(self) -> None:
        """Raise KnobError for a tensor that began to change or to train. Warn once of each other attribute."""
        real = self.network.real
        if real is None:
            return
        if self.network.way == "plain":
            starts, pairs = [(real.start, self._checksums)], [(real.start, state) for state in real.held()]
        else:
            workers = [worker for queue in self.network.free.values() for worker in _all_of(queue)]
            starts = [(worker.start, worker.checksums) for worker in workers if worker.start]
            pairs = [(start, ModuleState(start.module)) for start, _ in starts]
        if thawed := [path for start, now in pairs for path in now.thawed_since(start)]:
            wanted = "requires_grad=True from the start for all that ever trains; a pass may freeze it for a while"
            raise KnobError("model", f"got {thawed[0]}, which a pass has unfrozen; expected {wanted}")
        changed = {path: None for start, now in pairs for path in start.differences(now, self._in_rows)}
        known = [HOOK_NUMBER.sub("", path) for path in real.habits.attributes]
        late = [path for path in changed if not is_below(path, known)]
        # Replicas share the large tensors, so a change of any is wrong, also outside the state dict.
        shared = [path for start, sums in starts for path, _ in start.checksums(self._in_rows).items() - sums.items()]
        saved = saved_names(self.network.module) if late else set()
        remedy = "model.changes_later, so that each replica keeps its own"
        if tensors := [*dict.fromkeys([*shared, *(path for path in late if path in saved)])]:
            given = f"{listed(tensors)}, which training changed after the check"
            raise KnobError("model", f"got {given}; expected it in {remedy}")
        if attributes := [path for path in outermost(late) if not is_below(path, self._told)]:
            self._told.update(attributes)
            given = f"{listed(attributes)}, which training changed after the check"
            warnings.warn(f"model: got {given}; unless it is a cache, name it in {remedy}", stacklevel=2)


def _all_of(queue: SimpleQueue[Worker]) -> list[Worker]:
    workers = [queue.get() for _ in range(queue.qsize())]
    for worker in workers:
        queue.put(worker)
    return workers
