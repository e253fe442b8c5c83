"""A parameter that networks have gained does not hide the runs of a sweep of dsgd 0.3."""

import dsgd
from dsgd.storage.run_folder import jsonable
from dsgd.storage.run_index import Entry
from dsgd.study.sweeps.network_copies import folder_name
from dsgd.study.sweeps.placement import _is_same

DEFAULT, DIRECT = dsgd.Run(network="wan"), dsgd.Run(network={"name": "wan", "collective": "direct"})
NAME = "0000000000007cc81fa5"  # given by dsgd 0.3.0


def test_the_default_collective_keeps_the_name_of_a_folder():
    assert folder_name(DEFAULT, "0" * 64) == NAME != folder_name(DIRECT, "0" * 64)


def test_a_stored_network_without_a_collective_has_the_default():
    config = jsonable(DEFAULT.describe())
    del config["network"]["collective"]
    entry = Entry("seed-0-00000000", "seed=0", {}, config=config)
    assert [_is_same(entry, run, NAME, NAME, "") for run in (DEFAULT, DIRECT)] == [True, False]
