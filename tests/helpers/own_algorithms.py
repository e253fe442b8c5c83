"""Algorithms as users write them, which reach other replicas in every way that a step offers."""

from dataclasses import dataclass

import torch

from dsgd.ensemble import as_rows, norm
from dsgd.ensemble.perturbations import Noise


class Moving:
    """Takes the optimizer's step, then `combined`."""

    def init(self, p):
        return {}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        return self.combined(state, state.params + update, step)


@dataclass(frozen=True)
class Rolled(Moving):
    """A trimmed mean on a ring, by indexing the rows."""

    def combined(self, state, x, step):
        heard = torch.stack([x.matrix.roll(k, 0) for k in (-1, 0, 1)])
        return state.at(x.like(heard.median(dim=0).values))


@dataclass(frozen=True)
class Median(Moving):
    row_wise = True

    def combined(self, state, x, step):
        vectors, weights = step.neighbours(x)
        everyone = torch.cat([x.matrix[None], vectors.where(weights[..., None] != 0, torch.nan)])
        return state.at(x.like(everyone.nanmedian(dim=0).values))


@dataclass(frozen=True)
class Summed(Moving):
    """adapt_then_combine, from the neighbours' vectors."""

    row_wise = True

    def combined(self, state, x, step):
        vectors, weights = step.neighbours(x)
        return state.at(x.like(x.matrix + (weights[..., None] * (vectors - x.matrix)).sum(dim=0)))


@dataclass(frozen=True)
class Squeezed(Moving):
    """Moves towards what the others' compressed vectors say, which it gets in the `way` mix, average or neighbours."""

    compressor: object
    way: str = "mix"

    def combined(self, state, x, step):
        q = self.compressor.compress(x, Noise(step.at.step, step.rows))
        if self.way == "neighbours":
            vectors, weights = step.neighbours(q)
            return state.at(x + x.like((weights[..., None] * (vectors - q.matrix)).sum(dim=0)) * 0.1)
        return state.at(x + (getattr(step, self.way)(q) - q) * 0.1)


@dataclass(frozen=True)
class Weighed(Moving):
    """Gossip weighted by one number a replica, which is mixed too, in the two ways to wrap it."""

    row_wise = True

    def combined(self, state, x, step):
        mass = x.matrix[:, :1].abs() + 1
        total = step.mix(as_rows(mass)).matrix * step.average(x.like(mass / mass)).matrix
        return state.at(x.like(step.mix(x.like(mass * x.matrix)).matrix / total))


@dataclass(frozen=True)
class Damsgrad:
    """Decentralized AMSGrad: Chen, Karimi, Zhao and Li 2021, arXiv 2109.03194."""

    row_wise = True

    def init(self, p):
        zero, eps = torch.zeros_like(p), torch.full_like(p, 1e-3)
        return {"m": zero, "v": zero, "v_hat": eps, "u": eps}

    def advance(self, state, step):
        m, v, old, u = map(state.recall, ("m", "v", "v_hat", "u"))
        state, g = step.estimate(state)
        m = 0.9 * m + 0.1 * g
        v = 0.99 * v + 0.01 * g**2
        v_hat = torch.max(old, v)
        x, u = step.mix(state.params), step.mix(u)
        x -= step.at.lr * m / u.clamp(min=1e-3).sqrt()
        return state.keep(m=m, v=v, v_hat=v_hat, u=u - old + v_hat).at(x)


@dataclass(frozen=True)
class Delayed:
    """Holds parameters, gradients, updates and a mix across a step, and sends updates. With `copies` it clones them."""

    copies: bool = False
    row_wise = True

    def hold(self, vector):
        return vector.like(vector.matrix.clone()) if self.copies else vector

    def init(self, p):
        zero = 0 * p
        return {"x": self.hold(p)} | {name: self.hold(zero) for name in ("g", "u", "older", "mixed")}

    def advance(self, state, step):
        old = state.memory["algorithm"]
        state, g = step.estimate(state)
        x, g = self.hold(state.params), self.hold(g)
        state, u = step.update(state, g)
        u = self.hold(u)
        mixed, older = self.hold(step.mix(u)), self.hold(state.recall("u"))
        new = (step.mix(x, u) + (x + u) + step.mix(x, -g / 10) + old["x"]) / 4
        new += (old["older"] + old["mixed"] - old["g"] / 10 + mixed) / 4
        return state.remember("algorithm", {"x": x, "g": g, "u": u, "older": older, "mixed": mixed}).at(new)


@dataclass(frozen=True)
class Leaky:
    """D² with a leaking correction. It `logs` the length of the correction: "each" replica's, their "mean", or not."""

    beta: float = 0.5
    logs: str = "each"
    row_wise = True

    def init(self, p):
        return {"c": 0 * p}

    def advance(self, state, step):
        state, grads = step.estimate(state)
        state, update = step.update(state, grads)
        moved = state.params + update + state.recall("c")
        mixed = step.mix(moved)
        c = self.beta * state.recall("c") + (mixed - moved) / 2
        if self.logs == "each":
            state = state.log(correction=norm(c))
        if self.logs == "mean" and step.at.step > 2:
            state = state.log(correction=float(norm(c).mean()), rate=step.at.lr)
        return state.keep(c=c).at((moved + mixed) / 2)
