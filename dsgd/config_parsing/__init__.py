"""Read a configuration: a YAML file and `a.b=c` overrides become a `Run`, and all errors are reported at once.

`dsgd.settings` turns its names into components, by lookup in tables. A configuration never names a Python object.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from dsgd.backends import BACKENDS, Backend
from dsgd.backends.preflight import check_run
from dsgd.config_parsing.overrides import with_overrides
from dsgd.config_parsing.plugins import Unloaded, check_plugins
from dsgd.config_parsing.runtime_env import refuse_stored, with_typed
from dsgd.config_parsing.short_forms import SHORT_KEYS, spelled_out
from dsgd.learning_task.task import TASKS
from dsgd.recording.checkpointing import ON_FULL_DISK, Keeping
from dsgd.recording.job import BESIDE_RUN as BESIDE_RUN
from dsgd.recording.job import Config, resolved
from dsgd.recording.partial_result import load_call
from dsgd.recording.stored.opening import stored_settings, with_last
from dsgd.settings.changed_run import COMPONENTS, changed_arguments
from dsgd.settings.changed_topology import states_n
from dsgd.settings.choices import settings_with
from dsgd.settings.named_settings import NAMED, named_paths
from dsgd.settings.parameters import with_preset_components, without
from dsgd.settings.parts import Read, knob_readers, part, plain
from dsgd.settings.problems import ConfigError, attempted, choice, collected, refuse, refused, shown
from dsgd.settings.registry import PARTS
from dsgd.settings.task_defaults import task_defaults, with_task_defaults
from dsgd.settings.user_objects import plain_containers
from dsgd.storage.inputs import is_run
from dsgd.storage.manifest import Damaged
from dsgd.storage.run_folder import CONFIG, EVENTS, name_like, valid_name
from dsgd.storage.safe_yaml import read_file
from dsgd.storage.stored_evaluation import with_current_evaluation
from dsgd.training.run import Run

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["Config", "ConfigError", "changes", "content_of", "load", "load_config", "parse", "read"]
__all__ += ["resolved"]

CHANGED_IN_PARTS = {*COMPONENTS, "task", "topology", "learning_rate"}  # an override replaces any other setting


def load_config(path: str | Path | Mapping[str, Any] | None = None, overrides: Sequence[str] = ()) -> Run:
    """Read a run from a configuration file.

    Args:
        path: A YAML file, or the same content as a mapping. Without it, `overrides` describe the whole run.
        overrides: Changes such as "n=8" and "gradient.rho=0.1", in the syntax of the command line. They keep what they
            do not name, as `Run.with_settings` does.

    Returns:
        The run, for `dsgd.train`. Its graph, data and files have been checked.

    Raises:
        ConfigError: All problems of the configuration, one line each.

    >>> from pathlib import Path
    >>> import dsgd
    >>> _ = Path("ring.yaml").write_text("{task: digits, topology: ring, n: 8}")
    >>> run = dsgd.load_config("ring.yaml", ["lr=0.3"])
    >>> run.n, run.lr
    (8, 0.3)
    """
    try:
        return load(path, overrides).run
    except ConfigError as error:
        is_unloaded = any(isinstance(problem, Unloaded) for problem in error.problems)
        if not (isinstance(path, str | Path) and is_unloaded and Path(path).with_name(EVENTS).is_file()):
            raise
        call = load_call(Path(path).parent, content_of(Path(path)))
        raise ConfigError(f"plugins: the run's code is not loaded; read it first, then use {call}.run") from None


def load(path: str | Path | Mapping[str, Any] | None, overrides: Sequence[str] = ()) -> Config:
    """Read a configuration from a file, a mapping or overrides alone, and check its graph, data and files."""
    file = Path(path) if isinstance(path, str | Path) else None
    if isinstance(path, Mapping):
        content = with_current_evaluation(plain_containers(path))
    else:
        content = content_of(file) if file else {}
    given, problems = _overridden(content, overrides)
    stem = file.stem if file else None
    values, more = attempted({"config": lambda: read(given, stem)})
    if problems or more:
        raise ConfigError(*problems, *more)
    config: Config = values["config"]
    check_run(config.run)
    return config


def _overridden(content: Mapping[str, Any], overrides: Sequence[str]) -> tuple[dict[str, Any], list[str]]:
    """Return the content with the overrides, and their problems. Its components change as by `with_settings`.

    A component that is invalid without the overrides cannot be built first, so it is only merged with them.
    """
    merged, problems = with_overrides(content, overrides)
    given, conflicts = spelled_out(merged)
    if problems or conflicts:
        return merged, problems
    named, _ = spelled_out(with_overrides({}, overrides)[0])
    if "task" in named and "model" in content:
        named.setdefault("model", {})  # without a name, it is the default model of the file's task
    original, _ = spelled_out(with_task_defaults(content))
    if task_defaults(given.get("task")) != task_defaults(content.get("task")):
        original = without(original, *_left_to_task(content))

    changed = {name: original[name] for name in named if name in original and name in CHANGED_IN_PARTS}
    components, _ = attempted(_readers(changed))
    for name, component in components.items():
        try:
            given[name] = changed_arguments(SimpleNamespace(**{name: component}), {name: named[name]})[name]
        except ValueError as error:
            given[name] = original[name]
            problems += refused(error, "").problems
    if isinstance(given.get("topology"), Mapping) and not states_n(content) and not states_n(named):
        given["topology"] = without(given["topology"], "n")  # the run's clients may set it
    return given, problems


def parse(given: Mapping[str, Any]) -> Run:
    """Create a run from plain values, as `Run.describe` returns them, without the checks of `check_run`."""
    return read(given).run


def read(given: Mapping[str, Any], stem: str | None = None) -> Config:
    """Create a configuration from plain values. Its default name is `stem`, or that of the task."""
    given = plain_containers(given)
    check_plugins(given)  # without them the names of their parts would count as unknown
    of_run = {key: value for key, value in given.items() if key not in BESIDE_RUN}
    values = collected(
        {
            "run": lambda: _run(of_run),
            "keeping": lambda: _keeping(given),
            "backend": lambda: _backend(given),
            "name": lambda: _name(given["name"]) if "name" in given else None,
        }
    )
    name = values["name"] or name_like(stem or PARTS[type(values["run"].task.data)])
    where = given.get("backend") or {}
    named = isinstance(where, str) or "name" in where, "checkpoint_every" in given
    return Config(name, values["run"], values["backend"], values["keeping"], *named)


def changes(settings: Any, overrides: Sequence[str]) -> dict[str, Any]:
    """Return the fields of a study's settings that `a=b` overrides change. Raise ConfigError for wrong ones."""
    given, problems = with_overrides({}, overrides)
    given = with_preset_components(settings, given)
    names = [f.name for f in fields(settings)]
    untouched = [name for name in names if name not in given]
    values, more = attempted(knob_readers(type(settings), given, "", {}, untouched, names))
    if problems or more:
        raise ConfigError(*problems, *more)
    return values


def backend_and_keeping(content: Mapping[str, Any], overrides: Sequence[str]) -> tuple[Backend, Keeping]:
    given, problems = with_overrides(content, overrides)
    values, more = attempted({"backend": lambda: _backend(given), "keeping": lambda: _keeping(given)})
    if problems or more:
        raise ConfigError(*problems, *more)
    return values["backend"], values["keeping"]


def _backend(given: Mapping[str, Any]) -> Any:
    refuse_stored(given.get("backend"))
    return with_typed(part(BACKENDS, "local", given.get("backend", {}), "backend"))


def content_of(path: Path) -> dict[str, Any]:
    """Read the mapping in a file.

    For that of a run folder, use the folder's copies of graph, matrix and weight files.
    """
    try:
        content = read_file(path)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    if not isinstance(content, dict):
        found = "an empty file" if content is None else f"{_kind(content)} at the top level"
        refuse(str(path), f"got {found}; expected a mapping with at least a task, such as `task: digits`")
    if path.name == CONFIG and is_run(path.parent):
        try:
            settings = stored_settings(path.parent, content)
        except Damaged as error:
            raise ConfigError(str(error)) from None
        return with_last(path.parent, settings)
    return with_current_evaluation(content)


def _kind(value: Any) -> str:
    return "a list" if isinstance(value, list) else shown(value)


def _name(given: Any) -> str:
    try:
        return valid_name(plain(str, given, "name"))
    except ConfigError:
        raise
    except ValueError as error:
        raise ConfigError(f"name: {error}") from None


def _keeping(given: Mapping[str, Any]) -> Keeping:
    special: dict[str, Read] = {
        "checkpoint_every": partial(_amount, int),
        "on_full_disk": partial(choice, ON_FULL_DISK),
    }
    special |= dict.fromkeys(("checkpoint_minutes", "final_state_mb"), partial(_amount, float))
    return Keeping(**collected({key: partial(special[key], given[key], key) for key in special if key in given}))


def _amount(kind: type, given: Any, path: str) -> Any:
    if (amount := plain(kind, given, path)) < 0:
        refuse(path, f"got {amount}; expected at least 0 (0 switches it off)")
    return amount


def _readers(given: Mapping[str, Any]) -> dict[str, Callable[[], Any]]:
    """Return the function that reads each setting of a run, or raises its ConfigError."""
    special: dict[str, Read] = {name: partial(choice, words) for name, words in settings_with(Run, "choices").items()}
    special |= settings_with(Run, "read")
    return knob_readers(Run, given, "", special, (), (*SHORT_KEYS, *BESIDE_RUN))


def _run(typed: Mapping[str, Any]) -> Run:
    given, conflicts = spelled_out(with_task_defaults(typed))
    built = {name: value for name, value in given.items() if name in CHANGED_IN_PARTS and is_dataclass(type(value))}
    values, problems = attempted(_readers(without(given, *built)))
    values |= built
    problems += conflicts
    if "task" not in given:
        problems.append(f"task: missing; expected one of {', '.join(TASKS)}")
    if "topology" in values and not states_n(given):  # the run's clients may set it
        values["topology"] = given["topology"]
    problems += _refusals(values)
    if problems:
        raise ConfigError(*problems)
    # `Run` fills in the task's defaults itself, so that they follow a later change of the task.
    run = Run(**without(values, *_left_to_task(typed)))
    vars(run)[NAMED] = named_paths(given)
    return run


def _left_to_task(typed: Mapping[str, Any]) -> list[str]:
    """Return the settings that a configuration leaves to the defaults of its task."""
    return [name for name in task_defaults(typed.get("task")) if name not in typed]


def _refusals(values: Mapping[str, Any]) -> list[str]:
    """Collect all errors that a Run raises for these values, by leaving out each value that it rejects."""
    try:
        Run(**values)
    except ValueError as error:
        (problem,) = refused(error, "", values).problems
        others = {key: value for key, value in values.items() if key != problem.setting}
        return [problem, *(_refusals(others) if len(others) < len(values) else [])]
    return []
