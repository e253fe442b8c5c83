"""Tell if a task predicts the next token, and refuse labels that are the input tokens where that is unknown."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.checks.loss_choice import chosen_loss
from dsgd.checks.module_check import proposed_for
from dsgd.checks.trial_passes import like_weights, share_of_inputs, shifts_labels, trial_examples
from dsgd.data import Arrays, HuggingFace
from dsgd.data_arrays.conversion.token_labels import SAME_TOKENS, SHIFTED_UNASKED, copies_tokens
from dsgd.data_arrays.representatives import layers_of
from dsgd.ensemble.kernels.model_loss import LABELS, label_parameter
from dsgd.errors import KnobError
from dsgd.learning_task.losses import OfModel, OfTask
from dsgd.learning_task.task import Task, brings_examples, data_sources
from dsgd.models.model import is_users
from dsgd.settings.task_defaults import is_text

if TYPE_CHECKING:
    from torch import nn

    from dsgd.data import DataSet, DataSource
    from dsgd.ensemble.modules.real import RealModule
    from dsgd.settings.spec import RunSpec

# The ends of the names of Hugging Face's classes. XLM, FlauBERT and XLNet are no causal models, despite their names.
CAUSAL, NOT_CAUSAL = ("ForCausalLM", "LMHeadModel"), ("WithLMHeadModel", "XLNetLMHeadModel")


def check_unasked_shift(run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None, dry: bool) -> None:
    """Raise KnobError if the labels came as the input tokens, and it is unknown which token the model should learn."""
    # The data of a metric or of pre-training follow a task that is shifted on request.
    sources = [run.task.data] if data.shifted else data_sources(run)
    if unasked := [source for source in sources if SHIFTED_UNASKED in source.load().description.notes]:
        if not is_users(run.model) or has_causal_head(module):
            return
        takes_own_loss = data.shifted and isinstance(run.loss, OfTask | OfModel)
        remedy = _remedy(unasked[0])
    elif not data.shifted and SAME_TOKENS not in data.description.notes and copies_tokens(data):
        # No reader has made this data set.
        takes_own_loss = isinstance(chosen_loss(run, data, module, real), OfModel)
        remedy = "a DataSet from from_torch(train, test, labels='next_token').load()"
    else:
        return

    try:
        if takes_own_loss and _shifts_labels(run, data, module, real):
            return
    except KnobError:
        if dry:  # the module may need the GPU, on which the run tries it again
            return
    raise KnobError(
        "task",
        f"got labels that are the input tokens, and {type(module).__name__}, which may learn to copy them; expected "
        f"{remedy}; to learn the same token, as an autoencoder does, say positions in place of next_token",
    )


def predicts_tokens(task: Task) -> bool:
    """Return True if the labels are the next tokens of a text. Such a task is judged by its loss, not its accuracy."""
    data = task.data.load()
    return is_text(task) or data.shifted or share_of_inputs(data, ahead=1) == 1


def has_causal_head(module: nn.Module) -> bool:
    """True if the module is, or contains, a causal language model of Hugging Face that is no encoder's decoder."""
    kinds = {kind for layer in module.modules() for kind in type(layer).__mro__}
    names = {kind.__name__ for kind in kinds if kind.__module__.startswith("transformers")}
    if "EncoderDecoderModel" in names:
        return False
    return any(name.endswith(CAUSAL) and not name.endswith(NOT_CAUSAL) for name in names)


def _shifts_labels(run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None) -> bool:
    """True if the module takes `labels`, and its own loss shifts them, as Hugging Face's does."""
    if label_parameter(module) != LABELS:
        return False
    network = proposed_for(run, data, module, real, OfModel())
    assert network.model_loss is not None
    x, y = trial_examples(data, network, like_weights(network))
    return bool(shifts_labels(network, network.model_loss, x, y))


def _remedy(source: DataSource) -> str:
    """Say how the kind of the labels is set for this form of data."""
    *wrappers, reader = layers_of(source)
    if isinstance(reader, Arrays | HuggingFace):
        return f"task.{'source.' * len(wrappers)}labels=next_token"
    if brings_examples(reader):  # a command spells it as its setting
        return "labels='next_token' in the reader"
    as_task = """task={"name": (train, test), "reader": {"labels": "next_token"}}"""
    return f"labels='next_token' in from_torch or from_hugging_face, or {as_task}"
