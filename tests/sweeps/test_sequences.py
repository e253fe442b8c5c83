"""A stateful property test: whatever happens to a sweep's folder, its readers give what fresh single runs give."""

import json
import random
import re
import warnings
from collections import Counter
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from statistics import fmean
from unittest.mock import patch

import pytest

import dsgd
from dsgd.errors import ConfigError
from dsgd.recording.recorded import Recorder
from tests.helpers.sweeps import LOSS, TINY, Signals, current

MOVES = ("sweep", "add seeds", "change the data", "more steps", "interrupt", "crash", "truncate", "resume")


def write_data(version):
    draw = random.Random(version)
    rows = [f"{draw.random()},{draw.random()},{'ab'[i % 2]}" for i in range(40)]
    Path("rows.csv").write_text("\n".join(["height,weight,kind", *rows]))


def settings(steps):
    task = {"name": "table", "file": "rows.csv", "y": "kind"}
    model = {"name": "mlp", "widths": [2]}
    return TINY | {"task": task, "model": model, "optimizer": {"momentum": 0.9}, "steps": steps, "dtype": "float64"}


@cache
def alone(version, steps, seed):
    """Return the rows of a single run on the current `version` of the data. A stack rounds differently."""
    rows = dsgd.train(**settings(steps), seed=seed).history
    return [{name: pytest.approx(value, abs=1e-12) for name, value in row.items()} for row in rows]


@contextmanager
def interrupted(step, crash):
    """Send a signal at a step, or end the training there without a checkpoint."""
    signals, stepped = Signals(step), Recorder.stepped

    def hook(self, now):
        if crash and now >= step:
            raise KeyboardInterrupt
        stepped(self, now)
        signals.stepped(now)

    with patch.object(Recorder, "stepped", hook), suppress(KeyboardInterrupt):
        yield


class Folder:
    """A sweep's folder, beside a model of it that does not use the store."""

    def __init__(self, draw, command):
        self.draw, self.command = draw, command
        self.version, self.steps, self.seeds = 2, 6, [0, 1]
        write_data(self.version)
        self.whole, self.cut = set(), set()  # the seeds that must have a result, and those that must not

    def sweep(self, seeds):
        given, every = settings(self.steps), self.draw.choice([0, 2])
        self.cut -= {*seeds}
        if self.draw.random() < 0.5:
            dsgd.sweep(dsgd.grid(lambda seed: dsgd.Run(**given, seed=seed), seed=seeds), "out", checkpoint_every=every)
        else:
            Path("my.yaml").write_text(json.dumps(given | {"checkpoint_every": every}))
            status, _, err = self.command("run", "my.yaml", f"seed={','.join(map(str, seeds))}", "--out", "out")
            if status in (130, 143):
                return
            assert status == 0, err
        self.whole |= {*seeds}

    def change(self, move):
        """Change the experiment, and return the seeds to request."""
        if move == "add seeds":
            self.seeds.append(len(self.seeds))
            return self.draw.choice([self.seeds, self.seeds[-1:]])
        if move != "sweep":
            self.whole, self.cut = set(), set()
            self.steps += self.draw.randint(1, 3) * (move == "more steps")
        if move == "change the data":
            self.version = self.draw.choice([*{2, 3, 4} - {self.version}])
            write_data(self.version)
        return self.seeds

    def make(self, move):
        if move in ("interrupt", "crash"):
            seeds = self.change(self.draw.choice(MOVES[:4]))
            with interrupted(self.draw.randrange(1, self.steps), move == "crash"):
                self.sweep(seeds)
        elif move == "truncate":
            if (log := (run := self.draw.choice(current("out"))).path / "metrics.jsonl").exists():
                log.write_bytes(log.read_bytes()[: int(0.95 * self.draw.random() * log.stat().st_size)])
                self.cut.add(run.entry.config["seed"])
                self.whole -= self.cut
        elif move == "resume":
            self.steps += (longer := self.draw.randrange(2))
            status, _, err = self.command("resume", "out", *[f"steps={self.steps}"] * longer)
            assert status == 0, err
            self.whole, self.cut = {*self.seeds}, set()
        else:
            self.sweep(self.change(move))

    def check(self):
        fresh = [alone(self.version, self.steps, seed) for seed in self.seeds]
        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            try:
                found = dsgd.load_runs("out")
            except ConfigError:
                assert not self.whole
                return
            seeds = Counter(map(fresh.index, found.values()))
            assert self.whole <= {*seeds} <= {*self.seeds} - self.cut
            assert {*seeds.values()} == {1}
            assert len(seeds) == len(fresh) or any(re.search("waiting|damaged", str(one.message)) for one in said)
            losses = sorted(fresh[seed][-1][LOSS].expected for seed in seeds)
            mean = pytest.approx(fmean(losses))
            assert found.final(LOSS).mean == mean
            assert found.plot(LOSS).axes[0].lines[0].get_ydata()[-1] == mean
            (row,) = json.loads(self.command("show", "out", "--json")[1])["summary"]["table"]
            assert row["metrics"][LOSS]["mean"] == mean
            assert self.command("table", "out", "--y", LOSS, "--spread", "none", "--out", "table.csv")[0] == 0
            assert mean in map(float, re.findall(r"\d\.\d+", Path("table.csv").read_text()))
            if len(seeds) > 1:
                assert sorted(
                    json.loads(self.command("compare", "out", "--json")[1])["metrics"][LOSS]
                ) == pytest.approx(losses)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "repeats"), [(0, 1), *(pytest.param(seed, 2, marks=pytest.mark.thorough) for seed in range(5))]
)
def test_the_readers_give_what_fresh_single_runs_give(seed, repeats, dsgd_command, undrawn):
    draw = random.Random(seed)
    folder = Folder(draw, dsgd_command)
    for move in ["sweep", *draw.sample(MOVES * repeats, repeats * len(MOVES)), "resume"]:
        folder.make(move)
        folder.check()
