"""Find the example behind an error of a user's model or loss, such as an index beyond an embedding, and its node.

Checks and evaluations pass the examples of all clients at once, so only a search can tell whose data are wrong.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from dsgd.checks.fit import SMALL, sampler_of
from dsgd.checks.module_check import trial_network
from dsgd.checks.weightless import weightless
from dsgd.data import DataSet, Examples, Iid
from dsgd.data.derived.source_rows import source_rows
from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels import Network
from dsgd.ensemble.kernels.check import why_watched
from dsgd.ensemble.kernels.plain import Plain
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import ignoring_errors
from dsgd.introspection.user_frames import is_of_pass, mark_example, trace_of
from dsgd.settings.node_names import node_label, owner_order
from dsgd.settings.spec import RunSpec

if TYPE_CHECKING:
    from torch import Tensor

CHUNK = 32  # examples in one pass
MOST_FAILURES = 256  # before the first example that passes; then the bug is not in the data
MOST_SECONDS = 10


@contextmanager
def finding_example(run: RunSpec) -> Iterator[None]:
    """Mark an error of the block with an example that fails at the same line, while others pass."""
    try:
        yield
    except Exception as error:
        if is_of_pass(error) and not is_fatal(error):
            with ignoring_errors(), filtered_warnings("ignore"):  # nothing may hide the error
                mark_example(error, _search(run, error))
        raise


def failing_alone(indices: np.ndarray, fails: Callable[[np.ndarray], bool]) -> Iterator[int]:
    """Yield, in their order, the examples that fail on their own. `fails` passes some examples as one batch.

    It is a bisection, so a batch that passes clears all its examples.
    """
    if not fails(indices):
        return
    if len(indices) == 1:
        yield int(indices[0])
        return
    half = len(indices) // 2
    yield from failing_alone(indices[:half], fails)
    yield from failing_alone(indices[half:], fails)


def _search(run: RunSpec, error: Exception) -> str:
    """Pass the data through the initial model, and return a sentence on the first example that fails; else ""."""
    outline = weightless(run)
    if why_watched(outline, run.loss) or sum(leaf.numel() for leaf in outline.parameters()) > SMALL:
        return ""
    data = run.task.data.load()
    network, row = trial_network(run, data)
    deadline = time.monotonic() + MOST_SECONDS

    def failure(split: Examples, indices: np.ndarray) -> object:
        if time.monotonic() > deadline:
            raise TimeoutError
        return _failure(network, row, split, indices)

    firsts = np.arange(min(len(data.train), MOST_FAILURES))[:, None]
    control = next((first for first in firsts if failure(data.train, first) is None), None)
    if control is None:
        return ""
    for name, split in {"training": data.train, "test": data.test, "validation": data.validation}.items():
        if split is None:
            continue
        index = _first_failing(len(split), partial(failure, split), _place(error))
        # A module that counts its calls may fail from some call on, whatever it gets.
        if index is not None and failure(data.train, control) is None:
            return f"{_name_example(run, data, split, name, index)} fails there on its own, while other examples pass."
    return ""


def _place(error: Exception) -> object:
    trace = trace_of(error)
    return trace.frames[-1][:2] if trace else type(error)


def _failure(network: Network, row: Tensor, split: Examples, indices: np.ndarray) -> object:
    """Return the file and line at which the model or the loss fails on these examples; None if they pass."""
    import torch

    indices = np.resize(indices, max(2, len(indices)))  # batch normalisation needs two
    x, y = torch.from_numpy(split.x[indices]).to(row), torch.from_numpy(split.y[indices])
    try:
        Plain(network).once(row, network.inputs(x, y), y, backward=False)
    except Exception as error:
        if is_fatal(error):
            raise
        return _place(error)
    return None


def _first_failing(count: int, failure: Callable[[np.ndarray], object], place: object) -> int | None:
    for start in range(0, count, CHUNK):
        chunk = np.arange(start, min(start + CHUNK, count))
        if failure(chunk) == place:
            # Half a chunk may fail at another line because of its size, and still hold the example.
            suspects = failing_alone(chunk, lambda indices: failure(indices) is not None)
            # If none fails alone, the cause is the size of the batch.
            return next((index for index in suspects if failure(np.array([index])) == place), None)
    return None


def _name_example(run: RunSpec, data: DataSet, split: Examples, name: str, index: int) -> str:
    """Name an example by its node, and a training example also by its index in the user's data."""
    if split is data.train:
        example = f"Training example {source_rows(run.task.data)[index]}"
        nodes = [node for node, shard in enumerate(sampler_of(run, data).shards or ()) if index in shard]
    else:
        example, nodes = f"A {name} example", []
        if split.owners is not None and isinstance(run.task.partition, Iid):
            nodes = [owner_order(run, data, split).index(split.owners[index])]
    return f"{example}, which is on node {node_label(run, nodes[0])}," if nodes else example
