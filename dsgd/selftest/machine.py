"""Check what a machine offers to runs on GPUs: software, cards, shared memory, a compiler, torch's flags and locks."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from dsgd.backends.devices import cuda_versions, gpus_of, has_nccl
from dsgd.ensemble.kernels.compilers import INSTALL, lacking_to_compile
from dsgd.ensemble.torch_flags import allows_tf32
from dsgd.selftest.findings import Finding, noted
from dsgd.storage.files import writable
from dsgd.storage.locks import can_lock

RUNS = Path("runs")
SHARED_MEMORY, LEAST_SHARED = Path("/dev/shm"), 10**9
LEAST_FREE = 2 * 10**9  # bytes; the check of the sparse product takes that many
OVERRIDES = ("TORCH_ALLOW_TF32_CUBLAS_OVERRIDE", "NVIDIA_TF32_OVERRIDE")


def cards() -> Finding:
    """Name the versions, and each card that torch can use with its free memory."""
    import torch

    try:
        gpus = gpus_of("cuda")
    except ValueError:
        why = "torch has no code for this GPU" if torch.cuda.is_available() else "torch sees no GPU"
        return Finding("failed", f"{why} ({cuda_versions()})", cards=0)
    nccl = ".".join(map(str, torch.cuda.nccl.version())) if has_nccl() else "none"
    versions = f"{cuda_versions()}, cuDNN {torch.backends.cudnn.version() or 'none'}, NCCL {nccl}"
    memory = {gpu: torch.cuda.mem_get_info(gpu) for gpu in gpus}
    listed = [
        f"cuda:{gpu} {torch.cuda.get_device_properties(gpu).name}, {free / 1e9:.0f} of {whole / 1e9:.0f} GB free"
        for gpu, (free, whole) in memory.items()
    ]
    found, remedy = "; ".join([*listed, versions]), ""
    if unusable := torch.cuda.device_count() - len(gpus):
        found, remedy = f"{found}; no code for {unusable} more", "install a torch that has code for all GPUs"
    elif min(free for free, _ in memory.values()) < LEAST_FREE:
        remedy = "a GPU is almost full; nvidia-smi shows who uses it, and CUDA_VISIBLE_DEVICES chooses others"
    return Finding("note" if remedy else "ok", found, remedy, len(gpus))


def shared_memory() -> Finding:
    if not SHARED_MEMORY.is_dir():
        return Finding("skipped", f"this system has no {SHARED_MEMORY.as_posix()}")
    free = shutil.disk_usage(SHARED_MEMORY).free
    return noted(
        free >= LEAST_SHARED,
        f"{SHARED_MEMORY} has {free / 1e9:.2f} GB free",
        "NCCL and Ray need more: docker run --shm-size 8g",
    )


def compiler() -> Finding:
    lack = lacking_to_compile(cuda=True)
    found = f"this machine lacks {lack}" if lack else "a C compiler and Python's headers are there"
    return noted(not lack, found, f"only compile=true needs that; {INSTALL}")


def flags() -> Finding:
    """Say which products torch may round to TF32 before a program sets anything."""
    products, convolutions = allows_tf32()
    allowed = {"matrix products": products, "convolutions": convolutions}
    said = [f"{name} {'may round to TF32' if rounds else 'are in float32'}" for name, rounds in allowed.items()]
    said += [f"{name}={os.environ[name]}" for name in OVERRIDES if name in os.environ]
    return noted(not allowed["matrix products"], ", ".join(said), f"unset {OVERRIDES[0]} for gradients in float32")


def locks() -> Finding:
    if not writable(RUNS):
        return Finding("note", f"{RUNS} cannot be written here", "start runs in another folder, or with --out")
    works, remedy = can_lock(RUNS), "start no two runs in one folder; Lustre needs the mount option flock"
    return noted(works, f"folders here {'can' if works else 'cannot'} be locked", remedy)
