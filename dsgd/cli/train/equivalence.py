"""`dsgd equivalence`: read a run, compare it with centralized SGD and SAM, and print the answer."""

from __future__ import annotations

import re
import shlex
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import typer

from dsgd.backends.local import LocalBackend
from dsgd.cli import output
from dsgd.cli.info.doctor import warn_of_gpu
from dsgd.cli.plugins import config_file, known_parts, typed_overrides, warn_of_changes
from dsgd.cli.train import sweep
from dsgd.cli.train.checks import check_machine
from dsgd.cli.train.cost_estimate import driver_peak, size_lines, sizes
from dsgd.config import Config, ConfigError
from dsgd.config.sweeps import read_sweep
from dsgd.recording.signals import status_of, terminable
from dsgd.recording.stored.opening import open_run
from dsgd.recording.stored.policy import SAME_EXAMPLES, Purpose, require
from dsgd.storage.files import disk_error, is_unwritten
from dsgd.storage.locks import Busy
from dsgd.storage.mirror import mirrored, storage_option
from dsgd.study.analysis.keys import Key
from dsgd.study.equivalence.found import in_text
from dsgd.study.equivalence.measure import conduct, estimate
from dsgd.study.equivalence.plan import plans_of
from dsgd.study.equivalence.upgrade import default_folder
from dsgd.study.sweeps import StudyError
from dsgd.training.provenance.plugins import named
from dsgd.training.validation.data_line import data_lines

OPTIONS = re.compile("^(seeds|batches|rate|points|examples|out|track|storage|lr_factors): ")  # of `dsgd.equivalence`


@dataclass(frozen=True)
class Asked:
    """The command line: configuration file, overrides, and the options."""

    path: Path | None
    words: tuple[str, ...]
    seeds: int
    batches: str | None
    rate: Any
    points: int
    examples: int
    orders: bool
    out: Path | None
    workers: int
    borrow_preconditioner: bool = False
    track: tuple[str, ...] = ()
    baseline: bool = True
    storage: str | None = None
    lr_factors: str = "0.5,1,2"

    def command(self, folder: Path) -> str:
        """Return the command that continues this one."""
        options = {"seeds": self.seeds, "points": self.points, "examples": self.examples, "out": folder}
        options |= {"batches": self.batches, "rate": self.rate} if self.batches else {}
        if self.lr_factors != Asked.lr_factors:
            options["lr-factors"] = self.lr_factors
        spelled = [word for name, value in options.items() for word in (f"--{name}", str(value))]
        given = [*([str(self.path)] if self.path else []), *typed_overrides(self.words)]
        flags = ["--orders"] * self.orders + ["--borrow-preconditioner"] * self.borrow_preconditioner
        flags += ["--no-baseline"] * (not self.baseline)
        flags += [word for name in self.track for word in ("--track", name)]
        return shlex.join(["dsgd", "equivalence", *given, *spelled, *flags, *named()])

    def totals(self) -> tuple[int, ...]:
        """Return the total batches."""
        try:
            return () if self.batches is None else tuple(int(total) for total in self.batches.split(","))
        except ValueError:
            raise ConfigError(f"--batches: got {self.batches!r}; expected totals such as 512,2048,8192") from None

    def factors(self) -> tuple[float, ...]:
        """Return the factors on the learning rate of the centralized runs."""
        if self.lr_factors.lower() == "none":
            return ()
        try:
            return tuple(float(factor) for factor in self.lr_factors.split(","))
        except ValueError:
            wanted = "numbers such as 0.5,1,2, or none"
            raise ConfigError(f"--lr-factors: got {self.lr_factors!r}; expected {wanted}") from None


def answer(asked: Asked, dry_run: bool, as_json: bool) -> None:
    """Train the missing runs and print the answer; with `dry_run` only the cost.

    Raises:
        ConfigError: The arguments are refused before any training.
        typer.Exit: A signal ended the command, or all runs diverged.
        StudyError: A run failed, or the folder cannot be written.
    """
    configs = _configs(asked)
    swept, config = next(iter(configs.items()))
    # A sweep's folder is named by its first run, so that it stays the same if values are appended.
    name = "-".join([config.name, *(re.sub(r"\W", "_", one) for one, _ in swept.settings)])
    folder = asked.out or default_folder(name, config.run)
    command, backend = asked.command(folder), config.backend
    try:
        names = ("seeds", "rate", "points", "examples", "orders", "borrow_preconditioner", "baseline")
        runs = {setting: one.run for setting, one in configs.items()}
        options = {name: vars(asked)[name] for name in names}
        plans = plans_of(runs, batches=asked.totals(), lr_factors=asked.factors(), **options)
        # The twins need memory too. The smallest batch stands for all: one that is too large gets a message of its own.
        for plan in plans.values():
            check_machine(Config(config.name, plan.first, backend, config.keeping))
        warn_of_gpu(backend)
        if dry_run:
            cost = estimate(plans, folder, backend)
            output.say(*data_lines(runs.values()))
            largest: dict[str, Any] = {}
            if cost.missing and not isinstance(backend, LocalBackend):
                # Of each setting the largest batch size, and of these the run that needs the most memory
                each = (sizes([*plan.runs.values()][-1][0], backend, in_study=True)[0] for plan in plans.values())
                largest = driver_peak(config.run, backend) | max(each, key=lambda one: one["memory_bytes"])
                output.say(output.pairs(size_lines(largest)))
            output.show(asdict(cost) | largest | {"folder": str(folder)}, str(cost), as_json)
            return
        with terminable(), mirrored(folder, asked.storage, "equivalence"):
            found = conduct(plans, sweep.trainer_for(folder, config, asked.workers, asked.track), command=command)
    except KeyboardInterrupt as error:
        command = sweep.continuing_command(folder, command)
        output.say(
            f"interrupted; finished runs and checkpoints are kept; to continue: {command}{storage_option(folder)}"
        )
        raise typer.Exit(status_of(error)) from None
    except ConfigError as error:
        raise ConfigError(*map(_with_option, error.problems)) from error
    except (ValueError, Busy) as error:
        raise ConfigError(_with_option(str(error))) from error
    except OSError as error:
        if not is_unwritten(error, folder):
            raise
        raise StudyError(f"{disk_error(folder, error)}, then {sweep.continuing_command(folder, command)}") from None
    summary = found.summary()
    output.show(summary, in_text(summary, named()), as_json)
    if all(arm.verdict == "diverged" for arm in found.arms.values()):
        raise typer.Exit(1)


def _with_option(problem: str) -> str:
    """Spell the argument that a message begins with as its option."""
    return OPTIONS.sub(lambda match: f"--{match[0].replace('_', '-')}", problem)


def _configs(asked: Asked) -> dict[Key, Config]:
    """Read the configuration of each setting of a sweep, or the only one. The folder of a run stands for its own."""
    swept = read_sweep(asked.words)
    if asked.path and asked.path.suffix == ".py":
        raise ConfigError(
            f"{asked.path}: got a program; expected a YAML file. Call dsgd.equivalence(run) in it, or name its "
            f"model by --model {shlex.quote(f'{asked.path}:NAME')}"
            f", or load it by --plugin {shlex.quote(str(asked.path))}"
        )
    path = config_file(asked.path) if asked.path else None
    with known_parts(path, "dsgd.equivalence(run)", asked.words):
        points, _ = sweep.points_of(sweep.Asked(swept, path), can_skip=False)
    config = points[0].config
    if path:
        warn_of_changes(path)
    # The answer would pass for one about the folder's run. Who overrides the task asks for other data.
    other_task = any(re.match(r"\s*task\b", word) for word in asked.words)
    if path and path != asked.path and not other_task:
        remedy = f"give {path} to train on the present data"
        require(open_run(path.parent, config.run, warns=False), Purpose.MEASURE, SAME_EXAMPLES, remedy)
    configs = {}
    for point, choice in zip(points, swept.choices(), strict=True):
        # A key must be hashable, so lists and mappings stay as they were typed.
        values = {name: one for name, one in swept.values(choice).items() if not isinstance(one, list | dict)}
        configs[Key(**choice | values)] = point.config
    return configs
