"""Split a replica's row into the tensors that it shares, and those that stay local and never cross to another."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property, lru_cache
from itertools import groupby
from typing import TYPE_CHECKING

from dsgd.ensemble.allocator import new_matrix
from dsgd.ensemble.params import Layout, Params
from dsgd.errors import bad_value

if TYPE_CHECKING:
    from torch import Tensor

MOST_NAMES = 60  # in a message


def is_local(name: str, patterns: Sequence[str]) -> bool:
    """True if a tensor's name matches one of the patterns, in which * stands for any text."""
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def check_patterns(patterns: Sequence[str], parameters: Sequence[str], buffers: Sequence[str] = ()) -> None:
    """Raise KnobError for a pattern that matches none of these names, or if no parameter is left to share."""
    names, half = [*parameters, *buffers], MOST_NAMES // 2
    shown = names if len(names) <= MOST_NAMES else [*names[:half], "...", *parameters[half:][-half:]]
    for pattern in patterns:
        if not any(is_local(name, [pattern]) for name in names):
            wanted = f"a pattern for some of the tensors that training changes: {', '.join(shown)}"
            raise bad_value("local_parameters", pattern, wanted)
    if all(is_local(name, patterns) for name in parameters):
        wanted = (
            "patterns that leave a parameter to share; for nodes that train alone, leave local_parameters out and "
            "set local_steps above steps, with starts=own to continue a saved run's replicas"
        )
        raise bad_value("local_parameters", list(patterns), wanted)


@dataclass(frozen=True)
class SharedPart:
    """The tensors of a `whole` layout that none of the `patterns` names."""

    whole: Layout
    patterns: tuple[str, ...]

    @cached_property
    def layout(self) -> Layout:
        """Return the layout of the shared tensors."""
        names = tuple(name for name in self.whole.names if not is_local(name, self.patterns))
        return Layout(names, tuple(self.whole.spans[name][2] for name in names))

    @cached_property
    def _stretches(self) -> list[tuple[bool, int]]:
        """Return for each stretch of like tensors in a row whether it is local, and its number of columns."""
        sized = zip(self.whole.names, self.whole.sizes, strict=True)
        alike = groupby(sized, lambda one: is_local(one[0], self.patterns))
        return [(local, sum(size for _, size in tensors)) for local, tensors in alike]

    def columns(self, matrix: Tensor, local: bool) -> list[Tensor]:
        """Return views of the local or of the shared stretches of a matrix (rows, d)."""
        parts = matrix.split([size for _, size in self._stretches], dim=1)
        return [part for part, (kind, _) in zip(parts, self._stretches, strict=True) if kind == local]

    def of(self, matrix: Tensor) -> Params:
        """Return a contiguous copy of the shared columns of a matrix (rows, d)."""
        return Params(_side_by_side(self.columns(matrix, local=False)), self.layout)

    def rest_of(self, matrix: Tensor) -> Tensor:
        """Return a copy of the local columns of a matrix (rows, d)."""
        import torch

        return torch.cat(self.columns(matrix, local=True), dim=1)

    def joined(self, shared: Params, rest: Tensor) -> Params:
        """Return new whole rows, from their `shared` columns and their local ones."""
        parts = {
            kind: iter(matrix.split([size for local, size in self._stretches if local == kind], dim=1))
            for kind, matrix in ((False, shared.matrix), (True, rest))
        }
        return Params(_side_by_side([next(parts[local]) for local, _ in self._stretches]), self.whole)


def _side_by_side(parts: Sequence[Tensor]) -> Tensor:
    """Concatenate matrices (rows, any), in memory of the kind that the rest of a step reuses."""
    import torch

    like = parts[0].new_empty(0, sum(part.shape[1] for part in parts))
    return torch.cat(list(parts), dim=1, out=new_matrix(len(parts[0]), like))


@lru_cache(16)
def shared_part(layout: Layout, patterns: tuple[str, ...]) -> SharedPart | None:
    """Return the shared part of a layout; None if nothing of it is local."""
    return SharedPart(layout, patterns) if any(is_local(name, patterns) for name in layout.names) else None
