"""Train a group of runs in this process or in another one, while their callbacks and folders stay with the driver.

A worker gets a `RemoteGroup` in place of the driver's `Group`. It sends every call to `answer` and waits for the reply.
So a checkpoint is on disk before the next step, and a callback stops a run at the same step as in one process.
Large tensors travel in pieces, through a temporary file in the run's folder, so the driver needs no memory for them.
"""

from __future__ import annotations

import os
import pickle
import time
import uuid
import warnings
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.backends.processes import pickled
from dsgd.backends.supervisor import BackendError
from dsgd.backends.transfer import ShardTraits, state_template
from dsgd.declarations import declared
from dsgd.ensemble.gauges import NotStackable
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.state import World, named_tensors, with_tensors
from dsgd.ensemble.timesheet import Spending
from dsgd.errors import WORKER_TRACEBACK, GpuError, OtherModel
from dsgd.introspection.user_frames import PLACE, TRACE, describe_error, keep_trace, mark_step, place_of
from dsgd.platforms import on_windows
from dsgd.storage.files import ASIDE
from dsgd.storage.shards import PIECE, TensorBytes, Tensors, empty_like, header_of, in_file_order, map_tensors
from dsgd.storage.snapshots import own_leaves
from dsgd.training.checkpoint_schedule import state_bytes
from dsgd.training.loop import Keeper, KeeperTraits, Observer, ObserverTraits, Result, complete
from dsgd.training.observers import asks_to_stop, stop_hooks
from dsgd.training.run import Run
from dsgd.training.stacking import rate_and_noise_of

if TYPE_CHECKING:
    from torch import Tensor

SECONDS_BETWEEN_REPORTS = 0.5
LARGEST_MESSAGE = 4 * PIECE  # bytes of a run's tensors

Outcome = Result | Exception
Environment = Mapping[str, Any] | None  # the machine that trains, if it is not the driver's


@dataclass(frozen=True)
class Start:
    """The arguments of `LocalBackend.train_pack` for each run of a group. Without checkpoints two of them are empty."""

    observers: Sequence[Sequence[Observer]]
    worlds: Sequence[World] = ()
    keepers: Sequence[Keeper | None] = ()


class Group(Protocol):
    """Runs that are trained together. Those that continue from different steps take one pass for each step."""

    @property
    def runs(self) -> Sequence[Run]: ...

    def begin(self, environment: Environment) -> Start | None:
        """Prepare the next pass; return None if there is none. After a lost worker it is called without an `end`."""

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        """Take the result or the error of each run of the pass. A run with None ends in another call."""


def train_group(backend: Any, group: Group, environment: Environment = None) -> None:
    """Train all passes of a group: as one stack if that works, and else in parts.

    Each part ends at once, so that a killed process loses no finished run.
    """
    runs = group.runs
    parts = [[*range(len(runs))]]
    while start := group.begin(environment):
        for part in parts:
            outcomes: list[Outcome | None] = [None] * len(runs)
            try:
                for index, outcome in _train_part(backend, runs, start, part).items():
                    outcomes[index] = outcome
            except Exception as error:
                if smaller := _parts_after(error, runs, part):
                    parts = smaller
                    break  # the pass begins again, as after a lost worker
                for index in part:
                    outcomes[index] = error
            if any(outcome is not None for outcome in outcomes):
                group.end(outcomes)


def _train_part(backend: Any, runs: Sequence[Run], start: Start, part: Sequence[int]) -> dict[int, Outcome]:
    """Train the runs with these indices together, unless all of them would only fill rows."""
    observers = [start.observers[index] for index in part]
    worlds = [start.worlds[index] for index in part] if start.worlds else []
    keepers = [start.keepers[index] for index in part] if start.keepers else []
    if keepers and not any(keepers):
        return {}
    if len(part) == 1:
        saved = (worlds[0] if worlds else None, keepers[0]) if keepers else ()
        return {part[0]: backend.train(runs[part[0]], observers[0], *saved)}
    outcomes = backend.train_pack([runs[index] for index in part], observers, *((worlds, keepers) if keepers else ()))
    return dict(zip(part, outcomes, strict=True))


def _parts_after(error: Exception, runs: Sequence[Run], part: Sequence[int]) -> list[list[int]]:
    """Return the smaller stacks that may get past the error of a part; none if it ends all runs of the part."""
    if len(part) == 1:
        return []
    if isinstance(error, NotStackable):
        return [[index] for index in range(len(runs))]
    # The runs at one learning rate may have caused it, as with a custom loss that refuses NaN.
    by_values: dict[str, list[int]] = defaultdict(list)
    for index in part:
        by_values[rate_and_noise_of(runs[index])].append(index)
    is_machine_error = is_fatal(error) or isinstance(error, GpuError | OSError | OtherModel)
    if is_machine_error or len(by_values) == 1:
        return []
    warnings.warn(
        f"a stack of {len(part)} runs failed ({describe_error(error)}), so each learning rate and noise level now "
        "trains apart. If a component declares lr_by_row, check that it works with a vector as its learning rate",
        stacklevel=1,
    )
    return [*by_values.values()]


def fail_group(group: Group, error: Exception) -> None:
    """End the runs of a group that no worker has been able to train."""
    while group.begin(None):
        group.end([error] * len(group.runs))


class Receiver:
    """The driver's end of a `RemoteGroup`."""

    def __init__(self, group: Group) -> None:
        self.group, self.start = group, Start(())
        self._step = 0  # of the latest call
        self.saved_step = 0  # of the newest checkpoint
        self._states: dict[int, TensorBytes] = {}  # that the worker has yet to read

    def answer(self, message: bytes) -> bytes:
        """Make the calls in a worker's message, and return the reply."""
        method, argument = pickle.loads(message)
        if method in ("read", "write"):
            return pickled(self._read(*argument) if method == "read" else self._write(*argument))
        if method == "end":
            self.group.end(argument)
            return pickled(None)
        if method == "report":
            try:
                answers = [self._call(*call) for call in argument]
            except Exception as error:  # of a callback or a folder: it ends the runs, as in one process
                mark_step(error, self._step)  # the worker may be further on
                return pickled(_portable(error))
            return pickled((any(answers), any(keeper and keeper.stopping() for keeper in self.start.keepers)))
        if (start := self.group.begin(argument)) is None:
            return pickled(None)
        self.start = Start([complete(own) for own in start.observers], (), start.keepers)
        self._step = start.worlds[0].step if start.worlds else 0
        keepers = [one and (one.every, replace(declared(KeeperTraits, one), keep_last=None)) for one in start.keepers]
        asks = [bool(stop_hooks(own)) for own in start.observers]
        worlds, self._states = [*start.worlds], {}
        for index, world in enumerate(start.worlds):
            if world.read_rows:
                continue
            if state_bytes(world) > LARGEST_MESSAGE:
                worlds[index], self._states[index] = state_template(world), TensorBytes(named_tensors(world).values())
            else:
                worlds[index] = with_tensors(world, own_leaves(named_tensors(world)))
        return pickled((asks, worlds, keepers, [*self._states]))

    def _read(self, index: int, start: int) -> bytes:
        """Return a piece of the state from which a run continues."""
        if start + LARGEST_MESSAGE >= (state := self._states[index]).size:
            del self._states[index]
        return state.read(start, LARGEST_MESSAGE)

    def _write(self, index: int, name: str, piece: bytes) -> Path | None:
        """Append a piece to a temporary file of a run, and return the file; None if there is no room or no folder."""
        folder = declared(ShardTraits, self.start.keepers[index]).scratch_folder if self.start.keepers else None
        if folder is None or on_windows():  # which cannot delete a mapped file
            return None
        path = folder / f".{name}{ASIDE}{os.getpid()}"
        try:
            with path.open("ab") as file:
                file.write(piece)
        except OSError:
            with suppress(OSError):
                path.unlink()
            return None
        return path

    def _call(self, index: int, method: str, arguments: Sequence[Any], details: Mapping[str, Any]) -> bool:
        observers = self.start.observers[index]
        if method == "stepped":
            self._step = arguments[0]
        if method == "stop_training":
            return asks_to_stop(observers, *arguments)
        for target in [self.start.keepers[index]] if method in ("keep", "keep_last") else observers:
            getattr(target, method)(*arguments, **details)
        if method in ("keep", "keep_last"):
            self.saved_step = arguments[0].step
        return False


class RemoteGroup:
    """A worker's end of a group. `send` returns the reply of the group's `Receiver`."""

    def __init__(self, runs: Sequence[Run], send: Callable[[bytes], bytes]) -> None:
        self.runs, self._send = runs, send
        self._calls: list[tuple[int, str, Sequence[Any], Mapping[str, Any]]] = []
        self._latest_steps: dict[int, int] = {}  # by run, the place of its last call if that is a step
        self._reported, self._stopping = time.monotonic(), False

    def begin(self, environment: Environment) -> Start | None:
        self._calls, self._latest_steps = [], {}  # those of an abandoned pass
        if (reply := self._ask("begin", environment)) is None:
            return None
        asks, worlds, keepers, large = reply
        for index in large:
            tensors = {name: empty_like(one, "cpu") for name, one in named_tensors(worlds[index]).items()}
            worlds[index], content = with_tensors(worlds[index], tensors), TensorBytes(tensors.values())
            for start in range(0, content.size, LARGEST_MESSAGE):
                content.write(start, self._ask("read", (index, start)))
        observers = [(self._observer(index, may_stop),) for index, may_stop in enumerate(asks)]
        return Start(observers, worlds, [one and _RemoteKeeper(self, index, *one) for index, one in enumerate(keepers)])

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        ended = {index: outcome for index, outcome in enumerate(outcomes) if outcome is not None}
        try:
            self._report()
        except Exception as error:
            ended = dict.fromkeys(ended, error)
        portable = {index: _portable(outcome, partial(self.sent, index)) for index, outcome in ended.items()}
        self._ask("end", [*map(portable.get, range(len(outcomes)))])

    def sent(self, index: int, tensors: Tensors) -> Any:
        """Return a value that the driver unpickles as these tensors of a run. Large ones are sent ahead."""
        if sum(tensor.nbytes for tensor in tensors.values()) > LARGEST_MESSAGE:
            name, content = uuid.uuid4().hex, TensorBytes(in_file_order(tensors).values())
            pieces = (content.read(start, LARGEST_MESSAGE) for start in range(0, content.size, LARGEST_MESSAGE))
            if all(path := self._ask("write", (index, name, piece)) for piece in chain([header_of(tensors)], pieces)):
                return _InDriver(_take_file, (path, [*tensors]))
        return own_leaves(tensors)  # the pickle of a view would hold the rows of all stacked runs

    def call(self, index: int, method: str, /, *arguments: Any, **details: Any) -> bool:
        """Pass on a call for a run's observers or keeper. Steps and rows are collected for a moment."""
        # Of a run's steps between two of its other calls, only the latest is needed.
        call = index, method, arguments, details
        if method != "stepped":
            self._latest_steps.pop(index, None)
            self._calls.append(call)
        elif index in self._latest_steps:
            self._calls[self._latest_steps[index]] = call
        else:
            self._latest_steps[index] = len(self._calls)
            self._calls.append(call)
        return self._report() if method not in ("stepped", "measured") or self._due() else False

    def stopping(self) -> bool:
        """Return True if the driver has asked the runs to stop."""
        if self._due():
            self._report()
        return self._stopping

    def _observer(self, index: int, may_stop: bool) -> Observer:
        hooks: dict[str, Any] = {name: partial(self.call, index, name) for name in ("stepped", "measured", "event")}
        hooks["snapshotted"] = lambda step, params: self.call(index, "snapshotted", step, self.sent(index, params))
        return ObserverTraits(**hooks, stop_training=partial(self.call, index, "stop_training") if may_stop else None)

    def _due(self) -> bool:
        return time.monotonic() - self._reported >= SECONDS_BETWEEN_REPORTS

    def _report(self) -> bool:
        calls = self._calls
        self._calls, self._latest_steps = [], {}
        saves = bool(calls) and calls[-1][1] in ("keep", "keep_last", "snapshotted")
        with Spending("checkpoints" if saves else "waiting"):
            stop_training, self._stopping = self._ask("report", calls)
        self._reported = time.monotonic()
        return bool(stop_training)

    def _ask(self, method: str, argument: object) -> Any:
        if isinstance(reply := pickle.loads(self._send(pickled((method, argument)))), Exception):
            raise reply
        return reply


class _RemoteKeeper:
    """Sends a run's checkpoints to its keeper in the driver."""

    forgets = True

    def __init__(self, group: RemoteGroup, index: int, every: int, traits: KeeperTraits) -> None:
        self.call, self.stopping, self.every = partial(group.call, index), group.stopping, every
        self.interval, self.optional, self.most_last_bytes = traits.interval, traits.optional, traits.most_last_bytes
        self.in_sweep = traits.in_sweep
        self.sent = partial(group.sent, index)

    def keep(self, world: World) -> None:
        self.call("keep", self._state(world))

    def keep_last(self, world: World, params: Mapping[str, Tensor]) -> None:
        self.call("keep_last", self._state(world), self.sent(params))

    def _state(self, world: World) -> _InDriver:
        return _InDriver(with_tensors, (state_template(world), self.sent(named_tensors(world))))


@dataclass(frozen=True)
class _InDriver:
    """A call that is made when the driver unpickles it."""

    function: Callable[..., object]
    arguments: tuple[object, ...]

    def __reduce__(self) -> tuple[Any, ...]:
        return self.function, self.arguments


def _take_file(path: Path, names: Sequence[str]) -> Tensors:
    tensors = map_tensors(path)
    path.unlink()
    return {name: tensors[name] for name in names}


def _portable(outcome: Outcome, sent: Callable[[Tensors], Any] = own_leaves) -> Outcome:
    """Return a result or an error that another process can unpickle, also without a GPU."""
    if isinstance(outcome, Result):
        outcome = replace(outcome, params=sent(outcome.params), best_params=sent(outcome.best_params))
        return replace(outcome, twin_params=sent(outcome.twin_params), run=None)  # type: ignore[arg-type]  # see Result.run
    if isinstance(trained := vars(outcome).get("result"), Result):
        vars(outcome)["result"] = _portable(trained)
    vars(outcome)[PLACE] = place_of(outcome)  # pickle drops the traceback
    keep_trace(outcome)
    try:
        pickle.loads(pickle.dumps(outcome))
    except Exception:
        substitute = BackendError(describe_error(outcome))
        for name in vars(outcome).keys() & {TRACE, WORKER_TRACEBACK}:
            vars(substitute)[name] = vars(outcome)[name]
        return substitute
    return outcome
