"""docs/python.md, with fewer steps."""

import dsgd

run = dsgd.Run(topology="star", n=8, steps=10, batch_size=8)
dsgd.train(run, out="runs/star", resume=True, checkpoint_every=5)
result = dsgd.load("runs/star")
print(result.history[-1]["consensus_distance"])
