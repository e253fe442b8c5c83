"""False alarms and misses of the warnings about failed training: `python -m benchmarks.diagnosis`.

Both parts judge by the test accuracy, which `dsgd.diagnosis` never reads. A stored run of a study failed to learn if
its accuracy is below twice that of guessing. These logs lack the consensus distance, so short runs on the digits
test the warning that the replicas flew apart.
"""

from __future__ import annotations

import json
import warnings
from collections import Counter
from collections.abc import Mapping
from itertools import product
from pathlib import Path
from typing import Any

import dsgd
from dsgd.diagnosis import FLEW_APART, LOSSES, PATIENCE, diagnose

RESULTS = Path(__file__).parents[1] / "experiments" / "results"
FAILED = 0.2  # all studies have ten classes
FAILED_ON_DIGITS = 0.5  # stable runs reach about 0.9
RATES = (0.2, 0.5, 1.0, 2.0, 4.0)
VERDICTS = {(True, True): "found", (True, False): "false alarm", (False, True): "missed", (False, False): "healthy"}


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
    checks = ["checked for a rise"]
    if last["step"] >= PATIENCE:
        checks.append("checked for a stall")
    return [*checks, *(one.name for one in diagnose(stored["rows"], stored["config"]))]


def judge_run(label: str) -> str:
    """Train a short run on the digits, and compare the warning that its replicas flew apart with its accuracy."""
    run = dsgd.load_config(None, f"task=digits steps=100 batch_size=16 seed=7 {label}".split())
    try:
        result = dsgd.train(run)
    except dsgd.Diverged:
        return "diverged"
    accuracy = result.history[-1]["test_accuracy_mean_model"]
    flew_apart = any(warning.startswith(FLEW_APART) for warning in result.warnings)
    verdict = VERDICTS[flew_apart, accuracy < FAILED_ON_DIGITS]
    if verdict == "missed" and result.warnings:
        return "found by the loss alone"
    if verdict != "healthy":
        names = [warning.partition(":")[0] for warning in result.warnings]
        print(f"  {verdict}: {label}: accuracy {accuracy:.2f}, {names}", flush=True)
    return verdict


def judge_digits() -> Counter[str]:
    """Count the verdicts of short runs, for both update orders, a correction and unstable aggregation rules."""
    verdicts = Counter[str]()
    graphs = ("ring", "torus", "complete")
    algorithms = ("consensus", "adapt_then_combine", "gradient_tracking")
    methods = [f"topology={graph} algorithm={algorithm}" for graph, algorithm in product(graphs, algorithms)]
    methods += [f"topology=torus aggregation={rule}" for rule in ("trimmed_mean", "median")]
    for method, partition, lr in product(methods, ("iid", "dirichlet"), RATES):
        verdicts[judge_run(f"{method} task.partition={partition} lr={lr}")] += 1
    return verdicts


def main() -> None:
    logs, flags = Counter[str](), Counter[str]()
    for file in sorted(RESULTS.rglob("runs.jsonl")):
        print(file.parent.relative_to(RESULTS))
        runs = [json.loads(line) for line in file.read_text(encoding="utf-8").splitlines()]
        logs.update(map(judge_log, runs))
        flags.update(name for one in runs for name in checks_and_flags(one))
    print(f"failed to learn, {logs.total()} stored logs: {dict(logs)}")
    print(f"checks and flags of the stored logs: {dict(flags)}")
    digits = judge_digits()
    print(f"{FLEW_APART}, {digits.total()} runs on digits: {dict(digits)}")


if __name__ == "__main__":
    warnings.simplefilter("ignore", UserWarning)  # the verdicts report them
    main()
