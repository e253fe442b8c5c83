"""The parameters of compressed outer steps leave the programs and folders of dsgd 0.3.0 as they are."""

from dataclasses import dataclass, replace

import pytest

import dsgd
from dsgd.algorithms import Diloco, Needs, SparseLoco, StreamingDiloco
from dsgd.algorithms.traits import traits_of
from dsgd.gossip.compression import Sign
from dsgd.introspection.digests import read
from dsgd.training.provenance.fingerprint import key
from tests.helpers.quadratics import end, quadratic

# Computed by 0.3.0: the keys of runs with the defaults and with outer_lr 0.5, and the digest within a user's object.
RELEASED = {
    Diloco: ("c12a8cc127cc", "7b0187d601ba", "56a8f33bd845"),
    StreamingDiloco: ("a982f4832385", "db9a76c8e071", "405841fa0636"),
    SparseLoco: ("3801977ed95f", "9834b885e493", "0115d8e270c0"),
}
EACH = pytest.mark.parametrize(
    ("kind", "name", "value"),
    [(Diloco, "compressor", Sign()), (StreamingDiloco, "compressor", Sign()), (SparseLoco, "momentum", 0.5)],
)


def run_of(algorithm):
    return quadratic("complete", algorithm=algorithm, local_steps=2)


@EACH
def test_keys_and_digests_change_only_with_a_later_parameter(kind, name, value):
    def digests(algorithm):
        both = algorithm, replace(algorithm, outer_lr=0.5)
        keys = (key(dsgd.Run(algorithm=one, task="digits", topology="complete", local_steps=2)) for one in both)
        return tuple(digest[:12] for digest in (*keys, read([algorithm], logs=False).sha256))

    assert digests(kind()) == RELEASED[kind]
    assert set(digests(kind(**{name: value}))).isdisjoint(RELEASED[kind])


def test_traits_can_be_read_from_the_class():
    assert StreamingDiloco.needs == traits_of(StreamingDiloco).needs == Needs(gossip="planned")
    assert Diloco.linear is traits_of(Diloco).linear is True
    assert not traits_of(Diloco(compressor=Sign())).linear


@EACH
def test_a_subclass_keeps_its_attribute_and_its_configuration(kind, name, value):
    def set_attribute(self):
        object.__setattr__(self, "compressor" if name == "compressor" else "momentum", value)
        kind.__post_init__(self)

    frozen, expected = dataclass(frozen=True), end(run_of(kind()), 2)
    for decorate, body in (
        (lambda plain: plain, {name: value}),
        (frozen, {name: value}),
        (frozen, {name: property(lambda _: value)}),
        (frozen, {"__post_init__": set_attribute}),
    ):
        algorithm = decorate(type("Custom", (kind,), {"__module__": __name__} | body))()
        assert getattr(algorithm, name) == value
        assert [*run_of(algorithm).describe()["algorithm"]] == ["name", *kind.__match_args__]
        assert (end(run_of(algorithm), 2) == expected).all()


@EACH
@pytest.mark.parametrize("slots", [False, True])
def test_another_subclass_inherits_the_parameter(kind, name, value, slots):
    @dataclass(frozen=True, slots=slots)
    class Custom(kind):
        def advance(self, state, step):
            return kind.advance(self, state, step)

    assert name not in run_of(Custom()).describe()["algorithm"]
    assert (end(run_of(Custom(**{name: value})), 2) == end(run_of(kind(**{name: value})), 2)).all()


@pytest.mark.slow
def test_readers_show_a_later_parameter_only_if_a_run_sets_it(small, tmp_path):
    for momentum, expected in ((0.0, {None, 0.9}), (0.5, {0.0, 0.5, 0.9})):
        algorithms = Diloco(0.5), SparseLoco(), SparseLoco(decay=0.5, momentum=momentum)
        runs = {str(k): small("complete", algorithm=one, steps=1) for k, one in enumerate(algorithms)}
        dsgd.sweep(runs, folder := tmp_path / str(momentum))
        assert {one["momentum"] for one in dsgd.load_runs(folder)} == expected


def test_a_custom_column_epsilon_hides_no_other(small):
    class Custom:
        every = 0

        def __call__(self, probe):
            return {"epsilon": 1.0, "margin": 2.0}

    assert "epsilon 1, margin 2" in repr(dsgd.train(small(metrics=[Custom()], steps=1)))
