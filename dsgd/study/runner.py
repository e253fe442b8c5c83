"""Run a study: train the missing runs, test the claims, and write the report.

Runs are stored in the study's folder by their key, so a finished run is never repeated. A run that diverges fails, and
the study with it. A study that can handle such runs sets `accepts_divergence = True` in its module. Then a diverged run
counts as finished. Its history has the rows measured until then, and a last one {"step": ..., "diverged": 1.0} without
metrics; `report` looks for "diverged" in `rows[-1]`. Runs trained in one batch with it continue. The summary counts
them in `diverged`.

`runs.jsonl` in the study's folder carries the finished runs to other machines: see `dsgd.study.portable`.

If later runs depend on earlier ones, for example because hyper-parameters are tuned, a study has `runs_after(settings,
results)`. It returns the further runs, with their own labels, after those of `runs` are done; `report` gets all.
Before it, `more_runs(settings, results)` is called until it returns no run; it can widen a grid of rates.
"""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd.declarations import declared
from dsgd.errors import InputError, bad_value
from dsgd.reports.figures import FOLDER, Figure, file_names, standalone
from dsgd.statistics import Claim, Judged, judge
from dsgd.storage import host, run_folder
from dsgd.storage.files import json_in, remove_stale, write_atomically
from dsgd.storage.locks import locked
from dsgd.storage.mirror import mirrored
from dsgd.storage.run_state import state_of
from dsgd.study import portable
from dsgd.study.analysis.results import Key, Results
from dsgd.study.discovery import (
    Report,
    SettingsTraits,
    Study,
    StudyTraits,
    find_study,
    list_studies,
    settings_of,
    study_costs,
    study_files,
    study_folder,
    study_name,
)
from dsgd.study.report import Table, render_html, render_markdown
from dsgd.study.sweeps import RUNS_A_WORKER, Progress, StudyError
from dsgd.training.provenance import plugins

if TYPE_CHECKING:
    from dsgd.backends import Backend
    from dsgd.study.sweeps.trainer import KeptRuns
    from dsgd.training.engine.loop import Observer
    from dsgd.training.run import Run

__all__ = ["Claim", "Figure", "Judged", "Report", "Study", "StudyError", "Table", "conduct", "find_study", "judge"]
__all__ += ["list_studies", "settings_of", "study_costs", "study_folder"]

MARK = "study.json"
# Of an absolute path, up to its last component; the second form is that of Windows.
FOLDERS = re.compile(r"(?<![\w.:/~-])(?:~?/(?:[^/,\]}\"']*/)*|[A-Za-z]:(?=[\\/])(?:[^\\/,\]}\"']*[\\/])*)")


def pilot_notes(study: Study, command: str) -> list[str]:
    """Return sentences on the pilot in `pilots/NAME.json` beside the study's file; none if `command` is the pilot's.

    Raises:
        ValueError: The file is damaged.
    """
    file = Path(declared(StudyTraits, study).__file__ or "").parent / "pilots" / f"{study_name(study)}.json"
    if not file.is_file():
        return []
    pilot = json_in(file)
    try:
        if pilot["command"] == command:
            return []
        verdicts = [claim["verdict"] for claim in pilot["claims"] if claim["kind"] == "claim"]
        found = f"{verdicts.count('supported')} of {len(verdicts)} claims were supported"
        if set(verdicts) == {"not tested"}:
            found = "no claim was tested for significance"
        return [
            f"The criteria were set on a pilot, in which {found}: {pilot['command']}",
            *([pilot["note"]] if "note" in pilot else []),
        ]
    except (KeyError, TypeError) as error:
        raise InputError(f"{file}: got a pilot without {error}; expected command and claims") from None


def conduct(
    study: Study | str,
    preset: str | None = None,
    seed: int | None = None,
    out: str | Path | None = None,
    *,
    backend: Backend | None = None,
    observers: Sequence[Observer] = (),
    progress: Progress = lambda done, total, label, seconds_left: None,
    workers: int = 1,
    changes: Mapping[str, Any] | None = None,
    words: Sequence[str] = (),
    where: Sequence[str] = (),
    tell: Callable[[str], None] = lambda sentence: None,
    key: Callable[[Run], str] | None = None,
    runs_a_worker: int = RUNS_A_WORKER,
    checkpoint_every: int = 0,
    track: Sequence[str] = (),
    storage: str | Path | None = None,
) -> dict[str, Any]:
    """Train the missing runs of a study, test its claims and write the report.

    The folder gets report.html, report.md with its figures, and summary.json. If a verdict is inconclusive, the number
    of seeds is doubled once.

    Args:
        study: The study, its name, or the path of its file.
        preset: The name of its settings; by default "standard".
        seed: The first seed, in place of the preset's.
        out: The folder; by default `runs/study-NAME-PRESET`.
        backend: Trains the runs; by default this process.
        observers: Objects that are notified of each run's progress.
        progress: Called at the start and after each run with the number of finished runs, their total, the last label,
            and the seconds left (None: not known yet).
        workers: The number of processes that train at the same time.
        changes: Replace fields of the preset's settings.
        words: The same changes as on the command line.
        where: The overrides for the backend. They are stored with `words` for the command that continues the study.
        tell: Receives a message when the seeds are doubled.
        key: Returns the name under which a run is stored; by default a digest of all that decides its result.
        runs_a_worker: The fewest missing runs for which a worker is started.
        checkpoint_every: The steps between two checkpoints of a run, besides those every ten minutes.
        track: Experiment loggers by name: tensorboard, wandb, mlflow.
        storage: A shared path or an address such as s3://bucket/name. It keeps a copy of `out`, from which the same
            call continues on any machine.

    Returns:
        The summary, as in summary.json: claims with verdicts, the answer, the setting, versions and times.

    Raises:
        ValueError: The study or a setting is wrong. Nothing has been written.
        FileExistsError: The folder is in use, or holds something else.
        StudyError: The report failed, or some runs did. The others are finished and stored, and the next call retries.
    """
    from dsgd.backends.local import LocalBackend
    from dsgd.backends.session import reusing_workers
    from dsgd.recording.checkpointing import Keeping
    from dsgd.study.sweeps.trainer import KeptRuns

    began = time.perf_counter()
    study = find_study(study) if isinstance(study, str) else study
    preset, settings = settings_of(study, preset, seed)
    known = [field.name for field in fields(settings)]
    if unknown := [name for name in changes or {} if name not in known]:
        raise bad_value("changes", unknown[0], f"one of {', '.join(known)}")
    settings = replace(settings, **(changes or {}))
    if settings.seeds < 1:
        raise bad_value("seeds", settings.seeds, "at least 1")
    folder = Path(out) if out is not None else study_folder(study, preset, seed, words)
    accepts = declared(StudyTraits, study).accepts_divergence
    backend, keeping = backend or LocalBackend(), Keeping(checkpoint_every)
    kept = KeptRuns(folder, backend, workers, runs_a_worker, keeping, lambda _: observers, track, progress, accepts)
    asked = Asked(study, preset, settings, tuple(words), began, tuple(where), bool(words) or not changes, key=key)
    with mirrored(folder, storage, "study"):
        _refuse_foreign(folder, study)
        with locked(folder), reusing_workers():
            if portable.is_carried(folder):
                portable.unpack(folder)
            try:
                return _in_two_looks(asked, kept, tell)
            finally:
                portable.pack(folder)


def _in_two_looks(asked: Asked, kept: KeptRuns, tell: Callable[[str], None]) -> dict[str, Any]:
    """Return the summary of one round, or of a second one with twice the seeds if a verdict is inconclusive.

    Settings with `looks` = 1 have one round.
    """
    from dsgd.ensemble.process_state import filtered_warnings

    summary = _answer(asked, kept)
    if declared(SettingsTraits, asked.settings).looks < 2:
        return summary
    if open_claims := [claim["name"] for claim in summary["claims"] if claim["verdict"] == "inconclusive"]:
        tell(f"inconclusive: {', '.join(open_claims)}; the seeds are doubled, once")
        with filtered_warnings("ignore"):  # the settings have warned already
            doubled = replace(asked.settings, seeds=2 * asked.settings.seeds)
        summary = _answer(replace(asked, settings=doubled, trained=summary["trained"], look=2), kept)
    return summary


@dataclass(frozen=True)
class Asked:
    """The arguments of one round; `words` are the changes as on the command line, `began` is a clock's time.

    `where` are the overrides for the backend. `told` is False if the words do not contain all changes. `trained` is the
    number of runs trained in the previous round.
    """

    study: Study
    preset: str
    settings: Any
    words: tuple[str, ...]
    began: float
    where: tuple[str, ...] = ()
    told: bool = True
    trained: int = 0
    look: int = 1
    key: Callable[[Run], str] | None = None


def _answer(asked: Asked, kept: KeptRuns) -> dict[str, Any]:
    """Train the missing runs, write the report on all of them, and return the summary."""
    from dsgd.study.setting import setting_line

    runs = asked.study.runs(asked.settings)
    folders, trained = _trained(asked, runs, kept)
    traits = declared(StudyTraits, asked.study)
    for later, repeated in ((traits.more_runs, True), (traits.runs_after, False)):
        while later and (further := _further(asked, later, folders, runs)):
            more, trained_then = _trained(asked, further, kept)
            runs, folders, trained = {**runs, **further}, folders | more, trained + trained_then
            if not repeated:
                break
    with _making(asked.study, "report"):
        histories = _histories(folders, runs)
        report = asked.study.report(asked.settings, histories)
        report = replace(report, notes=[*report.notes, *pilot_notes(asked.study, _command(asked))])
        summary = _summary(asked, report, setting_line(runs.values()), set(folders.values()), asked.trained + trained)
        _write(kept.folder, summary, report)
    return summary


def _further(
    asked: Asked, later: Callable[[Any, Any], dict[str, Run]], folders: Mapping[Any, Path], runs: Mapping[Any, Run]
) -> dict[str, Run]:
    """Return the runs that a function of the study asks for, given the finished ones."""
    with _making(asked.study, "further runs"):
        further = later(asked.settings, _histories(folders, runs))
        if same := further.keys() & folders.keys():
            raise InputError(f"{min(map(str, same))} is the label of two runs; give each its own")
    return further


def _trained(asked: Asked, runs: Mapping[Any, Run], kept: KeptRuns) -> tuple[dict[Any, Path], int]:
    """Train the missing runs; return the folders of all runs and the number trained."""
    from dsgd.study.sweeps.placement import place
    from dsgd.training.provenance.fingerprint import key

    keys = {str(label): label for label in runs}
    placed = place(kept.folder, {text: runs[label] for text, label in keys.items()}, keys, key=asked.key or key)
    _mark(kept.folder, asked)
    return {label: placed.folders[str(label)] for label in runs}, kept.train_missing(placed)


def _histories(folders: Mapping[Any, Path], runs: Mapping[Any, Run]) -> Any:
    """Return the histories by the labels, or as `Results` where the runs have keys."""
    found = {label: run_folder.read_history(folder) for label, folder in folders.items()}
    keyed = {label: rows for label, rows in found.items() if isinstance(label, Key)}
    return Results(keyed, {key: (folders[key], runs[key]) for key in keyed}) if len(keyed) == len(found) else found


def _summary(asked: Asked, report: Report, setting: str, folders: set[Path], trained: int) -> dict[str, Any]:
    summary: dict[str, Any] = run_folder.jsonable(
        {
            "study": study_name(asked.study),
            "preset": asked.preset,
            "claims": [one.row() for one in judge(report.claims)],
            "command": _command(asked),
            "seed": asked.settings.seed,
            "versions": host.versions(),
            "git": host.git_commit(),
            "question": asked.study.question,
            "answer": report.answer,
            "setting": setting,
            "seeds": asked.settings.seeds,
            "looks": asked.look,
            **_cost(folders),
            "trained": trained,
            "seconds": time.perf_counter() - asked.began,
        }
    )
    return summary


def _write(folder: Path, summary: dict[str, Any], report: Report) -> None:
    """Write the report's files, each completely or not at all; the figures first, because report.md shows them."""
    shown = (summary, report.tables, report.figures, report.notes, report.definitions)
    drawings = dict(zip(file_names(report.figures), map(standalone, report.figures), strict=True))
    texts = {"report.html": render_html(*shown), "report.md": render_markdown(*shown)}
    texts["summary.json"] = run_folder.to_json(summary, indent=2) + "\n"
    (folder / FOLDER).mkdir(exist_ok=True)
    for name, text in ({f"{FOLDER}/{name}": text for name, text in drawings.items()} | texts).items():
        write_atomically(folder / name, text)
    _remove_others(folder / FOLDER, drawings)


def _remove_others(figures: Path, kept: Collection[str]) -> None:
    """Remove figures of an earlier round, and the folder if it becomes empty."""
    remove_stale(figures)
    for path in figures.glob("*.svg"):
        if path.name not in kept:
            path.unlink()
    if not any(figures.iterdir()):
        figures.rmdir()


@contextmanager
def _making(study: Study, what: str) -> Iterator[None]:
    """Raise StudyError if a function of the study fails on the histories, which is not the user's mistake."""
    try:
        yield
    except (ValueError, TypeError, ArithmeticError, LookupError) as error:
        raise StudyError(
            f"the {what} of {study_name(study)} cannot be made: {run_folder.describe_error(error)}"
        ) from error


def _cost(folders: set[Path]) -> dict[str, Any]:
    """Return the number of runs, the diverged ones, the training time in seconds, and the machine of one run."""
    ended = [run_folder.read_summary(folder) for folder in folders]
    seconds = sum(float(summary["seconds"]) for summary in ended)
    diverged = sum(state_of(summary) == "diverged" for summary in ended)
    trained_on = run_folder.read_environment(min(folders)) if folders else {**host.machine(), "device": "none"}
    machine = {name: trained_on[name] for name in ("python", "platform", "cpus", "device")}
    return {"runs": len(folders), "diverged": diverged, "run_seconds": seconds, "machine": machine}


def _command(asked: Asked) -> str:
    """Return the command that repeats the study; files are given by name, without their folders."""
    path = Path(declared(StudyTraits, asked.study).__file__ or study_name(asked.study))
    own = path.suffix != ".py" or study_files().get(path.stem) == path
    named = path.stem if own else path.name
    return _line(asked, named, [FOLDERS.sub("", word) for word in (*asked.words, *plugins.named())])


def _line(asked: Asked, named: str, words: Sequence[str]) -> str:
    return shlex.join(["dsgd", "study", named, "--preset", asked.preset, "--seed", str(asked.settings.seed), *words])


def command_of(folder: Path) -> str | None:
    """Return the command that continues the study in a folder; None if the folder does not say how it was started.

    All words are quoted for the shell, whoever wrote them.
    """
    try:
        words = shlex.split(str(json_in(folder / MARK)["command"]))
    except (OSError, ValueError, KeyError):
        return None
    return shlex.join([*words, "--out", str(folder)]) if words[:2] == ["dsgd", "study"] else None


def how_begun(folder: Path, name: str) -> str:
    """Explain how to continue a study whose folder does not contain its command."""
    named = name if name in study_files() else f"{name}.py"
    line = f"{shlex.join(['dsgd', 'study', named])} --preset PRESET {shlex.join(['--out', str(folder)])}"
    return f"{MARK} does not say with which preset, seed and settings it was begun; name them: {line}"


def _refuse_foreign(folder: Path, study: Study) -> None:
    """Raise FileExistsError unless `folder` is absent, empty, or this study's own from an earlier call."""
    name = study_name(study)
    with suppress(OSError, ValueError):
        marking = json_in(folder / MARK)
        # dsgd 0.1 marked the folder of `a.b.py` by `b` alone.
        if marking.get("study") == name or marking == {"study": _stem(study).rpartition(".")[2]}:
            return
    if not portable.is_carried(folder):
        run_folder.refuse_occupied(folder)


def _stem(study: Study) -> str:
    return Path(declared(StudyTraits, study).__file__ or study_name(study)).stem


def _mark(folder: Path, asked: Asked) -> None:
    """Record the study and its command in the folder, as far as words can express it."""
    own = next((plugin.file for plugin in plugins.carried() if plugin.name == asked.study.__name__), None)
    named = own or (study_name(asked.study) if study_name(asked.study) in study_files() else None)
    marking = {"study": study_name(asked.study)}
    if named and asked.told:
        marking["command"] = _line(asked, named, [*asked.words, *asked.where, *plugins.named()])
    folder.mkdir(parents=True, exist_ok=True)
    write_atomically(folder / MARK, run_folder.to_json(marking) + "\n")
