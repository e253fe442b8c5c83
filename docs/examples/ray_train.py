"""Train on a ring of Ray Train's workers: python docs/examples/ray_train.py [ADDRESS]"""

import sys
import tempfile

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import dsgd


def train_on_worker():
    import ray.train.torch

    rank, ranks, device = torch.distributed.get_rank(), torch.distributed.get_world_size(), ray.train.torch.get_device()
    torch.manual_seed(rank)
    digits = dsgd.data.Digits().load()
    arrays = digits.train.x, digits.train.y, digits.test.x, digits.test.y
    x, y, test_x, test_y = (torch.from_numpy(array).to(device) for array in arrays)
    loader = DataLoader(TensorDataset(x[rank::ranks], y[rank::ranks]), batch_size=16, shuffle=True, drop_last=True)
    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.BatchNorm1d(32), nn.Tanh(), nn.Linear(32, 10))
    model.to(device)  # not prepare_model, which would add DDP
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    gossip = dsgd.parallel.Gossip(model, optimizer, topology="ring")

    for _ in range(3):
        for x, y in gossip.even(loader):
            nn.functional.cross_entropy(model(x), y).backward()
            optimizer.step()
            optimizer.zero_grad()

    accuracy = (gossip.average().eval()(test_x).argmax(1) == test_y).float().mean().item()
    with tempfile.TemporaryDirectory() as folder:
        torch.save(model.state_dict(), f"{folder}/model.pt")
        checkpoint = ray.train.Checkpoint.from_directory(folder) if rank == 0 else None
        ray.train.report({"accuracy": accuracy}, checkpoint=checkpoint)


if __name__ == "__main__":
    with dsgd.backends.connect_to_ray(sys.argv[1] if sys.argv[1:] else "local", cpus=5):
        from ray.train import ScalingConfig
        from ray.train.torch import TorchTrainer

        result = TorchTrainer(train_on_worker, scaling_config=ScalingConfig(num_workers=4)).fit()
    assert result.metrics is not None
    print(f"accuracy of the averaged model {result.metrics['accuracy']:.3f}")
