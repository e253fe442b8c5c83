"""Adapted from docs/links.md."""

from dataclasses import dataclass

import dsgd


@dsgd.register("links", "split")
@dataclass(frozen=True)
class Split:
    """The two halves of the nodes lose contact until a step."""

    until: int = 10

    absences = False  # so twins may run beside it

    def present(self, at):
        return None

    def working(self, at, edges):
        left = edges < at.n // 2
        return left[:, 0] == left[:, 1] if at.step < self.until else None


assert dsgd.Run(n=8, links="split").round(0).w.messages == 12
result = dsgd.train(links="split", n=4, batch_size=4, steps=4, dtype="float64")
last = result.history[-1]
print(f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}", last["bytes_sent"])
