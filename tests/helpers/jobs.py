"""A tiny job of each kind, as a command and as a Python call."""

import os
import signal

import dsgd
from dsgd import cli
from dsgd.recording.recorded import Recorder
from tests.helpers.sweeps import LOSS, TINY, WORDS

STUDY = f"""
from dataclasses import dataclass
from dsgd import Run
from dsgd.study import Report
question = "Does it resume?"
@dataclass(frozen=True)
class Settings:
    seeds: int = 2
    seed: int = 0
    steps: int = 2
presets = {{"smoke": Settings(), "standard": Settings(steps=6)}}
def runs(settings):
    return {{str(seed): Run(**{TINY}, steps=settings.steps, seed=seed) for seed in range(settings.seeds)}}
def report(settings, histories):
    return Report([], answer=str([rows[-1]["{LOSS}"] for rows in histories.values()]))
"""
TYPED, GIVEN = [*WORDS, "steps=6", "checkpoint_every=2"], TINY | {"steps": 6, "checkpoint_every": 2}
COMMANDS = {
    "sweep": ["run", *TYPED, "lr=0.1,0.2"],
    "tuning": ["tune", *TYPED, "lr=0.01,0.02", "--widen=1", f"--minimize={LOSS}"],
    "equivalence": ["equivalence", *TYPED, "--seeds=1", "--points=1", "--examples=8", "--no-baseline"],
    "study": ["study", "own.py", "--preset=smoke", "steps=6", "--checkpoint-every=2"],
}
CALLS = {
    "sweep": lambda out: dsgd.sweep(**GIVEN, lr=[0.1, 0.2], out=out),
    "tuning": lambda out: dsgd.tune(**GIVEN, lr=[0.01, 0.02], widen=1, minimize=LOSS, out=out),
    "equivalence": lambda out: dsgd.equivalence(**GIVEN, seeds=1, points=1, examples=8, baseline=False, out=out),
    "study": lambda out: dsgd.study.conduct("own.py", out=out, checkpoint_every=2),
}


def begin_and_die(directory, kind, caller):
    """Begin a job in the folder `cut`, and kill this process once a run has a checkpoint."""

    def stepped(self, step):
        if step == 5:
            os.kill(os.getpid(), signal.SIGKILL)

    os.chdir(directory)
    Recorder.stepped = stepped
    if caller == "command":
        cli.main([*COMMANDS[kind], "--out", "cut"])
    else:
        CALLS[kind]("cut")
