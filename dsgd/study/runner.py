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

import json
import re
import shlex
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

from dsgd.declarations import declared
from dsgd.errors import InputError, bad_value
from dsgd.introspection.user_frames import describe_error
from dsgd.provenance import plugins
from dsgd.recording.display.console import say
from dsgd.reports.figures import FOLDER, Figure, file_names, standalone
from dsgd.statistics import Claim, Judged, judge
from dsgd.storage import host, run_folder
from dsgd.storage.files import json_in, remove_stale, write_atomically
from dsgd.storage.run_count import check_run_count
from dsgd.storage.run_state import state_of
from dsgd.study import portable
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
from dsgd.sweeps import RUNS_A_WORKER, Progress, StudyError
from dsgd.sweeps.results.results import Key, Results

if TYPE_CHECKING:
    from dsgd.backends import Backend
    from dsgd.sweeps.jobs import Trainer
    from dsgd.training.loop import Observer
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
        changes: Replace fields of the preset's settings. A key such as "data.train_size" changes one parameter.
        words: The same changes as on the command line. With "task.download=true", missing data are downloaded.
        where: The overrides for the backend. They are stored with `words` for the command that continues the study.
        tell: Receives a message when the seeds are doubled.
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
    from dsgd.recording.checkpointing import Keeping
    from dsgd.sweeps.jobs import execute
    from dsgd.sweeps.trainer import Execution

    study = find_study(study) if isinstance(study, str) else study
    job = replace(StudyJob.of(study, preset, seed, words, changes or {}), tell=tell)
    folder = Path(out) if out is not None else study_folder(study, preset, seed, words)
    execution = Execution(
        backend=backend or LocalBackend(),
        workers=workers,
        runs_a_worker=runs_a_worker,
        keeping=Keeping(checkpoint_every),
        observers=lambda label: observers,
        track=track,
        progress=progress,
        storage=storage,
        command=job.command(where, folder),
    )
    return execute(job, folder, execution)


@dataclass(frozen=True)
class StudyJob:
    """A study with its settings. `words` change the preset as on the command line; None if only a program can."""

    kind: ClassVar[str] = "study"
    study: Study
    preset: str
    settings: Any
    words: Sequence[str] | None
    tell: Callable[[str], None] = say
    download: bool = False

    @classmethod
    def of(
        cls,
        study: Study,
        preset: str | None,
        seed: int | None,
        words: Sequence[str],
        changes: Mapping[str, Any] | None = None,
    ) -> StudyJob:
        """Return the job of a changed preset. Without `changes`, they are read from the words."""
        from dsgd import config_parsing
        from dsgd.config_parsing.download import split_study_download
        from dsgd.data.download import may_download, with_download
        from dsgd.settings.parameters import with_preset_components

        preset, settings = settings_of(study, preset, seed)
        download, words = split_study_download(settings, words)
        if changes is None:
            changes = config_parsing.changes(settings, words)
        changes = with_preset_components(settings, changes)
        known = [field.name for field in fields(settings)]
        if unknown := [name for name in changes if name not in known]:
            raise bad_value("changes", unknown[0], f"one of {', '.join(known)}")
        download = download or may_download([settings, *changes.values()])
        if download:  # first, since settings may load their data to check themselves
            settings = with_download(settings)
            changes = {name: with_download(value) for name, value in changes.items()}
        settings = replace(settings, **changes)
        if settings.seeds < 1:
            raise bad_value("seeds", settings.seeds, "at least 1")
        check_run_count({"seeds": settings.seeds})
        return cls(study, preset, settings, words if words or not changes else None, download=download)

    def command(self, where: Sequence[str], folder: Path) -> list[str]:
        """Return the words of the command that continues the study; none if no command can."""
        name = self.describe()["study"]
        if not name or self.words is None:
            return []
        download = ["task.download=true"] if self.download else []
        return _line(self, name, [*self.words, *download, *where, *plugins.named(), "--out", str(folder)])

    def samples(self) -> Sequence[Run]:
        return ()

    def describe(self) -> dict[str, Any]:
        own = next((plugin.file for plugin in plugins.carried() if plugin.name == self.study.__name__), "")
        name = own or (study_name(self.study) if study_name(self.study) in study_files() else "")
        description = {"study": name, "preset": self.preset, "seed": self.settings.seed, "words": self.words}
        return description | {"keeps_components": True, "keeps_unnamed": True}

    @classmethod
    def restore(cls, description: Mapping[str, Any]) -> StudyJob | None:
        name = description["study"]
        loaded: dict[str, Any] = {Path(plugin.file).name: sys.modules[plugin.name] for plugin in plugins.carried()}
        study = find_study(name) if name in study_files() else loaded.get(Path(name).name)
        if study is None or description["words"] is None:
            return None
        words = description["words"]
        if not description.get("keeps_unnamed"):
            settings = settings_of(study, description["preset"])[1]
            words = [*words, *_whole_components(settings, words, bool(description.get("keeps_components")))]
        return cls.of(study, description["preset"], description["seed"], words)

    def conduct(self, trainer: Trainer) -> dict[str, Any]:
        folder = trainer.kept.folder
        _refuse_other_study(folder, self.study)
        if portable.is_carried(folder):
            portable.unpack(folder)
        try:
            return _in_two_looks(self, trainer)
        finally:
            portable.pack(folder)


def _whole_components(settings: Any, words: Sequence[str], keeps_components: bool) -> list[str]:
    """Return words that spell out the components which a job without `keeps_unnamed` took in place of the preset's."""
    from dsgd.config_parsing.overrides import with_overrides
    from dsgd.settings.description import describe
    from dsgd.settings.parts import reader, type_hints
    from dsgd.settings.registry import PARTS

    overrides, _ = with_overrides({}, words)
    spelled = []
    for field in fields(settings):
        value, of_preset = overrides.get(field.name), getattr(settings, field.name)
        changes_preset = keeps_components and isinstance(value, Mapping) and "name" not in value
        if value is None or changes_preset or type(of_preset) not in PARTS:
            continue
        component = reader(type_hints(type(settings))[field.name], field)(value, field.name)
        spelled.append(f"{field.name}={json.dumps(describe(component))}")
    return spelled


def _in_two_looks(job: StudyJob, trainer: Trainer) -> dict[str, Any]:
    """Return the summary of one look, or of a second one with twice the seeds if a verdict is inconclusive."""
    from dsgd.ensemble.process_state import filtered_warnings

    summary = _answer(job, trainer, {"looks": 0, "trained": 0, "seconds": 0.0})
    open_claims = [claim["name"] for claim in summary["claims"] if claim["verdict"] == "inconclusive"]
    if open_claims and declared(SettingsTraits, job.settings).looks > 1:
        job.tell(f"inconclusive: {', '.join(open_claims)}; the seeds are doubled, once")
        with filtered_warnings("ignore"):  # the settings have warned already
            doubled = replace(job.settings, seeds=2 * job.settings.seeds)
        summary = _answer(replace(job, settings=doubled), trainer, summary)
    return summary


def _answer(job: StudyJob, trainer: Trainer, before: Mapping[str, Any]) -> dict[str, Any]:
    """Train the missing runs, write the report, and return the summary, which adds to the one `before`."""
    from dsgd.sweeps.results.setting import setting_line

    began = time.perf_counter()
    runs = trainer.with_defaults(job.study.runs(job.settings))
    folders, trained = _trained(job, runs, trainer)
    traits = declared(StudyTraits, job.study)
    for later, repeated in ((traits.more_runs, True), (traits.runs_after, False)):
        while later and (further := trainer.with_defaults(_further(job, later, folders, runs))):
            more, trained_then = _trained(job, further, trainer)
            runs, folders, trained = {**runs, **further}, folders | more, trained + trained_then
            if not repeated:
                break
    with _making(job.study, "report"):
        histories = _histories(folders, runs)
        report = job.study.report(job.settings, histories)
        report = replace(report, notes=[*report.notes, *pilot_notes(job.study, _command(job))])
        summary = _summary(job, report, setting_line(runs.values()), set(folders.values()))
        added = {"looks": 1, "trained": trained, "seconds": time.perf_counter() - began}
        summary |= {name: before[name] + amount for name, amount in added.items()}
        _write(trainer.kept.folder, summary, report)
    return summary


def _further(
    job: StudyJob, later: Callable[[Any, Any], dict[str, Run]], folders: Mapping[Any, Path], runs: Mapping[Any, Run]
) -> dict[str, Run]:
    """Return the runs that a function of the study asks for, given the finished ones."""
    with _making(job.study, "further runs"):
        further = later(job.settings, _histories(folders, runs))
        if same := further.keys() & folders.keys():
            raise InputError(f"{min(map(str, same))} is the label of two runs; give each its own")
    return further


def _trained(job: StudyJob, runs: Mapping[Any, Run], trainer: Trainer) -> tuple[dict[Any, Path], int]:
    """Train the missing runs; return the folders of all runs and the number trained."""
    from dsgd.data.download import with_download
    from dsgd.sweeps.placement import place
    from dsgd.sweeps.stopping_callbacks import stop_digest

    if job.download:  # for data that the settings do not name
        runs = {label: with_download(run) for label, run in runs.items()}
    keys = {str(label): label for label in runs}
    by_text = {text: runs[label] for text, label in keys.items()}
    stop_digests = {text: stop_digest(trainer.kept.observers(text)) for text in keys}
    placed = place(trainer.kept.folder, by_text, keys, stop_digests=stop_digests)
    marking = {"study": study_name(job.study)}
    if trainer.kept.command:
        marking["command"] = shlex.join(trainer.kept.command[:-2])  # without --out, since the folder may move
    trainer.mark(MARK, marking)
    trained = trainer.train(placed, declared(StudyTraits, job.study).accepts_divergence)
    return {label: placed.folders[str(label)] for label in runs}, trained


def _histories(folders: Mapping[Any, Path], runs: Mapping[Any, Run]) -> Any:
    """Return the histories by the labels, or as `Results` where the runs have keys."""
    found = {label: run_folder.read_history(folder) for label, folder in folders.items()}
    keyed = {label: rows for label, rows in found.items() if isinstance(label, Key)}
    return Results(keyed, {key: (folders[key], runs[key]) for key in keyed}) if len(keyed) == len(found) else found


def _summary(job: StudyJob, report: Report, setting: str, folders: set[Path]) -> dict[str, Any]:
    summary: dict[str, Any] = run_folder.jsonable(
        {
            "study": study_name(job.study),
            "preset": job.preset,
            "claims": [one.row() for one in judge(report.claims)],
            "command": _command(job),
            "seed": job.settings.seed,
            "versions": host.versions(),
            "git": host.git_commit(),
            "project": host.project_in(map(run_folder.read_environment, sorted(folders))),
            "question": job.study.question,
            "answer": report.answer,
            "setting": setting,
            "seeds": job.settings.seeds,
            **_cost(folders),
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
        raise StudyError(f"the {what} of {study_name(study)} cannot be made: {describe_error(error)}") from error


def _cost(folders: set[Path]) -> dict[str, Any]:
    """Return the number of runs, the diverged ones, the training time in seconds, and the machine of one run."""
    ended = [run_folder.read_summary(folder) for folder in folders]
    seconds = sum(float(summary["seconds"]) for summary in ended)
    diverged = sum(state_of(summary) == "diverged" for summary in ended)
    trained_on = run_folder.read_environment(min(folders)) if folders else {**host.machine(), "device": "none"}
    machine = {name: trained_on[name] for name in ("python", "platform", "cpus", "device")}
    return {"runs": len(folders), "diverged": diverged, "run_seconds": seconds, "machine": machine}


def _command(job: StudyJob) -> str:
    """Return the command that repeats the study; files are given by name, without their folders."""
    path = Path(declared(StudyTraits, job.study).__file__ or study_name(job.study))
    own = path.suffix != ".py" or study_files().get(path.stem) == path
    named = path.stem if own else path.name
    return shlex.join(_line(job, named, [FOLDERS.sub("", word) for word in (*(job.words or ()), *plugins.named())]))


def _line(job: StudyJob, named: str, words: Sequence[str]) -> list[str]:
    return ["dsgd", "study", named, "--preset", job.preset, "--seed", str(job.settings.seed), *words]


def how_begun(folder: Path, name: str) -> str:
    """Explain how to continue a study whose folder does not contain its command."""
    named = name if name in study_files() else f"{name}.py"
    line = f"{shlex.join(['dsgd', 'study', named])} --preset PRESET {shlex.join(['--out', str(folder)])}"
    return f"{MARK} does not say with which preset, seed and settings it was begun; name them: {line}"


def _refuse_other_study(folder: Path, study: Study) -> None:
    """Raise FileExistsError if the folder has the runs of another study."""
    stem = Path(declared(StudyTraits, study).__file__ or study_name(study)).stem
    with suppress(OSError, ValueError):
        marking = json_in(folder / MARK)
        # The mark of `a.b.py` may also be `b` alone.
        if marking.get("study") == study_name(study) or marking == {"study": stem.rpartition(".")[2]}:
            return
    if not portable.is_carried(folder):
        run_folder.refuse_occupied(folder)
