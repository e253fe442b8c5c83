"""Notice what a user's module begins to change after its check, which saw two steps alone."""

from __future__ import annotations

import warnings
from queue import SimpleQueue
from typing import TYPE_CHECKING

from dsgd.ensemble.kernels.batched_network import Network
from dsgd.ensemble.kernels.module_copies import constants_of
from dsgd.ensemble.modules.state import is_below, outermost
from dsgd.ensemble.modules.tensors import checksum, saved_names
from dsgd.ensemble.modules.verdict import listed
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from dsgd.ensemble.kernels.sequential import Worker


class Audit:
    """Watches the network that trains. For a module of dsgd's own it does nothing."""

    def __init__(self, network: Network) -> None:
        self.network, self._told = network, set[str]()
        self._sums = self._checksums()

    def _checksums(self) -> dict[str, int]:
        """Return those of the large tensors, which all replicas share without a copy to compare them with."""
        network = self.network
        constants = constants_of(network.module, network.statistics_layout.names) if network.real else {}
        return {name: checksum(tensor) for name, tensor in constants.items()}

    def __call__(self) -> None:
        """Raise KnobError for a tensor of the state dict that began to change. Warn once of each other attribute."""
        if self.network.real is None:
            return
        late = [name for name, now in self._checksums().items() if now != self._sums[name]] + self._changes()
        remedy = "model.changes_later, so that each replica keeps its own"
        saved = saved_names(self.network.module) if late else set()
        if tensors := [path for path in late if path in saved]:
            raise KnobError(
                "model", f"got {listed(tensors)}, which training changed after the check; expected it in {remedy}"
            )
        if attributes := [path for path in outermost(late) if not is_below(path, self._told)]:
            self._told.update(attributes)
            given = f"{listed(attributes)}, which training changed after the check"
            warnings.warn(f"model: got {given}; unless it is a cache, name it in {remedy}", stacklevel=2)

    def _changes(self) -> list[str]:
        network, real = self.network, self.network.real
        assert real is not None
        if network.way != "plain":
            return [path for queue in network.free.values() for worker in _all_of(queue) for path in worker.changes()]
        found = (real.start.differences(state, beside=real.habits.buffers.spans) for state in real.held())
        return [path for paths in found for path in paths if not is_below(path, real.habits.attributes)]


def _all_of(queue: SimpleQueue[Worker]) -> list[Worker]:
    workers = [queue.get() for _ in range(queue.qsize())]
    for worker in workers:
        queue.put(worker)
    return workers
