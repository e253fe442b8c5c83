"""The all-reduce with two latencies, against its closed form and against its single messages."""

import numpy as np
import pytest

from topologies import KnobError, Mean, seconds_a_step
from topologies.clock import AllReduce, AlongEdges
from topologies.networks import Custom, Wan


@pytest.mark.slow
@pytest.mark.parametrize(("knobs", "latencies"), [({}, 8), ({"collective": "direct"}, 2)])
def test_the_collectives_differ_only_in_their_latencies(knobs, latencies):
    expected = 0.01 + latencies * 0.035 + 2 * 15 / 16 * 1e6 / 12.5e6
    assert seconds_a_step(Wan(**knobs).speeds(16), None, 1e6) == pytest.approx(expected, rel=1e-9)


@pytest.mark.parametrize("among", [[3], [1, 4], [0, 2, 3, 5], range(6)])
@pytest.mark.parametrize("link_rate", [0.1, 100])
def test_direct_is_two_exchanges_of_slices_between_all_nodes_present(among, link_rate):
    rng, among = np.random.default_rng(0), np.array(among)
    links = {"latency": rng.random((6, 6)), "link_bandwidth": link_rate * (1 + rng.random((6, 6)))}
    speeds = Custom(1, upload=2, download=3, **links, time_unit="s", rate_unit="B/s", collective="direct").speeds(6)
    slices = AlongEdges(speeds, [(Mean(6), 5 / len(among))], np.isin(range(6), among))
    assert AllReduce(speeds, 5, among).seconds == pytest.approx(2 * slices.seconds.max(initial=0), rel=1e-12)


def test_an_unknown_collective_is_refused():
    with pytest.raises(KnobError, match=r"^collective: .*multi_hop, direct"):
        Wan(collective="tree")
