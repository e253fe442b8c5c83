"""Settings of `Run` that a release did not know do not tell its runs from those of today."""

from pathlib import Path

import pytest

import dsgd
from dsgd.reports.settings import differences
from dsgd.storage.later_settings import LATER_SETTINGS
from dsgd.storage.run_record import read_record

FINISHED = sorted((Path(__file__).parents[1] / "released").glob("*/folders/finished"))


def test_every_setting_since_the_first_release_is_listed_with_its_default():
    first = read_record(FINISHED[0]).config
    assert {name: value for name, value in dsgd.Run().describe().items() if name not in first} == LATER_SETTINGS


@pytest.mark.parametrize("folder", FINISHED, ids=lambda path: path.parts[-3])
def test_a_later_setting_is_a_difference_only_with_another_value(folder):
    then = read_record(folder).config
    now = dsgd.load(folder).run.describe() | then
    assert differences([then, now])[0] == {}
    assert differences([then, now | {"all_reduce": True}])[0] == {"all_reduce": [False, True]}
