"""Train independent runs as tasks on a Ray cluster, and retry those whose worker is lost."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from dsgd.backends.recording import Recorded, recorded
from dsgd.backends.supervisor import BackendError
from dsgd.backends.worker import Hello, hello
from dsgd.training.provenance.plugins import Plugin, carried
from dsgd.training.run import Run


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
    task = ray.remote(_recorded).options(num_cpus=cpus, num_gpus=gpus, max_retries=restarts)
    sent = [(carried(), list(part)) for part in parts]
    waiting: dict[Any, int] = {task.remote(part, device, threads, owner): at for at, part in enumerate(sent)}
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


def _recorded(sent: tuple[tuple[Plugin, ...], list[Run]], device: str, threads: int, owner: Hello) -> list[Recorded]:
    """Train runs in a task and return their recordings.

    It loads the plug-ins first, because the runs use their classes.
    """
    return recorded(sent[1], device, threads, owner)


def _failed(sentence: str, count: int) -> list[Recorded]:
    """Return recordings of `count` runs that failed with this message."""
    return [Recorded(outcome=BackendError(sentence)) for _ in range(count)]
