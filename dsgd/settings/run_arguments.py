"""The arguments of `Run` as a type checker sees them. `make reference` writes them from settings/spec.py."""
# ruff: noqa: E501, I001, UP013
# fmt: off

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, TypedDict, Unpack, overload

if TYPE_CHECKING:
    from collections.abc import Callable
    from collections.abc import Mapping
    from collections.abc import Sequence
    from dsgd.algorithms import Algorithm
    from dsgd.data import Augmentation
    from dsgd.gossip.aggregation import Aggregation
    from dsgd.gossip.attacks.attack import Attack
    from dsgd.gossip.links import Links
    from dsgd.gossip.strategies import Gossip
    from dsgd.gradients import Gradient
    from dsgd.learning_task.losses import Loss
    from dsgd.learning_task.pretraining import Pretraining
    from dsgd.learning_task.task import Array
    from dsgd.learning_task.task import Data
    from dsgd.learning_task.task import Task
    from dsgd.metrics import Metric
    from dsgd.models import Model
    from dsgd.optim.learning_rates import LearningRate
    from dsgd.optim.lr_scaling import LrScaling
    from dsgd.optim.optimizers import Optimizer
    from dsgd.settings.early_stopping import EarlyStopping
    from dsgd.settings.twins import Twin
    from topologies import NetworkProfile
    from topologies import Schedule
    from topologies import Topology
    from torch import nn
    import networkx as nx

    # A component by its name, alone or with parameters. Editors offer the built-in names; users register others.
    NamedAggregation = Literal["clipped_gossip", "cs_plus", "krum", "median", "trimmed_mean", "weighted_mean"] | str | Mapping[str, Any]
    NamedAlgorithm = Literal["ad_psgd", "adapt_then_combine", "centralized", "choco", "combine_then_adapt", "compressed_diloco", "consensus", "d2", "decentlam", "diging", "diloco", "dsgd", "exact_diffusion", "extra", "gradient_tracking", "momentum_tracking", "noloco", "overlapped_gossip", "push_sum", "qg_dsgdm", "relay_sgd", "slowmo", "sparse_loco", "sparta", "streaming_diloco"] | str | Mapping[str, Any]
    NamedAttack = Literal["dissensus", "flipped_labels", "little_is_enough", "mimic", "noise", "none", "sign_flip"] | str | Mapping[str, Any]
    NamedAugmentation = Literal["crop", "cutout", "flip", "mixup"] | str | Mapping[str, Any]
    NamedGossip = Literal["adaptive", "once", "partial", "phases", "repeated", "until"] | str | Mapping[str, Any]
    NamedGradient = Literal["asam", "average_direction", "average_direction_sam", "csam", "decor", "dp_sgd", "fisher_sam", "gsam", "imb_sam", "look_sam", "m_sam", "plain", "random_direction", "rsgs", "sam", "spectral_sam", "ssam", "tram", "unified_sam", "usam", "vasso", "weight_diversity"] | str | Mapping[str, Any]
    NamedLearningRate = Literal["constant", "cosine", "multistep", "torch", "wsd"] | str | Mapping[str, Any]
    NamedLinks = Literal["lossy", "on_off", "participation", "reliable", "table", "together"] | str | Mapping[str, Any]
    NamedLoss = Literal["binary_cross_entropy", "cross_entropy", "label_smoothing", "of_model", "of_task"] | str | Mapping[str, Any]
    NamedMetric = Literal["accuracy", "class_accuracy", "consensus", "curvature", "drift", "equivalence", "explained", "features", "gauges", "gauss_newton", "gradient_noise", "head_curvature", "landscape", "merging", "optimum", "perplexity", "preconditioned", "regulariser", "running_loss", "sharpness", "smoothing", "spectrum", "stability_edge", "token_loss", "uncertainty"] | str | Mapping[str, Any]
    NamedModel = Literal["cnn", "cosine", "gpt", "imagenet_resnet", "linear", "mlp", "neural_lm", "quadratic", "quadratic_regression", "resnet18", "resnet20", "resnet8", "sim_bn", "transformer", "two_layer"] | str | Mapping[str, Any]
    NamedNetworkProfile = Literal["custom", "datacenter", "lan", "mobile", "wan"] | str | Mapping[str, Any]
    NamedOptimizer = Literal["adamw", "grouped", "lamb", "projected_sgd", "sgd", "torch"] | str | Mapping[str, Any]
    NamedPretraining = Literal["pretrained", "saved", "scratch"] | str | Mapping[str, Any]
    NamedSchedule = Literal["barabasi_albert", "barbell", "base_k", "binary_tree", "circular_ladder", "complete", "connected_caveman", "directed_ring", "epidemic_local", "epidemic_oracle", "erdos_renyi", "explicit", "exponential", "exponential_undirected", "full_rary_tree", "gnm_random", "grid", "hypercube", "ladder", "lollipop", "newman_watts_strogatz", "od_equidyn", "one_peer_exponential", "one_peer_ring", "path", "periodic", "permuted", "planted_partition", "post_local", "powerlaw_cluster", "random_directed", "random_geometric", "random_labeled_tree", "random_matching", "random_pull", "random_regular", "ring", "ring_of_cliques", "star", "static", "torus", "watts_strogatz"] | str | Mapping[str, Any]
    NamedTask = Literal["arrays", "cifar10", "cifar100", "digits", "emerging_classes", "fashion_mnist", "held_out", "hugging_face", "input_noise", "label_noise", "least_squares", "libsvm", "long_tail", "mnist", "no_data", "regression", "resized", "river", "synthetic", "table", "text", "validated", "validated_on", "xor"] | str | Mapping[str, Any]
    NamedTwin = Literal["antithetic_rotation", "asam", "average_direction", "average_direction_sam", "centralized", "csam", "decor", "dp_sgd", "fisher_sam", "gsam", "imb_sam", "look_sam", "m_sam", "own_spread", "plain", "random_direction", "rotated", "rsgs", "sam", "spectral_sam", "ssam", "tram", "unified_sam", "usam", "vasso", "weight_diversity"] | str | Mapping[str, Any]


class Settings(TypedDict, total=False):
    """The keywords of `Run`."""

    task: Task | NamedTask | Data
    model: Model | NamedModel | nn.Module | Callable[..., nn.Module]
    topology: Schedule | NamedSchedule | Topology | nx.Graph[Any] | Array
    algorithm: str | Algorithm | NamedAlgorithm
    local_steps: int | None
    gossip: Gossip | NamedGossip
    gradient: Gradient | NamedGradient
    optimizer: Optimizer | NamedOptimizer | Callable[..., Any]
    learning_rate: LearningRate | NamedLearningRate | Callable[[Any], Any] | float
    twins: Sequence[Twin | NamedTwin] | Twin | NamedTwin
    batch_size: int | Literal["full"]
    gradient_noise: float
    steps: int | None
    seed: int
    dtype: Literal["float32", "float64"]
    not_finite: Literal["quarantine", "stop"]
    measure_every: int | None
    snapshot_every: int
    metrics: Sequence[Metric | NamedMetric | Callable[[Any], Any]] | Metric | NamedMetric | Callable[[Any], Any]
    running_statistics: Literal["first", "local", "mix", "recalibrate"]
    starts: Literal["mean", "own", "same"]
    pretraining: Pretraining | NamedPretraining
    loss: Loss | NamedLoss | Callable[..., Any]
    augment: Sequence[Augmentation | NamedAugmentation | Callable[[Any], Any]] | Augmentation | NamedAugmentation | Callable[[Any], Any]
    clip_norm: float
    micro_batch_size: int
    precision: Literal["bf16", "full", "tf32"]
    compile: bool
    all_reduce: bool
    plain: bool
    fair_twins: bool
    deterministic: bool
    epochs: float | None
    optimizer_state: Literal["average", "average_second_moments", "local", "mix", "mix_second_moments", "reset"]
    borrow_preconditioner: bool
    local_parameters: Sequence[str] | str
    own_tests: bool
    keep_best: str
    links: Links | NamedLinks | Sequence[Links | NamedLinks]
    network: NetworkProfile | NamedNetworkProfile | None
    attack: Attack | NamedAttack | None
    aggregation: Aggregation | NamedAggregation | None
    seconds: float | None
    early_stopping: EarlyStopping | Mapping[str, Any] | None
    fusion: Literal["always", "auto", "never"]
    lr_scaling: LrScaling | Mapping[str, Any] | str | None
    max_staleness: int | None
    rounds: int | None
    local_epochs: float | None
    evaluation: Literal["full", "light"]
    tokens: float | None
    whole_rounds: bool
    n: int | None
    lr: float | None


# Only a call with `**mapping` can supply `_unpacked`. A checker does not know its keys, so cannot check its values.
AnySettings = TypedDict("AnySettings", {"task": Any, "model": Any, "topology": Any, "algorithm": Any, "local_steps": Any, "gossip": Any, "gradient": Any, "optimizer": Any, "learning_rate": Any, "twins": Any, "batch_size": Any, "gradient_noise": Any, "steps": Any, "seed": Any, "dtype": Any, "not_finite": Any, "measure_every": Any, "snapshot_every": Any, "metrics": Any, "running_statistics": Any, "starts": Any, "pretraining": Any, "loss": Any, "augment": Any, "clip_norm": Any, "micro_batch_size": Any, "precision": Any, "compile": Any, "all_reduce": Any, "plain": Any, "fair_twins": Any, "deterministic": Any, "epochs": Any, "optimizer_state": Any, "borrow_preconditioner": Any, "local_parameters": Any, "own_tests": Any, "keep_best": Any, "links": Any, "network": Any, "attack": Any, "aggregation": Any, "seconds": Any, "early_stopping": Any, "fusion": Any, "lr_scaling": Any, "max_staleness": Any, "rounds": Any, "local_epochs": Any, "evaluation": Any, "tokens": Any, "whole_rounds": Any, "n": Any, "lr": Any}, total=False)


class RunArguments:
    """The signature of `Run`, which inherits it. The defaults are those of its fields."""

    if TYPE_CHECKING:

        @overload
        def __init__(
            self,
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
            *,
            n: int | None = None,
            lr: float | None = None,
        ) -> None: ...
        @overload
        def __init__(
            self,
            *arguments: Any,
            _unpacked: object,
            **settings: Unpack[AnySettings],
        ) -> None: ...
        def __init__(self, *arguments: Any, **settings: Any) -> None: ...
