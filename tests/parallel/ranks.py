"""The loops of test_loop.py. Each of four ranks saves what it finds in every case."""

import os
import warnings
from contextlib import contextmanager, nullcontext
from copy import deepcopy
from datetime import timedelta
from functools import partial
from unittest.mock import patch

import torch
import torch.distributed as dist
from safetensors.torch import load_file
from torch import nn

import dsgd
from dsgd.algorithms import ALGORITHMS
from dsgd.data import Digits, Shards
from dsgd.errors import UserError
from dsgd.gossip.compression import Qsgd, RandomK, Sign, Uncompressed
from dsgd.gradients import Sam
from dsgd.parallel import Gossip
from dsgd.training import Cosine, Sgd
from tests.helpers.doomed import with_timeout
from tests.helpers.matrices import in_turn
from tests.helpers.own_algorithms import Damsgrad, Delayed, Median, Squeezed, Weighed
from tests.helpers.waiting import DEADLINE, until

STEPS = 12
SIX = ("consensus", "adapt_then_combine", "gradient_tracking", "qg_dsgdm", "momentum_tracking", "diloco")
GRAPH = {"d2": {"graph": "ring", "weights": "lazy"}, "relay_sgd": {"graph": "path"}}
GRAPH |= {"sparse_loco": {"graph": "complete"}, "compressed_diloco": {"graph": "complete"}}
COMPLETE, SOME = {"graph": "complete"}, {"name": "participation", "probability": 0.6, "per": "step"}
LEAVING = {"name": "table", "absent_in": [[0, 0, 2], [1, 4, 7], [2, 9], *([node, 6, 7] for node in (0, 2, 3))]}
# In these cases every byte that a step counts is handed to torch.distributed, and no other.
EXACT = {
    "sign": {"algorithm": {"name": "choco", "compressor": "sign", "order": "consensus"}},
    "gathered": {"algorithm": Squeezed(RandomK(0.1), "average")},
    "too large to gather": {"algorithm": Squeezed(Uncompressed()), "topology": COMPLETE, "all_reduce": True},
    "packed for neighbours": {"algorithm": Squeezed(Qsgd(), "neighbours"), "links": SOME},
    "gathered by some": {"algorithm": Squeezed(Sign(), "average"), "links": SOME},
    "mask of some": {"algorithm": {"name": "sparta", "share": 0.1}, "links": SOME},
}
CASES = {
    **{name: {**case, "running_statistics": "local"} for name, case in EXACT.items()},
    "lossy": {"algorithm": "combine_then_adapt", "links": {"name": "lossy", "probability": 0.4}},
    "absent and lossy": {"algorithm": "consensus", "links": [SOME, "lossy"], "optimizer": "adamw"},
    "leaving": {"algorithm": "gradient_tracking", "links": LEAVING},
    "mean of some": {"topology": COMPLETE, "algorithm": "adapt_then_combine", "all_reduce": True, "links": SOME},
    "rounds of some": {"topology": COMPLETE, "algorithm": "slowmo", "local_steps": 3, "links": SOME},
    "until, of some": {"gossip": {"name": "until", "trace_xi": 1e-4}, "links": SOME},
    **{
        name: {"algorithm": name, "topology": GRAPH.get(name, {})}
        for name in (
            "consensus",
            "adapt_then_combine",
            "combine_then_adapt",
            "centralized",
            "dsgd",
            "relay_sgd",
            "sparse_loco",
            "d2",
            "decentlam",
        )
    },
    **{
        f"{name}, local steps": {"algorithm": name, "topology": GRAPH.get(name, {}), "local_steps": 3}
        for name in ALGORITHMS.keys() - {"ad_psgd", "centralized", "dsgd", "streaming_diloco"}
    },
    "streaming_diloco": {  # a fragment is in flight at the checkpoint
        "algorithm": {"name": "streaming_diloco", "fragments": 3, "delay": 1, "keep": 0.5},
        "topology": {"schedule": "one_peer_exponential"},
        "local_steps": 6,
    },
    **{
        f"{name}, {schedule}": {"algorithm": name, "topology": {"schedule": schedule}}
        for name, schedule in in_turn((*SIX, "combine_then_adapt"), ("random_matching", "one_peer_exponential"))
    },
    "epidemic": {"topology": {"schedule": {"name": "epidemic_local", "neighbours": 1}}, "links": "lossy"},
    "pushed one way": {
        "algorithm": "push_sum",
        "topology": {"graph": "random_directed"},
        "links": [SOME, {"name": "lossy", "probability": 0.3, "one_way": True}],
        "optimizer": "adamw",
        "optimizer_state": "mix",
    },
    "equidyn": {"algorithm": "gradient_tracking", "topology": {"schedule": "od_equidyn"}},
    "post-local": {"topology": {"graph": "complete", "schedule": {"name": "post_local", "every": 2, "start": 5}}},
    "complete": {"algorithm": "adapt_then_combine", "topology": {"graph": "complete"}},
    "directed": {"topology": {"graph": "exponential"}, "gossip": {"name": "repeated", "times": 2}},
    "adaptive": {"gossip": "adaptive"},
    "until": {"gossip": {"name": "until", "trace_xi": 1e-4}},
    "neighbours": {"algorithm": Median(), "topology": {"graph": "star"}, "local_steps": 2},
    "neighbours, directed": {"algorithm": Median(), "topology": {"schedule": "one_peer_exponential"}},
    "clipped": {"aggregation": {"name": "clipped_gossip", "radius": 0.05}, "links": "lossy"},
    "trimmed": {"aggregation": "trimmed_mean", "algorithm": "adapt_then_combine", "topology": COMPLETE, "links": SOME},
    "a formula": {"algorithm": Damsgrad()},
    "held updates": {"algorithm": Delayed()},
    "a scalar": {"algorithm": Weighed()},
    "compressed fragments": {
        "algorithm": {"name": "compressed_diloco", "fragments": 3, "delay": 1, "keep": 0.5, "compressor": "top_k"},
        "topology": {"graph": "complete"},
        "local_steps": 6,
    },
    "all-reduce": {"algorithm": "diloco", "local_steps": 3, "topology": {"graph": "complete"}},
    "local statistics": {"running_statistics": "local"},
    "SAM": {"gradient": Sam(), "optimizer": Sgd(0.9, weight_decay=0.01)},
    "AdamW": {"algorithm": "diloco", "local_steps": 4, "optimizer": "adamw"},
    "mixed moments": {"optimizer": "adamw", "optimizer_state": "mix", "local_steps": 2, "running_statistics": "local"},
    "mixed momentum": {"algorithm": "consensus", "optimizer": Sgd(0.9, weight_decay=0.01), "optimizer_state": "mix"},
    "mixed before": {
        "algorithm": "combine_then_adapt",
        "topology": {"schedule": "one_peer_exponential"},
        "optimizer": "adamw",
        "optimizer_state": "mix_second_moments",
    },
    "one preconditioner": {"algorithm": "diloco", "optimizer": "adamw", "optimizer_state": "average_second_moments"},
}


def net():
    layers = nn.Flatten(), nn.Linear(64, 6, bias=False), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 10)
    layers[-1].bias.requires_grad_(False)
    return nn.Sequential(*layers).double()


def simulated(case):
    task, settings = dsgd.Task(Digits(train_size=64), Shards()), {"optimizer": Sgd(weight_decay=0.01), **CASES[case]}
    sizes = {"n": 4, "batch_size": 4, "steps": STEPS, "dtype": "float64", "metrics": "consensus", "seed": 3}
    return dsgd.Run(task, net, learning_rate=Cosine(0.1), **sizes, **settings)


def prepared(run, folder):
    model = net()
    if dist.get_rank() == 0:
        model.load_state_dict(load_file(folder / "start.safetensors"))
    sgd = isinstance(run.optimizer, Sgd)
    kind = partial(torch.optim.SGD, momentum=run.optimizer.momentum) if sgd else torch.optim.AdamW
    optimizer = kind(model.parameters(), lr=0.1, weight_decay=0.01)
    optimizer = dsgd.wrap(run.gradient, model, optimizer) if run.gradient == Sam() else optimizer
    named = {"gossip": run.gossip, "running_statistics": run.running_statistics, "timeout": DEADLINE}
    named |= {"optimizer_state": run.optimizer_state, "links": run.links, "all_reduce": run.all_reduce}
    named |= {"aggregation": run.aggregation}
    gossip = Gossip(model, optimizer, run.topology, run.algorithm, run.local_steps, seed=run.seed, **named)
    return model, (gossip, optimizer, torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, STEPS))


@contextmanager
def counting(handed):
    """Add to the list the bytes of the numbers that this rank sends; an all-reduce counts as a ring's share."""

    def moving(moves, move=dist.batch_isend_irecv):
        handed.extend(one.tensor.nbytes for one in moves if one.op is dist.isend)
        return move(moves)

    def reducing(tensor, reduce=dist.all_reduce, **how):
        handed.append(2 * 3 / 4 * tensor.nbytes)
        return reduce(tensor, **how)

    with patch.multiple(dist, batch_isend_irecv=moving, all_reduce=reducing):
        yield


def trained(case, folder):
    """Train, and on the way judge the mean model, and continue with new objects from a checkpoint."""
    run, batches = simulated(case), load_file(folder / f"batches-{dist.get_rank()}.safetensors")
    (model, parts), handed = prepared(run, folder), []
    for step, (x, y) in enumerate(zip(batches["x"], batches["y"], strict=True)):
        if step == 5:
            torch.save([part.state_dict() for part in parts], file := folder / f"state-{dist.get_rank()}.pt")
            parts[0].close()
            model, parts = prepared(run, folder)
            for part, state in zip(parts, torch.load(file, weights_only=True), strict=True):
                part.load_state_dict(state)
        gossip, optimizer, scheduler = parts
        if step == 8:
            with gossip.averaged():
                model(x)
            model[2].num_batches_tracked -= 1
        if run.gradient == Sam():
            optimizer.step(x, y)
        else:
            optimizer.zero_grad()
            if gossip.present or dist.get_rank() % 2:  # an absent rank may skip its mini-batch, or not
                nn.functional.cross_entropy(model(x), y).backward()
            with counting(handed) if case in EXACT else nullcontext():
                optimizer.step()
        scheduler.step()
    found = deepcopy(model.state_dict()), gossip.consensus_distance(), gossip.average().state_dict(), gossip.bytes_sent
    gossip.close()
    return sum(handed), *found


def line(**settings):
    """One weight that starts at 0, beside a constant that no average would keep."""
    model = nn.Linear(1, 1, bias=False)
    model.register_buffer("mask", torch.tensor([-torch.inf, 0.7]))
    optimizer = torch.optim.SGD([nn.init.zeros_(model.weight)], lr=1.0)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 100)
    gossip = Gossip(model, optimizer, **{"timeout": DEADLINE, **settings})

    def step(gradient=1.0):
        model.weight.grad = torch.full((1, 1), gradient)
        optimizer.step()
        scheduler.step()

    return model, optimizer, gossip, step


def overflow(rank):
    model, optimizer, _, _ = line()
    scaler = torch.amp.GradScaler("cpu")
    scaler.scale(model(torch.tensor([torch.inf if rank == 0 else 3.0]))).backward()
    if rank == 3:
        scaler.unscale_(optimizer)
    scaler.step(optimizer)
    scaler.update()
    return model.weight.item(), scaler.get_scale(), torch.equal(model.mask, torch.tensor([-torch.inf, 0.7]))


def mixed(rank):
    gossip = Gossip(nn.Linear(1, 1), topology={"schedule": "one_peer_exponential"})
    return gossip.mix(gossip.mix(torch.full((2, 1), rank, dtype=torch.bfloat16), 0), 1)


def evened(rank):
    gossip = line()[2]
    return [[*gossip.even(loader)] for loader in (range(2 + rank), iter(range(6 - rank)))]


def in_pairs(rank):
    model, _, _, step = line(group=[dist.new_group(pair) for pair in ([0, 2], [1, 3])][rank % 2])
    step(float(rank))
    return model.weight.item()


def short_loader(rank):
    _, _, gossip, step = line(topology="complete")
    for _ in range(2 if rank else 1):
        step()
    gossip.average()


def absent(rank):
    """The first rank never takes its step. The timeout is short only from then on."""
    _, _, gossip, step = line(topology="star")
    ranks = gossip._ranks
    texts = ranks._texts._get_backend(torch.device("cpu"))
    assert (ranks.timeout, texts.options._timeout) == (DEADLINE, timedelta(seconds=DEADLINE))
    dist.barrier()
    ranks.timeout = 0.5
    with patch.multiple(dist, isend=with_timeout(dist.isend, 0.5), irecv=with_timeout(dist.irecv, 0.5)):
        return step() if rank else None


def other_settings(rank):
    line(local_steps=1 + (rank == 3))


def other_rank(rank):
    gossip = line()[2]
    gossip.load_state_dict(gossip.state_dict() | {"rank": 3 - rank})


def unstable(rank):
    line(algorithm="d2", topology={"schedule": "random_matching"})


def absent_ahead(rank):
    line(algorithm="combine_then_adapt", links="participation")


def without_step(rank):
    Gossip(nn.Linear(1, 1), topology={"schedule": "one_peer_exponential"}).mix(torch.ones(1))


def with_ddp(rank):
    Gossip(nn.parallel.DistributedDataParallel(nn.Linear(1, 1)))


def outcome(scene):
    try:
        return scene()
    except UserError as error:
        return f"{type(error).__name__}: {error}"


def main(folder, cases):
    dsgd.parallel.replica.LARGE, dsgd.parallel.ranks.PIECE = 50, 80  # so that the small model travels as a large one
    warnings.filterwarnings("error", message=".*optimizer.step.*")
    rank, file = dist.get_rank(), folder / f"found-{dist.get_rank()}.pt"
    found = {case: trained(case, folder) for case in cases}
    for scene in (
        overflow,
        mixed,
        evened,
        in_pairs,
        short_loader,
        absent,
        other_settings,
        other_rank,
        unstable,
        absent_ahead,
        without_step,
        with_ddp,
    ):
        found[scene.__name__] = outcome(partial(scene, rank))
        dist.barrier()
    *_, step = line(topology="star")
    dist.barrier()
    (folder / f"ready-{rank}").touch()
    until(lambda: len([*folder.glob("ready-*")]) == dist.get_world_size())  # the first must not end in their barrier
    torch.save(found | {"ended": outcome(step) if rank else None}, file)
    os._exit(0)  # the first rank leaves as after an exception, but with a status that spares the others
