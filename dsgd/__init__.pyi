# The package as editors and type checkers see it. `make reference` writes this file; see docs/extension/signatures.py.
# ruff: noqa: E501, I001
# fmt: off

from collections.abc import Iterator
from typing import Any, Literal, Protocol, Unpack, overload
import numpy.typing as npt
from dsgd.settings.run_arguments import AnySettings
from collections.abc import Callable
from collections.abc import Iterable
from collections.abc import Mapping
from collections.abc import Sequence
from dsgd import algorithms as algorithms
from dsgd import analysis as analysis
from dsgd import backends as backends
from dsgd import checks as checks
from dsgd import cli as cli
from dsgd import config_parsing as config_parsing
from dsgd import data as data
from dsgd import data_arrays as data_arrays
from dsgd import ensemble as ensemble
from dsgd import gossip as gossip
from dsgd import gradients as gradients
from dsgd import introspection as introspection
from dsgd import learning_task as learning_task
from dsgd import metrics as metrics
from dsgd import models as models
from dsgd import optim as optim
from dsgd import parallel as parallel
from dsgd import provenance as provenance
from dsgd import recording as recording
from dsgd import reports as reports
from dsgd import sam_equivalence as sam_equivalence
from dsgd import selftest as selftest
from dsgd import settings as settings
from dsgd import stepping as stepping
from dsgd import storage as storage
from dsgd import study as study
from dsgd import sweeps as sweeps
from dsgd import training as training
from dsgd._version import __version__ as __version__
from dsgd.algorithms import Algorithm
from dsgd.analysis.names import Named
from dsgd.analysis.names import named as named
from dsgd.backends import Backend
from dsgd.config_parsing import load_config as load_config
from dsgd.data import Augmentation
from dsgd.errors import ConfigError as ConfigError
from dsgd.errors import Diverged as Diverged
from dsgd.errors import GpuError as GpuError
from dsgd.errors import UserError as UserError
from dsgd.geometry import plot_landscapes as plot_landscapes
from dsgd.geometry import plot_spectra as plot_spectra
from dsgd.gossip.aggregation import Aggregation
from dsgd.gossip.attacks.attack import Attack
from dsgd.gossip.links import Links
from dsgd.gossip.strategies import Gossip
from dsgd.gradients import Gradient
from dsgd.gradients.torch_optimizer import Wrapped as Wrapped
from dsgd.gradients.torch_optimizer import wrap as wrap
from dsgd.learning_task.losses import Loss
from dsgd.learning_task.pretraining import Pretraining
from dsgd.learning_task.task import Array
from dsgd.learning_task.task import Data
from dsgd.learning_task.task import Task as Task
from dsgd.metrics import Metric
from dsgd.metrics import probe as probe
from dsgd.models import Model
from dsgd.optim.learning_rates import LearningRate
from dsgd.optim.lr_scaling import LrScaling
from dsgd.optim.optimizers import Optimizer
from dsgd.recording.timing import clock as clock
from dsgd.result_columns import quantity_of as quantity_of
from dsgd.sam_equivalence.found import Found
from dsgd.sam_equivalence.plan import LR_FACTORS
from dsgd.sam_equivalence.plan import Rate
from dsgd.settings.early_stopping import EarlyStopping
from dsgd.settings.registry import register as register
from dsgd.settings.run_arguments import NamedAggregation
from dsgd.settings.run_arguments import NamedAlgorithm
from dsgd.settings.run_arguments import NamedAttack
from dsgd.settings.run_arguments import NamedAugmentation
from dsgd.settings.run_arguments import NamedGossip
from dsgd.settings.run_arguments import NamedGradient
from dsgd.settings.run_arguments import NamedLearningRate
from dsgd.settings.run_arguments import NamedLinks
from dsgd.settings.run_arguments import NamedLoss
from dsgd.settings.run_arguments import NamedMetric
from dsgd.settings.run_arguments import NamedModel
from dsgd.settings.run_arguments import NamedNetworkProfile
from dsgd.settings.run_arguments import NamedOptimizer
from dsgd.settings.run_arguments import NamedPretraining
from dsgd.settings.run_arguments import NamedSchedule
from dsgd.settings.run_arguments import NamedTask
from dsgd.settings.run_arguments import NamedTwin
from dsgd.settings.twins import Twin
from dsgd.sweeps.benchmark.call import benchmark as benchmark
from dsgd.sweeps.criteria import Compared
from dsgd.sweeps.results.loading import load_runs as load_runs
from dsgd.sweeps.results.one_run import load as load
from dsgd.sweeps.results.results import Key
from dsgd.sweeps.results.results import Results
from dsgd.sweeps.results.results import grid as grid
from dsgd.sweeps.tuned import Tuned as Tuned
from dsgd.training.loop import Result as Result
from dsgd.training.run import Run as Run
from pathlib import Path
from topologies import NetworkProfile
from topologies import Schedule
from topologies import Topology
from torch import nn
import networkx as nx

# Unlike `list`, it admits a list of a narrower type. Unlike `Sequence`, it admits no tuple, which is not swept.
class _List[Value](Protocol):
    def __iter__(self) -> Iterator[Value]: ...
    def reverse(self) -> None: ...

type _Swept[Value] = Value | _List[Value] | npt.NDArray[Any]

# An observer needs only one of its methods.
class _Has_stepped(Protocol):
    def stepped(self, *arguments: Any, **details: Any) -> object: ...

class _Has_measured(Protocol):
    def measured(self, *arguments: Any, **details: Any) -> object: ...

class _Has_snapshotted(Protocol):
    def snapshotted(self, *arguments: Any, **details: Any) -> object: ...

class _Has_event(Protocol):
    def event(self, *arguments: Any, **details: Any) -> object: ...

class _Has_stop_training(Protocol):
    def stop_training(self, *arguments: Any, **details: Any) -> object: ...

type _Observer = _Has_stepped | _Has_measured | _Has_snapshotted | _Has_event | _Has_stop_training

class _AnyKeywords(AnySettings, total=False):
    accepts_divergence: Any
    backend: Any
    baseline: Any
    batches: Any
    by: Any
    checkpoint_every: Any
    checkpoint_minutes: Any
    confirm_on: Any
    device: Any
    examples: Any
    final_state_mb: Any
    lr_factors: Any
    make: Any
    maximize: Any
    minimize: Any
    observers: Any
    orders: Any
    out: Any
    points: Any
    progress: Any
    rate: Any
    resume: Any
    run: Any
    runs: Any
    search: Any
    seeds: Any
    storage: Any
    track: Any
    tune_on: Any
    validation: Any
    widen: Any
    workers: Any

@overload
def train(
    run: Run | None = None,
    *,
    device: str = "auto",
    observers: Iterable[_Observer] = (),
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    out: str | Path | None = None,
    resume: bool = False,
    track: Sequence[Literal["mlflow", "tensorboard", "wandb"]] = (),
    checkpoint_every: int = 0,
    checkpoint_minutes: float = 10.0,
    final_state_mb: float = 32.0,
    progress: bool = False,
    storage: str | Path | None = None,
    task: Task | NamedTask | Data = ...,
    model: Model | NamedModel | nn.Module | Callable[..., nn.Module] = ...,
    topology: Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array = ...,
    algorithm: str | Algorithm | NamedAlgorithm = ...,
    local_steps: int | None = ...,
    gossip: Gossip | NamedGossip = ...,
    gradient: Gradient | NamedGradient = ...,
    optimizer: Optimizer | NamedOptimizer | Callable[..., Any] = ...,
    learning_rate: LearningRate | NamedLearningRate | Callable[[Any], Any] | float = ...,
    twins: Sequence[Twin | NamedTwin] | Twin | NamedTwin = ...,
    batch_size: int | Literal["full"] = ...,
    gradient_noise: float = ...,
    steps: int | None = ...,
    seed: int = ...,
    dtype: Literal["float32", "float64"] = ...,
    not_finite: Literal["quarantine", "stop"] = ...,
    measure_every: int | None = ...,
    snapshot_every: int = ...,
    metrics: Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any] = ...,
    running_statistics: Literal["first", "local", "mix", "recalibrate"] = ...,
    starts: Literal["mean", "own", "same"] = ...,
    pretraining: Pretraining | NamedPretraining = ...,
    loss: Loss | NamedLoss | Callable[..., Any] = ...,
    augment: Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any] = ...,
    clip_norm: float = ...,
    micro_batch_size: int = ...,
    precision: Literal["bf16", "full", "tf32"] = ...,
    compile: bool = ...,
    all_reduce: bool = ...,
    plain: bool = ...,
    fair_twins: bool = ...,
    deterministic: bool = ...,
    epochs: float | None = ...,
    optimizer_state: Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"] = ...,
    borrow_preconditioner: bool = ...,
    local_parameters: Sequence[str] | str = ...,
    own_tests: bool = ...,
    keep_best: str = ...,
    links: Links | NamedLinks | Sequence[Links | NamedLinks] = ...,
    network: NetworkProfile | NamedNetworkProfile | None = ...,
    attack: Attack | NamedAttack | None = ...,
    aggregation: Aggregation | NamedAggregation | None = ...,
    seconds: float | None = ...,
    early_stopping: EarlyStopping | Mapping[str, Any] | None = ...,
    fusion: Literal["always", "auto", "never"] = ...,
    lr_scaling: LrScaling | Mapping[str, Any] | str | None = ...,
    max_staleness: int | None = ...,
    rounds: int | None = ...,
    local_epochs: float | None = ...,
    evaluation: Literal["full", "light"] = ...,
    tokens: float | None = ...,
    whole_rounds: bool = ...,
    n: int | None = ...,
    lr: float | None = ...,
) -> Result: ...
@overload
def train(
    *arguments: Any,
    _unpacked: object,
    **settings: Unpack[_AnyKeywords],
) -> Result: ...
@overload
def sweep(
    runs: Run | Mapping[Key, Run] | Sequence[Run] | Mapping[str, Any] | None = None,
    *,
    out: str | Path,
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    workers: int = 1,
    progress: bool = False,
    accepts_divergence: bool = False,
    observers: Sequence[_Observer] | Callable[[Key], Sequence[_Observer]] = (),
    track: Sequence[Literal["mlflow", "tensorboard", "wandb"]] = (),
    checkpoint_every: int = 0,
    checkpoint_minutes: float = 10.0,
    final_state_mb: float = 32.0,
    storage: str | Path | None = None,
    task: _Swept[Task | NamedTask | Data] = ...,
    model: _Swept[Model | NamedModel | nn.Module | Callable[..., nn.Module]] = ...,
    topology: _Swept[Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array] = ...,
    algorithm: _Swept[str | Algorithm | NamedAlgorithm] = ...,
    local_steps: _Swept[int | None] | range = ...,
    gossip: _Swept[Gossip | NamedGossip] = ...,
    gradient: _Swept[Gradient | NamedGradient] = ...,
    optimizer: _Swept[Optimizer | NamedOptimizer | Callable[..., Any]] = ...,
    learning_rate: _Swept[LearningRate | NamedLearningRate | Callable[[Any], Any] | float] | range = ...,
    twins: _Swept[Sequence[Twin | NamedTwin] | Twin | NamedTwin] = ...,
    batch_size: _Swept[int | Literal["full"]] | range = ...,
    gradient_noise: _Swept[float] | range = ...,
    steps: _Swept[int | None] | range = ...,
    seed: _Swept[int] | range = ...,
    dtype: _Swept[Literal["float32", "float64"]] = ...,
    not_finite: _Swept[Literal["quarantine", "stop"]] = ...,
    measure_every: _Swept[int | None] | range = ...,
    snapshot_every: _Swept[int] | range = ...,
    metrics: _Swept[Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any]] = ...,
    running_statistics: _Swept[Literal["first", "local", "mix", "recalibrate"]] = ...,
    starts: _Swept[Literal["mean", "own", "same"]] = ...,
    pretraining: _Swept[Pretraining | NamedPretraining] = ...,
    loss: _Swept[Loss | NamedLoss | Callable[..., Any]] = ...,
    augment: _Swept[Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any]] = ...,
    clip_norm: _Swept[float] | range = ...,
    micro_batch_size: _Swept[int] | range = ...,
    precision: _Swept[Literal["bf16", "full", "tf32"]] = ...,
    compile: _Swept[bool] = ...,
    all_reduce: _Swept[bool] = ...,
    plain: _Swept[bool] = ...,
    fair_twins: _Swept[bool] = ...,
    deterministic: _Swept[bool] = ...,
    epochs: _Swept[float | None] | range = ...,
    optimizer_state: _Swept[Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"]] = ...,
    borrow_preconditioner: _Swept[bool] = ...,
    local_parameters: _Swept[Sequence[str] | str] = ...,
    own_tests: _Swept[bool] = ...,
    keep_best: _Swept[str] = ...,
    links: _Swept[Links | NamedLinks | Sequence[Links | NamedLinks]] = ...,
    network: _Swept[NetworkProfile | NamedNetworkProfile | None] = ...,
    attack: _Swept[Attack | NamedAttack | None] = ...,
    aggregation: _Swept[Aggregation | NamedAggregation | None] = ...,
    seconds: _Swept[float | None] | range = ...,
    early_stopping: _Swept[EarlyStopping | Mapping[str, Any] | None] = ...,
    fusion: _Swept[Literal["always", "auto", "never"]] = ...,
    lr_scaling: _Swept[LrScaling | Mapping[str, Any] | str | None] = ...,
    max_staleness: _Swept[int | None] | range = ...,
    rounds: _Swept[int | None] | range = ...,
    local_epochs: _Swept[float | None] | range = ...,
    evaluation: _Swept[Literal["full", "light"]] = ...,
    tokens: _Swept[float | None] | range = ...,
    whole_rounds: _Swept[bool] = ...,
    n: _Swept[int | None] | range = ...,
    lr: _Swept[float | None] | range = ...,
) -> Results: ...
@overload
def sweep(
    runs: Run | Mapping[Key, Run] | Sequence[Run] | Mapping[str, Any] | None,
    out: str | Path,
    /,
    *,
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    workers: int = 1,
    progress: bool = False,
    accepts_divergence: bool = False,
    observers: Sequence[_Observer] | Callable[[Key], Sequence[_Observer]] = (),
    track: Sequence[Literal["mlflow", "tensorboard", "wandb"]] = (),
    checkpoint_every: int = 0,
    checkpoint_minutes: float = 10.0,
    final_state_mb: float = 32.0,
    storage: str | Path | None = None,
    task: _Swept[Task | NamedTask | Data] = ...,
    model: _Swept[Model | NamedModel | nn.Module | Callable[..., nn.Module]] = ...,
    topology: _Swept[Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array] = ...,
    algorithm: _Swept[str | Algorithm | NamedAlgorithm] = ...,
    local_steps: _Swept[int | None] | range = ...,
    gossip: _Swept[Gossip | NamedGossip] = ...,
    gradient: _Swept[Gradient | NamedGradient] = ...,
    optimizer: _Swept[Optimizer | NamedOptimizer | Callable[..., Any]] = ...,
    learning_rate: _Swept[LearningRate | NamedLearningRate | Callable[[Any], Any] | float] | range = ...,
    twins: _Swept[Sequence[Twin | NamedTwin] | Twin | NamedTwin] = ...,
    batch_size: _Swept[int | Literal["full"]] | range = ...,
    gradient_noise: _Swept[float] | range = ...,
    steps: _Swept[int | None] | range = ...,
    seed: _Swept[int] | range = ...,
    dtype: _Swept[Literal["float32", "float64"]] = ...,
    not_finite: _Swept[Literal["quarantine", "stop"]] = ...,
    measure_every: _Swept[int | None] | range = ...,
    snapshot_every: _Swept[int] | range = ...,
    metrics: _Swept[Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any]] = ...,
    running_statistics: _Swept[Literal["first", "local", "mix", "recalibrate"]] = ...,
    starts: _Swept[Literal["mean", "own", "same"]] = ...,
    pretraining: _Swept[Pretraining | NamedPretraining] = ...,
    loss: _Swept[Loss | NamedLoss | Callable[..., Any]] = ...,
    augment: _Swept[Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any]] = ...,
    clip_norm: _Swept[float] | range = ...,
    micro_batch_size: _Swept[int] | range = ...,
    precision: _Swept[Literal["bf16", "full", "tf32"]] = ...,
    compile: _Swept[bool] = ...,
    all_reduce: _Swept[bool] = ...,
    plain: _Swept[bool] = ...,
    fair_twins: _Swept[bool] = ...,
    deterministic: _Swept[bool] = ...,
    epochs: _Swept[float | None] | range = ...,
    optimizer_state: _Swept[Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"]] = ...,
    borrow_preconditioner: _Swept[bool] = ...,
    local_parameters: _Swept[Sequence[str] | str] = ...,
    own_tests: _Swept[bool] = ...,
    keep_best: _Swept[str] = ...,
    links: _Swept[Links | NamedLinks | Sequence[Links | NamedLinks]] = ...,
    network: _Swept[NetworkProfile | NamedNetworkProfile | None] = ...,
    attack: _Swept[Attack | NamedAttack | None] = ...,
    aggregation: _Swept[Aggregation | NamedAggregation | None] = ...,
    seconds: _Swept[float | None] | range = ...,
    early_stopping: _Swept[EarlyStopping | Mapping[str, Any] | None] = ...,
    fusion: _Swept[Literal["always", "auto", "never"]] = ...,
    lr_scaling: _Swept[LrScaling | Mapping[str, Any] | str | None] = ...,
    max_staleness: _Swept[int | None] | range = ...,
    rounds: _Swept[int | None] | range = ...,
    local_epochs: _Swept[float | None] | range = ...,
    evaluation: _Swept[Literal["full", "light"]] = ...,
    tokens: _Swept[float | None] | range = ...,
    whole_rounds: _Swept[bool] = ...,
    n: _Swept[int | None] | range = ...,
    lr: _Swept[float | None] | range = ...,
) -> Results: ...
@overload
def sweep(
    *arguments: Any,
    _unpacked: object,
    **settings: Unpack[_AnyKeywords],
) -> Results: ...
@overload
def tune(
    make: Run | Named[Any] | Mapping[str, Any] | None = None,
    *,
    lr: Iterable[float] | None = None,
    validation: int | float | None = None,
    by: Sequence[Literal["aggregation", "algorithm", "all_reduce", "attack", "augment", "batch_size", "borrow_preconditioner", "clip_norm", "compile", "deterministic", "dtype", "early_stopping", "epochs", "evaluation", "fair_twins", "fusion", "gossip", "gradient", "gradient_noise", "keep_best", "learning_rate", "links", "local_epochs", "local_parameters", "local_steps", "loss", "lr", "lr_scaling", "max_staleness", "measure_every", "metrics", "micro_batch_size", "model", "n", "network", "not_finite", "optimizer", "optimizer_state", "own_tests", "plain", "precision", "pretraining", "rounds", "running_statistics", "seconds", "seed", "snapshot_every", "starts", "steps", "task", "tokens", "topology", "twins", "whole_rounds"]] | None = None,
    tune_on: Mapping[str, Sequence[Any]] | None = None,
    maximize: Compared | None = None,
    minimize: Compared | None = None,
    widen: int = 4,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    workers: int = 1,
    progress: bool = False,
    checkpoint_every: int = 0,
    storage: str | Path | None = None,
    confirm_on: Mapping[str, Sequence[Any]] | None = None,
    search: str | Sequence[str] = "lr",
    task: _Swept[Task | NamedTask | Data] = ...,
    model: _Swept[Model | NamedModel | nn.Module | Callable[..., nn.Module]] = ...,
    topology: _Swept[Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array] = ...,
    algorithm: _Swept[str | Algorithm | NamedAlgorithm] = ...,
    local_steps: _Swept[int | None] | range = ...,
    gossip: _Swept[Gossip | NamedGossip] = ...,
    gradient: _Swept[Gradient | NamedGradient] = ...,
    optimizer: _Swept[Optimizer | NamedOptimizer | Callable[..., Any]] = ...,
    learning_rate: _Swept[LearningRate | NamedLearningRate | Callable[[Any], Any] | float] | range = ...,
    twins: _Swept[Sequence[Twin | NamedTwin] | Twin | NamedTwin] = ...,
    batch_size: _Swept[int | Literal["full"]] | range = ...,
    gradient_noise: _Swept[float] | range = ...,
    steps: _Swept[int | None] | range = ...,
    seed: _Swept[int] | range = ...,
    dtype: _Swept[Literal["float32", "float64"]] = ...,
    not_finite: _Swept[Literal["quarantine", "stop"]] = ...,
    measure_every: _Swept[int | None] | range = ...,
    snapshot_every: _Swept[int] | range = ...,
    metrics: _Swept[Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any]] = ...,
    running_statistics: _Swept[Literal["first", "local", "mix", "recalibrate"]] = ...,
    starts: _Swept[Literal["mean", "own", "same"]] = ...,
    pretraining: _Swept[Pretraining | NamedPretraining] = ...,
    loss: _Swept[Loss | NamedLoss | Callable[..., Any]] = ...,
    augment: _Swept[Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any]] = ...,
    clip_norm: _Swept[float] | range = ...,
    micro_batch_size: _Swept[int] | range = ...,
    precision: _Swept[Literal["bf16", "full", "tf32"]] = ...,
    compile: _Swept[bool] = ...,
    all_reduce: _Swept[bool] = ...,
    plain: _Swept[bool] = ...,
    fair_twins: _Swept[bool] = ...,
    deterministic: _Swept[bool] = ...,
    epochs: _Swept[float | None] | range = ...,
    optimizer_state: _Swept[Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"]] = ...,
    borrow_preconditioner: _Swept[bool] = ...,
    local_parameters: _Swept[Sequence[str] | str] = ...,
    own_tests: _Swept[bool] = ...,
    keep_best: _Swept[str] = ...,
    links: _Swept[Links | NamedLinks | Sequence[Links | NamedLinks]] = ...,
    network: _Swept[NetworkProfile | NamedNetworkProfile | None] = ...,
    attack: _Swept[Attack | NamedAttack | None] = ...,
    aggregation: _Swept[Aggregation | NamedAggregation | None] = ...,
    seconds: _Swept[float | None] | range = ...,
    early_stopping: _Swept[EarlyStopping | Mapping[str, Any] | None] = ...,
    fusion: _Swept[Literal["always", "auto", "never"]] = ...,
    lr_scaling: _Swept[LrScaling | Mapping[str, Any] | str | None] = ...,
    max_staleness: _Swept[int | None] | range = ...,
    rounds: _Swept[int | None] | range = ...,
    local_epochs: _Swept[float | None] | range = ...,
    evaluation: _Swept[Literal["full", "light"]] = ...,
    tokens: _Swept[float | None] | range = ...,
    whole_rounds: _Swept[bool] = ...,
    n: _Swept[int | None] | range = ...,
) -> Tuned: ...
@overload
def tune(
    make: Callable[..., Run],
    *,
    lr: Iterable[float] | None = None,
    validation: int | float | None = None,
    by: Sequence[str] | None = None,
    tune_on: Mapping[str, Sequence[Any]] | None = None,
    maximize: Compared | None = None,
    minimize: Compared | None = None,
    widen: int = 4,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    workers: int = 1,
    progress: bool = False,
    checkpoint_every: int = 0,
    storage: str | Path | None = None,
    confirm_on: Mapping[str, Sequence[Any]] | None = None,
    search: str | Sequence[str] = "lr",
    **values: Sequence[Any] | npt.NDArray[Any],
) -> Tuned: ...
@overload
def tune(
    *arguments: Any,
    _unpacked: object,
    **settings: Any,
) -> Tuned: ...
@overload
def equivalence(
    run: Run | Mapping[Key, Run] | Mapping[str, Any] | None = None,
    *,
    seeds: int = 5,
    batches: Iterable[int] = (),
    rate: Rate = "fixed",
    points: int | None = None,
    examples: int = 256,
    orders: bool = False,
    borrow_preconditioner: bool = False,
    baseline: bool | None = None,
    lr_factors: Iterable[float] = LR_FACTORS,
    out: str | Path | None = None,
    backend: Backend | Mapping[str, Any] | Literal["local", "processes", "ray"] | None = None,
    workers: int = 1,
    progress: bool = True,
    checkpoint_every: int = 0,
    track: Sequence[Literal["mlflow", "tensorboard", "wandb"]] = (),
    storage: str | Path | None = None,
    task: _Swept[Task | NamedTask | Data] = ...,
    model: _Swept[Model | NamedModel | nn.Module | Callable[..., nn.Module]] = ...,
    topology: _Swept[Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array] = ...,
    algorithm: _Swept[str | Algorithm | NamedAlgorithm] = ...,
    local_steps: _Swept[int | None] | range = ...,
    gossip: _Swept[Gossip | NamedGossip] = ...,
    gradient: _Swept[Gradient | NamedGradient] = ...,
    optimizer: _Swept[Optimizer | NamedOptimizer | Callable[..., Any]] = ...,
    learning_rate: _Swept[LearningRate | NamedLearningRate | Callable[[Any], Any] | float] | range = ...,
    twins: _Swept[Sequence[Twin | NamedTwin] | Twin | NamedTwin] = ...,
    batch_size: _Swept[int | Literal["full"]] | range = ...,
    gradient_noise: _Swept[float] | range = ...,
    steps: _Swept[int | None] | range = ...,
    seed: _Swept[int] | range = ...,
    dtype: _Swept[Literal["float32", "float64"]] = ...,
    not_finite: _Swept[Literal["quarantine", "stop"]] = ...,
    measure_every: _Swept[int | None] | range = ...,
    snapshot_every: _Swept[int] | range = ...,
    metrics: _Swept[Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any]] = ...,
    running_statistics: _Swept[Literal["first", "local", "mix", "recalibrate"]] = ...,
    starts: _Swept[Literal["mean", "own", "same"]] = ...,
    pretraining: _Swept[Pretraining | NamedPretraining] = ...,
    loss: _Swept[Loss | NamedLoss | Callable[..., Any]] = ...,
    augment: _Swept[Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any]] = ...,
    clip_norm: _Swept[float] | range = ...,
    micro_batch_size: _Swept[int] | range = ...,
    precision: _Swept[Literal["bf16", "full", "tf32"]] = ...,
    compile: _Swept[bool] = ...,
    all_reduce: _Swept[bool] = ...,
    plain: _Swept[bool] = ...,
    fair_twins: _Swept[bool] = ...,
    deterministic: _Swept[bool] = ...,
    epochs: _Swept[float | None] | range = ...,
    optimizer_state: _Swept[Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"]] = ...,
    local_parameters: _Swept[Sequence[str] | str] = ...,
    own_tests: _Swept[bool] = ...,
    keep_best: _Swept[str] = ...,
    links: _Swept[Links | NamedLinks | Sequence[Links | NamedLinks]] = ...,
    network: _Swept[NetworkProfile | NamedNetworkProfile | None] = ...,
    attack: _Swept[Attack | NamedAttack | None] = ...,
    aggregation: _Swept[Aggregation | NamedAggregation | None] = ...,
    seconds: _Swept[float | None] | range = ...,
    early_stopping: _Swept[EarlyStopping | Mapping[str, Any] | None] = ...,
    fusion: _Swept[Literal["always", "auto", "never"]] = ...,
    lr_scaling: _Swept[LrScaling | Mapping[str, Any] | str | None] = ...,
    max_staleness: _Swept[int | None] | range = ...,
    rounds: _Swept[int | None] | range = ...,
    local_epochs: _Swept[float | None] | range = ...,
    evaluation: _Swept[Literal["full", "light"]] = ...,
    tokens: _Swept[float | None] | range = ...,
    whole_rounds: _Swept[bool] = ...,
    n: _Swept[int | None] | range = ...,
    lr: _Swept[float | None] | range = ...,
) -> Found: ...
@overload
def equivalence(
    *arguments: Any,
    _unpacked: object,
    **settings: Unpack[_AnyKeywords],
) -> Found: ...
