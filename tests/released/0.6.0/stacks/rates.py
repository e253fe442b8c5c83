"""This wrote the files beside it with dsgd 0.6.0. In `interrupted`, one stack has ended, one has begun, and two wait."""

import os
import signal
from contextlib import suppress

import dsgd

RUN = dsgd.Run(
    task={"name": "digits", "train_size": 48, "test_size": 8},
    model={"name": "mlp", "widths": [1]},
    n=3,
    batch_size=4,
    steps=8,
    measure_every=4,
    gradient_noise=0.1,
    dtype="float64",
    metrics=["consensus"],
)


def sweep(out, **options):
    return dsgd.sweep(RUN, lr=[0.1, 0.2, 0.3, 0.4], seed=[0, 1], out=out, final_state_mb=0, **options)


class Interrupts:
    done = False

    def measured(self, row):
        if (row["lr"], row["step"]) == (0.2, 4) and not self.done:
            self.done = True
            os.kill(os.getpid(), signal.SIGINT)


if __name__ == "__main__":
    import json

    with suppress(KeyboardInterrupt):
        sweep("interrupted", observers=[Interrupts()])
    results = sweep("whole")
    with open("uninterrupted.json", "w") as file:
        json.dump({f"{key['lr']} {key['seed']}": results[key] for key in results}, file)
