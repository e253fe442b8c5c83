"""The loops of test_odd_loops.py. Each of two ranks saves what it finds in every scene."""

import warnings
from copy import deepcopy
from functools import partial

import numpy as np
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import SGD, AdamW, Optimizer

import dsgd
from dsgd.errors import UserError
from dsgd.gradients import Sam
from dsgd.parallel import Gossip
from dsgd.parallel.watch import PATIENCE
from tests.helpers.waiting import DEADLINE

W = np.array([[0.75, 0.25], [0.25, 0.75]])
SCENES = {}


def scene(*variants):
    def register(play):
        for variant in variants:
            SCENES[f"{play.__name__}: {variant}"] = partial(play, variant)
        if not variants:
            SCENES[play.__name__] = play
        return play

    return register


def net():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(3, 4), nn.Tanh(), nn.Linear(4, 2))


def flat(model):
    return nn.utils.parameters_to_vector(model.parameters()).detach()


def backward(model, rank, dtype=torch.float32):
    x = torch.randn(5, 3, generator=torch.Generator().manual_seed(rank)).to(dtype)
    loss = (model(x) - rank).abs().square().mean()
    loss.backward()
    return loss.detach()


def train(model, optimizer, rank, steps=3, after=lambda: None):
    for _ in range(steps):
        optimizer.zero_grad()
        backward(model, rank)
        optimizer.step()
        after()


def joined(model, *, lr=0.1, topology=W, **settings):
    optimizer = SGD([leaf for leaf in model.parameters() if leaf.requires_grad], lr=lr)
    return optimizer, Gossip(model, optimizer, topology, timeout=DEADLINE, **settings)


class Climbing(SGD):
    """Takes the gradient a second time, further uphill."""

    def step(self, closure):
        leaves = self.param_groups[0]["params"]
        loss, before = closure(), [leaf.data.clone() for leaf in leaves]
        for leaf in leaves:
            leaf.data += 0.3 * leaf.grad
        closure()
        for leaf, weights in zip(leaves, before, strict=True):
            leaf.data = weights
        super().step()
        return loss


class Around(Optimizer):
    """A wrapper that limits the weights after the inner step."""

    def __init__(self, parameters, lr):
        self.inner = SGD(parameters, lr=lr)
        super().__init__(self.inner.param_groups, self.inner.defaults)

    def step(self, closure=None):
        loss = self.inner.step(closure)
        self.clamp_step()
        return loss

    def clamp_step(self):
        for leaf in self.param_groups[0]["params"]:
            leaf.data.clamp_(-0.3, 0.3)

    def validate_step(self):
        """Have one more method whose name ends like those of SAM."""


class TwoSteps(Around):
    """SAM as most scripts have it."""

    def first_step(self):
        self.before = [leaf.data.clone() for leaf in self.param_groups[0]["params"]]
        for leaf in self.param_groups[0]["params"]:
            leaf.data += 0.3 * leaf.grad

    def second_step(self):
        for leaf, weights in zip(self.param_groups[0]["params"], self.before, strict=True):
            leaf.data = weights
        self.inner.step()

    def step(self, closure=None):
        loss = closure()
        self.first_step()
        closure()
        self.second_step()
        return loss


def by_halves(optimizer, closure):
    loss = closure()
    optimizer.first_step()
    closure()
    optimizer.second_step()
    return loss


def by_closure(optimizer, closure):
    return optimizer.step(closure)


STEPPING = {
    "two halves": (TwoSteps, by_halves),
    "a wrapper's closure": (TwoSteps, by_closure),
    "a closure twice": (Climbing, by_closure),
    "work after the inner step": (Around, by_closure),
    "torch's closure": (SGD, by_closure),
}


def stepper(way, model, rank):
    kind, step = STEPPING[way]
    optimizer = kind(model.parameters(), lr=0.1)
    return optimizer, partial(step, optimizer, lambda: (model.zero_grad(), backward(model, rank))[1])


@scene(*STEPPING)
def stepping(way, rank):
    optimizer, step = stepper(way, model := net(), rank)
    gossip = Gossip(model, optimizer, W)
    losses = [step() for _ in range(3)]
    gossip.close()
    return flat(model), losses


@scene()
def closure_with_tracking(rank):
    optimizer, step = stepper("a closure twice", model := net(), rank)
    Gossip(model, optimizer, W, "gradient_tracking")
    step()


@scene("adapt_then_combine", "centralized")
def sharded(algorithm, rank):
    model = net()
    optimizer = dist.optim.ZeroRedundancyOptimizer(model.parameters(), SGD, lr=0.1)
    Gossip(model, optimizer, W, algorithm)
    train(model, optimizer, rank)
    return flat(model)


@scene()
def gathering(rank):
    class Gathering(SGD):
        def step(self):
            dist.all_gather([], None)

    Gossip(model := net(), Gathering(model.parameters()), W)


@scene("average", "close", "long", "by hand")
def alone(way, rank):
    optimizer, gossip = joined(model := net())
    if way == "by hand":
        model[0].bias.data += rank
    else:
        train(model, optimizer, rank)
        train(model, SGD(model.parameters(), lr=0.1), rank, PATIENCE if way == "long" else 2)
    if way != "long":
        gossip.close() if way == "close" else gossip.average()


@scene()
def personal_head(rank):
    model = net()
    body, head = (SGD(model[k].parameters(), lr=0.1) for k in (0, 2))
    gossip = Gossip(model, body, W)
    train(model, body, rank, after=head.step)
    own = flat(model[2])
    return own.equal(flat(gossip.average()[2]))


@scene("two optimizers", "one more optimizer", "wrap", "loaded", "warm-up", "DDP afterwards", "DDP of others", "clamp")
def healthy(way, rank):
    model = net()
    if way == "warm-up":
        train(wrapper := DistributedDataParallel(model), SGD(model.parameters(), lr=0.1), rank)
    first = SGD((model[0] if way == "two optimizers" else model).parameters(), lr=0.1)
    first = dsgd.wrap(Sam(), model, first) if way == "wrap" else first
    gossip = Gossip(model, first, W)
    if way == "two optimizers":
        other = Gossip(model, second := Around(model[2].parameters(), 0.1), W, running_statistics="local")
        train(model, first, rank, after=second.step)
        other.close()
    elif way == "one more optimizer":
        train(model, first, rank, after=SGD(model[2].parameters(), lr=0.1).step)
    elif way == "wrap":
        first.step(partial(backward, model, rank))
    elif way == "loaded":
        model[0].bias.data += 1
    elif way == "DDP of others":
        own = [dist.new_group([one]) for one in (0, 1)][rank]
        train(DistributedDataParallel(model, process_group=own), first, rank)
        train(model, first, rank, after=partial(backward, DistributedDataParallel(net()), rank))
    else:
        train(model, first, rank, after=lambda: model[0].weight.detach().clamp_(-0.3, 0.3))
    if way == "warm-up":
        with torch.no_grad():
            wrapper(torch.ones(3))
        train(model, first, rank)
    gossip.average()
    if way == "DDP afterwards":
        backward(DistributedDataParallel(model), rank)
    gossip.close()
    return flat(model)


def wrapped_first(rank):
    """It is the first scene, so that this DDP is older than every Gossip of the process."""
    wrapper = DistributedDataParallel(model := net())
    train(wrapper, joined(model)[0], rank)


SCENES = {"ddp: before all": wrapped_first, **SCENES}


@scene("before", "after", "a part", "a parent", "replicate", "mix")
def ddp(way, rank):
    if way == "before":
        return wrapped_first(rank)
    optimizer, gossip = joined(model := net())
    wrappers = {
        "a part": lambda: nn.Sequential(DistributedDataParallel(model[0]), *model[1:]),
        "a parent": lambda: DistributedDataParallel(nn.Sequential(model)),
        "replicate": lambda: dist._composable.replicate(model),
    }
    wrapper = wrappers.get(way, partial(DistributedDataParallel, model))()
    backward(wrapper, rank)
    return gossip.mix(torch.ones(1)) if way == "mix" else optimizer.step()


def with_buffers(**buffers):
    model = net()
    for name, values in buffers.items():
        model.register_buffer(name, None if values is None else torch.tensor(values), persistent=name != "cache")
    return model


@scene(*((start, stop) for start in (0, 2, 130) for stop in (None, start + 1)))
def late_buffer(case, rank):
    """Rank 1 adds to a buffer once, after step `start`. The training is resumed before step `stop`."""
    start, stop = case
    optimizer, gossip = joined(model := with_buffers(bias=[0.0], constant=[0.7], counter=[0.0]))
    values = []
    for step in range(192 if start > 64 else 5):
        if step == stop:
            state = deepcopy(gossip.state_dict())
            gossip.close()
            optimizer, gossip = joined(model := with_buffers(bias=[0.0], constant=[0.7], counter=[0.0]))
            gossip.load_state_dict(state)
        optimizer.step()
        values.append(model.bias.item())
        model.bias += rank * (step == start)
        model.counter += 1
    return values, gossip.bytes_sent


@scene()
def state_without_buffers(rank):
    optimizer, gossip = joined(model := with_buffers(bias=[0.0]))
    state = deepcopy(gossip.state_dict())
    del state["buffers"]
    state["model"]["bias"] += rank
    gossip.load_state_dict(state)
    optimizer.step()
    return model.bias.item()


@scene()
def scripted(rank):
    with warnings.catch_warnings(action="ignore"):  # torch's own, that scripting is deprecated
        model = torch.jit._script.script(with_buffers(bias=[0.0]))
    optimizer, gossip = joined(model)
    model.bias += rank
    optimizer.step()
    return model.bias.item(), gossip.average().bias.item()


@scene("once", "partial")
def infinite(strategy, rank):
    settings = {"gossip": {"name": "partial", "share": 0.5}} if strategy == "partial" else {}
    optimizer, gossip = joined(model := with_buffers(best=[-torch.inf, -torch.inf, 0.0]), **settings)
    model.best[2] = rank
    optimizer.step()
    return model.best.tolist(), gossip.mix(torch.tensor([-torch.inf, -torch.inf if rank else 0.0])).tolist()


@scene("same length", "other length")
def cache(way, rank):
    optimizer, gossip = joined(model := with_buffers(cache=[0.0] * (1 + rank * (way == "other length"))))
    model.cache += rank
    optimizer.step()
    return gossip.average().cache.tolist()


@scene()
def whole_mean(rank):
    model = with_buffers(unset=None, order=[0.0, 1.0], count=[0], table=[0.0])
    model[0].requires_grad_(False)
    optimizer, gossip = joined(model)
    optimizer.step()
    model.unset, model.order = torch.tensor([float(rank)]), model.order.roll(rank)
    model.count, model.table = model.count + rank, torch.zeros(1 + rank)
    model[0].bias.data.fill_(rank)
    own = deepcopy(model.state_dict())
    with gossip.averaged():
        inside = deepcopy(model.state_dict())
    return own, inside, deepcopy(model.state_dict()), gossip.average().state_dict()


class Merging(nn.Linear):
    """Adds its adapter to the frozen weight for evaluation, as loralib does."""

    def __init__(self, rank):
        super().__init__(1, 1, bias=False)
        nn.init.ones_(self.weight).requires_grad_(False)
        self.a, self.b = (nn.Parameter(torch.tensor(2.0 * rank)) for _ in "ab")

    def train(self, mode=True):
        self.weight.data += (self.training - mode) * self.a.data * self.b.data
        return super().train(mode)


@scene("inside", "before")
def merging(when, rank):
    model = nn.Sequential(layer := Merging(rank), nn.Dropout())
    _, gossip = joined(model, starts="own")
    model.train(when == "inside")
    with gossip.averaged():
        model.eval()
        model[1].train()
        inside = layer.weight.item()
    after, modes = layer.weight.item(), [one.training for one in model.modules()]
    return inside, after, modes, model.train()[0].weight.item()


@scene("momentum_tracking", "decentlam", "qg_dsgdm")
def narrow(algorithm, rank):
    """A step of 2^-10 is lost on a bfloat16 weight of 1, and their sum by a momentum is not."""
    model = nn.ParameterList([torch.ones(1, dtype=torch.bfloat16)])
    optimizer, gossip = joined(model, lr=2**-10, algorithm=algorithm)
    for _ in range(30):
        model[0].grad = torch.ones_like(model[0])
        optimizer.step()
    return model[0].detach(), model[0].grad.dtype, gossip.step


@scene("centralized", "gradient_tracking")
def unused(algorithm, rank):
    """Rank 0 alone has a gradient for the first weight, one of 0 for the second, and none for the third."""
    model = nn.ParameterList([torch.ones(2) for _ in range(3)])
    optimizer = AdamW(model.parameters(), lr=0.1, weight_decay=0.5)
    Gossip(model, optimizer, W, algorithm)
    for _ in range(2):
        optimizer.zero_grad()
        if rank == 0:
            model[0].grad, model[1].grad = torch.tensor([0.0, 1.0]), torch.zeros(2)
        optimizer.step()
    return flat(model), [leaf.grad is None for leaf in model]


@scene()
def unfrozen(rank):
    model = net()
    model[0].requires_grad_(False)
    optimizer, _ = joined(model)
    optimizer.add_param_group({"params": model[0].requires_grad_().parameters()})
    optimizer.step()


@scene(True, False)
def one_cycle(cycles, rank):
    optimizer, gossip = joined(model := net(), algorithm="qg_dsgdm")
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=9, cycle_momentum=cycles)
    train(model, optimizer, rank, after=scheduler.step)
    return gossip.step


@scene("adapt_then_combine", "consensus")
def listed_twice(algorithm, rank):
    model = nn.ParameterList([torch.zeros(1)])
    with warnings.catch_warnings(action="ignore"):  # torch's own, of the duplicate
        optimizer = SGD([model[0], model[0]], lr=1.0)
    Gossip(model, optimizer, W, algorithm)
    model[0].grad = torch.tensor([float(rank)])
    optimizer.step()
    return model[0].item()


@scene()
def complex_numbers(rank):
    model = nn.ParameterList([torch.tensor([rank * (6 + 8j)]), torch.zeros(1)])
    optimizer, gossip = joined(model, starts="own", algorithm="gradient_tracking")
    distance = gossip.consensus_distance()
    model[1].grad = torch.ones(1)
    optimizer.step()
    return distance, [leaf.item() for leaf in gossip.average()]


class Rolling:
    """Averages with the next row, or with none."""

    def __init__(self, shift):
        self.shift = shift

    def __repr__(self):
        return f"Rolling({self.shift})"

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, update = step.update(*step.estimate(state))
        moved = state.params + update
        return state.at(moved.like((moved.matrix + moved.matrix.roll(self.shift, 0)) / 2))


@scene(0, 1)
def rolling(shift, rank):
    optimizer, gossip = joined(model := net(), algorithm=Rolling(shift))
    train(model, optimizer, rank)
    gossip.close()
    return gossip.step


@scene("Adam", "RMSprop")
def averaged_moments(kind, rank):
    """The last bias has a gradient on one rank only."""
    model = net()
    optimizer = getattr(torch.optim, kind)(model.parameters(), **{"momentum": 0.9} if kind == "RMSprop" else {})
    gossip = Gossip(model, optimizer, W, optimizer_state="average", timeout=DEADLINE)
    for _ in range(2):
        optimizer.zero_grad()
        backward(model, rank)
        if rank:
            model[2].bias.grad = None
        optimizer.step()
    gossip.close()
    return optimizer.state_dict()["state"]


def play(folder):
    # These imports are slow, and the tests that import this file do not need them.
    import torch.distributed._composable
    import torch.distributed.optim

    rank = dist.get_rank()
    found = {}
    for name, one in SCENES.items():
        with warnings.catch_warnings(record=True) as said:
            warnings.simplefilter("always")
            try:
                value = one(rank)
            except UserError as error:
                value = f"{type(error).__name__}: {error}"
        found[name] = value, [str(warning.message) for warning in said]
        dist.barrier()
    torch.save(found, folder / f"found-{rank}.pt")
    dist.barrier()
