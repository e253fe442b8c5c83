"""Adapted from docs/reference/metrics.md: a metric that is a function of the torch module."""

import dsgd


def weight_norm(model):
    return sum(p.square().sum() for p in model.parameters()).sqrt()


result = dsgd.train(dsgd.Run(model="linear", n=4, steps=3, metrics=[weight_norm], dtype="float64"))
print(f"{result.history[-1]['weight_norm']:.8f}")

try:
    dsgd.Run(steps=0)
except dsgd.UserError:
    print("refused")
