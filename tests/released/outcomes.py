"""The operations on a copy of a frozen folder and their outcomes, which `test_folders.py` puts into a table.

An operation is a command line, or a function of a `Copy`. An outcome asserts on the copy and the `Attempt`.
"""

import json
import pickle
import re
import shutil
import sys
import warnings
from dataclasses import dataclass, replace
from functools import cached_property
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file

import dsgd
from dsgd.recording.stored.policy import holds_run
from dsgd.settings.old_order import with_old_clients
from dsgd.storage import read_ensemble, read_history
from dsgd.training.results.nodes import node_data_of
from tests.helpers.rows import near

PROGRAMS = ("own_runs", "calls", "paper", "runs", "rates")  # the names of the user's module beside the folders
GRADIENT_COMPARISON = "dsgd.metrics.gradient_comparison"
MOVED = {  # a user edits these imports in the files beside the folders
    "dsgd.run": "dsgd",
    "dsgd.kernels.batch_norm": "dsgd.ensemble.kernels.batch_norm",
    GRADIENT_COMPARISON: "dsgd.metrics.numerics.equivalence.gradient_comparison",
}
SAMPLED = "test_sample_loss_replicas_mean"
WEIGHTS, SECONDS = "ensemble.safetensors", "simulated_seconds"
RESTORED = (
    WEIGHTS,
    "best.safetensors",
    "twins.safetensors",
    "snapshots/step-000006.safetensors",
    "traffic.json",
    "nodes.npz",
)


@dataclass
class Copy:
    """A frozen folder in the working directory, with the files that were beside it."""

    frozen: Path
    dsgd_command: Any
    stderr: str = ""

    @property
    def path(self):
        return Path(self.frozen.name)

    @property
    def name(self):
        """The name of the run, which its finished and its interrupted folder share."""
        return self.frozen.name.removeprefix("interrupted_")

    @cached_property
    def program(self):
        """The user's module that wrote the folder."""
        (name,) = (name for name in PROGRAMS if Path(f"{name}.py").is_file())
        return import_module(name)

    def succeed(self, line):
        """Return what a command prints, and raise its refusal as Python would."""
        status, out, err = self.dsgd_command(*line.format(self.path).split())
        assert status in (0, 2), err
        self.stderr += err
        if status:
            lines = [line for line in err.splitlines() if not line.startswith("warning:")]
            raise dsgd.UserError("\n".join(lines))
        return out


@dataclass(frozen=True)
class Attempt:
    """The value that an operation returned or printed, or the text of its refusal; and its warnings."""

    value: Any
    refusal: str
    warnings: list[str]

    def succeeded(self):
        assert not self.refusal
        return self.value

    def has_warned(self, pattern):
        return any(re.search(pattern, warning) for warning in self.warnings)


def attempt(operation, copy, capsys):
    value, refusal = None, ""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        try:
            value = copy.succeed(operation) if isinstance(operation, str) else operation(copy)
        except dsgd.UserError as error:
            refusal = str(error)
    printed = [line for line in (copy.stderr + capsys.readouterr().err).splitlines() if line.startswith("warning:")]
    return Attempt(value, refusal, printed + [str(one.message) for one in caught if one.category is UserWarning])


def read_json(path):
    return json.loads(Path(path).read_text("utf-8"))


def read_lines(path):
    return [json.loads(line) for line in Path(path).read_text("utf-8").splitlines()]


def files_in(folder, pattern):
    return {file.relative_to(folder): file.read_bytes() for file in folder.glob(pattern)}


def finished_runs(folder):
    return sorted(file.parent for file in folder.rglob(WEIGHTS) if "inputs" not in file.parts)


def checkpoint_steps(run):
    return sorted(int(path.name.removeprefix("ckpt-")) for path in run.glob("checkpoints/ckpt-*"))


def resumed_at(run):
    return [row["step"] for row in read_lines(run / "events.jsonl") if row["event"] == "resumed"]


def check_row(now, then, rel=1e-4):
    if SAMPLED in then and SAMPLED not in now:  # a new row has the columns of today's light evaluation
        then = {name: value for name, value in then.items() if not name.startswith("test_sample_")}
    assert {name: now[name] for name in then} == near(then, rel=rel, abs=1e-10)


def check_untrained(copy):
    """Check that no run of a job was added, continued or trained again."""
    then = files_in(copy.frozen, "**/runs/*/events.jsonl")
    assert then
    assert files_in(copy.path, "**/runs/*/events.jsonl") == then


def check_results_stay(copy):
    for name in ("metrics.jsonl", "*.safetensors"):
        assert files_in(copy.frozen, f"**/{name}").items() <= files_in(copy.path, f"**/{name}").items()


def edit(file, old, new):
    text = Path(file).read_text("utf-8")
    assert old in text
    Path(file).write_text(text.replace(old, new), "utf-8")


def damage(file):
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)


# Opening


def custom_code(copy):
    """Return the arguments that give `dsgd.load` a folder's custom model."""
    if copy.frozen.parent.name == "language":
        name = "next_token" if copy.name in ("tuned", "equivalence") else copy.name
        model = copy.program.SETTINGS[name]()["model"]
        return {"model": model} if callable(model) else {}
    match copy.path.name:
        case "batch_norm":
            return {"plugins": "normalised.py"}
        case "plain_files" | "loss_command":
            return {"model": "net.py:Net"}
        case "own_sweep":
            return {"model": copy.program.network}
        case "fine_tuned":
            return {"model": copy.program.frozen_body}
        case "loss" | "loss_sweep":
            return {"model": copy.program.Net}
        case "estimates":
            return {"model": copy.program.patches}
        case "own_loss":
            return {"model": copy.program.Bigram}
        case "custom_attack":
            return {"run": copy.program.runs()[copy.name]}
        case "held_out":
            return {"model": copy.program.normalised}
    return {}


def load(copy):
    return dsgd.load(copy.path, **custom_code(copy))


def load_each_run(copy):
    return {run: dsgd.load(run, **custom_code(copy)) for run in finished_runs(copy.path)}


def load_with_run(copy):
    return {copy.path: dsgd.load(copy.path, copy.program.runs()[copy.name])}


def whole(copy, attempt):
    """Each finished run has its stored history and weights, and a model of these; the folder has its tables."""
    results = attempt.succeeded()
    assert results
    for run, result in results.items():
        frozen = copy.frozen.parent / run
        for now, then in zip(result.history, read_lines(frozen / "metrics.jsonl"), strict=True):
            check_row(now, {name: value for name, value in then.items() if value is not None}, rel=0)
        stored = load_file(frozen / WEIGHTS)
        torch.testing.assert_close(dict(result.params), stored, rtol=0, atol=0)
        trained = {name: leaf for name, leaf in result.model().named_parameters() if leaf.requires_grad}
        if copy.path.name not in ("clients", "attack", "custom_attack", "weighted_optimum"):  # unequal replicas
            torch.testing.assert_close(trained, {name: stored[name].mean(0) for name in trained})

    if Path("outputs.json").exists() and copy.name in (outputs := read_json("outputs.json")):
        found = results[copy.path].model()(torch.eye(2, dtype=next(iter(trained.values())).dtype))
        torch.testing.assert_close(found.tolist(), outputs[copy.name], rtol=1e-5, atol=1e-6)
    assert copy.succeed("show {}")
    check_tables(copy, results)
    check_results_stay(copy)


def check_tables(copy, results):
    if copy.path.name == "grown_sweep":  # whose finished runs wait for more steps, and so are in no table
        return
    tuning = copy.path / "tuning"
    stored = [result.history[-1].items() for result in results.values()]
    for folder in {tuning if run.is_relative_to(tuning) else copy.path for run in results}:
        tables = dsgd.load_runs(folder)
        assert tables
        for rows in tables.values():
            assert any(row <= rows[-1].items() for row in stored)
        is_regression = "test_loss_mean_model" in rows[-1] and rows[-1].get("test_accuracy_mean_model") is None
        assert copy.succeed(f"table {folder} --y test_loss" if is_regression else f"table {folder}")


def whole_and_warned(fault):
    def whole_and_warned(copy, attempt):
        assert attempt.has_warned(fault), attempt.warnings
        whole(copy, attempt)

    return whole_and_warned


def shown(copy, attempt):
    """A folder that has not ended is shown, and its runs have their histories so far."""
    assert attempt.succeeded()
    for log in copy.frozen.rglob("metrics.jsonl"):
        assert read_history(log.parent.relative_to(copy.frozen.parent)) == read_lines(log)
    check_results_stay(copy)


def report(copy):
    """Write the report of a run or sweep anew. That of a study or an equivalence is only named."""
    if not (copy.path / "report.md").exists():
        (copy.path / "report.html").unlink(missing_ok=True)
    return copy.succeed("report {}")


def reported(copy, attempt):
    attempt.succeeded()
    page = (copy.path / "report.html").read_text("utf-8")
    assert "</html>" in page
    if (copy.frozen / WEIGHTS).exists():
        steps = read_lines(copy.frozen / "metrics.jsonl")[-1]["step"]
        assert f"{steps} of {steps} steps" in page
    check_results_stay(copy)


def report_each_run(copy):
    """Report the runs of a job that has no report as a whole."""
    runs = [log.parent for log in copy.path.rglob("metrics.jsonl")]
    for run in runs:
        copy.succeed(f"report {run}")
    return runs


def each_reported(copy, attempt):
    runs = attempt.succeeded()
    assert runs
    for run in runs:
        assert "</html>" in (run / "report.html").read_text("utf-8")


def prints(*texts):
    def prints(copy, attempt):
        for text in texts:
            assert text in attempt.succeeded()

    return prints


def refused(*patterns):
    """The operation fails with a user error that matches all patterns, and the stored results stay."""

    def refused(copy, attempt):
        assert attempt.refusal
        for pattern in patterns:
            assert re.search(pattern, attempt.refusal)
        check_results_stay(copy)
        assert files_in(copy.path, "**/metrics.jsonl") == files_in(copy.frozen, "**/metrics.jsonl")

    return refused


# Continuing a run


def resume_program(function):
    """Resume with the run that a function of the user's module returns."""

    def resume_program(copy):
        return dsgd.train(getattr(copy.program, function)(), out=copy.path, resume=True)

    return resume_program


def with_old_import(operation):
    """Leave the user's file as it was, and give it the module that it imports under the old name."""

    def with_old_import(copy):
        shutil.copy(copy.frozen.with_name("own_runs.py"), ".")
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(sys.modules, GRADIENT_COMPARISON, import_module(MOVED[GRADIENT_COMPARISON]))
            return operation(copy)

    return with_old_import


def resume_own_run(copy):
    return dsgd.train(copy.program.runs()[copy.name], out=copy.path, resume=True)


def resume_named_run(copy):
    return dsgd.train(**copy.program.RUNS[copy.name], out=copy.path, resume=True)


def resume_without_files(copy):
    for file in Path().glob("*.csv"):
        file.unlink()
    return copy.succeed("resume {}")


def resume_after_new_comment(copy):
    edit("net.py", "from torch", "# A new comment.\nfrom torch")
    return copy.succeed("resume {} --model net.py:Net --data data.py:load")


def resume_on_other_nodes(copy):
    dsgd.train(copy.program.clients(("Lima", "Tokyo", "Oslo", "Cairo")), out=copy.path, resume=True)


def resume_registered(copy):
    import_module("sign")
    return dsgd.train(copy.program.registered(), out=copy.path, resume=True)


def resume_edited_algorithm(copy):
    edit("sign.py", "0.01", "0.02")
    return resume_registered(copy)


def continued(copy, attempt, rel=1e-4, without=()):
    """The run goes on from its checkpoint to the history and weights that its release reached without a break."""
    attempt.succeeded()
    log, weights = Path(f"un{copy.path}.jsonl"), Path(f"un{copy.path}.safetensors")
    if not log.exists():
        log, weights = (copy.frozen.with_name(copy.name) / name for name in ("metrics.jsonl", WEIGHTS))

    # A restart from step 0 would reach the same numbers.
    assert resumed_at(copy.path) == checkpoint_steps(copy.frozen)[-1:]
    assert read_json(copy.path / "summary.json")["status"] == "ok"
    rows, stored = read_history(copy.path), read_lines(log)
    if len(rows) > len(stored) and SAMPLED in stored[0]:  # a short run by epochs now has ten points
        rows = [row for row in rows if row["step"] in {then["step"] for then in stored}]
        without = (*without, "running_loss")
    for now, then in zip(rows, stored, strict=True):
        check_row(now, {name: value for name, value in then.items() if name not in without}, rel)
    if weights.exists():
        torch.testing.assert_close(dict(read_ensemble(copy.path)), load_file(weights), rtol=rel, atol=1e-6)


def continued_in_float32(copy, attempt):
    continued(copy, attempt, rel=1e-3)


def continued_inside_a_round(copy, attempt):
    continued(copy, attempt, rel=1e-6, without=["bytes_sent"])  # 0.2.0 counted them wrongly on the complete graph


def continued_with_logged_quantities(copy, attempt):
    continued(copy, attempt)
    assert attempt.value.history[-1]["early_gradient"] > 0  # logged only before the checkpoint


def continued_with_chosen_peers(copy, attempt):
    continued(copy, attempt)
    assert [*clock_on_mobile(copy).seconds] == pytest.approx(read_json("peers_on_mobile.json"))


def per_step(run):
    """Give a run's network the time per step that its preset had in the releases."""
    return run.with_settings(**{"network.step_time": run.network.gradient_time})


def continued_with_right_units(copy, attempt):
    """A network that did not decide the training gets its corrected seconds."""
    assert attempt.has_warned("seconds"), attempt.warnings
    continued(copy, attempt, without=[SECONDS])
    fresh = dsgd.train(per_step(copy.program.runs()[copy.name])).history[-1][SECONDS]
    assert fresh < read_history(copy.frozen.with_name(copy.name))[-1][SECONDS] / 10
    assert read_history(copy.path)[-1][SECONDS] == pytest.approx(fresh)


CORRECTED = 6 * (0.015 + 2 * 85 * 4 / 12.5e6)  # 15 ms from Seoul, whose two messages have 85 numbers


def continued_with_right_names(copy, attempt):
    attempt.succeeded()
    assert attempt.has_warned("seconds"), attempt.warnings
    assert resumed_at(copy.path) == [3]
    check_row(read_history(copy.path)[-1], read_json("finals.json")[copy.name] | {SECONDS: CORRECTED})
    assert dsgd.clock(copy.path).at(6) == pytest.approx(CORRECTED)
    assert dsgd.load(copy.path).model()


def longer(copy, attempt):
    attempt.succeeded()
    assert resumed_at(copy.path) == [12]
    check_row(read_history(copy.path)[-1], read_lines("longer.jsonl")[-1])
    torch.testing.assert_close(dict(read_ensemble(copy.path)), load_file("longer.safetensors"), rtol=1e-4, atol=1e-6)


def as_long_as_extended(copy, attempt):
    """An interrupted extension goes on from its checkpoint, and replaces the finished result."""
    attempt.succeeded()
    extended = copy.frozen.with_name("extended")
    assert resumed_at(copy.path) == [10, 12]
    assert not (copy.path / ".longer").exists()
    for now, then in zip(read_history(copy.path), read_lines(extended / "metrics.jsonl"), strict=True):
        check_row(now, then)
    torch.testing.assert_close(dict(read_ensemble(copy.path)), load_file(extended / WEIGHTS), rtol=1e-4, atol=1e-6)


def trained_alike(copy, attempt):
    """The stored configuration gives the stored numbers in the folder `again`."""
    attempt.succeeded()
    check_row(read_history(Path("again"))[-1], read_history(copy.frozen)[-1], rel=1e-3)


# Wrongly trained runs


def measure(copy):
    return dsgd.load(copy.path, copy.program.runs()[copy.name]).measure("accuracy")


def probe(copy):
    return dsgd.load(copy.path, copy.program.runs()[copy.name]).probe(examples=8)


def as_trained(copy, attempt):
    """The result has the history, and the nodes, shards, classes and models, that its release showed."""
    result = attempt.succeeded()
    result = result[copy.path] if isinstance(result, dict) else result
    facts = read_json("facts.json")[copy.name]
    # An extension of these would have ten points, or one per round.
    facts |= {"scheduler_epochs": {"measure_every": 1}, "epochs": {"measure_every": 5}}.get(copy.name, {})
    assert copy.program.facts(result) == facts
    for now, then in zip(result.history, read_lines(copy.frozen / "metrics.jsonl"), strict=True):
        check_row(now, {name: value for name, value in then.items() if value is not None}, rel=0)
    check_results_stay(copy)


def find_for_a_sweep(copy):
    return holds_run(copy.path, copy.program.runs()[copy.name].with_settings(evaluation="full"))


def is_found(copy, attempt):
    assert attempt.succeeded() is True


def is_not_found(copy, attempt):
    assert attempt.succeeded() is False


def warm_start(copy):
    """Take one step that moves nothing, with the folder's model and data, and none of its misread files."""
    if copy.frozen.parent.name == "named_nodes":
        settings = copy.program.SMALL
    else:
        model = copy.program.Net if copy.name.startswith("loss") else "linear"
        settings = {"task": {"name": "table", "file": "rows.csv"}, "model": model, "batch_size": 4}
        if Path("sites.csv").exists():
            settings["task"] = {"name": "table", "file": "sites.csv", "without": ["site"]}
    return dsgd.train(**settings, n=2, steps=1, lr=1e-12, pretraining={"name": "saved", "path": str(copy.path)})


def warm_start_on_same_data(copy):
    run = copy.program.runs()[copy.name]
    return dsgd.train(run.with_settings(pretraining={"name": "saved", "path": str(copy.path)}))


def warm_started(copy, attempt):
    """The new run starts from the mean of the last stored replicas, with their buffers."""
    model = attempt.succeeded().model()
    if (copy.frozen / WEIGHTS).exists():
        leaves = load_file(copy.frozen / WEIGHTS)
        stored = torch.cat([leaves[name].flatten(1) for name, _ in model.named_parameters()], dim=1)
    else:
        (checkpoint,) = copy.frozen.glob("checkpoints/*/replicas.safetensors")
        stored = load_file(checkpoint)["ensemble/params"]
    row = torch.nn.utils.parameters_to_vector(model.parameters())
    torch.testing.assert_close(row, stored.mean(0).to(row.dtype))
    if copy.name.startswith("loss"):
        counted = attempt.value.params["0.num_batches_tracked"]
        assert counted.tolist() == [checkpoint_steps(copy.frozen)[-1] + 1] * 2


def sweep_all_seeds(copy):
    return dsgd.sweep(copy.program.swept(), copy.path)


def sweep_another_seed(copy):
    return dsgd.sweep(copy.program.swept([2]), copy.path)


def trained_on_the_right_loss(copy, attempt):
    wrong = [read_history(run)[-1]["train_loss_mean_model"] for run in finished_runs(copy.frozen)]
    right = [dsgd.train(copy.program.loss(seed)).history[-1]["train_loss_mean_model"] for seed in (0, 1)]
    assert sum(right) != pytest.approx(sum(wrong), rel=1e-3)
    for results in (attempt.succeeded(), dsgd.load_runs(copy.path)):
        assert results.final("train_loss_mean_model").mean == pytest.approx(sum(right) / 2)
    check_results_stay(copy)


def sweep_named_runs(copy):
    runs = {name: per_step(dsgd.Run(**settings)) for name, settings in copy.program.SWEEP.items()}
    return dsgd.sweep(runs, copy.path)


def trained_on_the_right_network(copy, attempt):
    """The synchronous run gets corrected seconds. The asynchronous one gets those of a file that was read rightly."""
    synchronous, misread, in_order = "e58ae597634692c37901", "801836c1939f92c37901", "6b5c3549f309dc308909"
    seconds = {name: attempt.succeeded()[name][-1][SECONDS] for name in copy.program.SWEEP}
    stored = {run.name: read_history(run)[-1][SECONDS] for run in finished_runs(copy.frozen)}
    assert seconds["synchronous"] == pytest.approx(CORRECTED)
    assert seconds["asynchronous"] == seconds["sorted"] == pytest.approx(stored[in_order])
    assert stored[misread] != pytest.approx(stored[in_order])
    check_results_stay(copy)
    assert dsgd.clock(copy.path / "runs" / synchronous).at(6) == pytest.approx(CORRECTED)


# Sweeps, tunings and studies


def call(function):
    """Call a function of the user's module, which names the folder itself."""

    def call(copy):
        return getattr(copy.program, function)()

    return call


def load_runs(copy):
    return dsgd.load_runs(copy.path, replaced=True)


def reused(copy, attempt):
    attempt.succeeded()
    check_untrained(copy)


def reused_with_means(copy, attempt):
    reused(copy, attempt)
    stored = [read_history(run)[-1]["consensus_distance"] for run in finished_runs(copy.frozen)]
    assert attempt.value.final("consensus_distance").mean == pytest.approx(sum(stored) / len(stored))


def has_mean_of_ring(copy, attempt):
    first, second = (read_history(run)[-1]["consensus_distance"] for run in copy.frozen.glob("runs/*ring*"))
    assert attempt.succeeded().final("consensus_distance", graph="ring").mean == pytest.approx((first + second) / 2)


def compare_runs(copy):
    return copy.succeed(f"compare {' '.join(map(str, finished_runs(copy.path)))}")


def has_same_claim(copy, attempt):
    attempt.succeeded()
    (now,), (then,) = (read_json(folder / "summary.json")["claims"] for folder in (copy.path, copy.frozen))
    assert now["estimate"] == pytest.approx(then["estimate"], rel=1e-3)


def reused_with_same_claim(copy, attempt):
    has_same_claim(copy, attempt)
    check_untrained(copy)


def check_grown_rows(sweep):
    results, then = dsgd.load_runs(sweep), read_json("grown_sweep.json")
    assert sorted(str(key["seed"]) for key in results) == sorted(then)
    for key, rows in results.items():
        check_row(rows[-1], then[str(key["seed"])])


def replaced_by_longer_runs(copy, attempt):
    attempt.succeeded()
    assert sorted(map(resumed_at, copy.path.glob("runs/*"))) == [[], [], [7, 12], [7, 12]]
    check_grown_rows(copy.path)
    assert len(dsgd.load_runs(copy.path, replaced=True)) == 4


def continued_elsewhere(copy, attempt):
    attempt.succeeded()
    assert [*map(resumed_at, Path("elsewhere").glob("runs/*"))] == [[12], [12]]
    check_grown_rows("elsewhere")


def has_runs_of_all_calls(copy, attempt):
    assert sorted((key["lr"], key["seed"]) for key in attempt.succeeded()) == [(0.1, 0), (0.1, 1), (0.5, 0), (0.5, 1)]


def has_best_steps(copy, attempt):
    results = attempt.succeeded()
    for seed in (0, 1):
        (run,) = copy.frozen.glob(f"runs/seed-{seed}-*")
        *earlier, last = read_history(run)
        best = min(earlier, key=lambda row: row["validation_loss_mean_model"])
        assert results.final("best.step", seed=seed).mean == best["step"]
        assert results.final("best.test_loss", seed=seed).mean == pytest.approx(best["test_loss_mean_model"])
        assert results.final("test_loss_mean_model", seed=seed).mean == pytest.approx(last["test_loss_mean_model"])
        torch.testing.assert_close(results.result(seed=seed).best.params, load_file(run / "best.safetensors"))


def reused_by_name(copy, attempt):
    reused(copy, attempt)
    (request,) = map(read_json, copy.frozen.glob("run_index/*/request.json"))
    for entry in request["entries"]:
        then = read_history(copy.frozen / "runs" / entry["name"])[-1]["consensus_distance"]
        assert attempt.value.final("consensus_distance", **entry["key"]).mean == pytest.approx(then)


def sweep_another_ring(copy):
    dsgd.sweep(copy.program.SMALL, topology=["ring"], seed=[0], out=copy.path)  # the stored ring is a networkx graph


def tells_rings_apart(copy, attempt):
    attempt.succeeded()
    assert {key["topology"] for key in dsgd.load_runs(copy.path)} == {"ring (call 1)", "complete_graph", "ring"}


def resume_without_last_trial(copy):
    shutil.rmtree(finished_runs(copy.path)[-1])
    return copy.succeed("resume {}")


def has_last_trial_again(copy, attempt):
    attempt.succeeded()
    assert copy.program.tune().rate() == 0.1
    kept, lost = finished_runs(copy.frozen)
    same = copy.path / kept.relative_to(copy.frozen)
    (new,) = {*finished_runs(copy.path)} - {same}
    check_row(read_history(new)[-1], read_history(lost)[-1])
    assert (same / "events.jsonl").read_bytes() == (kept / "events.jsonl").read_bytes()


def has_lost_run_again(copy, attempt):
    """The run has the settings that the command's overrides once gave."""
    attempt.succeeded()
    for now, then in zip(finished_runs(copy.path), finished_runs(copy.frozen), strict=True):
        check_row(read_history(now)[-1], read_history(then)[-1])


def reused_only(*names):
    """These runs of a repeated sweep are the stored ones, and all have the numbers of a new run."""

    def reused_only(copy, attempt):
        results, stored = attempt.succeeded(), files_in(copy.frozen, "runs/*/events.jsonl")
        for name, rows in results.items():
            events = results.result(run=name).folder / "events.jsonl"
            assert (events.read_bytes() in stored.values()) == (name in names), name
            run = copy.program.runs()[name].with_settings(evaluation=results.result(run=name).run.evaluation)
            new = {row["step"]: row for row in dsgd.train(run).history}
            for row in rows:
                if SAMPLED in row:  # it has fewer columns than a new one, which may average fewer losses
                    check_row(new[row["step"]], {name: row[name] for name in row if name != "running_loss"})
                else:
                    check_row(row, new[row["step"]])

    return reused_only


def has_sizes(*sizes):
    def has_sizes(copy, attempt):
        assert sorted(len(rows[-1]["replica_distances"]) for rows in attempt.succeeded().values()) == [*sizes]

    return has_sizes


def continued_as_a_stack(copy, attempt):
    results = attempt.succeeded()
    assert [*map(resumed_at, copy.path.glob("runs/*"))] == [[12]] * 4
    for stored in read_json("rates.json"):
        (rows,) = results.select(**stored["key"]).values()
        for now, then in zip(rows, stored["rows"], strict=True):
            check_row(now, then)


def sweep_stacks(copy):
    return copy.program.sweep(copy.path)


def has_uninterrupted_stacks(copy, attempt):
    results, stored = attempt.succeeded(), read_json("uninterrupted.json")
    assert len(results) == len(stored)
    for key, rows in results.items():
        for now, then in zip(rows, stored[f"{key['lr']} {key['seed']}"], strict=True):
            check_row(now, then)
    assert sum(bool(resumed_at(run)) for run in copy.path.glob("runs/*")) == 2


def has_tuned_values(copy, attempt):
    results = attempt.succeeded()
    lines = str(results.tabulate("suboptimality", rows="run")).splitlines()
    for name, then in read_json("methods.json").items():
        assert results.final("suboptimality", run=name).mean == pytest.approx(then["suboptimality"])
        (cells,) = (line.split() for line in lines if line.startswith(name))
        assert {*map(str, then["best"].values())} <= {*cells}


def tune_and_sweep(copy):
    tuned = copy.program.tune()
    copy.program.sweep(tuned)
    return tuned


def reused_with_best_values(copy, attempt):
    reused(copy, attempt)
    for name, then in read_json("methods.json").items():
        assert attempt.value.best(run=name) == then["best"]


def has_added_metrics(copy, attempt):
    results = attempt.succeeded()
    stored = [read_json(run / "added_metrics.json")["metrics"] for run in finished_runs(copy.frozen)]
    for position, column in enumerate(("lambda_max", "weight_norm")):
        first, second = (metrics[position]["columns"][column] for metrics in stored)
        assert results.final(column).mean == pytest.approx((first + second) / 2)


def reused_with_added_metrics(copy, attempt):
    reused(copy, attempt)
    has_added_metrics(copy, attempt)


def reused_with_same_rate(copy, attempt):
    reused(copy, attempt)
    assert attempt.value.rate() == read_json("choices.json")["tuned"]


def reused_with_same_verdict(copy, attempt):
    reused(copy, attempt)
    found, then = attempt.value, read_json("choices.json")
    assert (found.rival, found.winner) == (then["rival"], then["winner"])
    assert {name: found.tuned.best(run=name) for name in then["best"]} == then["best"]


# Equivalences


def prints_answer(copy, attempt):
    assert read_json(copy.frozen / "equivalence.json")["answer"] in " ".join(attempt.succeeded().split())


def keeps_answer(copy, attempt):
    """The runs lack today's metrics, so dsgd cannot answer from them. It says so, and overwrites nothing."""
    assert "new folder" in attempt.refusal
    assert files_in(copy.frozen, "*.*").items() <= files_in(copy.path, "*.*").items()
    check_untrained(copy)
    assert read_json(copy.frozen / "equivalence.json")["answer"] in " ".join(copy.succeed("show {}").split())


def load_second_seed(copy):
    return dsgd.load(copy.path, seed=1)


def has_twins(copy, attempt):
    (run,) = copy.frozen.glob("runs/*seed-1*")
    torch.testing.assert_close(attempt.succeeded().twin_params, load_file(run / "twins.safetensors"))


def reused_with_regularisers(copy, attempt):
    reused(copy, attempt)
    arms, stored = attempt.value.arms, read_json(copy.frozen / "equivalence.json")["arms"]
    assert [arm["batch"] for arm in stored] == [*arms] == [6, 12]
    for arm in stored:
        # The release omitted the factor of drawing from 48 examples without replacement.
        for name, factor in (("regulariser", 1), ("regulariser_centralized", (48 - arm["batch"]) / 47)):
            assert arms[arm["batch"]].values[name].estimate == pytest.approx(factor * arm["values"][name]["estimate"])


def reused_with_same_values(copy, attempt):
    reused(copy, attempt)
    arms, stored = attempt.value.arms, read_json(copy.frozen / "equivalence.json")["arms"]
    assert [arm["batch"] for arm in stored] == [*arms] == [6, 12]
    for arm in stored:
        for name in ("regulariser", "regulariser_centralized", "test_loss_fair_twin"):
            assert arms[arm["batch"]].values[name].estimate == pytest.approx(arm["values"][name]["estimate"])


# What a finished run stores


def load_without(*names):
    """Load the run after deleting files, or folders in `{}`."""

    def load_without(copy):
        for path in (Path(name.format(copy.path)) for name in names):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        return dsgd.load(copy.path)

    return load_without


def has_third_order(copy, attempt):
    assert json.loads(attempt.succeeded())["slopes"]["residual"] == pytest.approx(3, abs=0.1)


def has_fourth_order(copy, attempt):
    """Two replicas deviate in opposite directions, so the third order cancels."""
    assert json.loads(attempt.succeeded())["slopes"]["residual"] == pytest.approx(4, abs=0.1)


def clock_on_mobile(copy):
    return dsgd.clock(copy.path, {"name": "mobile", "step_time": "36 ms"})


def has_seconds_of_peers(copy, attempt):
    assert [*attempt.succeeded().seconds] == pytest.approx(read_json("peers_on_mobile.json"))


def has_distances_of_twins(copy, attempt):
    result = attempt.succeeded()
    for twin in ("centralized", "rotated"):
        away = [result.twin_params[f"{twin}/params/{name}"] - leaf.mean(0) for name, leaf in result.params.items()]
        distance = torch.cat([leaf.flatten() for leaf in away]).norm()
        assert distance.item() == pytest.approx(result.history[-1][f"{twin}_distance"])


def has_nodes(copy, attempt):
    nodes, then = attempt.succeeded().nodes, read_json("plain_files.json")
    assert [indices.tolist() for indices in nodes.indices] == then["indices"]
    assert nodes.class_counts.tolist() == then["class_counts"]
    assert nodes.loss.tolist() == pytest.approx(then["loss"])


def is_intact(copy, attempt):
    assert json.loads(attempt.succeeded())["status"] == "ok"


def show_each_damaged(copy):
    printed = {}
    for name in (*RESTORED, "inputs/net.edgelist"):
        damage(copy.path / name)
        _, out, err = copy.dsgd_command("show", str(copy.path))
        printed[name] = out + err
        damage(copy.path / name)  # which flips the bit back
    return printed


def names_each_file(copy, attempt):
    for name, printed in attempt.succeeded().items():
        assert "damaged" in printed
        assert Path(name).name in printed


def resume_damaged(copy):
    for name in RESTORED:
        damage(copy.path / name)
    return copy.succeed("resume {}")


def array_contents(run):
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


def restored(copy, attempt):
    attempt.succeeded()
    intact = shutil.copytree(copy.frozen, Path("intact"))
    torch.testing.assert_close(array_contents(copy.path), array_contents(intact), rtol=0, atol=0)


def load_moved(copy):
    Path("archive").mkdir()
    run = copy.path.rename("archive/renamed")
    return dsgd.load(run, model="net.py:Net"), dsgd.load(run, model="net.py:Net", data="data.py:load")


def has_outputs_and_loss(copy, attempt):
    result, with_data = attempt.succeeded()
    assert not attempt.warnings
    then, x = read_json("plain_files.json"), torch.eye(6, dtype=torch.float64)
    assert result.model()(x).flatten().tolist() == pytest.approx(then["outputs"])
    assert result.model(2)(x).flatten().tolist() == pytest.approx(then["outputs_of_node_2"])
    measured = with_data.measure("accuracy", device="cpu")
    assert measured["test_loss_mean_model"] == pytest.approx(result.history[-1]["test_loss_mean_model"])


def has_same_geometry(copy, attempt):
    result = attempt.succeeded()
    for metric, parameters in (("landscape", {"points": 3}), ("spectrum", {"products": 4, "probes": 1})):
        then = {name: value for name, value in result.history[-1].items() if name.startswith(f"{metric}_")}
        assert then
        check_row(result.measure(metric, examples=16, **parameters), then)


def reported_with_geometry(copy, attempt):
    reported(copy, attempt)
    page = (copy.path / "report.html").read_text("utf-8").lower()
    assert "loss landscape" in page
    assert "hessian spectrum" in page


def has_named_clients(copy, attempt):
    result, then = attempt.succeeded(), read_json("clients.json")
    assert dict(zip(result.nodes.names, result.nodes.own_loss, strict=True)) == pytest.approx(then["own_loss"])
    torch.testing.assert_close(result.mixing_matrix(0).tolist(), then["mixing_matrix"])
    outputs = result.model("Oslo")(torch.eye(5, dtype=torch.float64))
    torch.testing.assert_close(outputs.tolist(), then["outputs_of_oslo"])


def has_node_names(copy, attempt):
    assert [*attempt.succeeded().nodes.names] == ["Cairo", "Lima", "Oslo", "Tokyo"]


def load_without_source(copy):
    shutil.rmtree(copy.path / "inputs")
    return load(copy).model()


def has_frozen_tensors(copy, attempt):
    (outputs,) = attempt.succeeded()(torch.ones(1, 1, 8, 8, dtype=torch.float64))
    assert not attempt.warnings
    assert outputs.tolist() == pytest.approx(read_json("fine_tuned.json"))


def predicts_new_rows(copy, attempt):
    result = attempt.succeeded()
    x = result.preprocessing.inputs([{"colour": "red", "grams": 9}, {"colour": "green", "grams": 160}])
    torch.testing.assert_close(x, torch.tensor(read_json("fruit.json")))
    assert [*result.preprocessing.labels(result.model()(x))] == ["cherry", "apple"]


def converts_characters(copy, attempt):
    result, then = attempt.succeeded(), read_json("text.json")
    tokens = result.preprocessing.inputs("the café")
    assert tokens.tolist() == then["tokens"]
    assert "".join(result.preprocessing.labels(tokens[0])) == "the café"
    torch.testing.assert_close(result.model()(tokens)[0, -1].tolist(), then["logits"])


def prints_seconds_of_workers(copy, attempt):
    workers = read_json(copy.frozen / "summary.json")["workers"]
    assert json.loads(copy.succeed("show {} --json"))["workers"] == workers

    lines = [line.split() for line in attempt.succeeded().splitlines()]
    (header,) = (words for words in lines if "waits_for" in words)
    first = lines.index(header) + 1
    for cells, worker in zip(lines[first : first + 2], workers, strict=True):
        for column in ("start", "data", "computing", "waiting", "evaluation", "checkpoints"):
            assert float(cells[header.index(column)]) == pytest.approx(worker[column], abs=0.006)


def load_listed(copy):
    return dsgd.load(copy.path, copy.program.listed()).nodes


def has_listed_rows(copy, attempt):
    shards = [indices.tolist() for indices in attempt.succeeded().indices]
    assert not attempt.warnings
    assert shards == read_json("listed.json")
    for shard, listed in zip(shards, read_json("lists.json"), strict=True):
        assert {*shard} < {*listed}


def has_stored_shards(copy, attempt):
    """The shards that a wrong run was trained on are in nodes.npz, and differ from those of a new run."""
    run = copy.program.runs()[copy.name]  # training may refuse it
    run = replace(run, task=with_old_clients(run))
    fresh = node_data_of(run, run.task.data.load(), {}, 0).shards
    nodes = attempt.succeeded().nodes
    assert len(nodes.indices) == len(fresh)
    assert [indices.tolist() for indices in nodes.indices] != [indices.tolist() for indices in fresh]


def unpickle(copy):
    return pickle.loads(copy.path.read_bytes())


def equal_to_new_runs(copy, attempt):
    runs, new = attempt.succeeded(), copy.program.pickled()
    assert runs.keys() == new.keys()
    for name, then in read_json("pickled_runs.json").items():
        # A pickle has its release's defaults.
        new[name] = new[name].with_settings(fair_twins=runs[name].fair_twins, evaluation=runs[name].evaluation)
        if new[name].network:
            new[name] = per_step(new[name])
        if new[name].forgers:
            new[name] = new[name].with_settings(**{"attack.own_shards": True})
        if isinstance(new[name].task.data, dsgd.data.Text):
            new[name] = new[name].with_settings(**{"task.train_size": runs[name].task.data.train_size})
        assert runs[name] == new[name]
        assert runs[name].with_settings(seed=1) == new[name].with_settings(seed=1)
        check_row(dsgd.train(runs[name]).history[-1], then)


def equal_to_default_runs(copy, attempt):
    """The pickle's release had today's defaults."""
    runs = attempt.succeeded()
    assert runs == copy.program.pickled()
    for name, then in read_json("pickled_runs.json").items():
        check_row(dsgd.train(runs[name]).history[-1], then)
