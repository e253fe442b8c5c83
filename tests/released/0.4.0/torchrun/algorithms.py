"""docs/scale/torchrun.md with the algorithms that 0.4.0 added, in float64, for two ranks."""

import torch
import torch.distributed as dist
from torch import nn

import dsgd

dist.init_process_group("gloo")
rank = dist.get_rank()
train = dsgd.data.Digits().load().train
x, y = torch.tensor(train.x[rank::2][::14]).double(), torch.tensor(train.y[rank::2][::14])
for algorithm in ("overlapped_gossip", "compressed_diloco"):
    torch.manual_seed(rank)
    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.Tanh(), nn.Linear(8, 10)).double()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    gossip = dsgd.parallel.Gossip(model, optimizer, topology="complete", algorithm=algorithm, local_steps=2)
    for step in range(5):
        loss = nn.functional.cross_entropy(model(x[step::5]), y[step::5])
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
    distance, sent = gossip.consensus_distance(), gossip.bytes_sent
    gossip.close()
    if rank == 0:
        print(f"{algorithm} {loss.item():.8f} {distance:.8f} {sent}")
dist.destroy_process_group()
