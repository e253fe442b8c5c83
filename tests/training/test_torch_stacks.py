"""Torch's elementwise optimizers step many replicas in one call, and move each as its own optimizer would."""

from functools import partial
from unittest.mock import patch

import pytest
import torch
from torch import optim

from dsgd.ensemble.params import stack
from dsgd.ensemble.threads import side_by_side
from dsgd.optim import torch_optim
from dsgd.optim.torch_optim import OwnOptimizer
from dsgd.optim.torch_stacks import ELEMENTWISE
from tests.helpers.large import as_if_large

ROWS = 4
SHAPES = {"weight": (9, 11), "bias": (9,), "head": (2, 3, 2), "scale": ()}
STEPS = [(0.1, [0, 1, 2, 3]), (0.05, [0, 1, 3]), (0.0, [0, 1, 2, 3]), (0.02, [0, 1, 2, 3])]  # rate, present rows


def by_shape(leaves, lr):
    """Decay only the weights, slow down the bias, and leave out the scale."""
    weights = {"params": [leaf for leaf in leaves if leaf.dim() > 1], "weight_decay": 0.5}
    biases = {"params": [leaf for leaf in leaves if leaf.dim() == 1], "lr": lr / 2}
    return optim.AdamW([biases, weights], lr=lr, weight_decay=0)


def clip(optimizer, *_):
    torch.nn.utils.clip_grad_norm_(optimizer.param_groups[0]["params"], 1.0)


class SGD(optim.SGD):
    def step(self):
        clip(self)
        super().step()


def hooked(leaves, lr):
    optimizer = optim.SGD(leaves, lr)
    optimizer.register_step_pre_hook(clip)
    return optimizer


def patched(leaves, lr):
    optimizer = optim.SGD(leaves, lr)
    optimizer.step = lambda: (clip(optimizer), optim.SGD.step(optimizer))
    return optimizer


def with_momentum(leaves, lr):
    optimizer = optim.SGD(leaves, lr, momentum=0.9, fused=True)
    for leaf in leaves:
        optimizer.state[leaf]["momentum_buffer"] = torch.ones_like(leaf)
    return optimizer


STACKED = {name: vars(optim)[name] for name in sorted(ELEMENTWISE)} | {
    "nesterov": partial(optim.SGD, momentum=0.9, nesterov=True, weight_decay=0.1, foreach=True),
    "amsgrad": partial(optim.Adam, amsgrad=True, maximize=True, weight_decay=0.1),
    "centered": partial(optim.RMSprop, centered=True, momentum=0.5),
    "accumulator": partial(optim.Adagrad, initial_accumulator_value=0.3, lr_decay=0.1),
    "groups": by_shape,
    "fused": partial(optim.Adam, fused=True),
    "fused Adagrad": partial(optim.Adagrad, fused=True),
    "fused with a state": with_momentum,
    "fused group": lambda leaves, lr: optim.SGD([{"params": leaves[1:], "fused": True}, {"params": leaves[:1]}], lr),
}
ONE_BY_ONE = {
    "Adafactor": optim.Adafactor,
    "subclass": lambda leaves, lr: SGD(leaves, lr),
    "hook": hooked,
    "patched": patched,
    "fused subclass": lambda leaves, lr: SGD(leaves, lr, fused=True),
    "own options": lambda leaves, lr: optim.SGD(leaves, lr, weight_decay=abs(leaves[-1].item())),
}


def ensemble(seed):
    draw = torch.Generator().manual_seed(seed)
    return stack({name: torch.randn(ROWS, *shape, generator=draw) for name, shape in SHAPES.items()}, torch.float64)


def plain_replica(create, row):
    leaves = [leaf[row].clone().requires_grad_() for leaf in ensemble(0).values()]
    optimizer = create(leaves, lr=1.0)
    factors = [group["lr"] for group in optimizer.param_groups]
    for seed, (lr, present) in enumerate(STEPS, 1):
        for group, factor in zip(optimizer.param_groups, factors, strict=True):
            group["lr"] = lr * factor
        for leaf, gradient in zip(leaves, ensemble(seed).values(), strict=True):
            leaf.grad = gradient[row]
        if row in present:
            optimizer.step()
    return torch.cat([leaf.detach().flatten() for leaf in leaves])


def trained(create):
    """Return the parameters, the memory, and the number of optimizers that the last step has created."""
    created = []
    optimizer = OwnOptimizer("", "", lambda leaves, lr: created.append(lr) or create(leaves, lr=lr))
    p, memory = ensemble(0), {}
    for seed, (lr, present) in enumerate(STEPS, 1):
        created.clear()
        before = {name: tensor[present] for name, tensor in memory.items()}
        change, after = optimizer.update(p.like(ensemble(seed).matrix[present]), before, p.like(p.matrix[present]), lr)
        p.matrix[present] += change.params.matrix
        for name, tensor in after.items():
            memory.setdefault(name, tensor.clone())[present] = tensor
    return p.matrix, memory, len(created)


@pytest.mark.parametrize("name", STACKED | ONE_BY_ONE)
def test_replicas_with_unequal_counters_move_as_under_their_own_optimizers(name):
    create = (STACKED | ONE_BY_ONE)[name]
    found, _, created = trained(create)
    expected = torch.stack([plain_replica(create, row) for row in range(ROWS)])
    torch.testing.assert_close(found, expected, rtol=1e-12, atol=1e-12)
    assert (created == 1) == (name in STACKED)


@pytest.mark.parametrize("name", STACKED)
def test_blocks_on_threads_leave_the_bits_and_the_stored_state_of_single_replicas(name):
    with patch.object(torch_optim, "may_be_elementwise", return_value=False):
        expected = trained(STACKED[name])[:2]
    with as_if_large(37), side_by_side(2):
        torch.testing.assert_close(trained(STACKED[name])[:2], expected, rtol=0, atol=0)


@pytest.mark.parametrize("name", STACKED)
def test_a_first_step_is_one_call_and_leaves_the_state_of_single_replicas_in_its_order(name):
    optimizer, kind = OwnOptimizer("", "", STACKED[name]), type(STACKED[name]([*ensemble(0).values()], lr=0.1))
    with patch.object(torch_optim, "may_be_elementwise", return_value=False):
        _, expected = optimizer.update(ensemble(1), {}, ensemble(0), 0.1)
    with patch.object(kind, "step", autospec=True, side_effect=kind.step) as step:
        _, found = optimizer.update(ensemble(1), {}, ensemble(0), 0.1)
    assert step.call_count == 1
    assert [*found] == [*expected]
    torch.testing.assert_close(found, expected, rtol=0, atol=0)


@pytest.mark.parametrize("option", ["fused", "capturable"])
def test_an_option_for_gpus_is_dropped(option):
    create = partial(optim.AdamW, **{option: True})
    OwnOptimizer("AdamW", "", create).init(ensemble(0))
    expected = torch.stack([plain_replica(optim.AdamW, row) for row in range(ROWS)])
    torch.testing.assert_close(trained(create)[0], expected, rtol=1e-12, atol=1e-12)
