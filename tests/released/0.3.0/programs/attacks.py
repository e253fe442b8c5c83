"""Each attack, and each aggregation rule."""

import dsgd

SMALL = {"model": {"name": "mlp", "widths": [4]}, "n": 6, "batch_size": 4, "steps": 6, "dtype": "float64"}


def show(label, *columns, **settings):
    last = dsgd.train(**SMALL | settings).history[-1]
    columns = "train_loss_mean_model", "consensus_distance", *columns
    print(label, last["step"], last["bytes_sent"], *(f"{last[name]:.8f}" for name in columns))


for name in ("sign_flip", "noise", "little_is_enough", "mimic", "dissensus", "flipped_labels"):
    show(name, attack={"name": name, "attackers": [3]})
for name in ("clipped_gossip", "cs_plus", "trimmed_mean", "median", "krum"):
    show(name, topology="complete", attack="sign_flip", aggregation=name)
