"""Tables of named parts, which grow without changing the loops of users' programs.

A loop over `GRAPHS` that was written for 0.2.0 cannot know that a later graph needs another algorithm. So `GRAPHS`,
`WEIGHTS`, `SCHEDULES` and dsgd's `ALGORITHMS` keep the rows of 0.2.0, and `ALL_GRAPHS` and its like have every row.
"""

from __future__ import annotations

from collections import ChainMap


def table_of[Row](rows: dict[str, Row], released: str) -> ChainMap[str, Row]:
    """Return a table of all `rows`, in their order.

    Its first map has the rows named in `released`, with spaces between them. It also gets the parts that users
    register, so that these replace a later row of the same name.
    """
    return ChainMap({name: rows[name] for name in released.split()}, rows)
