"""The pickles of every release open, though modules have moved and classes have gained fields."""

import json
import pickle
import sys
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest
from torch import nn

import dsgd
from dsgd._pickles import MOVED
from dsgd.study import Key

ROOT = Path(__file__).parents[1]
FROZEN = sorted((ROOT / "tests" / "released").glob("*/folders/runs.pickle"))
NAMES_OF_0_7 = {
    "dsgd.data.columns": "Columns",
    "dsgd.data.conversion.assembly": "_inputs_of",
    "dsgd.data.described": "Column Description",
    "dsgd.data.encoding": "Encoding InputColumn Scale TableLayout",
    "dsgd.data.examples": "DataSet Examples",
    "dsgd.data.originals": "Original SetAside",
    "dsgd.quantities": "Quantity",
    "dsgd.study.analysis.by_name": "ResultsByName",
    "dsgd.study.analysis.figure": "_notebook_png",
    "dsgd.study.analysis.keys": "Key",
    "dsgd.study.analysis.measured": "Measured",
    "dsgd.study.analysis.names": "Name Named",
    "dsgd.study.analysis.results": "Results",
    "dsgd.study.analysis.to_target": "Arrivals",
    "dsgd.study.equivalence.findings": "Arm",
    "dsgd.study.equivalence.found": "Found",
    "dsgd.study.sweeps.search": "Search",
    "dsgd.study.sweeps.tuned": "Tried Tuned",
    "dsgd.study.sweeps.tuning": "Choice",
    "dsgd.training.clock.gradient_counts": "GradientCounts",
    "dsgd.training.clock.stopwatch": "Timeline",
    "dsgd.training.engine.results.nodes": "Nodes",
    "dsgd.training.engine.results.result": "Result",
    "dsgd.training.modifiers.privacy": "_OneGradient",
    "dsgd.training.recipe.batch_loss": "BatchLoss",
    "dsgd.training.recipe.learning_rates": "Constant Cosine Multistep Warmup",
    "dsgd.training.recipe.losses": "OfTask TorchLoss",
    "dsgd.training.recipe.lr_scaling": "LrScaling ScaledSchedule",
    "dsgd.training.recipe.optimizers": "AdamW Sgd",
    "dsgd.training.recipe.pretraining": "Saved Scratch",
    "dsgd.training.recipe.torch_optim": "OwnOptimizer TorchOptimizer",
    "dsgd.training.recipe.torch_scheduler": "OwnScheduler _PerEpoch",
    "dsgd.training.run": "Run",
    "dsgd.training.settings.early_stopping": "EarlyStopping",
    "dsgd.training.settings.length": "Epoch",
    "dsgd.training.settings.rounds": "Rounds _Held",
    "dsgd.training.settings.shard_weights": "_ShardSizes",
    "dsgd.training.settings.twins": "OwnSpread Rotated",
    "dsgd.training.settings.user_arguments": "BoundData BoundModel",
    "dsgd.training.task": "Task",
}


def test_each_path_of_the_table_imports_the_module_that_has_its_classes():
    assert {path: import_module(path).__name__ for path in MOVED} == MOVED
    assert len(MOVED) <= 86


@pytest.mark.parametrize(
    "module", ["dsgd.trees", "dsgd.config", "dsgd.training.recipe.spare", "dsgd.study.sweeps.jobs"]
)
def test_a_module_that_no_pickle_names_has_one_path(module):
    with pytest.raises(ModuleNotFoundError):
        import_module(module)


@pytest.mark.parametrize("module", NAMES_OF_0_7)
def test_the_names_in_results_sweeps_tunings_and_equivalences_of_0_7_are_found(module):
    for name in NAMES_OF_0_7[module].split():
        found = pickle.loads(f"c{module}\n{name}\n.".encode())
        assert found is getattr(import_module(found.__module__), name)
        assert found.__module__ not in MOVED  # it was not loaded a second time, under its old path


@pytest.mark.parametrize("file", FROZEN, ids=lambda file: file.parents[1].name)
def test_the_frozen_runs_open(file):
    runs = pickle.loads(file.read_bytes())
    assert {type(run) for run in runs.values()} == {dsgd.Run}
    assert pickle.loads(pickle.dumps(runs)) == runs


@pytest.mark.parametrize("module", ["dsgd.loop", "dsgd.training.loop", "dsgd.training.engine.result"])
def test_a_result_is_found_in_each_module_that_has_defined_it(module):
    assert pickle.loads(f"c{module}\nResult\n.".encode()) is dsgd.Result


def test_a_result_gets_the_defaults_of_the_fields_that_its_pickle_lacks():
    stored, run = object.__new__(dsgd.Result), dsgd.Run()
    del vars(run)["links"]
    vars(stored).update(params={}, history=[], seconds=1.0, data_sha256="", run=run)
    assert replace(pickle.loads(pickle.dumps(stored)), seconds=2.0) == dsgd.Result({}, [], 2.0, "", run=dsgd.Run())


def test_a_key_with_the_settings_alone_is_whole():
    stored = object.__new__(Key)
    vars(stored)["settings"] = (("n", 4), ("seed", 0))
    key = pickle.loads(pickle.dumps(stored))
    assert (key.without(["seed"]), key.shown) == (Key(n=4), key.settings)


def test_the_result_of_0_4_from_an_older_folder_is_found():
    assert pickle.loads(b"cdsgd._compat.known_faults\nEarlierResult\n.") is dsgd.Result


def probabilities():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.Softmax(dim=1))


@pytest.mark.slow
def test_a_result_of_0_4_that_took_probabilities_for_logits_is_not_measured():
    result = dsgd.train(task="digits", model=probabilities, n=2, steps=1)
    del vars(result)["fault"]
    assert result.measure("accuracy")  # as from 0.5 on
    vars(result.run)["_lacking_marks"] = ("_has_sampling_rule",)
    assert isinstance(result.model(), nn.Sequential)
    with pytest.raises(dsgd.UserError, match="probabilities for logits"):
        result.measure("accuracy")


@pytest.mark.slow
def test_a_result_of_0_7_keeps_its_spellings_and_shards_or_names_its_fault(monkeypatch):
    monkeypatch.chdir(Path(__file__).parent / "released/0.7.0/data")
    monkeypatch.syspath_prepend(Path.cwd())
    try:
        results, facts = pickle.loads(Path("results.pickle").read_bytes()), sys.modules["runs"].facts
    finally:
        sys.modules.pop("runs", None)
    stored = json.loads(Path("facts.json").read_text())
    for name in ("spellings", "attack", "refitted", "windows"):
        assert facts(results[name]) == stored[name]
    for name, fault in {"lags": "overlapped", "custom_attack": "attackers took data"}.items():
        assert results[name].model()
        with pytest.raises(dsgd.UserError, match=fault):
            results[name].measure("accuracy")
