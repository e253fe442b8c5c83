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
from dsgd.backends.ray_worker import Whereabouts, ask_node, loss_reason, start_failure
from dsgd.backends.restarts import Restartable
from dsgd.backends.session import Session
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker import hello
from dsgd.backends.worker_output import read_output
from dsgd.ensemble.gpu_errors import is_assertion
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.training.provenance.plugins import carried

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
    import ray
    from ray.exceptions import RayError

    session, mailbox, location = session or Session(), _mailbox(), fleet.location if fleet else None
    task = task_of(train_in_task, cpus, gpus, label_selector=fleet and fleet.needs.labels)
    setup = TaskSetup(mailbox, "cuda" if gpus else "cpu", max(1, int(cpus)), hello(), TorchFlags.current(), location)
    workers = _Workers(session)
    losses = Counter[tuple[int, int]]()  # by group and the step of its newest checkpoint
    attempts = [Restartable(group, movable=gpus > 0) for group in groups]
    receivers, begun = [Receiver(group) for group in attempts], set[int]()
    waiting: dict[Any, int] = {}  # the group of each task
    bad_gpus = BadGpus(partial(_capacity, fleet, cpus, gpus))

    def submit(index: int) -> None:
        begun.discard(index)
        runs = [*groups[index].runs]
        expected = [session.data_checks.expected(run, remote=True) for run in runs]
        # The plug-ins come first: the runs use their classes.
        waiting[task.remote(pack((carried(), runs, expected), location), index, setup)] = index

    def greet(ticket: int, index: int, arrival: Arrival) -> None:
        for reference in [reference for reference, own in waiting.items() if own == index]:
            if bad_gpus.admit(index, reference, arrival):
                mailbox.reply.remote(ticket, b"")
            else:
                del waiting[reference]
                submit(index)

    try:
        for index in range(len(groups)):
            submit(index)
        mail, patience = mailbox.receive.remote(), time.monotonic() + (fleet.needs.wait if fleet else 0)
        while waiting and not (stopping() and begun.isdisjoint(waiting.values())):
            # The mailbox comes first, so that a lost task's last message is not read after its failure.
            if not (ready := ray.wait([mail, *waiting], timeout=1)[0]) and fleet:
                fleet.wait_for_nodes()
                if not workers.have_started and time.monotonic() > patience and not fleet.room():
                    fleet.tell("the cluster is busy, so the runs are queued until there is room")
                    patience = math.inf
            if bad_gpus.blocking and not ready:
                bad_gpus.check_any_left()
            for reference in ready:
                if reference == mail:
                    ticket, index, (kind, message, output) = ray.get(mail)
                    mail = mailbox.receive.remote()
                    workers.show(index, output)
                    if kind == "whereabouts":  # the mailbox imports no class of dsgd
                        mailbox.reply.remote(ticket, workers.admit(index, Whereabouts(**message)))
                        continue
                    if kind == "gpu":
                        greet(ticket, index, Arrival(**message))
                        continue
                    begun.add(index)
                    with suppress(RayError):  # the message is lost with its worker
                        reply = receivers[index].answer(message if isinstance(message, bytes) else ray.get(message))
                        mailbox.reply.remote(ticket, reply)
                    continue
                index = waiting.pop(reference)
                try:
                    failure, has_failed_run, output = ray.get(reference)
                    workers.show(index, output)
                    if failure or has_failed_run:
                        workers.announce(index)
                except RayError as error:
                    failure = start_failure(error)
                    if not failure:
                        lost = workers.note_loss(index, error)
                        bad_gpus.note_end(index, failed=True)
                        losses[since := (index, receivers[index].saved_step)] += 1
                        if losses[since] <= restarts and not attempts[index].failure:
                            submit(index)
                            continue
                        reason = f"its worker was lost more than {restarts} times without a new checkpoint ({lost})"
                        failure = BackendError(reason)
                gpu_error = attempts[index].failure
                bad_gpus.note_end(index, failed=gpu_error is not None and not is_assertion(gpu_error))
                if gpu_error:
                    saved_step = receivers[index].saved_step
                    if restarts and not is_assertion(gpu_error) and attempts[index].take_restart(saved_step):
                        attempts[index].restart(gpu_error)
                        submit(index)
                        continue
                    attempts[index].give_up(gpu_error)
                elif failure:
                    fail_group(groups[index], failure)
                bad_gpus.note_outcome(index, bad=bool(gpu_error or failure))
                yield index
    except RayError as error:
        raise BackendError(f"the tasks cannot reach the driver ({type(error).__name__}); repeat the command") from None
    finally:
        for reference in (*waiting, *bad_gpus.blocking):
            ray.cancel(reference)
        ray.kill(mailbox)
        session.echo.finish()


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
