"""Attention and recurrent layers of k replicas, by batched products. Tensors have a first axis of length k or 1.

The equations are those of torch's documentation of `scaled_dot_product_attention`, `LSTM`, `GRU` and `RNN`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from types import FunctionType

import torch
from torch import Tensor
from torch.nn import functional

from dsgd.ensemble.kernels.fusion.layers import Rule, linear
from dsgd.ensemble.kernels.fusion.noise import Streams, dense_form

# From the input's and the hidden state's parts of the gates, and the states, to the next states. The first is h.
Cell = Callable[[Tensor, Tensor, Sequence[Tensor]], Sequence[Tensor]]


def _projections(query: Tensor, key: Tensor, value: Tensor, w: Tensor, b: Tensor | None) -> Sequence[Tensor]:
    """Project the inputs of attention. For self-attention, torch's function fills three gradients with zeros."""
    if query is not key or key is not value:
        return vars(functional)["_in_projection_packed"](query, key, value, w, b)
    return functional.linear(query, w, b).unflatten(-1, (3, -1)).movedim(-2, 0).contiguous().unbind()


# A mode sees torch's function as one call. This copy of it does not report to the mode, so its inner calls do.
multi_head_attention = FunctionType(
    functional.multi_head_attention_forward.__code__,
    vars(functional) | {"has_torch_function": lambda _: False, "_in_projection_packed": _projections},
    argdefs=functional.multi_head_attention_forward.__defaults__,
)


def attention(
    k: int,
    streams: Streams,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attn_mask: Tensor | None = None,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    scale: float | None = None,
    enable_gqa: bool = False,
) -> Tensor:
    """Return dropout(softmax(scale Q K^T + mask)) V."""
    if dropout_p and query.is_cuda:
        raise NotImplementedError("attention with dropout, whose masks a GPU draws inside its kernel")
    if not query.dim() == key.dim() == value.dim():
        raise NotImplementedError("attention whose arguments differ in rank")
    if enable_gqa:
        key, value = (one.repeat_interleave(query.shape[-3] // one.shape[-3], dim=-3) for one in (key, value))
    if scale is None:
        scale = query.shape[-1] ** -0.5
    scores = (query * scale) @ key.mT
    if is_causal:
        scores = scores + scores.new_full(scores.shape[-2:], -math.inf).triu(1)

    if attn_mask is None:
        weights = scores.softmax(dim=-1)
    else:
        mask = attn_mask.unflatten(0, (-1, *[1] * (scores.dim() - attn_mask.dim())))
        if mask.dtype == torch.bool:
            mask = scores.new_zeros(mask.shape).masked_fill_(~mask, -math.inf)
        blind = mask.isneginf().all(dim=-1, keepdim=True)  # a query that sees no key gets zeros
        weights = (scores + mask.masked_fill(blind, 0)).softmax(dim=-1) * ~blind
    if dropout_p:
        weights = weights * streams.mask(dense_form(weights.shape[1:], weights.dtype), dropout_p)
    return weights @ value


def recurrent(
    cell: Cell,
    k: int,
    streams: Streams,
    input: Tensor,
    initial: Tensor | Sequence[Tensor],
    parameters: Sequence[Tensor],
    has_biases: bool,
    layers: int,
    dropout: float,
    training: bool,
    bidirectional: bool,
    batch_first: bool,
) -> tuple[Tensor, ...]:
    """Return the last layer's outputs and all final states."""
    if not isinstance(has_biases, bool):
        raise NotImplementedError("a packed sequence")
    directions = 2 if bidirectional else 1
    count = 4 if has_biases else 2
    if len(parameters) != count * layers * directions:
        raise NotImplementedError("an LSTM with projections")
    if isinstance(initial, Tensor):
        initial = [initial]

    x = input.transpose(1, 2) if batch_first else input  # (k, time, B, features)
    finals = []
    for layer in range(layers):
        if layer and training and dropout:
            x = x * streams.mask(dense_form(x.shape[1:], x.dtype), dropout)
        outputs = []
        for direction in range(directions):
            index = layer * directions + direction
            states = [one[:, index].expand(k, -1, -1) for one in initial]
            own = parameters[index * count : (index + 1) * count]
            output, final = _scan(cell, k, x.flip(1) if direction else x, states, *own)
            outputs.append(output.flip(1) if direction else output)
            finals.append(final)
        x = torch.cat(outputs, dim=-1)
    if batch_first:
        x = x.transpose(1, 2)
    return x, *(torch.stack(states, dim=1) for states in zip(*finals, strict=True))


def _scan(
    cell: Cell,
    k: int,
    x: Tensor,
    states: Sequence[Tensor],
    w_input: Tensor,
    w_hidden: Tensor,
    b_input: Tensor | None = None,
    b_hidden: Tensor | None = None,
) -> tuple[Tensor, Sequence[Tensor]]:
    """Run one layer in one direction. Return its outputs (k, time, B, width) and its final states."""
    w_hidden = w_hidden.mT.expand(k, -1, -1).contiguous()
    bias = w_hidden.new_zeros(()) if b_hidden is None else b_hidden.unsqueeze(1)
    outputs = []
    for of_input in linear({}, k, x, w_input, b_input).unbind(1):
        states = cell(of_input, torch.baddbmm(bias, states[0], w_hidden), states)
        outputs.append(states[0])
    return torch.stack(outputs, dim=1), states


def _lstm_cell(of_input: Tensor, of_hidden: Tensor, states: Sequence[Tensor]) -> Sequence[Tensor]:
    i, f, g, o = (of_input + of_hidden).chunk(4, dim=-1)
    c = f.sigmoid() * states[1] + i.sigmoid() * g.contiguous().tanh()
    return o.sigmoid() * c.tanh(), c


def _gru_cell(of_input: Tensor, of_hidden: Tensor, states: Sequence[Tensor]) -> Sequence[Tensor]:
    r_input, z_input, n_input = of_input.chunk(3, dim=-1)
    r_hidden, z_hidden, n_hidden = of_hidden.chunk(3, dim=-1)
    r = (r_input + r_hidden).sigmoid()
    z = (z_input + z_hidden).sigmoid()
    n = (n_input + r * n_hidden).tanh()
    return (n + z * (states[0] - n),)


def _elman_cell(activation: Rule, of_input: Tensor, of_hidden: Tensor, states: Sequence[Tensor]) -> Sequence[Tensor]:
    return (activation(of_input + of_hidden),)


RECURRENT: dict[Rule, Rule] = {
    torch.lstm: partial(recurrent, _lstm_cell),
    torch.gru: partial(recurrent, _gru_cell),
    torch.rnn_tanh: partial(recurrent, partial(_elman_cell, torch.tanh)),
    torch.rnn_relu: partial(recurrent, partial(_elman_cell, torch.relu)),
}
SEQUENCES: dict[Rule, Rule] = {functional.scaled_dot_product_attention: attention, **RECURRENT}
