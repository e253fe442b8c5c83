"""Decide which groups of a sweep continue in a new worker after a failure, and which GPUs get no more groups."""

from __future__ import annotations

import warnings
from collections import defaultdict
from collections.abc import Sequence

from dsgd.backends.groups import Environment, Group, Outcome, Start, fail_group
from dsgd.ensemble.gpu_errors import cuda_message
from dsgd.ensemble.resources import ran_out
from dsgd.errors import ConfigError, GpuError, OtherModel, cut

MOST_FAILURES = 2  # of a GPU, without a finished group between them

Device = int | None  # the number of a GPU, or None for the CPU


class Restartable:
    """A group that stays unfinished after a GPU error. Its owner then calls `restart` or `give_up`.

    Args:
        group: The group.
        movable: It also stays unfinished if memory runs out, since another GPU may have more.
        returnable: It also stays unfinished if the worker builds another model, since the driver can train it.

    Attributes:
        failure: The error that has ended the present attempt.
    """

    def __init__(self, group: Group, movable: bool = False, returnable: bool = False) -> None:
        self.group = group
        self.runs = group.runs
        self.movable = movable
        self.returnable = returnable
        self.failure: Exception | None = None
        self._restarted_at: set[int] = set()

    def begin(self, environment: Environment) -> Start | None:
        return None if self.failure else self.group.begin(environment)

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        first = next(outcome for outcome in outcomes if outcome is not None)  # such an error is that of all runs
        is_returned = self.returnable and isinstance(first, OtherModel)
        if isinstance(first, Exception) and (is_returned or self._is_of_device(first)):
            self.failure = first
        else:
            self.group.end(outcomes)

    def _is_of_device(self, error: Exception) -> bool:
        if isinstance(error, GpuError) or cuda_message(error):  # a user's backend raises torch's own errors
            return True
        return self.movable and _lacks_memory(error)

    def take_restart(self, saved_step: int) -> bool:
        """Use up the one restart from the checkpoint of this step; return False if it is gone."""
        unused = saved_step not in self._restarted_at
        self._restarted_at.add(saved_step)
        return unused

    def restart(self, error: Exception) -> None:
        """Let the next worker continue from the newest checkpoint."""
        warnings.warn(f"a run continues in a new worker after this error: {cut(str(error))}", stacklevel=1)
        self.failure = None

    def give_up(self, error: Exception) -> None:
        """End all unfinished runs with the error."""
        if self.failure:
            self.group.end([error] * len(self.runs))
        fail_group(self.group, error)


def _lacks_memory(error: Exception) -> bool:
    return ran_out(error) or (isinstance(error, ConfigError) and error.key == "memory")


class DeviceHealth:
    """Tells a bad GPU from a bad run. A bad GPU fails fastest, and would otherwise take the whole queue."""

    def __init__(self, devices: Sequence[Device]) -> None:
        self.devices = devices
        self._proven: set[Device] = set()  # they have finished a group since their last failure
        self._failed: dict[Device, list[Group | None]] = defaultdict(list)  # the groups since then

    def usable(self) -> list[Device]:
        """Return the devices that get groups. The last one always does."""
        return [device for device in self.devices if len(self._failed[device]) < MOST_FAILURES]

    def suitable(self, group: Group) -> list[Device]:
        """Return the usable devices for a group: those on which it has not failed, if there are any."""
        return self._untried(group) or self.usable()

    def _untried(self, group: Group | None) -> list[Device]:
        return [device for device in self.usable() if group not in self._failed[device]]

    def note_success(self, device: Device) -> None:
        """Note that a device has finished a group."""
        self._proven.add(device)
        self._failed[device].clear()

    def note_failure(self, device: Device, group: Group | None) -> bool:
        """Note a failure on a device. Return False if the device is a suspect, and another can still be tried."""
        if self.usable() == [device]:
            return True
        self._failed[device].append(group)
        proven = device in self._proven
        self._proven.discard(device)
        return group is not None and (proven or not self._untried(group))

    def forgive(self, group: Group) -> None:
        """Forget the failures of a group that has turned out to be bad itself."""
        for failed in self._failed.values():
            failed[:] = [other for other in failed if other is not group]
