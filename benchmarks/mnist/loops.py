"""The steps of both experiments as a user would write them, in dsgd's float32."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

Rule = Callable[[np.ndarray, np.ndarray, np.ndarray], np.ndarray]  # own (d,), messages (k, d), their weights (k,)
Batches = Callable[[int], tuple[np.ndarray, np.ndarray]]  # from a node to its inputs and labels
DROPPED = 2  # f


def between_minus_one_and_one(images: np.ndarray) -> np.ndarray:
    """Return the standardized images of `task=mnist` as vectors with Wu et al.'s scale."""
    return 2 * (0.3081 * images.reshape(len(images), -1) + 0.1307) - 1


def weighted_mean(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    return (1 - weights.sum()) * own + weights @ messages


def median(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    return np.sort(np.vstack([own, messages]), axis=0)[len(messages) // 2]  # of an odd count; np.median is slower


def krum(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    vectors = np.vstack([own, messages])
    squares = np.array([((vectors - vector) ** 2).sum(axis=1) for vector in vectors])
    return vectors[np.sort(squares)[:, 1 : len(vectors) - DROPPED - 1].sum(axis=1).argmin()]


def clipped_gossip(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    differences = messages - own
    return own + (weights * 0.3 / np.maximum(np.linalg.norm(differences, axis=1), 0.3)) @ differences


def trimmed_neighbours(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    kept = np.sort(messages, axis=0)[DROPPED:-DROPPED]
    return (own + kept.sum(axis=0)) / (1 + len(kept))


def ios(own: np.ndarray, messages: np.ndarray, weights: np.ndarray) -> np.ndarray:
    own_weight = 1 - weights.sum()
    for _ in range(DROPPED):
        mean = (own_weight * own + weights @ messages) / (own_weight + weights.sum())
        farthest = np.linalg.norm(messages - mean, axis=1).argmax()
        messages, weights = np.delete(messages, farthest, axis=0), np.delete(weights, farthest)
    return (own_weight * own + weights @ messages) / (own_weight + weights.sum())


RULES: dict[str, Rule] = {
    "weighted mean, no attack": weighted_mean,
    "weighted mean": weighted_mean,
    "median": median,
    "Krum": krum,
    "clipped gossip": clipped_gossip,
    "trimmed neighbours": trimmed_neighbours,
    "IOS": ios,
}


class SoftmaxLoop:
    """Wu et al.'s step in NumPy. A row of `params` (n, 7850) has a node's weights (10, 784) and then its biases."""

    def __init__(self, params: np.ndarray, mixing: np.ndarray, attackers: Sequence[int], rule: Rule) -> None:
        self.params, self.mixing, self.rule, self.steps = params.copy(), mixing.astype(params.dtype), rule, 0
        self.honest = [node for node in range(len(params)) if node not in attackers]
        self.neighbours = [np.setdiff1d(np.flatnonzero(row), [node]) for node, row in enumerate(mixing)]
        self.attacking = [np.isin(neighbours, attackers) for neighbours in self.neighbours]

    def step(self, batch_of: Batches) -> None:
        self.steps += 1
        lr = 0.9 / self.steps**0.5
        for node in self.honest:
            x, y = batch_of(node)
            w = self.params[node]
            logits = x @ w[:-10].reshape(10, -1).T + w[-10:]
            errors = np.exp(logits - logits.max(axis=1, keepdims=True))
            errors /= errors.sum(axis=1, keepdims=True)
            errors[np.arange(len(y)), y] -= 1
            gradient = np.concatenate([(errors.T @ x).ravel(), errors.sum(axis=0)]) / len(y)
            w -= lr * (gradient + 0.01 * w)
        sent = self.params.copy()
        for node in self.honest:
            neighbours, attacking = self.neighbours[node], self.attacking[node]
            messages = sent[neighbours]
            if attacking.any():
                messages[attacking] = -sent[[node, *neighbours[~attacking]]].mean(axis=0)
            self.params[node] = self.rule(sent[node], messages, self.mixing[node, neighbours])


def torch_weighted_mean(sent: Tensor, mixing: Tensor) -> Tensor:
    return mixing @ sent


def torch_clipped_gossip(sent: Tensor, mixing: Tensor) -> Tensor:
    products = sent @ sent.T
    squares = products.diag()[:, None] + products.diag() - 2 * products
    clipped = mixing / squares.clamp(min=1).sqrt()
    return (clipped + torch.diag(1 - clipped.sum(dim=1))) @ sent


def torch_trimmed_mean(sent: Tensor, mixing: Tensor) -> Tensor:
    neighbourhoods = (sent[row.nonzero().flatten()] for row in mixing)
    return torch.stack([(x.sum(dim=0) - x.amax(dim=0) - x.amin(dim=0)) / (len(x) - 2) for x in neighbourhoods])


TORCH_RULES = {
    "weighted mean": torch_weighted_mean,
    "clipped gossip": torch_clipped_gossip,
    "trimmed mean": torch_trimmed_mean,
}


class CnnLoop:
    """He et al.'s step in PyTorch, with a module and an optimizer for each node."""

    def __init__(self, model: nn.Module, mixing: np.ndarray, rule: Callable[[Tensor, Tensor], Tensor]) -> None:
        self.models, self.rule = [deepcopy(model) for _ in mixing], rule
        self.optimizers = [torch.optim.SGD(copy.parameters(), lr=0.01, momentum=0.9) for copy in self.models]
        self.mixing = torch.tensor(mixing).to(next(model.parameters()))

    def step(self, batch_of: Batches) -> None:
        for node, (model, optimizer) in enumerate(zip(self.models, self.optimizers, strict=True)):
            x, y = map(torch.from_numpy, batch_of(node))
            optimizer.zero_grad()
            F.cross_entropy(model(x), y).backward()
            optimizer.step()
        with torch.no_grad():
            sent = torch.stack([nn.utils.parameters_to_vector(model.parameters()) for model in self.models])
            for model, mixed in zip(self.models, self.rule(sent, self.mixing), strict=True):
                nn.utils.vector_to_parameters(mixed, model.parameters())
