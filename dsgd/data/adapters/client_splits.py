"""Pair each client's training data with its test data, and mark the converted examples with their clients."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from dsgd.data.clients import by_client, with_owner_names
from dsgd.data_arrays.conversion.loaders import is_loader
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import KnobError
from topologies.node_names import covers, positions

PerClient = Sequence[Any] | Mapping[Any, Any]


class ClientSplits:
    """The sources of `per_replica`. Clients keep the given order, on which the data's hash depends.

    Attributes:
        trains: Each client's training data, by its place in messages, such as `trains['Oslo']`.
        tests: The common test data, or likewise those of each client that has some.
    """

    def __init__(self, trains: PerClient, test: Any, tests: PerClient | None) -> None:
        self.trains = {f"trains[{key!r}]": source for key, source in by_client(trains).items()}
        self.tests = {"test": test}
        self._names = _names(trains)
        self._test_names = [] if tests is None else self._names
        self._tested: list[int] = []  # the owner of each entry of `tests`
        if tests is None:
            return

        owners: Sequence[int] = range(len(trains))
        test_names = _names(tests)
        if len(tests) == len(trains):
            self._test_names = test_names or self._names
        elif covers(self._names, test_names):
            owners = positions(test_names, self._names, "the training data")
        else:
            wanted = f"as many as train has, {len(trains)}, or a mapping with some of its names"
            raise KnobError("tests", f"got data of {len(tests)} clients; expected {wanted}")

        self.tests = {}
        for owner, (key, source) in zip(owners, by_client(tests).items(), strict=True):
            if not _is_empty(source):
                self.tests[f"tests[{key!r}]"] = source
                self._tested.append(owner)
        if not self.tests:
            raise KnobError("tests", "got no examples; expected some for at least one client")

    def mark(self, data: DataSet) -> DataSet:
        """Return the data set that was read from these sources, with the right owners and their names."""
        test, sha256 = data.test, data.sha256
        if test.owners is not None and len(self._tested) < len(self.trains):
            test = replace(test, owners=np.array(self._tested)[test.owners])
            sha256 = hashlib.sha256(f"{sha256} tested by {self._tested}".encode()).hexdigest()
        train = with_owner_names(data.train, self._names)
        return replace(data, train=train, test=with_owner_names(test, self._test_names), sha256=sha256)


def _names(clients: PerClient) -> list[str]:
    return [*map(str, by_client(clients))] if isinstance(clients, Mapping) else []


def _is_empty(source: Any) -> bool:
    try:
        return source is None or len(source.sampler if is_loader(source) else source) == 0
    except TypeError, AttributeError, NotImplementedError:  # a stream has no length
        return False
