"""The parameters of all replicas as one (n, d) matrix, with batched gradients and random numbers."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.ensemble.kernels.batch_norm import batch_norm as batch_norm
    from dsgd.ensemble.kernels.criteria import LossTraits as LossTraits
    from dsgd.ensemble.modules.traits import ModuleTraits as ModuleTraits
    from dsgd.ensemble.objective import Batch as Batch
    from dsgd.ensemble.objective import Objective as Objective
    from dsgd.ensemble.objective import ObjectiveTraits as ObjectiveTraits
    from dsgd.ensemble.params import TINY as TINY
    from dsgd.ensemble.params import Layout as Layout
    from dsgd.ensemble.params import Params as Params
    from dsgd.ensemble.params import Scaled as Scaled
    from dsgd.ensemble.params import as_rows as as_rows
    from dsgd.ensemble.params import dot as dot
    from dsgd.ensemble.params import moved as moved
    from dsgd.ensemble.params import norm as norm
    from dsgd.ensemble.perturbations import Cloud as Cloud
    from dsgd.ensemble.perturbations import Cubature as Cubature
    from dsgd.ensemble.perturbations import Noise as Noise
    from dsgd.ensemble.rng import generator as generator
    from dsgd.ensemble.state import Memory as Memory
    from dsgd.ensemble.state import State as State
    from dsgd.ensemble.state import When as When


__getattr__ = lazy(__name__)
