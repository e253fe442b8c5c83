"""Lost links, absent nodes, and graphs that are directed or change."""

import dsgd

SMALL = {"model": {"name": "mlp", "widths": [4]}, "n": 6, "batch_size": 4, "steps": 6, "dtype": "float64"}


def show(label, *columns, **settings):
    last = dsgd.train(**SMALL | settings).history[-1]
    columns = "train_loss_mean_model", "consensus_distance", *columns
    print(label, last["step"], last["bytes_sent"], *(f"{last[name]:.8f}" for name in columns))


show("lossy", links={"name": "lossy", "probability": 0.3})
show("participation", links="participation")
show("on_off", links={"name": "on_off", "on": 2, "off": 1})
show("one way", algorithm="push_sum", links={"name": "lossy", "probability": 0.3, "one_way": True})
show("directed", algorithm="push_sum", topology="random_directed")
for name in ("base_k", "epidemic_oracle", "epidemic_local", "od_equidyn"):
    show(name, topology={"schedule": name})
