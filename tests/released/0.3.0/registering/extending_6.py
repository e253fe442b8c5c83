"""Adapted from docs/extending.md."""

from dataclasses import dataclass

import dsgd
from dsgd.gossip.compression import Compressed


@dsgd.register("compressor", "ternary")
@dataclass(frozen=True)
class Ternary:
    """The signs of the numbers above the mean magnitude, times the mean of these: two bits a number."""

    def compress(self, p, noise):
        size = p.matrix.abs()
        large = size >= size.mean(dim=1, keepdim=True)
        scale = (size * large).sum(dim=1, keepdim=True) / large.sum(dim=1, keepdim=True).clamp(min=1)
        return Compressed(p, noise, [large, p.matrix < 0, scale], self.decode)

    def decode(self, parts, senders):
        large, negative, scale = parts
        return large * scale.where(~negative, -scale)


result = dsgd.train(algorithm={"name": "choco", "compressor": "ternary", "gamma": 0.3}, n=4, batch_size=4, steps=4, dtype="float64")
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
