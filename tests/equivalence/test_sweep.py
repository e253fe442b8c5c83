"""`dsgd equivalence` over several settings, and on runs where the answer needs a reason."""

import json
import re
from pathlib import Path

import pytest

import dsgd
from dsgd.errors import KnobError
from dsgd.study import Key

RUN = ("task={name: digits, train_size: 64}", "model=linear", "n=4", "batch_size=4", "steps=2")
QUICK = {"seeds": 1, "points": 1, "examples": 16, "progress": False, "lr_factors": []}


@pytest.mark.slow
def test_a_sweep_gives_one_table_and_one_figure_and_is_resumed(dsgd_command, monkeypatch):
    # The files are real, but their pages stay empty.
    monkeypatch.setattr("matplotlib.figure.Figure.draw", lambda drawing, renderer: None)
    monkeypatch.setattr("matplotlib.layout_engine.ConstrainedLayoutEngine.execute", lambda engine, drawing: None)
    options = ("--seeds", "1", "--points", "1", "--examples", "16", "--out", "swept", "--json")
    status, out, err = dsgd_command("equivalence", *RUN, "topology=ring,exponential", *options)
    assert status == 0, err
    found = json.loads(out)
    assert [(arm["settings"], "spectral_sam" in arm["twins"]) for arm in found["arms"]] == [
        ({"topology": "ring"}, True),
        ({"topology": "exponential"}, False),
    ]
    (note,) = (note for note in found["notes"] if "does not apply" in note)
    assert ("not symmetric" in note, note.endswith("(For topology=exponential.)")) == (True, True)
    assert Path("swept/answer.pdf").read_bytes().startswith(b"%PDF")
    assert Path("swept/accuracy.pdf").read_bytes().startswith(b"%PDF")
    for arm in found["arms"]:
        cells = f" & {100 * arm['values']['share']['estimate']:.0f} \\% \\\\"
        assert cells in Path("swept/answer.tex").read_text("utf-8")
        for label, model in (("D-SGD", "dsgd"), ("centralized", "fair_twin")):
            accuracy = 100 * arm["values"][f"test_accuracy_{model}"]["estimate"]
            row = rf"{arm['settings']['topology']} & .*{label} & {accuracy:.1f} "
            assert re.search(row, Path("swept/answer.tex").read_text("utf-8"))
    assert len([*Path("swept/runs").glob("centralized*")]) == 2  # both topologies share them
    table = dsgd_command("table", "swept")[1]
    assert ("exponential" in table, "twins" in table, "centralized" in table) == (True, False, False)

    min(Path("swept/runs").glob("topology*/summary.json")).unlink()
    _, out, err = dsgd_command("resume", "swept", "--json")
    assert ("1 of 2 runs left" in err, json.loads(out)) == (True, found)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_an_arm_of_a_sweep_has_the_numbers_of_its_run_with_or_without_the_baseline(small):
    task = {"name": "digits", "train_size": 64, "test_size": 20}
    runs = dsgd.grid(lambda n: small(n=n, lr=0.5, steps=8, task=task, model="linear"), n=[2, 4])
    swept = dsgd.equivalence(runs, batches=[16, 32], **QUICK)
    alone = dsgd.equivalence(runs[Key(n=4)], batches=[16, 32], baseline=False, **QUICK)
    assert [*swept.arms] == [Key(n=n, batch=batch) for n in (2, 4) for batch in (16, 32)]
    values = swept.arms[Key(n=4, batch=32)].values
    assert (
        alone.arms[32].values
        == {name: one for name, one in values.items() if not re.search("spectral_sam|in_n", name)}
        != values
    )
    assert (swept.power, alone.power) == (None, values["power"])
    assert alone.power.n == 1


def test_a_refusal_names_the_setting(small):
    with pytest.raises(KnobError, match=r"^batches: got 8; .* \(at n=3\)$"):
        dsgd.equivalence(dsgd.grid(small, n=[4, 3]), batches=[8])
    with pytest.raises(KnobError, match=r"^batches: "):
        dsgd.equivalence(dsgd.grid(small, batch_size=[2, 4]), batches=[8])
    with pytest.raises(KnobError, match="both print as"):
        dsgd.equivalence(dsgd.grid(lambda size: small(steps=int(size)), size=[2, "2"]), **QUICK)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("error")
def test_non_iid_data_get_a_reason_and_one_note_in_place_of_warnings(small, tmp_path):
    run = small(task={"name": "digits", "train_size": 64, "partition": "dirichlet"}, steps=2)
    found = dsgd.equivalence(run, **QUICK, baseline=True, out=tmp_path)
    ((_, row, _),) = dsgd.load_runs(tmp_path).values()
    printed = " ".join(str(found.table).split())
    assert f"heterogeneity term {row['explained_heterogeneity'] / row['explained_drift']:.2f} " in printed
    assert f"common loss {100 * row['explained_common_share']:.0f} %" in printed
    assert sum("non-IID" in note for note in found.caveats) == 1
    assert "SAM baseline" not in str(dsgd.equivalence(run, **QUICK))


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_quadratic_loss_has_nothing_to_explain(small):
    found = dsgd.equivalence(small(task="regression", model="linear", lr=0.01, steps=4), **QUICK, orders=True)
    assert "test accuracy" in found.answer
    assert "SAM has nothing to explain" in found.answer
    assert found.arms[16].values["antithetic_path_share"].estimate == pytest.approx(0, abs=1e-3)
    assert not any("explained" in row[0] for row in found.table.rows)
