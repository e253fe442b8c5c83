"""Rows of a history compared, also where a value is a list."""

import pytest


def near(row, **tolerance):
    """A row to compare another with, up to rounding."""

    def about(value):
        if isinstance(value, list):
            return [*map(about, value)]
        return value if isinstance(value, str | None) else pytest.approx(value, **tolerance)

    return {name: about(value) for name, value in row.items()}
