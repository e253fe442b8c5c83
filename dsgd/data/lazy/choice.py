"""Find out, before data are read, if they must be read anew in every step."""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from dsgd.data.lazy.parts import shallow_copy
from dsgd.data_arrays.conversion.loaders import changed_loader, is_indexed, is_loader, without_idle_loader
from dsgd.data_arrays.conversion.single_pass import draws_of_indexed, draws_of_loader, one_draw_doubts
from dsgd.data_arrays.conversion.whole_arrays import holds_arrays
from dsgd.errors import ignoring_errors

DRAWN_ANEW = "drawn anew in every step"  # the note of data that are read lazily because two reads differ


def doubts_of_reading_once(trains: Mapping[str, Any], tests: Mapping[str, Any]) -> list[str]:
    """Return the doubts about one draw of the first source whose reads differ; nothing if none does."""
    for name, given in {**trains, **tests}.items():
        source = without_idle_loader(given)
        draws: list[str] = []
        # Copies are read: a sampler's own generator must not advance, and a loader's workers must inherit no open file.
        with ignoring_errors():
            if is_loader(source) and is_indexed(source.dataset):
                draws = draws_of_loader(_copy_of_loader(source))
            elif name in trains and is_indexed(source) and not holds_arrays(source):
                draws = draws_of_indexed(shallow_copy(source))
        if doubts := one_draw_doubts(name, draws, trains=name in trains):
            return doubts
    return []


def _copy_of_loader(loader: Any) -> Any:
    sampler, batch_sampler = deepcopy((loader.sampler, loader.batch_sampler), {id(loader.dataset): loader.dataset})
    return changed_loader(loader, dataset=shallow_copy(loader.dataset), sampler=sampler, batch_sampler=batch_sampler)
