"""The Ray task that trains a group of runs: it verifies its node, and reports through the driver's mailbox."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from dsgd.backends.data_check import check_data
from dsgd.backends.devices import hiding_gpus
from dsgd.backends.groups import Environment, Outcome, RemoteGroup, Start, train_group
from dsgd.backends.local import LocalBackend
from dsgd.backends.project.location import Location, unpack, working_in
from dsgd.backends.ray_gpus import try_own_gpu
from dsgd.backends.ray_worker import whereabouts
from dsgd.backends.supervisor import BackendError, failure_of
from dsgd.backends.worker import Hello, check_versions, hello
from dsgd.backends.worker_errors import sign_error
from dsgd.backends.worker_output import flush_output, output_to
from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.timesheet import ACTIVITIES, Timesheet
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import Diverged
from dsgd.introspection.user_frames import PLACE
from dsgd.storage.host import environment
from dsgd.training.loop import Result, Stopped
from dsgd.worker_remains import read_output

LARGE_MESSAGE = 2**20  # bytes


@dataclass(frozen=True)
class TaskSetup:
    """The settings of all tasks of a call. They train under the `flags` of the driver, whose versions `owner` has."""

    mailbox: Any
    device: str
    threads: int
    owner: Hello
    flags: TorchFlags
    location: Location | None = None


def train_in_task(packed: bytes, index: int, setup: TaskSetup) -> tuple[BackendError | None, bool, tuple[bytes, int]]:
    """Train a group, given the packed plug-ins, runs and expected data.

    Returns:
        The error that has kept it from training, if any; True if a run has failed; and the last output.
    """
    at = whereabouts()
    link = _Link(setup.mailbox, index, at.log)
    name, node = link.ask("whereabouts", vars(at))
    with output_to(at.log), hiding_gpus(setup.device == "cpu"), working_in(setup.location) as root:
        try:
            failure, has_failed_run = None, _train(packed, root, setup, link, name, node)
        except Exception as error:
            failure, has_failed_run = failure_of(error, remote=True), False
            failure.args = (f"{name} failed: {failure}",)
    return failure, has_failed_run, link.new_output()


def _train(packed: bytes, root: str, setup: TaskSetup, link: _Link, name: str, node: int) -> bool:
    import torch

    timesheet = Timesheet()
    check_versions([setup.owner, hello()])
    if setup.device != "cpu":
        link.ask("gpu", vars(try_own_gpu(node)))  # on a bad GPU there is no reply
    keep_freed_memory()
    torch.set_num_threads(setup.threads)
    _, runs, expected = unpack(packed, root)
    with setup.flags.applied(), timesheet.counting():
        for run, data in zip(runs, expected, strict=True):
            check_data(run, data)
        machine = environment(setup.device)
        if machine["device"] != "cpu":
            timesheet.synchronize = torch.cuda.synchronize
        row = {"worker": link.index, "node": node, "device": machine["device"]}
        group = _SignedGroup(RemoteGroup(runs, link.send), name, row, timesheet)
        train_group(LocalBackend(setup.device), group, machine)
    return group.has_failed_run


class _Link:
    """A task's way to the driver. Each message takes along the new output in the file `log`."""

    def __init__(self, mailbox: Any, index: int, log: str) -> None:
        self._mailbox, self.index, self._log = mailbox, index, log
        self._output_read = 0

    def ask(self, kind: str, message: object) -> Any:
        """Send a message, and return the reply."""
        asked = self._mailbox.send.remote(self.index, [kind, message, self.new_output()])
        # During `ray.get` Ray would lend this task's cores to another task.
        return asked.future().result()

    def send(self, message: bytes) -> bytes:
        """Send a message of a `RemoteGroup`."""
        import ray

        # A checkpoint stays on its node until the driver reads it, since many tasks may save at the same time.
        return bytes(self.ask("group", ray.put(message) if len(message) > LARGE_MESSAGE else message))

    def new_output(self) -> tuple[bytes, int]:
        """Return the output since the last call, and the size of the log."""
        flush_output()
        output = read_output(self._log, self._output_read)
        self._output_read += len(output)
        return output, self._output_read


class _SignedGroup:
    """A group whose results get this worker's `row` with its seconds, and whose errors get its `name`."""

    def __init__(self, group: RemoteGroup, name: str, row: dict[str, Any], timesheet: Timesheet) -> None:
        self._group, self._name, self._row, self._timesheet = group, name, row, timesheet
        self.runs = group.runs
        self.has_failed_run = False

    def begin(self, environment: Environment) -> Start | None:
        start = self._group.begin(environment)
        self._row["first_step"] = start.worlds[0].step if start and start.worlds else 0
        return start

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        times = self._timesheet.row()
        for activity in ACTIVITIES:  # stacked runs share the time equally
            times[activity] /= sum(outcome is not None for outcome in outcomes)
        row = self._row | {"replicas": self.runs[0].n} | times
        self._group.end([None if outcome is None else self._signed(outcome, row) for outcome in outcomes])
        self._timesheet.reset()

    def _signed(self, outcome: Outcome, row: dict[str, Any]) -> Outcome:
        if isinstance(outcome, Result):
            return replace(outcome, seconds=sum(row[name] for name in ACTIVITIES), worker_times=(row,))
        is_of_driver = PLACE in vars(outcome)  # an error of a callback or of the folder has come from there
        if is_of_driver or isinstance(outcome, Diverged | Stopped):
            return outcome
        self.has_failed_run = True
        sign_error(outcome, self._name)
        return outcome
