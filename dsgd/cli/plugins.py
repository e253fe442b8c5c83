"""Load the files given by `--plugin`, `--model`, `--data` and `--loss`, and report those that changed since a run."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence  # typer reads the types of what it calls
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dsgd.cli.output import say
from dsgd.errors import ConfigError
from dsgd.provenance.plugins import SETTINGS, files_of, loaded, options_for, part_name


def load_plugins(files: Sequence[Path] | None) -> Sequence[Path] | None:
    """Run the plug-in files while the command line is parsed, so that later options know their parts."""
    if files:
        from dsgd.config_parsing.plugins import load_plugin

        for file in files:
            load_plugin(file)
    return files


def load_code(model: str | None, data: str | None, loss: str | None, run_dir: Path | None = None) -> dict[str, str]:
    """Load the files of `--model`, `--data` and `--loss` as plug-ins; return the name of each part by its option.

    Raises:
        ConfigError: A value or its file is wrong, or the run in `run_dir` has another model or other data.
    """
    from dsgd.config_parsing import content_of
    from dsgd.config_parsing.plugins import check_plugins, load_plugin, uses_part

    given = {"model": model, "data": data, "loss": loss}
    names = {}
    for path, parts in files_of({option: value for option, value in given.items() if value is not None}):
        load_plugin(path, parts)
        names.update({option: part_name(str(path), name) for option, name in parts})
    if names and run_dir and (file := config_file(run_dir)) != run_dir:
        check_plugins(config := content_of(file))
        for option in (option for option, name in names.items() if not uses_part(config, name)):
            raise ConfigError(f"--{option}: got {names[option]}, which {run_dir} does not use; leave it out")
    return names


def config_file(path: Path) -> Path:
    """Return the configuration file that an argument names. The folder of a run stands for its config.yaml."""
    inside = path / "config.yaml"
    return inside if inside.is_file() else path


def with_code(
    config: Mapping[str, Any], overrides: Sequence[str], model: str | None, data: str | None, loss: str | None
) -> list[str]:
    """Load the files of these three options; return the overrides, behind those that choose their parts."""
    from dsgd.config_parsing.plugins import uses_part

    names, choosing = load_code(model, data, loss), []
    overrides = typed_overrides(overrides)
    for option, name in names.items():
        key = SETTINGS[option]
        if any(name in word for word in overrides):  # as in the sweep model=mlp,model.py:Net
            continue
        if rival := next((word for word in overrides if word.startswith((f"{key}=", f"{key}.name="))), None):
            raise ConfigError(f"--{option}: got {name} beside {rival}; expected one of them")
        if uses_part(config, name):
            continue
        # The parameters of another model or data set go with it, but the partition stays.
        section = config[key] if isinstance(config.get(key), dict) else {}
        kept = {knob: value for knob, value in section.items() if knob == "partition" or "name" not in section}
        choosing.append(f"{key}={json.dumps({'name': name, **kept}, ensure_ascii=False) if kept else name}")
    return [*choosing, *overrides]


def typed_overrides(overrides: Sequence[str]) -> list[str]:
    """Return the overrides without those that only repeat `--model` and `--data`."""
    implied = [f"{SETTINGS[option]}={part_name(one.file, name)}" for one in loaded() for option, name in one.parts]
    return [word for word in overrides if word not in implied]


def recorded_options(config: Mapping[str, Any]) -> list[str]:
    """Return the command-line arguments that load the files which a stored configuration names."""
    files = (one for one in config.get("plugins", ()) if isinstance(one, dict) and "file" in one)
    each = (options_for(str(one["file"]), [(key, one[key]) for key in SETTINGS if key in one]) for one in files)
    return [word for words in each for word in words]


def warn_of_changes(config: Mapping[str, Any]) -> None:
    """Warn about plug-ins that changed since the configuration was written."""
    from dsgd.recording.stored.comparison import changed_plugins

    for changed in changed_plugins(config.get("plugins")):
        say(f"warning: {changed}")


@contextmanager
def known_parts(file: str | Path | None, in_python: str, overrides: Sequence[str] = ()) -> Iterator[None]:
    """Say what to do if a recorded run has a part that dsgd does not know, such as a Python function as the model.

    Args:
        file: The configuration file that the block reads. Errors in one that no run recorded stay as they are.
        in_python: The call that does in Python what the command does.
        overrides: The block's overrides. Errors in the parts that they replace stay too.
    """
    from dsgd.config_parsing import content_of
    from dsgd.config_parsing.program_parts import program_parts
    from dsgd.storage.run_folder import EVENTS

    try:
        yield
    except ConfigError as error:
        config = config_file(Path(file or ""))
        if not file or config.name != "config.yaml" or not config.with_name(EVENTS).is_file():
            raise
        replaced = {word.partition("=")[0].strip().removesuffix(".name") for word in overrides}
        own = [key for key in program_parts(content_of(config)) if key not in replaced]
        others = [one for one in error.problems if one.setting not in own]
        if len(others) == len(error.problems):
            raise
        remedy = f"use {in_python} in Python, or train with a component that a plug-in registers (--plugin)"
        got = "a component" if len(own) == 1 else "components"
        raise ConfigError(f"{', '.join(own)}: got {got} that only your program has; {remedy}", *others) from error
