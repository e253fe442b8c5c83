"""Each layer of a fused block gives the losses, gradients, statistics and dropout masks of plain PyTorch."""

import random

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.parametrizations import weight_norm

from dsgd.ensemble.kernels import network
from dsgd.ensemble.kernels.vmap import Vmapped
from dsgd.ensemble.params import Params
from tests.helpers.fusion import Calls, assert_block_is_plain, classifier

OF_ANY_RANK = {  # on 4 channels
    "Conv": [
        {"kernel_size": 3, "stride": 2, "bias": False},
        {"kernel_size": 1, "stride": 2},
        {"kernel_size": 3, "padding": "same", "dilation": 2, "groups": 2},
        {"kernel_size": 3, "padding": 1, "padding_mode": "reflect", "groups": 4},
        {"kernel_size": 3, "padding": 1, "padding_mode": "circular"},
    ],
    "ConvTranspose": [{"kernel_size": 2, "stride": 2, "output_padding": 1, "groups": 2}],
    "MaxPool": [{"kernel_size": 2, "ceil_mode": True}],
    "AvgPool": [{"kernel_size": 3, "padding": 1, "count_include_pad": False}],
    "LPPool": [{"norm_type": 2, "kernel_size": 2}],
    "AdaptiveMaxPool": [{"output_size": 2}],
    "AdaptiveAvgPool": [{"output_size": 1}, {"output_size": 2}],
    "BatchNorm": [{"num_features": 4}, {"num_features": 4, "affine": False, "track_running_stats": False}],
    "InstanceNorm": [{"num_features": 4}, {"num_features": 4, "affine": True, "track_running_stats": True}],
    "Dropout": [{"p": 0.4}],
}


def layer_of(kind, axes, options):
    return getattr(nn, f"{kind}{axes}d")(*((4, 4) if "Conv" in kind else ()), **options)


@pytest.mark.slow
@pytest.mark.parametrize("axes", [1, 2, 3])
@pytest.mark.parametrize("kind", OF_ANY_RANK)
def test_layers_in_one_to_three_dimensions(kind, axes):
    shape = (4, *[5] * axes)
    for options in OF_ANY_RANK[kind]:
        first, last = (layer_of("Conv", axes, {"kernel_size": 3, "padding": 1}) for _ in range(2))
        module = classifier(shape, first, layer_of(kind, axes, options), nn.Tanh(), last)
        assert_block_is_plain(module, shape)
        assert_block_is_plain(module, shape, examples=1, shared=True)


def skip_around_pooling(x):
    rectified = x.relu()
    return functional.max_pool2d(rectified, 3, 1, 1) + torch.cat([rectified])


def rectified_in_place(x):
    functional.relu(x, inplace=True)
    return functional.max_pool2d(x, 2)


def rectified_under_an_alias(x):
    alias = x[:, :1]
    return functional.max_pool2d(functional.relu(x, inplace=True), 3, 1, 1) + alias


def tied():
    first, second = nn.Linear(6, 6), nn.Linear(6, 6)
    second.weight = first.weight
    return nn.Sequential(first, nn.Tanh(), second, first)


ON_IMAGES = {  # (B, 4, 6, 6)
    "group norm": lambda: nn.GroupNorm(2, 4),
    "layer norm": lambda: nn.LayerNorm((4, 6, 6)),
    "rms norm": lambda: nn.RMSNorm(6),
    "local response norm": lambda: nn.LocalResponseNorm(2),
    "sync batch norm": lambda: nn.SyncBatchNorm(4),
    "frozen batch norm": lambda: nn.BatchNorm2d(4).requires_grad_(False).eval(),
    "batch norm of features": lambda: nn.Sequential(nn.Flatten(), nn.BatchNorm1d(144)),
    "weight norm": lambda: nn.Sequential(*(weight_norm(nn.Conv2d(4, 4, 2), dim=dim) for dim in (0, 1, None))),
    "frozen filters": lambda: nn.Conv2d(4, 16, 3).requires_grad_(False),
    "tied weights": tied,
    "prelu": lambda: nn.PReLU(4),
    "upsampling": lambda: nn.Upsample(scale_factor=2, mode="bilinear"),
    "view": lambda: Calls(lambda x: x.view(x.size(0), -1).tanh().view_as(x)),
    "named arguments": lambda: Calls(lambda x, c: torch.conv2d(input=x, weight=c.weight, stride=2), nn.Conv2d(4, 2, 3)),
    "dropout": lambda: nn.Sequential(nn.Dropout(0.3), nn.Dropout(0.0), nn.Dropout(0.2, inplace=True)),
    "dropout of all": lambda: Calls(lambda x: functional.dropout(x, 1.0) + functional.dropout(x)),
    "dropout in another order": lambda: Calls(lambda x: functional.dropout(x.permute(0, 3, 1, 2)[..., ::2])),
    "alpha dropout": lambda: nn.Sequential(nn.AlphaDropout(0.3), nn.FeatureAlphaDropout(0.3, inplace=True)),
    "stochastic depth": lambda: Calls(lambda x: x * x.new_empty(len(x), 1, 1, 1).bernoulli_(0.7)),
    "noise": lambda: Calls(lambda x: x + torch.randn_like(x) * torch.rand(len(x), 1, 1, 1) + torch.randn_like(x.mT)),
    "relu and pooling": lambda: nn.Sequential(nn.ReLU(), nn.MaxPool2d(3, 2, 1), nn.Dropout(inplace=True)),
    "relu with a second reader": lambda: Calls(skip_around_pooling),
    "relu in place": lambda: Calls(rectified_in_place),
    "relu under an alias": lambda: Calls(rectified_under_an_alias),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ON_IMAGES)
def test_layers_behind_a_convolution(name):
    module = classifier((1, 8, 8), nn.Conv2d(1, 4, 3), ON_IMAGES[name]())
    assert_block_is_plain(module, (1, 8, 8))
    assert_block_is_plain(module, (1, 8, 8), pooled=True)
    assert_block_is_plain(module.double(), (1, 8, 8), shared=True)


def test_dropout_may_change_shared_inputs_in_place():
    assert_block_is_plain(classifier((6,), nn.Dropout(inplace=True)), (6,), shared=True)


def attends(mask=lambda x: None, keys=4, **options):
    def attention(x):
        heads = x.unflatten(2, (4, 2)).transpose(1, 2)
        return functional.scaled_dot_product_attention(
            heads, heads[:, :keys].sin(), heads[:, :keys], mask(x), **options
        )

    return lambda: Calls(attention)


def recurrent(kind, **options):
    def outputs_and_states(x, layer):
        outputs, states = layer(x if layer.batch_first else x.transpose(0, 1))
        states = torch.cat(states) if kind is nn.LSTM else states
        outputs = functional.dropout(outputs if layer.batch_first else outputs.transpose(0, 1))
        return torch.cat([outputs.flatten(1), states.transpose(0, 1).flatten(1)], dim=1)

    return lambda: Calls(outputs_and_states, kind(8, 3, **options))


def padding_of(x):
    return (x[..., 0] > 0) & (torch.arange(5) > 0)


ON_SEQUENCES = {  # (B, 5, 8)
    "encoder": lambda: nn.TransformerEncoderLayer(8, 2, 12, 0.3, batch_first=True),
    "decoder": lambda: Calls(lambda x, layer: layer(x, x.sin()), nn.TransformerDecoderLayer(8, 2, 12, norm_first=True)),
    "attention with weights": lambda: Calls(
        lambda x, layer: torch.cat(layer(x, x, x, padding_of(x)), dim=2),
        nn.MultiheadAttention(8, 2, 0.3, batch_first=True),
    ),
    "encoder with padding": lambda: Calls(
        lambda x, layers: layers(x, src_key_padding_mask=padding_of(x).cumsum(1) > 0)[:, 0],
        nn.TransformerEncoder(nn.TransformerEncoderLayer(8, 2, 12, batch_first=True), 1),
    ),
    "causal": attends(is_causal=True, dropout_p=0.2, scale=0.3),
    "grouped queries": attends(keys=2, enable_gqa=True),
    "a query without keys": attends(lambda x: torch.ones(5, 5, dtype=torch.bool).tril(-1)),
    "learned mask": attends(lambda x: x[:, None, :, :5]),
    "embedding": lambda: Calls(lambda x, table: x * table((x > 0).sum(dim=2) % 3), nn.Embedding(3, 8, padding_idx=1)),
    "lstm": recurrent(nn.LSTM, batch_first=True),
    "deep lstm": recurrent(nn.LSTM, num_layers=2, dropout=0.3, bidirectional=True, batch_first=True),
    "gru": recurrent(nn.GRU, num_layers=2, dropout=0.3, bidirectional=True),
    "rnn": recurrent(nn.RNN, bias=False),
    "rectified rnn": recurrent(nn.RNN, nonlinearity="relu"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ON_SEQUENCES)
def test_layers_on_sequences(name):
    module = classifier((5, 2), nn.Linear(2, 8), ON_SEQUENCES[name]())
    assert_block_is_plain(module, (5, 2))
    assert_block_is_plain(module, (5, 2), pooled=True)
    assert_block_is_plain(module.double(), (5, 2), shared=True)


def random_cnn(choose):
    """Return a CNN and its input shape. Axes of length 1 and frozen layers are where torch's layouts are faulty."""
    shape = choose([1, 3, 16]), choose([1, 4, 9]), choose([7, 12])
    layers, x = [], torch.zeros(2, *shape)
    for _ in range(choose([1, 2, 3])):
        before, after, size = x.shape[1], choose([1, 2, 6, 16, 24]), choose([1, 3, 5])
        groups = choose([count for count in (1, 2, before) if not (before % count or after % count)])
        kind = choose([nn.Conv2d, nn.Conv2d, nn.ConvTranspose2d])
        stage = [kind(before, after, size, choose([1, 1, 2, 3]), size // 2, groups=groups, bias=choose([True, False]))]
        stage[0].requires_grad_(choose([True, True, False]))
        norms = nn.BatchNorm2d(after, 0.1), nn.GroupNorm(1, after, 0.1), nn.InstanceNorm2d(after, 0.1, affine=True)
        if stage[0](x).shape[2:].numel() > 1:
            stage.append(choose([nn.Identity(), *norms]))
        stage.append(choose([nn.Identity(), nn.Tanh(), nn.ELU()]))  # rounding would switch some ReLUs
        stage.append(choose([nn.Identity(), nn.MaxPool2d(3, 2, 1), nn.AvgPool2d(3, 2, 1), nn.Dropout(0.2)]))
        x = nn.Sequential(*stage).eval()(x)
        layers += stage
    return classifier(shape, *layers).train(), shape


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_random_cnns(seed):
    choose = random.Random(seed).choice
    torch.manual_seed(seed)
    module, shape = random_cnn(choose)
    mode = choose([{}, {}, {"shared": True}, {"pooled": True}])
    assert_block_is_plain(module, shape, choose([2, 3, 5, 8]), choose([1, 2, 5]), **mode)

    net = network(module.eval(), "cross_entropy")
    p = Params(0.1 * torch.randn(3, net.layout.d), net.layout)
    p.matrix[1] = torch.nan
    x, y = torch.randn(3, 2, *shape), torch.zeros(3, 2, dtype=torch.long)
    assert Vmapped(net, strict=True).loss_and_grad(p, x, y, False, None)[1][::2].isfinite().all()
