"""Tell what a run sends, without training it, for its real module or a prepared simulation."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

from dsgd.ensemble.ledger import Ledger
from dsgd.ensemble.params import Layout
from dsgd.ensemble.state import State, World
from dsgd.errors import KnobError
from dsgd.stepping.clock.dry_run import Rehearsal, ledger_for, refuse_unplanned
from dsgd.stepping.clock.event_clock import events_of
from dsgd.stepping.clock.stopwatch import bytes_of, meeting_of
from dsgd.training.run import Run
from dsgd.training.setup.initialization import scratch_network
from dsgd.training.simulation import MOST_MATRICES, Simulation

MOST_GOSSIPS = 200  # that are looked at for each kind of step, of a schedule without a period
MOST_REHEARSED = 200_000  # steps from which the bytes of a longer run are extrapolated


def planned_ledger(run: Run, steps: int) -> Ledger:
    """Return the messages of a run's first steps, at the cost of a few steps of one replica without gradients.

    This loads the data and builds the model.

    Raises:
        KnobError: The messages depend on the training.
    """
    refuse_unplanned(run, steps)
    return ledger_for(run, steps, *_layouts_of(run))


def _layouts_of(run: Run) -> tuple[Layout, Layout]:
    """Return the layouts of a replica's parameters and running statistics. This loads the data and builds the model."""
    import torch

    try:
        network = scratch_network(run, "cpu")
    except KnobError as error:
        may_need_gpu = isinstance(error.__cause__, RuntimeError) and torch.cuda.is_available()
        if not may_need_gpu:
            raise
        network = scratch_network(run, "cuda")
    return network.layout, network.statistics_layout


def with_ledger(run: Run, world: World) -> World:
    """Return the training state with the ledger that a run on a network needs. A checkpoint may lack it."""
    if run.network is None or world.traffic is not None:
        return world
    return replace(world, traffic=planned_ledger(run, world.step) if world.step else None)


def rehearsed_ledger(simulation: Simulation, state: State) -> Ledger:
    """Return the messages that a prepared run will probably send from `state` on, in at most MOST_REHEARSED steps."""
    run, network, steps = simulation.run, simulation.network, min(simulation.run.steps, MOST_REHEARSED)
    if run.steps_by_events:
        return ledger_for(run, steps, network.layout, network.statistics_layout)
    stepper = simulation.stepper
    return Rehearsal(run, state, stepper.mixer, simulation.replicas.rows, stepper.shared_buffers).ledger(steps)


def mean_bytes(run: Run, ledger: Ledger) -> float:
    """Return the mean bytes of the ledger's steps. Where graph or links change at random, it takes a sample of them."""
    if run.steps_by_events:
        events, steps = events_of(run, ledger), min(ledger.steps, MOST_GOSSIPS * run.local_steps)
        return events.after(steps).sent * ledger[0][0].size / steps
    period = run.schedule.period
    phases = period if period and period <= MOST_MATRICES else 1
    alike = defaultdict(list)
    for step in range(ledger.steps):
        alike[ledger[step], step % phases, (step + 1) % run.gossip_every(step) == 0].append(step)
    total, most = 0.0, max(1, MOST_GOSSIPS // phases)
    for (messages, *_), some in alike.items():
        sample = some if len(some) <= most else [some[k * len(some) // most] for k in range(most)]
        sent = sum(bytes_of(messages, meeting_of(run, step), ledger.all_reduces) for step in sample)
        total += sent * len(some) / len(sample)
    return total / ledger.steps
