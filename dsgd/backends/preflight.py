"""Check a run before training: do its graph, data, files, memory and device fit?"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.backends import BackendTraits
from dsgd.backends.devices import load_torch
from dsgd.backends.processes import ProcessesBackend
from dsgd.checks.failing_examples import finding_example
from dsgd.checks.fit import check, check_fit, mixing
from dsgd.checks.weightless import check_layout, layout_of, weightless
from dsgd.declarations import declared
from dsgd.ensemble.resources import available
from dsgd.errors import MissingFile
from dsgd.settings.named_topology import blame_topology
from dsgd.settings.problems import REFUSALS, ConfigError, collected, refused
from dsgd.settings.spec import user_files
from dsgd.training.memory import Room, given_memory
from topologies import check_schedule
from topologies.schedules import topology_of
from topologies.shards import on_shards

if TYPE_CHECKING:
    from collections.abc import Callable

    from dsgd.backends import Backend
    from dsgd.training.run import Run
    from topologies import Schedule


def check_run(run: Run) -> None:
    """Raise ConfigError for problems with the graph, the data set and the user's files. Do not import torch."""
    collected(
        {
            "topology": lambda: _check_graph(run.topology),
            "task": lambda: _blamed("task", run.task.data.load),
            "files": lambda: _check_files(run),
        }
    )
    _blamed("", lambda: check(run))


def check_model(run: Run) -> None:
    """Raise ConfigError if the model cannot be built for the data, or if another part does not fit them. Import torch.

    The model takes no memory, so that an oversized one gets the right error.
    """
    data = run.task.data.load()
    with finding_example(run):
        _blamed("", lambda: check_fit(run, data, weightless(run)))
    _blamed("", lambda: check_layout(run, layout_of(run)))


def check_memory(run: Run, backend: Backend) -> None:
    """Raise ConfigError if the run certainly needs more memory than this machine has. Import torch.

    The backend warns of a run that may not fit, when it starts.
    """
    torch_device = declared(BackendTraits, backend).torch_device
    if torch_device is None:
        return
    device = torch_device()
    # Workers check their own GPUs. A look from here would take memory on one.
    if device.type != "cuda" or not isinstance(backend, ProcessesBackend):
        room = Room(device, available(device), given_memory())
        room.judge(run, layout=_blamed("", lambda: layout_of(run)), warns=False)


def check_backend(backend: Backend, run: Run | None = None) -> None:
    """Raise ConfigError if the device is missing, or if the run cannot be split over the workers. Import torch."""
    load_torch()
    traits = declared(BackendTraits, backend)
    if (fits := traits.check) and run is not None:
        _blamed("backend", lambda: fits(run))
    if traits.torch_device:
        _blamed("backend", traits.torch_device)


def check_machine(run: Run, backend: Backend) -> None:
    """Raise ConfigError for what this machine cannot do."""
    check_backend(backend, run)
    check_memory(run, backend)
    check_model(run)


def _check_graph(schedule: Schedule) -> None:
    try:
        check_schedule(on_shards(mixing(schedule), lambda: (1,) * schedule.n))  # the data have their own check
    except REFUSALS as error:
        raise blame_topology(error, "topology") from None


def _check_files(run: Run) -> None:
    """Check all files except those of the topology, whose graph and matrix have just been read."""
    topology = topology_of(mixing(run.topology))
    elsewhere = topology.files() if topology else ()
    missing = [path for path in user_files(run) if path not in elsewhere and not path.is_file()]
    if missing:
        reason = "no such file; correct its path in the configuration"
        raise ConfigError(*(MissingFile(f"{path}: {reason}") for path in missing))


def _blamed[T](path: str, look: Callable[[], T]) -> T:
    try:
        return look()
    except REFUSALS as error:
        raise refused(error, path, ("device",)) from error
