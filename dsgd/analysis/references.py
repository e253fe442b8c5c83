"""Find the reference with which `against` compares each cell of a table."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dsgd.analysis.arms import Arms, named_value, selection, value_text
from dsgd.analysis.keys import setting_name
from dsgd.errors import KnobError, bad_value
from dsgd.targets import did_you_mean


def references_of[Cell](
    arms: Arms, cells: Mapping[Cell, Sequence[int]], rows: Sequence[str], columns: Sequence[str], against: Any
) -> tuple[str, dict[Cell, Cell]]:
    """Return the name of the reference, and the reference of each cell that has one. That may be the cell itself.

    A reference lies in the cell's column. Among several, it has the cell's values of the settings that tell them apart.

    Args:
        arms: The runs.
        cells: The numbers of each cell's runs.
        rows: The settings of the rows.
        columns: The settings of the columns.
        against: A value of one of these settings, "SETTING=VALUE", or a mapping from settings to values.
    """
    first = {cell: runs[0] for cell, runs in cells.items()}
    wanted = _settings_named(arms, [*rows, *columns], against)
    references = [cell for cell, run in first.items() if _has(arms, run, wanted)]
    if not references or len(references) == len(cells):
        raise bad_value("against", against, "settings that some cells of the table have, and others lack")

    def count(names: Sequence[str]) -> int:
        return len({arms.values(first[cell], names) for cell in references})

    matched = [name for name in columns if name not in wanted and name not in arms.following]
    for name in sorted([*rows, *columns], key=arms.following.__contains__):
        if count([*matched, name]) > count(matched):
            matched.append(name)

    by_values = {arms.values(first[cell], matched): cell for cell in references}
    found = {cell: by_values.get(arms.values(run, matched)) for cell, run in first.items()}
    settings = arms.settings[first[references[0]]]
    name = ", ".join(named_value(setting, settings.get(setting)) or f"no {setting}" for setting in wanted)
    return name, {cell: reference for cell, reference in found.items() if reference is not None}


def _has(arms: Arms, run: int, wanted: Mapping[str, Any]) -> bool:
    """Return True if a run has these values, in any spelling that selects it or as a table prints them."""
    printed = all(value_text(arms.settings[run].get(name)) == value for name, value in wanted.items())
    return printed or arms.keys[run].fits(selection(arms.keys, wanted))


def _settings_named(arms: Arms, names: Sequence[str], against: Any) -> dict[str, Any]:
    """Return the reference's settings, by the `names` of the table. Raise KnobError if `against` is ambiguous."""
    if isinstance(against, Mapping):
        wanted = {setting_name(arms.keys, name): value for name, value in against.items()}
        if not wanted or not wanted.keys() <= {*names}:
            raise bad_value("against", against, f"settings of the table's rows or columns: {', '.join(names)}")
        return wanted

    owners = [name for name in names if any(_has(arms, run, {name: against}) for run in range(len(arms.keys)))]
    owners = [name for name in owners if name not in arms.following] or owners
    if len(owners) == 1:
        return {owners[0]: against}
    if owners:
        spellings = " or ".join(repr(f"{name}={against}") for name in owners)
        raise KnobError("against", f"got {against!r}, a value of several settings; expected {spellings}")
    if isinstance(against, str) and "=" in against:
        name, _, value = against.partition("=")
        return _settings_named(arms, names, {name.strip(): value.strip()})

    chosen = [name for name in names if name not in arms.following]
    values = [value_text(value) for name in chosen for (value,) in arms.ordered([name]) if value is not None]
    expected = f"one of {', '.join(values)}" if values else "a table of several settings"
    raise KnobError("against", f"got {against!r}{did_you_mean(against, values)}; expected {expected}")
