"""Decide if a folder holds the run at hand, and name what differs if it does not."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from dsgd.data.changes import files_of
from dsgd.errors import ConfigError, UserError
from dsgd.introspection.digests import HASHED, UNREADABLE
from dsgd.introspection.digests_0_2 import former_digests
from dsgd.recording.display.console import say
from dsgd.recording.identity import (
    CODE,
    DATA,
    FILES,
    SOURCES,
    Numbers,
    Parts,
    agree,
    algorithm_parts,
    has_other_validation,
    numbers_of,
    parts_of,
    recorded_identity,
)
from dsgd.recording.job import BESIDE_RUN
from dsgd.recording.known_faults import ignored_activation, is_former, read_differently, with_recorded_loss
from dsgd.recording.sampling_rule import with_recorded_sampling
from dsgd.storage.later_settings import LATER_SETTINGS
from dsgd.storage.run_folder import (
    CONFIG,
    check_format,
    has_config,
    jsonable,
    read_config,
    read_summary,
    steps_of,
    unit_of,
)
from dsgd.training.provenance.fingerprint import own_files, without_network
from dsgd.training.provenance.old_tables import recorded_config
from dsgd.training.provenance.own_parts import described, own_parts
from dsgd.training.provenance.stored_configs import completed
from dsgd.training.run import Run
from dsgd.training.settings.named_network import network_decides
from topologies.networks import AS_IN_0_4, EDGES

if TYPE_CHECKING:
    from collections.abc import Collection
    from pathlib import Path

NAMED = 4  # differences in a message
ABSENT = "nothing"
# The parts of dsgd's own wrapper around `--model` that differ since 0.4. They say nothing of the user's model.
OF_WRAPPER = re.compile(r"build\(\)\.(filled(\[\d+\])?|knobs\[\d+\]\[2\]\.hash)")
WEIGHTS_ALONE = ". dsgd.load(folder, model=...) loads the weights into any module with their names and shapes"
OTHER_NUMBERS = (
    "model: a trial gives other losses or gradients, so something that it reads has changed, such as a file, a "
    "package, or random numbers without a seed"
)


def run_in(path: Path) -> Run | None:
    """Return the run that a folder describes; None if it has parts of the user's own without a name."""
    try:
        settings = _settings_in(path)
        recorded = recorded_config(path / CONFIG, settings)
        copied = [name for name in ("network", "links") if recorded.get(name) != settings.get(name)]
        if copied or EDGES in _leaves({"network": settings.get("network")}).values():  # these need the graph's nodes
            settings |= {name: recorded[name] for name in (*copied, "topology")}
        return Run(**settings)
    except UserError:
        return None


def in_unit_of(path: Path, run: Run) -> Run:
    """Return the run with its length in steps or in epochs, as the folder has it: a run keeps its way of measuring."""
    kept, given = unit_of(_settings_in(path)), unit_of(run.settings())
    if kept != given and "seconds" in (kept, given):
        raise ConfigError(f"{given}: got {getattr(run, given)}; expected {kept}, by which {path} has its length")
    by_epochs = kept == "epochs"
    if by_epochs == (run.epochs is not None):
        return run
    return replace(run, epochs=run.epoch.shortest_for(run.steps) if by_epochs else None)


def length_given(run: Run) -> str:
    """Begin an error on a run's length, which goes on with the steps that are expected."""
    unit = unit_of(run.settings())
    return f"{unit}: got {getattr(run, unit)}" + ("" if unit == "steps" else f", which are {run.steps} steps")


def _has_result(path: Path) -> bool:
    try:
        return read_summary(path)["status"] == "ok"
    except (OSError, ValueError):
        return False


def refuse_another_run(path: Path, run: Run) -> None:
    """Raise ConfigError, naming what differs, if the folder holds another run, or this one with more steps."""
    check_format(path)
    run, kept, recorded = without_network(run), _completed_in(path, run), recorded_identity(path)
    length = getattr(run, unit := unit_of(run.settings()))
    # Budgets that differ may come to the same steps.
    long_enough = kept[unit] is not None and run.steps >= (steps_of(path) or run.steps)
    grown: dict[str, Any] = {unit: length} if long_enough else {}
    if run.plain and not _has_result(path):  # the way on after a GPU error
        grown.update(plain=True, compile=False)
    settings = _differing(_leaves(kept | grown), _leaves(_settings_of(run)))
    # dsgd 0.3 recorded neither the names of a networkx graph nor its way of reading files.
    written = _leaves(_settings_in(path))
    settings = {
        name: pair
        for name, pair in settings.items()
        if name in written or not name.endswith((".annotations", ".legacy"))
    }
    if settings.get("network.legacy") == (False, AS_IN_0_4):  # set by `recorded_run`
        del settings["network.legacy"]
    # The folder names its own copies of files.
    if settings and grown and (there := run_in(path)) and _is_same(path, replace(there, **grown), run):
        settings = {name: pair for name, pair in settings.items() if name.endswith(".annotations")}  # not part of ==
    own, parts = own_parts(run), dict[str, str]()
    if recorded is None:
        for part in own:
            if (key := f"{part.place}.sha256") in settings and is_former(part, settings[key][0], path):
                del settings[key]
    else:
        # A digest from when the run was made decides for its part. Metrics change no training, and may read a clock.
        settled = {part.place for part in own if part.sha256 and f"{part.place}.sha256" not in settings}
        now = {place: named for place, named in parts_of(run).items() if place not in settled}
        for place in filter(recorded.parts.__contains__, now):
            if not place.startswith("metrics") and (found := _of_place(run, place, recorded.parts, now)):
                parts |= found
                settings.pop(f"{place}.sha256", None)
    differences = [*(_sentence(name, *pair) for name, pair in settings.items()), *parts.values()]
    data = [] if differences else changed_data(path, run)
    differences = differences or data
    if not differences and recorded and not _gives_numbers(path, run, recorded.numbers):
        differences = [OTHER_NUMBERS]
    if differences:
        raise ConfigError(
            f"out: got {path}, which holds another run ({_listed(differences)}); expected the folder of this one, or a "
            f"new one{why_data_differ(path, run) if data else ''}"
        )
    warn_of_unrecorded_algorithm(path, run)


def _is_same(path: Path, stored: Run, run: Run) -> bool:
    return without_network(with_recorded_sampling(path, stored, warns=False)) == run


def _gives_numbers(path: Path, run: Run, kept: Numbers) -> bool:
    return agree(kept, numbers_of(with_recorded_loss(path, run, warns=False)))


def refuse_other_numbers(path: Path, run: Run, kept: Numbers) -> None:
    """Raise ConfigError if the run's module gives other numbers than those of a folder or checkpoint."""
    if kept and not agree(kept, numbers_of(run)):
        raise ConfigError(f"{path} is of another run ({OTHER_NUMBERS}); put back what it was, or run anew")


def edited_sources(path: Path, run: Run) -> list[str]:
    """List the user's Python files that have changed since the folder was created, as far as it has recorded them."""
    recorded = recorded_identity(path)
    kept = recorded.parts.get(SOURCES, {}) if recorded else {}
    kept_code = recorded.parts.get(CODE, {}) if recorded else {}
    code = dict(own_files(run, comments=False))
    edited = [name for name, sha256 in dict(own_files(run)).items() if kept.get(name, sha256) != sha256]
    return [name for name in edited if kept_code.get(name) != code[name]]


def refuse_another_model(path: Path, run: Run, saved: Collection[str], needs_data: bool = True) -> None:
    """Raise ConfigError, naming what differs, if the folder's replicas were trained as another model or on other data.

    What may differ without changing the trained model is a warning.

    Args:
        path: The run's folder.
        run: The run in whose model the replicas will be loaded.
        saved: The names of the tensors that the folder holds. Their initial values may differ.
        needs_data: If False, other examples are only a warning where an earlier release may have read them differently.
    """
    run, kept, recorded = without_network(run), _completed_in(path, run), recorded_identity(path)
    model = next((part for part in own_parts(run) if part.place == "model"), None)
    ours = _settings_of(run)
    settings = _differing(_leaves({"model": kept.get("model")}), _leaves({"model": ours["model"]}))
    other_digest = settings.pop("model.sha256", None)
    copies = {str(file) for file in run.files() if path.resolve() in file.resolve().parents}  # the folder's own
    settings = {name: pair for name, pair in settings.items() if str(pair[1]) not in copies}
    if settings and (there := run_in(path)) and there.model == run.model:
        settings = {}
    differences, doubts = [_sentence(name, *pair) for name, pair in settings.items()], []
    data = changed_data(path, run)
    if recorded is None:
        # The digest of 0.2.0 does not tell other initial weights, which do no harm here, from another model.
        if model and other_digest and other_digest[0] not in former_digests(model.sha256 or ""):
            doubts.append("model: its initial weights or its code differ")
    else:
        now = parts_of(run)
        if data and DATA in now and DATA in recorded.parts:
            data = [*_of_place(run, DATA, recorded.parts, now).values()] or data
        if model and "model" in recorded.parts and (other_digest or model.sha256 is None):
            for name, sentence in _of_place(run, "model", recorded.parts, now).items():
                inside = name.removeprefix("model.")
                if now["model"].get(inside, "").startswith(UNREADABLE):
                    doubts.append(sentence)
                elif inside not in saved and inside.rpartition(".")[2] != "training":
                    differences.append(sentence)
        same = not differences and not data and kept == ours
        if same and not _gives_numbers(path, run, recorded.numbers):
            doubts.append(OTHER_NUMBERS)
    if data and not differences and not needs_data and (why := why_data_differ(path, run)):
        say(f"warning: {path} was trained on other data ({_listed(data)}){why}")
    elif differences or data:
        raise ConfigError(
            f"{path}: got another model or other data than the run was trained with ({_listed(differences + data)}); "
            f"expected the same: put them back{why_data_differ(path, run) if data else WEIGHTS_ALONE}"
        )
    if doubts:
        say(f"warning: {path} may have been trained with another model ({_listed(doubts)})")


def distinct_folders(runs: Mapping[str, Run], folders: Mapping[str, Path]) -> dict[str, Path]:
    """Return each run's folder, or `FOLDER-2` and so on if a run with other numbers has it, on disk or among these."""
    taken: dict[Path, Numbers] = {}
    found = {}
    for label, run in runs.items():
        numbers, folder, again = numbers_of(run), folders[label], 1
        while (
            ignored_activation(folder, run)
            or has_other_validation(folder, run)
            or _algorithm_in(folder, run) not in ({}, algorithm_parts(run))
            or (numbers and not agree(taken.setdefault(folder, _numbers_in(folder) or numbers), numbers))
        ):
            again += 1
            folder = folder.with_name(f"{folders[label].name}-{again}")
        found[label] = folder
    return found


def _algorithm_in(path: Path, run: Run) -> dict[str, str]:
    with suppress(OSError, ValueError):
        if algorithm_parts(run) and (recorded := recorded_identity(path)):
            return recorded.parts.get("algorithm", {})
    return {}


def warn_of_unrecorded_algorithm(path: Path, run: Run) -> None:
    """Warn if a folder is reused although it has not recorded the code of the run's custom algorithm."""
    if algorithm_parts(run) and has_config(path) and not _algorithm_in(path, run):
        say(
            f"warning: {path}: the code of the algorithm {run.algorithm} is not recorded, so the results are stale if "
            "you have edited it; in that case, train in a new folder"
        )


def _numbers_in(path: Path) -> Numbers:
    try:
        recorded = recorded_identity(path)
    except (OSError, ValueError):
        return (None,)  # damaged numbers equal none
    return recorded.numbers if recorded else ()


def _settings_in(path: Path) -> dict[str, Any]:
    return {name: value for name, value in read_config(path).items() if name not in BESIDE_RUN}


def _completed_in(path: Path, run: Run) -> dict[str, Any]:
    """Return the folder's settings as this release would have written them, without a network that may change."""
    settings = LATER_SETTINGS | _settings_in(path)
    # One that decides keeps the names that its tables were given, as a graph's file does.
    network = read_config(path).get("network") if network_decides(settings, run) else None
    return completed(settings | {"network": network})


def _settings_of(run: Run) -> dict[str, Any]:
    # Completed like a folder's, since a user's class may have the name of a registered part.
    return completed(jsonable(described(run)))


def changed_data(path: Path, run: Run) -> list[str]:
    """Return a sentence if a finished run had other data, which its configuration may name by a file alone."""
    run = with_recorded_sampling(path, run, warns=False)
    with suppress(FileNotFoundError):
        kept = read_summary(path).get("data_sha256")
        if kept and kept != run.task.data.load().sha256:
            named = ", ".join(files_of(run.task.data)) or described(run)["task"]["name"]
            return [f"task: the examples of {named} differ"]
    return ["task: the validation examples differ"] if has_other_validation(path, run) else []


def name_data(run: Run) -> str:
    """Name a run's data for a message: by their files, or else by the innermost data set."""
    task = described(run)["task"]
    while isinstance(task.get("source"), dict):
        task = task["source"]
    return f"the examples of {', '.join(files_of(run.task.data)) or task.get('name')}"


def name_inputs(run: Run) -> str:
    """List a run's data and its other files, for a message."""
    return ", ".join([name_data(run), *map(str, run.files())])


def why_data_differ(path: Path, run: Run) -> str:
    """Return sentences to end a message on other examples with, if the release may be their cause; else empty."""
    doubt = read_differently(path, run)
    return doubt and f". {doubt}"


def _of_place(run: Run, place: str, kept: Parts, now: Parts) -> dict[str, str]:
    """Return a sentence for each part that differs at one place of the configuration, by its name."""
    differing = _differing(kept[place], now[place])
    differing = {name: pair for name, pair in differing.items() if not OF_WRAPPER.fullmatch(name)}
    if place == FILES:
        files = {str(number): file for number, file in enumerate(run.files())}
        return {f"{FILES}.{name}": f"the file {files[name]} differs" for name in differing if name in files}
    named = {f"{place}.{name}" if name else place: pair for name, pair in differing.items()}
    return {name: _sentence(name, *pair) for name, pair in named.items()}


def _differing(kept: Mapping[str, Any], now: Mapping[str, Any]) -> dict[str, tuple[Any, Any]]:
    """Return the folder's value and the present one where they differ. Names that both have come first."""
    names = sorted({**now, **kept}, key=lambda name: name not in kept or name not in now)
    pairs = {name: (kept.get(name, ABSENT), now.get(name, ABSENT)) for name in names}
    return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}


def _leaves(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Flatten a configuration to names such as `augment[0].sha256`, which are the places of own parts."""

    def within(name: str, value: Any) -> Iterator[tuple[str, Any]]:
        if isinstance(value, dict) and value:
            for key, item in value.items():
                yield from within(f"{name}.{key}", item)
        elif isinstance(value, list) and any(isinstance(item, dict) for item in value):
            for index, item in enumerate(value):
                yield from within(f"{name}[{index}]", item)
        else:
            yield name, value

    return dict(leaf for name, value in settings.items() for leaf in within(name, value))


def _sentence(name: str, kept: Any, now: Any) -> str:
    if str(now).startswith(UNREADABLE):
        return (
            f"{name} is a {now.split()[1]}, which dsgd cannot read and never takes for equal: hold plain values instead"
        )
    if ABSENT in (kept, now):
        return f"{name} is {'new' if kept == ABSENT else 'missing'}"
    if name.endswith((".sha256", ".annotations")) or any(
        str(text).startswith((HASHED, UNREADABLE)) for text in (kept, now)
    ):
        return f"{name.removesuffix('.sha256')} differs"
    return f"{name} is {now} instead of {kept}"


def _listed(differences: Sequence[str]) -> str:
    more = f"; and {len(differences) - NAMED} more" if len(differences) > NAMED else ""
    return "; ".join(differences[:NAMED]) + more
