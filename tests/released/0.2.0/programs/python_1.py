"""docs/python.md, with fewer steps."""

import dsgd

run = dsgd.Run(topology="ring", n=8, lr=0.3, optimizer={"name": "sgd", "momentum": 0.9}, batch_size=8, steps=10)
result = dsgd.train(run)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
