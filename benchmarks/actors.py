"""Count the Ray actors that `dsgd equivalence` starts, and read each process's peak memory, on Linux.

`python -m benchmarks.actors` trains three seeds of an MLP on two actors. `python -m benchmarks.actors --model resnet18
--actors 4 --seeds 1` trains a ResNet-18 in each of four. Both take random images of 32 x 32 pixels, and the CPU.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import numpy as np

from dsgd.backends.ray_fleet import ActorPlace
from dsgd.backends.session import Session
from dsgd.cli import main as dsgd
from dsgd.ensemble.heap import keep_freed_memory


def usage(pid: int) -> str:
    """Return the peak resident memory and the CPU time of a live process."""
    peak = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024
    ticks = sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
    return f"peak {peak / 1e9:.2f} GB, {ticks / os.sysconf('SC_CLK_TCK'):.0f} CPU seconds"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Further arguments go to dsgd equivalence.")
    parser.add_argument("--model", default="mlp")
    for name, default in {"actors": 2, "seeds": 3, "steps": 3}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    given, further = parser.parse_known_args()
    actors, start, end = dict[ActorPlace, str](), ActorPlace.__init__, Session.end_workers

    def started(actor: ActorPlace, *arguments: Any) -> None:
        actors[actor] = "lost"
        start(actor, *arguments)

    def ended(session: Session) -> None:
        for actor in actors:
            with suppress(OSError, IndexError):  # its process is gone
                actors[actor] = usage(actor._at.pid) if actor._at else "lost"
        end(session)

    keep_freed_memory()
    began, stream = time.perf_counter(), np.random.default_rng(0)
    with (
        TemporaryDirectory() as folder,
        patch.object(ActorPlace, "__init__", started),
        patch.object(Session, "end_workers", ended),
    ):
        x, y = stream.random((160, 3, 32, 32), dtype=np.float32), np.arange(160) % 10
        for name, array in {"x": x[:128], "y": y[:128], "test_x": x[128:], "test_y": y[128:]}.items():
            np.save(f"{folder}/{name}.npy", np.asarray(array))
            further.append(f"task.{name}={folder}/{name}.npy")
        words = (
            f"equivalence task=arrays model={given.model} lr=0.01 "
            f"steps={given.steps} batch_size=8 topology.n={max(4, given.actors)} "
            f"--seeds {given.seeds} --points 1 --examples 16 --out {folder}/out "
            f"backend=ray backend.actors={given.actors} backend.device=cpu backend.timeout=600"
        )
        status = dsgd([*words.split(), *further])
    print(f"\nruns: {given.seeds}; actors per run: {given.actors}; actors started: {len(actors)}")
    print(f"driver: {usage(os.getpid())}; {time.perf_counter() - began:.0f} seconds in all")
    for k, used in enumerate(actors.values()):
        print(f"actor {k}: {used}")
    return status


if __name__ == "__main__":
    sys.exit(main())
