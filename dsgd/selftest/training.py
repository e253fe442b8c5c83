"""Check that training on one GPU gives the numbers of plain PyTorch on the CPU, and the same bits again."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import numpy as np

from dsgd.backends.local import LocalBackend
from dsgd.data import from_torch
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import Diverged
from dsgd.recording.train_run import train
from dsgd.selftest.findings import Finding, judged, noted, within
from dsgd.selftest.small_runs import (
    BFLOAT16,
    FLOAT32,
    MODELS,
    STEPS,
    by_plain_torch,
    error_of,
    on_gpu,
    same_bits,
    small_run,
    unrounded_convolutions,
)
from dsgd.training.run import Run

if TYPE_CHECKING:
    from torch import Tensor, nn


def outer_products() -> Finding:
    """Train a model with one output, whose gradient is a `bmm` of inner size 1: torch hands that to Triton."""
    amounts = [(x, x.sum()) for x in np.random.default_rng(0).normal(size=(96, 4)).astype(np.float32)]
    return _against_cpu(FLOAT32, {"one output": small_run(task=from_torch(amounts, amounts))})


def steps() -> Finding:
    return _against_cpu(FLOAT32, {name: small_run(**model) for name, model in MODELS.items()})


def graphs() -> Finding:
    import torch

    if os.environ.get("DSGD_CUDA_GRAPHS") == "0":
        return Finding("skipped", "DSGD_CUDA_GRAPHS=0")
    runs = {name: small_run(**model, fusion="never") for name, model in MODELS.items()}  # fused blocks have no graphs
    with unrounded_convolutions():
        with patch.object(torch.cuda, "graph", wraps=torch.cuda.graph) as capturing:
            captured = {name: on_gpu(run) for name, run in runs.items()}
        if not capturing.call_count:
            return Finding("note", "no step was captured as a graph", "runs work, but small steps are slower")
        os.environ["DSGD_CUDA_GRAPHS"] = "0"
        try:
            errors = {name: error_of(run, captured[name], on_gpu(run)) for name, run in runs.items()}
        finally:
            del os.environ["DSGD_CUDA_GRAPHS"]
    return within(FLOAT32, f"{capturing.call_count} captured; off the runs without graphs by", errors)


def bfloat16() -> Finding:
    import torch

    if not torch.cuda.is_bf16_supported(including_emulation=False):
        return Finding("note", "this GPU only emulates bfloat16, if at all", "use precision=full")
    runs = {name: small_run(**MODELS[name], precision="bf16") for name in ("perceptron", "transformer")}
    return _against_cpu(BFLOAT16, runs)


def compiled() -> Finding:
    """Compile a model whose rows in the ensemble begin at odd addresses."""
    from torch import nn

    def model() -> nn.Module:
        blocks = [nn.Sequential(nn.Linear(width, 7), nn.LayerNorm(7), nn.SiLU()) for width in (64, 7, 7, 7)]
        module = nn.Sequential(nn.Flatten(), *blocks, nn.Linear(7, 10))
        vars(module)["capturable"] = False  # neither CUDA graphs nor fused blocks are compiled
        return module

    return _against_cpu(FLOAT32, {"3 replicas, d = 759": small_run(model=model, fusion="never", compile=True)})


def fused_optimizer() -> Finding:
    import torch

    class AdamW(torch.optim.AdamW):
        """Only a subclass keeps its fused kernel."""

    return _against_cpu(FLOAT32, {"AdamW": small_run(optimizer=partial(AdamW, fused=True))})


def algorithms() -> Finding:
    """Train with a compressor, a robust rule, push-sum and asynchronous gossip, which have kernels of their own."""
    # Which numbers top_k or sign send depends on the rounding. The indices of random_k must be the CPU's.
    compressor = {"name": "random_k", "share": 0.5, "on_device": True}
    runs = {
        "random_k": small_run(algorithm={"name": "choco", "compressor": compressor}),
        "median": small_run(n=5, topology="complete", aggregation="median"),
        "push_sum": small_run(n=5, algorithm="push_sum", topology="exponential"),
        "ad_psgd": small_run(n=4, algorithm="ad_psgd"),
    }
    return _against_cpu(FLOAT32, runs)


def stacked_rates() -> Finding:
    """Train three learning rates in one stack. The largest diverges, and `BCELoss` must not get its NaN."""
    from torch import nn

    def logistic() -> nn.Module:
        return nn.Sequential(nn.Linear(4, 1), nn.Sigmoid())

    runs = [_two_classes(model=logistic, loss=nn.BCELoss(), lr=lr) for lr in (1e-3, 1e-2, 1e30)]
    *results, diverged = LocalBackend("cuda").train_pack(runs, [()] * len(runs))
    if not isinstance(diverged, Diverged):
        return Finding("failed", "a learning rate of 1e30 did not diverge")
    errors = {}
    for run, result in zip(runs, results, strict=False):
        if isinstance(result, Exception):
            raise result
        errors[f"lr = {run.lr}"] = error_of(run, result.params, by_plain_torch(run))
    return within(FLOAT32, f"{STEPS} steps are off the CPU's by", errors)


def optimum() -> Finding:
    """Measure a logistic regression's suboptimality in a program that allows TF32."""
    import torch

    run = _two_classes(model="linear", metrics=["optimum"])
    with TorchFlags.current().applied():
        torch.set_float32_matmul_precision("high")
        error = _column_error(run, "suboptimality_mean_model")
    return within(FLOAT32, "suboptimality is off the CPU's by", {"logistic regression": error})


def _two_classes(**settings: Any) -> Run:
    x = np.random.default_rng(0).normal(size=(96, 4)).astype(np.float32)
    examples = x, (x.sum(axis=1) > 0).astype(np.int64)
    return small_run(task=(examples, examples), optimizer={"name": "sgd", "weight_decay": 0.1}, **settings)


def text_file() -> Finding:
    with tempfile.TemporaryDirectory(prefix="dsgd-doctor-") as folder:
        file = Path(folder, "input.txt")
        file.write_text("each node averages with its neighbours\n" * 20, encoding="utf-8")
        task = {"name": "text", "file": file, "context": 8}
        run = small_run(task=task, model={"name": "gpt", "width": 16, "depth": 1})
        return _against_cpu(FLOAT32, {"gpt": run})


def recurrent() -> Finding:
    """Measure an LSTM: cuDNN has neither second derivatives for it, nor first ones in evaluation mode."""
    metrics = [{"name": "curvature", "examples": 16, "probes": 0}]
    run = small_run(model=_lstm, steps=2, metrics=metrics)
    with unrounded_convolutions():
        return within(FLOAT32, "curvature is off the CPU's by", {"LSTM": _column_error(run, "lambda_max")})


def _column_error(run: Run, column: str) -> float:
    """Return the relative difference between a column's last values on the GPU and on the CPU."""
    found, expected = (train(run, device=device).history[-1][column] for device in ("cuda", "cpu"))
    assert isinstance(found, float)
    assert isinstance(expected, float)
    return abs(found / expected - 1)


def _lstm(shape: tuple[int, ...], classes: int) -> nn.Module:
    from torch import nn

    class RowByRow(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.lstm, self.head = nn.LSTM(8, 4, batch_first=True), nn.Linear(4, classes)

        def forward(self, x: Tensor) -> Tensor:
            return self.head(self.lstm(x.reshape(len(x), -1, 8))[0][:, -1])

    return RowByRow()


def repeats(deterministic: bool) -> Finding:
    """Train a ResNet with noise twice, and once with a stop. Only `deterministic` promises the same bits."""
    run = small_run(**MODELS["ResNet"], gradient_noise=0.1, deterministic=deterministic)
    first = on_gpu(run)
    same = {"a second run": same_bits(first, on_gpu(run)), "a resumed run": same_bits(first, _resumed(run))}
    found = ", ".join(f"{name} has {'the same' if equal else 'other'} bits" for name, equal in same.items())
    if deterministic:
        return judged(all(same.values()), found)
    return noted(all(same.values()), found, "that is usual on a GPU; deterministic=true gives the same bits")


class _Halt(Exception):
    """Ends a run after the step that it is given, and is the observer that does so."""

    def stepped(self, step: int) -> None:
        if step > self.args[0]:
            raise self


def _resumed(run: Run) -> dict[str, Tensor]:
    half = run.steps // 2
    with tempfile.TemporaryDirectory(prefix="dsgd-doctor-") as folder:
        recorded = partial(train, run, device="cuda", out=f"{folder}/run", resume=True, checkpoint_every=half)
        with suppress(_Halt):
            recorded(observers=[_Halt(half)])  # type: ignore[list-item]  # an observer needs only the methods that it uses
        return recorded().params


def _against_cpu(limit: float, runs: dict[str, Run]) -> Finding:
    with unrounded_convolutions():
        errors = {name: error_of(run, on_gpu(run), by_plain_torch(run)) for name, run in runs.items()}
    return within(limit, f"{STEPS} steps are off the CPU's by", errors)
