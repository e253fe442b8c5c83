"""docs/parallel.md: the settings that 0.3.0 added to Gossip, in float64, for two ranks."""

import torch
import torch.distributed as dist
from torch import nn

import dsgd

SETTINGS = {
    "links": {"links": {"name": "lossy", "probability": 0.5}, "seed": 1},
    "aggregation": {"aggregation": {"name": "clipped_gossip", "radius": 0.01}},
    "choco": {"algorithm": {"name": "choco", "compressor": "random_k", "gamma": 0.5}},
    "optimizer_state": {"optimizer_state": "mix", "algorithm": "consensus"},
}

dist.init_process_group("gloo")
rank = dist.get_rank()
train = dsgd.data.Digits().load().train
x, y = torch.tensor(train.x[rank::2][::14]).double(), torch.tensor(train.y[rank::2][::14])
for name, settings in SETTINGS.items():
    torch.manual_seed(rank)
    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 10)).double()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    gossip = dsgd.parallel.Gossip(model, optimizer, **settings)
    for step in range(6):
        loss = nn.functional.cross_entropy(model(x[step::6]), y[step::6])
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    distance, sent = gossip.consensus_distance(), gossip.bytes_sent
    if rank == 0:
        print(f"{name} {loss.item():.8f} {distance:.8f} {sent}")
dist.destroy_process_group()
