"""False alarms and misses of the warnings about failed training, on the runs of the committed studies.

python -m benchmarks.diagnosis       # the stored logs, and 36 short runs on digits
python -m benchmarks.diagnosis 8     # also retrain 8 runs of each study; needs Fashion-MNIST

All parts judge by quantities that `dsgd.diagnosis` never reads. A run failed to learn if its test accuracy is below
twice that of guessing. Replicas oscillate if their deviations from the mean reverse direction from step to step.
The stored logs lack the columns that the check of oscillation needs, so a sample is retrained with the default metrics.
"""

from __future__ import annotations

import json
import sys
import warnings
from collections import Counter
from collections.abc import Mapping
from itertools import product
from pathlib import Path
from typing import Any

import torch

import dsgd
from dsgd.diagnosis import LOSSES, OSCILLATES, PATIENCE, diagnose

RESULTS = Path(__file__).parents[1] / "experiments" / "results"
FAILED = 0.2  # all studies have ten classes
REVERSING = -0.6  # the cosine is -0.5 for independent noise, and -1 for deviations that flip their sign in every step
LAST_STEPS = 12
VERDICTS = {(True, True): "found", (True, False): "false alarm", (False, True): "missed", (False, False): "healthy"}


class Reversals:
    """A callback for a run with `snapshot_every=1` that keeps the honest replicas' deviations in the last steps."""

    def __init__(self, run: dsgd.Run) -> None:
        self.first, self.attackers = run.steps - LAST_STEPS, run.attackers
        self.deviations: list[torch.Tensor] = []

    def snapshotted(self, step: int, params: Mapping[str, torch.Tensor]) -> None:
        if step > self.first:
            w = torch.cat([leaf.reshape(len(leaf), -1) for leaf in params.values()], dim=1)
            w = w[[j for j in range(len(w)) if j not in self.attackers]]
            w = w - w[0]  # equal replicas then have no deviations from rounding
            self.deviations.append((w - w.mean(dim=0)).flatten())

    def cosine(self) -> float:
        """Return the mean cosine of successive changes of the deviations. Changes ignore a constant non-IID drift."""
        changes = torch.stack(self.deviations).diff(dim=0)
        return float(torch.cosine_similarity(changes[1:], changes[:-1]).mean())


def judge_log(stored: Mapping[str, Any]) -> str:
    """Compare the warnings about a stored run with its accuracy."""
    rows = stored["rows"]
    if "diverged" in rows[-1]:
        return "diverged"
    if rows[0]["step"] or not rows[0].keys() & LOSSES:
        return "no initial loss"
    symptoms, accuracy = diagnose(rows, stored["config"]), rows[-1]["test_accuracy_mean_model"]
    verdict = VERDICTS[bool(symptoms), accuracy < FAILED]
    if verdict in ("false alarm", "missed"):
        print(f"  {verdict}: {stored['summary']['label']}: accuracy {accuracy:.2f}", *symptoms)
    return verdict


def checks_and_flags(stored: Mapping[str, Any]) -> list[str]:
    """Return the checks for which a stored log has the columns, and the symptoms that they find."""
    first, last = stored["rows"][0], stored["rows"][-1]
    if "diverged" in last or first["step"] or not first.keys() & LOSSES:
        return []
    checks = {
        "checked for a rise": True,
        "checked for a stall": last["step"] >= PATIENCE,
        "has consensus distances": sum("consensus_distance" in row for row in stored["rows"][1:]) > 1,
        "has the replicas' loss": "trace_xi" in last and any(name.endswith("loss_replicas_mean") for name in last),
    }
    return [*filter(checks.get, checks), *(one.name for one in diagnose(stored["rows"], stored["config"]))]


def judge_retrained(stored: Mapping[str, Any]) -> str:
    """Retrain a stored run with the default metrics and without its twins."""
    dropped = ("metrics", "twins", "fair_twins", "borrow_preconditioner", "plugins")
    config = {key: value for key, value in stored["config"].items() if key not in dropped}
    run = dsgd.load_config(config | {"snapshot_every": 1, "measure_every": (stored["summary"]["steps"] + 1) // 2})
    return judge_run(run, stored["summary"]["label"])


def judge_digits() -> Counter[str]:
    """Judge runs at constant learning rates on both sides of the stability threshold, since the studies' are tuned."""
    verdicts = Counter[str]()
    graphs, algorithms = ("ring", "torus", "complete"), ("consensus", "gradient_tracking")
    for graph, algorithm, partition, lr in product(graphs, algorithms, ("iid", "dirichlet"), (0.05, 0.2, 0.5)):
        label = f"topology={graph} algorithm={algorithm} task.partition={partition} lr={lr}"
        run = dsgd.load_config(None, f"task=digits steps=100 batch_size=16 seed=7 snapshot_every=1 {label}".split())
        verdicts[judge_run(run, label)] += 1
    return verdicts


def judge_run(run: dsgd.Run, label: str) -> str:
    """Train a run, and compare the warning of oscillation with the replicas' movement."""
    reversals: Any = Reversals(run)
    result = dsgd.train(run, observers=[reversals])
    warned, cosine = any(one.startswith(OSCILLATES) for one in result.warnings), reversals.cosine()
    verdict = VERDICTS[warned, cosine < REVERSING]
    losses = ", ".join(f"{of} {result.history[-1][f'train_loss_{of}']:.3f}" for of in ("mean_model", "replicas_mean"))
    print(f"  {verdict}: {label}: cosine {cosine:.2f}, {losses}", flush=True)
    return verdict


def main(sample: int = 0) -> None:
    logs, flags, retrained = Counter[str](), Counter[str](), Counter[str]()
    for file in sorted(RESULTS.rglob("runs.jsonl")):
        print(file.parent.relative_to(RESULTS))
        runs = [json.loads(line) for line in file.read_text(encoding="utf-8").splitlines()]
        logs.update(map(judge_log, runs))
        flags.update(name for one in runs for name in checks_and_flags(one))
        if file.parent.name != "long":  # those take minutes each
            # The runs are sorted by a hash, so the last ones are a random sample.
            finished = [one for one in runs if one["summary"]["status"] == "ok" and one["config"]["topology"]["n"] > 1]
            retrained.update(map(judge_retrained, finished[::-1][:sample]))
    print(f"failed to learn, {logs.total()} stored logs: {dict(logs)}")
    print(f"checks and flags of the stored logs: {dict(flags)}")
    print(f"oscillation, {retrained.total()} retrained runs: {dict(retrained)}")
    print(f"oscillation, digits: {dict(judge_digits())}")


if __name__ == "__main__":
    warnings.simplefilter("ignore", UserWarning)  # the verdicts report them
    main(*map(int, sys.argv[1:]))
