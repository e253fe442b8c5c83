"""Tell the user what has been corrected since the release that trained the run in a folder."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass, replace
from typing import TYPE_CHECKING, Any

from dsgd.data.adapters.custom import Own as OwnData
from dsgd.errors import ConfigError, InputError
from dsgd.introspection.digests_0_2 import former_digests
from dsgd.recording.display.console import say
from dsgd.recording.identity import recorded_identity, refuse_other_validation
from dsgd.recording.sampling_rule import with_recorded_sampling
from dsgd.storage.run_folder import (
    has_config,
    read_environment,
    read_events,
)
from dsgd.storage.run_record import flat
from dsgd.training.engine.result import Result
from dsgd.training.provenance.corrections import GOSSIP_ROUNDED, INDEX_LISTS, faults
from dsgd.training.recipe.losses import BinaryCrossEntropy, CrossEntropy
from dsgd.training.validation.module_check import undone_activation

if TYPE_CHECKING:
    from pathlib import Path

    from torch import nn

    from dsgd.training.provenance.own_parts import OwnPart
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


def ignored_activation(path: Path, run: Run) -> str:
    """Return the model's last activation if the folder's run took its outputs for logits, as dsgd 0.4 did."""
    with suppress(OSError, ValueError):  # other readers report damaged files and missing data
        identity = recorded_identity(path)
        if has_config(path) and not (identity and identity.fits_outputs):
            return undone_activation(run)
    return ""


def with_recorded_loss(path: Path, run: Run, warns: bool = True) -> Run:
    """Return the run with the loss and the sampling rule of the folder's run, and warn if one of them was wrong."""
    run = with_recorded_sampling(path, run, warns)
    activation = ignored_activation(path, run)
    if not activation:
        return run
    if warns:
        say(
            f"warning: {path} was trained on the wrong loss, which takes the outputs of the model's {activation} for "
            "logits. The folder keeps that loss; for the right one, train the run in a new folder"
        )
    return replace(run, loss=CrossEntropy("logits") if activation == "softmax" else BinaryCrossEntropy("logits"))


def refuse_other_shares(path: Path, run: Run) -> None:
    """Raise ConfigError if the replicas would continue on other examples than those of their checkpoint."""
    refuse_other_validation(path, run)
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


def is_former(part: OwnPart, kept: Any, path: Path) -> bool:
    """True if a folder of dsgd 0.2.0 has this part's digest, or one that no other process can compute again."""
    former = former_digests(part.sha256 or "")
    if kept in former:
        return True
    if salted := None in former:
        say(
            f"warning: {path} knows its {part.place} by a digest of dsgd 0.2.0 that differs in each process; dsgd "
            "cannot compare it with yours, and takes it for the same"
        )
    return salted


def read_differently(path: Path, run: Run) -> str:
    """Return why a run's table or loader can give other examples although it is unchanged; else empty."""
    if not (release := earlier_release(path)):
        return ""
    names = (value for name, value in flat({"task": run.describe()["task"]}).items() if name.endswith(".name"))
    if "table" in names:
        how = "table differently, as it keeps apart codes such as 250.1 and 250.10, and long ids. If the file is"
    elif _has_own_data(run.task):
        how = "data differently, as it keeps the examples that drop_last or a short epoch left out. If the data are"
    else:
        return ""
    return (
        f"dsgd {release} trained the run, and this release may read the same {how} unchanged, train the run in a new "
        f"folder, or use dsgd {release} for this one; dsgd.load(folder) still gives its parameters and measurements"
    )


def _has_own_data(source: object) -> bool:
    """Return True for data from Python objects, also inside a task or a derived data set."""
    inside = (getattr(source, field.name) for field in (fields(source) if is_dataclass(source) else ()))
    return isinstance(source, OwnData) or any(map(_has_own_data, inside))


@dataclass(frozen=True, repr=False)
class EarlierResult(Result):
    """A result on a table or a loader from an earlier release. Where its data do not fit, the error adds `doubt`."""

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
