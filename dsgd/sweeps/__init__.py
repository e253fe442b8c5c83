"""Train many runs into folders, and tune learning rates."""

from collections.abc import Callable

from dsgd.errors import UserError

Progress = Callable[[int, int, str, float | None], None]

RUNS_A_WORKER = 16  # with fewer, starting a process costs more than it saves, unless it brings a GPU


class StudyError(UserError, RuntimeError):
    """Some runs of a study failed; the message names the first and its error."""

    diverged = False  # True if a diverged run is among them
