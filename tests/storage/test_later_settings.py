"""Settings of `Run` that a release did not know do not tell its runs from those of today."""

from pathlib import Path

import pytest

import dsgd
from docs.extension import setting_lists
from dsgd.reports.settings import differences
from dsgd.storage.run_record import read_record

FINISHED = sorted((Path(__file__).parents[1] / "released").glob("*/folders/finished"))


def test_the_generated_lists_are_current():
    assert setting_lists.PATH.read_text(encoding="utf-8") == setting_lists.module(), "run `make reference`"


def test_every_default_is_recorded():
    assert setting_lists.FIRST_DEFAULTS.read_text("utf-8") == setting_lists.first_defaults(), "run `make reference`"


@pytest.mark.parametrize("folder", FINISHED, ids=lambda path: path.parts[-3])
def test_a_later_setting_is_a_difference_only_with_another_value(folder):
    then = read_record(folder).config
    now = dsgd.load(folder).run.with_settings(whole_rounds=False).describe() | then  # its first default
    assert differences([then, now])[0] == {}
    assert differences([then, now | {"all_reduce": True}])[0] == {"all_reduce": [False, True]}
