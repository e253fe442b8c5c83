"""docs/api/parts.md: algorithms of one's own with every class attribute, subclasses, and a Step made by hand."""

from dataclasses import dataclass, replace

import torch

import dsgd
from dsgd.algorithms import Consensus, Diloco, Facts, GradientTracking, Step, adapt_then_combine
from dsgd.ensemble import Scaled, State, When
from dsgd.errors import bad_value


class Base:
    def init(self, p):
        return {}

    def stepped(self, state, step):
        return step.update(*step.estimate(state))


@dataclass(frozen=True)
class Early(Base):
    mixes_first = spends_update = plain_between = True
    facts = Facts("Nobody 2026", "any W", 1, 0, False, "nothing")

    def check(self, run):
        if run.n < 3:
            raise bad_value("n", run.n, "at least three replicas")

    def advance(self, state, step):
        state, update = self.stepped(state, step)
        return state.at(step.mix(state.params, update))


@dataclass(frozen=True)
class Corrected(Base):
    linear = True
    sums_to_zero = ("correction",)

    def init(self, p):
        return {"correction": torch.zeros_like(p.matrix)}

    def advance(self, state, step):
        state, update = self.stepped(state, step)
        correction = state.params.like(state.memory["algorithm"]["correction"])
        moved = state.params + update + correction
        mixed = step.mix(moved)
        correction = correction + Scaled(mixed - moved, 0.5)
        return state.remember("algorithm", {"correction": correction.matrix}).at(mixed)


@dataclass(frozen=True)
class Averaged(Base):
    uses_graph = False

    def advance(self, state, step):
        state, update = self.stepped(state, step)
        return state.at(step.average(state.params + update))


@dataclass(frozen=True)
class Pulled(Base):
    by_edges = True

    def advance(self, state, step):
        state, update = self.stepped(state, step)
        v = (state.params + update).matrix
        heard = step.exchange([v] * step.groups)
        counts = step.exchange([v.new_ones(len(v), 1)] * step.groups)
        return state.at(state.params.like((v + sum(heard)) / (1 + sum(counts))))


@dataclass(frozen=True)
class Shrunk(Consensus):
    factor: float = 0.99

    def advance(self, state, step):
        state = super().advance(state, step)
        return state.at(state.params * self.factor)


@dataclass(frozen=True)
class Gentle(Diloco):
    outer_lr: float = 0.3


@dataclass(frozen=True)
class Lazy(GradientTracking):
    linear = False

    def advance(self, state, step):
        return super().advance(state, replace(step, mix=lambda p, plus=None: (step.mix(p, plus) + (p + plus if plus else p)) * 0.5))


@dataclass(frozen=True)
class ByHand(Base):
    def advance(self, state, step):
        own = Step(step.estimate, step.update, step.mix, step.average, step.at, step.rows, step.every, step.groups, step.exchange)
        return adapt_then_combine(state, own)


SMALL = dict(model={"name": "mlp", "widths": [4]}, batch_size=4, steps=6, dtype="float64")
for algorithm in (Early(), Corrected(), Averaged(), Pulled(), Shrunk(), Gentle(), Lazy(), ByHand()):
    for local_steps in (1, 2) if isinstance(algorithm, Early | Gentle) else (1,):
        result = dsgd.train(algorithm=algorithm, n=4, local_steps=local_steps, **SMALL)
        last = result.history[-1]
        print(type(algorithm).__name__, f"{last['train_loss_mean_model']:.8f} {last['consensus_distance']:.8f}")
print(Early.facts.in_words())
try:
    dsgd.train(algorithm=Early(), topology="path", n=2, **SMALL)
except dsgd.errors.UserError as error:
    print("refused", "at least three replicas" in str(error))


@dataclass(frozen=True)
class Alone(Base):
    """Takes its step by operations of its own."""

    def advance(self, state, step):
        own = Step(lambda s: (s, s.params), lambda s, g: (s, Scaled(g, -0.5)), lambda p, plus=None: p, lambda p: p)
        assert own.gossips and replace(own, at=When(0, 0.1), every=2).gossips is False
        return state.at(adapt_then_combine(State(state.params), own).params)


print(f"{dsgd.train(algorithm=Alone(), n=4, **SMALL).history[-1]['train_loss_mean_model']:.8f}")
