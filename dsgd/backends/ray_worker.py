"""A worker in a Ray actor, and the driver's handle that calls it, collects its output, and ends it."""

from __future__ import annotations

import os
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from threading import Lock
from typing import Any

from dsgd.backends.devices import hiding_gpus
from dsgd.backends.project.location import Location, pack, unpack, working_in
from dsgd.backends.ray_cluster import head_answers, is_own_cluster
from dsgd.backends.supervisor import LONGEST_PAUSE, BackendError, BrokenStart, PlaceLost, failure_of
from dsgd.backends.worker import Rank
from dsgd.backends.worker_errors import anonymous, relative_frames
from dsgd.backends.worker_output import flush_output, output_to
from dsgd.errors import WORKER_TRACEBACK
from dsgd.worker_remains import kill, read_output

SECONDS_TO_START, SECONDS_TO_KILL = 120.0, 5.0
LONGEST_REASON = 400  # characters of a message of Ray's


@dataclass(frozen=True)
class Whereabouts:
    """The location of a worker: its node's address and Ray id, its process id, and the file with its output."""

    host: str
    node: str
    pid: int
    log: str


def whereabouts() -> Whereabouts:
    """Return the location of this process. Its output is kept with Ray's logs, under a name that Ray does not read."""
    import ray

    node: Any = ray._private.worker.global_worker.node
    name = f"dsgd-worker-{os.getpid()}-{uuid.uuid4().hex[:8]}.log"  # a process may serve several tasks
    log = os.path.join(node.get_logs_dir_path(), name)
    return Whereabouts(ray.util.get_node_ip_address(), ray.get_runtime_context().get_node_id(), os.getpid(), log)


class RayRank(Rank):
    """A worker that knows on which node it runs. Its process is its own, and stays in the user's project."""

    def __init__(self, on_cpu: bool) -> None:
        super().__init__()
        self._at = whereabouts()
        self._lasting = ExitStack()
        self._lasting.enter_context(output_to(self._at.log))
        self._lasting.enter_context(hiding_gpus(on_cpu))  # Ray shows all GPUs to an actor that has reserved none
        self._root: str | None = None
        self._entering = Lock()

    def whereabouts(self) -> Whereabouts:
        return self._at

    def call(self, method: str, packed: bytes, location: Location | None, output_read: int) -> tuple[Any, bytes]:
        """Call a method. Return its answer or its failure, and the output after the first `output_read` bytes."""
        try:
            with self._entering:
                if self._root is None:
                    self._root = self._lasting.enter_context(working_in(location))
            answer = getattr(self, method)(*unpack(packed, self._root))
        except Exception as error:
            answer = failure_of(error, remote=True)
        flush_output()
        return answer, read_output(self._at.log, output_read)


class ActorPlace:
    """A worker in a Ray actor. `remove` deletes its placement `group`; `silent` takes a node that does not answer."""

    def __init__(
        self,
        handle: Any,
        group: Any,
        remove: Callable[[], None],
        silent: dict[str, Any],
        name: str,
        location: Location | None = None,
    ) -> None:
        self._handle, self._remove, self._silent, self.name = handle, remove, silent, name
        self._group, self._location = group, location
        self._at: Whereabouts | None = None
        self._output, self._output_read = b"", 0
        self._asked_where = self.ask("whereabouts")

    @property
    def host(self) -> str:
        self._at = self._at or self._asked_where(SECONDS_TO_START)
        return self._at.host

    def ask(self, method: str, *arguments: Any) -> Callable[[float], Any]:
        start = self._output_read
        reference = self._handle.call.remote(method, pack(arguments, self._location), self._location, start)
        if method != "ping":
            self._latest = reference

        def answered(seconds: float) -> Any:
            import ray
            from ray.exceptions import GetTimeoutError, RayError

            try:
                answer, output = ray.get(reference, timeout=seconds)
            except GetTimeoutError:
                raise PlaceLost(f"{self._name()} did not answer within {seconds:g} s") from None
            except RayError as error:
                if is_broken_start(error):
                    raise BrokenStart(f"{self._name()} did not start ({loss_reason(error)})") from None
                raise start_failure(error) or PlaceLost(f"{self._name()} is gone ({loss_reason(error)})") from None
            self._add_output(output, start)
            if isinstance(answer, BackendError):
                raise answer
            return answer

        return answered

    def is_working(self, seconds: float) -> bool:
        """True if the latest call goes on. Raise PlaceLost if the actor's second thread is silent for `seconds`."""
        import ray

        if ray.wait([self._latest], timeout=LONGEST_PAUSE)[0]:
            return False
        if self._at is None:  # Ray limits the setup of an environment, but waits for ever to replace a lost node
            return head_answers() and ray.util.placement_group_table(self._group)["state"] == "CREATED"
        self.ask("ping")(seconds)
        return True

    def output(self) -> bytes:
        """Return the output that has arrived since the last call."""
        output, self._output = self._output, b""
        return output

    def end(self) -> None:
        """End the actor and its process, which Ray leaves alive if it is frozen. Its last output is kept."""
        import ray

        if not head_answers():
            return
        here = self._at and self._at.node == ray.get_runtime_context().get_node_id() and is_own_cluster()
        # An actor that answers needs no task, whose slow start would make a healthy node count as silent.
        answers = False
        with suppress(PlaceLost, BackendError):
            answers = bool(self._at and not here and self.ask("whereabouts")(SECONDS_TO_KILL))
        ray.kill(self._handle, no_restart=True)
        start = self._output_read
        if self._at and here:  # a task would first have to start a process
            self._add_output(kill(self._at.pid, self._at.log, start), start)
        elif self._at and not answers:
            output, owed = ask_node(self._at.node, kill, self._at.pid, self._at.log, start)
            self._add_output(output, start)
            if owed:
                self._silent[self._at.node] = owed
        self._remove()

    def _add_output(self, output: bytes, start: int) -> None:
        """Keep what is new of the output from byte `start` on: calls overlap."""
        new = output[self._output_read - start :]
        self._output += new
        self._output_read += len(new)

    def _name(self) -> str:
        actor = f"the actor {self.name}"
        return f"{actor} (process {self._at.pid})" if self._at else actor


def ask_node(node: str, function: Callable[..., bytes], *arguments: object) -> tuple[bytes, Any]:
    """Call a function in a task on a node. Return its result, and the task if the node has not answered in time."""
    import ray
    from ray.exceptions import GetTimeoutError, RayError
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    there = NodeAffinitySchedulingStrategy(node, soft=False)
    task = ray.remote(function).options(num_cpus=0, max_retries=0, scheduling_strategy=there).remote(*arguments)
    try:
        return ray.get(task, timeout=SECONDS_TO_KILL), None
    except GetTimeoutError:
        return b"", task
    except RayError:
        return b"", None


def start_failure(error: Exception) -> BackendError | None:
    """Return the error of a worker that has failed before it could report; None for a loss, which a restart mends."""
    from ray.exceptions import ActorDiedError, RayTaskError

    if not (isinstance(error, RayTaskError) or (isinstance(error, ActorDiedError) and error.actor_init_failed)):
        return None
    text = relative_frames(str(error)).strip()
    remedy = "check that every node has this version of dsgd"
    failure = BackendError(f"a worker failed to start ({_last_line(text)}); {remedy}")
    vars(failure)[WORKER_TRACEBACK] = text
    return failure


def is_broken_start(error: Exception) -> bool:
    """Return True if Ray has given up starting the process of an actor or a task."""
    from ray.exceptions import ActorUnschedulableError, RaySystemError

    return isinstance(error, ActorUnschedulableError | RaySystemError)


def loss_reason(error: Exception) -> str:
    """Name Ray's error. The runtime environment fails by a wrong setting too, and not only with its node."""
    from ray.exceptions import RuntimeEnvSetupError

    if isinstance(error, RuntimeEnvSetupError):
        return f"Ray cannot set up its runtime environment: {_last_line(anonymous(str(error)))}"
    if is_broken_start(error):
        return f"Ray says: {_last_line(anonymous(str(error)))}"
    return type(error).__name__


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2].strip()[:LONGEST_REASON]
