"""The finished runs of a study in one file, so that it can continue on another machine.

`runs.jsonl` in a study's folder has a line for each finished run: its measurements, configuration and machine, without
the trained models. A folder that contains this file alone is a study in which these runs are finished.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd.errors import InputError
from dsgd.storage.files import json_in, json_of, rows_of, write_atomically
from dsgd.storage.locks import LINK, LOCK
from dsgd.storage.run_folder import (
    IDENTITY,
    METRICS,
    TRAFFIC,
    has_summary,
    read_config,
    read_environment,
    read_history,
    to_json,
    valid_name,
    write_config,
    write_summary,
)
from dsgd.sweeps.results.run_store import RESULTS, read_contents

FILE = "runs.jsonl"
NOT_CARRIED = ("run_dir", "metrics")  # a path, and the last of the rows


def is_carried(study: Path) -> bool:
    """True if a folder contains the file alone, or with runs from an unpacking that was interrupted."""
    names = {path.name for path in study.iterdir()} if study.is_dir() else set()
    return FILE in names and names <= {FILE, "runs", LOCK, LINK}


def pack(study: Path) -> None:
    """Write the finished runs of a study's folder into its file."""
    lines = []
    for run in sorted((study / "runs").glob("*")):
        with suppress(OSError, ValueError, KeyError):  # not finished, or damaged: the run will be trained again
            if (found := read_contents(run)).state in RESULTS:
                lines.append(to_json(_carried(run, found.summary)))
    if lines:
        write_atomically(study / FILE, "".join(f"{line}\n" for line in lines))


def unpack(study: Path) -> None:
    """Create the folders of the runs in the study's file.

    Raises:
        ValueError: The file is damaged; the message names the line.
    """
    for number, text in enumerate(rows_of(study / FILE), start=1):
        where = f"{study / FILE}, line {number}"
        line = json_of(text, where)
        try:
            run = study / "runs" / valid_name(line["run"])
            if not has_summary(run):
                _create(run, line)
        except (KeyError, TypeError, IndexError, AttributeError, InputError) as error:
            raise InputError(f"{where}: got a line that is no run ({error}); expected one that dsgd wrote") from None


def histories_in(file: Path) -> dict[str, list[dict[str, Any]]]:
    """Return the measurements of the runs in such a file, by their labels. This needs none of the runs' data.

    Raises:
        ValueError: The file is damaged, or has two runs with one label, as after an edit of the study.
    """
    found = {}
    for number, text in enumerate(rows_of(file), start=1):
        line = json_of(text, where := f"{file}, line {number}")
        try:
            label, rows = line["summary"]["label"], line["rows"]
        except (KeyError, TypeError) as error:
            raise InputError(f"{where}: got a line that is no run ({error}); expected one that dsgd wrote") from None
        if label in found:
            raise InputError(f"{where}: got a second run {label!r}; expected each label once")
        found[label] = rows
    return found


def _carried(run: Path, summary: dict[str, Any]) -> dict[str, Any]:
    return {
        "run": run.name,
        "summary": {name: value for name, value in summary.items() if name not in NOT_CARRIED},
        "env": read_environment(run),
        # The backend may have the address of a cluster.
        "config": {name: value for name, value in read_config(run).items() if name != "backend"},
        "rows": read_history(run),
        # Without it, nothing shows which loss and which sampling rule the run had.
        **({"identity": json_in(run / IDENTITY)} if (run / IDENTITY).is_file() else {}),
        # The clock cannot make it again where the messages depend on the training.
        **({"traffic": json_in(run / TRAFFIC)} if (run / TRAFFIC).is_file() else {}),
    }


def _create(run: Path, line: dict[str, Any]) -> None:
    """Write the folder's files, the summary last, which marks the run as finished."""
    texts = {
        "env.json": to_json(line["env"], indent=2) + "\n",
        **({IDENTITY: to_json(line["identity"]) + "\n"} if "identity" in line else {}),
        METRICS: "".join(f"{to_json(row)}\n" for row in line["rows"]),
        **({TRAFFIC: to_json(line["traffic"])} if "traffic" in line else {}),
    }
    shutil.rmtree(run, ignore_errors=True)
    run.mkdir(parents=True)
    for name, text in texts.items():
        write_atomically(run / name, text)
    write_config(run, line["config"])
    write_summary(run, {**line["summary"], "metrics": line["rows"][-1]})
