"""The protocol of Zhu et al. 2023 as a plain PyTorch loop, beside the runs of the preset `paper` of `headline`."""

from dataclasses import replace
from functools import cache

import networkx as nx
import torch

from dsgd.data import Digits
from dsgd.gossip import Local
from dsgd.study import Key, find_study
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.simulation import Simulation
from tests.helpers.host import outside_gpu
from tests.helpers.torch_resnet import logits

N, STEPS = 16, 3
study = cache(lambda: find_study("headline"))


def preset_run(method, weights, large=True):
    """Return a run of the preset in float64, with smaller data and the given weights."""
    paper = study().presets["paper"]
    small = {"data": Digits(test_size=20), "images": 16 * N, "size": 10, "batch_size": 16, "seeds": 1}
    runs = study().runs(replace(paper, weights=weights, **small))
    key = Key(part="protocol", batch_size=16 if large else 2, seed=paper.seed, method=method)
    return replace(runs[key], dtype="float64")


def mixing_matrix(graph):
    eye = torch.eye(N, dtype=torch.float64)
    if graph != "grid":
        hops = {"ring": (0, 1, -1), "exponential": (0, 1, 2, 4, 8)}[graph]
        return sum(eye.roll(hop, dims=1) for hop in hops) / len(hops)
    edges = torch.tensor(nx.to_numpy_array(nx.grid_2d_graph(4, 4)))
    degrees = edges.sum(dim=1)
    weights = edges / (1 + torch.maximum(degrees, degrees[:, None]))
    return weights + torch.diag(1 - weights.sum(dim=1))


def plain_loop(method, checkpoint, heads, batches, test, peak):
    """Return the averaged model's parameters and its test loss. Only the heads and the batches come from dsgd."""
    graph, _, slow = method.partition(", ")
    body = {name: tensor for name, tensor in checkpoint.items() if "num_batches" not in name}
    workers = [{name: tensor.double().clone() for name, tensor in (body | head).items()} for head in heads]
    names = [name for name in workers[0] if "running" not in name]

    def averaged():
        return workers[0] | {name: torch.stack([worker[name] for worker in workers]).mean(dim=0) for name in names}

    for step, (x, y) in enumerate(batches):
        lr = peak * max(0.1, step / 60)
        if graph == "C-SGD":
            centre = averaged()
            workers = [{name: tensor.clone() for name, tensor in centre.items()} for _ in workers]
        gradients = []
        for j, worker in enumerate(workers):
            leaves = {name: worker[name].clone().requires_grad_() for name in names}
            loss = torch.nn.functional.cross_entropy(logits(worker | leaves, x[j], 1, training=True), y[j])
            gradients.append(dict(zip(names, torch.autograd.grad(loss, [*leaves.values()]), strict=True)))
        for name in names:
            mixed = torch.stack([worker[name] for worker in workers])
            if graph != "C-SGD":
                mixed = torch.tensordot(mixing_matrix(graph), mixed, dims=1)
            rate = 0.05 * lr if slow and name.startswith("fc.") else lr
            for j, worker in enumerate(workers):
                worker[name] = mixed[j] - rate * gradients[j][name]
    model = averaged()
    x, y = test
    loss = torch.nn.functional.cross_entropy(logits(model, x, 1), y)
    return {name: model[name] for name in names}, loss.item()


def assert_equals_plain_loop(method, path, checkpoint, device="cpu", large=True):
    run = preset_run(method, path, large)
    simulation = Simulation(run, Local(N), torch.device(device))
    world = simulation.start()
    for _ in range(STEPS):
        world = simulation.advance(world)

    data = run.task.data.load()
    with outside_gpu():
        modules = [run.pretraining.start(run.model, data, run.seed, j) for j in range(N)]
    heads = [{"fc.weight": module.fc.weight.detach(), "fc.bias": module.fc.bias.detach()} for module in modules]
    assert not heads[0]["fc.weight"].equal(heads[1]["fc.weight"])
    batches = [(batch.x.cpu(), batch.y.cpu()) for batch in map(simulation.feed.batch, range(STEPS))]
    test = simulation.data.test.x.cpu(), simulation.data.test.y.cpu()
    with outside_gpu():
        expected, loss = plain_loop(method, checkpoint, heads, batches, test, 0.8 if large else 0.1)

    found = {name: rows.mean(dim=0).cpu() for name, rows in world.ensemble.params.items()}
    torch.testing.assert_close(found, expected, rtol=1e-7, atol=1e-8)
    values = run.metrics[0](whole_snapshot(simulation, world))
    torch.testing.assert_close(values["test_loss_mean_model"], loss, rtol=1e-7, atol=0)
