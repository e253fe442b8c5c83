"""The estimate of a run's memory beside its real peak: `python -m benchmarks.estimate [PART OF A ROW'S NAME ...]`.

Each row trains a few steps in a process of its own, on Linux. Its real peak is the most that was resident, above what
stays resident after the same run in tiny form, which has loaded the libraries and data. The estimate omits the data.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import nn

STEPS, MIB = 6, 2**20
WIDE = {"task": "digits", "model": {"name": "mlp", "widths": [1500, 1500]}, "n": 8, "lr": 0.001}
IMAGES = {"task": "images", "n": 8, "lr": 0.001}
TOKENS = {"task": "tokens", "n": 4, "lr": 0.001, "batch_size": 16}
STAR = {"task": "digits", "model": "linear", "algorithm": "relay_sgd", "topology": "star", "batch_size": 1, "lr": 0.001}
MOMENTUM = {"name": "sgd", "momentum": 0.9}
ROWS: dict[str, dict[str, Any]] = {
    "SGD": WIDE,
    "own module": WIDE | {"model": "own_mlp"},
    "tracking": WIDE | {"algorithm": "gradient_tracking"},
    "diloco with AdamW": WIDE | {"algorithm": "diloco", "optimizer": "adamw", "local_steps": 2, "topology": "complete"},
    "choco with top-k": WIDE | {"algorithm": "choco"},
    "choco with signs": WIDE | {"algorithm": {"name": "choco", "compressor": "sign"}},
    "choco with QSGD": WIDE | {"algorithm": {"name": "choco", "compressor": "qsgd"}},
    "AdamW": WIDE | {"optimizer": "adamw"},
    "SAM": WIDE | {"gradient": "sam"},
    "AdamW with tracking": WIDE | {"optimizer": "adamw", "algorithm": "gradient_tracking"},
    "AdamW with SAM": WIDE | {"optimizer": "adamw", "gradient": "sam"},
    "LAMB": WIDE | {"optimizer": "lamb"},
    "torch's Adam": WIDE | {"optimizer": "torch"},
    "relay_sgd on a path": WIDE | {"algorithm": "relay_sgd", "topology": "path"},
    "resnet20, batch 128": IMAGES | {"task": "digits", "model": "resnet20", "batch_size": 128},
    "relay_sgd on a star of 200": STAR | {"n": 200},
    "relay_sgd on a star of 2,000": STAR | {"n": 2000},
    "momentum in float64": WIDE | {"optimizer": MOMENTUM, "dtype": "float64"},
    "micro-batches and clipping": WIDE | {"batch_size": 128, "micro_batch_size": 32, "clip_norm": 1.0},
    "twins": WIDE | {"twins": ["centralized", "rotated", "sam"], "fair_twins": False},
    "gsam with exact_diffusion": WIDE | {"gradient": "gsam", "algorithm": "exact_diffusion"},
    "uneven mini-batches": WIDE | {"task": {"name": "digits", "partition": "dirichlet"}, "batch_size": 180},
    "256 replicas": WIDE | {"model": {"name": "mlp", "widths": [400, 400]}, "n": 256, "batch_size": 4},
    "cnn": IMAGES | {"model": "cnn"},
    "own convolutions": IMAGES | {"model": "own_convolutions", "n": 4, "batch_size": 64, "optimizer": MOMENTUM},
    "frozen layers": WIDE | {"model": "own_frozen", "optimizer": "adamw"},
    "own transformer": TOKENS | {"model": "own_transformer", "optimizer": "adamw"},
    "the plain way": WIDE | {"model": "own_mlp", "n": 2, "plain": True},
}


def own_mlp() -> nn.Module:
    from torch import nn

    layers = nn.Linear(64, 1500), nn.ReLU(), nn.Linear(1500, 1500), nn.ReLU(), nn.Linear(1500, 10)
    return nn.Sequential(nn.Flatten(), *layers)


def own_frozen() -> nn.Module:
    from torch import nn

    frozen = nn.Sequential(nn.Linear(64, 5000), nn.ReLU(), nn.Linear(5000, 5000), nn.ReLU()).requires_grad_(False)
    return nn.Sequential(nn.Flatten(), frozen, nn.Linear(5000, 100), nn.ReLU(), nn.Linear(100, 10))


def own_convolutions() -> nn.Module:
    from torch import nn

    def block(before: int, after: int) -> nn.Module:
        return nn.Sequential(nn.Conv2d(before, after, 3, padding=1), nn.BatchNorm2d(after), nn.ReLU(), nn.MaxPool2d(2))

    return nn.Sequential(block(3, 48), block(48, 96), nn.Flatten(), nn.Dropout(), nn.Linear(96 * 64, 10))


def own_transformer() -> nn.Module:
    from torch import nn

    layers = (nn.TransformerEncoderLayer(192, 4, 768, batch_first=True) for _ in range(3))
    return nn.Sequential(nn.Embedding(8000, 192), *layers, nn.Flatten(), nn.Linear(64 * 192, 10))


MODULES: dict[str, Callable[[], nn.Module]] = {
    build.__name__: build for build in (own_mlp, own_frozen, own_convolutions, own_transformer)
}


def task_of(name: Any) -> Any:
    """Return random images or tokens for these two names, and any other task as it is."""
    import torch
    from torch.utils.data import TensorDataset

    from dsgd.data import from_torch

    def examples(count: int) -> TensorDataset:
        x = torch.rand(count, 3, 32, 32) if name == "images" else torch.randint(8000, (count, 64))
        return TensorDataset(x, torch.arange(count) % 10)

    return from_torch(examples(256), examples(256), tokens=name == "tokens") if name in ("images", "tokens") else name


def measure(name: str) -> dict[str, Any]:
    """Train a row in this process. Return its real peak, its estimate and the estimate's parts, in bytes."""
    import dsgd
    from dsgd.training.memory import footprint_of

    settings: dict[str, Any] = ROWS[name] | {"task": task_of(ROWS[name]["task"]), "steps": STEPS}
    before = _tiny_run(settings)
    if str(settings["model"]) in MODULES:
        settings["model"] = MODULES[settings["model"]]()
    run = dsgd.Run(**settings)
    dsgd.train(run, device="cpu")
    real = _resident("VmHWM") - before
    found = footprint_of(run)
    estimate = found.total - found.parts["data"] * (run.dtype == "float32")
    return {
        "real": real,
        "estimate": estimate,
        "certain": found.certain,
        "parts": found.parts,
        "guessed": found.guessed,
    }


def _tiny_run(settings: dict[str, Any]) -> int:
    """Load all that the run loads, give the memory back, and return the bytes that stay resident."""
    import ctypes
    import gc

    import dsgd
    from dsgd.ensemble.allocator import forget_freed

    # A million parameters in all, so that numba compiles its loops.
    wide = {"task": "digits", "model": {"name": "mlp", "widths": [1000]}, "n": 16, "batch_size": 4}
    tiny = dsgd.Run(**settings | wide)
    dsgd.train(replace(tiny, steps=4), device="cpu")
    if settings["task"] != "digits" or settings["model"] == "resnet20":  # the code of convolutions
        dsgd.train(dsgd.Run(task="digits", model="cnn", n=2, batch_size=2, steps=1, metrics=[]), device="cpu")
    gc.collect()
    forget_freed()
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5")  # sets the record of the peak back
    return _resident("VmRSS")


def _resident(name: str) -> int:
    lines = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    return 1024 * int(lines[name].split()[0])


def main(words: list[str]) -> None:
    """Print the table of the rows whose names contain one of the words, or of all."""
    print("| run | certain, MiB | estimate | real | real / estimate |\n| --- | --- | --- | --- | --- |")
    for name in ROWS:
        if words and not any(word in name for word in words):
            continue
        command = [sys.executable, "-m", "benchmarks.estimate", "--row", name]
        found = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
        sizes = " | ".join(f"{found[key] / MIB:,.0f}" for key in ("certain", "estimate", "real"))
        print(f"| {name} | {sizes} | {found['real'] / found['estimate']:.2f} |", *found["guessed"], flush=True)


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[2]))) if sys.argv[1:2] == ["--row"] else main(sys.argv[1:])
