"""A script resumes by its own flag. Its registered algorithm reads another flag of the same namespace."""

import runpy
import sys
from pathlib import Path
from unittest.mock import patch

Path("flags.py").write_text("""
import argparse
from dataclasses import dataclass

import dsgd

parser = argparse.ArgumentParser()
parser.add_argument("--beta", type=float, default=0.5)
parser.add_argument("--steps", type=int, default=6)
parser.add_argument("--resume", action="store_true")
args = parser.parse_args()


@dsgd.register("algorithm", "damped")
@dataclass(frozen=True)
class Damped:
    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        return state.at(step.mix(state.params - grads * (args.beta * step.at.lr)))


run = dsgd.Run(algorithm="damped", model="linear", n=4, batch_size=4, steps=args.steps)
print(dsgd.train(run, out="runs/damped", resume=args.resume).history[-1]["step"])
""")
for flags in ("--steps 6", "--steps 10 --resume"):
    with patch.object(sys, "argv", ["flags.py", *flags.split()]):
        runpy.run_path("flags.py", run_name="__main__")
