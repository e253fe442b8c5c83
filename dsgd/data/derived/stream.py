"""A test stream for online adaptation: each session adds one new class, with a few labelled examples, and drift."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from dsgd.data.derived.drift import DRIFTS
from dsgd.data_arrays.examples import Examples, Inputs
from dsgd.ensemble.rng import generator
from dsgd.errors import bad_value


@dataclass(frozen=True, eq=False)
class Session:
    """One session: labelled `shots` of the new class, and drifted `batches` of all classes known by then."""

    shots: Examples
    batches: tuple[Examples, ...]


@dataclass(frozen=True)
class Stream:
    """Sessions of at most `examples` each, in whole batches of `batch_size`; their drifts cycle through `strengths`.

    Session s knows the classes 0 to `base` + s. Of each new class `shots` examples are set aside. The others appear in
    every session that knows the class, each time in another order. Shots are without drift, or with `drifted_shots` as
    the session's other inputs. Drifted inputs are clipped to the range `within`.
    """

    strengths: Mapping[str, float]
    base: int
    shots: int
    batch_size: int
    examples: int
    within: tuple[float, float]
    drifted_shots: bool = False

    def sessions(self, held_out: Examples, seed: int) -> Iterator[Session]:
        """Yield one session for each class from `base` on.

        It depends on examples and seed. Raise ValueError for too few examples.
        """
        classes = int(held_out.y.max()) + 1
        shots = {new: self._shots(held_out, new, seed) for new in range(self.base, classes)}
        streamed = np.ones(len(held_out), bool)
        streamed[np.concatenate(list(shots.values()))] = False
        for s, (new, chosen) in enumerate(shots.items()):
            known = np.flatnonzero(streamed & (held_out.y <= new))
            order = generator(seed, "drift", "order", s).permutation(known)[: self.examples]
            count = len(order) // self.batch_size
            if not count:
                raise bad_value("batch_size", self.batch_size, f"at most {len(order)}, the examples of a session")
            taken = np.concatenate([chosen, order[: count * self.batch_size]])
            x, y = self._drifted(held_out.x[taken], s, seed), held_out.y[taken]
            parts = zip(np.split(x[self.shots :], count), np.split(y[self.shots :], count), strict=True)
            shown = x[: self.shots] if self.drifted_shots else held_out.x[chosen]
            yield Session(Examples(shown, y[: self.shots]), tuple(Examples(*part) for part in parts))

    def _shots(self, held_out: Examples, new: int, seed: int) -> np.ndarray:
        of_class = np.flatnonzero(held_out.y == new)
        if len(of_class) <= self.shots:
            raise bad_value("shots", self.shots, f"below {len(of_class)}, the held-out examples of class {new}")
        return generator(seed, "drift", "shots", new).permutation(of_class)[: self.shots]

    def _drifted(self, x: Inputs, s: int, seed: int) -> Inputs:
        name, strength = list(self.strengths.items())[s % len(self.strengths)]
        drifted = DRIFTS[name](x, strength, generator(seed, "drift", name, s))
        low, high = self.within
        return np.clip(drifted, np.float32(low), np.float32(high))
