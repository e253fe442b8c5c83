"""Adapted from docs/guides/python.md: a derived run keeps all settings that are not named."""

import dsgd

task = {"name": "digits", "train_size": 64, "test_size": 16, "partition": "shards"}
optimizer = {"name": "sgd", "momentum": 0.9}
run = dsgd.Run(task=task, model="linear", optimizer=optimizer, n=4, lr=0.5, batch_size=4, epochs=1, dtype="float64")
derived = run.with_settings(topology="star", learning_rate="cosine", optimizer={"nesterov": True}, steps=3)
print(derived.n, derived.steps, derived.epochs, run.steps)

result = dsgd.train(derived, lr=0.2, task={"partition": "dirichlet"}, **{"task.partition.alpha": 5})
print(f"{result.history[-1]['train_loss_mean_model']:.8f} {result.history[-1]['consensus_distance']:.8f}")


def weight_norm(model):
    return sum(p.square().sum() for p in model.parameters()).sqrt()


print(f"{result.measure(weight_norm)['weight_norm']:.8f}")

try:
    run.with_settings(batch_size=-1)
except dsgd.UserError as error:
    print(error.key, error.reason in str(error))
