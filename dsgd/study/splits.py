"""Give each seed a split of the data, so that intervals over seeds cover the choice of test examples too."""

from __future__ import annotations

from dataclasses import replace

from dsgd.data import DataSource, Digits


def own_split(data: DataSource, seed: int) -> DataSource:
    """Return the digits with the seed's split into training and test examples; other data stay as they are."""
    return replace(data, split=seed) if isinstance(data, Digits) else data
