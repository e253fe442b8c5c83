"""The base of the convex problems that dsgd generates in float64 for each run: `least_squares` and `synthetic`."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from copy import copy
from functools import lru_cache
from typing import Any, ClassVar, Self

import numpy as np
import numpy.typing as npt

from dsgd.data_arrays.examples import DataSet, Examples
from dsgd.data_arrays.originals import SetAside
from dsgd.errors import bad_value, check_least

Numbers = npt.NDArray[np.float64]

MOST_NUMBERS = 2**26  # of the training inputs


class Generated:
    """A random problem, drawn by its parameter `split` or else by its run's seed.

    The run's seed and n are no fields, so that no configuration has them twice. They count in comparisons, by which
    caches and stacks tell data sets apart. Outside a run they are the defaults of `Run`.
    """

    # Settings of `Run` whose defaults the task replaces
    run_defaults: ClassVar[Mapping[str, Any]] = {
        "model": {"name": "linear", "bias": False, "init": "zeros", "outputs": 1},
        "dtype": "float64",
        "metrics": ("optimum",),
    }

    split: int | None
    _seed = 0

    def for_run(self, n: int, seed: int) -> Self:
        """Return the problem of a run with n nodes and this seed."""
        problem = copy(self)
        if self.split is None:  # else runs with other seeds have an equal problem, and share it
            vars(problem)["_seed"] = seed
        return problem

    @property
    def draw(self) -> int:
        """Return the seed of the problem's random numbers."""
        return self._seed if self.split is None else self.split

    def load(self) -> DataSet:
        """Generate the data set, or take it from memory."""
        return _load(self)

    def generate(self) -> DataSet:
        raise NotImplementedError

    def __eq__(self, other: object) -> bool:
        return vars(self) == vars(other) if type(other) is type(self) else NotImplemented

    def __hash__(self) -> int:
        return hash(frozenset(vars(self).items()))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({', '.join(f'{name}={value!r}' for name, value in vars(self).items())})"


@lru_cache(maxsize=64)
def _load(problem: Generated) -> DataSet:
    return problem.generate()


def check_parameters(problem: Generated, **positive: float) -> None:
    """Raise KnobError for a wrong `dimension`, `condition` or `split`, and unless the given numbers are `positive`."""
    check_least(problem, dimension=1, condition=1)
    for name, number in positive.items():
        if not number > 0:
            raise bad_value(name, number, "a number greater than 0")
    if problem.split is not None:
        check_least(problem, split=0)


def examples_of(x: Numbers, y: npt.NDArray[Any], owners: npt.NDArray[np.int64] | None = None) -> Examples:
    """Return examples whose inputs and numeric labels reach a run in float64 without rounding."""
    originals = {"x": x, "y": y} if y.dtype == np.float64 else {"x": x}
    examples = Examples(x.astype(np.float32), y.astype(np.float32) if "y" in originals else y, owners)
    digest = digest_of(examples)
    for name, numbers in originals.items():
        original = SetAside(numbers, digest)  # the last bits depend on the CPU, and must not make it another run
        examples = examples.with_original(name, original)
    return examples


def digest_of(examples: Examples) -> str:
    """Return the hash of the rounded inputs and labels."""
    digest = hashlib.sha256(np.ascontiguousarray(examples.x).data)
    digest.update(np.ascontiguousarray(examples.y).data)
    return digest.hexdigest()
