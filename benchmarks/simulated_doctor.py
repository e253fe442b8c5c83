"""Run `dsgd doctor --gpu` on simulated GPUs, healthy or with a fault put in. NCCL is imitated by gloo.

    python -m benchmarks.simulated_doctor --cards 2 --fault tf32-gossip

Other options, such as --ray and --only, go to the doctor.
"""

from __future__ import annotations

import argparse
import os
import sys
import threading
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from types import SimpleNamespace
from typing import Any

CARDS, FAULT = "DSGD_SIMULATED_CARDS", "DSGD_SIMULATED_FAULT"
RAY_HOOK = "__RAY_WORKER_PROCESS_SETUP_HOOK_ENV_VAR"  # names a function that each of Ray's workers calls first

_THREAD = threading.local()
_KEPT: list[Any] = []  # a context that nothing holds would end


def simulate() -> None:
    """Give this process the simulated GPUs and the fault of the environment, for good."""
    import torch

    from benchmarks.simulated_gpu import Gpu, install
    from benchmarks.simulated_gpu.faults import FAULTS
    from dsgd.backends import worker
    from dsgd.gossip.distributed import nccl
    from dsgd.gossip.distributed.transport import Gloo

    def visible() -> list[str]:  # Ray sets the variable for each actor and task
        return os.environ.get("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(int(os.environ[CARDS]))))).split(",")

    def entered() -> None:
        if _THREAD.__dict__.get("gpu"):
            return
        install(count=8)
        card = vars(torch.cuda.get_device_properties(0))
        vars(torch.cuda).update(
            device_count=lambda: len(list(filter(None, visible()))),
            get_device_properties=lambda gpu=0: SimpleNamespace(**card, uuid=f"GPU-{visible()[0]}"),
        )
        _THREAD.gpu = Gpu().__enter__()  # type: ignore[no-untyped-call]  # torch is typed in part

    def in_thread(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def simulated(*arguments: Any) -> Any:
            entered()
            return function(*arguments)

        return simulated

    entered()
    vars(worker).update({name: in_thread(vars(worker)[name]) for name in ("train", "_try_nccl")})
    worker.Rank.try_nccl = in_thread(worker.Rank.try_nccl)  # type: ignore[method-assign]  # Ray calls it in a thread
    worker.Rank.gpu_model = in_thread(worker.Rank.gpu_model)  # type: ignore[method-assign]  # likewise
    vars(torch.distributed).update(is_nccl_available=lambda: True)
    vars(torch.cuda.nccl).update(version=lambda: ("imitated",))
    vars(nccl).update(connect=lambda store, me, size, host, _, timeout: Gloo(store, me, size, host, timeout))
    if fault := os.environ.get(FAULT):
        _KEPT.append(context := FAULTS[fault].put_in())
        context.__enter__()


def main() -> int:
    from benchmarks.simulated_gpu.faults import FAULTS
    from dsgd import cli

    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--cards", type=int, choices=range(1, 9), default=2)
    parser.add_argument("--fault", choices=list(FAULTS), default="")
    given, others = parser.parse_known_args()
    os.environ.update({CARDS: str(given.cards), FAULT: given.fault, RAY_HOOK: "benchmarks.simulated_doctor.simulate"})
    os.environ["RAY_OVERRIDE_RESOURCES"] = f'{{"GPU": {given.cards}}}'
    # Opacus installs a package named `benchmarks` too, which Ray's workers would otherwise find first.
    paths = (str(Path(__file__).parents[1]), os.environ.get("PYTHONPATH"))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return cli.main(["doctor", "--gpu", *others])


if __name__ == "__main__":
    sys.exit(main())
elif __name__ == "__mp_main__":  # each child process imports this module under that name
    simulate()
