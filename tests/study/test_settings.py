"""The settings of a study are changed in words by their types, and what no word can change is refused in one."""

from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from dsgd.config_parsing import ConfigError, changes
from dsgd.data import Cifar10, DataSource, Digits, LabelNoise
from dsgd.optim.learning_rates import Constant, Multistep
from dsgd.study.runner import StudyJob, find_study

NOT_IN_WORDS = (
    "expected numbers, strings, components, and lists of one kind of these: change this setting in the study's file"
)


@dataclass(frozen=True)
class Training:
    lr: float = 0.1


@dataclass(frozen=True)
class StudySettings:
    """Settings of a study of every kind that there is."""

    seeds: int = 1
    seed: int = 0
    rate: Constant | Multistep = field(default_factory=Constant)
    rates: tuple[Constant | Multistep, ...] = ()
    trainings: tuple[Training, ...] = (Training(),)
    pairs: tuple[tuple[str, int], ...] = ()


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("rate=multistep", {"rate": Multistep()}),
        ("rate={milestones: [0.5]}", ConfigError("rate.milestones: unknown key; expected one of lr")),
        ("rate={name: multistep, milestones: [0.5]}", {"rate": Multistep(milestones=(0.5,))}),
        ("rate=cosine", ConfigError("rate: got 'cosine'; expected one of constant, multistep")),
        ("rates=[constant, {name: constant, lr: 0.3}]", {"rates": (Constant(), Constant(0.3))}),
        ("rates=[constant, cosine]", ConfigError("rates[1]: got 'cosine'; expected one of constant, multistep")),
        ("trainings=[{lr: 0.3}]", ConfigError(f"trainings: got [{{'lr': 0.3}}]; {NOT_IN_WORDS}")),
        ("pairs=[[ring, 4]]", ConfigError(f"pairs: got [['ring', 4]]; {NOT_IN_WORDS}")),
    ],
)
def test_a_setting_of_a_study_is_read_by_its_type(word, expected):
    if isinstance(expected, ConfigError):
        with pytest.raises(ConfigError) as error:
            changes(StudySettings(), [word])
        assert error.value.problems == expected.problems
    else:
        assert changes(StudySettings(), [word]) == expected


@dataclass(frozen=True)
class Preset:
    seeds: int = 1
    seed: int = 0
    data: DataSource = field(default_factory=Digits)


NOISY = LabelNoise(Digits(200, 40), 0.25)


@pytest.mark.parametrize(
    ("preset", "key", "value", "expected"),
    [
        (Cifar10(), "data.train_size", 500, Cifar10(500)),
        (Cifar10(), "data", {"train_size": 500}, Cifar10(500)),
        (Digits(200, 40), "data.train_size", 100, Digits(100, 40)),
        (NOISY, "data.source.train_size", 100, LabelNoise(Digits(100, 40), 0.25)),
        (NOISY, "data.source", "cifar10", LabelNoise(Cifar10(), 0.25)),
    ],
)
def test_a_parameter_changes_the_component_of_the_preset(preset, key, value, expected):
    study = SimpleNamespace(presets={"paper": Preset(data=preset)})
    assert StudyJob.of(study, None, None, [f"{key}={value}"]).settings.data == expected
    assert StudyJob.of(study, None, None, [], {key: value}).settings.data == expected


def test_a_name_keeps_the_parameters_of_the_preset_unless_an_old_job_has_replaced_them(monkeypatch):
    presets = {"paper": Preset(data=Digits(200, 40))}
    study, words = SimpleNamespace(presets=presets), ["data=digits", "data.test_size=9"]
    assert StudyJob.of(study, None, None, words).settings.data == Digits(200, 9)
    assert StudyJob.of(study, None, None, ["data=cifar10"]).settings.data == Cifar10()

    monkeypatch.setattr("dsgd.provenance.plugins.carried", tuple)  # those of other tests
    monkeypatch.setattr("dsgd.study.runner.find_study", lambda name: study)
    stored = {"study": "global_merging", "preset": "paper", "seed": 0, "words": words, "keeps_components": True}
    assert StudyJob.restore(stored).settings.data == Digits(test_size=9)


@pytest.mark.parametrize("word", ["data.train_size=500", "data={train_size: 500}"])
def test_a_study_resumes_with_the_data_that_it_began_with(word, monkeypatch):
    monkeypatch.setattr("dsgd.provenance.plugins.carried", tuple)  # those of other tests
    job = StudyJob.of(find_study("global_merging"), "paper", None, [word])
    assert StudyJob.restore(job.describe()).settings.data == Cifar10(500)
    old_job = StudyJob.restore({"study": "global_merging", "preset": "paper", "seed": 0, "words": [word]})  # of 0.6.0
    assert old_job.settings.data == StudyJob.restore(old_job.describe()).settings.data == Digits(500)


def test_a_setting_that_no_word_can_change_is_refused_in_one(dsgd_command, tmp_path):
    study = """
from dataclasses import dataclass
question = "Is it?"
@dataclass(frozen=True)
class Training:
    lr: float = 0.1
@dataclass(frozen=True)
class Settings:
    seeds: int = 1
    seed: int = 0
    trainings: tuple[Training, ...] = (Training(),)
presets = {"smoke": Settings()}
def runs(settings): return {}
def report(settings, histories): return None
"""
    (tmp_path / "mine.py").write_text(study)
    status, out, err = dsgd_command("study", "mine.py", "trainings=[{lr: 0.3}]", "--out", "here")
    assert (status, out, err) == (2, "", f"trainings: got [{{'lr': 0.3}}]; {NOT_IN_WORDS}\n")
    assert not (tmp_path / "here").exists()
