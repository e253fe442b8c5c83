"""The names that a data set gives to its inputs and classes, and its notes, for the line that says what was read.

No hash of the data and no fingerprint of a run contains them.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from dsgd.data_arrays.encoding import NO_ENCODING, Encoding


@dataclass(frozen=True)
class Column:
    """One named input of a data set, such as a column of a table.

    Args:
        name: Its name.
        categories: The number of its values if it is a category, each of which is one input of the model; None if it
            is a number.
    """

    name: str
    categories: int | None = None


@dataclass(frozen=True)
class Description:
    """The words for a data set that its arrays do not hold. Each part may be empty.

    Args:
        columns: The inputs by name, in their order.
        classes: The names of the classes, in the source's order. A wrapper may number the classes anew.
        notes: Short phrases on what the reader did, such as "177 cells filled" or "2 rows dropped".
        rows: The user's index of each training example, in a pickle whose columns lack them.
        encoding: The steps that have made the arrays of the raw rows.
        label_names: The names that a Hugging Face `ClassLabel` gives to numbered labels.
        reach: The number of following rows that a row overlaps, if only the reader can tell.
        doubts: The reasons why these may not be the data that the user meant, each with the setting that decides.
            No training starts on such data. They still load, so that a stored run shows what it has trained.
    """

    columns: tuple[Column, ...] = ()
    classes: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    rows: tuple[int, ...] = field(default=(), repr=False, metadata={"dsgd_digest": False})
    encoding: Encoding = field(default=NO_ENCODING, repr=False, compare=False, metadata={"dsgd_digest": False})
    label_names: tuple[str, ...] = field(default=(), repr=False, compare=False, metadata={"dsgd_digest": False})
    reach: int | None = field(default=None, repr=False, compare=False, metadata={"dsgd_digest": False})
    doubts: tuple[str, ...] = field(default=(), repr=False, compare=False, metadata={"dsgd_digest": False})
