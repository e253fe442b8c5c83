"""An override changes one knob by its name, or says why it cannot."""

import pytest

from dsgd.config_parsing import ConfigError, load, parse
from dsgd.config_parsing.overrides import with_overrides
from dsgd.data import PARTITIONS
from dsgd.gossip.compression import Quantized, QuantizedTopK
from dsgd.gradients import GRADIENTS
from dsgd.models import MODELS
from topologies import Static, Topology


def test_overrides_open_bare_names_in_order():
    overrides = ["task=digits", "task.partition=by_label", "task.partition.labels_per_replica=3", "model.widths=[3,4]"]
    overrides += ["topology.graph=erdos_renyi", "topology.graph.p=.5", "gradient=random_direction", "gradient.rho=1e-3"]
    run = load(None, overrides).run
    assert run.task.partition == PARTITIONS["by_label"](labels_per_replica=3)  # type: ignore[call-arg]  # a part's own knob
    assert run.model == MODELS["mlp"](widths=(3, 4))  # type: ignore[call-arg]  # a part's own knob
    assert run.topology == Static(Topology("erdos_renyi", 16, knobs=(("p", 0.5),)))
    assert run.gradient == GRADIENTS["random_direction"](rho=1e-3)  # type: ignore[call-arg]  # a part's own knob


def test_a_name_replaces_a_part_with_all_its_knobs():
    config = {
        "task": "digits",
        "gradient": {"name": "random_direction", "rho": 0.1},
        "topology": {"graph": "grid", "n": 9},
    }
    changed, _ = with_overrides(config, ["gradient=plain", "topology=ring", "topology.n=5"])
    assert changed["gradient"] == "plain"
    assert parse(changed).topology == Static(Topology("ring", 5))


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        ("steps", "got 'steps'; expected path.to.key=value, in quotes if it has spaces"),
        ("=3", "got '=3'"),
        ("a..b=3", "got 'a..b=3'"),
        ("steps.x=3", "steps.x: steps is not a mapping; give steps as a whole"),
        ("twins.x=3", "twins.x: twins is not a mapping"),
        ("model.widths=[1", "model.widths: not valid YAML"),
        ("learning_rate.lr=.nan", "learning_rate.lr: got .nan"),
        ("a." * 40 + "b=1", "got 'a.a"),
    ],
)
def test_an_override_that_cannot_be_applied_is_told(override, expected):
    _, found = with_overrides({"task": "digits", "steps": 3, "twins": []}, [override])
    assert len(found) == 1
    assert found[0].startswith(expected)


def test_a_parameter_of_a_compressor_leaves_the_others_as_they_are():
    def compressor(*overrides):
        given = {"task": "digits", "topology": "complete", "algorithm": "sparse_loco"}
        return parse(with_overrides(given, overrides)[0]).algorithm.compressor

    changed = QuantizedTopK(values=Quantized(bits=3, block=128))
    assert compressor("algorithm.compressor.values.bits=3") == changed
    assert compressor("algorithm.compressor=quantized_top_k", "algorithm.compressor.values.bits=3") == changed
    assert compressor("algorithm.compressor.values={name: quantized, bits: 3}").values == Quantized(bits=3)


@pytest.mark.parametrize(
    ("overrides", "remedy"),
    [
        ("links=wan", "another setting: network=wan"),
        ("links=lossy links.latency=20ms", "network.latency is a parameter of .*wan"),
        ("latency=20ms", "network.latency is a parameter of .*wan"),
        ("network=lossy network.latency=20ms", "another setting: links=lossy"),
        ("network=wan network.loss=0.1", "links=lossy, each link fails with links.probability"),
        ("compressor=sign", "algorithm.compressor is a parameter of .*choco"),
        ("algorithm=noloco algorithm.compressor=sign", "algorithm.compressor: unknown key"),
        ("algorithm=compressed_diloco algorithm.compressor=quantised", "did you mean quantized"),
        ("links=lossy links.probability=10%", "such as 0.1 for 10 %"),
        ("links=participation links.probability=80%", "such as 0.1 for 10 %"),
    ],
)
def test_a_setting_in_the_wrong_place_or_form_gets_its_remedy(overrides, remedy):
    with pytest.raises(ConfigError, match=remedy):
        parse(with_overrides({"task": "digits"}, overrides.split())[0])
