"""Connect a session to Ray, with the runtime environment that brings the user's project to a running cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd.backends.ray_cluster import check_head, connected, is_own_cluster, uses_uv_hook
from dsgd.backends.ray_job import job_runtime_env
from dsgd.backends.session import Session
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker_errors import anonymous
from dsgd.training.run import Run

OWN_INIT = "the program has called ray.init; give that call runtime_env={'working_dir': '.'}"


def connect(
    session: Session,
    runs: Sequence[Run],
    address: str,
    insecure: bool,
    cpus: float,
    send: bool | Sequence[str],
    runtime_env: Mapping[str, Any],
) -> None:
    """Connect, unless the session is connected and its cluster has all files that these runs need.

    Raises:
        BackendError: The cluster cannot be used, or `send` or `runtime_env` is wrong.
    """
    if not session.is_connected:
        _prepare(session, address, send, runtime_env)
    if session.shipment:
        archive, location = session.shipment.archive, session.shipment.location
        session.shipment.add(runs)
        if session.is_connected and session.shipment.archive != archive:
            session.disconnect()  # Ray takes files only as it connects
        elif location is None and session.shipment.location:
            session.end_workers()  # a worker enters the project as it starts
    if session.is_connected:
        check_head()
        return
    if session.shipment and session.shipment.archive:
        runtime_env = {**runtime_env, "working_dir": session.shipment.archive}
    session.connection.enter_context(connected(address, insecure, cpus, runtime_env))
    session.is_connected = True


def _prepare(session: Session, address: str, send: bool | Sequence[str], runtime_env: Mapping[str, Any]) -> None:
    """Check the user's runtime environment, and decide if and how the project is sent."""
    import ray

    from dsgd.backends.project.shipment import Shipment  # it imports Ray and torch

    is_users = ray.is_initialized()
    if is_users and runtime_env:
        raise BackendError("backend.runtime_env: got one, but the program has called ray.init; pass it to that call")
    try:
        ray.runtime_env.RuntimeEnv(**runtime_env)
    except (TypeError, ValueError, OSError) as error:
        raise BackendError(f"backend.runtime_env: {anonymous(str(error))}") from None
    if is_own_cluster() if is_users else address == "local":
        return
    given = dict(ray.get_runtime_context().runtime_env) if is_users else {**job_runtime_env(), **runtime_env}
    ray_sends = bool(given.get("working_dir")) or uses_uv_hook()
    if session.shipment is None:
        obstacle = OWN_INIT if is_users else ""
        session.shipment = Shipment(False if ray_sends else send, obstacle, given.get("excludes") or ())
