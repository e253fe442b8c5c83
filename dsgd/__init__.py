"""Simulate decentralized SGD, and compare it with sharpness-aware minimization (SAM).

Train eight replicas of a PyTorch model on a ring, with non-IID shards of scikit-learn's digits:

>>> import dsgd
>>> from torch import nn
>>> model = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
>>> task = {"name": "digits", "partition": "dirichlet"}  # or your datasets: (train, test)
>>> run = dsgd.Run(model=model, task=task, topology="ring", n=8, lr=0.1, batch_size=8, steps=50)
>>> result = dsgd.train(run)
>>> result.history[-1]["test_accuracy_mean_model"] > 0.7
True
>>> averaged_model = result.model()

The other jobs take the same run:

    dsgd.sweep(run, topology=["ring", "complete"], seed=range(3), out="runs/graphs")
    dsgd.tune(run, lr=[0.1, 0.3, 1], out="runs/lr")
    dsgd.benchmark(run, out="runs/verdict")
    dsgd.train(run, backend="ray")
    dsgd.equivalence(run, out="runs/sam")

`help(dsgd.Run)` explains every setting. The command `dsgd list` names the built-in graphs, algorithms and datasets.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd._imports import lazy
from dsgd._pickles import MovedModules
from dsgd._version import __version__ as __version__

if TYPE_CHECKING:
    from dsgd.analysis.names import named as named
    from dsgd.config_parsing import load_config as load_config
    from dsgd.errors import ConfigError as ConfigError
    from dsgd.errors import Diverged as Diverged
    from dsgd.errors import GpuError as GpuError
    from dsgd.errors import UserError as UserError
    from dsgd.geometry import plot_landscapes as plot_landscapes
    from dsgd.geometry import plot_spectra as plot_spectra
    from dsgd.gradients.torch_optimizer import Wrapped as Wrapped
    from dsgd.gradients.torch_optimizer import wrap as wrap
    from dsgd.learning_task.task import Task as Task
    from dsgd.metrics import probe as probe
    from dsgd.recording import train as train
    from dsgd.recording.timing import clock as clock
    from dsgd.result_columns import quantity_of as quantity_of
    from dsgd.sam_equivalence.measure import equivalence as equivalence
    from dsgd.settings.registry import register as register
    from dsgd.sweeps.benchmark.call import benchmark as benchmark
    from dsgd.sweeps.results.loading import load_runs as load_runs
    from dsgd.sweeps.results.one_run import load as load
    from dsgd.sweeps.results.results import grid as grid
    from dsgd.sweeps.sweep import sweep as sweep
    from dsgd.sweeps.tune import tune as tune
    from dsgd.training.loop import Result as Result
    from dsgd.training.run import Run as Run


_public = lazy(__name__)

sys.meta_path.append(MovedModules())


def __getattr__(name: str) -> Any:
    """Import a public name, or a package such as `dsgd.data`, when it is first used."""
    is_package = name.isidentifier() and any(Path(root, name, "__init__.py").is_file() for root in __path__)
    try:
        return import_module(f"{__name__}.{name}") if is_package else _public(name)
    except AttributeError as error:
        from dsgd.glossary import attribute_hint

        if is_package or name in __dir__() or not (hint := attribute_hint("names", name)):
            raise
        # `from dsgd import Trainer` would discard the message of an AttributeError.
        if sys._getframe(1).f_code.co_name == "_handle_fromlist" and not find_spec(f"{__name__}.{name}"):
            raise ImportError(f"cannot import name {name!r} from 'dsgd'{hint}", name=__name__) from None
        raise AttributeError(f"{error}{hint}", name=None) from None


def __dir__() -> list[str]:
    return _public("__all__")
