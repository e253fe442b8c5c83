"""Measure the memory and the time that checkpoints take on Ray actors, through the command line, on Linux.

`python -m benchmarks.checkpoints memory` stops and resumes a run on 2, 4 and 8 actors with one replica each, and
samples the memory of the driver and the workers. `equivalence` does the same for `dsgd equivalence`.

`pause` times the steps inside the workers, on two hosts with a rate limit. `slow` stops and resumes a run whose
checkpoints take three timeouts to cross that link. Both need root, iproute2 and a checkout of the repository.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

Start = Callable[..., subprocess.Popen[str]]

ROOT = Path(__file__).resolve().parents[1]
DSGD = (sys.executable, "-m", "dsgd.cli")
RUN = "task=digits batch_size=8 optimizer.momentum=0.9 backend=ray backend.device=cpu backend.wait=300"
PLUGIN = '''
import os, time
from dataclasses import dataclass
from pathlib import Path

import dsgd

@dsgd.register("learning_rate", "logged")
@dataclass(frozen=True)
class Logged:
    """A constant learning rate that logs each step of an actor, and sleeps as if it waited for a GPU."""

    lr: float = 0.01
    log: str = ""
    sleep: float = 0.0

    def at(self, step, steps):
        if Path("/proc/self/cmdline").read_bytes().startswith(b"ray::"):
            with open(self.log, "a") as log:
                log.write(f"{os.getpid()} {step} {time.monotonic()}\\n")
            time.sleep(self.sleep)
        return self.lr

    def peak(self, steps):
        return 0
'''


@dataclass
class Observed:
    """One command: its exit status, its peak bytes by (role, field of /proc), and each worker's times by step."""

    status: int = 0
    seconds: float = 0.0
    output: str = ""
    peaks: dict[tuple[str, str], int] = field(default_factory=dict)
    times: dict[int, dict[int, float]] = field(default_factory=dict)


def observe(start: Start, folder: Path, words: Sequence[str], stop_at: int | None = None) -> Observed:
    """Run a dsgd command and sample it every 10 ms. Send it SIGTERM once a worker has reached step `stop_at`."""
    seen, began = Observed(), time.monotonic()
    with (folder / "output").open("w") as output, (folder / "steps").open("w+") as log:
        driver = start(*DSGD, *words, "--plugin", str(folder / "logged.py"), stdout=output, stderr=output)
        try:
            while driver.poll() is None:
                for pid in (driver.pid, *descendants(driver.pid)):
                    with suppress(OSError):  # the process has ended
                        status = Path(f"/proc/{pid}/status").read_text()
                        role = "driver" if pid == driver.pid else "worker" if "ray::" in status else "ray"
                        for name, size in re.findall(r"(RssAnon|RssShmem):\s*(\d+)", status):
                            seen.peaks[role, name] = max(seen.peaks.get((role, name), 0), 1024 * int(size))
                for worker, step, at in map(str.split, log.readlines()):
                    seen.times.setdefault(int(worker), {})[int(step)] = float(at)
                    if int(step) == stop_at:
                        driver.terminate()
                        stop_at = None
                time.sleep(0.01)
        finally:
            driver.kill()
    seen.status, seen.seconds, seen.output = driver.wait(), time.monotonic() - began, (folder / "output").read_text()
    return seen


def descendants(pid: int) -> Iterator[int]:
    """Yield the processes that the main thread of a process has started, and theirs."""
    with suppress(OSError):
        for child in map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()):
            yield child
            yield from descendants(child)


def run_settings(folder: Path, width: int, sleep: float = 0.0) -> list[str]:
    """Write the plug-in, and return the settings of an MLP of about 4 `width`² bytes that logs its steps."""
    (folder / "logged.py").write_text(PLUGIN)
    rate = f"learning_rate={{name: logged, log: {folder}/steps, sleep: {sleep}}}"
    return [*RUN.split(), f"model.widths=[{width},{width}]", rate, "--out", str(folder / "out")]


def memory(folder: Path, code: Path, command: str, actors: int, width: int, storage: str, further: list[str]) -> None:
    """Print the peaks of a command until it is stopped, and of its resume."""

    def start(*words: str, **streams: Any) -> subprocess.Popen[str]:
        path = f"{code}{os.pathsep}{os.environ.get('PYTHONPATH', '')}"
        env = os.environ | {"PYTHONPATH": path, "RAY_worker_niceness": "0"}
        return subprocess.Popen(words, cwd=code, env=env, text=True, **streams)

    # On a directed ring every worker has one sender and one receiver for any n, and so the same message buffers.
    settings = f"topology=directed_ring n={actors} backend.actors={actors} backend.timeout=600 checkpoint_every=4 "
    if command == "run":
        settings += "steps=14 measure_every=6 snapshot_every=10 keep_best=test_loss_mean_model"
    else:
        settings += "steps=10 --seeds 1 --points 1 --examples 16 --no-baseline"
    shared = ["--storage", f"{storage}/{folder.name}"] if storage else []
    words = [command, *run_settings(folder, width), *settings.split(), *shared, *further]
    estimate = re.search(r"^driver\s+(.*)", observe(start, folder, [*words, "--dry-run"]).output, re.MULTILINE)
    print(f"{actors} actors; the dry run's driver: {estimate[1] if estimate else 'not given'}")
    again = ["resume", str(folder / "out"), *shared] if command == "run" else words
    for phase, arguments, stop_at in (("stopped", words, 1), ("resumed", again, None)):
        seen = observe(start, folder, arguments, stop_at)
        if not seen.times or bool(seen.status) != (phase == "stopped"):
            sys.exit(f"the command was not {phase}:\n{seen.output}")
        peaks = (
            f"{role} {seen.peaks[role, 'RssAnon'] / 1e6:.0f} MB private, "
            f"{seen.peaks[role, 'RssShmem'] / 1e6:.0f} shared"
            for role in ("driver", "worker")
        )
        print(f"  {phase}: {'; '.join(peaks)}; {seen.seconds:.0f} s", flush=True)


@contextmanager
def two_hosts(code: Path, mbit: float, spread: bool) -> Iterator[tuple[Start, list[str]]]:
    """Yield a function that starts a driver on the head of a new cluster, and the settings of two actors there.

    Both actors are on the other host, so only checkpoints cross the link. With `spread` each host has one.
    """
    namespaces = import_module("tests.helpers.hosts")  # which the wheel lacks

    class Node(namespaces.Host):  # type: ignore[misc,name-defined]  # imported by name
        def _how(self, env: dict[str, str] | None = None, **how: Any) -> Any:
            cpus = 1 if spread else 0 if self.address.endswith(".1") else 2
            own = {"PYTHONPATH": str(code), "RAY_OVERRIDE_RESOURCES": json.dumps({"CPU": cpus})}
            return super()._how((env or {}) | own, **how)

    with namespaces.hosts(2) as hosts:
        cluster = namespaces.Cluster([Node(**vars(host)) for host in hosts])
        for host in hosts:
            limit = f"tc qdisc add dev eth0 root tbf rate {mbit}mbit burst 256kb latency 50ms"
            host.run(*limit.split()).check_returncode()
        settings = [f"backend.address={cluster.address}", "backend.actors=2", "n=16", "metrics=[consensus]"]
        yield partial(cluster.head.start, env=namespaces.PATIENT), settings


def pause(folder: Path, code: Path, mbit: float, spread: bool, further: list[str]) -> None:
    """Print by how much the steps with a checkpoint of 200 MB are longer than the others, in the slower worker."""
    every, steps = 25, 150
    with two_hosts(code, mbit, spread) as (start, settings):
        settings += [f"steps={steps}", f"measure_every={steps}", f"checkpoint_every={every}", "backend.timeout=600"]
        seen = observe(start, folder, ["run", *run_settings(folder, 1212, sleep=0.25), *settings, *further])
    if seen.status:
        sys.exit(seen.output)
    # The measurement at the end logs the last step again.
    gaps = {step: max(own[step] - own[step - 1] for own in seen.times.values()) for step in range(2, steps - 1)}
    usual, saves = median(gaps.values()), range(every, steps, every)
    pauses = [gaps[step] - usual for step in saves]
    # The transfer may also slow down the steps that follow.
    window = every - 2
    delays = [max(own[k - 1 + window] - own[k - 1] for own in seen.times.values()) - window * usual for k in saves]
    print(f"median step: {usual:.3f} s")
    for name, values in (("pause per checkpoint", pauses), ("with the delay of later steps", delays)):
        print(f"{name}: median {median(values):.3f} s of {', '.join(f'{value:.3f}' for value in values)}")


def slow(folder: Path, code: Path, mbit: float, timeout: float, further: Sequence[str] = ()) -> dict[str, Any]:
    """Stop, resume and save a checkpoint, where each takes more than three timeouts to cross the link."""
    rate = mbit * 1e6 / 8
    width = round((3 * timeout * rate / (16 * 2 * 4)) ** 0.5)  # 16 replicas with momentum, in float32
    with two_hosts(code, mbit, spread=False) as (start, settings):
        settings += ["steps=18", "checkpoint_every=9", f"backend.timeout={timeout}", *further]
        stopped = observe(start, folder, ["run", *run_settings(folder, width, sleep=1), *settings], stop_at=1)
        size = max((file.stat().st_size for file in folder.glob("out/checkpoints/*/replicas.safetensors")), default=0)
        resumed = observe(start, folder, ["resume", str(folder / "out")])
    events = [json.loads(line) for line in (folder / "out" / "events.jsonl").read_text().splitlines()]
    return {
        "checkpoint in MB": size / 1e6,
        "timeouts to travel": size / rate / timeout,
        "workers lost": sum(event["event"] == "place_lost" for event in events),
        "resumed from step": min((step for own in resumed.times.values() for step in own if step), default=None),
        "seconds": [round(stopped.seconds), round(resumed.seconds)],
        "error": resumed.output if resumed.status else None,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Further arguments go to dsgd.")
    parser.add_argument("measurement", choices=["memory", "equivalence", "pause", "slow"])
    parser.add_argument("--code", type=Path, default=ROOT, help="the checkout of dsgd to measure")
    parser.add_argument("--actors", default="2,4,8", help="for memory and equivalence")
    parser.add_argument("--width", type=int, default=3500, help="of the MLP, for memory and equivalence; 3500 is 50 MB")
    parser.add_argument("--storage", default="", help="shared storage, for memory and equivalence")
    parser.add_argument("--mbit", type=float, help="the link's rate; 400 for pause, and 16 for slow")
    parser.add_argument("--spread", action="store_true", help="for pause: one actor on each host")
    parser.add_argument("--timeout", type=float, default=5, help="backend.timeout, for slow")
    given, further = parser.parse_known_args()
    code = given.code.resolve()
    if given.measurement in ("memory", "equivalence"):
        command = "run" if given.measurement == "memory" else "equivalence"
        for actors in map(int, given.actors.split(",")):
            with TemporaryDirectory() as folder:
                memory(Path(folder), code, command, actors, given.width, given.storage, further)
        return
    with TemporaryDirectory() as folder:
        if given.measurement == "pause":
            pause(Path(folder), code, given.mbit or 400, given.spread, further)
        else:
            for name, value in slow(Path(folder), code, given.mbit or 16, given.timeout, further).items():
                print(f"{name}: {value}")


if __name__ == "__main__":
    main()
