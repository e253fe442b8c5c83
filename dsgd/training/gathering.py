"""Move rows between workers: gather the training state for checkpoints and results, and split it for a resume."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING
from zlib import crc32

from dsgd.algorithms.traits import is_built_in
from dsgd.checks.module_check import check_keeps_state
from dsgd.ensemble.gauges import GAUGES
from dsgd.ensemble.params import as_rows
from dsgd.ensemble.state import STATISTICS, State, World, mapped, with_tensors
from dsgd.errors import KnobError
from dsgd.gossip import Communicator
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation
from dsgd.training.twins.together import by_replica

if TYPE_CHECKING:
    from torch import Tensor


def gathered(communicator: Communicator, tensor: Tensor) -> Tensor:
    """Return all n replicas' rows of a tensor (rows, ...), in every process."""
    return communicator.gather(as_rows(tensor))["rows"]


def collected(communicator: Communicator, tensor: Tensor) -> Tensor | None:
    """Return all n replicas' rows of a tensor (rows, ...) in the first process; None in the others."""
    found = communicator.collect(as_rows(tensor))
    return None if found is None else found["rows"]


def check_same_gauges(simulation: Simulation, state: State) -> None:
    """Raise KnobError in all workers if they have logged different names, whose rows no gather could pair."""
    import torch

    if simulation.holds_all or is_built_in(type(simulation.run.scheme)):
        return
    checksum = crc32(repr([*state.memory.get(GAUGES, ())]).encode())
    checksums = state.params.matrix.new_full((state.params.rows,), checksum, dtype=torch.int64)
    if len({*gathered(simulation.communicator, checksums).tolist()}) > 1:
        wanted = "the same names from all replicas: log them in every step"
        raise KnobError("state.log", f"got names that only some workers have logged so far; expected {wanted}")


def own_state(simulation: Simulation, world: World) -> World:
    """Return this worker's training state for a checkpoint, with the message counts of all workers."""
    import torch

    communicator = simulation.communicator
    simulation.audit()
    simulation.share()
    check_same_gauges(simulation, world.ensemble)
    counts = torch.zeros(len(communicator.rows), 2, dtype=torch.int64, device=simulation.data.train.y.device)
    counts[0, 0], counts[0, 1] = communicator.bytes_crossed, communicator.dropped
    crossed, dropped = gathered(communicator, counts).sum(dim=0).tolist()
    return replace(world, bytes_crossed=world.bytes_crossed + crossed, dropped=world.dropped + dropped)


def gather_state(simulation: Simulation, world: World) -> World | None:
    """Return the training state with all n replicas in order; None in every worker but the first."""
    world, all_rows = own_state(simulation, world), partial(_all_rows, simulation.communicator)
    ensemble, twins = mapped(world.ensemble, all_rows), by_replica(simulation.run, world.twins, all_rows)
    return replace(world, ensemble=ensemble, twins=twins) if simulation.communicator.leads else None


def own_parameters(simulation: Simulation, state: State) -> dict[str, Tensor]:
    """Return parameters and buffers of the state's replicas (rows, ...) by name."""
    simulation.audit()
    leaves = dict(state.params)
    if (statistics := state.buffers.get(STATISTICS)) is not None:
        for name, leaf in simulation.network.statistics_layout.leaves(statistics).items():
            dtype = simulation.network.dtype_of(name)
            leaves[name] = leaf if dtype.is_floating_point or dtype.is_complex else leaf.round().to(dtype)
    return leaves


def gather_parameters(simulation: Simulation, state: State) -> dict[str, Tensor] | None:
    """Return parameters and buffers of all n replicas (n, ...) by name; None in every worker but the first."""
    whole = mapped(State(state.params, state.buffers), partial(_all_rows, simulation.communicator))
    leaves = own_parameters(simulation, whole)
    return leaves if simulation.communicator.leads else None


def _all_rows(communicator: Communicator, tensor: Tensor) -> Tensor:
    found = collected(communicator, tensor)
    return tensor if found is None else found


def local_state(simulation: Simulation, world: World) -> World:
    """Return this worker's part of a training state, on its device. `world` has all replicas, or only that part."""
    check_keeps_state(simulation.network, "a checkpoint")
    rows, device = simulation.communicator.rows, simulation.data.train.y.device
    if world.read_rows or world.ensemble.params.rows > len(rows):
        world = share_of(simulation.run, world, rows)

    def moved(state: State) -> State:
        # The tensors of a mapped file are not aligned. A worker that was handed its part has copies.
        return mapped(state, lambda tensor: tensor.to(device, copy=simulation.holds_all))

    twins = {name: moved(twin) for name, twin in world.twins.items()}
    return replace(world, ensemble=moved(world.ensemble), twins=twins)


def share_of(run: Run, world: World, replicas: Sequence[int]) -> World:
    """Return the part of a complete training state that the worker of these replicas needs."""
    if world.read_rows:
        return with_tensors(world, world.read_rows(replicas))
    own = itemgetter(list(replicas))
    return replace(world, ensemble=mapped(world.ensemble, own), twins=by_replica(run, world.twins, own))
