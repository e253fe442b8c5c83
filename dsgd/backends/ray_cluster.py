"""Start a Ray cluster for a run, or connect to a running one; refuse one that is open to a network.

Ray authenticates by a token, in RAY_AUTH_TOKEN, in the file that RAY_AUTH_TOKEN_PATH names, or in ~/.ray/auth_token. It
reads its settings from the environment when it is imported, and keeps them until `_reload_settings`.
"""

from __future__ import annotations

import atexit
import ipaddress
import math
import os
import re
import secrets
import signal
import socket
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from dsgd.backends.ray_handshake import probe, tls_context
from dsgd.backends.signals import children_shielded
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker_errors import anonymous
from dsgd.ensemble.threads import usable_cores
from dsgd.errors import bad_value
from dsgd.platforms import needs_posix

SETTINGS = {  # a cluster that does not answer is given up after seconds, not a quarter of an hour
    "RAY_NUM_REDIS_GET_RETRIES": "1",
    "RAY_py_gcs_connect_timeout_s": "3",
    "RAY_gcs_rpc_server_connect_timeout_s": "1",
    "RAY_USAGE_STATS_ENABLED": "0",
}
ONE_NODE = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}  # Ray then listens on 127.0.0.1 alone
EARLY = {"RAY_enable_worker_prestart": "1"}  # processes for actors start while this one still waits for the cluster
# At Ray's niceness of 15, other programs can keep a worker from importing torch before its start times out.
NORMAL_PRIORITY = {"RAY_worker_niceness": "0"}
MONITORS = ("start_monitor", "start_log_monitor")  # methods of Ray's Node
# Under `uv run`, Ray would upload the whole working directory, results and all, and start its workers there.
UV_HOOK = "RAY_ENABLE_UV_RUN_RUNTIME_ENV"
LONGEST_TEMPORARY_FOLDER = 32  # bytes; Ray adds up to 71 for a socket, whose path may have 103 on macOS
MODE, TOKEN, TOKEN_PATH = "RAY_AUTH_MODE", "RAY_AUTH_TOKEN", "RAY_AUTH_TOKEN_PATH"


@contextmanager
def connected(
    address: str = "local", insecure: bool = False, cpus: float = 1, runtime_env: Mapping[str, Any] | None = None
) -> Iterator[None]:
    """Return a context manager that connects to Ray, for programs that use Ray themselves.

    An existing connection is used and left open. A run with `backend="ray"` connects by itself.

    Args:
        address: host:port or auto for a running cluster; local starts one on this machine.
        insecure: Accept a cluster that is open to a network without a token.
        cpus: The number of cores of a cluster that is started here.
        runtime_env: Ray's runtime environment for the workers of a new connection.

    Raises:
        BackendError: The cluster does not answer, needs a token that is missing, or is open and not `insecure`.

    Example:

        with dsgd.backends.connect_to_ray("local", cpus=5):
            TorchTrainer(train_on_worker, scaling_config=ScalingConfig(num_workers=4)).fit()
    """
    needs_posix("backend=ray")
    tls_context()  # Ray's own programs abort over a certificate that is missing
    wanted = SETTINGS | (ONE_NODE | EARLY | NORMAL_PRIORITY if address == "local" else {})
    with ExitStack() as afterwards, settings(wanted):
        keep_token_private(make=address == "local")
        import ray

        if ray.is_initialized():
            check_head()
            yield
            return
        # Ray up to 2.58 asks for no token by default, not even for a local cluster.
        if address == "local":
            os.environ.setdefault(MODE, "token")
        # Once the environment is restored, so that the program's own `ray.init` agrees with the processes it starts.
        afterwards.callback(_reload_settings)
        options: dict[str, Any] = {"runtime_env": dict(runtime_env)} if runtime_env else {}
        if address == "local" and _is_temporary_folder_long():
            short = tempfile.TemporaryDirectory(prefix="ray-", dir="/tmp", ignore_cleanup_errors=True)
            options["_temp_dir"] = afterwards.enter_context(short)
        with _hushed():
            with children_shielded() if address == "local" else nullcontext(), _own_signals(), _without_uv_hook():
                _connect(address, insecure, cpus, options)
            try:
                yield
            finally:
                _disconnect()


def _is_temporary_folder_long() -> bool:
    """Return True if Ray's sockets would not fit below its temporary folder, as in the TMPDIR of a Slurm job."""
    folder = os.environ.get("RAY_TMPDIR") or os.environ.get("TMPDIR") or "/tmp"
    return len(os.fsencode(folder)) > LONGEST_TEMPORARY_FOLDER


def uses_uv_hook() -> bool:
    """Return True if the user asks Ray to start its workers by `uv run`."""
    return os.environ.get(UV_HOOK, "").lower() in ("1", "true")


def _without_uv_hook() -> AbstractContextManager[object]:
    from unittest.mock import patch

    from ray._private import ray_constants

    return patch.object(ray_constants, UV_HOOK, uses_uv_hook())  # Ray reads it when it is imported


def _reload_settings() -> None:
    """Make Ray read its settings and its token anew, unless it is connected. It caches both across a shutdown."""
    import ray

    if ray.is_initialized():
        return
    core: Any = ray._raylet
    core.Config.initialize("")
    core.AuthenticationTokenLoader.instance().reset_cache()


@contextmanager
def _own_signals() -> Iterator[None]:
    """Restore the signal handlers after the block: Ray replaces that of SIGTERM when it connects."""
    ours = threading.current_thread() is threading.main_thread()
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)} if ours else {}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def start_cluster(cpus: int, **options: Any) -> None:
    """Start a Ray cluster on this machine and connect to it; `options` are those of `ray.init`.

    The cluster has no API server, which no run needs: at its start it asks the metadata addresses of cloud providers
    (169.254.169.254, metadata.google.internal) where it runs, also with RAY_USAGE_STATS_ENABLED=0. Nor has it an
    autoscaler or a process that forwards logs, which would delay the start.
    """
    from unittest.mock import patch

    import ray
    from ray._private import ray_constants
    from ray._private.node import Node

    _reload_settings()
    # The monitors only cost time. The other two patches protect the user: without their names Ray must not start.
    monitors = [name for name in MONITORS if hasattr(Node, name)]
    skipped: dict[str, Any] = dict.fromkeys(["start_api_server", *monitors], lambda node, **_: None)
    # Ray has no settings for these, and has missed ONE_NODE if the program imported it earlier.
    is_open = not ONE_NODE.items() <= os.environ.items() and ray_constants.ENABLE_RAY_CLUSTER
    with patch.multiple(Node, **skipped), patch.object(ray_constants, "ENABLE_RAY_CLUSTER", is_open):
        ray.init(address="local", num_cpus=cpus, include_dashboard=False, log_to_driver=False, **options)


def is_own_cluster() -> bool:
    """True if this process has started the cluster's head."""
    import ray

    node = ray._private.worker.global_worker.node
    return bool(node and node.is_head())


def _connect(address: str, insecure: bool, cpus: float, options: Mapping[str, Any]) -> None:
    import logging

    import ray

    if address == "local":
        start_cluster(max(usable_cores(), math.ceil(cpus)), logging_level=logging.ERROR, **options)
        return
    # Ray sends the project as it connects, so the cluster is checked first.
    found = _find_cluster() if address == "auto" else address
    locked = check_lock(found, insecure, address)
    if locked:
        os.environ.setdefault(MODE, "token")
    else:  # an open cluster's actors send no token, and a driver that asks them for one would lose them all
        os.environ[MODE] = "disabled"
    _reload_settings()
    try:
        ray.init(address=address, log_to_driver=False, logging_level=logging.ERROR, **options)
    except (ConnectionError, RuntimeError, ValueError) as error:
        said = " ".join(anonymous(str(error)).split())[:300]
        then = "its token may be another than the one here" if locked else "see ray start"
        raise BackendError(
            f"backend.address: got {address}; expected a Ray cluster that can be reached: {said}; {then}"
        ) from None


def _find_cluster() -> str:
    """Return the address that `auto` stands for: RAY_ADDRESS, or that of the cluster on this machine."""
    from ray._private.services import canonicalize_bootstrap_address

    try:
        return str(canonicalize_bootstrap_address("auto"))
    except (ConnectionError, ValueError) as error:
        said = " ".join(anonymous(str(error)).split())[:300]
        raise BackendError(
            f"backend.address: got auto; expected a Ray cluster that can be reached: {said}; see ray start"
        ) from None


@contextmanager
def _hushed() -> Iterator[None]:
    """Silence Ray's messages about lost actors and nodes: they go to stdout, where JSON may be due."""
    import ray

    worker = ray._private.worker
    before, worker._worker_logs_enabled = getattr(worker, "_worker_logs_enabled", True), False
    try:
        yield
    finally:
        if not ray.is_initialized():  # the connection to a lost head stays open, and would go on reporting
            worker._worker_logs_enabled = before


def _disconnect() -> None:
    """Disconnect without Ray's own shutdown, which waits for a head node that does not answer, even at exit."""
    import ray

    if is_own_cluster():  # its programs do not get the SIGTERM that Ray sends first, and Ray waits a second for each
        node: Any = ray._private.worker.global_worker.node
        node.kill_all_processes = partial(_killed_at_once, node, node.kill_all_processes)
    if head_answers():
        ray.shutdown()
    else:
        atexit.unregister(ray.shutdown)


def _killed_at_once(node: Any, kill_all: Callable[..., None], **how: Any) -> None:
    """Kill a node's programs, and their children: the agents of a killed raylet would stay for a minute."""
    import psutil  # type: ignore[import-untyped,unused-ignore]  # Ray brings it along

    children = []
    for program in chain.from_iterable(node.all_processes.values()):
        with suppress(psutil.Error):
            children += psutil.Process(program.process.pid).children(recursive=True)
    kill_all(**how | {"allow_graceful": False})
    for child in children:
        with suppress(psutil.Error):
            child.kill()


def check_head() -> None:
    """Raise BackendError if the cluster's head node no longer answers."""
    if not head_answers():
        raise BackendError("the head of the Ray cluster does not answer any more; once it does, a resume goes on")


def head_answers() -> bool:
    """True if the cluster's head node answers. If it does not, most Ray calls block for minutes."""
    import ray

    return probe(*_parted(str(ray.get_runtime_context().gcs_address))) != "nothing"


def check_lock(address: str, insecure: bool, setting: str = "") -> bool:
    """Return True if the Ray cluster at host:port needs a token. Errors name the `setting` that has led there.

    Raises:
        BackendError: No cluster answers, the token is missing here, or the cluster is open to a network and not
            `insecure`.
    """
    host, port = _parted(address)
    address = setting or address
    answer = probe(host, port, patience=60)  # a busy head must not pass for another program
    match answer:
        case "nothing":
            raise BackendError(
                f"backend.address: got {address}, where nothing listens; expected a Ray cluster: start one there with "
                "ray start --head"
            )
        case "no ray":
            raise BackendError(
                f"backend.address: got {address}, where something else listens; expected the address that `ray start "
                "--head` prints; for a cluster with TLS set RAY_USE_TLS=1 and its certificates here too"
            )
        case "no tls":
            raise BackendError(
                f"backend.address: got {address}, where no TLS connection comes about; expected a Ray cluster with "
                "TLS whose certificate and the one here are signed by RAY_TLS_CA_CERT; else unset RAY_USE_TLS"
            )
        case "locked" if not has_token():
            raise BackendError(
                f"backend.address: got {address}, whose cluster wants a token; expected one here: copy "
                f"~/.ray/auth_token from its head, or set {TOKEN_PATH}"
            )
        case "open" if not insecure and not _loopback(host):
            # TLS guards Ray's gRPC alone: the HTTP server that starts jobs asks for no certificate.
            lack = "asks for no token" if tls_context() else "lets in anybody who reaches it"
            raise BackendError(
                f"backend.address: got {address}, whose cluster {lack}; expected one that was "
                f"started with {MODE}=token (ray get-auth-token --generate): restart it so, or accept it with "
                "--insecure-cluster, in Python the backend's insecure_cluster=True"
            )
    return answer == "locked"


def keep_token_private(make: bool = False) -> None:
    """Make the user's token file readable by the user alone. `make` creates it if it is missing."""
    path = _token_file()
    if make and not has_token():
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileExistsError):
            opened = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with os.fdopen(opened, "w") as written:
                written.write(secrets.token_hex(32))
    if path.is_file() and path.stat().st_mode & 0o077:
        with suppress(PermissionError):  # another user's, such as a mounted secret
            path.chmod(0o600)


@contextmanager
def settings(wanted: dict[str, str]) -> Iterator[None]:
    """Set environment variables that the user has not set; afterwards remove them and those that Ray added.

    The user's authentication mode, which an open cluster overrules, is restored too.
    """
    before = dict(os.environ)
    for name, value in wanted.items():
        os.environ.setdefault(name, value)
    try:
        yield
    finally:
        for name in os.environ.keys() - before.keys():
            if name in wanted or name.startswith("RAY_"):
                del os.environ[name]
        if MODE in before:
            os.environ[MODE] = before[MODE]


def _token_file() -> Path:
    return Path(os.environ.get(TOKEN_PATH) or Path.home() / ".ray" / "auth_token")


def has_token() -> bool:
    return bool(os.environ.get(TOKEN)) or _token_file().is_file()


def _parted(address: str) -> tuple[str, int]:
    check_address(address)
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def check_address(address: str) -> None:
    """Raise ValueError unless the address is local, auto, or host:port."""
    if address.startswith("ray://"):
        wanted = "the head's host:port; from outside a cluster, submit a Ray job (ray job submit) in place of a client"
        raise bad_value("address", address, wanted)
    found = re.fullmatch(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", address)
    if address not in ("local", "auto") and not (found and 0 < int(found[2]) < 2**16):
        raise bad_value("address", address, "local, auto, or host:port such as 10.0.0.1:6379")


def _loopback(host: str) -> bool:
    """True if the address is a loopback address."""
    try:
        return all(ipaddress.ip_address(found[4][0]).is_loopback for found in socket.getaddrinfo(host, None))
    except OSError:
        return False
