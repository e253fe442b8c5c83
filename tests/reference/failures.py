"""Attacks, links and aggregation rules of the reference simulator, in the notation of `equations.py`."""

import torch

# An attack is called at the start of a step. It returns the function that gives the vector which replica i receives
# from its neighbours `lying`; `honest` are i and its other neighbours.


def no_attack(s):
    return None


def sign_flip(s, attackers, scale, own_shards):
    """Xie et al. 2019."""
    return lambda x, i, honest, lying: -scale * x[honest].mean(0)


def little_is_enough(s, attackers, z, own_shards):
    """Baruch et al. 2019."""
    return lambda x, i, honest, lying: x[honest].mean(0) + z * x[honest].std(0, correction=int(len(honest) > 1))


def mimic(s, attackers, target, own_shards):
    """Karimireddy et al. 2022."""
    return lambda x, i, honest, lying: x[min(honest, key=lambda j: (j - target) % len(x))]


def dissensus(s, attackers, strength, own_shards):
    """He et al. 2022."""
    return lambda x, i, honest, lying: x[i] - strength * s.W[i, honest] @ (x[honest] - x[i]) / s.W[i, lying].sum()


def flipped_labels(s, attackers):
    for j in s.attackers:
        s.replicas[j].y = 2 - s.replicas[j].y  # of three classes


# Links return who is present, and which of the edges work. `s.random` gives the uniform numbers that dsgd draws.


def reliable(s, edges):
    return [True] * len(s.replicas), [True] * len(edges)


def lossy(s, edges, probability, one_way=False):
    if one_way:
        s.arrives = torch.eye(len(s.W), dtype=torch.bool)
        messages = s.W.ne(0) & ~s.arrives
        s.arrives[messages] = torch.tensor(s.random(int(messages.sum()), "lossy", s.t)) >= probability
        return reliable(s, edges)
    return reliable(s, edges)[0], [u >= probability for u in s.random(len(edges), "lossy", s.t)]


def participation(s, edges, probability, per):
    end = s.t if per == "step" else s.t + (s.H - 1 - s.t % s.H)
    draws = s.random(len(s.replicas), "participation", end)
    return [u < p for u, p in zip(draws, probability, strict=True)], reliable(s, edges)[1]


def on_off(s, edges, on, off, lengths):
    cycle = [True] * on + [False] * off
    starts = [int(u * len(cycle)) for u in s.random(len(s.replicas), "on_off")]
    return [cycle[(start + s.t) % len(cycle)] for start in starts], reliable(s, edges)[1]


def table(s, edges, absent_in=(), present_in=()):
    listed = {node for node, start, stop in absent_in or present_in if start <= s.t < stop}
    return [(node in listed) != bool(absent_in) for node in range(len(s.replicas))], reliable(s, edges)[1]


def together(s, edges, parts):
    present, working = zip(*(part(s, edges) for part in parts), strict=True)
    return [*map(all, zip(*present, strict=True))], [*map(all, zip(*working, strict=True))]


# Aggregation rules return a replica's new vector. `v` (m, d) has its own first, and `weights` (m,) their entries of W.


def weighted_mean(v, weights):
    return weights @ v


def clipped_gossip(v, weights, radius):
    return v[0] + sum(
        w * z * (radius / z.norm() if z.norm() > radius else 1) for w, z in zip(weights, v - v[0], strict=True)
    )


def cs_plus(v, weights, attackers):
    lengths = sorted((z.norm() for z in v - v[0]), reverse=True)
    return clipped_gossip(v, weights, lengths[2 * attackers]) if len(v) > 2 * attackers else v[0]


def trimmed_mean(v, weights, attackers):
    return v.sort(dim=0).values[attackers : len(v) - attackers].mean(dim=0) if len(v) > 2 * attackers else v[0]


def median(v, weights):
    return v.quantile(0.5, dim=0) if len(v) > 2 else v[0]


def krum(v, weights, attackers, nearest):
    others = len(v) - attackers - {"paper": 2, "byzfl": 1}[nearest]
    scores = [sum(sorted((a - b).square().sum().item() for b in v)[1 : 1 + others]) for a in v]
    return v[scores.index(min(scores))] if len(v) > 2 * attackers + 2 else v[0]
