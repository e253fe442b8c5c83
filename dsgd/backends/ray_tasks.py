"""Train independent runs as tasks on a Ray cluster, and retry those whose worker is lost."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from dsgd.backends.devices import unused_gpu
from dsgd.backends.recording import Recorded, recorded
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker import Hello, hello
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.training.provenance.plugins import Plugin, carried
from dsgd.training.run import Run

SLIVER = 0.001  # of a GPU: it fits beside actors that share one


def spread(
    parts: Sequence[Sequence[Run]], cpus: float, gpus: float, restarts: int
) -> Iterator[tuple[int, list[Recorded]]]:
    """Train groups of runs as Ray tasks; yield each group's index and recordings as it finishes.

    Ray must be connected. A group whose worker was lost more than `restarts` times gets BackendErrors as outcomes; the
    others continue.
    """
    import ray
    from ray.exceptions import RayError, RayTaskError, WorkerCrashedError

    device, threads, owner = "cuda" if gpus else "cpu", max(1, int(cpus)), hello()
    task, flags = task_of(_recorded, cpus, gpus, restarts), TorchFlags.current()
    sent = [(carried(), list(part)) for part in parts]
    waiting: dict[Any, int] = {task.remote(part, device, threads, owner, flags): at for at, part in enumerate(sent)}
    while waiting:
        done, _ = ray.wait(list(waiting), num_returns=1)
        for reference in done:
            index = waiting.pop(reference)
            try:
                yield index, ray.get(reference)
            except WorkerCrashedError:
                yield index, _failed(f"its worker was lost more than {restarts} times", len(parts[index]))
            except RayTaskError as error:
                yield index, _failed(str(error.cause), len(parts[index]))
            except RayError as error:
                said = f"{type(error).__name__}: {' '.join(str(error).split())[:200]}"
                yield index, _failed(said, len(parts[index]))


def task_of(function: Callable[..., Any], cpus: float, gpus: float, restarts: int) -> Any:
    """Return a function as a Ray task. One with a GPU gets a new process for each call.

    A process stays on its first GPU, keeps its cached memory, and fails for good after a CUDA error. Ray ends it only
    if `ray.remote` itself is given the GPUs, not `options`.
    """
    import ray

    return ray.remote(num_cpus=cpus, num_gpus=gpus, max_retries=restarts)(function)


def gpus_have_cuda(seconds: float) -> bool:
    """True unless a task with one of the cluster's GPUs finds that torch cannot use it.

    Ray counts Apple's GPU too. If no task answers in so many seconds, the GPUs are busy, and so likely usable.
    """
    import ray
    from ray.exceptions import RayError

    asked = task_of(_sees_cuda, cpus=0, gpus=SLIVER, restarts=0).remote()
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


def _recorded(
    sent: tuple[tuple[Plugin, ...], list[Run]], device: str, threads: int, owner: Hello, flags: TorchFlags
) -> list[Recorded]:
    """Train runs in a task, under the flags of its owner, and return their recordings.

    It loads the plug-ins first, because the runs use their classes.
    """
    with flags.applied():
        return recorded(sent[1], device, threads, owner)


def _failed(sentence: str, count: int) -> list[Recorded]:
    """Return recordings of `count` runs that failed with this message."""
    return [Recorded(outcome=BackendError(sentence)) for _ in range(count)]
