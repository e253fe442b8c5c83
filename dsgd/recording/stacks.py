"""Record runs that are trained together, each in its own folder, and continue them from their checkpoints.

The rounding of a stack depends on its size. A stack therefore continues with all its rows: runs that have ended, or
that continue from another step, fill their rows without being recorded.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from dsgd.backends.groups import Environment, Outcome, Start
from dsgd.provenance.fingerprint import digest_of
from dsgd.recording.checkpoints import Checkpoint, generations, step_of
from dsgd.recording.display.console import say
from dsgd.recording.job import Config
from dsgd.recording.recorded import Listeners, Recorder, create_folder
from dsgd.recording.resumed import reopen_folder, usable_checkpoint
from dsgd.recording.signals import Wish
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.opening import OpenRun
from dsgd.recording.stored.policy import FOUND_BY_KEY
from dsgd.recording.trackers import known_ids, write_ids
from dsgd.storage.files import is_unwritten
from dsgd.storage.mirror import mirror_of
from dsgd.storage.run_folder import SUMMARY, WaitingRows

STACKED = "stacked"  # the event that names a run's stack
SECONDS_BETWEEN_WRITES = 0.5  # of a stack's rows


@dataclass(frozen=True)
class Member:
    """A run of a stack, with its folder. `listeners` is called when it starts; it is None if the run has ended."""

    label: str
    config: Config
    path: Path
    listeners: Callable[[int], Listeners] | None


def stack_of(path: Path) -> str:
    """Return the name of the stack in which the run of a folder was started; for a run that was alone, its own."""
    return str(Evidence(path).first_event(STACKED).get("stack", path.name))


class RecordedStack:
    """A `Group` of runs with folders.

    Args:
        members: The runs.
        wish: The user's request to stop.
        ended: Gets the steps and the error of each run of a pass, by its label.
        checkpoints: False if the backend can neither save checkpoints nor continue from them.
    """

    def __init__(
        self,
        members: Sequence[Member],
        wish: Wish,
        ended: Callable[[dict[str, tuple[int, BaseException | None]]], None],
        checkpoints: bool = True,
    ) -> None:
        self.members, self.wish, self.ended, self.checkpoints = members, wish, ended, checkpoints
        self.runs = [member.config.run for member in members]
        self._left = {index: member.listeners for index, member in enumerate(members) if member.listeners}
        self._open: dict[int, Recorder] = {}

    def begin(self, environment: Environment) -> Start | None:
        """Open the folders of the unfinished runs that continue from the earliest step."""
        for recorder in self._open.values():
            recorder.folder.event("place_lost", sentence="its worker was lost; it continues from the newest checkpoint")
        # A run that starts again in a new folder stays one run at its trackers.
        tracker_ids = {index: known_ids(recorder.folder.path) for index, recorder in self._open.items()}
        self.abort()
        if not self._left or self.wish.stated():
            return None
        if mirror := mirror_of(self.members[0].path):
            mirror.check_owner()
        notes: dict[int, list[str]] = {index: [] for index in self._left}
        saved = {index: self._checkpoint(index, notes[index]) for index in self._left}
        steps = {index: found.world.step if found else 0 for index, found in saved.items()}
        step = min(steps.values())
        # A kill between the checkpoints of two runs leaves some one checkpoint ahead. They go back, to stay together.
        if any(steps[index] == step and not (found and found.world.last) for index, found in saved.items()):
            for index in saved:
                if [0, *map(step_of, generations(self.members[index].path))][-2:] == [step, steps[index]]:
                    older = self._checkpoint(index, notes[index], step) if step else None
                    if (older.world.step if older else 0) == step:
                        saved[index], steps[index] = older, step

        name = digest_of([member.path.name for member in self.members])[:12]
        waiting = WaitingRows(SECONDS_BETWEEN_WRITES if len(self.members) > 1 else 0.0)
        node_files: dict[object, bytes] = {}
        for index in (index for index in saved if steps[index] == step):
            member, facts = self.members[index], {"resumed_at": step} if step else {}
            if step:
                (member.path / SUMMARY).unlink(missing_ok=True)
                folder = reopen_folder(member.config, member.path, saved[index], notes[index])
            else:
                if member.path.exists():
                    shutil.rmtree(member.path)
                folder = create_folder(member.config, member.path, environment)
                if tracker_ids.get(index):
                    write_ids(folder.path, tracker_ids[index])
                if len(self.members) > 1:
                    folder.event(STACKED, stack=name)
            folder = replace(folder, waiting=waiting)
            recorder = Recorder(member.config, folder, self.wish, saved[index], label=member.label, **facts)
            recorder.keeper.in_stack_of = len(self.members)
            recorder.node_files = node_files
            self._open[index] = recorder
            recorder.listen(self._left[index](step))

        recorders = [self._open.get(index) for index in range(len(self.members))]
        states = {index: found.world for index in self._open if (found := saved[index])}
        worlds = [states.get(index, states[min(states)]) for index in range(len(recorders))] if step else []
        keepers = [recorder.keeper if recorder else None for recorder in recorders] if self.checkpoints else []
        return Start([recorder.observers if recorder else () for recorder in recorders], worlds, keepers)

    def end(self, outcomes: Sequence[Outcome | None]) -> None:
        """Close the folders. Raise OSError if one cannot be written, because the other runs would fail too."""
        ended: dict[str, tuple[int, BaseException | None]] = {}
        for index, recorder in [*self._open.items()]:
            outcome, error = outcomes[index], None
            if outcome is None:
                continue
            if not isinstance(outcome, Exception):
                summary = recorder.finish(outcome)
            else:
                error = recorder.cause_of(outcome)
                if is_unwritten(cause := error if error is outcome else error.__cause__ or error, recorder.folder.path):
                    raise cause
                summary = recorder.fail(error)
            del self._open[index], self._left[index]
            if not isinstance(error, KeyboardInterrupt):
                ended[self.members[index].label] = summary.get("diverged_after", summary["steps"]), error
        self.ended(ended)

    def abort(self) -> None:
        """Mark the runs that are being trained as interrupted."""
        while self._open:
            self._open.popitem()[1].fail(KeyboardInterrupt())

    def _checkpoint(self, index: int, notes: list[str], until: int | None = None) -> Checkpoint | None:
        member = self.members[index]
        if not self.checkpoints or not generations(member.path):
            return None
        try:
            opened = OpenRun(Evidence(member.path), member.config.run)
            return usable_checkpoint(opened, notes, FOUND_BY_KEY, until=until, remedy="train in a new folder")
        except (ValueError, FileNotFoundError) as error:
            say(f"warning: {member.label} starts again: {error}")
            return None
