"""Networks, lengths in seconds and epochs, twins, optimizer state and local parameters."""

import dsgd

SMALL = {"model": {"name": "mlp", "widths": [4]}, "n": 6, "batch_size": 4, "steps": 6, "dtype": "float64"}


def show(label, *columns, **settings):
    last = dsgd.train(**SMALL | settings).history[-1]
    columns = "train_loss_mean_model", "consensus_distance", *columns
    print(label, last["step"], last["bytes_sent"], *(f"{last[name]:.8f}" for name in columns))


show("wan", "simulated_seconds", network="wan")
show("ad_psgd", "simulated_seconds", algorithm="ad_psgd", network="mobile")
show("all_reduce", topology="complete", all_reduce=True)
show("twins", "centralized_distance", "rotated_distance", twins=["centralized", "rotated"], fair_twins=True, clip_norm=0.5)
show("optimizer_state", optimizer="adamw", lr=0.01, optimizer_state="mix")
show("local_parameters", local_parameters=["3.*"])
del SMALL["steps"]
show("seconds", "simulated_seconds", network="wan", seconds=0.2)
show("epochs", "epoch", task={"name": "digits", "train_size": 96}, epochs=2, metrics=["consensus", "accuracy"])
