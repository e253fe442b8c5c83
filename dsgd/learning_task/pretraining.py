"""Initial weights of a run: random, saved, or of a single model that is first trained with Adam on other data."""

from __future__ import annotations

import hashlib
import json
import os
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from dsgd.data import DataSet, DataSource
from dsgd.data.preprocessing import Preprocessing, preprocessing_in
from dsgd.data.sampling import reshuffled_passes
from dsgd.data_arrays.examples import InputTraits
from dsgd.declarations import FIRST_VALUE, declared
from dsgd.ensemble.kernels import trained
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.kernels.criteria import IGNORED, losses_of, token_weights
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.tensors import differ, has_memory, in_float64, saved_names, tensors_of
from dsgd.ensemble.modules.verdict import listed
from dsgd.ensemble.rng import Key, stream_key
from dsgd.ensemble.threads import torch_threads
from dsgd.ensemble.torch_files import torch_file_problem
from dsgd.errors import KnobError, bad_value, check_least
from dsgd.learning_task.saved_weights import frozen_tensors, inferred_state, recorded_state
from dsgd.learning_task.task import module_for
from dsgd.models import Model
from dsgd.models.own import sharing
from dsgd.models.weights import load_leaves, with_tied_names
from dsgd.storage.checkpoint_files import STATE, generations, newest_checkpoint_file
from dsgd.storage.files import json_in, read_if_intact
from dsgd.storage.model_record import PREPROCESSING
from dsgd.storage.run_state import RESULTS, state_of
from dsgd.storage.snapshots import ENSEMBLE, snapshot_path
from dsgd.storage.weight_files import WeightFile, expects_record, folder_of, read_weight_file, summary_beside

if TYPE_CHECKING:
    from torch import Tensor, nn

STARTS_KEPT = 64  # a study's runs with the same seed share their initial weights


class Pretraining(Protocol):
    """The initial weights of a run: a frozen dataclass whose fields are its parameters.

    `PretrainingTraits` lists what it may declare besides.
    """

    def start(self, model: Model, data: DataSet, seed: int, *whose: Key) -> nn.Module:
        """Return the model with its initial weights, on the CPU.

        Args:
            model: The run's model.
            data: The run's data set.
            seed: The run's seed.
            whose: Empty for weights that all replicas share, else the replica's number.
        """


@dataclass(frozen=True)
class PretrainingTraits:
    """The optional methods of a pre-training.

    Args:
        check: A method `(data)` that raises ValueError for a data set that does not fit, before the run starts.
    """

    check: Callable[[DataSet], None] | None = None


@dataclass(frozen=True)
class Scratch:
    """Random initial weights, without pre-training.

    - `seed`: the seed of the weights, by default that of the run. With it, runs with different seeds and mini-batches
      can share the same initial weights.
    """

    seed: int | None = None

    def start(self, model: Model, data: DataSet, seed: int, *whose: Key) -> nn.Module:
        """Return the model with random weights of the seed, or of one replica; the same on every device."""
        import torch

        seed = seed if self.seed is None else self.seed
        with drawing(stream_key(seed, "start", *whose), torch.device("cpu")):
            return module_for(model, data)


@dataclass(frozen=True)
class Pretrained:
    """Initial weights of a single model that is first trained on other data, with Adam (0.9, 0.99).

    The loss is the cross-entropy, and the start has random weights of the run's seed. The pre-training runs in float32
    on one CPU core, whatever the run's settings. It does not count in the run's steps and bytes.

    - `data`: the data set for the pre-training, with inputs and classes as in the run's own
    - `steps`: the number of steps
    - `batch_size`: the examples of a mini-batch
    - `lr`: the learning rate
    """

    data: DataSource
    steps: int = 3000
    batch_size: int = 64
    lr: float = 1e-3

    def __post_init__(self) -> None:
        check_least(self, steps=1, batch_size=1)
        if not self.lr > 0:
            raise bad_value("lr", self.lr, "a number greater than 0")

    def start(self, model: Model, data: DataSet, seed: int, *whose: Key) -> nn.Module:
        """Return the pre-trained model, without anything that it stores of the data themselves."""
        module = Scratch().start(model, data, seed, *whose)
        module.load_state_dict(_trained(_Start(self, model, seed, whose)), strict=False)
        return module

    def check(self, data: DataSet) -> None:
        """Raise ValueError if the run's data differ in form from those of the pre-training."""
        own = self.data.load()
        if declared(InputTraits, own.train.x).drawn:
            raise KnobError("data", "got lazily read data; expected lazy=False, or a model that is trained")
        if _kind(own) != _kind(data) or own.criterion != "cross_entropy" or own.targets != data.targets:
            raise KnobError("data", f"got {_said(own)}; expected {_said(data)}, as the run's, under cross_entropy")


@dataclass(frozen=True)
class _Start:
    """Everything that decides pre-trained weights."""

    by: Pretrained
    model: Model
    seed: int
    whose: tuple[Key, ...]


def _kind(data: DataSet) -> tuple[tuple[int, ...], int, str]:
    return data.train.shape, data.classes, data.criterion


def _said(data: DataSet) -> str:
    return f"inputs of shape {data.train.shape}, {data.classes} classes and the loss {data.criterion}"


@lru_cache(maxsize=STARTS_KEPT)
def _trained(start: _Start) -> dict[str, Tensor]:
    import torch

    by, data = start.by, start.by.data.load()
    module = Scratch().start(start.model, data, start.seed, *start.whose).train()
    optimizer = torch.optim.Adam(trained(module).values(), lr=by.lr, betas=(0.9, 0.99))
    order = reshuffled_passes(len(data.train), 0, by.steps * by.batch_size, start.seed, "pretraining", *start.whose)
    seed = stream_key(start.seed, "pretraining", "module", *start.whose)
    # The same number of threads everywhere, so that the last bits agree
    with drawing(seed, torch.device("cpu")), torch.enable_grad(), torch_threads(1):
        for batch in order.reshape(by.steps, by.batch_size):
            x, y = torch.from_numpy(data.train.x[batch]), torch.from_numpy(data.train.y[batch])
            optimizer.zero_grad()
            each = losses_of(data.criterion, data.targets, data.call(module)(module, x), y)
            each = each * token_weights((y != IGNORED).sum(dim=1)) if data.by_token else each
            each.mean().backward()
            optimizer.step()
    kept = {name: module.get_buffer(name) for name in running_statistics(module)}
    return {name: leaf.detach() for name, leaf in trained(module).items()} | kept


@dataclass(frozen=True)
class Saved:
    """Initial weights from another run, or from a state dict in a safetensors file.

    All replicas start from that run's `result.model()`, which is its last model also with `keep_best`. Parameters
    that are local in both runs stay with their node. With `starts=own`, replica j starts from `result.model(j)`.
    Named clients get the replica of their name. An unfinished run gives the replicas of its newest checkpoint.

    The data keep that run's preprocessing: its columns, categories, fill values, standardisation and classes, a
    text's characters, and the vocabulary of a token file. A class, category, character or column that the saved run
    lacks is an error.

    - `path`: the run's folder, its `best.safetensors`, or the file of a state dict
    - `step`: take the run's snapshot after so many steps instead of its final replicas
    - `refit`: fit the preprocessing to the new data, as for a model with a new head or with other input columns
    - `by_position`: give the saved replicas to the clients in the order of the data, whatever their names
    """

    path: str
    step: int | None = None
    refit: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})
    by_position: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})

    def __post_init__(self) -> None:
        """Name the file itself, of which a run keeps a copy."""
        path = Path(self.path)
        if path.is_dir():
            file = _last_replicas(path) if self.step is None else snapshot_path(path, self.step)
            object.__setattr__(self, "path", str(file))
            object.__setattr__(self, "step", None)
        elif self.step is not None:
            raise bad_value("path", self.path, "the folder of a run, which has snapshots")
        elif problem := torch_file_problem(path):
            raise KnobError("path", problem)
        elif path.is_symlink() and expects_record(path) and folder_of(target := path.resolve()):
            object.__setattr__(self, "path", str(target) if path.is_absolute() else os.path.relpath(target))

    def files(self) -> tuple[Path, ...]:
        """Return the file with the weights."""
        return (Path(self.path),)

    def was_trained_on(self, data: DataSet) -> bool:
        """Return True if the saved run's folder says that the weights were trained on these data."""
        path = Path(self.path)
        origin = _checkpoint_origin(path)  # an unfinished run has no summary of its data
        if recorded := summary_beside(path).get("data_sha256") or origin.get("data_sha256"):
            return bool(recorded == data.sha256)
        # The digest of all that the run reads tells it too, if the run reads nothing else.
        return origin.get("data") == hashlib.sha256(data.sha256.encode()).hexdigest()

    def start(self, model: Model, data: DataSet, seed: int, *whose: Key) -> nn.Module:
        """Return the model with the saved weights: the averaged model, or a replica."""
        return self._start(model, data, seed, int(whose[0]) if whose else None, float64=False)

    def _start(self, model: Model, data: DataSet, seed: int, replica: int | None, float64: bool) -> nn.Module:
        module = Scratch().start(model, data, seed)
        random, unsaved = _random_tensors(module, Scratch().start(sharing(model), data, seed + 1))
        # Every run first builds the common start, which checks the hash once for all replicas.
        file = read_weight_file(Path(self.path), verify=replica is None, module=module)

        state = file.leaves
        if file.has_replicas(tensors_of(module)):
            if replica is not None and replica >= file.n:
                wanted = f"more than {replica}, or starts=same"
                raise KnobError("path", f"got {self.path} with {file.n} replicas; expected {wanted}")
            state = _state_of_run(module, file, replica, random, float64)
            if (redrawn := sorted(unsaved - file.leaves.keys())) and file.record.seed not in (None, seed):
                got = f"{self.path} without the random buffers {listed(redrawn)}, which have persistent=False"
                remedy = f"for that run's values, give seed={file.record.seed}"
                warnings.warn(f"pretraining: got {got}, and draws them again; {remedy}", stacklevel=1)

        if missing := random - with_tied_names(module, state).keys():
            wanted = "a state dict with it, such as safetensors.torch.save_model(result.model(), FILE)"
            got = f"{self.path} without {min(missing)}, which training leaves random"
            raise KnobError("path", f"got {got}; expected {wanted}")
        load_leaves(module, state, file.path)
        return module


def saved_preprocessing(start: object) -> Preprocessing | None:
    """Return the preprocessing that a warm start keeps; None if it has none, or its record is missing or damaged."""
    if not isinstance(start, Saved) or start.refit or not (folder := folder_of(Path(start.path))):
        return None
    try:
        return _preprocessing_in((folder / PREPROCESSING).read_bytes())
    except OSError, KeyError, TypeError, ValueError:
        return None


@lru_cache(maxsize=4)  # so that the runs of a sweep share one object, and with it their data
def _preprocessing_in(content: bytes) -> Preprocessing:
    return preprocessing_in(json.loads(content))


def _last_replicas(folder: Path) -> Path:
    """Return the file of a run's final replicas, or that of its newest checkpoint if it has not ended."""
    final = folder / ENSEMBLE
    if final.exists() or state_of(summary_beside(final)) in RESULTS:
        return final
    return newest_checkpoint_file(folder) or final


def _checkpoint_origin(file: Path) -> dict[str, str]:
    """Return the digests in the newest checkpoint of the run that has written a file; empty if there is none."""
    folder = folder_of(file)
    checkpoints = generations(folder) if folder else []
    state = read_if_intact(json_in, checkpoints[-1] / STATE) if checkpoints else None
    return dict((state or {}).get("origin", {}))


def _random_tensors(module: nn.Module, other: nn.Module) -> tuple[set[str], set[str]]:
    """Return the frozen tensors in which two builds of a model differ, and the non-persistent buffers likewise."""
    drawn = tensors_of(other)
    random = {name for name, tensor in frozen_tensors(module, trained(module)).items() if differ(tensor, drawn[name])}
    unsaved = drawn.keys() - saved_names(module)
    buffers = {name: buffer for name, buffer in module.named_buffers() if name in unsaved and has_memory(buffer)}
    return random, {name for name, buffer in buffers.items() if differ(buffer, drawn[name])}


def _state_of_run(
    module: nn.Module, file: WeightFile, replica: int | None, random: set[str], float64: bool
) -> dict[str, Tensor]:
    """Prepare a new module for a run's model, and return that model as a state dict."""
    start_training(module)  # which may do work, and the run has saved its tensors in this mode
    if file.record.inferred:
        state = inferred_state(module, file, replica, {*random, *trained(module)})
    else:
        state = recorded_state(in_float64(module) if float64 else module, file, replica, random)

    # Training may have created a buffer, or have changed one that no state dict has.
    persistent = saved_names(module)
    for path, layer in module.named_modules():
        for attribute in layer._buffers:
            name = f"{path}.{attribute}".lstrip(".")
            if name in state and name not in persistent:
                setattr(layer, attribute, state.pop(name).clone())
    return state


def start_module(start: Pretraining, model: Model, data: DataSet, seed: int, dtype: str, *whose: int) -> nn.Module:
    # Saved weights in float64 must not pass through float32.
    if type(start) is Saved:
        return start._start(model, data, seed, whose[0] if whose else None, dtype == "float64")
    return start.start(model, data, seed, *whose)


PRETRAININGS: dict[str, type[Pretraining]] = {"scratch": Scratch, "pretrained": Pretrained, "saved": Saved}
