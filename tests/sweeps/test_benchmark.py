"""`dsgd.benchmark` tunes all methods alike, and its answer says no more than the seeds show."""

import re
import runpy
from dataclasses import dataclass

import numpy as np
import pytest
from scipy import stats

import dsgd
from dsgd.algorithms import QgDsgdm
from dsgd.ensemble.rng import normal_rows
from dsgd.errors import UserError
from dsgd.study import Benchmark, Choice, Key, Results, Tuned
from dsgd.sweeps.benchmark.methods import BASELINES, methods_of

ACCURACY, DISTANCE = "test_accuracy_mean_model", "distance_to_optimum_replicas_mean"
CONVEX = dsgd.Run(task={"name": "least_squares", "zeta": 1}, n=4, steps=10, lr=0.2)
NON_IID = {"name": "digits", "partition": {"name": "dirichlet", "alpha": 0.1}}
QUICK = {"search": {"momentum": [0, 0.3]}, "widen": 0, "seeds": 3}
SOURCE = """
from dataclasses import dataclass

@dataclass(frozen=True)
class Mine:
    row_wise = lr_by_row = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, g = step.estimate(state)
        state, u = step.update(state, g)
        return state.at(step.mix(state.params + %s * u))
"""
pytestmark = pytest.mark.filterwarnings("ignore:.*at an end of those tried")

BASE = np.linspace(0.5, 0.8, 10)
NOISE = 0.01 * np.cos(np.arange(10) * 2.0)


def made_up(methods, column=ACCURACY, sign=1, first=0.1):
    """Return a benchmark from each method's final values, bytes, tuning score and number of trials."""
    histories, choices, runs = {}, {}, {}
    for name, (values, sent, score, trials) in methods.items():
        choices[Key(run=name)] = Choice(1.0, dict.fromkeys(map(float, range(1, trials + 1)), score))
        runs[Key(run=name, seed=0)] = CONVEX.with_settings(algorithm=name) if name == "centralized" else CONVEX
        for seed, value in enumerate(values):
            last = {"step": 3, "diverged": 1.0} if value is None else {"step": 9, column: value, "bytes_sent": sent}
            histories[Key(run=name, seed=seed)] = [{"step": 0, column: first}, last]
    return Benchmark("ours", Results(histories), Tuned(runs, choices, column, sign), {})


def test_the_rival_is_chosen_by_tuning_among_those_that_send_as_much():
    found = made_up(
        {
            "ours": (BASE + 0.05 + NOISE, 100, 0.8, 9),
            "lucky": (BASE + 0.05, 100, 0.6, 3),
            "tuned": (BASE, 105, 0.7, 3),
            "costly": (BASE + 0.1 - NOISE, 200, 0.9, 3),
            "centralized": (BASE + 0.2, 90, 1.0, 3),
        }
    )
    assert (found.rival, found.winner) == ("tuned", "ours")
    low, high = stats.ttest_rel(100 * (BASE + 0.05 + NOISE), 100 * BASE).confidence_interval()
    first, second, third = re.split(r"(?<=\.) ", found.answer)
    assert first.startswith("ours beats tuned, the best baseline that sends at most 5 % more")
    assert "its test accuracy is higher by" in first
    assert f"[{low:.2f}, {high:.2f}] points (p < 0.001)" in first
    assert second.startswith("ours loses to costly, which tuned better and sends 2.0 times as much")
    assert third == "ours had more tuning trials than tuned, 9 against 3."


@pytest.mark.parametrize(
    ("own", "other", "winner", "words"),
    [
        (BASE + NOISE, BASE, None, "does not differ significantly from other.*not significant, p = "),
        (BASE - 0.1 + NOISE, BASE, "other", "loses to other.* is lower by"),
        ([None, *(BASE + 0.1 + NOISE)[1:]], BASE, "ours", r"1 of 10 seeds, .* better on 9 and worse on 1 .*p = 0.021"),
        ([None, None, *(BASE + 0.1 + NOISE)[2:]], BASE, None, "ours diverges on 2 of 10 seeds"),
        ([*[None] * 9, 0.9], BASE, "other", "ours diverges on 9 of 10 seeds"),
        (BASE + 0.1 + NOISE, [None, *BASE[1:]], "ours", "beats other.*other diverges on 1 of 10 seeds"),
        ([None] * 10, BASE, "other", "loses to other.*: ours diverges on 10 of 10 seeds"),
        ([0.5, 0.75], [0.25, 0.5], None, "is higher by 25"),  # two equal differences are chance
        ([0.75, 0.75], [0.5, 0.5], "ours", "is higher by 25"),  # nothing is random
    ],
)
def test_a_winner_needs_a_clear_lead_and_a_failed_run_loses(own, other, winner, words):
    found = made_up({"ours": (own, 1, 0, 3), "other": (other, 1, 0, 3)})
    assert found.winner == winner
    assert re.search(words, found.answer), found.answer


@pytest.mark.parametrize(("rivals_lead", "sent", "is_named"), [(0, 100, True), (0, 200, False), (0.1, 100, False)])
def test_the_answer_does_not_hide_a_loss_to_a_baseline_that_tuned_worse(rivals_lead, sent, is_named):
    methods = {"ours": (BASE + NOISE, 100, 0.8, 3), "tuned": (BASE + rivals_lead, 100, 0.7, 3)}
    found = made_up(methods | {"stronger": (BASE + 0.2, sent, 0.6, 3)})
    assert found.rival == "tuned"
    assert found.answer.startswith("ours loses to stronger, a baseline that sends at most 5 % more") == is_named
    assert ("tuned, the best such baseline in the tuning" in found.answer) == is_named


def test_the_answer_has_the_tables_p_value():
    methods = {"ours": (BASE + 0.006 + NOISE, 1, 0, 3), "a": (BASE, 1, 1, 3)}
    assert made_up(methods).winner == "ours"
    found = made_up(methods | dict.fromkeys("bcd", (BASE + 0.005, 1, 0, 3)))
    assert found.winner is None
    assert f"not significant, p = {found.table.rows[1][3]})" in found.answer


def test_a_baseline_that_sends_more_is_the_rival_if_none_sends_as_little():
    found = made_up({"ours": (BASE, 10, 0, 3), "other": (BASE, 100, 0, 3)})
    assert "other, the best baseline, which sends 10.0 times as much: its test accuracy is the same." in found.answer


def test_rounding_errors_decide_nothing():
    for scale, winner in ((1e-30, None), (1e-10, "ours")):
        methods = {"ours": (scale * BASE, 1, 0, 3), "other": (3 * scale * BASE, 1, 0, 3)}
        found = made_up(methods, DISTANCE, sign=-1, first=1.0)
        assert (found.winner, "up to rounding" in found.answer) == (winner, not winner)


def test_every_method_gets_the_same_grid_and_one_momentum():
    run = dsgd.Run(algorithm="extra", n=4, lr=0.2, optimizer={"name": "sgd", "momentum": 0.5, "nesterov": True})
    methods = methods_of(run, BASELINES, {"optimizer.weight_decay": [0, 0.1]})
    assert [*methods.by_name] == ["extra", *BASELINES]
    for name, method in methods.by_name.items():
        own = {"optimizer.weight_decay": [0, 0.1]} if name == "extra" else {}
        assert method.grid == {"lr": [0.1, 0.2, 0.4], "momentum": [0, 0.6, 0.9]} | own
    for name in BASELINES:
        trial = methods(name, seed=3, lr=0.4, momentum=0.6)
        momenta = getattr(trial.scheme, "momentum", 0), trial.optimizer.momentum
        assert momenta == ((0.6, 0) if name in ("qg_dsgdm", "momentum_tracking") else (0, 0.6))
        assert (trial.seed, trial.lr) == (3, 0.4)
    adam = methods_of(run.with_settings(algorithm="dsgd", optimizer="adamw"), ["adapt_then_combine"], {})
    assert [[*method.grid] for method in adam.by_name.values()] == [["lr"], ["lr"]]


def test_only_the_keys_lr_and_momentum_reach_the_baselines():
    run = CONVEX.with_settings(algorithm={"name": "qg_dsgdm", "decay": 0.1})
    ours, same, plain = methods_of(run, ["qg_dsgdm", "dsgd"], {"algorithm.momentum": [0.1, 0.2]}).by_name.values()
    assert [method.grid["momentum"] for method in (ours, same, plain)] == [[0.1, 0.2], [0, 0.6, 0.9], [0, 0.6, 0.9]]
    assert (ours.run.scheme.decay, same.run.scheme) == (0.1, QgDsgdm())
    for method in methods_of(run, ["dsgd"], {"momentum": [0.5], "lr": [1, 3]}).by_name.values():
        assert method.grid == {"lr": [1, 3], "momentum": [0.5]}


def test_a_longer_baseline_sends_more():
    found = made_up({"ours": (BASE, 10, 0, 3), "other": (BASE, 10, 0, 3)})
    found.tuned._runs[Key(run="other", seed=0)] = CONVEX.with_settings(steps=3 * CONVEX.steps)
    assert "which sends 3.0 times as much" in found.answer


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"baselines": ["exact_difusion"]}, "baselines: .*exact_diffusion"),
        ({"baselines": []}, "baselines: got none"),
        ({"baselines": [CONVEX]}, r"baselines: .*dsgd.named"),
        ({"maximize": "best.test_accuracy"}, "keep_best: got none"),
        ({"search": {"momentum": [0.5, 9]}}, "momentum: got .* below 1"),
        ({"seeds": 1}, "seeds: got 1"),
        ({"seeds": [1, 2]}, "seeds: got"),
        ({"search": ["algorithm.beta"]}, "search: got"),
        ({"search": {"algorithm.beta": [0.1, 0.2]}}, "algorithm.beta"),
        ({"search": {"clip_norm": 1}}, "clip_norm: got 1; expected a list"),
    ],
)
def test_bad_arguments_are_refused_before_training(options, message, tmp_path):
    with pytest.raises(UserError, match=message):
        dsgd.benchmark(CONVEX, out=tmp_path / "a", **options)
    assert not [*tmp_path.glob("**/metrics.jsonl")]


@pytest.mark.slow
def test_one_value_fixes_a_setting_and_is_no_end_of_a_grid(tmp_path, recwarn):
    search = {"momentum": [0.3], "algorithm.decay": [0.2]}
    run = CONVEX.with_settings(algorithm="qg_dsgdm")
    found = dsgd.benchmark(run, baselines=["consensus"], search=search, widen=0, seeds=2, out=tmp_path)
    assert found.results.result(run="qg_dsgdm", seed=2).run.algorithm == QgDsgdm(momentum=0.3, decay=0.2)
    assert not [warning for warning in recwarn if "algorithm.decay: " in str(warning.message)]


@pytest.mark.slow
def test_a_baseline_as_the_users_method_differs_from_itself_by_exactly_0(tmp_path):
    run = CONVEX.with_settings(algorithm="exact_diffusion")
    found = dsgd.benchmark(run, baselines=["consensus", "exact_diffusion"], out=tmp_path, **QUICK)
    assert (found.name, found.rival, found.winner) == ("ours", "exact_diffusion", None)
    assert found.table.entries[2][found.table.columns.index(f"{found.table.heads[4][0]}, difference")].mean == 0
    assert found.results.values_of("seed") == [2, 3, 4]
    assert dsgd.load_runs(tmp_path).tabulate(DISTANCE, rows="run", bold=False, against="ours").rows == [
        row[:-1] for row in found.table.rows
    ]


@pytest.mark.slow
def test_on_a_directed_graph_the_rejected_baselines_are_listed_and_the_others_train(tmp_path):
    run = CONVEX.with_settings(topology="directed_ring", algorithm="push_sum")
    unstable = run.with_settings(algorithm="consensus", lr=1e150)
    baselines = {"diffusion": "exact_diffusion", "tracking": "gradient_tracking", "unstable": unstable}
    found = dsgd.benchmark(run, baselines=baselines, out=tmp_path, **QUICK)
    assert found.results.values_of("run") == ["push_sum", "tracking"]
    assert "not symmetric" in found.left_out["diffusion"]
    assert "trains at no learning rate" in found.left_out["unstable"]
    assert f"Left out diffusion: {found.left_out['diffusion']}" in str(found)
    assert "Ours" in str(found.tabulate(labels={"diffusion": "ED", "push_sum": "Ours"}))


@pytest.mark.slow
def test_after_an_edit_only_that_method_trains_again(tmp_path, own_parts, capsys):
    def verdict(factor):
        (file := tmp_path / f"mine_{factor}.py").write_text(SOURCE % factor)
        run = CONVEX.with_settings(algorithm=runpy.run_path(str(file))["Mine"]())
        found = dsgd.benchmark(run, baselines=["adapt_then_combine"], out=tmp_path / "a", **QUICK)
        return found, {file: file.stat().st_mtime_ns for file in tmp_path.glob("a/**/metrics.jsonl")}

    first, before = verdict(1)
    second, after = verdict(4)
    assert re.findall(r"these runs replace (\d+) earlier", capsys.readouterr().err) == ["3"]
    assert before.items() < after.items()
    assert all("Mine" in file.with_name("config.yaml").read_text() for file in after.keys() - before.keys())
    assert first.tuned.best(run="Mine") != second.tuned.best(run="Mine")
    loaded = dsgd.load_runs(tmp_path / "a")
    assert len(loaded) == 6
    assert loaded.final(DISTANCE, run="Mine").mean == second.results.final(DISTANCE, run="Mine").mean


@pytest.mark.thorough
@pytest.mark.parametrize(
    "score",
    [
        {"minimize": "steps until suboptimality <= 0.1"},
        {"minimize": lambda rows: rows[-1][DISTANCE]},
        {"backend": {"name": "processes", "actors": 2}},
    ],
)
def test_other_scores_and_backends_give_a_verdict(score, tmp_path):
    run = CONVEX.with_settings(algorithm="exact_diffusion", steps=40, measure_every=1)
    found = dsgd.benchmark(run, baselines=["consensus"], out=tmp_path, **QUICK | score)
    assert found.winner != "consensus"
    assert found.answer.startswith("exact_diffusion ")
    assert found.table.entries[0][4].mean > 0


@pytest.mark.thorough
def test_a_run_without_metrics_gets_that_of_the_score_and_a_second_choice_replaces_the_first(tmp_path):
    nesterov = {"name": "sgd", "momentum": 0.5, "nesterov": True}
    run = dsgd.Run(model="linear", n=4, steps=5, metrics=[], optimizer=nesterov)
    for momentum in (0.6, 0):
        options = QUICK | {"search": {"momentum": [momentum]}}
        found = dsgd.benchmark(run, baselines=["adapt_then_combine"], out=tmp_path, **options)
        assert "its test accuracy is" in found.answer
    assert len(dsgd.load_runs(tmp_path)) == 6


@pytest.mark.thorough
def test_a_least_squares_run_needs_no_further_arguments(tmp_path):
    found = dsgd.benchmark(dsgd.Run(task={"name": "least_squares", "zeta": 1}), out=tmp_path)
    assert found.results.values_of("run") == ["ours", *BASELINES]
    assert found.winner == found.rival == "exact_diffusion"


@pytest.mark.thorough
def test_dsgd_loses_on_non_iid_digits(tmp_path):
    run = dsgd.Run(algorithm="consensus", task=NON_IID, topology="ring", n=16, batch_size=8, steps=150, lr=0.2)
    found = dsgd.benchmark(run, out=tmp_path)
    assert found.answer.startswith(f"ours loses to {found.rival}")
    assert found.winner == found.rival != "consensus"


@dataclass(frozen=True)
class Jittered:
    """Adapt-then-combine with gradient noise from a stream of its own."""

    stream: int
    row_wise = lr_by_row = True

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, g = step.estimate(state)
        noise = normal_rows(g.matrix, step.rows, f"jitter {self.stream}", step.at.step)
        state, u = step.update(state, g + g.like(0.1 * noise))
        return state.at(step.mix(state.params + u))


@pytest.mark.thorough
def test_two_copies_of_a_method_rarely_have_a_winner(tmp_path):
    winners = []
    for repeat in range(20):
        run = dsgd.Run(algorithm=Jittered(0), task=NON_IID, model="linear", n=4, steps=30, lr=0.2, seed=100 * repeat)
        found = dsgd.benchmark(run, baselines={"copy": Jittered(1)}, out=tmp_path / str(repeat))
        assert found.table.rows[1][5] != "0"
        print(found.answer)
        winners.append(found.winner)
    assert winners.count(None) >= 17
