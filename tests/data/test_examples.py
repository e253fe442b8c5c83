"""Examples keep their columns through `replace` and `subset`."""

from dataclasses import replace

import numpy as np
import pytest

from dsgd.data import Examples
from dsgd.data.files.table_examples import Rows
from dsgd.data_arrays.columns import columns_of


@pytest.mark.parametrize("kind", [Examples, Rows])
def test_examples_carry_their_columns_along(kind):
    examples = kind(np.zeros((2, 1)), np.arange(2), columns=columns_of({"site": [7, 8]}))
    assert replace(examples, x=examples.x + 1).subset(slice(1, 2)).columns["site"].tolist() == [8]
