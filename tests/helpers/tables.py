"""Write small tables into the working folder, and read them as a user would."""

import shlex
from pathlib import Path

import numpy as np
import pytest

from dsgd.checks.fit import check
from dsgd.config_parsing import load_config
from dsgd.data import Table
from dsgd.errors import ConfigError, UserError

V = [str(k * 7 % 11) for k in range(24)]
AB = ["a", "b"] * 12


def write(text=None, separator=",", **columns):
    """Write a new file of a text, or of columns that repeat their cells, beside `v` and `label`."""
    columns = {"v": V, "label": AB} | columns
    rows = zip(*((cells * 24)[:24] for cells in columns.values()), strict=True)
    file = Path(f"{len([*Path().iterdir()])}.csv")
    file.write_text("".join(separator.join(row) + "\n" for row in (columns, *rows)) if text is None else text, "utf-8")
    return str(file)


def in_order(file, **settings):
    """Return the data, and the training inputs and labels in the file's order. The file is its own test."""
    data = Table(file, **{"test": file, "standardise": False} | settings).load()
    order = np.argsort(data.train.rows)
    return data, data.train.x[order].tolist(), data.train.y[order].tolist()


def advised(file, *given):
    """Return the table with the settings that its refusal names, as a shell and the command line read them."""
    words = ["task=table", f"task.file={file}", "batch_size=1", "topology.n=2", *given]
    with pytest.raises(UserError, match="or the settings") as refused:
        load_config(None, words).task.data.load()
    pasted = shlex.split(str(ConfigError(f"task: {refused.value}")).partition("or the settings ")[2])
    return load_config(None, [*words, *pasted]).task.data


def settled(file, *given):
    """Return the table with the settings that its doubts name, which then has none."""
    words = ["task=table", f"task.file={file}", "batch_size=1", "topology.n=2", *given]
    with pytest.raises(UserError, match="or the settings") as refused:
        check(load_config(None, words))
    table = load_config(None, [*words, *shlex.split(str(refused.value).partition("or the settings ")[2])]).task.data
    assert not table.load().description.doubts
    return table
