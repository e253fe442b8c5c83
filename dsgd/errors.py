"""Public exceptions, parameter checks, and safe text for error messages."""

from __future__ import annotations

import re
from bdb import BdbQuit
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from topologies.arguments import InputError as InputError
from topologies.arguments import KnobError as KnobError
from topologies.arguments import Problem as Problem
from topologies.arguments import UserError as UserError
from topologies.arguments import bad_value as bad_value
from topologies.arguments import problems_of as problems_of

LONGEST_SENTENCE = 500
MAX_DIGITS = 18  # of an integer in a configuration, so that it fits into 64 bits
# Attributes of an error from a worker: its whole traceback, and its description with the worker's name
WORKER_TRACEBACK, WORKER_SENTENCE = "worker_traceback", "worker_sentence"


class Diverged(FloatingPointError):
    """Training has diverged: a loss or a parameter is NaN or infinite.

    The message says whether the loss grew or the value appeared suddenly. This error is a `FloatingPointError`, and not
    a `UserError`.

    Attributes:
        step: The number of steps taken.
        history: The evaluations until then.
        node: The index of the node that diverged first; None if it is unknown.
        indices: An array of the examples in that node's mini-batch, numbered as in `Result.nodes.indices`; None if they
            are unknown.
        twin: The name of the twin that has diverged; empty if replicas have diverged.

    >>> import torch
    >>> import dsgd
    >>> x = torch.randn(200, 5)
    >>> try:
    ...     dsgd.train(model=torch.nn.Linear(5, 1), task=(x, x.mean(dim=1)), n=4, lr=100, steps=50)
    ... except dsgd.Diverged as error:
    ...     print(f"diverged after {error.step} steps")
    diverged after ... steps
    """

    traffic: Any = None  # the ledger of the steps until then, for the run's folder

    def __init__(self, sentence: str, step: int = 0, twin: str = "") -> None:  # pickle passes only the message
        super().__init__(sentence)
        self.step = step
        self.twin = twin  # empty if replicas have diverged
        self.node: int | None = None
        self.indices: Any = None
        self.history: list[dict[str, Any]] = []

    def row(self) -> dict[str, float]:
        """Return the last row of the run's history."""
        return {"step": self.step, "diverged": 1.0}


def diverged(who: str, steps: int, more: str = "", twin: str = "") -> Diverged:
    """Return the error that says who is not finite. The backend adds the cause."""
    return Diverged(f"{who} not finite after {steps} step{'s' * (steps != 1)}{more}", steps, twin)


class ConfigError(UserError, ValueError):
    """One or several settings are invalid, or a run folder cannot be used.

    This error is a `UserError` and a `ValueError`.

    Attributes:
        problems: One string per problem, each with the attributes `key` and `reason`.

    >>> import dsgd
    >>> try:
    ...     dsgd.load_config({"task": "digits", "batch_size": 0, "steps": 0})
    ... except dsgd.ConfigError as error:
    ...     print(sorted(problem.key for problem in error.problems))
    ['batch_size', 'steps']
    """

    def __init__(self, *problems: str) -> None:
        typed = (problem if isinstance(problem, Problem) else Problem(problem) for problem in problems)
        self.problems = tuple(problem.reworded(cut(one_line(problem))) for problem in typed)
        super().__init__("\n".join(self.problems))

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.problems, vars(self)


class UnknownKey(Problem):
    """A setting or a parameter that does not exist."""

    KEY = re.compile("(.*?): ")  # as the user has typed it


class MissingFile(Problem):
    """A file that is not where the user has named it."""


class OtherFormat(InputError):
    """A later release has written the folder, which may be intact."""


class OtherModel(KnobError):
    """A worker has built a module that computes other numbers than the driver's."""


def lacks_file(error: BaseException | None) -> bool:
    """Return True if an error, or one that led to it, is about a missing file."""
    if error is None:
        return False
    is_marked = any(isinstance(problem, MissingFile) for problem in problems_of(error))
    return is_marked or isinstance(error, FileNotFoundError) or lacks_file(error.__context__)


class GpuError(UserError, RuntimeError):
    """CUDA has reported an error, after which the process may be unable to use its GPU.

    This error is a `UserError` and a `RuntimeError`. To continue from the last checkpoint without GPU fast paths,
    repeat the call in a new process with `plain=True` and `resume=True`.

    Attributes:
        __cause__: PyTorch's error.

    >>> import dsgd
    >>> try:  # doctest: +SKIP
    ...     dsgd.train(topology="ring", n=8, device="cuda", out="runs/ring", resume=True)
    ... except dsgd.GpuError as error:
    ...     raise SystemExit(f"restart with plain=True: {error}")
    """


@contextmanager
def ignoring_errors() -> Iterator[None]:
    """Ignore the errors of a block that calls a user's code, but let the user quit a debugger."""
    try:
        yield
    except Exception as error:
        if isinstance(error, BdbQuit):
            raise


def check_least(part: object, **least: float) -> None:
    """Raise ValueError naming the first parameter of `part` that is below its minimum or not a number."""
    for name, number in least.items():
        if getattr(part, name) is None or not getattr(part, name) >= number:
            raise bad_value(name, getattr(part, name), f"at least {number}")


def check_below_one(**numbers: float | None) -> None:
    """Raise ValueError naming the first number outside [0, 1), such as a momentum; None is allowed."""
    for name, number in numbers.items():
        if number is not None and not 0 <= number < 1:
            raise bad_value(name, number, "a number in [0, 1)")


def check_most(part: object, **most: float) -> None:
    """Raise ValueError naming the first parameter of `part` that is above its maximum, which would take too long."""
    for name, number in most.items():
        if getattr(part, name) > number:
            raise bad_value(name, getattr(part, name), f"at most {number}")


def no_attribute(owner: str, name: str, offered: Sequence[str]) -> AttributeError:
    """Return the error for a wrong guess at an attribute, which lists the right ones."""
    return AttributeError(f"{owner} has no attribute {name!r}; it has {', '.join(offered)}")


def dotted(path: str, key: str) -> str:
    return f"{path}.{key}" if path else key


def one_line(text: str) -> str:
    """Escape unprintable characters, so that the text stays on one line and cannot control a terminal."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def cut(sentence: str) -> str:
    """Shorten a message to a few lines: names and lists in it can have any length."""
    if len(sentence) <= LONGEST_SENTENCE:
        return sentence
    # Half a name would look like a whole one.
    start = re.sub(r" \S{0,50}$", "", sentence[: LONGEST_SENTENCE - 205])
    end = re.sub(r"^\S{0,50} ", "", sentence[-200:])
    return f"{start} ... {end}"
