"""Compressors keep their laws, their messages are as long as they are counted, and receivers get the sender's bits."""

import math
from types import SimpleNamespace

import pytest
import torch

from dsgd.ensemble.params import Params, as_rows, stack
from dsgd.ensemble.perturbations import Noise
from dsgd.errors import InputError, KnobError
from dsgd.gossip import ONCE, Local, Plan
from dsgd.gossip.channel import Channel
from dsgd.gossip.compression import (
    COMPRESSORS,
    Bfloat16,
    Bits,
    Compressed,
    Float16,
    Int8,
    Qsgd,
    Quantized,
    QuantizedTopK,
    RandomK,
    Sign,
    TopK,
    Uncompressed,
)
from dsgd.gossip.compression.blocks import cut
from dsgd.gossip.compression.packing import pack, unpack
from dsgd.gossip.compression.sparsifiers import LONG, largest, plain_largest
from dsgd.gossip.mixers import OneRun
from topologies import Topology

BYTES = {  # in float32, for tensors of 77, 1 and 30 numbers; a place among 108 takes 7 bits
    TopK(0.1): 11 * 4 + 10,
    QuantizedTopK(): 2 + 0 + 1 + 1 + 8,
    RandomK(0.1): 11 * 4,
    Sign(): 14 + 4,
    Qsgd(15): 68 + 4,
    Quantized(2): 27 + 8,
    Int8(): 108 + 4,
    Float16(): 216,
    Bfloat16(): 216,
    Uncompressed(): 432,
    TopK(0.1, per_tensor=True): 12 * 4 + 7 + 0 + 2,
    TopK(0.25, block=16, values=Quantized(2, block=4)): 12 + 2 + 7 + 7 * 8,
    RandomK(0.5, Qsgd(1)): 14 + 4,
    Sign(per_tensor=True): 14 + 3 * 4,
    Qsgd(300, block=50): 135 + 3 * 4,
    Int8(per_tensor=True, block=64): 108 + 4 * 4,
}


def drawn(*shape, dtype=torch.float64):
    return torch.randn(shape, dtype=torch.float64, generator=torch.Generator().manual_seed(sum(shape))).to(dtype)


def vectors(dtype=torch.float64):
    return stack({"a": drawn(3, 7, 11), "b": drawn(3, 1), "c": 5 * drawn(3, 30)}, dtype)


def noise(rows=3, seed=5, step=2):
    return Noise(step, tuple((seed, replica) for replica in range(rows)))


def received(compressor, x):
    return compressor.compress(as_rows(x), noise(len(x))).matrix


def squares(x):
    return x.square().sum(dim=1)


def test_every_compressor_is_in_the_table_of_bytes():
    assert {type(one) for one in BYTES} == set(COMPRESSORS.values())


@pytest.mark.parametrize("compressor", BYTES, ids=str)
def test_a_worker_unpacks_the_bits_that_the_others_have(compressor):
    for dtype in (torch.float32, torch.float64, torch.bfloat16):
        p = vectors(dtype)
        whole = compressor.compress(p, noise())
        own = compressor.compress(p.row(1), Noise(2, ((5, 1),)))
        payload = whole.pack()
        assert (payload.dtype, payload.shape) == (torch.uint8, (3, whole.size))
        assert dtype != torch.float32 or whole.size == BYTES[compressor]
        assert own.pack().equal(payload[1:2])
        assert own.unpack(payload[[2, 0]], [2, 0]).equal(whole.matrix[[2, 0]])
        assert p.matrix.equal(vectors(dtype).matrix)
        assert type(whole + whole) is type(whole * 2.0) is type(whole.row(0)) is Params


@pytest.mark.slow
@pytest.mark.parametrize("compressor", BYTES, ids=str)
def test_zeros_stay_zeros_and_a_diverged_row_shows_but_spoils_no_other(compressor):
    p = vectors()
    p.matrix[0] = 0
    sound = compressor.compress(p, noise()).matrix.clone()
    assert not sound[0].any()
    for bad in (math.nan, -math.nan, math.inf, -math.inf):
        p.matrix[1, slice(None) if isinstance(compressor, RandomK) else 80] = bad
        q = compressor.compress(p, noise())
        assert not q.matrix[1].isfinite().all()
        assert q.matrix[[0, 2]].equal(sound[[0, 2]])
        torch.testing.assert_close(q.unpack(q.pack(), range(3)), q.matrix, rtol=0, atol=0, equal_nan=True)


@pytest.mark.parametrize("compressor", [RandomK(0.3), Qsgd(2)], ids=str)
def test_draws_differ_by_seed_replica_step_and_path(compressor):
    p = as_rows(drawn(1, 100).expand(3, -1))
    stacked = compressor.compress(p, Noise(2, ((5, 0), (5, 1), (6, 0)))).matrix
    alone = [noise(1), noise(1, seed=6), noise(1, step=3), Noise(2, ((5, 0),), path=("other",))]
    first, third, *others = (compressor.compress(p.row(0), one).matrix[0] for one in alone)
    assert stacked[[0, 2]].equal(torch.stack([first, third]))
    assert len(torch.stack([*stacked, *others]).unique(dim=0)) == 5


def test_top_k_always_leaves_at_most_its_share_out_and_random_k_on_average():
    x = drawn(400, 20)
    assert (squares(received(TopK(0.25), x) - x) <= 0.75 * squares(x)).all()
    same = x[:1].expand(400, -1)
    found = received(RandomK(0.25), same)
    assert ((found == same).sum(dim=1) == 5).all()
    assert ((found == same) | (found == 0)).all()
    assert (squares(found - same) / squares(same)).mean() == pytest.approx(0.75, abs=0.02)


def test_the_error_of_sign_is_exact_since_zero_counts_as_positive():
    x = drawn(3, 50)
    x[:, 0], x[:, 1] = 0.0, -0.0
    found = received(Sign(), x)
    assert (found[:, :2] > 0).all()
    torch.testing.assert_close(squares(found - x), squares(x) - x.abs().sum(dim=1) ** 2 / 50, rtol=1e-13, atol=0)


def test_qsgd_is_unbiased_or_a_contraction():
    x, excess = drawn(1, 64).expand(1000, -1), 1 + min(64 / 4, 8 / 2)
    unbiased, scaled = received(Qsgd(2, unbiased=True), x), received(Qsgd(2), x)
    assert set((unbiased / x[0].norm() * 2).round(decimals=10).unique().tolist()) <= {-2, -1, 0, 1, 2}
    assert (unbiased.mean(dim=0) - x[0]).abs().max() < 4 * x[0].norm() / 4 / math.sqrt(1000)
    torch.testing.assert_close(scaled * excess, unbiased, rtol=1e-14, atol=0)
    assert (squares(scaled - x) / squares(x)).mean() <= 1 - 1 / excess


def test_rounding_takes_the_nearest_value():
    x = drawn(3, 500)
    assert ((received(Int8(), x) - x).abs() <= x.abs().amax(dim=1, keepdim=True) / 254 * (1 + 1e-12)).all()
    assert received(Float16(), x).equal(x.half().double())
    assert received(Bfloat16(), x).equal(x.bfloat16().double())
    assert received(Quantized(2), torch.tensor([[1.0, -1.9, 2.1, -3.0]])).tolist() == [[1, -1, 3, -3]]


@pytest.mark.parametrize("compressor", COMPRESSORS.values())
def test_large_and_tiny_numbers_stay_finite(compressor):
    x = torch.tensor([[3e38, -3e38, 1e5, 0], [1e-44, -1e-45, 0, 0]])
    assert received(compressor(), x).isfinite().all()
    assert received(Float16(), x)[0].tolist() == [65504, -65504, 65504, 0]


@pytest.mark.parametrize(
    "compressor", [TopK(0.1, per_tensor=True), Sign(True), Int8(True), Quantized(3, True)], ids=str
)
def test_per_tensor_compresses_each_tensor_as_a_vector(compressor):
    p = vectors()
    for name, leaf in compressor.compress(p, noise()).items():
        assert leaf.flatten(1).equal(received(compressor, p[name].flatten(1)))


@pytest.mark.parametrize("length", [40, LONG + 3])
def test_every_selection_takes_the_first_of_equal_magnitudes(length):
    x = drawn(5, 1, length, dtype=torch.float32)
    x[1], x[2], x[3, :, ::7] = x[1].round(), 0, math.nan
    x[4, :, ::3] += 100  # the sample of a long block has only these, so its threshold leaves too few
    order = x.abs().nan_to_num(math.inf).argsort(dim=2, descending=True, stable=True)
    for k in (1, length // 10, length):
        expected = order[..., :k].sort().values
        assert largest(x, k).equal(expected)
        assert plain_largest(x, k).equal(expected)


def test_places_beyond_32_bits_travel():
    (blocks,) = cut((2**32 + 5,), 0)
    places = Bits(torch.tensor([[0, 2**31, 2**32 + 4]]), (blocks.length - 1).bit_length())
    assert pack(places).shape == (1, 13)
    assert unpack(pack(places), places).equal(places.numbers)


@pytest.mark.parametrize(
    ("operation", "graph", "plan", "all_reduces", "messages", "dense"),
    [
        ("mix", "ring", ONCE, False, 8, 0),
        ("mix", "ring", Plan(share=0.5), False, 8, 0),
        ("mix", "ring", Plan(rounds=3), False, 8, 16),
        ("neighbours", "ring", ONCE, False, 8, 0),
        ("average", "ring", ONCE, False, 12, 0),
        ("mix", "complete", Plan(rounds=2), True, 12, 6),
    ],
)
def test_the_channel_counts_a_message_once_and_sums_of_messages_as_whole_vectors(
    operation, graph, plan, all_reduces, messages, dense
):
    w, q = Topology(graph, 4).matrix(), Sign().compress(as_rows(drawn(4, 80)), noise(4))
    channel, before = Channel(OneRun(Local(4)), w, plan, 1, False, all_reduces), q.matrix.clone()
    getattr(channel, operation)(q)
    assert channel.bytes_sent(w) == messages * (10 + 8) + dense * 640
    assert q.matrix.equal(before)


def test_a_mean_of_long_messages_is_an_all_reduce_of_whole_vectors():
    w = Topology("ring", 16).matrix()
    channel = Channel(OneRun(Local(16)), w, ONCE, 1, False, False)
    channel.average(Float16().compress(as_rows(drawn(16, 80)), noise(16)))
    assert channel.bytes_sent(w) == 2 * 15 * 640


def test_a_message_of_ones_own_packs_itself_or_is_only_counted():
    p = vectors()
    q = Compressed(p, noise(), [p.matrix > 0, p.matrix[:, 0]], lambda parts, senders: parts[0] * parts[1][:, None])
    assert q.size == q.packed_size == 14 + 8
    counted = Compressed.counted_as(p * 0.5, 9)
    assert (counted.size, counted.packed_size) == (9, 108 * 8)
    for one in (q, counted):
        assert one.unpack(one.pack()[1:], [1, 2]).equal(one.matrix[1:])


@pytest.mark.parametrize(
    ("wrong", "key"),
    [
        (lambda: TopK(0.0), "share"),
        (lambda: RandomK(1.5), "share"),
        (lambda: TopK(math.nan), "share"),
        (lambda: TopK(values="int8"), "values"),
        (lambda: TopK(values=SimpleNamespace(compress=lambda p, _: p)).compress(vectors(), noise()), "compressor"),
        (lambda: Sign(block=-1), "block"),
        (lambda: Sign(block=2.5), "block"),
        (lambda: Qsgd(0), "levels"),
        (lambda: Quantized(1), "bits"),
        (lambda: Compressed.counted_as(vectors(), 1.5), "size"),
        (lambda: Compressed(vectors(), noise(), [drawn(2, 4)], print), "parts"),
        (lambda: Compressed(vectors(), noise(), [Bits(drawn(3, 4), 2)], print), "parts"),
        (lambda: Compressed(vectors(), noise(), [drawn(3, 4)], lambda parts, senders: parts[0]), "decode"),
        (lambda: Sign().compress(vectors(), noise()).unpack(torch.zeros(1, 3, dtype=torch.uint8), [0]), "payload"),
    ],
)
def test_bad_input_names_its_key(wrong, key):
    with pytest.raises((KnobError, InputError), match=f"^{key}: got "):
        wrong()
