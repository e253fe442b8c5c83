"""Train independent runs as tasks on a Ray cluster, and continue those whose worker is lost."""

from __future__ import annotations

import asyncio
import math
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from dsgd.backends.devices import unused_gpu
from dsgd.backends.groups import Group, Receiver, fail_group
from dsgd.backends.project.location import pack
from dsgd.backends.ray_fleet import Actors
from dsgd.backends.ray_gpus import Arrival, BadGpus
from dsgd.backends.ray_task import TaskSetup, train_in_task
from dsgd.backends.ray_worker import Whereabouts, ask_node, is_broken_start, loss_reason, start_failure
from dsgd.backends.restarts import Restartable
from dsgd.backends.session import Session
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker import hello
from dsgd.ensemble.gpu_errors import is_assertion
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.provenance.plugins import carried
from dsgd.worker_remains import read_output

SLIVER = 0.001  # of a GPU: it fits beside actors that share one


def spread(
    groups: Sequence[Group],
    stopping: Callable[[], bool],
    cpus: float,
    gpus: float,
    restarts: int,
    fleet: Actors | None = None,
    session: Session | None = None,
) -> Iterator[int]:
    """Train groups of runs as Ray tasks, and answer their messages; yield each group's index as it finishes.

    Ray must be connected. A task whose worker is lost is repeated, and asks for the newest checkpoints. After more
    than `restarts` losses without a new checkpoint the group gets BackendErrors as outcomes; the others continue.
    A GPU error costs one restart. The `fleet` selects the nodes, and waits for new ones if all are lost.
    In messages, a task is the worker with its group's index.
    """
    from ray.exceptions import RayError

    tasks = _Tasks(groups, cpus, gpus, restarts, fleet, session or Session())
    try:
        tasks.start()
        while tasks.waiting:
            if stopping() and not tasks.any_has_begun():
                break
            for reference in tasks.wait():
                if reference == tasks.mail:
                    tasks.answer_message()
                    continue
                index = tasks.waiting.pop(reference)
                if tasks.settle(index, reference):
                    yield index
    except RayError as error:
        if is_broken_start(error):
            raise BackendError(f"no worker starts ({loss_reason(error)})") from None
        raise BackendError(f"the tasks cannot reach the driver ({type(error).__name__}); repeat the command") from None
    finally:
        tasks.close()


class _Tasks:
    """The task of each unfinished group: answers its messages, and replaces it after a loss or a GPU error."""

    def __init__(
        self, groups: Sequence[Group], cpus: float, gpus: float, restarts: int, fleet: Actors | None, session: Session
    ) -> None:
        self._groups, self._restarts = groups, restarts
        self._fleet, self._session = fleet, session
        self._mailbox = _mailbox()
        location = fleet.location if fleet else None
        self._task = task_of(train_in_task, cpus, gpus, label_selector=fleet.needs.labels if fleet else None)
        device = "cuda" if gpus else "cpu"
        self._setup = TaskSetup(self._mailbox, device, max(1, int(cpus)), hello(), TorchFlags.current(), location)
        self._workers = _Workers(session)
        self._losses = Counter[tuple[int, int]]()  # by group and the step of its newest checkpoint
        self._attempts = [Restartable(group, movable=gpus > 0) for group in groups]
        self._receivers = [Receiver(attempt) for attempt in self._attempts]
        self._bad_gpus = BadGpus(partial(_capacity, fleet, cpus, gpus))
        self._begun: set[int] = set()
        self._patient_until = math.inf  # the time after which a busy cluster is reported
        self.waiting: dict[Any, int] = {}  # the group of each task
        self.mail: Any = None  # the reference of the next message

    def start(self) -> None:
        """Start a task for each group, and ask for the first message."""
        for index in range(len(self._groups)):
            self._submit(index)
        self.mail = self._mailbox.receive.remote()
        if self._fleet:
            self._patient_until = time.monotonic() + self._fleet.needs.wait

    def _submit(self, index: int) -> None:
        self._begun.discard(index)
        runs = [*self._groups[index].runs]
        expected = [self._session.data_checks.expected(run, remote=True) for run in runs]
        # The plug-ins come first: the runs use their classes.
        packed = pack((carried(), runs, expected), self._setup.location)
        self.waiting[self._task.remote(packed, index, self._setup)] = index

    def wait(self) -> list[Any]:
        """Return the reference of the mail or of an ended task. After a second without either, check the cluster."""
        import ray

        # The mailbox comes first, so that a lost task's last message is not read after its failure.
        ready: list[Any] = ray.wait([self.mail, *self.waiting], timeout=1)[0]
        if ready:
            return ready
        if self._fleet:
            self._fleet.wait_for_nodes()
            is_overdue = not self._workers.have_started and time.monotonic() > self._patient_until
            if is_overdue and not self._fleet.room():
                self._fleet.tell("the cluster is busy, so the runs are queued until there is room")
                self._patient_until = math.inf
        if self._bad_gpus.blocking:
            self._bad_gpus.check_any_left()
        return []

    def close(self) -> None:
        """End the remaining tasks, those that keep bad GPUs, and the mailbox."""
        import ray

        for reference in (*self.waiting, *self._bad_gpus.blocking):
            ray.cancel(reference)
        ray.kill(self._mailbox)
        self._session.echo.finish()

    def any_has_begun(self) -> bool:
        """Return True if a task that has not ended has begun to train."""
        return not self._begun.isdisjoint(self.waiting.values())

    def answer_message(self) -> None:
        """Answer the message that has arrived, and ask for the next."""
        import ray
        from ray.exceptions import RayError

        ticket, index, (kind, message, output) = ray.get(self.mail)
        self.mail = self._mailbox.receive.remote()
        self._workers.show(index, output)
        if kind == "whereabouts":  # the mailbox imports no class of dsgd
            self._mailbox.reply.remote(ticket, self._workers.admit(index, Whereabouts(**message)))
        elif kind == "gpu":
            self._greet(ticket, index, Arrival(**message))
        else:
            self._begun.add(index)
            with suppress(RayError):  # the message is lost with its worker
                reply = self._receivers[index].answer(message if isinstance(message, bytes) else ray.get(message))
                self._mailbox.reply.remote(ticket, reply)

    def _greet(self, ticket: int, index: int, arrival: Arrival) -> None:
        """Let a task train on the GPU at which it has arrived; if that GPU is bad, start another task."""
        references = [reference for reference, group_index in self.waiting.items() if group_index == index]
        for reference in references:
            if self._bad_gpus.admit(index, reference, arrival):
                self._mailbox.reply.remote(ticket, b"")
            else:
                del self.waiting[reference]
                self._submit(index)

    def settle(self, index: int, reference: Any) -> bool:
        """Read how a group's task has ended. Return True if the group is finished, and False if it has a new task."""
        import ray
        from ray.exceptions import RayError

        try:
            failure, has_failed_run, output = ray.get(reference)
            self._workers.show(index, output)
            if failure or has_failed_run:
                self._workers.announce(index)
        except RayError as error:
            if is_broken_start(error) and not self._workers.have_started:
                raise
            failure = start_failure(error)
            if not failure:
                lost = self._workers.note_loss(index, error)
                if self._restart_after_loss(index):
                    return False
                reason = f"its worker was lost more than {self._restarts} times without a new checkpoint ({lost})"
                failure = BackendError(reason)

        gpu_error = self._attempts[index].failure
        self._bad_gpus.note_end(index, failed=gpu_error is not None and not is_assertion(gpu_error))
        if gpu_error:
            if self._restart_after_gpu_error(index, gpu_error):
                return False
            self._attempts[index].give_up(gpu_error)
        elif failure:
            fail_group(self._groups[index], failure)
        self._bad_gpus.note_outcome(index, bad=bool(gpu_error or failure))
        return True

    def _restart_after_loss(self, index: int) -> bool:
        """Count the loss of a group's worker, and start a new task. Return False if the group gets none."""
        self._bad_gpus.note_end(index, failed=True)
        since = (index, self._receivers[index].saved_step)
        self._losses[since] += 1
        if self._losses[since] > self._restarts or self._attempts[index].failure:
            return False
        self._submit(index)
        return True

    def _restart_after_gpu_error(self, index: int, error: Exception) -> bool:
        """Start a new task, once for each checkpoint. Return False if the group gets none."""
        attempt = self._attempts[index]
        if not self._restarts or is_assertion(error):
            return False
        if not attempt.take_restart(self._receivers[index].saved_step):
            return False
        attempt.restart(error)
        self._submit(index)
        return True


class _Workers:
    """The nodes and the output of the tasks that have started, by the indices of their groups."""

    def __init__(self, session: Session) -> None:
        self._nodes, self._echo = session.nodes, session.echo
        self._at: dict[int, Whereabouts] = {}
        self._output_read: dict[int, int] = {}  # bytes of each one's log
        self.have_started = False

    def admit(self, index: int, at: Whereabouts) -> tuple[str, int]:
        """Note where a task has started. Return its name in messages and its node's number."""
        self.have_started = True
        self._at[index] = at
        return self._nodes.name(index, at.host), self._nodes.number(at.host)

    def show(self, index: int, output: tuple[bytes, int]) -> None:
        """Print a task's new output, which comes with the size of its log."""
        text, self._output_read[index] = output
        self._echo.show(index, text)

    def announce(self, index: int) -> None:
        """Print the address of a task's node."""
        if index in self._at:
            self._nodes.announce(self._at[index].host)

    def note_loss(self, index: int, error: Exception) -> str:
        """Print the last output of a lost task, if its node still answers. Return a description of the loss."""
        description = loss_reason(error)
        self.announce(index)
        if (at := self._at.pop(index, None)) is None:
            return description
        self._echo.show(index, ask_node(at.node, read_output, at.log, self._output_read[index])[0])
        return f"{self._nodes.name(index, at.host)}: {description}"


def _capacity(fleet: Actors | None, cpus: float, gpus: float) -> int:
    """Return the number of tasks with GPUs that can run at once."""
    import ray

    total = 0
    for node in fleet.nodes().values() if fleet else [ray.cluster_resources()]:
        count = node.get("GPU", 0)
        by_gpus = count * int(1 / gpus) if gpus < 1 else count / gpus
        total += int(min(by_gpus, node.get("CPU", 0) / cpus) if cpus else by_gpus)
    return total


def _mailbox() -> Any:
    """Start the actor through which tasks reach the driver, on the driver's node: other nodes may be lost."""
    import ray
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    class Mailbox:  # a local class travels by value, so its process imports neither dsgd nor torch
        def __init__(self) -> None:
            self.messages: asyncio.Queue[tuple[int, int, list[Any]]] = asyncio.Queue()
            self.replies: dict[int, asyncio.Future[Any]] = {}

        async def send(self, index: int, message: list[Any]) -> Any:
            reply = asyncio.get_running_loop().create_future()
            self.replies[id(reply)] = reply
            await self.messages.put((id(reply), index, message))
            return await self.replies[id(reply)]

        async def receive(self) -> tuple[int, int, list[Any]]:
            return await self.messages.get()

        async def reply(self, ticket: int, reply: Any) -> None:
            self.replies.pop(ticket).set_result(reply)

    here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=True)
    return ray.remote(Mailbox).options(num_cpus=0, max_concurrency=2**16, scheduling_strategy=here).remote()


def task_of(function: Callable[..., Any], cpus: float, gpus: float, **options: Any) -> Any:
    """Return a function as a Ray task. One with a GPU gets a new process for each call.

    A process stays on its first GPU, keeps its cached memory, and fails for good after a CUDA error. Ray ends it only
    if `ray.remote` itself is given the GPUs, not `options`.
    """
    import ray

    return ray.remote(num_cpus=cpus, num_gpus=gpus, max_retries=0, **options)(function)


def gpus_have_cuda(seconds: float) -> bool:
    """True unless a task with one of the cluster's GPUs finds that torch cannot use it.

    Ray counts Apple's GPU too. If no task answers in so many seconds, the GPUs are busy, and so likely usable.
    """
    import ray
    from ray.exceptions import RayError

    asked = task_of(_sees_cuda, cpus=0, gpus=SLIVER).remote()
    try:
        sees, warning = ray.get(asked, timeout=seconds)
    except RayError:
        ray.cancel(asked, force=True)
        return True
    if warning:
        warnings.warn(f"on a node of the cluster {warning}", stacklevel=2)
    return bool(sees)


def _sees_cuda() -> tuple[bool, str | None]:
    import torch

    return torch.cuda.is_available(), unused_gpu()


def smallest_gpu(fleet: Actors, seconds: float) -> float:
    """Return the bytes of the fleet's smallest GPU, since the driver may have none. One task asks on each node.

    Nodes whose GPUs stay busy for so many seconds are left out. If none answers, warn and return infinity.
    """
    import ray
    from ray.exceptions import RayError
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    task, sizes = task_of(_gpu_bytes, cpus=0, gpus=SLIVER), []
    nodes = [node for node, resources in fleet.nodes().items() if resources.get("GPU")]
    asked = [task.options(scheduling_strategy=NodeAffinitySchedulingStrategy(k, soft=False)).remote() for k in nodes]
    try:
        for reference in ray.wait(asked, num_returns=len(asked), timeout=seconds)[0]:
            with suppress(RayError):
                sizes.append(ray.get(reference))
    finally:
        for reference in asked:
            ray.cancel(reference, force=True)
    if not sizes:
        warnings.warn(
            f"no GPU of the cluster reported its memory within {seconds:g} s, so each run gets one GPU; "
            "set backend.actors to spread the runs, or DSGD_MEMORY to the gigabytes of a GPU",
            stacklevel=2,
        )
    return float(min(sizes, default=math.inf))


def _gpu_bytes() -> int:
    import torch

    return torch.cuda.mem_get_info()[1]
