"""`dsgd.load`: open one finished run, alone in its folder or among those of a sweep."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.errors import ConfigError, InputError
from dsgd.recording import into_folder
from dsgd.storage.run_folder import has_config
from dsgd.sweeps.results.loading import load_runs
from dsgd.sweeps.results.run_store import holds_runs

if TYPE_CHECKING:
    from dsgd.training.results.result import Result
    from dsgd.training.run import Run


def load(
    folder: str | Path,
    run: Run | str | None = None,
    *,
    model: Any = None,
    task: Any = None,
    data: Any = None,
    loss: Any = None,
    plugins: str | Path | Sequence[str | Path] = (),
    **settings: Any,
) -> Result:
    """Load the result of a finished run from its folder.

    The run may come from Python or the command line. dsgd executes only the custom code that you pass here. Settings
    select one run of a sweep, as in `dsgd.load("runs/graphs", model=Net, topology="ring", seed=0)`.

    Args:
        folder: The folder of a run, a sweep or an equivalence.
        run: The whole run, in place of `model`, `task`, `loss` and `plugins`. It must have the model and the data that
            were trained. If it has a network, the history gets that network's simulated wall-clock time. A name
            selects among the named runs of a sweep.
        model: A custom model, for `Result.model`: its class, a function that builds it, a module, or "FILE.py:NAME".
            It needs the trained parameters' names and shapes. dsgd passes it the arguments that the run recorded as
            settings, such as `model.width=64` on the command line.
        task: Custom data, for `Result.measure` and `Result.probe`: anything that `Run` takes, or "FILE.py:NAME". A
            dataset's name selects among the runs of a sweep.
        data: An alias of `task` for custom data.
        loss: A custom loss, for `Result.measure` and `Result.probe`: anything that `Run` takes, or "FILE.py:NAME".
        plugins: The files of `--plugin`. Their components stay registered, as after an import.
        settings: The settings that select one run of many, as for `Results.select`.

    Returns:
        A `Result`, as `dsgd.train` returns it. For a diverged run dsgd warns: its history ends with the row
        `diverged`, and `params` and `model()` raise.

    Raises:
        ConfigError: The folder holds no finished run with these settings, or several; or it does not fit `run`.

    >>> import dsgd
    >>> _ = dsgd.train(task="digits", topology="ring", n=4, steps=5, out="runs/ring")
    >>> result = dsgd.load("runs/ring")
    >>> result.history[-1]["step"]
    5
    >>> model = result.model()
    """
    path = Path(folder)
    if data is None and not is_dataset_name(task):
        data = task
    elif task is not None:
        settings["task"] = task
    code = {name: one for name, one in (("model", model), ("data", data), ("loss", loss)) if one is not None}
    files = [plugins] if isinstance(plugins, str | Path) else [*plugins]
    if isinstance(run, str) and holds_runs(path):
        settings["run"] = run
        run = None
    if isinstance(run, str) or (run is not None and not hasattr(run, "batch_size")):
        raise ConfigError(f"run: got {type(run).__name__}; expected a dsgd.Run: pass a model as model=")
    if run is not None and (code or files):
        raise ConfigError(f"{next(iter(code), 'plugins')}: got it beside a run; expected only one of them")
    if holds_runs(path):
        for name in ("model", "loss"):  # as in the sweep model=mlp,cnn
            if isinstance(code.get(name), str) and ".py" not in code[name]:
                settings[name] = code.pop(name)
        path = _selected(path, settings, code)
    elif settings and has_config(path):
        wanted = "model, task, loss or plugins: settings select among the runs of a sweep"
        raise ConfigError(f"{next(iter(settings))}: got it for the single run {path}; expected {wanted}")
    if run is not None:
        return into_folder.load(path, run)
    return into_folder.result_in(path, None, code, files)


def is_dataset_name(task: Any) -> bool:
    """True for a `task` that selects among the runs of a sweep, and brings no custom data."""
    return isinstance(task, str) and ".py" not in task


def _selected(folder: Path, settings: Mapping[str, Any], code: Mapping[str, Any]) -> Path:
    """Return the folder of the one run with these settings. In a sweep over models, the user's model selects too."""
    runs = load_runs(folder).select(**settings)
    for name in code:
        own = str(getattr(code[name], "__name__", code[name])).rpartition(":")[2]
        for value in {value for key in runs for _, value in key.settings if str(value).rpartition(":")[2] == own}:
            with suppress(InputError):
                runs = runs.select(**{"task" if name == "data" else name: value})
    first, *others = runs
    if others:
        example = {name: value for name, value in first.settings if any(key[name] != value for key in others)}
        example.pop("plugins", None)  # `load` takes it for files
        spelled = [
            f"{name}={value!r}" if name.isidentifier() else f"**{ {name: value} }" for name, value in example.items()
        ]
        remedy = f"add {', '.join(spelled)}" if spelled else f"load its own folder, {runs._recorded[first][0]}"
        raise ConfigError(
            f"{folder}: got {len(runs)} runs (did you mean dsgd.load_runs({str(folder)!r})?); expected the settings of "
            f"one: {remedy}, for example"
        )
    return runs._recorded[first][0]
