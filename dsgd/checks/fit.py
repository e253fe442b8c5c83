"""Check that the parts of a run fit together: data, partition, graph, model, loss and metrics."""

from __future__ import annotations

import math
import warnings
from bdb import BdbQuit
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import topologies
from dsgd.algorithms.traits import check_algorithm
from dsgd.checks.asynchrony import check_asynchrony
from dsgd.checks.doubts import refuse_doubts
from dsgd.checks.loss_choice import call_for, check_outputs_fit, chosen_loss, doubt_of_loss
from dsgd.checks.module_check import proposed_for, real_module
from dsgd.checks.node_doubts import refuse_node_doubts
from dsgd.checks.own_loss import parts_reading_outputs
from dsgd.checks.row_weights import check_row_weights, warn_of_row_weights
from dsgd.checks.shift import check_unasked_shift
from dsgd.checks.trial_passes import check_shift, model_loss_of
from dsgd.checks.units import check_units
from dsgd.checks.unused_weights import warn_of_unused_weights
from dsgd.checks.warm_start import check_warm_start
from dsgd.data import DataSet, Sampler, Text
from dsgd.data.augmentation import AugmentationTraits
from dsgd.data.derived.held_out import HeldOut, HeldOutRows
from dsgd.data.derived.validation import holding_out_last
from dsgd.data_arrays.examples import InputTraits
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.declarations import declared
from dsgd.ensemble.kernels.arguments import IDS
from dsgd.ensemble.kernels.criteria import IGNORED, threshold_of
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.model_loss import LABELS, OTHER_NAMES, TARGETS, label_parameter
from dsgd.ensemble.kernels.module_copies import cpu_copy, embeds_tokens
from dsgd.ensemble.kernels.outputs import OutputLayout
from dsgd.ensemble.modules.modes import check_modes, start_training
from dsgd.ensemble.modules.real import NeedsGpu, RealModule, refusing_gpu
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import KnobError, UserError, bad_value
from dsgd.gossip.shared_part import check_patterns
from dsgd.gradients.gradient import GradientTraits
from dsgd.introspection.signatures import required_arguments
from dsgd.introspection.user_frames import describe_error, trace_of, with_place
from dsgd.learning_task.losses import Loss, OfModel, OfTask, check_loss, criterion
from dsgd.learning_task.pretraining import Pretrained, PretrainingTraits, Saved
from dsgd.learning_task.task import module_for
from dsgd.metrics import ClassAccuracy
from dsgd.metrics.metric import MetricTraits
from dsgd.models.model import ModelTraits, is_users
from dsgd.models.own import sharing
from dsgd.settings.best import criterion_of
from dsgd.settings.choices import FULL
from dsgd.settings.node_names import node_batches
from dsgd.settings.optimizer_state import MIXINGS
from dsgd.settings.registry import PARTS, name_of
from dsgd.settings.shard_weights import check_shards
from dsgd.settings.spec import RunSpec
from dsgd.settings.task_defaults import text_file_of
from dsgd.settings.traits import NameTraits
from dsgd.settings.twins import is_fair, twin_name
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers.optimizer_state import check_moments
from dsgd.storage.files import read_if_intact
from dsgd.storage.weight_files import folder_of
from topologies.arguments import about
from topologies.schedules import mixing as mixing

if TYPE_CHECKING:
    import numpy.typing as npt
    from torch import Tensor, nn

SMALL = 2**24  # parameters of a model that is quick to build
FULL_ENOUGH = 0.9  # of the total batch size for which a learning rate is scaled; a few small shards do no harm


def check(run: RunSpec) -> tuple[DataSet, Sampler]:
    """Load the run's data and create its mini-batch sampler, and check both.

    Raises:
        ValueError: Data, graph or batch size do not fit together.
        FileNotFoundError: A data file is missing.
    """
    data, sampler = check_without_advice(run)
    refuse_doubts(run)
    refuse_node_doubts(run)
    _warn_of_weights(run)
    _warn_of_choice_by_test(run)
    _check_same_split(run, data)
    check_warm_start(run, data)
    _warn_of_short_batches(run, sampler)
    check_units(run)
    return data, sampler


def check_without_advice(run: RunSpec) -> tuple[DataSet, Sampler]:
    """Do the checks of `check` that may refuse a run. A worker needs no more: its driver has shown the warnings."""
    _check_mixing(run)
    with about("task"):
        data = run.task.data.load()
    model = declared(ModelTraits, run.model)
    if (model.criterion == "output") != (data.criterion == "output"):
        raise bad_value(
            "model",
            _name(run.model),
            "quadratic, a loss without data, with batch_size=full: task no_data has no examples"
            if data.criterion == "output"
            else "a model that reads data, or task=no_data and batch_size=full: it is a loss without data",
        )
    if data.tokens and not model.reads_tokens:
        name = _name(run.model)
        raise bad_value("model", name, "gpt, neural_lm or transformer: it would take tokens for numbers")
    _check_model_loss(run)
    modifiers.check_data(run, data)
    _check_classes(run, data, "gradient", run.gradient)
    for k, twin in enumerate(run.twins):
        _check_classes(run, data, f"twins[{k}]", twin)
    for k, augmentation in enumerate(run.augment):
        if fits := declared(AugmentationTraits, augmentation).check:
            with about(f"augment[{k}]"):
                fits(data)
    if fits := declared(PretrainingTraits, run.pretraining).check:
        with about("pretraining"):
            fits(data)
    found = sampler_of(run, data)
    _check_batches(run, found)
    # Those that depend on the training refuse or warn here, once.
    _ = run.rates, run.method, run.twin_methods, run.baseline_bands
    return data, found


def _warn_of_short_batches(run: RunSpec, batches: Sampler) -> None:
    """Warn if the learning rate is scaled for more examples than the replicas' shards have."""
    if run._lr_factor == 1:
        return
    total = sum(map(batches.size_of, range(run.topology.n)))
    asked = run.topology.n * int(run.batch_size)
    if total < FULL_ENOUGH * asked:
        warnings.warn(
            f"lr_scaling: the learning rate is scaled for batch_size={run.batch_size}, but the shards fill only "
            f"{total:,} of the {asked:,} examples per step; use a smaller batch_size or fewer replicas",
            stacklevel=2,
        )


def _warn_of_choice_by_test(run: RunSpec) -> None:
    criterion = criterion_of(run.keep_best)
    # The test set of `held_out` is a validation set.
    if criterion and "test" in criterion.column.split("_") and not isinstance(run.task.data, HeldOut | HeldOutRows):
        warnings.warn(
            f"keep_best: got {criterion.column}, so the best model's test figures are too good; choose by a "
            "validation column, which dsgd.data.with_validation(data, 500) or the task validated gives",
            stacklevel=2,
        )


def _check_same_split(run: RunSpec, data: DataSet) -> None:
    """Raise KnobError if a warm start's source held out other examples of the same data, by the setting `last`."""
    saved = run.pretraining
    if not isinstance(saved, Saved):
        return
    from dsgd.storage.run_folder import read_config  # training needs no YAML
    from dsgd.storage.safe_yaml import flat

    folder = folder_of(Path(saved.path))
    saved_task = (read_if_intact(read_config, folder) or {}).get("task", {}) if folder else {}
    wanted = "weights that have not seen this run's validation examples"
    then, now = flat(saved_task), flat(run.describe()["task"])
    differing = [key for key in then if then[key] != now.get(key) and not key.startswith("partition.")]
    if differing and all(key.rpartition(".")[2] == "last" for key in differing):
        remedy = f"set task.{differing[0]}={str(then[differing[0]]).lower()}"
        raise bad_value("pretraining", saved.path, f"{wanted}: {remedy}")

    # Holding out the last examples keeps the hash of the whole data, so only the saved run's task tells which it had.
    if saved.was_trained_on(data) or not saved.was_trained_on(holding_out_last(run.task).data.load()):
        return
    if saved_task.get("name") in ("held_out", "validated"):
        raise bad_value("pretraining", saved.path, f"{wanted}: set task.last=true")
    warnings.warn(f"pretraining: got {saved.path}; expected {wanted}", stacklevel=2)


def _check_model_loss(run: RunSpec) -> None:
    """Raise KnobError if the run takes the model's own loss, and a part of it does not work with that."""
    if not isinstance(run.loss, OfModel):
        return
    if not is_users(run.model):
        raise bad_value("loss", "of_model", f"of_task: {_name(run.model)} returns no loss of its own")
    if parts := parts_reading_outputs(run):
        raise bad_value("loss", "of_model", f"another, or no {_name(parts[0])}: that needs the outputs for each class")


def _check_classes(run: RunSpec, data: DataSet, key: str, method: object) -> None:
    """Raise KnobError for a gradient method that needs classes which the data do not have."""
    if not declared(GradientTraits, method).classifies:
        return
    if data.criterion == "output" or data.outputs != data.classes:
        lack = f"task {_name(run.task.data)} has no labels with an output for each class"
        raise bad_value(key, _name(method), f"a method for data without classes: {lack}")
    if data.targets != "classes" or mixes_examples(run):
        labels = "blended by an augmentation" if mixes_examples(run) else data.targets
        raise bad_value(key, _name(method), f"another: it needs a class an example, and labels are {labels}")


def check_mixing(run: RunSpec) -> None:
    """Raise ValueError for a schedule that does not mix, and if the algorithm cannot work on it or on the links."""
    _check_mixing(run)
    _warn_of_weights(run)


def _warn_of_weights(run: RunSpec) -> None:
    warn_of_unused_weights(run.topology)
    warn_of_row_weights(run)


def _check_mixing(run: RunSpec) -> None:
    check_shards(run, run.seed)
    with about("topology"):
        topologies.check_schedule(mixing(run.topology))
    check_asynchrony(run)
    check_algorithm(run.scheme, run, name_of(run.scheme))
    modifiers.check(run)
    check_row_weights(run)


def sampler_of(run: RunSpec, data: DataSet) -> Sampler:
    """Create the run's sampler."""
    batch_size = None if run.batch_size == FULL else int(run.batch_size)
    return modifiers.sampler(run, node_batches(run, data, batch_size, run.seed))


def mixes_examples(run: RunSpec) -> bool:
    """Return True if mini-batches blend their examples and labels, as with mixup."""
    by_reader = declared(InputTraits, run.task.data.load().train.x).softens
    return by_reader or any(declared(AugmentationTraits, augmentation).softens for augmentation in run.augment)


def _check_batches(run: RunSpec, batches: Sampler) -> None:
    """Raise KnobError if a replica's mini-batch is too small for the gradient method, the model or a twin."""
    shared = batches.shards is None and batches.batch_size == batches.examples  # one stream for all replicas
    needs = [("the gradient method or the model", run.least_batch_size)]
    for twin in run.twins:
        traits, who = declared(GradientTraits, twin), f"the twin {twin_name(twin)}"
        # Any other twin than a fair one estimates its spread from the examples of all replicas.
        if shared or run.n == 1:
            needs.append((who, traits.least_batch_size))
        elif is_fair(twin, run.fair_twins):
            needs.append((f"{who}, without fair_twins=false,", traits.least_batch_size))
        least = declared(ModelTraits, run.model).least_batch_size
        if traits.smallest_part and traits.smallest_part(batches.batch_size) < least:
            raise bad_value("batch_size", run.batch_size, f"one that {who} splits into parts of {least} or more")
    for who, least in needs:
        if batches.batch_size < least:
            raise bad_value("batch_size", run.batch_size, f"{least} examples or more, which {who} needs")
        if batches.smallest < least:
            wanted = f"{least} or more, which {who} needs"
            raise KnobError("task.partition", f"got a replica with {batches.smallest} example; expected {wanted}")


def rehearse(run: RunSpec) -> None:
    """Raise ValueError if the run cannot start, so that no folder is made for it."""
    data, _ = check(run)
    check_fit(run, data, _with_weights(run, data))


def check_fit(run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None = None) -> None:
    """Raise ValueError if the model, loss or a metric does not fit the data, or another part does not fit the model."""
    if embeds_tokens(module) and not _are_tokens(data):
        raise bad_value(
            "model",
            _name(run.model),
            f"a model for numbers: it reads tokens, whole numbers from 0 below {data.outputs}, as the task text has",
        )
    try:
        _check_outputs(run, data, module, real)
    except KnobError as error:
        parameter = label_parameter(module)
        takes_labels = parameter not in (None, *OTHER_NAMES)
        if error.key == "model" and takes_labels and not isinstance(run.loss, OfTask | OfModel):
            raise KnobError("model", f"{error.reason}; leave loss out if the model needs `{parameter}`") from None
        if not (run.checks.loss and run.checks.loss.failure):
            raise
        given = f"{_name(run.model)}, whose own loss {run.checks.loss.failure}"
        reason = error.reason if error.key == "model" else error
        raise KnobError("model", f"got {given}; without them, {reason}") from None
    # In a dry run, the module's loss may have failed for want of the GPU.
    if real and run.checks.loss and run.checks.loss.failure:
        given = f"{_name(run.model)}, whose own loss {run.checks.loss.failure}"
        raise KnobError("loss", f"got {given}; expected that mended, or a named loss= to train without the labels")
    for k, metric in enumerate(run.metrics):
        if fits := declared(MetricTraits, metric).check:
            with about(f"metrics[{k}]"):
                fits(data, module)
    modifiers.check_model(run, partial(proposed_for, run, data, module, real))
    if run.local_parameters:
        network = proposed_for(run, data, module, real)
        check_patterns(run.local_parameters, network.layout.names, [name for name, _ in module.named_buffers()])
    if run.optimizer_state in MIXINGS or run.borrow_preconditioner:
        check_moments(run, proposed_for(run, data, module, real).layout)


def check_vocabulary(run: RunSpec, data: DataSet, module: nn.Module) -> None:
    """Try a text file's largest token on a CPU copy of the module. Out of range, it would end the CUDA context."""
    if text_file_of(run.task):
        with filtered_warnings("ignore"):  # `check_fit` will show them
            _check_outputs(run, data, cpu_copy(module), None)


def _check_outputs(run: RunSpec, data: DataSet, module: nn.Module, real: RealModule | None) -> None:
    """Raise ValueError if the module does not accept the inputs, or has not one output for each class.

    Two examples are passed through it. For a module without memory for weights torch computes shapes alone, but needs a
    second or more to import its compiler; so a small module is built with weights.
    """
    if data.criterion == "output" or not len(data.test):
        check_loss(chosen_loss(run, data, module, real), data, mixes_examples(run))
        return
    x = data.test.x[:2]
    on_gpu = all(leaf.is_cuda for leaf in module.parameters())
    if text_file_of(run.task) and not on_gpu:  # else too small a vocabulary would fail only when a rare token is drawn
        x = x.copy()
        x[:, 0] = data.classes - 1
    if any(leaf.is_meta for leaf in module.parameters()) and sum(map(_size, module.parameters())) <= SMALL:
        module = _with_weights(run, data)
    dry, real = real is None, real or _real_of(run, module)
    if real is None and is_users(run.model):
        return  # only a pass with weights shows which loss the run takes
    check_unasked_shift(run, data, module, real, dry)
    loss = chosen_loss(run, data, module, real)
    of_model = isinstance(loss, OfModel)
    check_loss(run.loss if of_model else loss, data, mixes_examples(run))
    if of_model and (parts := [*map(_name, parts_reading_outputs(run)), *["mixup"] * mixes_examples(run)]):
        given = f"{_name(run.model)}'s own loss, and {parts[0]}, which needs a loss of its outputs"
        raise KnobError("loss", f"got {given}; expected a run without {parts[0]}, or a named loss= in its place")
    if doubt := doubt_of_loss(run, data, loss):
        raise doubt
    call = call_for(run, data, module, loss)
    passed: Callable[[nn.Module, Tensor], Tensor] = (
        partial(model_loss_of(run, data, module), call) if of_model else replace(call, layout=OutputLayout())
    )
    try:
        # A dry run is on the CPU, and the module may use the GPU. The run then checks it on its own device.
        with refusing_gpu() if dry and real and not on_gpu else nullcontext():
            found = _shape_of_outputs(module, real, x, passed)
    except NeedsGpu:
        return
    except UserError, Warning, BdbQuit:
        raise
    except Exception as error:
        sentence = (str(error) or type(error).__name__).splitlines()[0]
        # A limit of the meta device, not an error of the model
        if any(word in sentence.lower() for word in ("meta", "memory")):
            return
        # Torch refuses inputs with these classes. Any other error inside the model is a bug of its code.
        is_about_inputs = isinstance(error, RuntimeError | IndexError | ValueError) or not trace_of(error)
        cause = sentence if is_about_inputs else describe_error(error).splitlines()[0]
        given = f"{_name(run.model)}, which fails on two examples ({with_place(cause, error)})"
        if not is_about_inputs:
            raise KnobError("model", f"got {given}") from error
        if isinstance(error, TypeError) and label_parameter(module) is None:
            missing = required_arguments(module.forward)[max(1, len(data.arguments)) :]
            if missing:
                wanted = f"`{missing[0]}` among the inputs; if it takes the labels, name it `{TARGETS}`"
                raise KnobError("model", f"got {given}; expected {wanted}") from error
        several = ", ".join(f"{argument.name} {argument.shape}".strip() for argument in data.arguments)
        inputs = f"the inputs {several}" if several else f"inputs of shape {x.shape[1:]}"
        if text_file_of(run.task):
            inputs = f"a vocabulary of at least {data.classes:,} tokens and a context of at least {x.shape[1]:,}"
        if of_model and label_parameter(module) in (LABELS, None):
            inputs += " and `labels`, which loss=of_model hands it"
        inputs += ", or tokens=True in the reader if they are ids" * ("'indices'" in sentence and not data.arguments)
        of_texts = data.tokens or any(argument.name == IDS for argument in data.arguments)
        of_texts = of_texts and not text_file_of(run.task)
        # Torch's words for a lookup beyond an embedding, and for BERT's positions that end before the text.
        if of_texts and ("out of range" in sentence or "size of" in sentence):
            inputs += ": if it has fewer positions, tokenise with truncation=True and max_length; if it has fewer "
            inputs += "tokens, use its own tokenizer, or call resize_token_embeddings"
        raise KnobError("model", f"got {given}; expected a model for {inputs}") from error
    if of_model:
        check_shift(run, data, proposed_for(run, data, module, real))
    else:
        _check_shape(run, data, module, loss, found, len(x))
        check_outputs_fit(run, data, loss)


def _check_shape(
    run: RunSpec, data: DataSet, module: nn.Module, loss: Loss, given: tuple[int, ...], examples: int
) -> None:
    """Raise KnobError unless outputs of this shape have one for each class, or more where the classes are open."""
    import torch

    threshold = threshold_of(criterion(loss, data))
    layout = data.call(module, threshold).layout
    found = tuple(layout(torch.empty(given), examples).shape)
    if layout.threshold is not None:
        _check_binary(run, layout.threshold, single=math.prod(given) < math.prod(found))
    positions = data.test.y.shape[1:] if data.targets == "positions" else ()
    wanted = (examples, *positions, data.outputs)
    is_open = (
        data.open_classes and data.criterion == "cross_entropy" and data.targets != "soft" and not mixes_examples(run)
    )
    last = [layer for layer in module.modules() if [*layer.parameters(recurse=False)]][-1:]
    if given[1:] == positions * 2 != () and last and isinstance(last[0], torch.nn.Conv1d | torch.nn.ConvTranspose1d):
        warnings.warn(
            f"model: got outputs of shape {given}, and takes the last axis for the classes; "
            "if they are (B, classes, T), let the model return outputs.transpose(1, 2)",
            stacklevel=1,
        )
    settings = (f"model.{key}" for key in ("num_classes", "n_classes") if getattr(run.model, key, None) in found[-1:])
    to_set = next((f"set {setting}={data.outputs}" for setting in settings), "")
    if is_open and threshold is None and found[:-1] == wanted[:-1] and found[-1] > data.outputs:
        if not positions:  # few texts have every word, but a classifier may have kept the head of another task
            remedy = to_set or f"give it a head for {data.classes}, or say classes={found[-1]} to the reader"
            warnings.warn(
                f"model: got {_name(run.model)} with {found[-1]} outputs, and labels of {data.classes} classes; it is "
                f"trained with all of them: {remedy}",
                stacklevel=2,
            )
    elif found != wanted:
        remedy = ": use gpt with task.labels=each, or neither" if isinstance(run.task.data, Text) else ""
        if text_file_of(run.task):
            remedy = "; use gpt, or a model that returns the logits of all positions"
        has = "numbers to predict" if data.targets == "numbers" else "classes" + " at each position" * len(positions)
        if data.label_shape:
            wanted = (examples, *[data.outputs] * len(positions), *data.label_shape)
        like_labels = math.prod(given) == data.test.y[:examples].size
        if data.targets == "numbers" and len(given) > 2 and not (data.test.y % 1).any():
            remedy = "; for a class at each position, give the reader labels='positions'"
        elif data.label_shape and positions and data.classes == 256:
            remedy = f"; divide binary masks and images by 255, or replace 255 by {IGNORED} if it marks void pixels"
        elif like_labels and data.targets in ("classes", "positions"):
            remedy = "; for one output, say loss='binary_cross_entropy'" * data.is_binary
            remedy += "; for a regression, give the reader labels='numbers'"
        raise KnobError(
            "model",
            f"got {_name(run.model)} with outputs of shape {given} for {examples} examples; expected {wanted}, as the "
            f"task has {data.classes} {has}{remedy or (to_set and f'; {to_set}')}",
        )


def _check_binary(run: RunSpec, threshold: float, single: bool) -> None:
    """Raise KnobError for what does not work with a binary loss on two classes; `single` is True for one output."""
    if single and isinstance(run.pretraining, Pretrained):
        raise bad_value("pretraining", "pretrained", "saved weights for a model with one output for two classes")
    needs_logits = [part for part in parts_reading_outputs(run) if not isinstance(part, ClassAccuracy)]
    if threshold and (needs_logits or not single):
        who = _name(needs_logits[0]) if single else "a model with several outputs"
        raise KnobError("loss", f"got a loss of one probability, and {who}; expected loss='binary_cross_entropy'")


def _real_of(run: RunSpec, module: nn.Module) -> RealModule | None:
    """Return the real module of one that was just built, unless it has no weights."""
    if not is_users(run.model) or any(leaf.is_meta for leaf in module.parameters()):
        return None
    check_modes(module, start_training(module))
    return real_module(run, module)


def _shape_of_outputs(
    module: nn.Module, real: RealModule | None, x: npt.NDArray[Any], call: Callable[[nn.Module, Tensor], Tensor]
) -> tuple[int, ...]:
    """Return the shape of the module's outputs for inputs x. Keep the module's state."""
    import torch

    leaf = next((one for one in module.parameters() if one.is_floating_point()), torch.empty(0))
    inputs = torch.from_numpy(x).to(leaf.device, leaf.dtype, copy=True)
    if real:
        with drawing(0, leaf.device):
            return tuple(real.evaluate(call, inputs).shape)
    modes = {each: each.training for each in module.modules()}
    try:
        with torch.no_grad():
            return tuple(call(module.eval(), inputs).shape)
    finally:
        for each, training in modes.items():
            each.training = training


def _with_weights(run: RunSpec, data: DataSet) -> nn.Module:
    """Build the run's model without changing the caller's random numbers."""
    import torch

    with drawing(0, torch.device("cpu")), filtered_warnings("ignore"):  # the run itself will show them
        return module_for(sharing(run.model), data)


def _size(leaf: Tensor) -> int:
    return leaf.numel()


def _are_tokens(data: DataSet) -> bool:
    """True if each input is a list of integers, for which the model has embeddings."""
    inputs = [part.x if part.in_memory else part.x[seeded_sample(len(part), 256)] for part in (data.train, data.test)]
    return all(((x >= 0) & (x < data.outputs) & (x == x.round())).all() for x in inputs)


def _name(part: object) -> str:
    return PARTS.get(type(part)) or declared(NameTraits, part).name or type(part).__name__
