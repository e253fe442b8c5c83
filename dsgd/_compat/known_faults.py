"""Tell the user what has been corrected since the release that trained the run in a folder."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dsgd._compat.corrections import GOSSIP_ROUNDED, INDEX_LISTS, faults
from dsgd.errors import ConfigError, InputError
from dsgd.recording.display.console import say
from dsgd.storage.run_folder import read_environment, read_events
from dsgd.storage.run_record import flat
from dsgd.training.engine.result import Result

if TYPE_CHECKING:
    from pathlib import Path

    from torch import nn

    from dsgd.training.run import Run

EARLIER = ("0.1.", "0.2.")  # the releases that read data and modules differently
STARTED_AGAIN_BY = "dsgd"  # in the event of a resume that found no checkpoint: the release of all numbers from there on


def release_of(path: Path) -> str:
    """Return the release that began to train the folder's run; empty if the folder does not say."""
    with suppress(OSError, ValueError, KeyError, TypeError):  # other readers report a damaged file
        again = [event[STARTED_AGAIN_BY] for event in read_events(path) if STARTED_AGAIN_BY in event]
        return str(again[-1] if again else read_environment(path)["versions"]["dsgd"])
    return ""


def earlier_release(path: Path) -> str | None:
    """Return the release that began to train the folder's run, if it is one before 0.3.0."""
    return release if (release := release_of(path)).startswith(EARLIER) else None


def fault_warning(path: Path, run: Run) -> str:
    """Return a sentence that names the faults of an earlier release in the folder's numbers; empty if it has none."""
    found = _faults(path, run)
    return _listed(path, found) + "; for corrected numbers, train the run in a new folder" if found else ""


def warn_of_faults(path: Path, run: Run) -> None:
    """Warn if the result in a folder is reused although an earlier release computed it with a fault."""
    if sentence := fault_warning(path, run):
        say(f"warning: {sentence}")


def refuse_other_shares(path: Path, run: Run) -> None:
    """Raise ConfigError if the replicas would continue on other examples than those of their checkpoint."""
    if fault := _faults(path, run).get(INDEX_LISTS):
        raise ConfigError(
            f"{_listed(path, {INDEX_LISTS: fault})}, and the replicas would continue on other shares; train the run in "
            "a new folder"
        )


def _faults(path: Path, run: Run) -> dict[str, str]:
    found = faults(run, release_of(path))
    with suppress(OSError, ValueError):
        if read_environment(path).get("device") == "cpu":  # which has no TF32
            found.pop(GOSSIP_ROUNDED, None)
    return found


def _listed(path: Path, found: dict[str, str]) -> str:
    wrong = "were wrong" if INDEX_LISTS in found else "can be wrong"
    return f"{path} was trained by dsgd {release_of(path)}, whose numbers {wrong} ({'; '.join(found.values())})"


def read_differently(path: Path, run: Run) -> str:
    """Return why a run's table can give other examples although it is unchanged, and what to do; else empty."""
    names = (value for name, value in flat({"task": run.describe()["task"]}).items() if name.endswith(".name"))
    if "table" not in names or not (release := earlier_release(path)):
        return ""
    return (
        f"dsgd {release} trained the run, and this release may read the same table differently, as it keeps apart "
        "codes such as 250.1 and 250.10, and long ids. If the file is unchanged, train the run in a new folder, or use "
        f"dsgd {release} for this one; dsgd.load(folder) still gives its parameters and measurements"
    )


@dataclass(frozen=True, repr=False)
class EarlierResult(Result):
    """A result on a table from an earlier release. Where its data do not fit, the error adds `doubt`."""

    doubt: str = ""

    def model(self, replica: int | None = None) -> nn.Module:
        """Return the trained model, as `Result.model` does. Other examples do no harm while the shapes fit."""
        try:
            return super().model(replica)
        except InputError as error:
            run = self._known_run()
            if not (0 <= (replica or 0) < run.n) or self.data_sha256 in ("", run.task.data.load().sha256):
                raise
            raise InputError(f"task: got other examples than the model was made for ({error}). {self.doubt}") from None

    def _on_its_data(self) -> Run:
        try:
            return super()._on_its_data()
        except InputError as error:
            raise InputError(f"{error}. {self.doubt}") from None
