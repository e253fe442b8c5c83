"""Adapted from docs/attacks.md."""

from dataclasses import dataclass

import dsgd


@dsgd.register("attack", "shift")
@dataclass(frozen=True)
class Shift:
    """Send each receiver its own model, moved by a constant."""

    attackers: int | tuple[int, ...] = 1
    by: float = 0.01

    def forge(self, view):
        return view.own + self.by


result = dsgd.train(dsgd.Run(n=4, steps=2, attack={"name": "shift", "attackers": [2]}))
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
