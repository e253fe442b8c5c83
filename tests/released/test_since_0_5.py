"""What releases hold from 0.5.0 on: outboxes, chosen peers, twins' weights, hashes, curves, spectra and kept models."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import dsgd
from dsgd.storage import read_history
from tests.released import test_since_0_4
from tests.released.test_since_0_3 import check_resumed, check_row, events_of_runs, read_json
from tests.released.test_since_0_4 import succeed

RELEASES = sorted(path.parents[1] for path in Path(__file__).parent.glob("*/folders/interrupted_stale"))
RESTORED = (
    "ensemble.safetensors",
    "best.safetensors",
    "twins.safetensors",
    "snapshots/step-000006.safetensors",
    "traffic.json",
    "nodes.npz",
)

copy = test_since_0_4.copy


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


def damage(file):
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)


def contents(run):
    """Return what the array files of a run hold."""
    result = dsgd.load(run)
    return {
        "replicas": result.params,
        "best": result.best.params,
        "twins": result.twin_params,
        "snapshot": load_file(run / "snapshots/step-000006.safetensors"),
        "seconds": [*dsgd.clock(run, "wan").seconds],
        "indices": [indices.tolist() for indices in result.nodes.indices],
        "class counts": result.nodes.class_counts.tolist(),
    }


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["stale", "lossy_ad_psgd", "scaled"])
def test_a_new_kind_of_checkpoint_resumes_to_the_same_parameters(copy, dsgd_command, kind):
    run = copy(f"interrupted_{kind}")
    succeed(dsgd_command, f"resume {run.name}")
    check_resumed(run)


@pytest.mark.slow
def test_an_algorithm_with_chosen_peers_and_state_per_neighbour_resumes(copy, dsgd_command, own_parts):
    run = copy("interrupted_peers")
    succeed(dsgd_command, f"resume {run.name} --plugin dac.py")
    check_resumed(run)
    assert [*dsgd.clock(run, "mobile").seconds] == pytest.approx(read_json(Path("peers_on_mobile.json")))


def test_chosen_edges_give_the_seconds_on_another_network_without_the_algorithm(copy):
    timeline = dsgd.clock(copy("peers"), "mobile")
    assert [*timeline.seconds] == pytest.approx(read_json(Path("peers_on_mobile.json")))


@pytest.mark.slow
def test_a_run_resumes_after_a_comment_has_changed(copy, dsgd_command, own_parts):
    run = copy("interrupted_plain_files")
    Path("net.py").write_text(f"# A new comment.\n{Path('net.py').read_text('utf-8')}", "utf-8")
    succeed(dsgd_command, f"resume {run.name} --model net.py:Net --data data.py:load")
    check_resumed(run)


def test_the_twins_weights_are_loaded_without_a_final_state(copy):
    run = copy("all_files")
    shutil.rmtree(run / "checkpoints")
    result = dsgd.load(run)
    for twin in ("centralized", "rotated"):
        away = [result.twin_params[f"{twin}/params/{name}"] - leaf.mean(0) for name, leaf in result.params.items()]
        distance = torch.cat([leaf.flatten() for leaf in away]).norm()
        assert distance.item() == pytest.approx(result.history[-1][f"{twin}_distance"])


def test_the_nodes_are_loaded_without_the_user_s_files(copy):
    run = copy("plain_files")
    Path("net.py").unlink()
    Path("data.py").unlink()
    nodes, then = dsgd.load(run).nodes, read_json(Path("plain_files.json"))
    assert [indices.tolist() for indices in nodes.indices] == then["indices"]
    assert nodes.class_counts.tolist() == then["class_counts"]
    assert nodes.loss.tolist() == pytest.approx(then["loss"])


def test_intact_files_match_their_hashes(copy, dsgd_command):
    copy("all_files")
    assert json.loads(succeed(dsgd_command, "show all_files --json"))["status"] == "ok"


@pytest.mark.parametrize("name", [*RESTORED, "inputs/net.edgelist"])
def test_a_damaged_file_is_named(copy, dsgd_command, name):
    damage(copy("all_files") / name)
    _, out, err = dsgd_command("show", "all_files")
    assert "damaged" in out + err
    assert Path(name).name in out + err


def test_damaged_files_are_restored_from_the_final_state(copy, dsgd_command):
    run = copy("all_files")
    then = contents(shutil.copytree(run, Path("intact")))
    for name in RESTORED:
        damage(run / name)
    succeed(dsgd_command, "resume all_files")
    torch.testing.assert_close(contents(run), then, rtol=0, atol=0)


@pytest.mark.slow
@pytest.mark.filterwarnings("error::UserWarning")
def test_a_moved_run_of_plain_pytorch_files_is_loaded_with_its_model(copy, own_parts):
    Path("archive").mkdir()
    run = copy("plain_files").rename("archive/renamed")
    then, x = read_json(Path("plain_files.json")), torch.eye(6, dtype=torch.float64)
    result = dsgd.load(run, model="net.py:Net")
    assert result.model()(x).flatten().tolist() == pytest.approx(then["outputs"])
    assert result.model(2)(x).flatten().tolist() == pytest.approx(then["outputs_of_node_2"])

    measured = dsgd.load(run, model="net.py:Net", data="data.py:load").measure("accuracy", device="cpu")
    assert measured["test_loss_mean_model"] == pytest.approx(result.history[-1]["test_loss_mean_model"])


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_an_equivalence_gets_its_curves_from_its_stored_runs(copy, dsgd_command):
    folder = copy("equivalence")
    events, (then,) = events_of_runs(folder), read_json(folder / "equivalence.json")["arms"]
    (now,) = json.loads(succeed(dsgd_command, "resume equivalence --json"))["arms"]
    assert events_of_runs(folder) == events
    assert (now["generalisation"], now["flatness"]) == (then["generalisation"], then["flatness"])
    for curve in ("curve_accuracy_dsgd", "curve_accuracy_centralized", "curve_loss_rotated"):
        assert len(then["course"][curve]) == 11
        for step, interval in then["course"][curve].items():
            check_row(now["course"][curve][step], interval)


def test_one_run_of_an_equivalence_is_loaded_with_its_twins(copy):
    folder = copy("equivalence")
    (run,) = folder.glob("runs/*seed-1*")
    torch.testing.assert_close(dsgd.load(folder, seed=1).twin_params, load_file(run / "twins.safetensors"))


@pytest.mark.parametrize(
    ("metric", "parameters"), [("landscape", {"points": 3}), ("spectrum", {"products": 4, "probes": 1})]
)
def test_a_stored_landscape_or_spectrum_is_measured_again(copy, metric, parameters):
    result = dsgd.load(copy("geometry"))
    then = {name: value for name, value in result.history[-1].items() if name.startswith(f"{metric}_")}
    assert then
    check_row(result.measure(metric, examples=16, **parameters), then)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_report_draws_the_stored_landscape_and_spectrum(copy, dsgd_command):
    run = copy("geometry")
    succeed(dsgd_command, "report geometry")
    page = (run / "report.html").read_text("utf-8").lower()
    assert "loss landscape" in page
    assert "hessian spectrum" in page


def test_a_sweep_has_the_values_and_models_of_its_best_steps(copy):
    sweep = copy("kept")
    results = dsgd.load_runs(sweep)
    for seed in (0, 1):
        (run,) = sweep.glob(f"runs/seed-{seed}-*")
        *earlier, last = read_history(run)
        best = min(earlier, key=lambda row: row["validation_loss_mean_model"])
        assert results.final("best.step", seed=seed).mean == best["step"]
        assert results.final("best.test_loss", seed=seed).mean == pytest.approx(best["test_loss_mean_model"])
        assert results.final("test_loss_mean_model", seed=seed).mean == pytest.approx(last["test_loss_mean_model"])
        torch.testing.assert_close(results.result(seed=seed).best.params, load_file(run / "best.safetensors"))
