"""`dsgd clock`: the simulated seconds of a run on one network or several."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from dsgd.cli import output
from dsgd.cli.info.networks import networks_of, say_files
from dsgd.cli.plugins import known_parts
from dsgd.config_parsing import ConfigError, load_config
from dsgd.recording.stored.opening import stored_settings
from dsgd.recording.timing import clock, network_name, timeline_in
from dsgd.reports.network_labels import NetworkLabel, computing_notes
from dsgd.settings.description import describe
from dsgd.settings.named_network import computing_time
from dsgd.storage.input_hashes import check_inputs
from dsgd.storage.run_folder import CONFIG, has_config
from dsgd.storage.run_record import read_record
from dsgd.sweeps.results.run_store import is_program_sweep, kind_of
from dsgd.targets import SECONDS
from dsgd.training.memory.room import in_bytes


def clocked(path: Path, networks: Sequence[str], knobs: Sequence[str], overrides: Sequence[str] = ()) -> dict[str, Any]:
    """Return the seconds of a folder or a configuration on each network. Those of the first also stand at the top."""
    try:
        if path.is_file():
            run = load_config(path, overrides)
            own, steps, timeline_on = describe(run.network), [run.steps], partial(clock, run)
        elif not has_config(path) and path.is_dir() and (kind_of(path) or is_program_sweep(path)):
            raise ConfigError(f"{path}: got several runs; expected the folder of one, or dsgd table with --network")
        else:
            record = read_record(path)
            check_inputs(path)
            own, timeline_on = stored_settings(path).get("network"), partial(timeline_in, record)
            steps = [row["step"] for row in record.rows if "diverged" not in row and row["step"] <= record.steps]
        chosen = networks_of(networks, knobs, own)
        with known_parts(None if path.is_file() else path / CONFIG, "dsgd.clock(result, network)"):
            timelines = [timeline_on(network) for network in chosen]
    except ConfigError:
        raise
    except (ValueError, OSError) as error:
        raise ConfigError(str(error)) from None
    for one in timelines:
        say_files(one.network)
    each = [
        {
            "network": network_name(one.network),
            SECONDS: one.at(one.steps),
            "seconds_a_step": one.at(one.steps) / one.steps if one.steps else None,
            "computing": computing_time(one.network),
            "parameters": describe(one.network),
            "measurements": [{"step": step, SECONDS: one.at(step)} for step in steps],
        }
        for one in timelines
    ]
    totals = {"run": str(path), "steps": timelines[0].steps, "bytes_sent": int(timelines[0].bytes_sent[-1])}
    return totals | {"network": each[0]["network"], SECONDS: each[0][SECONDS], "networks": each}


def described(found: Mapping[str, Any]) -> str:
    """Format the run's steps and bytes, and a line for each network."""
    heads = ("network", SECONDS, "seconds_a_step")
    lines = [heads, *([output.cell(one[name]) for name in heads] for one in found["networks"])]
    title = f"{found['run']}: {found['steps']:,} steps, {in_bytes(found['bytes_sent'])} sent"
    notes = computing_notes(NetworkLabel(one["network"], one["computing"]) for one in found["networks"])
    return "\n".join([title, output.columns(lines), *notes])
