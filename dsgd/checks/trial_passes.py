"""Find out on a few examples how a user's module takes its mean loss, and whether it needs the padding of texts."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np

from dsgd.data_arrays.conversion.token_labels import input_called, input_names, input_tokens
from dsgd.data_arrays.representatives import seeded_sample
from dsgd.ensemble.kernels.arguments import MASK, naming_failures
from dsgd.ensemble.kernels.criteria import BINARY, IGNORED, losses_of
from dsgd.ensemble.kernels.draws import drawing
from dsgd.ensemble.kernels.model_loss import LABELS, TARGETS, ModelLoss, label_parameter
from dsgd.errors import KnobError, bad_value
from dsgd.learning_task.losses import OfModel

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet, Examples
    from dsgd.ensemble.kernels import Network
    from dsgd.settings.spec import RunSpec

LOOKED_AT = 256  # training examples, among which the longest and the shortest are taken
SAME, SAME_IN_16_BITS = 1e-4, 1e-2  # relative gaps that rounding explains
ORDER_OF_SUMS = 1e-6  # the relative gap between two passes on a GPU, which adds in no fixed order
OTHER_TOKENS = 4  # that are tried as a label
NOISE = 0.1  # the standard deviation by which `nearby` moves a weight
MOST_PERTURBED = 2**16  # numbers of a parameter; biases and heads suffice, and a large model is not copied


def model_loss_of(run: RunSpec, data: DataSet, module: nn.Module) -> ModelLoss:
    """Return the way to hand these labels to a module. Labels that are the input tokens are for the module to shift."""
    if run.checks.loss and run.checks.loss.own:
        return run.checks.loss.own
    shapes = data.train.shape, data.test.shape
    if shapes[0] != shapes[1] and math.prod(shapes[0]) == math.prod(shapes[1]):
        raise bad_value("loss", "of_model", f"another, or one shape for the inputs of train and test: {shapes}")
    own = ModelLoss(shapes, data.train.y.shape[1:], data.targets, parameter=label_parameter(module) or LABELS)
    own = replace(own, padding=data.padding_label, loss_anywhere=own.parameter != LABELS)
    if not data.shifted:
        return replace(own, causal=share_of_inputs(data, ahead=0) == 1)
    if own.parameter == LABELS:
        return replace(own, causal=True, shifted=True)
    lacks_last = not data.arguments and bool((data.train.inspected_labels[:, -1] == IGNORED).all())
    return replace(own, drops_last=lacks_last)


def with_known_loss(run: RunSpec, data: DataSet, network: Network, like: Tensor, batch_size: int) -> Network:
    """Return the network with what is known of the module's own loss, if it is trained by that.

    Parts of a mini-batch or of the test set add up only if each is weighed as the module weighs its examples.

    Raises:
        KnobError: Micro-batches would change the module's loss.
    """
    if (own := network.model_loss) is None:
        return network
    x, y = trial_examples(data, network, like)
    loss, logits = returned(network, own, x, y)
    examples = y.shape[:-1] if data.targets == "soft" else y.shape
    has_classes = logits is not None and logits.shape[:-1] == examples and logits.shape[-1] >= max(2, data.outputs)
    predicts = has_classes and data.targets != "numbers"
    if logits is not None and data.targets == "numbers" and logits.shape == y.shape and data.is_binary:
        # Only this loss shows that the outputs are logits, and neither probabilities nor a regression's numbers.
        binary = losses_of(BINARY, "numbers", logits.float(), y).mean()
        predicts = own.predicts or math.isclose(float(binary), float(loss), rel_tol=tolerance(network.module))
    if own.shifted and logits is not None and logits.dim() == 3 and logits.shape[1] > y.shape[1]:
        _warn_of_first_token(data)
    # An autoencoder has the input tokens as labels too. It predicts the first one, as a model with a prompt does.
    if own.causal and not own.shifted and logits is not None and shifts_labels(network, own, x, y) is False:
        own = replace(own, causal=False)
    del logits
    if predicts and data.targets == "positions":
        own = _with_pad_token(data, network, own, x, y)
    by_token = _weighs_tokens(network, own, loss, x, y)
    if by_token is None and run.micro_batch_size:
        wanted = "0, or a named loss=: the model's own loss of a mini-batch is not the mean of those of its parts"
        raise bad_value("micro_batch_size", run.micro_batch_size, wanted)
    known = replace(own, predicts=predicts)
    if by_token is None:
        is_mean = data.targets != "positions" and _is_mean(network, own, loss, x, y)  # a text is a large pass already
        known = replace(known, together=batch_size, is_mean=is_mean)
    return replace(network, model_loss=known, by_token=network.by_token if by_token is None else by_token)


def _with_pad_token(data: DataSet, network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> ModelLoss:
    """Return `own` with the label that ends most rows, or with 0, as its padding if the module's loss ignores it."""
    labels, counts = np.unique(data.train.inspected_labels[:, -1], return_counts=True)
    last = int(labels[counts.argmax()])
    if last < 0:
        return own
    for label in sorted({0, last}):
        loss, _ = returned(network, own, x, y.new_full(y.shape, label))
        if loss.isnan():  # the mean over no token
            return replace(own, padding=label)
    return own


def like_weights(network: Network) -> Tensor:
    """Return an empty tensor on the module's device, in the type of its weights and of at least 32 bits."""
    import torch

    leaf = network.module.get_parameter(network.layout.names[0])
    return leaf.new_empty(0, dtype=torch.promote_types(leaf.dtype, torch.float32))


def trial_examples(data: DataSet, network: Network, like: Tensor) -> tuple[Tensor, Tensor]:
    """Return three training examples: those with the fewest, a middling number and the most counted labels."""
    import torch

    rows = seeded_sample(len(data.train), LOOKED_AT)
    y = torch.from_numpy(data.train.y[rows])
    counts = network.tokens_in(y) if data.targets == "positions" else torch.ones(len(y))
    order = [int(rows[i]) for i in counts.argsort(stable=True).tolist() if counts[i]] or [0]
    return examples_at(data.train, [order[0], order[len(order) // 2], order[-1]], like)


def share_of_inputs(data: DataSet, ahead: int) -> float:
    """Return the fraction of the counted labels that are the input token so many positions ahead."""
    if data.targets != "positions" or data.label_shape:
        return 0.0
    rows = seeded_sample(len(data.train), LOOKED_AT)
    x, y = input_tokens(data, data.train.x[rows]), data.train.y[rows]
    if x.shape != y.shape:
        return 0.0
    labels = y[:, : y.shape[1] - ahead]
    same = (x[:, ahead:] == labels)[labels != IGNORED]
    return float(same.mean()) if same.size else 1.0


def expects_other_shift(data: DataSet, network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> bool:
    """Return True if the labels are the next tokens, and the module's own loss would shift them twice or not at all."""
    are_next_tokens = data.shifted or (not own.causal and share_of_inputs(data, 1) > 0.5)
    should_shift = own.shifted
    return are_next_tokens and shifts_labels(network, own, x, y) not in (should_shift, None)


def shifts_labels(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> bool | None:
    """Return True if the module's own loss shifts its labels, False if it does not, and None if that does not show.

    A module that shifts its labels never reads the first one. That holds whatever else its loss contains.
    """
    if y.shape[1] < 2:
        return None
    as_given = replace(own, causal=False, shifted=False)
    loss = loss_nearby(network, as_given, x, y)
    rounding = ORDER_OF_SUMS * abs(loss)

    def changes_loss(labels: Tensor, least: float) -> bool:
        return abs(loss_nearby(network, as_given, x, labels) - loss) > least

    if changes_loss(y, rounding):  # a loss that does not repeat tells nothing
        return None

    def reads_label(position: int, least: float = rounding) -> bool:
        # In a long text, one other token may change the mean loss by less than rounding does.
        for token in y[y >= 0].unique()[:OTHER_TOKENS]:
            other = y.clone()
            other[:, position] = token
            if changes_loss(other, least):
                return True
        return False

    if reads_label(0):
        return False
    return reads_label(1, 4 * rounding) or None  # the loss of a small head hardly depends on any label


def check_shift(run: RunSpec, data: DataSet, network: Network) -> None:
    """Raise KnobError if the module's own loss would shift the next tokens twice or not at all."""
    own = network.model_loss
    if own is None or data.targets != "positions":
        return
    x, y = trial_examples(data, network, like_weights(network))
    if not expects_other_shift(data, network, own, x, y):
        return
    # A module that puts tokens before the text rightly reads the first label. It has more logits than labels.
    _, logits = returned(network, own, x, y)
    if own.shifted and logits is not None and logits.shape[:-1] != y.shape:
        return
    fault = "rewards copying the input tokens" if own.shifted else "shifts labels that are shifted already"
    wanted = fitting_shift(own) + "; or leave loss out" * isinstance(run.loss, OfModel)
    if own.shifted and logits is None:
        wanted += "; if it puts tokens before the text, give the input tokens as labels with labels='tokens'"
    raise KnobError("loss", f"got of_model, which {fault}; expected {wanted}")


def fitting_shift(own: ModelLoss) -> str:
    """Say what a module needs whose loss expects its labels with another shift."""
    if own.shifted:
        return f"a model that shifts its `{LABELS}`, or takes the next tokens as `{TARGETS}`"
    if own.parameter != LABELS:
        return f"a model that takes `{own.parameter}` as they are; rename the parameter `{LABELS}` if it shifts them"
    return "the input tokens with labels='next_token' in the reader"


def _warn_of_first_token(data: DataSet) -> None:
    """Warn that a module which puts learnt tokens before a text does not get the text's first token as a label."""
    if (data.train.inspected_labels[:, 0] != IGNORED).any():
        warnings.warn(
            "loss: got of_model, and a model that puts tokens before each text; its own loss counts the text's first "
            "token too, which labels='next_token' leaves out: to count it, give the input tokens as labels and say "
            "labels='tokens'",
            stacklevel=2,
        )


def _is_mean(network: Network, own: ModelLoss, loss: Tensor, x: Tensor, y: Tensor) -> bool:
    """Return True for a loss that repeated examples leave as it is, such as a mean with class weights."""
    import torch

    repeated, _ = returned(network, own, torch.cat([x, x]), torch.cat([y, y]))
    return math.isclose(repeated, loss, rel_tol=tolerance(network.module))


def _weighs_tokens(network: Network, own: ModelLoss, loss: Tensor, x: Tensor, y: Tensor) -> bool | None:
    """Return True if the loss of a batch is the mean over its tokens, False over its examples, and else None."""
    import torch

    try:
        each = torch.stack([returned(network, own, x[i : i + 1], y[i : i + 1])[0] for i in range(len(x))]).double()
    except KnobError:  # such as a loss that compares the examples of a batch
        return None
    gaps = {False: abs(float(each.mean() - loss))}
    if own.targets == "positions":
        counts = (own.predicted(y) != IGNORED).sum(dim=1).double()
        gaps[True] = abs(float(each @ counts / counts.sum().clamp(min=1) - loss))
    allowed = tolerance(network.module) * abs(float(loss))
    # Where rounding hides the difference, tokens win: that is the mean of torch and Hugging Face.
    by_token = gaps.get(True, math.inf) <= max(gaps[False], allowed / 100)
    return by_token if gaps[by_token] <= allowed else None


def without_padding(run: RunSpec, data: DataSet, network: Network, like: Tensor) -> Network:
    """Return the network that leaves out the padding behind a mini-batch's texts, if its outputs stay the same.

    That needs a model of Hugging Face. Its passes then differ in shape, so they are not fused.
    """
    of_hugging_face = type(network.module).__module__.startswith(("transformers.", "peft."))
    splits = [part for part in (data.train, data.test, data.validation) if part is not None]
    allowed = data.trims and MASK in input_names(data) and all(part.in_memory for part in splits)
    if not (allowed and of_hugging_face):
        return network
    masks = [input_called(data, part.x, MASK) for part in splits]
    if masks[0].ndim != 2 or any(name.startswith("decoder_") for name in input_names(data)):
        return network
    lengths = [mask.shape[1] - (mask[:, ::-1] != 0).argmax(axis=1) for mask in masks]
    for part, mask, ends in zip(splits, masks, lengths, strict=True):
        behind = np.arange(mask.shape[1]) >= ends[:, None] - data.shifted
        if data.targets == "positions" and part.y.shape == mask.shape and (part.y[behind] != IGNORED).any():
            return network  # labels count in the padding
    trimming = replace(network, call=replace(network.call, trims=True))
    x, y = examples_at(data.train, lengths[0].argsort(kind="stable")[:2].tolist(), like)
    try:
        found, wanted = (evaluated(one, one.inputs(x, y)) for one in (trimming, network))
    except KnobError:
        return network
    if network.model_loss:
        found, wanted = found[:, 0], wanted[:, 0]
    elif data.targets == "positions":
        wanted = wanted[:, : found.shape[1]]
    same = found.shape == wanted.shape and are_close(network.module, found, wanted)
    return trimming.unfused("each mini-batch is trimmed to its longest text") if same else network


def examples_at(split: Examples, chosen: list[int], like: Tensor) -> tuple[Tensor, Tensor]:
    """Return some inputs and labels, on the device of `like`. The inputs get its type."""
    import torch

    x, y = torch.from_numpy(split.x[np.array(chosen)]), torch.from_numpy(split.y[np.array(chosen)])
    return x.to(like), y.to(like if y.is_floating_point() else like.device)


def tolerance(module: nn.Module) -> float:
    return SAME_IN_16_BITS if any(leaf.element_size() < 4 for leaf in module.parameters()) else SAME


def are_close(module: nn.Module, found: Tensor, wanted: Tensor) -> bool:
    return bool((found - wanted).norm() <= tolerance(module) * wanted.norm())


def evaluated(network: Network, x: Tensor) -> Tensor:
    """Return the outputs in evaluation mode, with the initial weights."""
    assert network.real is not None
    with drawing(0, x.device), naming_failures(network.module, x):
        return network.real.evaluate(network.outputs, x).float()


def returned(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> tuple[Tensor, Tensor | None]:
    """Return the module's own loss and its logits in evaluation mode, with the initial weights."""
    assert network.real is not None
    with drawing(0, x.device), naming_failures(network.module, x):
        return network.real.evaluate(lambda module, x: own.returned(network.call, module, x, y), x)


def loss_nearby(network: Network, own: ModelLoss, x: Tensor, y: Tensor) -> float:
    """Return the module's own loss in evaluation mode, with the weights of `nearby`."""
    import torch

    with nearby(network, x) as module, torch.no_grad():
        return float(own.returned(network.call, module.eval(), x, y)[0])


@contextmanager
def nearby(network: Network, x: Tensor) -> Iterator[nn.Module]:
    """Lend the module in training mode, always with the same random numbers and the same noise on its weights.

    The initial weights would hide too much: a head that starts at zero has the same loss for all labels.
    """
    import torch

    assert network.real is not None
    real, generator = network.real, torch.Generator().manual_seed(0)
    with real.lent(), drawing(0, x.device), naming_failures(real.module, x):
        real.enter(real.start, {})
        for leaf in real.leaves.values():
            if leaf.numel() <= MOST_PERTURBED or not leaf.any():
                leaf.data = leaf.data + NOISE * torch.randn(leaf.shape, generator=generator, device="cpu").to(leaf.data)
        with real.watched():
            yield real.module
