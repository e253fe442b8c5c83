"""Train three cells of the study `flatness` in plain PyTorch on other seeds, and compare them with the committed runs.

    python -m benchmarks.plain_flatness    # five minutes of one core; needs Fashion-MNIST

dsgd only reads the images and computes the intervals. The sharpness is by scipy.
"""

from __future__ import annotations

import argparse
import json
import math
from collections import defaultdict
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from scipy.sparse.linalg import LinearOperator, eigsh
from scipy.stats import ortho_group
from torch import Tensor, nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from dsgd.data import FashionMnist
from dsgd.statistics import mean_interval, shown

RUNS = Path(__file__).parents[1] / "experiments" / "results" / "flatness" / "runs.jsonl"
CELLS = ((0.025, 2048), (0.1, 512), (0.1, 8192))  # learning rate and total batch
N, STEPS, WARM_UP, HALFWAY, PROBED = 16, 91, 9, 46, 1000
FIRST_SEED = 5000

Values = dict[str, float]


def rate(lr: float, step: int) -> float:
    """Return the rate of a step: linear from a tenth, then a cosine."""
    if step < WARM_UP:
        return lr * (0.1 + 0.9 * step / WARM_UP)
    return lr * (1 + math.cos(math.pi * (step - WARM_UP) / (STEPS - WARM_UP))) / 2


def loss_at(net: nn.Module, w: Tensor, x: Tensor, y: Tensor) -> Tensor:
    vector_to_parameters(w, net.parameters())
    return F.cross_entropy(net(x), y)


def gradient_at(net: nn.Module, w: Tensor, x: Tensor, y: Tensor) -> Tensor:
    return parameters_to_vector(torch.autograd.grad(loss_at(net, w, x, y), list(net.parameters())))


def sharpness(net: nn.Module, w: Tensor, x: Tensor, y: Tensor) -> float:
    """Return the largest eigenvalue of the Hessian at w."""
    loss, leaves = loss_at(net, w, x, y), list(net.parameters())
    g = parameters_to_vector(torch.autograd.grad(loss, leaves, create_graph=True))

    def product(v: np.ndarray) -> np.ndarray:
        parts = torch.autograd.grad(g, leaves, torch.from_numpy(v).to(g), retain_graph=True)
        return torch.cat([part.flatten() for part in parts]).numpy()

    hessian = LinearOperator((len(w), len(w)), product, dtype=np.float32)
    return float(eigsh(hessian, 1, which="LA", tol=1e-3, ncv=10, v0=g.detach().numpy())[0][0])


def train(images: Tensor, labels: Tensor, lr: float, batch: int, seed: int) -> Values:
    """Train a ring, centralized SGD and the SAM twin on the same batches."""
    torch.manual_seed(seed)
    net = nn.Sequential(nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
    start, probe = parameters_to_vector(net.parameters()).detach(), (images[:PROBED], labels[:PROBED])
    ring, centralized, twin = [start] * N, start, start
    order = torch.cat([torch.randperm(len(labels)) for _ in range(math.ceil(STEPS * batch / len(labels)))])
    across = torch.linalg.svd(torch.ones(1, N)).Vh[1:].T  # a basis of the vectors with the sum 0
    rotations, found = np.random.default_rng(seed), {}
    for step, chosen in enumerate(order.split(batch)[:STEPS]):
        eta, x, y = rate(lr, step), images[chosen], labels[chosen]
        own, mean = list(zip(x.chunk(N), y.chunk(N), strict=True)), torch.stack(ring).mean(dim=0)
        deviations = torch.stack(ring) - mean
        if step == HALFWAY:
            with torch.no_grad():
                around = [loss_at(net, mean + sign * delta, *probe) for delta in deviations for sign in (1, -1)]
                found["regulariser, 1e-3"] = 1e3 * float(torch.stack(around).mean() - loss_at(net, mean, *probe))
            found["lr·λ_max"] = eta * sharpness(net, mean, *probe)
        turned = across @ torch.from_numpy(ortho_group.rvs(N - 1, random_state=rotations)).float() @ across.T
        points = twin + turned @ deviations
        twin = twin - eta * torch.stack([gradient_at(net, points[j], *own[j]) for j in range(N)]).mean(dim=0)
        centralized = centralized - eta * gradient_at(net, centralized, x, y)
        ring = [
            (ring[j - 1] + ring[j] + ring[(j + 1) % N]) / 3 - eta * gradient_at(net, ring[j], *own[j]) for j in range(N)
        ]
    ends = [sharpness(net, w, *probe) for w in (torch.stack(ring).mean(dim=0), twin, centralized)]
    return found | {"ring's flatness": math.log(ends[0] / ends[2]), "twin's flatness": math.log(ends[1] / ends[2])}


def committed(lr: float, batch: int) -> list[Values]:
    """Return the same values of the study's runs."""
    found = []
    for run in map(json.loads, RUNS.read_text("utf-8").splitlines()):
        if run["summary"]["label"].startswith(f"variant=ring lr={lr} batch={batch} "):
            _, halfway, last = run["rows"]
            ring, twin, centralized = (last[f"{whose}edge_lambda_max"] for whose in ("", "rotated_", "centralized_"))
            values = {"regulariser, 1e-3": 1e3 * halfway["regulariser"]}
            values["lr·λ_max"] = halfway["lr"] * halfway["edge_lambda_max"]
            values |= {"ring's flatness": math.log(ring / centralized), "twin's flatness": math.log(twin / centralized)}
            found.append(values)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=10)
    seeds = range(FIRST_SEED, FIRST_SEED + parser.parse_args().seeds)
    examples = FashionMnist(50_000).load().train
    images, labels = torch.as_tensor(examples.x).flatten(1), torch.as_tensor(examples.y)
    print("| lr | batch | | dsgd | plain PyTorch | intervals overlap |\n| --- | --- | --- | --- | --- | --- |")
    for lr, batch in CELLS:
        both: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
        for side, runs in enumerate((committed(lr, batch), [train(images, labels, lr, batch, seed) for seed in seeds])):
            for values in runs:
                for name, value in values.items():
                    both[name][side].append(value)
        for name, sides in both.items():
            ours, plain = map(mean_interval, sides)
            overlap = max(ours.lo or 0.0, plain.lo or 0.0) <= min(ours.hi or 0.0, plain.hi or 0.0)
            print(
                f"| {lr} | {batch:,} | {name} | {shown(ours, 3)} | {shown(plain, 3)} | {'yes' if overlap else 'no'} |"
            )


if __name__ == "__main__":
    main()
