"""The runs and calls from which 0.7.0 wrote folders in Python. The folders hold digests of this code, so do not edit it."""

from dataclasses import dataclass

import torch

import dsgd
from dsgd.data import IndexLists
from dsgd.ensemble import norm

DIGITS = {"name": "digits", "train_size": 48, "test_size": 16}
SMALL = dsgd.Run(task=DIGITS, model={"name": "mlp", "widths": [1]}, n=3, batch_size=4, steps=4, dtype="float64")
QUADRATIC = dsgd.Run(task={"name": "least_squares", "dimension": 3, "zeta": 1, "condition": 4}, n=4, steps=4)


@dataclass(frozen=True)
class Leaky:
    beta: float = 0.9
    row_wise = lr_by_row = True

    def init(self, p):
        return {"c": 0 * p}

    def advance(self, state, step):
        state, g = step.estimate(state)
        state, u = step.update(state, g)
        v = state.params + u + state.recall("c")
        w = step.mix(v)
        c = self.beta * state.recall("c") + (w - v) / 2
        if step.at.step == 2:  # after a resume, only the checkpoint has this value
            state = state.log(early_gradient=norm(g))
        return state.keep(c=c).log(correction=norm(c)).at(w)


def logging():
    return SMALL.with_settings(algorithm=Leaky(), steps=15, measure_every=5)


def rates(out="rates", **options):
    run = QUADRATIC.with_settings(steps=15, measure_every=6)
    return dsgd.sweep(run, lr=[0.1, 0.3], gradient_noise=[0.5, 1.0], out=out, final_state_mb=0, **options)


def tune():
    methods = dsgd.named(ours=QUADRATIC.with_settings(algorithm=Leaky()), plain=QUADRATIC)
    grid = {"lr": [0.1, 0.4], "algorithm.beta": [0.3, 0.6]}
    return dsgd.tune(methods, search=[*grid], **grid, validation=0, minimize="suboptimality", widen=0, out="methods")


def sweep(tuned):
    return dsgd.sweep(tuned, seed=[1, 2], out="methods", final_state_mb=0)


def equivalence():
    return dsgd.equivalence(
        SMALL, lr=0.5, steps=2, batches=[6, 12], rate="scaled", seeds=1, lr_factors=[1], points=1, examples=16,
        baseline=False, progress=False, out="batches",
    )


def listed():
    """dsgd holds out a fifth of the rows. Whole numbers give the same bits on every processor."""
    x, y = (torch.arange(150).reshape(30, 5) ** 2 % 31 - 15) / 8, torch.arange(30) % 3
    task = dsgd.Task((x, y), IndexLists("lists.json"))
    return dsgd.Run(task=task, model="linear", n=2, batch_size=4, steps=15, measure_every=5, dtype="float64")


def pickled():
    """The runs of runs.pickle, with the settings that 0.7.0 added. One needs input.txt."""
    return {
        "text": dsgd.Run(
            task={"name": "text", "file": "input.txt", "context": 8}, model={"name": "gpt", "width": 4, "depth": 1, "heads": 1},
            n=2, batch_size=2, tokens=96, learning_rate={"name": "wsd", "cooldown": 0.5}, dtype="float64",
        ),
        "least_squares": QUADRATIC.with_settings(gradient_noise=0.5),
        "synthetic": dsgd.Run(
            task={"name": "synthetic", "dimension": 3, "train_size": 16}, n=2, batch_size=4, steps=3,
            model={"name": "linear", "outputs": 1, "bias": False, "init": "zeros"},
        ),
        "centralized": SMALL.with_settings(algorithm="centralized", rounds=2, local_epochs=0.5, optimizer_state="reset"),
    }
