"""Upgrade the folders of dsgd 0.4 and before, which keep their sampling and their loss, also in runs that are added."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.data.representatives import SHUFFLED, order_of
from dsgd.ensemble.modules.tensors import layout_of, trained
from dsgd.introspection.digests import HASHED
from dsgd.models import MODELS, Model
from dsgd.models.model import is_users
from dsgd.recording.checkpoints import STATE, generations, open_state, path_of
from dsgd.recording.identity import SEEDED, Identity, Parts, fits_outputs, sampling_of
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.twin_models import twins_in
from dsgd.storage.files import json_in
from dsgd.storage.integrity import damage_of
from dsgd.storage.mirror import mirror_of
from dsgd.storage.run_folder import has_config, has_summary, read_summary
from dsgd.storage.run_record import Record
from dsgd.training.recipe.losses import BinaryCrossEntropy, CrossEntropy, OfTask
from dsgd.training.run import Run
from dsgd.training.settings.run_fields import read_task
from dsgd.training.task import has_legacy_rule, module_for, with_rule
from dsgd.training.validation.module_check import undone_activation

if TYPE_CHECKING:
    from torch import Tensor, nn

TRIAL_SHAPES = ((3, 32, 32), (8,))  # an image, and features or tokens
LEAST_WRONG_LOSS = 0.31  # log(1 + 1/e), for logits between 0 and 1
MAY_MIX = (
    "these runs are of dsgd 0.4 and 0.5, which trained on different losses if the model returns probabilities; in that "
    "case repeat the sweep with all seeds, which gives all runs the right one"
)


@dataclass(frozen=True)
class Rule:
    """A corrected behaviour that old folders keep. It is no setting, so keys and folder names do not depend on it.

    Args:
        concerns: Returns False for a run whose numbers cannot depend on the rule.
        apply: Returns a run with the old behaviour, or with the new one; the same object if that changes nothing.
        is_new: Returns True if a folder has recorded the new behaviour.
        subject: Names what the rule acts on, given a run's configuration and code. In a sweep, runs with one subject
            share the behaviour. With None they share nothing, and a sweep retrains its old runs.
        warning: Follows the name of a folder that keeps the old behaviour.
    """

    concerns: Callable[[Run], bool]
    apply: Callable[[Run, bool], Run]
    is_new: Callable[[Identity], bool]
    subject: Callable[[Mapping[str, Any], Parts], str] | None
    warning: str

    def is_old_in(self, evidence: Evidence) -> bool | None:
        """Return True if a folder has the old behaviour; None if its run has not begun, or does not tell."""
        if not has_config(evidence.path):
            return None
        if evidence.identity.damage:
            return evidence.release.startswith(("0.3.", "0.4.")) or None
        return not self.is_new(evidence.identity)


def _with_sampling(run: Run, old: bool) -> Run:
    return run if has_legacy_rule(run.task) == old else replace(run, task=with_rule(run.task, old))


def _sampled_data(config: Mapping[str, Any], parts: Parts) -> str:
    """Name the innermost data set; empty if all data are shuffled, as are the digits beside their long tail."""
    task = config["task"]
    sources = [task]
    if "data" in config.get("pretraining", {}):
        sources.append(config["pretraining"]["data"])
    with suppress(ValueError):  # only a program has its own data
        if all(order_of(read_task(source, "task").data) == SHUFFLED for source in sources):
            return ""
    while isinstance(task.get("source"), Mapping):
        task = task["source"]
    return str(task.get("name"))


def _with_loss(run: Run, old: bool) -> Run:
    if not old:
        return run if fits_outputs(run) else replace(run, loss=OfTask())
    with suppress(OSError, ValueError):  # missing data are reported where they are needed
        if activation := undone_activation(run):
            loss = OfTask()
            kind = CrossEntropy if activation == "softmax" else BinaryCrossEntropy
            vars(loss)["__dsgd_loss__"] = partial(kind, "logits")
            return replace(run, loss=loss)
    return run


def _model_with_default_loss(config: Mapping[str, Any], parts: Parts) -> str:
    """Name a model by its functions and layers, which decide if it returns probabilities, and not by its sizes."""
    if config.get("loss", {}).get("name", "of_task") != "of_task":
        return ""
    model = parts.get("model", {})
    functions = {text for name, text in model.items() if name.endswith("()") and text.startswith(HASHED)}
    layers = {text for text in model.values() if text.startswith("torch.")}
    return repr((config["model"]["name"], sorted(functions | layers)))


SAMPLING = Rule(
    concerns=lambda run: bool(sampling_of(run)),
    apply=_with_sampling,
    is_new=lambda identity: identity.sampling == SEEDED,
    subject=_sampled_data,
    warning="keeps the sampling of dsgd 0.4 and earlier: metrics on a subset take the first examples, and held_out the "
    "last ones. If your examples are not shuffled, train in a new folder",
)
LOSS = Rule(
    concerns=lambda run: is_users(run.model) and isinstance(run.loss, OfTask),
    apply=_with_loss,
    is_new=lambda identity: identity.fits_outputs,
    subject=_model_with_default_loss,
    warning="was trained on the wrong loss, which takes the model's probabilities for logits. The folder keeps that "
    "loss, also in runs that you add; for the right one, train in a new folder",
)


def with_trained_losses(records: Sequence[Record]) -> list[Record]:
    """Spell out the loss of old runs beside new runs of the same model, so that no mean has both losses."""
    old: dict[int, str] = {}
    activations: dict[str, str | None] = {}
    for index, record in enumerate(records):
        with suppress(KeyError, TypeError, AttributeError):  # a damaged configuration
            subject, evidence = _model_with_default_loss(record.config, {}), Evidence(record.path)
            may_be_custom = "sha256" in record.config["model"] or "plugins" in record.config
            is_old = LOSS.is_old_in(evidence) if subject and may_be_custom else None
            if is_old:
                old[index] = subject
            elif is_old is not None and not activations.get(subject):
                activations[subject] = _last_activation(evidence.identity)

    records = [*records]
    for index, subject in old.items():
        record, activation = records[index], activations.get(subject, "")
        if activation:
            loss = {"name": "cross_entropy" if activation == "softmax" else "binary_cross_entropy", "outputs": "logits"}
            records[index] = replace(record, config=record.config | {"loss": loss})
        elif activation is None and (record.newest("train_loss_mean_model") or 0) > LEAST_WRONG_LOSS:
            warnings.warn(MAY_MIX, stacklevel=1)
    return records


def _last_activation(identity: Identity) -> str | None:
    """Return the activation that a run's loss undoes. dsgd 0.5 tells it only by the layers of a `Sequential`."""
    if identity.activation is not None:
        return identity.activation
    layers = [text.partition("(")[0] for text in identity.outline.values() if isinstance(text, str)]
    if layers and layers[-1] in ("Softmax", "Sigmoid", "LogSigmoid"):
        return layers[-1].lower()
    has_own_forward = any(name.endswith("forward()") for name in identity.parts.get("model", {}))
    return None if has_own_forward else ""


def twins_in_final_state(path: Path) -> dict[str, Tensor]:
    """Return the twins of a folder that has them only in its final training state, if that was small enough to stay."""
    if not has_summary(path):  # the last evaluation was interrupted
        return {}
    checkpoint = path_of(path, read_summary(path).get("steps", 0))
    if not checkpoint.is_dir() or damage_of(path, checkpoint):
        return {}
    return twins_in(open_state(checkpoint, mirror_of(path)))


def build_without_sizes(build: Callable[[list[int], int], nn.Module]) -> nn.Module | None:
    """Build a module that ignores the sizes of its data, which dsgd 0.4 did not record; return None for any other."""
    try:
        first, second = build([1], 2), build([2], 3)
    except ValueError, RuntimeError, IndexError:
        return None
    return first if layout_of(trained(first)) == layout_of(trained(second)) else None


def unrecorded_parameter_names(evidence: Evidence, run: Run | None) -> list[str]:
    """Return the names of a folder's tensors in the module's order, which it tells only indirectly; else empty."""
    if run and type(run.model) in MODELS.values() and type(run.model).__module__.startswith("dsgd."):
        return _built_in_names(run.model)
    names: list[str] = []
    for checkpoint in generations(evidence.path)[-1:]:
        with suppress(OSError, ValueError, KeyError, TypeError):
            names += map(str, json_in(checkpoint / STATE)["layout"]["names"])
    parts = evidence.identity.parts.get("model", {})
    names += [name for name in parts if parts.get(f"{name}.requires_grad") == "True"]
    names += [name for name in parts if f"{name}.shape" in parts]
    if run and not names:
        return _custom_names(run)
    return names


def _built_in_names(model: Model) -> list[str]:
    """Return the names of a built-in model. They do not depend on the data, which stay unread."""
    import torch

    for shape in TRIAL_SHAPES:
        with suppress(ValueError, RuntimeError), torch.device("meta"):
            return _names_in(model.build(shape, 2))
    return []


def _custom_names(run: Run) -> list[str]:
    """Return the names of a custom model, which is built for its data; empty if these are not here."""
    import torch

    with suppress(ValueError, OSError, RuntimeError), torch.random.fork_rng(devices=[]):
        return _names_in(module_for(run.model, run.task.data.load()))
    return []


def _names_in(module: nn.Module) -> list[str]:
    return [name for name, _ in (*module.named_parameters(), *module.named_buffers())]
