"""Read runs from their folders as `Results`, by the settings in which they differ."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.reports.part_names import COMPRESSOR, NETWORK, OF_MESSAGES, with_named_parts
from dsgd.reports.settings import differences, of_the_run, short, with_whole_lists
from dsgd.storage.files import json_in
from dsgd.storage.run_record import CONFIG, read_record
from dsgd.study.analysis.arms import RATE, rate_in
from dsgd.study.analysis.results import Key, Results
from dsgd.training.settings.problems import ConfigError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from dsgd.storage.run_record import Record

SWEEP = "sweep.json"  # the file that marks the folder of `dsgd run` with several values
EQUIVALENCE = "equivalence.json"  # marks that of `dsgd equivalence`, and holds its findings at the end


def load_runs(*folders: str | Path) -> Results:
    """Return the measurements of recorded runs, by the settings in which they differ.

    With `found = load_runs("runs/graphs")`, `found.final("consensus_distance", graph="ring")` has the last value of
    each run on a ring.

    Args:
        folders: Folders of runs, of sweeps (of `dsgd run` or `dsgd.sweep`) or of studies.

    Returns:
        The history of each run, under a key of its settings.

    Raises:
        ConfigError: A folder holds no run, or no finished one.
    """
    return results_of([_ended(run) for folder in folders for run in runs_in(Path(folder), ("ok", "diverged"))])


def runs_in(folder: Path, ended: Sequence[str] = ("ok",)) -> list[Path]:
    """Return the folder of a run itself, or those of the finished runs of a sweep or a study.

    Args:
        folder: The folder.
        ended: How the runs of a sweep may have ended.

    Raises:
        ConfigError: There is no run, or no finished one.
    """
    if (folder / CONFIG).is_file() or not (folder / "runs").is_dir():
        return [folder]
    runs = _listed(folder / SWEEP, ended) if (folder / SWEEP).is_file() else sorted((folder / "runs").iterdir())
    if finished := [run for run in runs if (run / "summary.json").is_file()]:
        return finished
    raise ConfigError(f"{folder}: got no finished run; expected at least one: continue the runs first")


def _listed(file: Path, ended: Sequence[str]) -> list[Path]:
    """Return the finished runs of a sweep's last command. The folder may have been moved since."""
    try:
        return [
            file.parent / "runs" / Path(row["folder"]).name for row in json_in(file)["runs"] if row["status"] in ended
        ]
    except (OSError, ValueError) as error:
        raise ConfigError(str(error)) from None
    except (KeyError, TypeError):
        raise ConfigError(
            f"{file}: got a file that lists no runs; expected the folder of a run or of a sweep"
        ) from None


def _ended(folder: Path) -> Record:
    """Return the record of a run that is finished, or ends with a row that says when it diverged."""
    try:
        record = read_record(folder)
    except (OSError, ValueError) as error:
        raise ConfigError(str(error)) from None
    if (after := record.summary.get("diverged_after")) is not None:
        if not record.rows or "diverged" not in record.rows[-1]:
            record.rows.append({"step": after, "diverged": 1.0})
    elif record.status != "ok":
        raise ConfigError(f"{folder}: got a run that is {record.status}; expected a finished one: continue it first")
    return record


def comparable(record: Record) -> Record:
    """Return the record with the parameters that its parts have gained since, so that they tell no runs apart."""
    # The registry loads networkx and scipy, which `import dsgd.study` must not.
    from dsgd._compat.stored_configs import completed, completed_part
    from dsgd.backends import BACKENDS

    config = completed(record.config)
    if "backend" in config:
        config["backend"] = completed_part(config["backend"], BACKENDS)
    return replace(record, config=config)


def all_comparable(records: Sequence[Record]) -> list[Record]:
    """Return comparable records. A folder names a compressing algorithm by a word if it has the default compressor."""
    algorithms = [record.config.get("algorithm") for record in records]
    spelled = [one.get("name") for one in algorithms if isinstance(one, dict) and "compressor" in one]
    return [
        comparable(replace(record, config=record.config | {"algorithm": {"name": one}}) if one in spelled else record)
        for record, one in zip(records, algorithms, strict=True)
    ]


def results_of(records: Sequence[Record]) -> Results:
    """Return the histories of the runs. Runs with equal settings are told apart by `folder`."""
    configs = [record.config for record in all_comparable(records)]
    differing = of_the_run(differences(configs)[0])
    # Programs select runs by single parts, as in flip="flip". A reader wants one column for the list.
    whole, following = with_whole_lists(differing, configs), _following(differing, configs)
    named = _with_networks_in_full(with_named_parts(whole, configs), configs)
    found = {
        key.shown_as(shown)
        .followed_by({name: values[i] for name, values in following.items()})
        .joining(_joined(named, differing, i)): records[i]
        for i, (key, shown) in enumerate(zip(_keys(records, differing), _keys(records, named), strict=True))
    }
    return Results(
        {key: record.rows for key, record in found.items()}, {key: (record.path, None) for key, record in found.items()}
    )


def _with_networks_in_full(
    named: dict[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]
) -> dict[str, Sequence[Any]]:
    """Name each network with what it changes of its preset, as an axis does, if that tells all networks apart."""
    if NETWORK not in named:
        return named
    from dsgd.study.analysis.networks import name_of_network

    names = [None if config.get(NETWORK) is None else name_of_network(config[NETWORK]) for config in configs]
    return named | {NETWORK: names} if len({*names}) == len({*map(repr, named[NETWORK])}) else named


def _joined(
    named: Mapping[str, Sequence[Any]], differing: Mapping[str, Sequence[Any]], run: int
) -> dict[str, dict[str, Any]]:
    """Return a run's single settings of each part that `named` has as one text, all by their short names."""
    return {
        short(part, named): {
            short(name, differing): _value(values[run])
            for name, values in differing.items()
            if f"{name}.".startswith(f"{part}.")
        }
        for part in (NETWORK, *OF_MESSAGES, COMPRESSOR)
        if part in named
    }


def _following(differing: Mapping[str, Sequence[Any]], configs: Sequence[Mapping[str, Any]]) -> dict[str, list[Any]]:
    """Return the settings that others decide, by their short names, with a value for each run.

    These are the learning rate if each arm has only one, and a part's parameter if each kind of part has only one.
    """

    def is_decided(name: str, by: Sequence[str]) -> bool:
        arms = [repr([differing[other][i] for other in by]) for i in range(len(configs))]
        return len({*zip(arms, map(repr, differing[name]), strict=True)}) == len({*arms})

    rates = [name for name in differing if name.startswith("learning_rate.") and name.endswith("lr")]
    arm = [name for name in differing if name not in rates and short(name, [name]) != "seed"]
    found = {}
    for name, values in differing.items():
        parts = [part for part in differing if part.endswith(".name") and name.startswith(part.removesuffix("name"))]
        if not name.endswith(".name") and is_decided(name, arm if name in rates else parts):
            found[short(name, differing)] = [*map(_value, values)]
    if configs and RATE not in differing and (rate := rate_in(configs[0])) is not None:
        found[short(RATE, [*differing, RATE])] = [rate] * len(configs)
    return found


def _keys(records: Sequence[Record], differing: Mapping[str, Sequence[Any]]) -> list[Key]:
    names = {name: short(name, differing) for name in differing}
    keys = [Key(**{names[name]: _value(values[i]) for name, values in differing.items()}) for i in range(len(records))]
    if len(set(map(str, keys))) < len(keys):
        keys = [Key(**dict(key.settings), folder=str(record.path)) for key, record in zip(keys, records, strict=True)]
    return keys


def _value(value: Any) -> Any:
    """Return a setting's value as one that can be a key."""
    return tuple(map(_value, value)) if isinstance(value, list) else str(value) if isinstance(value, dict) else value
