"""Adapted from docs/networks/time.md and compression.md: the algorithms and schedule names that 0.4.0 added."""

import dsgd

SETTINGS = {
    "overlapped": {"algorithm": "overlapped_gossip", "local_steps": 2, "topology": {"graph": "ring", "weights": "lazy"}},
    "compressed": {"algorithm": "compressed_diloco", "local_steps": 2, "topology": "complete"},
    "streaming": {
        "algorithm": {"name": "compressed_diloco", "fragments": 2, "delay": 1, "compressor": "top_k"},
        "local_steps": 4,
        "topology": "complete",
    },
    "schedule": {"topology": "one_peer_exponential"},
}
small = {"model": {"name": "mlp", "widths": [2]}, "n": 4, "batch_size": 4, "steps": 7, "dtype": "float64"}
for name, settings in SETTINGS.items():
    last = dsgd.train(network="wan", **settings, **small).history[-1]
    numbers = (last[key] for key in ("train_loss_mean_model", "consensus_distance", "simulated_seconds"))
    print(name, *(f"{number:.8f}" for number in numbers), last["bytes_sent"])
