"""The kinds of job that fill a folder with many runs. A new kind is one row here, and a class that follows `Job`."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Kind:
    """What `execute`, `dsgd resume` and `dsgd runs` know of a kind of job.

    Args:
        job: Its class as MODULE:NAME, which only a resume imports.
        command: The subcommand that begins it.
        call: The Python call that begins it, with a field for the folder.
        subfolder: The place of its runs and their index, inside the user's folder.
        shared: Several jobs may fill the folder, also at the same time. Otherwise the job locks the folder.
        own_files: With one of these files, the job itself decides whether it may continue the folder.
    """

    job: str
    command: str = ""
    call: str = "with the same arguments and out={!r}"
    subfolder: str = ""
    shared: bool = False
    own_files: tuple[str, ...] = ()


SAME = "  # with the same other arguments"
TUNE = "dsgd.tune(..., out={!r})  # or dsgd.benchmark, with the same other arguments"
KINDS = {
    "study": Kind("dsgd.study.runner:StudyJob", "study", own_files=("study.json", "runs.jsonl")),
    "sweep": Kind("dsgd.sweeps.sweep:SweepJob", "run", "dsgd.sweep(runs, out={!r})", shared=True),
    "tuning": Kind("dsgd.sweeps.tuning_job:TuningJob", "tune", TUNE, "tuning", True),
    "equivalence": Kind(
        "dsgd.sam_equivalence.measure:EquivalenceJob", "equivalence", "dsgd.equivalence(run, out={!r})" + SAME
    ),
}
