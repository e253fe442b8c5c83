"""Adapted from docs/asynchrony.md."""

import dsgd

slow = {"name": "lan", "stragglers": [0], "slower": 10}
for algorithm in ("consensus", "ad_psgd"):
    run = dsgd.Run(algorithm=algorithm, topology="ring", n=4, network=slow, seconds=0.1)
    print(algorithm, dsgd.train(run).history[-1]["step"])
