"""A run with its name, its backend and its settings for checkpoints, and how a folder describes it."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any

from dsgd.backends import BACKENDS, Backend
from dsgd.provenance.own_parts import described
from dsgd.provenance.plugins import recorded
from dsgd.recording.checkpointing import Keeping
from dsgd.storage.run_folder import jsonable
from dsgd.training.run import Run

RUNTIME_ENV = "runtime_env"  # a setting of Ray's backend that can run code, so no file holds it
BESIDE_RUN = (
    "name",
    "checkpoint_every",
    "on_full_disk",
    "backend",
    "checkpoint_minutes",
    "final_state_mb",
    "plugins",
)  # keys of a configuration that do not affect the results


@dataclass(frozen=True)
class Config:
    """A run with its name, backend, and settings for checkpoints.

    `names_backend` is False for the default backend. `names_checkpoints` is False if the checkpoints are a default,
    which never refuses a run.
    """

    name: str
    run: Run
    backend: Backend
    keeping: Keeping
    names_backend: bool = field(default=True, compare=False)
    names_checkpoints: bool = field(default=True, compare=False)


def resolved(config: Config) -> dict[str, Any]:
    """Return the full configuration as plain values, from which `read` creates an equal one."""
    return {"name": config.name, **described(config.run), **beside_run(config.backend, config.keeping), **recorded()}


def beside_run(backend: Any, keeping: Keeping) -> dict[str, Any]:
    """Return the checkpoint settings and the backend, as a configuration has them."""
    # No file can name a backend of the user's own. The results are the same on the default one.
    name = next((name for name, kind in BACKENDS.items() if type(backend) is kind), None)
    where = {"backend": {"name": name, **asdict(backend)}} if name else {}
    where.get("backend", {}).pop(RUNTIME_ENV, None)
    return dict(jsonable(asdict(keeping) | where))
