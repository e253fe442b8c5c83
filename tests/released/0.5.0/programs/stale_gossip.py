"""Adapted from docs/networks/time.md and docs/guides/extending.md: SWIFT, gossip learning, and AD-PSGD with failures."""

from dataclasses import dataclass

import dsgd


@dataclass(frozen=True)
class GossipLearning:
    """For each model that has arrived, average with it and take a plain SGD step: Ormandi et al. 2013."""

    ignores_step = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        heard = step.neighbours(state.params)
        for model, filled in zip(heard.vectors, heard.filled, strict=True):
            own = state.params
            state, grads = step.estimate(state.at(own.like((own.matrix + model) / 2)))
            state, update = step.update(state, grads)
            state = state.at(own.like((state.params + update).matrix.where(filled[:, None], own.matrix)))
        return state


SETTINGS = {
    "swift": {"max_staleness": 4},
    "robust": {"max_staleness": 4, "topology": "complete", "aggregation": "median", "links": "lossy"},
    "learning": {
        "max_staleness": 4,
        "algorithm": GossipLearning(),
        "topology": {"schedule": {"name": "epidemic_local", "neighbours": 1}},
    },
    "ad_psgd": {"algorithm": "ad_psgd", "links": {"name": "lossy", "probability": 0.3}},
}
small = {
    "task": {"name": "digits", "train_size": 64, "test_size": 16},
    "model": "linear",
    "n": 4,
    "batch_size": 4,
    "steps": 6,
    "network": {"name": "wan", "latency": "10 ms", "latency_spread": 0.5, "stragglers": 0.25},
    "dtype": "float64",
}
for name, settings in SETTINGS.items():
    last = dsgd.train(**settings, **small).history[-1]
    keys = ["train_loss_mean_model", "consensus_distance", "simulated_seconds"]
    if "max_staleness" in settings:
        keys.append("message_age")
    print(name, last["bytes_sent"], *(f"{last[key]:.8f}" for key in keys))
