"""Adapted from docs/guides/your-algorithm.md: named runs, a joint search without a validation set, and a LaTeX table."""

from pathlib import Path

import dsgd

task = {"name": "digits", "train_size": 32, "test_size": 16, "partition": "shards"}
run = dsgd.Run(task=task, model="linear", n=4, batch_size=4, steps=4, dtype="float64")
methods = dsgd.named(ours=run.with_settings(algorithm="slowmo", local_steps=2), dsgd=run.with_settings(algorithm="dsgd"))
grid = {"lr": [0.05, 0.2], "algorithm.momentum": [0.3, 0.6]}
tuned = dsgd.tune(methods, search=[*grid], **grid, validation=0, minimize="train_loss", widen=0)
results = dsgd.sweep(tuned, seed=[1, 2], out="runs/paper")
for name in ("ours", "dsgd"):
    print(name, *(f"{setting} {value}" for setting, value in sorted(tuned.best(run=name).items())))
    print(f"{results.final('train_loss', run=name).mean:.8f}", len(results.select(run=name)))

labels = {"run": "Method", "ours": "Slow (ours)", "dsgd": r"D-SGD \cite{lian}", "lr": r"$\eta$"}
labels |= {"algorithm.momentum": r"$\beta$"}
results.tabulate("train_loss", rows="run", labels=labels, math=True, show=["lr", "algorithm.momentum"]).save("table.tex")
for line in Path("table.tex").read_text("utf-8").splitlines():
    if "&" in line and not line.startswith("%"):
        print(*(cell.strip() for cell in line.split("&")[:3]), sep=" | ")
