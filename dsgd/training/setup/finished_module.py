"""Build the module of a finished run, with its frozen tensors. Read its initial weights only if they are needed."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from dsgd.checks.module_check import in_type
from dsgd.declarations import declared
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.learning_task.pretraining import Pretrained, Saved, Scratch, start_module
from dsgd.learning_task.saved_weights import assign, frozen_tensors, large_frozen, small_frozen
from dsgd.models.imagenet_resnet import ImagenetResNet
from dsgd.models.model import StartTraits
from dsgd.models.own import sharing
from dsgd.settings.description import files_in
from dsgd.storage.weight_files import record_beside

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet
    from dsgd.ensemble.rng import Key
    from dsgd.models import Model
    from dsgd.storage.model_record import ModelRecord
    from dsgd.training.run import Run


@dataclass(frozen=True)
class Finished:
    """The start of a module whose `saved` tensors will be overwritten by those of a run's replicas."""

    run: Run
    saved: Collection[str]
    record: ModelRecord | None
    shares: bool = True  # the module may share the large tensors of the user's, since nothing will write to them

    def start(self, model: Model, data: DataSet, seed: int, *whose: Key) -> nn.Module:
        """Return the module in training mode, with the frozen tensors that it had in the run."""
        import torch

        run, record = self.run, self.record
        start = run.pretraining
        if isinstance(start, Pretrained) or type(start) is Saved:
            start = Scratch()
        if record:
            model = _without_lost_weights(model)
        module = start.start(sharing(model) if self.shares and type(start) is Scratch else model, data, seed)

        if record is None and type(run.pretraining) is Saved and frozen_tensors(module, self.saved):
            del module
            with filtered_warnings("ignore", "pretraining"):  # they are for a run that begins
                module = start_module(run.pretraining, model, data, seed, run.dtype)
        module = in_type(module, getattr(torch, run.dtype))
        start_training(module)

        if record:
            assign(module, small_frozen(module, record))
            if record.sketches and (sources := [*record.sources, *_with_their_sources(initial_weight_files(run))]):
                assign(module, large_frozen(module, record, sources, "a run"))
        return module


def initial_weight_files(run: Run) -> list[Path]:
    """Return the files of `pretraining=saved` and `model.weights`."""
    files = [*run.pretraining.files()] if isinstance(run.pretraining, Saved) else []
    return files + _weight_files(run.model)


def _with_their_sources(files: list[Path]) -> list[Path]:
    """Add the files from which these runs took large frozen tensors. Only a stored record lists them itself."""
    sources = [*files]
    for file in files:
        with suppress(OSError, ValueError):
            if record := record_beside(file):
                sources += record.sources
    return sources


def _weight_files(model: Model) -> list[Path]:
    weights = declared(StartTraits, model).weights
    return [file for file in files_in(model) if isinstance(weights, str | Path) and file == Path(weights)]


def _without_lost_weights(model: Model) -> Model:
    """Return the model with random weights if its file is gone, unless that file decides the architecture."""
    reads_depth = isinstance(model, ImagenetResNet) and model.depth is None
    if reads_depth or all(file.is_file() for file in _weight_files(model)):
        return model
    return cast("Model", replace(cast("Any", model), weights=None))
