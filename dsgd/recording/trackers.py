"""Log a run to an experiment tracker: TensorBoard, Weights & Biases or MLflow.

The run's folder remains the reference. If a tracker fails, it warns once and logs nothing more, and the run continues.
If it refuses a column, only that column is left out. Its library is imported when it starts.
"""

from __future__ import annotations

import json
import os
import re
import time
import warnings
from bdb import BdbQuit
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from posixpath import normpath
from typing import TYPE_CHECKING, Any, Protocol

from dsgd.errors import InputError
from dsgd.introspection.user_frames import describe_error
from dsgd.storage.files import json_in, write_atomically
from dsgd.storage.run_folder import to_json
from dsgd.storage.safe_yaml import flat

if TYPE_CHECKING:
    from torch import Tensor

    from dsgd.metrics import Values
    from dsgd.training.run import Run

IDS = "trackers.json"  # in a run's folder: the run's ids at the trackers
PROJECT = "dsgd"
ENDS = {"ok": "FINISHED", "failed": "FAILED", "interrupted": "KILLED"}  # run statuses and their names at MLflow
REFUSED_BY_MLFLOW = re.compile(r"[^/\w.\- ]")  # in names
LONGEST_AT_MLFLOW = 240  # characters of a name; MLflow's limit is 250
PARAMS_AT_ONCE, METRICS_AT_ONCE = 100, 1000  # MLflow's limits for a request

Tell = Callable[[str], None]


class Logger(Protocol):
    """One run at a tracker; `id` identifies it there, if it can be continued."""

    @property
    def id(self) -> str | None: ...
    def log(self, step: int, numbers: Mapping[str, float]) -> None: ...
    def note(self, step: int, event: str, text: str) -> None: ...
    def close(self, status: str) -> None: ...


@dataclass(frozen=True)
class Start:
    """The arguments of a new logger: the run's folder, its configuration, and the step of a resume, if any.

    A run among many has the name of its sweep as `group`, and its `label` there.
    """

    folder: Path
    config: Mapping[str, Any]
    step: int | None = None
    id: str | None = None
    group: str = ""
    label: str = ""

    @property
    def name(self) -> str:
        return self.label or self.folder.resolve().name


class TensorBoard:
    """Write event files to `tensorboard` in the run's folder: `tensorboard --logdir runs` shows those of all runs."""

    id = None

    def __init__(self, start: Start) -> None:
        writer = import_module("torch.utils.tensorboard").SummaryWriter
        again = None if start.step is None else start.step + 1  # later steps are logged again
        self._writer = writer(str(start.folder / "tensorboard"), purge_step=again)
        if start.step is None:
            self._writer.add_text("config", f"```\n{to_json(dict(start.config), indent=2)}\n```", 0)

    def log(self, step: int, numbers: Mapping[str, float]) -> None:
        for name, number in numbers.items():
            self._writer.add_scalar(name, number, step)
        self._writer.flush()

    def note(self, step: int, event: str, text: str) -> None:
        self._writer.add_text(event, text, step)

    def close(self, status: str) -> None:
        self._writer.close()


class Wandb:
    """Log to the project in $WANDB_PROJECT, or dsgd. With $WANDB_MODE=offline write files in the run's folder only.

    A run that the program has started at W&B itself stays open, and stays the one to which `wandb.log` writes.
    """

    def __init__(self, start: Start) -> None:
        library = import_module("wandb")
        beside: dict[str, str] = {}
        if library.run is not None or start.group:  # `init` would return the open run, or finish it
            if tuple(map(int, re.findall(r"\d+", library.__version__)[:3])) < (0, 19, 10):
                raise InputError(
                    f"got wandb {library.__version__} with an open run or a sweep; expected 0.19.10 or newer, which "
                    "can log two runs at once, or wandb.finish() before"
                )
            beside = {"reinit": "create_new"} | ({"group": start.group} if start.group else {})
        self._run = library.init(
            project=os.environ.get("WANDB_PROJECT", PROJECT),
            dir=str(start.folder),
            name=start.name,
            config=json.loads(to_json(dict(start.config))),
            id=start.id,
            resume="allow" if start.id else None,
            settings=library.Settings(console="off"),  # stdout may be JSON for a script
            **beside,
        )

    @property
    def id(self) -> str | None:
        return str(self._run.id)

    def log(self, step: int, numbers: Mapping[str, float]) -> None:
        self._run.log(dict(numbers), step=step)

    def note(self, step: int, event: str, text: str) -> None:
        self._run.summary[f"{event}_at_{step}"] = text

    def close(self, status: str) -> None:
        self._run.finish(exit_code=0 if status == "ok" else 1)


class MlFlow:
    """Log to the experiment in $MLFLOW_EXPERIMENT_NAME, or dsgd, at $MLFLOW_TRACKING_URI."""

    def __init__(self, start: Start) -> None:
        client, self._entities = import_module("mlflow").MlflowClient(), import_module("mlflow.entities")
        self._names: dict[str, str] = {}
        self._client, self.id = client, start.id or self._created(client, start)
        if start.id:
            client.update_run(start.id, status="RUNNING")

    def _created(self, client: Any, start: Start) -> str:
        name = os.environ.get("MLFLOW_EXPERIMENT_NAME", PROJECT)
        known = client.get_experiment_by_name(name)
        experiment = known.experiment_id if known else client.create_experiment(name)
        made: str = client.create_run(experiment, run_name=start.name).info.run_id
        if start.group:
            client.set_tag(made, "sweep", start.group)
        knobs = flat(json.loads(to_json(dict(start.config))))
        names = names_at_mlflow(knobs, {})
        params = [self._entities.Param(names[knob], str(value)[:500]) for knob, value in knobs.items()]
        for first in range(0, len(params), PARAMS_AT_ONCE):
            client.log_batch(made, params=params[first : first + PARAMS_AT_ONCE])
        return made

    def log(self, step: int, numbers: Mapping[str, float]) -> None:
        now, self._names = int(1000 * time.time()), names_at_mlflow(numbers, self._names)
        told = [self._entities.Metric(self._names[name], number, now, step) for name, number in numbers.items()]
        for first in range(0, len(told), METRICS_AT_ONCE):
            self._client.log_batch(self.id, metrics=told[first : first + METRICS_AT_ONCE])

    def note(self, step: int, event: str, text: str) -> None:
        self._client.set_tag(self.id, f"{event}_at_{step}", text)

    def close(self, status: str) -> None:
        self._client.set_terminated(self.id, ENDS[status])


def names_at_mlflow(names: Iterable[str], known: Mapping[str, str]) -> dict[str, str]:
    """Return a valid MLflow name for each name: `known` ones as before, and never the same for two names.

    Names that are valid already come first, so that they stay unchanged.
    """
    told = dict(known)
    for name in sorted(names, key=lambda name: _at_mlflow(name) != name):
        if name not in told:
            taken, plain = {*told.values()}, _at_mlflow(name)
            numbered = (plain if number == 1 else f"{plain}_{number}" for number in count(1))
            told[name] = next(one for one in numbered if one not in taken)
    return told


def _at_mlflow(name: str) -> str:
    """Replace by `_` what MLflow refuses: some characters, and slashes that do not form a plain path."""
    plain = REFUSED_BY_MLFLOW.sub("_", name)[:LONGEST_AT_MLFLOW]
    if normpath(plain) != plain or plain.startswith("/"):
        plain = plain.replace("/", "_")
    return f"_{plain}" if plain in ("", ".") or plain.startswith("..") else plain


TRACKERS: dict[str, Callable[[Start], Logger]] = {"tensorboard": TensorBoard, "wandb": Wandb, "mlflow": MlFlow}


def check_tracker(name: str) -> None:
    """Raise ValueError for an unknown tracker, ModuleNotFoundError if its library is missing. Import nothing."""
    if name not in TRACKERS:
        raise InputError(f"got {name!r}; expected one of {', '.join(TRACKERS)}")
    try:
        there = find_spec(name)
    except ValueError:  # the module has no spec
        there = None
    if there is None or there.origin is None:  # a folder of that name, as the tracker itself may create one
        raise ModuleNotFoundError(f"{name} is not installed; pip install {name}")


class Tracker:
    """An observer that logs measurements to a tracker. If the tracker fails, it reports the reason once to `tell`.

    It is closed after the last row of a run of `steps`, at the end of its `with` block, or by `close`.
    """

    def __init__(self, name: str, start: Start, steps: int, tell: Tell) -> None:
        self.name, self.steps, self.tell, self._step = name, steps, tell, start.step or 0
        self._logger: Logger | None = None
        self._left_out: set[str] = set()
        self._try(lambda: self._open(start))

    def stepped(self, step: int) -> None:
        self._step = step

    def measured(self, row: Values) -> None:
        numbers = {name: float(value) for name, value in row.items() if isinstance(value, float | int)}
        self._step = int(numbers.pop("step", self._step))
        told = {name: number for name, number in numbers.items() if name not in self._left_out}
        self._ask(lambda logger: self._log(logger, told))
        if self._step == self.steps:
            self.close()

    def snapshotted(self, step: int, params: Mapping[str, Tensor]) -> None:
        """Ignore snapshots, which stay in the run's folder."""

    def event(self, event: str, **details: object) -> None:
        if event == "stopped_early" and isinstance(step := details.get("step"), int):
            self.steps = step
        said = str(details.get("sentence") or to_json(details))
        self._ask(lambda logger: logger.note(self._step, event, said))

    def close(self, status: str = "ok") -> None:
        """End the log with one of ENDS."""
        self._ask(lambda logger: logger.close(status))
        self._logger = None

    def __enter__(self) -> Tracker:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        interrupted = kind is not None and issubclass(kind, KeyboardInterrupt)
        self.close("interrupted" if interrupted else "failed" if kind else "ok")

    def _open(self, start: Start) -> None:
        self._logger = TRACKERS[self.name](start)
        write_ids(start.folder, {**known_ids(start.folder), self.name: self._logger.id})

    def _log(self, logger: Logger, numbers: Mapping[str, float]) -> None:
        """Log a row. If a column is refused, log each column alone, and leave out the refused ones from now on."""
        try:
            logger.log(self._step, numbers)
        except Exception as error:
            if not _refusal(error):
                raise
            refused = [name for name, number in numbers.items() if not self._taken(logger, name, number)]
            if len(refused) == len(numbers):
                raise
            self._left_out |= {*refused}
            for name in refused:
                self.tell(f"{self.name} refuses the column {name!r}, which is left out there: {_said(error)}")

    def _taken(self, logger: Logger, name: str, number: float) -> bool:
        try:
            logger.log(self._step, {name: number})
        except Exception as error:
            if not _refusal(error):
                raise
            return False
        return True

    def _ask(self, do: Callable[[Logger], None]) -> None:
        if (logger := self._logger) is not None:
            self._try(lambda: do(logger))

    def _try(self, do: Callable[[], None]) -> None:
        try:
            do()
        except BdbQuit:
            raise
        except (Exception, SystemExit) as error:  # a library may call sys.exit
            self._logger = None
            self.tell(f"tracking by {self.name} ended after {self._step} steps, the run goes on: {_said(error)}")


def _refusal(error: Exception) -> bool:
    """True if the tracker refused this value, but still works."""
    return isinstance(error, ValueError | TypeError) or getattr(error, "error_code", "") == "INVALID_PARAMETER_VALUE"


def _said(error: BaseException) -> str:
    return " ".join(describe_error(error).split())[:300]


def track(
    name: str,
    run: Run,
    folder: str | Path,
    *,
    config: Mapping[str, Any] | None = None,
    step: int | None = None,
    tell: Tell | None = None,
) -> Tracker:
    """Create a callback that logs a run to TensorBoard, Weights & Biases or MLflow.

    For a run with a folder, use `dsgd.train(run, out="runs/a", track=["wandb"])` instead.

    Args:
        name: The experiment logger: "tensorboard", "wandb" or "mlflow".
        run: The run to log.
        folder: The folder for the logger's files and run id. It is created if needed.
        config: The configuration to log; by default that of the run.
        step: The step from which to continue a run that was logged in this folder before.
        tell: A function that receives the message if the logger fails later. By default dsgd warns.

    Returns:
        A callback for `observers=`. Use it as a context manager, which closes the logger.

    Raises:
        ValueError: The logger is unknown.
        ModuleNotFoundError: The logger's library is not installed.

    >>> import dsgd
    >>> from dsgd.recording import track
    >>> run = dsgd.Run(topology="ring", n=4, steps=5)
    >>> with track("tensorboard", run, "runs/tracked") as logger:  # doctest: +SKIP
    ...     result = dsgd.train(run, observers=[logger])
    """
    check_tracker(name)
    path = Path(folder)
    path.mkdir(parents=True, exist_ok=True)
    start = Start(path, run.describe() if config is None else config, step)
    if step is not None:
        start = Start(path, start.config, step, known_ids(path).get(name))
    return Tracker(name, start, run.steps, tell or _warn)


def known_ids(folder: Path) -> dict[str, str | None]:
    """Return the ids of a run at its trackers, from the run's folder."""
    try:
        return json_in(folder / IDS)
    except OSError, ValueError:
        return {}


def write_ids(folder: Path, ids: Mapping[str, str | None]) -> None:
    """Store the ids of a run at its trackers in the run's folder."""
    write_atomically(folder / IDS, to_json(dict(ids), indent=2) + "\n")


def _warn(sentence: str) -> None:
    warnings.warn(sentence, RuntimeWarning, stacklevel=2)
