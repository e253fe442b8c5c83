"""Runs have seconds as an axis, on their own network or on one that is given afterwards."""

import csv
import json
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

import dsgd
from dsgd.analysis.panels import Look, panel, panels
from dsgd.errors import InputError
from dsgd.reports.part_names import part_name
from dsgd.reports.seconds import at_common_seconds, over_seconds
from dsgd.storage.run_record import Record
from dsgd.study import Key, Report, Results, conduct, grid
from dsgd.sweeps.results.loading import results_of

ACCURACY, SECONDS = "test_accuracy_mean_model", "simulated_seconds"
QUICK, SLOW = {"step_time": "1 s"}, {"step_time": "100 s"}


def line(pace, gain=0.1, points=5):
    """Return a run whose accuracy grows by `gain` in `pace` seconds."""
    return [{"step": i, ACCURACY: gain * i, SECONDS: pace * i, "bytes_sent": 2000 * i} for i in range(points)]


def test_seeds_are_averaged_at_equal_seconds_and_only_while_all_run():
    points = at_common_seconds([line(4.0), line(1.0), line(2.0)], ACCURACY)
    assert [at for at, _ in points] == [0, 1, 2, 3, 4]
    for at, values in points:
        assert values == pytest.approx([0.1 * at / 4, 0.1 * at, 0.1 * at / 2], abs=1e-15)
    assert [at for at, _ in at_common_seconds([line(1.0), line(2.5)[1:]], ACCURACY)] == [3, 4]
    curve = over_seconds("ring", [line(1.0), [*line(0.5), {"step": 5, "diverged": 1.0}]], ACCURACY)
    assert (curve.label, curve.x[-1], curve.lo) == ("ring (1 of 2)", 4, None)


def test_the_axis_is_logarithmic_if_the_arms_end_far_apart():
    for slowest, log in ((10.0, ""), (100.0, "x")):
        found = Results(grid(lambda pace: line(pace), pace=[1.0, slowest]))
        assert panel(found, ACCURACY, "seconds").logarithmic == log


def test_a_table_of_targets_keeps_the_runs_that_miss():
    gains = {"sure": (0.2, 0.1, 0.2), "lucky": (0.4, 0.01, 0.01), "wild": (0.2, 0.2, 0.2)}

    def make(method, seed):
        return line(1.5, gains[method][seed], 3 + 2 * (gains[method][seed] < 0.4)) + [{"step": 5, "diverged": 1.0}] * (
            method == "wild" and seed > 0
        )

    arrivals = Results(grid(make, method=[*gains], seed=range(3))).to_target(ACCURACY, 0.4)
    assert str(arrivals.median("seconds", method="sure")) == "3 [3, 6] (3 of 3)"
    made = arrivals.tabulate(rows="method")
    assert made.columns == ["method", "test accuracy ≥ 0.4", "steps", "bytes (kB)", "simulated seconds"]
    assert made.rows == [
        ["sure", "3 of 3", "2 [2, 4]", "4 [4, 8]", "3 [3, 6]"],
        ["lucky", "1 of 3", "≥ 4", "≥ 8", "≥ 6"],
        ["wild", "1 of 3, 2 diverged", "never", "never", "never"],
    ]
    assert r"\textbf{3 [3, 6]}" in made.latex()
    assert "cover 75 %" in made.markdown()
    assert "up to 1 step earlier" in str(made)
    lucky = [*csv.DictReader(made.csv().splitlines())][1]
    assert (lucky["steps"], lucky["steps, low"], lucky["steps, high"]) == ("≥ 4", "1", "inf")
    assert made.costs[1][SECONDS] == {"median": None, "at_least": 6.0, "lo": 1.5, "hi": None, "level": 0.75}


def test_costs_that_are_printed_alike_are_all_bold():
    arrivals = Results(grid(lambda pace: line(pace), pace=[1.0, 1.0001, 1.1])).to_target(ACCURACY, 0.1)
    bold = [line.endswith("*") for line in str(arrivals.tabulate(rows="pace")).splitlines()[1:4]]
    assert bold == [True, True, False]


def test_parts_have_short_names_until_an_option_names_their_parameters():
    def record(kind, share):
        algorithm = {"name": "choco", "compressor": {"name": kind, "share": share}}
        return Record(Path(f"{kind}{share}"), {"algorithm": algorithm}, line(1.0), [], {}, {}, False)

    found = results_of([record(kind, share) for kind in ("top_k", "random_k") for share in (0.01, 0.1)])
    assert [one.label for one in panel(found, ACCURACY).series][:2] == ["top_k 0.01", "top_k 0.1"]
    assert [one.label for one in panel(found, ACCURACY, "share").series] == ["top_k", "random_k"]
    assert len(found.tabulate(rows={"compressor": ["top_k"]}).rows) == 2
    both = {"name": "together", "parts": [{"name": "lossy", "probability": 0.1}, {"name": "on_off", "on": 5, "off": 2}]}
    assert part_name(both) == "lossy 0.1 + on_off on 5 off 2"
    lossy = [{"name": "lossy", "probability": probability} for probability in (0.0, 0.2)]
    assert [part_name(part, lossy) for part in lossy] == ["lossy 0.0", "lossy 0.2"]


def make(network=None, seed=0):
    return dsgd.Run(n=2, steps=4, model="linear", metrics=["accuracy"], measure_every=2, seed=seed, network=network)


@pytest.fixture(scope="module")
def swept(tmp_path_factory):
    out = tmp_path_factory.mktemp("swept")
    return out, dsgd.sweep(grid(make, seed=[0, 1]), out)


@pytest.mark.slow
def test_results_are_put_on_networks_afterwards(swept):
    _, found = swept
    with pytest.raises(InputError, match=r"without a network.*--network wan.*results\.on"):
        found.plot(x="seconds")
    with pytest.raises(InputError, match="without folders"):
        Results(dict(found)).on("wan")
    with pytest.raises(InputError, match=r"^latency: got '20 ms'; expected a network; its parameters go into \{"):
        found.on("wan", latency="20 ms")
    assert found.on(QUICK)[Key(seed=1)] == dsgd.train(make(QUICK, 1)).history
    both = found.on(quick=QUICK, slow=SLOW)
    assert both.final(SECONDS, network="slow").mean == 400
    drawn = panels(both, (), "seconds", Look(), both.networks)
    assert [(one.xlabel, one.series[0].x[-1]) for one in drawn] == [
        ("simulated seconds on quick", 4),
        ("simulated seconds on slow", 400),
    ]
    assert len(panels(both, (), "seconds", Look(hue="network"), both.networks)) == 1
    assert "400 simulated seconds" in repr(both.result(network="slow", seed=0))
    assert [*both.on("wan")] == [*found]


@pytest.mark.slow
def test_runs_that_differ_in_the_network_alone_are_trained_once(tmp_path, monkeypatch):
    from dsgd.sweeps import trainer as runs

    trained, train = [], runs.train_group
    monkeypatch.setattr(runs, "train_group", lambda where, some: trained.extend(some.runs) or train(where, some))
    networks = {"none": None, "quick": QUICK, "slow": SLOW}
    dsgd.sweep(grid(lambda network: make(networks[network]), network=["quick", "none"]), tmp_path)
    found = dsgd.sweep(grid(lambda network: make(networks[network]), network=["none", "slow"]), tmp_path)
    again = dsgd.sweep(grid(lambda network: make(networks[network]), network=["none", "slow"]), tmp_path)
    assert again == found
    assert len(trained) == 1
    assert found[Key(network="slow")] == dsgd.train(make(SLOW)).history
    assert SECONDS not in found[Key(network="none")][-1]
    assert found.result(network="slow").history == found[Key(network="slow")]
    loaded = dsgd.load_runs(tmp_path)
    assert {rows[-1].get(SECONDS) for rows in loaded.values()} == {None, 4, 400}
    assert len(loaded.on("wan")) == 1


@pytest.mark.slow
def test_an_edited_table_changes_the_seconds_of_a_finished_sweep(tmp_path):
    table = tmp_path / "nodes.csv"
    for seconds in (1, 3):
        table.write_text(f"step_time\n{seconds} s\n{seconds} s\n")
        found = dsgd.sweep([make({"nodes": str(table)})], tmp_path / "out")
        assert found.final(SECONDS).mean == 4 * seconds


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_commands_take_a_network(swept, dsgd_command, tmp_path):
    out, network = str(swept[0]), ("--network", "{name: wan, step_time: 2 s, latency: 0 s}")
    told = json.loads(dsgd_command("table", out, *network, "--target", "100%", "--json")[1])
    assert (told["costs"][0]["reached"], told["costs"][0][SECONDS]["at_least"]) == (0, 8)
    page = tmp_path / "page.html"
    for command in (("report", str(next(Path(out, "runs").iterdir()))), ("compare", out)):
        assert dsgd_command(*command, *network, "--out", str(page))[0] == 0
        assert all(f"Test accuracy over {cost}" in page.read_text() for cost in ("seconds", "bytes"))
    assert "--network: got 'moon'" in dsgd_command("table", out, "--network", "moon")[2]


@pytest.mark.slow
def test_a_study_puts_its_runs_on_a_network(tmp_path):
    @dataclass(frozen=True)
    class Settings:
        seeds: int = 1
        seed: int = 0

    def report(_, results):
        seconds = results.on(SLOW).final(SECONDS)
        return Report([seconds.sample.claim("slow", "claim", 400, 400, "400 seconds")], [], [], answer="Slow.")

    parts = {"presets": {"smoke": Settings()}, "runs": lambda _: grid(make, seed=[0]), "report": report}
    summary = conduct(SimpleNamespace(__name__="slow", question="Slow?", **parts), "smoke", out=tmp_path)
    assert summary["claims"][0]["verdict"] == "supported"


def test_an_algorithm_that_mixes_past_the_step_gets_a_warning():
    class Rolling:
        def init(self, p):
            return {}

        def advance(self, state, step):
            return state.at(state.params.like(state.params.matrix.roll(1, 0)))

    with pytest.warns(UserWarning, match="algorithm: got Rolling, which has sent 0 bytes") as said:
        dsgd.train(replace(make(), algorithm=Rolling()))
    assert len(said) == 1
