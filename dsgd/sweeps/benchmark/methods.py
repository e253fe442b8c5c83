"""The methods of a benchmark: the user's run and its baselines, each with the values to tune."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from numbers import Real
from typing import Any

from dsgd.algorithms import ALGORITHMS, Algorithm
from dsgd.analysis.arms import is_seed, rate_in
from dsgd.analysis.names import Named
from dsgd.backends.preflight import check_run
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.errors import InputError, UserError, bad_value, one_line
from dsgd.optim.optimizers import Sgd
from dsgd.settings.parts import part
from dsgd.settings.registry import name_of
from dsgd.sweeps.tuning import RATES
from dsgd.sweeps.tuning_job import checked_values
from dsgd.training.run import Run

BASELINES = (
    "consensus",
    "adapt_then_combine",
    "qg_dsgdm",
    "exact_diffusion",
    "gradient_tracking",
    "momentum_tracking",
    "centralized",
)
OURS = "ours"  # the name of the user's method if a baseline has that of its algorithm
MOMENTUM, OF_ALGORITHM, OF_SGD = "momentum", "algorithm.momentum", "optimizer.momentum"
MOMENTA = (0.0, 0.6, 0.9)
RATE_FACTORS = (0.5, 1, 2)


@dataclass(frozen=True)
class Method:
    """A run with the values to try. `MOMENTUM` stands for its algorithm's momentum, or else for that of SGD."""

    run: Run
    grid: Mapping[str, Sequence[float]]

    def with_values(self, seed: int, values: Mapping[str, float | None]) -> Run:
        """Return the run with these values of the settings in its grid."""
        settings = {name: values[name] for name in self.grid}
        if MOMENTUM in settings:
            settings |= _momentum_settings(self.run, settings.pop(MOMENTUM))
        return self.run.with_settings(seed=seed, **settings)


@dataclass(frozen=True)
class Methods:
    """The methods by name, the user's first, and the reason why each of the other baselines is `left_out`."""

    by_name: Mapping[str, Method]
    left_out: Mapping[str, str]

    @property
    def ours(self) -> str:
        return next(iter(self.by_name))

    def __call__(self, run: str, seed: int, **values: float | None) -> Run:
        return self.by_name[run].with_values(seed, values)


def methods_of(run: Run, baselines: Iterable[Any] | Mapping[str, Any], search: Mapping[str, Any]) -> Methods:
    """Return the user's method and the baselines that its setup supports. `dsgd.benchmark` explains the arguments."""
    if not isinstance(run, Run):
        raise TypeError(f"benchmark() got a {type(run).__name__} in place of a Run")
    if not isinstance(search, Mapping) or any(map(is_seed, search)):
        raise bad_value("search", search, "values by setting, without seeds, such as {'algorithm.beta': [0.3, 0.6]}")
    check_run(run)
    own_grid = {name: _values_to_try(name, values) for name, values in search.items()}
    shared_grid = {}
    for name in own_grid.keys() & {*RATES, MOMENTUM}:
        shared_grid["lr" if name in RATES else name] = own_grid.pop(name)
    if _momentum_setting(run) in own_grid:
        own_grid[MOMENTUM] = own_grid.pop(_momentum_setting(run))

    baselines = _by_name(baselines)
    ours = OURS if _algorithm_name(run.algorithm) in baselines else _algorithm_name(run.algorithm)
    if ours in baselines:
        raise bad_value("baselines", ours, "another name, since your method has this one")
    methods = {ours: Method(run, _grid(run, shared_grid) | own_grid)}

    left_out = {}
    for name, given in baselines.items():
        baseline = part(ALGORITHMS, None, given, "baselines")  # an object, which inherits none of the run's parameters
        try:
            other = _baseline_run(run, baseline)
        except UserError as error:
            left_out[name] = one_line(str(error))
        else:
            methods[name] = Method(other, _grid(other, shared_grid))
    check_rivals(methods, left_out)
    return Methods(methods, left_out)


def check_rivals(methods: Mapping[str, Method], left_out: Mapping[str, str]) -> None:
    """Raise InputError if only the user's method is left."""
    if len(methods) < 2:
        reasons = "".join(f"\n{name}: {reason}" for name, reason in left_out.items())
        raise InputError(f"baselines: got none that trains with this run's settings; expected at least one{reasons}")


def _by_name(baselines: Iterable[Any] | Mapping[str, Any]) -> dict[str, Any]:
    if isinstance(baselines, Named):
        return dict(baselines.names)
    if isinstance(baselines, Mapping):
        return dict(baselines)
    listed = [baselines] if isinstance(baselines, str) else [*baselines]
    by_name = {_algorithm_name(one): one for one in listed if not isinstance(one, Run)}
    if len(by_name) < len(listed):
        raise bad_value("baselines", [*map(_algorithm_name, listed)], "different algorithms, or dsgd.named(NAME=run)")
    return by_name


def _algorithm_name(algorithm: Any) -> str:
    if isinstance(algorithm, Mapping):
        return str(algorithm.get("name"))
    return algorithm if isinstance(algorithm, str) else name_of(algorithm)


def _values_to_try(name: str, given: Any) -> list[float]:
    """Check the values of a searched setting. A single number fixes it, except for the learning rate."""
    is_single = isinstance(given, list | tuple) and len(given) == 1 and isinstance(given[0], Real)
    values = [*given] if is_single and name not in RATES else checked_values(name, given)
    if name == MOMENTUM and not all(isinstance(value, Real) and 0 <= float(value) < 1 for value in values):
        raise bad_value(name, given, "numbers from 0 to below 1")
    return values


def _baseline_run(run: Run, baseline: Run | Algorithm) -> Run:
    """Return a baseline's checked run. An algorithm that refuses the momentum of SGD gets none."""
    if isinstance(baseline, Run):
        return _checked(baseline)
    try:
        return _checked(run.with_settings(algorithm=baseline))
    except UserError:
        if not isinstance(run.optimizer, Sgd):
            raise
    plain_sgd = replace(run.optimizer, momentum=0.0, nesterov=False)
    return _checked(run.with_settings(algorithm=baseline, optimizer=plain_sgd))


def _grid(run: Run, shared: Mapping[str, Sequence[float]]) -> dict[str, Sequence[float]]:
    """Return the learning rates and the momenta that a run tries first."""
    rate = rate_in(run.describe())
    if not rate:
        raise bad_value("lr", rate, "a learning rate above 0, from which the tuning starts")
    grid = {"lr": shared.get("lr", [factor * rate for factor in RATE_FACTORS])}
    if _momentum_setting(run):
        momenta = [value for value in shared.get(MOMENTUM, MOMENTA) if _takes_momentum(run, value)]
        if momenta:
            grid[MOMENTUM] = momenta
    return grid


def _momentum_setting(run: Run) -> str:
    """Return the setting that holds a run's momentum; empty if it has none to tune."""
    if is_dataclass(run.scheme) and any(field.name == MOMENTUM for field in fields(run.scheme)):
        return OF_ALGORITHM
    return OF_SGD if isinstance(run.optimizer, Sgd) else ""


def _momentum_settings(run: Run, momentum: float | None) -> dict[str, Any]:
    setting = _momentum_setting(run)
    settings: dict[str, Any] = {setting: momentum}
    if setting == OF_SGD and not momentum:
        settings["optimizer.nesterov"] = False
    return settings


def _takes_momentum(run: Run, momentum: float) -> bool:
    try:
        _checked(run.with_settings(**_momentum_settings(run, momentum)))
    except UserError:
        return False
    return True


def _checked(run: Run) -> Run:
    with filtered_warnings("ignore"):  # training repeats them
        check_run(run)
    return run
