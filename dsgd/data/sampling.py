"""Sample each replica's mini-batches: a pure function from the step to the indices of the examples.

The indices depend on (seed, partition, n, batch size, step) alone, not on the steps requested before. Each epoch is
shuffled anew. Examples with weights are drawn with replacement instead, as torch's WeightedRandomSampler does.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd.ensemble.rng import Key, generator
from dsgd.errors import KnobError, bad_value
from topologies.arguments import about

if TYPE_CHECKING:
    import numpy.typing as npt

    from dsgd.data.partition import Indices, Partition
    from dsgd.data_arrays.examples import Labels

    Weights = npt.NDArray[np.float64]
    Epochs = dict[tuple[Key, ...], tuple[int, Indices]]

CHUNK_STEPS = 64
CHUNK_INDICES = 2**20
BLOCK = 1024


def reshuffled_passes(size: int, start: int, stop: int, seed: int, *key: Key, latest: Epochs | None = None) -> Indices:
    """Return positions `start` to `stop` in an endless sequence of epochs over range(size), each shuffled anew.

    `latest` keeps the last epoch of each key for the next call, since a corpus has millions of windows to shuffle.
    """
    latest = {} if latest is None else latest
    passes = max(1, BLOCK // size)  # short epochs are drawn many at a time: a generator costs 15 microseconds
    length = passes * size
    pieces = []
    for block in range(start // length, -(-stop // length)):
        if key not in latest or latest[key][0] != block:
            entries = np.arange(length).reshape(passes, size) % size
            latest[key] = block, generator(seed, *key, block).permuted(entries, axis=1, out=entries).ravel()
        pieces.append(latest[key][1][max(0, start - block * length) : stop - block * length])
    return np.concatenate(pieces)


@dataclass(frozen=True, eq=False)
class Sampler:
    """The mini-batches of n replicas, by step. Create it with `sampler`, which checks the sizes.

    Without shards, sample k of the one shared stream goes to step k // (n * B), replica k // B mod n. With shards,
    replica j's step t gets positions t * B to (t + 1) * B of its own stream. A replica with fewer than B examples takes
    all of them in every step: they are the first `size_of(j)` of its indices.

    Args:
        examples: The number of training examples.
        shards: The indices of each replica's own examples, or None.
        n: The number of replicas.
        batch_size: The examples of a replica's mini-batch, B.
        seed: The run's seed.
        weights: The weight of each example (N,), by which a replica draws within its share; None for epochs.
        in_order: True to leave the shards unshuffled, so that all steps are alike. It needs `takes_whole_shards`.
    """

    examples: int
    shards: tuple[Indices, ...] | None
    n: int
    batch_size: int
    seed: int
    weights: Weights | None = None
    in_order: bool = False
    _latest: dict[int, Indices] = field(default_factory=dict, init=False, repr=False)
    _epochs: Epochs = field(default_factory=dict, init=False, repr=False)

    @property
    def chunk_steps(self) -> int:
        """Return the number of steps in a chunk: 64, or fewer if that would be more than a million indices."""
        return max(1, min(CHUNK_STEPS, CHUNK_INDICES // (self.n * self.batch_size)))

    def size_of(self, replica: int) -> int:
        """Return the number of examples in a replica's mini-batches."""
        return self.batch_size if self.shards is None else min(self.batch_size, len(self.shards[replica]))

    @property
    def examples_per_step(self) -> int:
        """Return the number of examples in the mini-batches of all replicas."""
        return sum(map(self.size_of, range(self.n)))

    @property
    def smallest(self) -> int:
        """Return the number of examples in the smallest mini-batch."""
        return min([self.batch_size, *map(len, self.shards or ())])

    @property
    def takes_whole_shards(self) -> bool:
        """True if each mini-batch has every example of its replica's shard."""
        return self.shards is not None and self.weights is None and max(map(len, self.shards)) <= self.batch_size

    def indices(self, step: int) -> Indices:
        """Return the indices of a step's training examples, (n, batch_size), as a view of the chunk's table."""
        chunk, row = divmod(step, self.chunk_steps)
        mini_batches: Indices = self.table(chunk)[row]
        return mini_batches

    def indices_of(self, replica: int, step: int) -> Indices:
        """Return the indices of one replica's mini-batch."""
        return self.indices(step)[replica, : self.size_of(replica)]

    def table(self, chunk: int) -> Indices:
        """Return the indices of chunk_steps steps from chunk * chunk_steps on, shape (chunk_steps, n, batch_size).

        The latest table is cached, so that a step costs a look-up: do not write into it.
        """
        table = self._latest.get(chunk)
        if table is None:
            table = _drawn(self, chunk * self.chunk_steps, (chunk + 1) * self.chunk_steps)
            self._latest.clear()
            self._latest[chunk] = table
        return table


@dataclass(frozen=True, eq=False)
class PoissonSampler(Sampler):
    """Poisson sampling: each example is in a mini-batch independently, with probability batch size / shard size.

    A step's mini-batches are padded to the largest, so that all replicas share a pass. `sizes` tells where they end.
    They have no common `table`: ask `indices_of`.
    """

    shards: tuple[Indices, ...]

    @classmethod
    def like(cls, other: Sampler) -> PoissonSampler:
        """Return a sampler with the same shards, whose expected batch size is that of `other`."""
        shards = other.shards or (np.arange(other.examples),) * other.n
        return cls(other.examples, shards, other.n, other.batch_size, other.seed)

    @cached_property
    def _shard_sizes(self) -> Indices:
        return np.array([len(shard) for shard in self.shards])

    @property
    def expected_sizes(self) -> Indices:
        """Return each replica's expected batch size, (n,)."""
        return np.minimum(self.batch_size, self._shard_sizes)

    @property
    def rates(self) -> Weights:
        """Return each replica's sampling rate, (n,)."""
        return self.expected_sizes / self._shard_sizes

    def size_of(self, replica: int) -> int:
        """Return the nominal batch size, since padding makes all mini-batches alike."""
        return self.batch_size

    def sizes(self, step: int) -> Indices:
        """Return each replica's batch size in a step, (n,); it may be 0."""
        if (sizes := self._latest.get(step)) is None:
            sizes = generator(self.seed, "batch sizes", step).binomial(self._shard_sizes, self.rates)
            self._latest.clear()
            self._latest[step] = sizes
        return sizes

    def indices_of(self, replica: int, step: int) -> Indices:
        """Return the indices of one replica's mini-batch, repeated up to the size of the step's largest."""
        # A binomial size and then a uniform subset equal a coin for each example, without a pass over the shard.
        sizes, stream = self.sizes(step), generator(self.seed, "poisson batches", step, replica)
        chosen = stream.choice(self.shards[replica], max(1, sizes[replica]), replace=False)
        return np.resize(chosen, max(1, int(sizes.max())))


def _drawn(source: Sampler, start: int, stop: int) -> Indices:
    """Return the indices of steps `start` to `stop`, shape (steps, n, batch_size)."""
    n, B = source.n, source.batch_size
    if source.weights is not None:
        return _by_weights(source, source.weights, start, stop)
    passes = partial(reshuffled_passes, latest=source._epochs)
    if source.shards is None:
        stream = passes(source.examples, start * n * B, stop * n * B, source.seed, "batches", "shared")
        return stream.reshape(-1, n, B)
    table = np.empty((stop - start, n, B), np.int64)
    for replica, shard in enumerate(source.shards):
        size = source.size_of(replica)
        if source.in_order:
            table[:, replica] = np.resize(shard, B)
            continue
        stream = passes(len(shard), start * size, stop * size, source.seed, "batches", replica)
        table[:, replica] = shard[stream].reshape(-1, size)[:, np.arange(B) % size]
    return table


def _by_weights(source: Sampler, weights: Weights, start: int, stop: int) -> Indices:
    """Return the indices of a chunk's steps, each drawn by the weights within the replica's share."""
    n, B = source.n, source.batch_size

    def places(among: Weights, shape: tuple[int, ...], *key: Key) -> Indices:
        return generator(source.seed, "weighted batches", start, *key).choice(len(among), shape, p=among / among.sum())

    if source.shards is None:
        return places(weights, (stop - start, n, B), "shared")
    table = np.empty((stop - start, n, B), np.int64)
    for replica, shard in enumerate(source.shards):
        size = source.size_of(replica)
        table[:, replica] = shard[places(weights[shard], (stop - start, size), replica)][:, np.arange(B) % size]
    return table


def sampler(
    partition: Partition, y: Labels, n: int, batch_size: int | None, seed: int, weights: Weights | None = None
) -> Sampler:
    """Create the sampler of a run's mini-batches.

    Args:
        partition: The rule that shares the examples among the replicas.
        y: The training labels (N,).
        n: The number of replicas.
        batch_size: The examples of a replica's mini-batch; None takes all of a replica's examples.
        seed: The run's seed.
        weights: The weight of each example (N,), if mini-batches are drawn by weights.

    Raises:
        ValueError: A batch is larger than what any replica draws from, a replica has no examples, or the partition
            fails. Its `knob` names the run's parameter.
    """
    if n < 1:
        raise bad_value("topology.n", n, "at least 1")
    with about("task.partition"):
        shards = partition.shards(y, n, seed)
    sizes = [len(y)] * n if shards is None else [len(shard) for shard in shards]
    if batch_size is None:
        batch_size = max(sizes)
    _check_batch_size(batch_size, sizes, shared=shards is None)
    for replica, shard in enumerate(shards or ()):
        if weights is not None and not weights[shard].any():
            given = f"only examples of weight 0 for replica {replica}"
            raise KnobError("task.partition", f"got {given}; expected some that it can draw: use fewer replicas")
    return Sampler(len(y), shards, n, batch_size, seed, weights)


def _check_batch_size(batch_size: int, sizes: list[int], shared: bool) -> None:
    if not min(sizes):
        given = f"no training example for replica {sizes.index(0)} of {len(sizes)}"
        raise KnobError("task.partition", f"got {given}; expected some for each: use fewer replicas")
    if batch_size < 1:
        raise bad_value("batch_size", batch_size, f"1 to {max(sizes)}")
    if batch_size > max(sizes):
        most = "the training examples" if shared else f"the largest of {len(sizes)} shards: or use fewer replicas"
        raise bad_value("batch_size", batch_size, f"at most {max(sizes)}, {most}")
