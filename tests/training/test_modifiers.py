"""The table of modifiers: a new setting is safe by default, its hooks act, and no other list lags behind it."""

import json
import traceback
from dataclasses import dataclass, fields, replace
from inspect import signature
from pathlib import Path
from typing import Any

import pytest
import torch

import dsgd
from dsgd.backends.local import LocalBackend
from dsgd.backends.processes import ProcessesBackend
from dsgd.errors import KnobError
from dsgd.gossip import Local
from dsgd.gossip.mixers import OneRun
from dsgd.gradients import Plain
from dsgd.parallel import Gossip
from dsgd.reports.part_names import OF_MESSAGES
from dsgd.sam_equivalence.assumptions import broken
from dsgd.stepping import modifiers
from dsgd.stepping.modifiers.aggregation import screened
from dsgd.stepping.modifiers.modifier import Modifier
from dsgd.training.fast import shortcuts
from dsgd.training.simulation import Simulation
from tests.helpers.large import as_if_large
from tests.helpers.worlds import corrections_for, fault_warning

# The fields of Run that are no modifier's setting, by the reason.
NO_MODIFIERS = {
    "the problem": "task model loss augment batch_size gradient_noise seed starts pretraining",
    "a part of the plain step": "topology local_steps gossip optimizer learning_rate lr_scaling",
    "read by no training pass": "running_statistics",
    "the length": "steps epochs tokens seconds early_stopping",
    "the arithmetic": "dtype micro_batch_size precision compile plain fusion deterministic",
    "the rounds": "rounds local_epochs whole_rounds",
    "the twins": "twins fair_twins borrow_preconditioner",
    "the measurements": "metrics evaluation measure_every snapshot_every own_tests keep_best all_reduce network",
}


@pytest.fixture
def add(monkeypatch):
    """Give all later runs one more modifier, which keeps nothing."""

    def add_modifier(**hooks):
        new = Modifier("novelty", "a new setting", lambda run: True, **hooks)
        monkeypatch.setattr(modifiers, "MODIFIERS", (*modifiers.MODIFIERS, new))

    return add_modifier


def test_every_field_of_a_run_is_listed_as_a_modifier_s_setting_or_as_none():
    listed = [*" ".join(NO_MODIFIERS.values()).split(), *{one.setting for one in modifiers.MODIFIERS}]
    assert sorted(listed) == sorted(one.name for one in fields(dsgd.Run))


def test_reports_name_the_part_of_every_modifier():
    assert {one.setting for one in modifiers.with_parts()} == {
        *OF_MESSAGES,
        "gradient",
        "algorithm",
    }  # which every title has


def test_torchrun_accepts_no_setting_with_a_hook_that_it_does_not_call():
    accepted = [one for one in modifiers.MODIFIERS if one.setting in signature(Gossip).parameters]
    assert accepted
    assert [one.setting for one in accepted if one.batches or one.gradient or one.algorithm or one.excluded] == []


def test_no_mixer_comes_before_the_one_that_replaces_its_own():
    assert [one.mixer for one in modifiers.MODIFIERS if one.mixer][:2] == [screened, screened]


@pytest.mark.parametrize(
    ("algorithm", "owner", "shortcut"),
    [
        ("consensus", OneRun, "begin"),
        ("consensus", shortcuts, "_overwriting"),
        ("consensus", shortcuts.Shortcuts, "_update_in_place"),
        ("consensus", shortcuts.Shortcuts, "advance"),
    ],
)
def test_a_new_modifier_takes_no_shortcut(small, add, monkeypatch, algorithm, owner, shortcut):
    def taken(*_):
        raise LookupError("a shortcut")

    monkeypatch.setattr(owner, shortcut, taken)
    monkeypatch.setattr("dsgd.training.simulation.one_pass_pays", lambda *_: shortcut == "advance")
    with as_if_large(100):
        with pytest.raises(LookupError, match="a shortcut"):
            dsgd.train(small(n=8, algorithm=algorithm, steps=2))
        add()
        assert dsgd.train(small(n=8, algorithm=algorithm, steps=2)).history[-1]["step"] == 2


@pytest.mark.slow
def test_a_new_modifier_trains_alone_and_gets_a_caveat_and_no_prediction(small, add):
    def outcome():
        run = small(steps=1, metrics=["stability_edge"])
        stacks = LocalBackend("cpu").packs([run, replace(run, seed=1)])
        return stacks, broken(run, ""), dsgd.train(run).history[-1]["edge_predicted"]

    assert outcome() == ([[0, 1]], {}, pytest.approx((1 - 1 / 3) / 0.1))
    add()
    assert outcome() == ([[0], [1]], {"a new setting": "The theorem does not cover a new setting."}, None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "named"),
    [
        *(({"algorithm": name}, name) for name in ("gradient_tracking", "exact_diffusion", "push_sum", "choco")),
        ({"twins": ["centralized"]}, "twins"),
        ({"links": "participation"}, "absent nodes"),
        ({"algorithm": "ad_psgd"}, "ad_psgd"),
    ],
)
def test_a_new_modifier_is_refused_where_it_might_be_wrong(small, add, settings, named):
    dsgd.train(small(steps=1, **settings))
    add()
    with pytest.raises(KnobError, match=f"novelty: got a new setting with {named}"):
        dsgd.train(small(steps=1, **settings))


def test_a_new_modifier_is_refused_with_a_budget_of_seconds(small, add):
    assert small(steps=None, network="wan", seconds=1).steps > 1
    add()
    with pytest.raises(KnobError, match="a new setting with a budget of seconds"):
        dsgd.train(small(steps=None, network="wan", seconds=1))


def test_the_baseline_warns_that_its_spread_leaves_out_a_new_modifier(small, add):
    add()
    with pytest.warns(UserWarning, match="leaves out novelty"):
        dsgd.train(small(steps=1, gradient="average_direction_sam"))


def test_a_new_modifier_is_refused_with_a_straggler_timeout(small, add):
    backend = ProcessesBackend(straggler_timeout=1.0)
    backend.check(small())
    add()
    with pytest.raises(KnobError, match=r"straggler_timeout: .* 0 with a new setting"):
        backend.check(small())


@dataclass
class Stale:
    """Returns the gradient of the step before."""

    inner: Any

    def init(self, p):
        return {"last": torch.zeros_like(p.matrix)}

    def estimate(self, objective, p, noise, memory, at):
        found = self.inner.estimate(objective, p, noise, {}, at)
        return replace(found, grads=p.like(memory["last"]), memory={"last": found.grads.matrix})


@dataclass
class Shrinking:
    inner: Any

    def init(self, p):
        return self.inner.init(p)

    def advance(self, state, step):
        state = self.inner.advance(state, step)
        return state.at(state.params * 0.9)


@dataclass
class Twice:
    inner: Any
    trace_xi = None

    def mix(self, p, w, plus=None):
        return self.inner.mix(self.inner.mix(p, w), w, plus)


@pytest.mark.parametrize("aggregation", ["weighted_mean", "median"])
def test_all_hooks_together_equal_a_pytorch_loop(small, add, aggregation):
    settings = {"n": 5, "steps": 4, "aggregation": aggregation, "topology": {"graph": "complete", "n": 5}}
    if aggregation == "weighted_mean":
        del settings["topology"]
    plain = Simulation(small(**settings), Local(5), torch.device("cpu"))
    module, matrix = plain.network.module, torch.from_numpy(plain.run.schedule(0).toarray())
    w = plain.start().ensemble.params.matrix
    last = torch.zeros_like(w)
    for step in range(4):
        grads = []
        for row, x, y in zip(w, *plain.feed.examples(step), strict=True):
            torch.nn.utils.vector_to_parameters(row, module.parameters())
            loss = torch.nn.functional.cross_entropy(module(-x), y)
            grads.append(torch.nn.utils.parameters_to_vector(torch.autograd.grad(loss, [*module.parameters()])))
        mixed = w.median(dim=0).values if aggregation == "median" else matrix @ matrix @ w
        w, last = 0.9 * (mixed - 0.1 * last), torch.stack(grads)

    add(
        batches=lambda run, classes, inner: lambda x, y, replicas, step: (-x, y),
        gradient=lambda run, inner: Stale(inner),
        algorithm=lambda run, inner: Shrinking(inner),
        mixer=lambda runs, inner, step: Twice(inner),
        excluded=lambda run: [0],
        columns=lambda run, step: {"novel": 2 * step},
    )
    with as_if_large(100):
        result = dsgd.train(small(**settings))
    found = torch.cat([leaf.flatten(1) for leaf in result.params.values()], dim=1)
    torch.testing.assert_close(found, w, rtol=0, atol=1e-14)
    torch.testing.assert_close(torch.nn.utils.parameters_to_vector(result.model().parameters()), w[1:].mean(dim=0))
    assert result.history[-1]["novel"] == 8


@pytest.mark.slow
def test_local_parameters_get_no_stability_prediction_and_folders_of_0_3_a_warning(small, tmp_path):
    run = small(steps=1, metrics=["stability_edge"], local_parameters=["*weight"])
    row = dsgd.train(run, out=tmp_path / "run").history[-1]
    assert (row["edge_predicted"], row["edge_ratio"], row["edge_lambda_max"] > 0) == (None, None, True)
    others = replace(run, metrics=()), replace(run, local_parameters=())
    assert [len(corrections_for(one)) for one in (run, *others)] == [1, 0, 0]

    assert fault_warning(tmp_path / "run", run) == ""
    file = tmp_path / "run" / "env.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"versions": {"dsgd": "0.3.0"}}))
    assert fault_warning(tmp_path / "run", run) == ""  # its record of corrections decides
    (tmp_path / "run" / "identity.json").unlink()
    assert "dsgd 0.3.0, whose numbers can be wrong (stability_edge" in fault_warning(tmp_path / "run", run)
    assert fault_warning(tmp_path / "run", small(algorithm="slowmo", learning_rate="cosine")) == ""  # mended in 0.3.0


def test_the_path_from_train_to_the_gradient_method_stays_short(small, monkeypatch):
    stacks, estimate = [], Plain.estimate
    monkeypatch.setattr(Plain, "estimate", lambda *given: stacks.append(traceback.extract_stack()) or estimate(*given))
    dsgd.train(small(steps=1))
    callers = [one.filename for one in stacks[-1] if Path(one.filename).is_relative_to(dsgd.__path__[0])]
    assert 1 < len(callers) + 1 <= 13  # with the method itself
    assert len({*callers}) + 1 <= 7
