"""The interface for mixing parameters between replicas, in one process or between several."""

from __future__ import annotations

from typing import Protocol

from dsgd.ensemble.params import Params, Scaled
from topologies import MixingMatrix


class Communicator(Protocol):
    """The replicas numbered `rows`, ascending, which this process holds, and their exchange with the others.

    There are n in all. `mix(p, w, plus)` returns the rows held here of W p + plus, for the rows `p` and `plus` held
    here. The result is contiguous, and `p` itself only if W is the identity and nothing is added. `begin(p, w)`
    announces a `mix` of this very `p` and `w`, so that messages can be sent in the meantime.

    `gather(p)` returns all n replicas' rows. `collect(p)` does so only in the first process, which `leads`, and returns
    None in the others; rows of several processes arrive in the host's memory. `await_leader()` waits without limit
    until that process has come as far, since it alone measures some metrics.
    All processes call these methods in the same order.

    `bytes_crossed` counts the bytes that `mix` sent from here to other processes, `dropped` the messages that came too
    late.
    """

    @property
    def n(self) -> int: ...
    @property
    def rows(self) -> tuple[int, ...]: ...
    @property
    def leads(self) -> bool: ...
    @property
    def bytes_crossed(self) -> int: ...
    @property
    def dropped(self) -> int: ...
    def begin(self, p: Params, w: MixingMatrix) -> None: ...
    def mix(self, p: Params, w: MixingMatrix, plus: Scaled | None = None) -> Params: ...
    def gather(self, p: Params) -> Params: ...
    def collect(self, p: Params) -> Params | None: ...
    def await_leader(self) -> None: ...
