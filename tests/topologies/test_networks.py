"""Units, networks and their tables, and the clock against a loop over its messages."""

import math
import re

import numpy as np
import pytest

from topologies import NETWORKS, Clock, KnobError, Mean, Sparse, Topology
from topologies.clock import Stage, all_reduce_seconds, transfer_of
from topologies.networks import Custom, Mobile, Wan
from topologies.units import RATE, SIZE, TIME

SPELLINGS = {
    RATE: dict.fromkeys(("100 Mbit/s", "100Mbps", "100 Mb/s", "12.5 MB/s", "12,5 MBps", "0.1 Gbit / s"), 12.5e6)
    | {"1 MiB/s": 2**20, "8 kbit/s": 1e3, "unlimited": math.inf},
    TIME: {
        "20 ms": 0.02,
        "2e1ms": 0.02,
        "0,020 s": 0.02,
        "5\N{NO-BREAK SPACE}\N{MICRO SIGN}s": 5e-6,
        0: 0,
        "1 min": 60,
    },
    SIZE: {"45 MB": 45e6, "1GiB": 2**30},
}


def test_the_spellings_of_units():
    for quantity, values in SPELLINGS.items():
        assert {text: quantity.read("knob", text) for text in values} == pytest.approx(values, rel=1e-15)


@pytest.mark.parametrize(
    ("knobs", "sentence"),
    [
        (
            {"latency": 20},
            "latency: got 20; expected a time such as '20 ms', in ns, us, ms, s, min or h; or give time_unit",
        ),
        ({"latency": "-5 ms"}, "latency: got '-5 ms'; expected at least 0"),
        ({"latency": "5 MB/s"}, "latency: got '5 MB/s'; expected a time"),
        ({"latency": math.nan, "time_unit": "s"}, "latency: got nan; expected a finite number"),
        ({"latency": "1,000 ms"}, "expected 1000 or 1.000, since the comma can mean both"),
        ({"latency": ["1 ms"] * 3}, "latency: got no matrix with rows of equal length; expected 3 x 3"),
        ({"latency": [[0, 1], [1, 0]], "time_unit": "s"}, "latency: got 2 x 2 values; expected 3 x 3"),
        (
            {"latency": [[0, 1], [-0.5, 0]], "time_unit": "s"},
            "latency: got -0.5 from node 1 to node 0; expected at least 0",
        ),
        ({"upload": "100 mb/s"}, "upload: got '100 mb/s'; expected a bandwidth such as"),
        ({"upload": "100 Mbit"}, "upload: got '100 Mbit'; expected a bandwidth such as"),
        ({"upload": 0}, "upload: got 0; expected more than 0, or unlimited"),
        ({"upload": True}, "upload: got True; expected a bandwidth"),
        ({"upload": ["1 MB/s"] * 2}, "upload: got a list of 2; expected one value, or one for each of the 3 nodes"),
        ({"upload": "rates.csv"}, "a table goes into nodes"),
        ({"gradient_time": None}, "step_time: got none"),
        ({"gradient_time": "5 ms", "step_time": "1 s"}, "gradient_time: got '5 ms' beside step_time='1 s'; expected"),
        ({"stragglers": 1}, "stragglers: got 1; expected a fraction in [0, 1), or a list of nodes"),
        ({"stragglers": [3]}, "stragglers: got [3]; expected nodes from 0 to 2"),
        ({"slower": 0.5}, "slower: got 0.5; expected a factor from 1"),
        ({"spread": -1}, "spread: got -1; expected a number in"),
        ({"time_unit": "msec"}, "time_unit: got 'msec'; expected the unit of a time"),
    ],
)
def test_bad_numbers_get_a_sentence(knobs, sentence):
    with pytest.raises(KnobError, match=re.escape(sentence)):
        Wan(**knobs).speeds(3)


def test_mobile_is_the_unequal_network():
    speeds = Mobile().speeds(16, seed=1)
    assert sorted(speeds.step_time) == pytest.approx([0.036] * 12 + [0.09] * 4)
    assert (speeds.upload * 6 == speeds.download).all()
    assert Mobile(bandwidth="1 MB/s").speeds(1).upload == 1e6
    assert (speeds.step_time != Mobile().speeds(16, seed=2).step_time).any()
    assert (speeds.step_times(3) / speeds.step_time).mean() == pytest.approx(1, abs=0.03)
    assert all(NETWORKS[name]().speeds(4).spread == 0 for name in ("datacenter", "lan", "wan"))


@pytest.mark.parametrize(
    "text",
    [
        "step_time,upload\n10 ms,8 Mbit/s\n20 ms,2 MB/s\n",
        "\ufeffNode;Step time (ms);Upload [MB/s];\r\n1;20,0;2;\r\n\r\n0;10;1;\r\n",
        "# measured\n\tstep_time (s)\tupload (MB/s)\n0\t0.01\t1\n1\t0.02\t2\n",
    ],
)
def test_a_table_of_nodes(tmp_path, text):
    (file := tmp_path / "nodes.csv").write_bytes(text.encode())
    speeds = Wan(nodes=file).speeds(2)
    assert (*speeds.step_time, *speeds.upload, *speeds.download) == (0.01, 0.02, 1e6, 2e6, 12.5e6, 12.5e6)
    with pytest.raises(KnobError, match=r"nodes: got 2 rows in .*; expected one for each of the 3 nodes"):
        Wan(nodes=file).speeds(3)


@pytest.mark.parametrize("text", ["0,2\n1,0\n", "0 2\n1 0\n", ";2 ms\n0,001 s;\n", ",Bern,Oslo\nBern,-,2\nOslo,1,-\n"])
def test_a_table_of_links(tmp_path, text):
    (file := tmp_path / "latency.csv").write_text(text)
    assert Wan(latency=file, time_unit="ms").speeds(2).latency.tolist() == [[0, 0.002], [0.001, 0]]
    with pytest.raises(KnobError, match=r"latency: got \d x \d values in .*; expected 4 x 4"):
        Wan(latency=file, time_unit="ms").speeds(4)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (",0,1\n0,0,20\n1,20,0\n", "got 2 x 2 values"),
        (",Bern,Oslo\nBern,0,2\nOslo,1,0\n", "got 2 x 2 values"),
        (",Bern,Oslo\nOslo,1,0\nBern,0,2\n", "got 2 x 2 values"),
    ],
)
def test_names_around_a_matrix_are_never_read_as_a_further_node(tmp_path, text, sentence):
    (file := tmp_path / "latency.csv").write_text(text)
    with pytest.raises(ValueError, match=f"^latency: .*{sentence}"):
        Wan(latency=file, time_unit="ms").speeds(3)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "got no rows"),
        ("speed\n1\n2\n", "got 'speed'; expected a first line with some of node, step_time"),
        ("upload\n1\n2\n", "line 2, upload: got '1'; expected a bandwidth"),
        ("node,upload\n1,1 MB/s\n2,1 MB/s\n", "got no row for node 0"),
        ("upload,download\n1 MB/s,1 MB/s\n1 MB/s,1 MB/s,3\n", "line 3: got 3 cells; expected 2"),
    ],
)
def test_a_wrong_table_gets_a_sentence(tmp_path, text, sentence):
    (file := tmp_path / "nodes.csv").write_text(text)
    with pytest.raises(ValueError, match=f"^nodes: .*nodes.csv.*{re.escape(sentence)}"):
        Wan(nodes=file).speeds(2)


@pytest.mark.parametrize("when", ["before", "beside", "after"])
@pytest.mark.parametrize("graph", ["exponential", "star", "complete"])
def test_the_clock_is_a_loop_over_messages(graph, when):
    """Steps are longer than transfers here, so no message waits for an earlier one."""
    rng, n, w = np.random.default_rng(0), 6, Topology(graph, 6).matrix()
    step, up, down, latency = 9 + rng.random(n), 2 + rng.random(n), 2 + rng.random(n), rng.random((n, n))
    speeds = Custom(step, latency, upload=up, download=down, time_unit="s", rate_unit="B/s").speeds(n)
    hears = (w.toarray() != 0) & ~np.eye(n, dtype=bool)
    clock, ready = Clock(speeds), np.zeros(n)
    for _ in range(5):
        sent, heard = ready + step * (when == "after"), np.zeros(n)
        for i, j in zip(*hears.nonzero(), strict=True):
            on_the_way = latency[j, i] + max(hears[:, j].sum() / up[j], hears[i].sum() / down[i])
            heard[i] = max(heard[i], sent[j] + on_the_way)
        ready = np.maximum(ready, heard) + step if when == "before" else np.maximum(ready + step, heard)
        clock.advance([Stage(transfer_of(speeds, [(w, 1)]), when)])
        assert clock.ready == pytest.approx(ready, rel=1e-14)


def test_the_complete_graph_without_its_edges():
    speeds = Mobile(upload=[1, 2, 3, 9, 9], download=[9, 1, 1, 2, 9], link_bandwidth=1, rate_unit="B/s").speeds(5)
    rng = np.random.default_rng(0)
    for share in np.linspace(0, 1, 12):
        start, present = 20 * rng.random(5).round(1), rng.random(5) < share
        quick, plain = (transfer_of(speeds, [(w, 3)], present) for w in (Mean(5), Sparse(Mean(5).sparse())))
        assert quick.arrivals(start) == pytest.approx(plain.arrivals(start), rel=1e-14)


def test_a_straggler_reaches_one_more_hop_in_each_step():
    speeds = Custom("1 s", stragglers=[0], slower=3).speeds(16)
    clock, stages = Clock(speeds), [Stage(transfer_of(speeds, [(Topology("ring", 16).matrix(), 1)]))]
    for step in range(1, 9):
        clock.advance(stages)
        assert (clock.ready > step).sum() == min(16, 2 * step + 1)


def test_the_two_ways_of_an_all_reduce():
    found = all_reduce_seconds(Wan(latency="10 ms", bandwidth="100 Gbit/s").speeds(16), 45e6, np.arange(16))
    assert found == pytest.approx({"ring": 0.30675, "halving_doubling": 0.08675}, rel=1e-14)
    near = np.where(np.roll(np.eye(4), 1, axis=1), 1, 10)
    found = all_reduce_seconds(Custom(1, near, time_unit="s").speeds(4), 1, np.arange(4))
    assert found == {"ring": 6, "halving_doubling": 22}
