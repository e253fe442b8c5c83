"""Loops that are not the plain one train as they should, or are told that they do not. Two ranks play each."""

import re
from math import inf

import pytest
import torch
from torch import nn

from tests.helpers.forks import run_ranks

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def played(tmp_path_factory):
    """By scene, each rank's result or error, and its warnings."""
    from tests.parallel.two_ranks import play

    folder = tmp_path_factory.mktemp("two-ranks")
    run_ranks(2, play, folder)
    ranks = [torch.load(folder / f"found-{rank}.pt", weights_only=True) for rank in (0, 1)]
    return {name: [rank[name] for rank in ranks] for name in ranks[0]}


@pytest.fixture
def found(played):
    """Return both ranks' results of a scene in which neither has warned or failed."""

    def of(name):
        results, warned = zip(*played[name], strict=True)
        assert warned == ([], [])
        assert [one for one in results if isinstance(one, str)] == []
        return [*results]

    return of


@pytest.mark.parametrize(
    "way", ["two halves", "a wrapper's closure", "a closure twice", "work after the inner step", "torch's closure"]
)
def test_every_way_to_step_equals_two_plain_loops_that_mix(way, found):
    from tests.parallel.two_ranks import W, flat, net, stepper

    models, losses = [net(), net()], []
    steps = [stepper(way, model, rank)[1] for rank, model in enumerate(models)]
    for _ in range(3):
        losses.append([step() for step in steps])
        rows = torch.from_numpy(W).float() @ torch.stack([*map(flat, models)])
        for model, row in zip(models, rows, strict=True):
            nn.utils.vector_to_parameters(row.clone(), model.parameters())
    expected = [(rows[rank], [both[rank] for both in losses]) for rank in (0, 1)]
    torch.testing.assert_close(found(f"stepping: {way}"), expected)


def test_a_sharded_optimizer_follows_the_mean_gradient_under_centralized(found):
    from tests.parallel.two_ranks import backward, flat, net, train

    model = net()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    optimizer.register_step_pre_hook(lambda *_: (backward(model, 1), None)[1])
    train(model, optimizer, 0)
    torch.testing.assert_close(found("sharded: centralized"), [flat(model)] * 2)


@pytest.mark.parametrize(
    ("scene", "sentence"),
    [
        *(
            (f"ddp: {way}", r"model: got one that .*\(DDP\) wraps; .*use_gossip.*GossipStrategy")
            for way in ("before all", "before", "after", "a part", "a parent", "mix")
        ),
        ("ddp: replicate", "model: got one that DDP"),
        ("sharded: adapt_then_combine", "optimizer: got ZeroRedundancyOptimizer.*centralized"),
        ("closure_with_tracking", "optimizer: .* closure"),
        ("rolling: 1", "algorithm: got Rolling, .*step.neighbours"),
        ("unfrozen", 'optimizer: .*starts="own"'),
        ("one_cycle: True", "optimizer: .*cycle_momentum=False"),
    ],
)
def test_a_loop_that_cannot_be_right_is_refused_with_the_remedy(scene, sentence, played):
    for error, _ in played[scene]:
        assert re.match(f"KnobError: {sentence}", error)


@pytest.mark.parametrize(
    ("scene", "sentence"),
    [
        ("alone: average", "optimizer: got 2 steps of another SGD"),
        ("alone: close", "optimizer: got 2 steps of another SGD"),
        ("alone: long", "optimizer: got 100 steps of another SGD"),
        ("alone: by hand", "optimizer: got weights that have changed"),
        ("personal_head", "optimizer: got a step of SGD on 2.bias, 2.weight, which each rank trains alone"),
        ("gathering", "optimizer: got Gathering, whose step gathers"),
    ],
)
def test_ranks_that_train_alone_are_warned_once(scene, sentence, played):
    (warning,) = played[scene][1][1]
    assert warning.startswith(sentence)


def test_the_mean_leaves_out_what_ranks_train_alone(played):
    assert [kept for kept, _ in played["personal_head"]] == [True, True]


@pytest.mark.parametrize(
    "way",
    ["two optimizers", "one more optimizer", "wrap", "loaded", "warm-up", "DDP afterwards", "DDP of others", "clamp"],
)
def test_a_healthy_loop_ends_with_one_model_and_no_warning(way, found):
    assert torch.equal(*found(f"healthy: {way}"))


def test_a_schedule_that_leaves_the_momentum_alone_is_accepted(found):
    assert found("one_cycle: False") == [3, 3]


@pytest.mark.parametrize(("start", "first_mixed"), [(0, 1), (2, 3), (130, 191)])
def test_a_buffer_that_moves_late_is_mixed_from_the_next_look_on_also_after_a_resume(start, first_mixed, found):
    whole = found(f"late_buffer: {start, None}")
    values, sent = whole[0]
    assert values[: first_mixed + 1] == [0] * first_mixed + [0.25]
    # 26 parameters a step, and the one buffer; neither the constant nor the counter that all ranks keep alike.
    assert sent == 2 * 4 * (26 * len(values) + len(values) - first_mixed)
    assert found(f"late_buffer: {start, start + 1}") == whole


def test_a_state_that_names_no_buffers_mixes_those_that_it_changed(found):
    assert found("state_without_buffers") == [0.25, 0.75]


@pytest.mark.parametrize(("strategy", "share"), [("once", 0.25), ("partial", 0.125)])
def test_minus_infinity_stays_what_it_is(strategy, share, found):
    assert found(f"infinite: {strategy}") == [([-inf, -inf, own], [-inf, -inf]) for own in (share, 1 - share)]


def test_a_scripted_model_has_its_buffers_mixed(found):
    assert found("scripted") == [(0.25, 0.5), (0.75, 0.5)]


def test_caches_are_neither_mixed_nor_averaged(found):
    assert found("cache: same length") == [[0], [1]]
    assert found("cache: other length") == [[0], [1, 1]]


def test_the_mean_covers_or_names_all_that_differs(played):
    for (own, inside, after, mean), warned in played["whole_mean"]:
        halves = {name: torch.full_like(own[name], 0.5) for name in ("unset", "order", "0.bias")}
        torch.testing.assert_close([inside, after, mean], [own | halves, own, own | halves], rtol=0, atol=0)
        assert {one.split(" different")[0] for one in warned} == {"model: got count, table"}


@pytest.mark.parametrize("when", ["inside", "before"])
def test_a_layer_that_merges_its_adapter_keeps_its_frozen_weight(when, found):
    # The adapters are 0 * 0 and 2 * 2, and that of the mean model is 1 * 1.
    assert found(f"merging: {when}") == [(2, merged, [False, False, True], 1) for merged in (1, 5)]


@pytest.mark.parametrize("algorithm", ["momentum_tracking", "decentlam", "qg_dsgdm"])
def test_an_algorithms_momentum_sums_steps_that_16_bits_round_away(algorithm, found):
    weight, momentum = torch.ones(1, dtype=torch.bfloat16), 0.0
    for _ in range(30):
        direction = 1 + 0.9 * momentum
        momentum = 0.9 * momentum + 0.1 * direction if algorithm == "qg_dsgdm" else direction
        weight = (weight.float() - 2**-10 * direction).bfloat16()
    assert weight < 1
    assert found(f"narrow: {algorithm}") == [(weight, torch.bfloat16, 30)] * 2


def test_a_parameter_that_no_rank_uses_keeps_no_gradient(found):
    (first, none), (second, also_none) = found("unused: centralized")
    assert none == also_none == [False, False, True]
    assert first.equal(second)
    assert first[2:].tolist() == pytest.approx([0.95**2] * 2 + [1] * 2)
    for weights, none in found("unused: gradient_tracking"):
        assert (weights[4:].tolist(), none[0], none[2]) == ([1, 1], False, True)


def test_a_weight_that_is_listed_twice_steps_twice_and_is_mixed_once(found):
    assert found("listed_twice: adapt_then_combine") == [-0.5, -1.5]
    assert found("listed_twice: consensus") == [0, -2]


def test_complex_parameters_have_a_real_distance_and_a_mean(found):
    assert found("complex_numbers") == [(5, [3 + 4j, pytest.approx(-0.1)])] * 2


def test_an_algorithm_may_send_nothing_if_it_reads_no_other_row(found):
    assert found("rolling: 0") == [3, 3]


@pytest.mark.parametrize("kind", ["Adam", "RMSprop"])
def test_averaged_moments_are_the_same_on_both_ranks_and_count_each_step_once(kind, found):
    first, second = found(f"averaged_moments: {kind}")
    torch.testing.assert_close(first, second, rtol=0, atol=0)
    assert [int(state["step"]) for state in first.values()] == [2] * 4
