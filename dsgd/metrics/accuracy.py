"""Test and training accuracy and loss: of the mean model, the replicas (mean and worst) and the twins."""

from __future__ import annotations

import math
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, ClassVar

import numpy as np

from dsgd.declarations import FIRST_VALUE
from dsgd.ensemble.kernels.criteria import token_weights
from dsgd.ensemble.objective import Batch, Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.rng import generator
from dsgd.errors import check_least
from dsgd.metrics.allowance import HELD_OUT_SHARE, check_exact, needs_each_replica, needs_whole
from dsgd.metrics.metric import Judged, Snapshot, Split, Values, check_every
from dsgd.metrics.numerics.training_loss import norm_modes
from dsgd.metrics.peers import ALONE, Peers
from dsgd.result_columns import REPLICA_ACCURACIES, SAMPLE, SHARE

if TYPE_CHECKING:
    from torch import Tensor, nn

    from dsgd.data import DataSet

EXAMPLES_AT_ONCE, ROWS_AT_ONCE = 2048, 32  # limits for activations; each block of rows is read only a few times
PIXELS_AT_ONCE, LEAST_IMAGES = 2**17, 256  # with convolutions: small activations, and parts for many workers
OUTPUTS_AT_ONCE = 2**24  # of a language model; 2,048 positions of GPT-2 would take 0.4 GB, and their loss twice that
LEAST_IN_A_MEAN = 256  # examples of a pass; a fixed number, since the mean of such a loss depends on it
MANY_PREDICTIONS = 10**8  # of one measurement; even a small model then takes many seconds
LISTED_EXAMPLES = 5000  # with `each_example`; enough for their variance, and the log stays small

Scores = Callable[[Batch, Params], tuple["Tensor", "Tensor | None"]]


@dataclass(frozen=True)
class Accuracy:
    """Loss, accuracy and generalization gap of the averaged model, the replicas (mean and worst) and the twins.

    Names are SPLIT_QUANTITY_WHOSE, for example `test_accuracy_replicas_worst`; accuracies are in [0, 1].
    `replica_test_losses` and `replica_test_accuracies` are those of every replica.
    `generalization_gap_mean_model` and `TWIN_generalization_gap` are
    the test loss minus the training loss. Where replicas have test examples of their own, the split `own_test` judges
    each on these, and `replica_own_test_losses` and `replica_own_test_accuracies` list all. A validation set
    adds the splits `validation` and `own_validation` in the same way.

    A light evaluation may estimate a split's columns. `SPLIT_examples` is then the size of the sample, and
    `SPLIT_examples_per_replica` each replica's share of it. Final test and validation columns are exact.

    - `train_examples`: the number of training examples for the training loss, a fixed sample
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    - `replicas`: False to leave out the replicas, which takes a fraction of the time
    - `replica_examples`: evaluate the replicas on so many examples of each split at most; 0 sets no limit
    - `exact`: the columns that a light evaluation must not estimate, such as `test_accuracy_mean_model`
    - `only_sample`: before the end, evaluate only the mean model and the twins, and only on the split `test_sample`
    - `sample`: the number of test examples in `test_sample`
    - `final_twins`: the names of twins that are evaluated only at the end of the run
    - `each_example`: at the end, list the losses and accuracies of up to 5,000 test examples, as
      `test_example_losses_mean_model` and `test_example_accuracies_mean_model`, and likewise for the twin `centralized`
    """

    by_workers: ClassVar[bool] = True

    train_examples: int = 10_000
    every: int | None = None
    replicas: bool = True
    replica_examples: int = 0
    exact: tuple[str, ...] = field(default=(), kw_only=True, metadata={FIRST_VALUE: ()})
    sample: int = field(default=256, kw_only=True)
    only_sample: bool = field(default=False, kw_only=True)
    final_twins: tuple[str, ...] = field(default=(), kw_only=True)
    each_example: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})

    def __post_init__(self) -> None:
        check_every(self.every)
        check_least(self, train_examples=1, replica_examples=0, sample=1)
        check_exact(self.exact)

    def check(self, data: DataSet, module: nn.Module) -> None:
        """Warn if the data have so many owners that a measurement, which grows with their square, seems to hang."""
        if data.train.owners is None or not self.replicas or self.replica_examples:
            return
        owners, examples = int(data.train.owners.max()) + 1, len(data.test)
        if owners * examples >= MANY_PREDICTIONS:
            warnings.warn(
                f"accuracy: got {owners:,} owners, each of whose replicas is evaluated on all {examples:,} test "
                "examples; to shorten it, say 'metrics=[consensus,{name: accuracy, replica_examples: 100}]'",
                stacklevel=2,
            )

    def __call__(self, snapshot: Snapshot) -> Values:
        values: Values = {}
        judged, peers = snapshot.judged(), snapshot.peers
        due = {name: p for name, p in judged.twins.items() if snapshot.last or name not in self.final_twins}
        # On GPUs the workers' copies of a twin may drift apart. They share the examples, so all take the first's.
        judged = replace(judged, twins={name: p.like(peers.common(p.matrix)) for name, p in due.items()})
        if self.only_sample:
            values |= self._on_sample(snapshot, judged)
            if not snapshot.last:
                return values
        splits = {"train": snapshot.train, "test": snapshot.test}
        if snapshot.validation is not None:
            splits["validation"] = snapshot.validation
        allowed = self._allowed(snapshot, splits)
        for name, split in splits.items():
            values |= self._on_split(name, split, allowed[name], snapshot, judged)
        for name, shards in (("test", snapshot.test_shards), ("validation", snapshot.validation_shards)):
            if self.replicas and shards is not None and _has_own(name, shards, allowed[name], snapshot):
                values |= _on_own(f"own_{name}", judged, splits[name], shards, peers)
        if self.each_example and snapshot.last:
            values |= _of_each_example(judged, snapshot.test.sample(LISTED_EXAMPLES), peers)
        return values | _gaps(values, judged.twins)

    def _allowed(self, snapshot: Snapshot, splits: Mapping[str, Split]) -> dict[str, float]:
        """Return the examples that each split may pass through all models together."""
        if snapshot.allowance is None:
            return dict.fromkeys(splits, math.inf)
        in_full = sum(self._examples_in_full(self._size(*named), snapshot) for named in splits.items())
        examples = snapshot.allowance.examples(self.every, in_full)
        held_out = math.inf if snapshot.last else HELD_OUT_SHARE * examples / (len(splits) - 1)
        return dict.fromkeys(splits, held_out) | {"train": (1 - HELD_OUT_SHARE) * examples}

    def _size(self, name: str, split: Split) -> int:
        """Return the examples of a split that an exact column has."""
        return min(len(split.y), self.train_examples) if name == "train" else len(split.y)

    def _examples_in_full(self, size: int, snapshot: Snapshot) -> int:
        """Count a split's examples once for each model that a full evaluation passes them through."""
        of_replica = min(size, self.replica_examples or size) if self.replicas else 0
        return (1 + len(snapshot.twins)) * size + _count_replicas(snapshot) * of_replica

    def _on_split(self, name: str, split: Split, allowed: float, snapshot: Snapshot, judged: Judged) -> Values:
        """Return a split's columns. If the `allowed` examples are too few for all models, some are estimates."""
        network, peers = judged.network, snapshot.peers
        exact = _exact_columns(snapshot)
        size = self._size(name, split)
        is_full = self._examples_in_full(size, snapshot) <= allowed or needs_each_replica(name, exact)
        sizes: Values = {}
        if not (is_full or snapshot.last or needs_whole(name, exact)):
            passes = 1 + len(snapshot.twins) + int(self.replicas)
            sample = max(round(allowed / passes), _count_replicas(snapshot))
            if sample < size:
                size = sizes[SAMPLE.format(name)] = sample
        if size < len(split.y) or name == "train":  # this also reads small lazy data, once for all models
            split = split.sample(size)

        values = _of_one(f"{name}_{{}}_mean_model", *evaluate(network, judged.mean, split, peers))
        if self.replicas and is_full:
            theirs = split.sample(self.replica_examples) if self.replica_examples else split
            of_replicas = of_all(peers, *evaluate(network, judged.replicas, theirs))
            values |= _of_replicas(name, *of_replicas)
            if name == "test":
                values |= _of_each_replica(*of_replicas)
        elif self.replicas and not _examples_interact(network):
            shares = _shares(len(split.y), _count_replicas(snapshot))
            values |= _of_one(f"{name}_{{}}_replicas_mean", *_on_shares(network, judged.replicas, split, shares, peers))
            sizes[SHARE.format(name)] = shares.shape[1]
        return values | _of_twins(name, judged, split, peers) | sizes

    def _on_sample(self, snapshot: Snapshot, judged: Judged) -> Values:
        """Return the columns of `test_sample` for the mean model, and for the twins that have a curve."""
        sample = snapshot.test.sample(self.sample)
        twins = {name: twin for name, twin in judged.twins.items() if name not in self.final_twins}
        values = _of_one("test_sample_{}_mean_model", *evaluate(judged.network, judged.mean, sample, snapshot.peers))
        return values | _of_twins("test_sample", replace(judged, twins=twins), sample, snapshot.peers)


def _exact_columns(snapshot: Snapshot) -> tuple[str, ...]:
    return snapshot.allowance.exact if snapshot.allowance else ()


def _has_own(name: str, shards: Sequence[Tensor], allowed: float, snapshot: Snapshot) -> bool:
    """True if the replicas are evaluated on their own examples of a split, which may overlap."""
    if any(f"own_{name}" in column for column in _exact_columns(snapshot)):
        return True
    sizes = snapshot.params.matrix.new_tensor([len(shard) for shard in shards])
    return float(snapshot.peers.joined(sizes).sum()) <= allowed


def _count_replicas(snapshot: Snapshot) -> int:
    return len(snapshot.peers.counted) or snapshot.params.rows


def _examples_interact(network: Network) -> bool:
    """True if an example's score depends on the others in its pass, so that a small share would have another mean."""
    own = network.model_loss
    return any(norm_modes(network.module, True)) or bool(own and (own.together or own.is_mean))


def _shares(examples: int, n: int) -> np.ndarray:
    """Deal examples to n replicas, (n, share). They are shuffled, since their order may follow that of the nodes."""
    order = generator(0, "evaluation shares").permutation(examples)
    return np.resize(order, (math.ceil(examples / n), n)).T


def _on_shares(
    network: Network, params: Params, split: Split, shares: np.ndarray, peers: Peers
) -> tuple[Tensor, Tensor | None]:
    """Return the mean loss and accuracy over a split, where each replica predicts only the examples of its share."""
    import torch

    # An example that fills up the last shares counts once in all, as it does for the averaged model.
    weights = params.matrix.new_tensor(1 / np.bincount(shares.ravel()))
    if (own := network.weights_of(split.y)) is not None:
        weights *= own.to(weights)
    replicas, examples = _sizes_of_pass(network, split)
    if network.model_loss:  # that is one number for a pass
        replicas = 1
    indices = torch.tensor(shares[peers.places(params.rows)], device=split.y.device)
    sums = params.matrix.new_zeros(params.rows, 2)
    for start in range(0, params.rows, replicas):
        block = slice(start, start + replicas)
        rows = params.like(params.matrix[block])
        for part in indices[block].split(max(1, examples // rows.rows), dim=1):
            x, y = (tensor[part.flatten()].unflatten(0, part.shape) for tensor in (split.x, split.y))
            with torch.no_grad():
                scores = Batch(network, x, y).scores(rows)
            for total, each in zip(sums[block].T, scores, strict=True):
                if each is not None:
                    total += (each * weights[part]).sum(dim=1)
    loss, accuracy = peers.joined(sums).sum(dim=0) / len(split.y)
    return loss, accuracy if network.has_hits else None


def evaluate(network: Network, params: Params, split: Split, peers: Peers = ALONE) -> tuple[Tensor, Tensor | None]:
    """Return mean loss and accuracy of each row of `params`, both (rows,). The accuracy is None without labels.

    `peers` have the same `params`, and share the examples.
    """
    loss, accuracy = _means(Batch.scores, network, params, split, peers, network.weights_of(split.y))
    return loss, accuracy if network.has_hits else None


def loss_and_perplexity(network: Network, params: Params, split: Split, peers: Peers = ALONE) -> tuple[Tensor, Tensor]:
    """Return the mean loss of each row of `params`, and exp of its plain cross-entropy per token, both (rows,)."""
    weights = token_weights(network.tokens_in(split.y)) if network.targets == "positions" else None
    loss, cross_entropy = _means(Batch.cross_entropies, network, params, split, peers, weights)
    return loss, cross_entropy.double().exp()


def _means(
    scores: Scores, network: Network, params: Params, split: Split, peers: Peers, weights: Tensor | None
) -> Tensor:
    """Return each row's mean loss and mean second score, (2, rows). `weights` (N,) with mean 1 weigh the second."""
    import torch

    replicas, examples = _sizes_of_pass(network, split)
    own = network.weights_of(split.y)
    if network.model_loss:
        # That is one number for a pass. Where it stands for the second score, other weights need single examples.
        is_reweighed = own is None and weights is not None and not network.model_loss.predicts
        examples = network.model_loss.together or (1 if is_reweighed else examples)
        if network.model_loss.is_mean:
            examples = max(examples, LEAST_IN_A_MEAN)
    parts = [slice(start, start + examples) for start in peers.share(range(0, len(split.y), examples))]
    both = [None if one is None else one.to(params.matrix) for one in (own, weights)]
    distinct = params.matrix[:1] if _is_one_model(network, params) else params.matrix
    with torch.no_grad():
        blocks = [_sums(scores, network, params.like(rows), split, parts, both) for rows in distinct.split(replicas)]
    sums = torch.cat(blocks, dim=1).expand(2, params.rows).contiguous()
    return peers.total(sums) / len(split.y)


def _is_one_model(network: Network, params: Params) -> bool:
    """True if the first row stands for all. In an evaluation, a row holds the replica's buffers too."""
    if params.rows < 2 or network.way == "plain" or network.during:  # a hook must see every replica
        return False
    # A GPU makes a mask of the size of what it compares.
    first = params.matrix[0]
    return all(rows.equal(first.expand_as(rows)) for rows in params.matrix[1:].split(ROWS_AT_ONCE))


def _sizes_of_pass(network: Network, split: Split) -> tuple[int, int]:
    """Return the numbers of replicas and of examples that are evaluated together."""
    replicas, examples = ROWS_AT_ONCE, split.at_once(EXAMPLES_AT_ONCE)
    if network.targets == "positions":  # each has an output for the whole vocabulary
        # Module and labels tell the size of the vocabulary. A GPU needs larger parts, and would be waited for.
        on_gpu = split.y.is_cuda or not split.y.numel()
        words = network.widest // 8 + 1 if on_gpu else max(network.widest, int(split.y.max()) + 1)
        replicas, examples = 1, max(1, min(examples, OUTPUTS_AT_ONCE // words) // network.cost_of(split.y))
    elif (cost := network.cost_of(split.y)) > 1:  # outputs that are images
        examples = max(1, min(examples, EXAMPLES_AT_ONCE // cost))
    elif any(len(shape) > 3 for shape in network.layout.shapes) and not any(norm_modes(network.module, True)):
        examples = min(examples, max(LEAST_IMAGES, PIXELS_AT_ONCE // network.input_size(split.x)))
    return replicas, examples


def _of_each_example(judged: Judged, split: Split, peers: Peers) -> Values:
    models = {"test_example_{}_mean_model": judged.mean}
    if "centralized" in judged.twins:
        models["centralized_test_example_{}"] = judged.twins["centralized"]
    values: Values = {}
    for column, params in models.items():
        losses, accuracies = _example_scores(judged.network, params, split, peers).tolist()
        values[column.format("losses")] = losses
        if judged.network.has_hits:
            values[column.format("accuracies")] = accuracies
    return values


def _example_scores(network: Network, params: Params, split: Split, peers: Peers) -> Tensor:
    """Return one model's loss and accuracy on each example, (2, N). Their plain means are those of `evaluate`."""
    import torch

    _, size = _sizes_of_pass(network, split)
    if network.model_loss:
        size = network.model_loss.together or 1
    scores = params.matrix.new_zeros(2, len(split.y))
    for start in peers.share(range(0, len(split.y), size)):
        part = slice(start, start + size)
        with torch.no_grad():
            losses, hits = Batch(network, split.x[part], split.y[part], shared=True).scores(params)
        scores[0, part] = losses[0]
        if hits is not None:
            scores[1, part] = hits[0]
    scores = peers.total(scores)

    weights = network.weights_of(split.y)
    if weights is None:
        return scores
    # A mean over tokens is a ratio of two sums over texts. Its linearization has the same mean and sampling variance.
    weights = weights.to(scores)
    mean = (scores * weights).mean(dim=1, keepdim=True)
    return mean + weights * (scores - mean)


def of_all(peers: Peers, loss: Tensor, accuracy: Tensor | None) -> tuple[Tensor, Tensor | None]:
    """Return the losses and accuracies of all workers' replicas."""
    return peers.joined(loss), None if accuracy is None else peers.joined(accuracy)


def _sums(
    scores: Scores,
    network: Network,
    params: Params,
    split: Split,
    parts: Iterable[slice],
    weights: Sequence[Tensor | None],
) -> Tensor:
    """Return each row's sums of both `scores`, (2, rows), with `weights` for each."""
    sums = params.matrix.new_zeros(2, params.rows)
    for part in parts:
        batch = Batch(network, split.x[part], split.y[part], shared=True)
        for total, each, weight in zip(sums, scores(batch, params), weights, strict=True):
            if each is not None:
                total += (each if weight is None else each * weight[part]).sum(dim=1)
    return sums


def _of_twins(name: str, judged: Judged, split: Split, peers: Peers) -> Values:
    """Evaluate the twins on a split, as many at once as fit into a fused block."""
    import torch

    values: Values = {}
    twins, size = [*judged.twins], judged.network.fusion.block or 1
    for start in range(0, len(twins), size):
        together = twins[start : start + size]
        rows = [judged.twins[twin].matrix for twin in together]
        params = judged.mean.like(torch.cat(rows) if size > 1 else rows[0])
        loss, accuracy = evaluate(judged.network, params, split, peers)
        for i, twin in enumerate(together):
            values |= _of_one(f"{twin}_{name}_{{}}", loss[i, None], None if accuracy is None else accuracy[i, None])
    return values


def _on_own(name: str, judged: Judged, test: Split, shards: Sequence[Tensor], peers: Peers) -> Values:
    """Judge each replica on its own examples of a split. One that has none does not count."""
    table = judged.replicas.matrix.new_zeros(len(shards), 3)  # examples, loss, accuracy
    for j, shard in enumerate(shards):
        if len(shard):
            loss, accuracy = evaluate(judged.network, judged.replicas.row(j), test.some(shard))
            table[j, 0], table[j, 1], table[j, 2] = len(shard), loss[0], 0 if accuracy is None else accuracy[0]
    table = peers.joined(table)
    tested, rows = table[table[:, 0] > 0], table.tolist()
    if not len(tested):
        return {}
    values = _of_replicas(name, tested[:, 1], tested[:, 2] if judged.network.has_hits else None)
    values[f"replica_{name}_losses"] = [loss if count else None for count, loss, _ in rows]
    if judged.network.has_hits:
        values[f"replica_{name}_accuracies"] = [accuracy if count else None for count, _, accuracy in rows]
    return values


def _gaps(values: Values, twins: Iterable[str]) -> Values:
    named = {"{}_loss_mean_model": "generalization_gap_mean_model"}
    named |= {f"{twin}_{{}}_loss": f"{twin}_generalization_gap" for twin in twins}
    gaps: Values = {}
    for loss, gap in named.items():
        train, test = (values[loss.format(split)] for split in ("train", "test"))
        assert isinstance(train, float)
        assert isinstance(test, float)
        gaps[gap] = test - train
    return gaps


def _of_one(name: str, loss: Tensor, accuracy: Tensor | None) -> Values:
    return {name.format("loss"): float(loss), name.format("accuracy"): None if accuracy is None else float(accuracy)}


def _of_each_replica(loss: Tensor, accuracy: Tensor | None) -> Values:
    values: Values = {"replica_test_losses": loss.tolist()}
    if accuracy is not None:
        values[REPLICA_ACCURACIES] = accuracy.tolist()
    return values


def _of_replicas(name: str, loss: Tensor, accuracy: Tensor | None) -> Values:
    return {
        f"{name}_loss_replicas_mean": float(loss.mean()),
        f"{name}_loss_replicas_worst": float(loss.max()),
        f"{name}_accuracy_replicas_mean": None if accuracy is None else float(accuracy.mean()),
        f"{name}_accuracy_replicas_worst": None if accuracy is None else float(accuracy.min()),
    }
