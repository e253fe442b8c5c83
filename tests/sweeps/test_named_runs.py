"""Whole runs with names are methods: the names label tables and figures, and select the runs."""

import pickle

import pytest

import dsgd
from dsgd.study import Key, Results
from tests.helpers.sweeps import TINY

pytestmark = pytest.mark.slow


def methods():
    run = dsgd.Run(**TINY, steps=4)
    return {"ours": run.with_settings(algorithm="gradient_tracking", lr=0.3), "baseline": run}


@pytest.mark.parametrize("form", [dict, dsgd.named])
@pytest.mark.parametrize("settings", [{}, {"seed": [0, 1]}, {"seed": [0, 1], "topology": ["ring", "star"]}])
def test_the_names_label_tables_and_figures_also_after_reloading(form, settings, dsgd_command):
    swept = dsgd.sweep(form(methods()), **settings, out="out")
    for results in (swept, pickle.loads(pickle.dumps(swept)), dsgd.load_runs("out")):
        assert isinstance(results, Results)
        assert [*dict.fromkeys(row[0] for row in results.tabulate().rows)] == ["ours", "baseline"]
        assert "baseline" in repr(results)
        assert "baseline" in results._repr_html_()
        legend = results.plot(hue="run").legends[0]
        assert [text.get_text() for text in legend.get_texts()] == ["ours", "baseline"]
        one = {name: values[0] for name, values in settings.items()}
        assert results.result(run="ours", **one).run.lr == 0.3
    assert "baseline" in dsgd_command("table", "out")[1]


def test_the_names_select_their_runs():
    by_name = dsgd.sweep(methods(), out="dict")
    assert dict(by_name) == {name: by_name.result(run=name).history for name in ("ours", "baseline")}
    assert "other" not in by_name
    assert len(dsgd.load_runs("dict").select(algorithm="gradient_tracking")) == 1

    named = dsgd.sweep(dsgd.named(methods()), seed=[0, 1], out="named")
    assert named[Key(run="baseline", seed=0)] == by_name["baseline"]
    for results in (named, dsgd.load_runs("named")):
        assert results.select(run="baseline").values_of("seed") == [0, 1]


def test_a_frame_of_nodes_keeps_the_names():
    pytest.importorskip("pandas")
    frame = dsgd.sweep(dsgd.named(methods()), seed=[0, 1], out="out").to_dataframe(per_node=True)
    assert {*frame["run"]} == {"ours", "baseline"}


@pytest.mark.parametrize("function", [dsgd.sweep, dsgd.tune])
def test_a_name_needs_a_run(function):
    with pytest.raises(TypeError, match="got a dict for ours in place of a Run"):
        function(dsgd.named(ours={"n": 4}), lr=[0.1, 0.2], out="out")


def test_a_named_value_is_found_by_its_name_or_position():
    graphs = dsgd.named(sparse="ring", dense="complete")
    assert (graphs["dense"], graphs[0], graphs[1:]) == ("complete", "ring", ["complete"])
    with pytest.raises(dsgd.UserError, match="one of sparse, dense"):
        graphs["ring"]
