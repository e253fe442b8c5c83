"""`GossipStrategy` makes Lightning's `Trainer` gossip in place of DDP.

Lightning comes as two packages, and each accepts only its own classes. So the classes here get their base when a
strategy is created, and this file imports neither package.
"""

from __future__ import annotations

import copy
import random
import sys
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import Tensor
from torch.optim import Optimizer

from dsgd.ensemble.kernels.draws import numpy_state
from dsgd.errors import InputError, bad_value
from dsgd.parallel.trainer_gossip import TrainerGossip, warn

if TYPE_CHECKING:
    Base = Any
else:
    Base = object

PACKAGES = {"lightning": "lightning.pytorch", "pytorch_lightning": "pytorch_lightning"}
OF_DDP_STRATEGY = (
    "accelerator",
    "parallel_devices",
    "cluster_environment",
    "checkpoint_io",
    "precision_plugin",
    "process_group_backend",
    "start_method",
)
KEY = "gossip"  # of the ranks' own states in a checkpoint
STEPS = "gossip_steps"  # in `callback_metrics`, on the way to the process that has started the ranks


class GossipStrategy(Base):  # type: ignore[misc]  # `_based` adds the true base
    """Make each rank of Lightning's `Trainer` one replica.

    Validations and checkpoints get the averaged model, which every rank holds after `fit`. Checkpoints also hold each
    rank's own state, for `ckpt_path`. The loggers get `bytes_sent` and `consensus_distance`. The attribute `gossip` is
    a `TrainerGossip`.

    Args:
        topology: The graph or mixing matrix, as in `Gossip`.
        algorithm: The decentralized algorithm, as in `Gossip`.
        local_steps: An optimizer's steps between two gossip steps.
        package: "lightning" or "pytorch_lightning", whichever has your `Trainer`. By default it is the one that is
            imported, and the first if both are.
        options: The keywords of `Gossip` other than `group`, such as `timeout`; and those of `DDPStrategy` that place
            and start the ranks, such as `process_group_backend` and `start_method`.

    Example:

        strategy = dsgd.parallel.GossipStrategy(topology="ring", local_steps=4)
        lightning.Trainer(strategy=strategy, devices=4).fit(module, loader)
    """

    def __new__(cls, *_: Any, package: str | None = None, **__: Any) -> GossipStrategy:
        return _blank(cls, _chosen(package))

    def __init__(
        self,
        topology: Any = "ring",
        algorithm: Any = "adapt_then_combine",
        local_steps: int = 1,
        *,
        package: str | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**{name: options.pop(name) for name in OF_DDP_STRATEGY if name in options})
        settings = {"topology": topology, "algorithm": algorithm, "local_steps": local_steps}
        self.gossip = TrainerGossip(settings | options)
        self._resumed: tuple[Mapping[str, Any] | None, object] | None = None  # the rank's state, and its file
        self._random: Mapping[str, Any] | None = None  # of a checkpoint, until the first mini-batch

    def __repr__(self) -> str:  # the other package's Trainer shows it when it refuses this strategy
        return f"GossipStrategy(package={self._package!r})"

    def __reduce__(self) -> tuple[Any, ...]:  # for start_method="spawn"
        return _blank, (self._without_base, self._package), self.__getstate__()

    @property
    def launcher(self) -> Any:
        """Return Lightning's launcher. With spawn or fork, the starting process gets the figures back."""
        usual = super().launcher
        return usual if usual is None or self._start_method == "popen" else _Returning(usual, self.gossip)

    def configure_ddp(self) -> None:
        """Leave the model as it is."""

    def setup(self, trainer: Any) -> None:
        """Add the callback, first, so that the user's hooks see the mean model."""
        super().setup(trainer)
        self._resumed = self._random = None
        if trainer.state.fn == "fit":
            others = [one for one in trainer.callbacks if not isinstance(one, _Events)]
            trainer.callbacks = [_based(_Events, self._package, "Callback")(), *others]

    def _begin(self) -> None:
        """Begin as late as possible: until then, callbacks may restore groups of parameters or replace optimizers."""
        if self.gossip.training:
            return
        scales = [getattr(one, "_step_supports_amp_scaling", False) for one in self.optimizers]
        self.gossip._begin(self.lightning_module, self.optimizers)
        # With this mark Lightning would neither unscale gradients nor clip them. `optimizer_step` does its work.
        for optimizer, own in zip(self.optimizers, scales, strict=True):
            optimizer._step_supports_amp_scaling = own
        if self._resumed:
            self.gossip._resume(*self._resumed)
            self._resumed = None

    def optimizer_step(self, optimizer: Optimizer, closure: Any, *args: Any, **kwargs: Any) -> Any:
        """Take the step. If a scaler skips it, take it with a gradient of 0, since the neighbours need this rank."""
        if not self.gossip.training or optimizer not in self.optimizers:
            return super().optimizer_step(optimizer, closure, *args, **kwargs)
        place, scales = self.optimizers.index(optimizer), vars(optimizer)["_step_supports_amp_scaling"]
        self.gossip._follow(place, optimizer)
        vars(optimizer)["_step_supports_amp_scaling"] = scales
        gossip = self.gossip._gossips[place]
        before = gossip.step
        result = super().optimizer_step(optimizer, closure, *args, **kwargs)
        if gossip.step == before and getattr(self.precision_plugin, "scaler", None) is not None:
            optimizer.zero_grad(set_to_none=False)
            optimizer.step()
        return result

    def on_validation_end(self) -> None:
        """Give the rank its own model back, after all callbacks."""
        self.gossip._leave_mean()

    def on_train_end(self) -> None:
        """Keep the mean model."""
        self.gossip._finish()

    def on_exception(self, exception: BaseException) -> None:
        """Stop without waiting for the other ranks."""
        self.gossip._abandon()

    def teardown(self) -> None:
        """Stop also if `fit` has found nothing to train."""
        self.gossip._finish()
        super().teardown()

    def lightning_module_state_dict(self) -> dict[str, Any]:
        """Return the state dict of the mean model, on the first rank."""
        with self.gossip.averaged():
            state = super().lightning_module_state_dict()
            return _on_cpu(state, {}, always_copy=True) if self.gossip.training and self.is_global_zero else state

    def save_checkpoint(self, checkpoint: dict[str, Any], filepath: Any, storage_options: Any = None) -> None:
        """Add every rank's own state to a checkpoint that is more than weights. It stays one file."""
        if self.gossip.training and "optimizer_states" in checkpoint:
            own = self.gossip._own_state() | {"random": _random_state(self.root_device) | self._moment()}
            if not self.is_global_zero:  # the first rank's stand in the usual places
                keys = ("optimizer_states", "lr_schedulers", type(self.precision_plugin).__qualname__)
                own["trainer"] = _on_cpu({key: checkpoint[key] for key in keys if key in checkpoint}, {})
            checkpoint[KEY] = self.gossip._ranks.collect(own, "saves a checkpoint")
        elif self.gossip.interrupted and self.world_size > 1:
            warn("checkpoint: got the first rank's own model, since an error has ended the training; expected the mean")
        super().save_checkpoint(checkpoint, filepath, storage_options)

    def _moment(self) -> dict[str, bool]:
        trainer = self.lightning_module.trainer
        return {"within_epoch": not trainer.is_last_batch, "validating": trainer.validating}

    def _repeat_random(self, moment: str) -> None:
        """Restore the generators again: on its way back into an epoch, Lightning starts loaders, which draw seeds."""
        if self._random and self._random[moment]:
            _set_random_state(self._random, self.root_device)
        self._random = None

    def load_optimizer_state_dict(self, checkpoint: dict[str, Any]) -> None:
        """Restore the rank's own optimizers and random numbers, and keep the rest for the beginning."""
        states, path = checkpoint.get(KEY), self.lightning_module.trainer.ckpt_path
        if states and len(states) != self.world_size:
            wanted = f"{self.world_size}; to begin anew from its averaged model, use load_from_checkpoint"
            raise InputError(f"checkpoint: got {path} with the states of {len(states)} ranks; expected {wanted}")
        own = states[self.global_rank] if states else None
        if own:
            checkpoint.update(own.get("trainer", {}))  # Lightning reads the schedulers from it next
            if scaler := checkpoint.get(type(self.precision_plugin).__qualname__):
                self.precision_plugin.load_state_dict(scaler)
            _set_random_state(own["random"], self.root_device)
            self._random = own["random"]
        super().load_optimizer_state_dict(checkpoint)
        self._resumed = (own, path) if own or checkpoint["global_step"] else None


class _Events(Base):  # type: ignore[misc]  # `_based` adds the true base
    """The callback of a `GossipStrategy`. A strategy's own hooks come after the user's, too late to prepare them."""

    def on_sanity_check_start(self, trainer: Any, _: Any) -> None:
        trainer.strategy._begin()

    def on_train_start(self, trainer: Any, _: Any) -> None:
        trainer.strategy._begin()

    def on_train_batch_start(self, trainer: Any, *_: Any) -> None:
        trainer.strategy._repeat_random("within_epoch")

    def on_train_epoch_end(self, trainer: Any, _: Any) -> None:
        trainer.strategy._repeat_random("validating")

    def on_train_batch_end(self, trainer: Any, module: Any, *_: Any) -> None:
        accumulates = module.automatic_optimization and trainer.fit_loop._should_accumulate()
        if trainer._logger_connector.should_update_logs and not accumulates:
            _log(trainer, trainer.fit_loop.epoch_loop._batches_that_stepped)

    def on_validation_start(self, trainer: Any, _: Any) -> None:
        trainer.strategy.gossip._enter_mean()
        if trainer.strategy.gossip.training and not trainer.sanity_checking:
            _log(trainer, trainer.fit_loop.epoch_loop._batches_that_stepped)

    def on_train_end(self, trainer: Any, _: Any) -> None:
        trainer.strategy.gossip._enter_mean()
        _log(trainer, None)
        if trainer.strategy._start_method != "popen":
            trainer.callback_metrics[STEPS] = torch.tensor(trainer.strategy.gossip.step)

    def on_exception(self, trainer: Any, _: Any, exception: BaseException) -> None:
        # All ranks stop together for SIGTERM, and can still save a whole checkpoint. Other errors may be one rank's.
        if type(exception).__name__ != "SIGTERMException":
            trainer.strategy.gossip._abandon()


class _Returning:
    """A launcher whose ranks are other processes. Of their training, `callback_metrics` come back."""

    def __init__(self, launcher: Any, gossip: TrainerGossip) -> None:
        self._launcher, self._gossip = launcher, gossip

    def __getattr__(self, name: str) -> Any:
        return getattr(self._launcher, name)

    @property  # type: ignore[misc]  # read-only is enough
    def __class__(self) -> type:  # Lightning asks `isinstance` whether predictions can come back
        return type(self._launcher)

    def launch(self, *args: Any, trainer: Any = None, **kwargs: Any) -> Any:
        result = self._launcher.launch(*args, trainer=trainer, **kwargs)
        if trainer is not None and STEPS in (found := trainer.callback_metrics):
            self._gossip._step, self._gossip._bytes_sent = int(found.pop(STEPS)), int(found["bytes_sent"])
            self._gossip._distance = float(found["consensus_distance"])
        return result


def _log(trainer: Any, step: int | None) -> None:
    """Measure on all ranks, also on those without a logger. Without a step, only `callback_metrics` get the figures."""
    figures = trainer.strategy.gossip._figures()
    trainer.callback_metrics.update({name: torch.tensor(one, dtype=torch.float64) for name, one in figures.items()})
    for logger in trainer.loggers if step is not None else ():
        logger.log_metrics(figures, step=step)


def _chosen(package: str | None) -> str:
    if package is None:
        imported = [name for name, module in PACKAGES.items() if module in sys.modules]
        package = next(iter(imported or filter(find_spec, PACKAGES)), None)
    if package not in PACKAGES:
        raise bad_value("package", package, "lightning or pytorch_lightning, installed")
    return package


@cache
def _based(kind: type, package: str, base: str) -> Any:
    """Return a subclass of one of our classes and of Lightning's `Callback` or `DDPStrategy`."""
    module = import_module(PACKAGES[package] + (".strategies" if base == "DDPStrategy" else ""))
    own = {"_package": package, "_without_base": kind, "__module__": kind.__module__}
    return type(kind.__name__, (kind, getattr(module, base)), own)


def _blank(kind: type, package: str) -> Any:
    return object.__new__(kind if "_package" in vars(kind) else _based(kind, package, "DDPStrategy"))


def _on_cpu(value: Any, seen: dict[object, Tensor], always_copy: bool = False) -> Any:
    """Return nested dicts and lists with their tensors on the CPU. Tied weights stay one tensor."""
    if isinstance(value, Tensor):
        dense = value.layout == torch.strided
        key = (value.data_ptr(), value.dtype, value.shape, value.stride()) if dense else id(value)
        if key not in seen:
            seen[key] = value.detach().to("cpu", copy=always_copy)
        return seen[key]
    if isinstance(value, dict):
        moved = copy.copy(value)  # a state dict has the versions of its layers in an attribute
        for name, one in value.items():
            moved[name] = _on_cpu(one, seen, always_copy)
        return moved
    return [_on_cpu(one, seen, always_copy) for one in value] if isinstance(value, list) else value


def _random_state(device: torch.device) -> dict[str, Any]:
    """Return the generators' states, which Lightning does not save, in types that load with `weights_only`."""
    state = {"python": random.getstate(), "numpy": numpy_state(), "cpu": torch.get_rng_state()}
    return state | ({"cuda": torch.cuda.get_rng_state(device)} if device.type == "cuda" else {})


def _set_random_state(state: Mapping[str, Any], device: torch.device) -> None:
    random.setstate(state["python"])
    np.random.set_state(state["numpy"])  # noqa: NPY002 - users' transforms draw from this one
    torch.set_rng_state(state["cpu"])
    if device.type == "cuda" and "cuda" in state:
        torch.cuda.set_rng_state(state["cuda"], device)
