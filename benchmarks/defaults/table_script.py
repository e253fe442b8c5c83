"""The script that a user would write instead of `dsgd table`: `python table_script.py SWEEP`, for five seeds."""

import json
import sys
from collections import defaultdict
from pathlib import Path

import numpy as np
import yaml

STUDENT = 2.776445  # the 97.5 % quantile for five runs, which saves the import of SciPy

if __name__ == "__main__":
    accuracies = defaultdict(list)
    for folder in sorted(Path(sys.argv[1], "runs").iterdir()):
        config = yaml.safe_load((folder / "config.yaml").read_text("utf-8"))
        last_row = json.loads((folder / "metrics.jsonl").read_text("utf-8").splitlines()[-1])
        accuracies[config["topology"]["graph"]["name"]].append(last_row["test_accuracy_mean_model"])

    print("graph  runs  test accuracy")
    for graph, values in accuracies.items():
        margin = STUDENT * np.std(values, ddof=1) / np.sqrt(len(values))
        print(f"{graph:6} {len(values):<5} {np.mean(values):.3f} ± {margin:.3f}")
