"""Settings of `Run` that a release did not know do not tell its runs from those of today."""

from pathlib import Path

import pytest
from packaging.version import Version

import dsgd
from docs.extension import setting_lists
from dsgd.reports.settings import differences
from dsgd.storage.later_settings import LATER_SETTINGS
from dsgd.storage.run_record import read_record
from dsgd.training.settings.choices import settings_with

FINISHED = sorted((Path(__file__).parents[1] / "released").glob("*/folders/finished"))


def test_the_generated_lists_are_current():
    assert setting_lists.PATH.read_text(encoding="utf-8") == setting_lists.module(), "run `make reference`"


@pytest.mark.parametrize("folder", FINISHED, ids=lambda path: path.parts[-3])
def test_a_release_lacks_the_settings_that_are_declared_as_later(folder):
    assert dsgd.Run().describe().keys() - read_record(folder).config.keys() == settings_after(folder.parts[-3])


@pytest.mark.parametrize("key", ["digest", "yields_name"])
def test_a_new_setting_spares_old_checkpoints_and_subclasses(key):
    assert settings_after("0.3") <= settings_with(dsgd.Run, key).keys()


def settings_after(release):
    return {name for name, since in settings_with(dsgd.Run, "since").items() if Version(since) > Version(release)}


def test_every_setting_since_the_first_release_is_listed_with_its_default():
    first = read_record(FINISHED[0]).config
    assert {name: value for name, value in dsgd.Run().describe().items() if name not in first} == LATER_SETTINGS


@pytest.mark.parametrize("folder", FINISHED, ids=lambda path: path.parts[-3])
def test_a_later_setting_is_a_difference_only_with_another_value(folder):
    then = read_record(folder).config
    now = dsgd.load(folder).run.describe() | then
    assert differences([then, now])[0] == {}
    assert differences([then, now | {"all_reduce": True}])[0] == {"all_reduce": [False, True]}
