"""D-SGD on a ring and its SAM twin, in plain PyTorch. Each of the n replicas is a row of d parameters."""

import torch
from torch import nn
from torch.nn.utils import parameters_to_vector, vector_to_parameters


def train(model, W, steps, lr):
    """Return the replicas (n, d) and the twin (d,). Each step has n mini-batches and a rotation Q."""
    twin = parameters_to_vector(model.parameters()).detach()
    w = twin.repeat(len(W), 1)
    for batches, Q in steps:
        # Average-direction SAM: one model, with gradients at n points that have the replicas' covariance.
        points = twin + Q @ (w - w.mean(dim=0))
        twin = twin - lr * gradients(model, points, batches).mean(dim=0)
        # D-SGD: each replica averages with its neighbours, and follows the gradient of its own mini-batch.
        w = W @ w - lr * gradients(model, w, batches)
    return w, twin


def gradients(model, points, batches):
    """Return the gradients (n, d): row j is that of mini-batch j at `points[j]`."""
    rows = []
    for point, (x, y) in zip(points, batches, strict=True):
        vector_to_parameters(point, model.parameters())
        loss = nn.functional.cross_entropy(model(x), y)
        rows.append(parameters_to_vector(torch.autograd.grad(loss, model.parameters())))
    return torch.stack(rows)


def ring(n):
    """Return the mixing matrix W (n, n) that averages each of n > 2 nodes with its two neighbours."""
    identity = torch.eye(n, dtype=torch.float64)
    return (identity + identity.roll(1, 0) + identity.roll(-1, 0)) / 3


def rotation(n):
    """Return a random orthogonal matrix Q (n, n) with Q 1 = 1, which keeps the replicas' mean and covariance."""
    mean = torch.ones(n, n, dtype=torch.float64) / n
    basis = torch.linalg.eigh(mean).eigenvectors[:, :-1]  # of the vectors that sum to 0
    return mean + basis @ nn.init.orthogonal_(mean.new_empty(n - 1, n - 1)) @ basis.T


if __name__ == "__main__":
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(2, 16), nn.Tanh(), nn.Linear(16, 2)).double()
    steps = []
    for x in torch.randn(100, 8, 32, 2, dtype=torch.float64):  # steps, replicas, batch size, features
        y = (x.prod(dim=-1) > 0).long()
        steps.append((list(zip(x, y, strict=True)), rotation(8)))
    w, twin = train(model, ring(8), steps, lr=0.3)
    print(f"the twin is {torch.dist(twin, w.mean(dim=0)):.3f} from the averaged model, and {twin.norm():.3f} from 0")
