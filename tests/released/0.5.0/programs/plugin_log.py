"""A plug-in logs every step of a sweep to one file. The runs are planned to be long, and stop early."""

import subprocess
import sysconfig
from pathlib import Path

Path("logged.py").write_text("""
from dataclasses import dataclass

import dsgd

LOG = open("norms.txt", "w")


@dsgd.register("algorithm", "logged")
@dataclass(frozen=True)
class Logged:
    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        print(step.at.lr, step.at.step, float(grads.matrix.norm()), file=LOG)
        return state.at(step.mix(state.params - grads * step.at.lr))
""")
settings = "task=digits model=linear n=4 steps=100000 lr=0.1,0.2 measure_every=2 algorithm=logged"
stop = "early_stopping={monitor: train_loss_mean_model, patience: 2, min_delta: 9}"
command = [Path(sysconfig.get_path("scripts"), "dsgd"), "run", *settings.split(), stop, "--plugin", "logged.py"]
subprocess.run([*command, "--device", "cpu"], check=True, capture_output=True)
for line in Path("norms.txt").read_text().splitlines():
    print(*line.split()[:2])
