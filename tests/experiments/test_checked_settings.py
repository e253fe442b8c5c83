"""A study refuses a setting on which it would fail or report something false, and warns of one that it replaces."""

import re
from dataclasses import fields, replace
from functools import cache

import pytest

from dsgd.config_parsing import changes
from dsgd.study import conduct, find_study
from dsgd.study.discovery import study_files

study = cache(find_study)
REFUSED = """
calibration                   n=17                                         batch_size
consensus_distance            graphs=[]                                    graphs
drift_stream                  stream={calibration: 0.5}                    stream.calibration
edge_of_stability             every=20                                     every
global_merging                rare=61                                      rare
gradient_smoothing            smooth=[{name: mlp, activation: relu}]       smooth
gradient_smoothing            scales=[0.5, 2]                              scales
rare_synchronisation          rare=1000                                    rare
regularization_tradeoff       graphs=[grid, ring]                          graphs
regularization_tradeoff       looks=3                                      looks
sam_shootout                  methods=[SGD, SAM]                           methods
sam_shootout                  radii=0                                      radii
trust_region                  slow=2                                       slow
"""
WARNED = """
calibration                   n=3                                          batch_size: .* total batch of 15,
calibration                   data={name: input_noise, source: digits, draw: 3}   data.draw: .* own noise
class_imbalance               n=5                                          batch_size: .* total batch of 30,
cifar10_ring                  alphas=[1, 1]                                alphas: .* trained once
drift_stream                  data={name: digits, split: 3}                data.split: .* own split
drift_stream                  stream={label: mine}                         stream.label: .* own label
gradient_smoothing            smooth=[mlp, {name: mlp, widths: [4]}]       smooth: .* only the last
regularization_tradeoff       shares=[0.1, 0.3]                            shares: .* descending
regularization_tradeoff       periods=[1, 40]                              periods: .* never gossip
sam_shootout                  radii=4                                      radii: .* 3 radii
sam_shootout                  data={name: digits, train_size: 100}         data.train_size: .* `few` and `some`
sharpness_and_generalization  replicas=1                                   replicas: .* one model
stable_sam                    batch_size=9                                 batch_size: .* total batch of 8,
topology_comparison           sizes=[32]                                   sizes: .* still use 16
topology_comparison           graphs=[ring, exponential]                   graphs: .* left out
uncertainty                   rates=[constant, multistep]                  rates: .* last entry
uncertainty                   samples=1                                    samples: .* cannot disagree
"""


def cases(table):
    return [[cell.strip() for cell in line.split("  ") if cell] for line in table.strip().splitlines()]


class NoBackend:
    def train(self, run, observers=()):
        pytest.fail("a run was trained")


def refusal(name, changed, folder):
    with pytest.raises(ValueError, match="expected") as error:
        conduct(study(name), "smoke", out=folder, backend=NoBackend(), changes=changed)
    assert not folder.exists()
    return str(error.value)


@pytest.mark.parametrize(("name", "word", "setting"), cases(REFUSED))
def test_a_setting_that_a_study_cannot_honour_is_refused_by_its_name(name, word, setting, tmp_path):
    changed = changes(study(name).presets["smoke"], [word])
    assert refusal(name, changed, tmp_path / "out").startswith(f"{setting}: got ")


@pytest.mark.slow
@pytest.mark.parametrize(("name", "word", "said"), cases(WARNED))
def test_a_setting_that_a_study_replaces_gives_runs_and_one_warning(name, word, said):
    smoke = study(name).presets["smoke"]
    with pytest.warns(UserWarning, match=": got ") as caught:
        assert study(name).runs(replace(smoke, **changes(smoke, [word])))
    assert [bool(re.match(said, str(one.message))) for one in caught] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("name", study_files())
def test_unknown_names_are_refused(name, tmp_path):
    """As the name of a setting, and as the value of every setting that holds names."""
    settings = study(name).presets["smoke"]
    wrong = {"nonsense": 1}
    for field in fields(settings):
        value = getattr(settings, field.name)
        if field.type == "str":
            wrong[field.name] = "nonsense"
        elif field.type == "tuple[str, ...]" and field.name != "departures":  # these are sentences
            wrong[field.name] = ("nonsense", *value)
        elif field.type == "tuple[tuple[str, str], ...]":
            wrong[field.name] = (("nonsense", "nonsense"), *value)
    for setting, value in wrong.items():
        assert "nonsense" in refusal(name, {setting: value}, tmp_path / "out"), setting


@pytest.mark.parametrize(("model", "models"), [("cnn", 1), ("{name: mlp, widths: [5], init: he}", 2)])
def test_the_model_of_class_imbalance_reaches_the_runs_with_a_small_start(model, models):
    smoke = study("class_imbalance").presets["smoke"]
    settings = replace(smoke, **changes(smoke, [f"model={model}"]))
    found = {run.model for run in study("class_imbalance").runs(settings).values()}
    assert len(found) == models
    assert all(one == settings.model or replace(one, init="he") == settings.model for one in found)
