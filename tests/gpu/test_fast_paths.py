"""The fast paths of a GPU stay away from their known failures, and plain=True turns all of them off."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from unittest.mock import patch

import pytest
import torch
from torch import nn

import dsgd
from benchmarks.simulated_gpu import gpu as simulated
from dsgd.ensemble.kernels.cuda_graphs import cuda_graph
from dsgd.gossip.mixing import mixed, neighbours
from dsgd.training.batched_runs import packs
from tests.helpers.architectures import Joined, concatenate, head
from tests.helpers.recurrent import SMALL_METRICS
from topologies import Static, Topology

pytestmark = pytest.mark.gpu


@pytest.fixture
def captures():
    """The list of the streams of all captures."""
    streams, capturing = [], torch.cuda.graph

    def noted(graph, stream, **options):
        streams.append(stream)
        return capturing(graph, stream=stream, **options)

    with patch.object(torch.cuda, "graph", noted):
        yield streams


@pytest.fixture
def watch(gpu, monkeypatch):
    """Takes a function of an operation's name and arguments; returns the list of its values other than None."""

    def watching(function):
        seen, check = [], simulated.check_operation

        def noted(name, args):
            if (value := function(name, args)) is not None:
                seen.append(value)
            check(name, args)

        monkeypatch.setattr(simulated, "check_operation", noted)
        return seen

    return watching


def ones():
    return (torch.ones(2, device="cuda"),)


def test_the_simulated_gpu_refuses_a_graph_whose_workspace_was_freed(gpu):
    streams = [torch.cuda.Stream() for _ in range(33)]
    graphs = [torch.cuda.CUDAGraph() for _ in streams]
    for index, stream in enumerate(streams):
        with torch.cuda.graph(graphs[index], stream=stream):
            ones()
    del graphs[1:32]
    graphs[0].replay()
    del graphs[1]
    with pytest.raises(RuntimeError, match="illegal memory access"):
        graphs[0].replay()


def test_no_two_living_graphs_share_a_stream(captures, monkeypatch):
    first = cuda_graph(ones)
    monkeypatch.setattr("gc.collect", lambda: 0)
    others = [cuda_graph(ones) for _ in range(40)]
    assert len(captures) == len(set(captures))
    assert others[-1] is ones
    del others
    assert cuda_graph(ones) is not ones
    assert first()[0].tolist() == [1, 1]


def test_nothing_is_captured_beside_a_programs_threads():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int)
        assert cuda_graph(ones) is ones


@pytest.mark.parametrize("model", ["mlp", {"name": "cnn", "channels": [3]}], ids=["mlp", "cnn"])
def test_only_training_steps_are_captured(small, captures, model):
    metrics = [SMALL_METRICS[name] for name in ("explained", "gradient_noise")]
    dsgd.train(small(model=model, fusion="never", steps=2, measure_every=1, metrics=metrics), device="cuda")
    assert len(captures) == 1


def test_the_curvature_of_a_cnn_keeps_cudnn(small, watch):
    enabled = watch(lambda name, _: torch.backends.cudnn.enabled if name == "convolution" else None)
    dsgd.train(
        small(model={"name": "cnn", "channels": [3]}, steps=1, metrics=[SMALL_METRICS["curvature"]]), device="cuda"
    )
    assert set(enabled) == {True}


class PaddedMean(nn.Module):
    def forward(self, x):
        return nn.functional.avg_pool2d(x, 3, 1, 1)


@pytest.mark.parametrize(
    ("pooling", "fusion"), [(PaddedMean(), "always"), (nn.AvgPool2d(3, 1, (1, 1)), "never")], ids=["function", "layer"]
)
def test_padded_average_pooling_never_gets_channels_last(small, watch, fusion, pooling):
    last = watch(lambda name, args: not args[1].is_contiguous() if name == "avg_pool2d_backward" else None)
    module = nn.Sequential(nn.Conv2d(1, 4, 3), nn.Conv2d(4, 4, 3), Joined(concatenate, pooling), *head(8))
    result = dsgd.train(small(model=module, fusion=fusion, dtype="float32", steps=1), device="cuda")
    assert result.kernels == ("vmapped" if fusion == "always" else "in_turn")
    assert set(last) == {False}


def test_a_kernel_that_is_a_little_off_with_channels_last_does_not_pass_for_rounding(small, watch):
    def spoil(name, args):
        if name == "convolution_backward" and args[1].dtype == torch.float32 and not args[1].is_contiguous():
            with simulated.Gpu():
                args[0].mul_(1.02)

    watch(spoil)
    module = nn.Sequential(nn.Conv2d(1, 4, 3), nn.Conv2d(4, 4, 3), nn.Conv2d(4, 4, 3), nn.Tanh(), *head(4))
    result = dsgd.train(small(model=module, dtype="float32", steps=1), device="cuda")
    assert (result.kernels, result.check["channels_last"]) == ("in_turn", False)


def test_sparse_gossip_takes_narrow_blocks(watch):
    widths = watch(lambda name, args: args[1].shape[1] if name == "mm" and args[0].is_sparse_csr else None)
    rows = torch.rand(129, 2**15 + 3)
    found = mixed(neighbours(Static(Topology("ring", 129))(0)), rows.cuda(), None)
    torch.testing.assert_close(found.cpu(), (rows + rows.roll(1, 0) + rows.roll(-1, 0)) / 3)
    assert widths == [2**15, 3]


def test_plain_turns_off_every_fast_path(small, watch, captures):
    def path_of(name, args):
        if name == "mm" and args[0].is_sparse_csr:
            return "sparse gossip"
        if name == "convolution" and args[-1] > 1:
            return "fusion"
        if name == "convolution" and not args[1].is_contiguous():
            return "channels last"
        return "batched products" if name == "baddbmm" else None

    paths = watch(path_of)
    module = nn.Sequential(nn.Conv2d(1, 4, 3), nn.Conv2d(4, 4, 3), *head(4))
    cnn = small(
        task={"name": "digits", "train_size": 16, "test_size": 9}, model=module, n=2, steps=1, metrics=["accuracy"]
    )
    linear = small(model="linear", n=129, batch_size=1, steps=1, metrics=())
    for plain in (True, False):
        for run in (cnn, linear):
            dsgd.train(replace(run, plain=plain), device="cuda")
        stacks = packs([small(plain=plain, seed=seed) for seed in (0, 1)])
        assert (len(set(paths)), len(captures), len(stacks)) == ((0, 0, 2) if plain else (4, 1, 1))
