"""The table of checks, and the loop that runs each in a child process."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Literal

from dsgd.ensemble.resources import ran_out
from dsgd.selftest import gossip, links, machine, speed, training, user_models, workers
from dsgd.selftest.children import Child, ChildFailed, ChildSilent
from dsgd.selftest.findings import Finding, Status


@dataclass(frozen=True)
class Check:
    """A check, and the remedy if it fails.

    It needs so many `cards` on this machine, and may take `seconds`, with the start of its process. It `takes` the
    cluster's `address`, the user's `patience` or `code`, or nothing.
    """

    function: Callable[..., Finding]
    remedy: str
    cards: int = 1
    seconds: float = 120.0
    takes: Literal["address", "patience", "code"] | None = None


@dataclass(frozen=True)
class Line:
    """The outcome of a check as it is shown; `log` is the end of what its process printed, unless it is ok."""

    name: str
    status: Status
    found: str
    remedy: str = ""
    seconds: float = 0.0
    log: str = ""
    ratio: float | None = None


RETRY = "on a slow or busy machine add --patience 5"
FULL = "the memory ran out, so nothing is known; nvidia-smi shows who uses the GPU"
WITHOUT = "runs may still work; try one"
ON_CPU = "train with --device cpu, and try another driver or build of torch"
PLAIN = f"try plain=true; else {ON_CPU}"

CHECKS = {
    "cards": Check(machine.cards, "install NVIDIA's driver, and a torch for its CUDA and your GPU", cards=0),
    "shared-memory": Check(machine.shared_memory, WITHOUT, cards=0),
    "compiler": Check(machine.compiler, WITHOUT, cards=0),
    "locks": Check(machine.locks, WITHOUT, cards=0),
    "flags": Check(machine.flags, WITHOUT),
    "outer-product": Check(training.outer_products, "install gcc and python3-dev, or set TORCH_DISABLE_NATIVE_JIT=1"),
    "gossip": Check(gossip.keeps_mean, "set NVIDIA_TF32_OVERRIDE=0, and trust no run on this GPU until this passes"),
    "sparse-gossip": Check(gossip.sparse_product, "keep topology.n at 128 or less on this GPU"),
    "steps": Check(training.steps, PLAIN),
    "custom-resnet": Check(partial(user_models.custom_model, "ResNet"), PLAIN),
    "custom-encoder": Check(partial(user_models.custom_model, "MaskedEncoder"), PLAIN),
    "tf32": Check(user_models.tensor_cores, "set NVIDIA_TF32_OVERRIDE=0"),
    "large-blocks": Check(user_models.large_blocks, "set fusion=never"),
    "equivalence": Check(user_models.custom_equivalence, PLAIN, seconds=300),
    "your-model": Check(user_models.own_model, PLAIN, seconds=900, takes="code"),
    "your-equivalence": Check(user_models.own_equivalence, PLAIN, seconds=900, takes="code"),
    "graphs": Check(training.graphs, "set DSGD_CUDA_GRAPHS=0"),
    "bf16": Check(training.bfloat16, "use precision=full or precision=tf32"),
    "compile": Check(training.compiled, "leave compile=false", seconds=600),
    "fused-optimizer": Check(training.fused_optimizer, "leave fused=True out, or use optimizer=adamw"),
    "algorithms": Check(training.algorithms, f"for the setting that is off, {ON_CPU}"),
    "stacked-rates": Check(training.stacked_rates, PLAIN),
    "optimum": Check(training.optimum, "set NVIDIA_TF32_OVERRIDE=0"),
    "text-file": Check(training.text_file, PLAIN),
    "recurrent": Check(training.recurrent, "measure recurrent models after the run, by result.measure on the CPU"),
    "same-bits": Check(partial(training.repeats, False), ON_CPU),
    "deterministic": Check(partial(training.repeats, True), "expect runs on this GPU to agree up to rounding only"),
    "time-fusion": Check(speed.fusion, "set fusion=never"),
    "time-channels-last": Check(speed.channels_last, PLAIN),
    "time-graphs": Check(speed.graphs, "set DSGD_CUDA_GRAPHS=0"),
    "time-batched-mlp": Check(speed.batched_products, PLAIN),
    "time-stacked-runs": Check(speed.stacked_runs, PLAIN),
    "time-sparse-gossip": Check(speed.sparse_gossip, PLAIN),
    "time-your-model": Check(speed.own_model, PLAIN, seconds=900, takes="code"),
    "exchange": Check(links.exchange, "use backend=local, which needs one GPU", cards=2, seconds=900, takes="patience"),
    "processes": Check(workers.processes, "try backend.carrier=gloo; else use backend=local", cards=2, seconds=600),
    "ray-actors": Check(
        workers.ray_actors,
        "give each node of Ray only the GPUs that it owns, and a head without GPUs num-gpus=0",
        cards=0,
        seconds=600,
        takes="address",
    ),
    "ray-runs": Check(
        workers.ray_runs, "try backend.carrier=gloo; else backend.device=cpu", cards=0, seconds=600, takes="address"
    ),
}


def examine(
    names: Sequence[str] = (), ray: str | None = None, patience: float = 1.0, code: user_models.UserCode | None = None
) -> Iterator[Line]:
    """Run checks one after another, and yield a line for each.

    Args:
        names: Names of `CHECKS`; by default all. The cards are always counted first.
        ray: The address of a Ray cluster to check too, or "local". This machine then needs no GPU.
        patience: A factor on the time limits of the checks.
        code: The user's model and data, to check too.
    """
    cards, given = 0, {"address": ray, "patience": patience, "code": code}
    for name, check in CHECKS.items():
        if (names and name not in ("cards", *names)) or (check.takes and given[check.takes] is None):
            continue
        if cards < check.cards:
            yield Line(name, "skipped", "needs a GPU" if check.cards == 1 else "needs several GPUs")
            continue
        began = time.monotonic()
        finding, log = _in_child(check, (given[check.takes],) if check.takes else (), check.seconds * patience)
        cards = finding.cards or cards
        if finding.cards == 0 and ray not in (None, "local"):
            finding = Finding("skipped", finding.found)
        remedy = finding.remedy or (check.remedy if finding.status == "failed" else "")
        yield Line(name, finding.status, finding.found, remedy, round(time.monotonic() - began, 1), log, finding.ratio)


def _in_child(check: Check, arguments: tuple[object, ...], seconds: float) -> tuple[Finding, str]:
    with Child() as child:
        child.ask(check.function, *arguments)
        try:
            finding = child.answer(seconds)
        except ChildSilent as failure:
            finding = Finding("failed", str(failure), f"{RETRY}; if it hangs: {check.remedy}")
        except ChildFailed as failure:
            finding = Finding("failed", str(failure), FULL if ran_out(RuntimeError(failure)) else "")
        return finding, "" if finding.status == "ok" else child.printed()
