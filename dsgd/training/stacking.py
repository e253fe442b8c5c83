"""Decide which runs train together as a stack: they may differ in seed, graph, learning rate, noise and draw of data.

The rounding of a stack depends on its size. So the rule reads only the runs and the kind of device, never the number of
workers. Without some whole stacks, the other runs form the same stacks again, as those of a resumed sweep must.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from copy import copy
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

import topologies
from dsgd.algorithms.traits import declares_itself, is_built_in
from dsgd.checks.fit import sampler_of
from dsgd.checks.weightless import weightless
from dsgd.data_arrays.examples import DataTraits
from dsgd.declarations import declared
from dsgd.ensemble.kernels.arithmetic import PLAIN
from dsgd.ensemble.kernels.check import EXAMPLES
from dsgd.ensemble.kernels.draws import Pass
from dsgd.ensemble.kernels.simplified_batch_norm import one_for_all
from dsgd.ensemble.modules.tensors import tensors_of
from dsgd.ensemble.objective import Network
from dsgd.ensemble.params import Params
from dsgd.ensemble.rng import normal_rows
from dsgd.errors import KnobError
from dsgd.gossip.links import LinksTraits
from dsgd.gossip.strategies import GossipTraits, strategies_in
from dsgd.gradients.gradient import GradientTraits
from dsgd.learning_task.task import Task, split_rule
from dsgd.models.model import is_users
from dsgd.optim.learning_rates import LearningRateTraits
from dsgd.settings.node_names import client_order
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers import Keeps
from dsgd.training.run import Run
from dsgd.training.setup.effort import Pace
from dsgd.training.setup.initialization import scratch_network, start_row
from dsgd.training.setup.padding import PaddingRule, is_uneven

if TYPE_CHECKING:
    from torch import Tensor

MOST_ROWS = 1024
MOST_NUMBERS = 2**22  # parameters of a stack; above, arithmetic dominates anyway
TINY_NUMBERS = 2**16  # parameters up to which a stack may have more than MOST_ROWS
# A stack's arithmetic as a multiple of its function calls' time, above which other workers gain more than its size
ENOUGH_ARITHMETIC = 1.5
GPU_OVER_CORE = 32  # in arithmetic per second; the calls take as long on both
COMPARED_MASKS = 64  # of two seeds' modules; one mask may drop the very branch in which they differ

ROW_WISE = "row_wise"
LR_BY_ROW = "lr_by_row"
DECLARATIONS = (ROW_WISE, LR_BY_ROW)


def packs(runs: Sequence[Run], on_gpu: bool = False, assumed: Collection[str] = ()) -> list[list[int]]:
    """Group the runs that can be trained together; each group lists indices into `runs`, ascending.

    Custom components count as if they made the `assumed` declarations.
    """
    kinds: dict[str, dict[int, Run]] = defaultdict(dict)
    for place, run in enumerate(runs):
        kinds[_kind_name(run, assumed)][place] = run
    return sorted(stack for similar in kinds.values() for stack in _stacks_of(similar, on_gpu, assumed))


def missing_declarations(runs: Sequence[Run], on_gpu: bool) -> list[str]:
    """Return a sentence for each custom class whose declarations would let more of these runs train together."""
    lacking = {name: _custom_classes_without(name, runs) for name in DECLARATIONS}
    if not any(lacking.values()):
        return []
    fewest = len(packs(runs, on_gpu, DECLARATIONS))
    needed: dict[str, list[str]] = defaultdict(list)
    for name, classes in lacking.items():
        if classes and len(packs(runs, on_gpu, {*DECLARATIONS} - {name})) > fewest:
            for kind in classes:
                needed[kind].append(f"`{name} = True`")
    return [
        f"{kind} does not declare {' and '.join(declarations)}, so fewer of these small runs train together; "
        'the manual\'s "Stacking" says what that promises'
        for kind, declarations in needed.items()
    ]


def data_and_seed_of(run: Run) -> tuple[str, int]:
    """Return what decides a run's initial module and the sizes of its shards, among the runs of its stack."""
    return repr((run.task.data, split_rule(run.task))), run.seed


def mini_batch_key(run: Run) -> object:
    """Return what decides a run's mini-batches. A graph's names place the clients, and attackers who flip labels."""
    return data_and_seed_of(run), tuple(client_order(run)), tuple(modifiers.excluded(run))


def rate_and_noise_of(run: Run) -> str:
    """Describe a run's learning rate and gradient noise."""
    return repr((run.learning_rate, run.gradient_noise))


def _components_without(name: str, run: Run, assumed: Collection[str] = ()) -> list[object]:
    """Return the run's components that a stack needs this declaration from, and that lack it."""
    lacking = _without_row_wise(run) if name == ROW_WISE else _without_lr_by_row(run)
    return [part for part in lacking if is_built_in(type(part))] if name in assumed else lacking


def _without_row_wise(run: Run) -> list[object]:
    traits: list[tuple[object, Any]] = [
        (run.scheme, run.algorithm_traits),
        (run.gradient, declared(GradientTraits, run.gradient)),
    ]
    return [part for part, own in traits if not own.row_wise]


def _without_lr_by_row(run: Run) -> list[object]:
    traits: list[tuple[object, Any]] = [
        (run.scheme, run.algorithm_traits),
        (run.gradient, declared(GradientTraits, run.gradient)),
        (run.optimizer, run.optimizer_traits),
        *((strategy, declared(GossipTraits, strategy)) for strategy in strategies_in(run.gossip)),
    ]
    return [part for part, own in traits if not (own.lr_by_row and declares_itself(part, LR_BY_ROW))]


def _custom_classes_without(name: str, runs: Sequence[Run]) -> list[str]:
    kinds = {type(part) for run in runs for part in _components_without(name, run)}
    return sorted(kind.__name__ for kind in kinds if not is_built_in(kind))


def _kind_name(run: Run, assumed: Collection[str]) -> str:
    """Describe a run without all that may differ within a stack. A user's own parts may not be hashable."""
    # Beside a denser graph `step.neighbours` has more empty places, and a user's algorithm may not expect them.
    topology = _any_graph(run.topology) if is_built_in(type(run.scheme)) else run.topology
    kind = copy(run)  # without the checks of a new run: the network's files need not suit that graph
    vars(kind).update(seed=0, topology=topology, task=_any_draw(run.task))
    if not declared(GradientTraits, run.gradient).within:  # else the first run's method would take all runs' steps
        vars(kind).update(gradient_noise=bool(run.gradient_noise))
        if not _components_without(LR_BY_ROW, run, assumed):
            vars(kind).update(learning_rate=None)
    # The steps of a budget may depend on graph and seed.
    return repr((kind, run.seconds and run.steps, run.local_steps))


def _stacks_of(runs: dict[int, Run], on_gpu: bool, assumed: Collection[str]) -> Iterator[list[int]]:
    """Group runs of one kind, which are given by their places."""
    first = next(iter(runs.values()))
    can_stack = not _components_without(ROW_WISE, first, assumed) and _has_stackable_settings(first)
    network = _network_of(first, on_gpu) if can_stack and len(runs) > 1 else None
    most = _most(first, network) if network else 1
    if network is None or most == 1:
        yield from ([place] for place in runs)
        return

    padding = PaddingRule(first, first.task.data.load(), network)
    batch_sizes: dict[tuple[str, int], int | None] = {}
    similar: dict[tuple[int, object], dict[int, Run]] = defaultdict(dict)
    for place, run in runs.items():
        start = data_and_seed_of(run)
        if start not in batch_sizes:
            batch_sizes[start] = _batch_size_in_stack(run, first, padding)
        batch_size = batch_sizes[start]
        if batch_size is None:
            yield [place]
            continue
        # The shards depend on the seed, and with them the size of a full batch and the length of an epoch.
        in_epochs = run.epochs is not None or declared(LearningRateTraits, run.learning_rate).in_epochs
        follows_shards = in_epochs or run.tokens is not None
        similar[batch_size, run.epoch if follows_shards else None][place] = run

    for equal_shapes in similar.values():
        enough = _most_merged(next(iter(equal_shapes.values())), network, most, on_gpu)
        yield from _split(equal_shapes, most, enough)


def _most_merged(run: Run, network: Network, most: int, on_gpu: bool) -> int:
    """Return how many runs like this one make the function calls cheap beside the arithmetic, evaluations included."""
    pace = Pace.of(network.module, run.task.data.load())
    calls = pace.seconds(run, stacked=0)
    arithmetic = (pace.seconds(run) - calls) / (GPU_OVER_CORE if on_gpu else 1)
    by_size = max(most, TINY_NUMBERS // (run.n * network.layout.d))
    return min(by_size, int(ENOUGH_ARITHMETIC * calls / arithmetic))


def _batch_size_in_stack(run: Run, first: Run, padding: PaddingRule) -> int | None:
    """Return a run's batch size; None if its module or its shards keep it out of the first run's stack."""
    if is_users(run.model) and not _shares_module(first, run):
        return None
    sampler = sampler_of(run, run.task.data.load())
    if is_uneven(sampler) and not padding.pads(sampler):
        return None
    return sampler.batch_size


def _split(runs: dict[int, Run], most: int, enough: int) -> Iterator[list[int]]:
    """Divide runs into stacks.

    Runs with equal rate and noise fill stacks of `most`. Stacks of at most `enough` runs are merged, and split evenly.
    """
    by_values: dict[str, list[int]] = defaultdict(list)
    for place, run in runs.items():
        by_values[rate_and_noise_of(run)].append(place)
    pooled = []
    for places in by_values.values():
        for start in range(0, len(places), most):
            stack = places[start : start + most]
            if len(stack) > enough:
                yield stack
            else:
                pooled += stack
    if not pooled:
        return
    # Runs with one seed share their noise and mini-batches, and equal parts keep the workers equally busy.
    pooled.sort(key=lambda place: (runs[place].seed, place))
    for part in np.array_split(pooled, math.ceil(len(pooled) / enough)):
        yield sorted(part.tolist())


def _network_of(run: Run, on_gpu: bool) -> Network | None:
    """Create a run's network on the CPU; return None if its module is too large for a stack, or needs the GPU."""
    # The check of a user's module takes many passes.
    if is_users(run.model):
        numbers = sum(leaf.numel() for leaf in weightless(run).parameters())
        if 2 * run.n * numbers > MOST_NUMBERS:
            return None
    try:
        return scratch_network(run, "cpu")
    except KnobError:
        if on_gpu:  # the run's own check reports a real fault
            return None
        raise


def _any_graph(schedule: topologies.Schedule) -> topologies.Schedule:
    """Return a schedule that mixes at the same steps, whatever the graph."""
    if isinstance(schedule, topologies.Periodic | topologies.PostLocal):
        return replace(schedule, inner=_any_graph(schedule.inner))
    return topologies.OnePeerExponential(schedule.n)


def _any_draw(task: Task) -> Task:
    alike = declared(DataTraits, task.data).alike
    return task if alike is None else replace(task, data=alike)


def _has_stackable_settings(run: Run) -> bool:
    """False if a setting needs all replicas at once, or a run's own kernels."""
    if run.twins or run.plain or modifiers.breaking(run, Keeps.STACKING) or run.algorithm_traits.by_edges:
        return False
    if run.deterministic:  # a GPU chooses its kernels by the size of the batch, so the bits would depend on the others
        return False
    return run.arithmetic == PLAIN and run.task.data.load().train.in_memory


def _most(run: Run, network: Network) -> int:
    """Return how many runs like this one to combine: one if they cannot share a module, or are large already."""
    if network.way in ("in_turn", "plain") or not one_for_all(network):
        return 1
    if network.way == "sim_bn" and declared(LinksTraits, run.links).absences:
        return 1  # the module of a batch holds training inputs for each of all rows
    fixed = tensors_of(network.module).keys() - {*network.layout.names, *network.statistics_layout.names}
    if fixed and not type(network.module).__module__.startswith("dsgd."):
        return 1  # the batch has one module, and every seed may draw other fixed numbers
    rows = min(MOST_ROWS, network.fusion.block or MOST_ROWS)  # beyond one block, more rows gain nothing
    return max(1, min(rows // run.n, MOST_NUMBERS // (run.n * network.layout.d)))


def _shares_module(first: Run, run: Run) -> bool:
    """True if a user's module of the first run computes what that of another does, given its weights.

    A seed may draw more than weights: a permutation in a list, or a matrix in a closure.
    """
    import torch

    data, dtype = run.task.data.load(), getattr(torch, run.dtype)
    theirs, own = scratch_network(first, "cpu"), scratch_network(run, "cpu")
    if (theirs.way, theirs.layout, theirs.buffers) != (own.way, own.layout, own.buffers):
        return False
    row, buffers = start_row(own, dtype)
    row.add_(normal_rows(torch.empty_like(row), ((0, 0),), "shared module", 0), alpha=0.01)  # no layer is 0
    rows = [(0, replica) for replica in range(COMPARED_MASKS if own.random else 1)]
    p = Params(row.expand(len(rows), -1), own.layout)
    x = torch.from_numpy(data.train.x[:EXAMPLES]).to(dtype)

    def outputs_and_buffers(network: Network) -> list[Tensor]:
        during = Pass(rows, 0, p.matrix, buffers.repeat(len(rows), 1) if buffers.numel() else None)
        with torch.no_grad():
            return [network.within(during).kernels.logits(p, x, True), *during.moved]

    return all(map(torch.equal, outputs_and_buffers(theirs), outputs_and_buffers(own)))
