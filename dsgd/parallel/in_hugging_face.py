"""`use_gossip` makes a `transformers.Trainer` gossip in place of DDP.

A callback would not do: it cannot keep DDP away, and hears of an evaluation or a checkpoint only afterwards. A subclass
would shut out those of others, such as TRL's. So methods of the one trainer are wrapped.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError, safe_open
from torch.nn.parallel import DistributedDataParallel

from dsgd.errors import InputError, KnobError
from dsgd.parallel.trainer_gossip import TrainerGossip, warn
from dsgd.storage.hashes import HASH_ENTRY, check_hash, damaged, embed_hash
from dsgd.storage.manifest import file_digest
from dsgd.storage.shards import write_whole

VERSIONS = "transformers 4.57 to 5.27"
STATE = "gossip.safetensors"
PREPARED = "_is_accelerate_prepared"  # a mark that belongs on DDP: no later trainer would wrap a model that has it
Method = Callable[..., Any]


def use_gossip(
    trainer: Any, topology: Any = "ring", algorithm: Any = "adapt_then_combine", local_steps: int = 1, **options: Any
) -> TrainerGossip:
    """Make each rank of a `transformers.Trainer` one replica.

    All ranks call it, before `trainer.train()`. Evaluations and checkpoints get the averaged model, which every rank
    holds after training. Checkpoints also hold each rank's own state, for `resume_from_checkpoint`. The logs get
    `bytes_sent` and `consensus_distance`.

    Args:
        trainer: A `transformers.Trainer`, or an instance of a subclass.
        topology: The graph or mixing matrix, as in `Gossip`.
        algorithm: The decentralized algorithm, as in `Gossip`.
        local_steps: The optimizer's steps between two gossip steps.
        options: The keywords of `Gossip` other than `group`, such as `timeout`.

    Returns:
        A `TrainerGossip`, which reports the traffic and the consensus distance.

    Raises:
        ValueError: An option is unknown, the version of transformers is not supported, or the trainer shards the
            model, as with FSDP and DeepSpeed.

    Example:

        trainer = transformers.Trainer(model, args, train_dataset=train)
        dsgd.parallel.use_gossip(trainer, topology="ring", local_steps=4)
        trainer.train()
    """
    gossip = TrainerGossip({"topology": topology, "algorithm": algorithm, "local_steps": local_steps, **options})
    _check(trainer)
    hooks, events = _Hooks(trainer, gossip), trainer.callback_handler
    wrapped = (
        (trainer.accelerator, "prepare_model", hooks.prepare_model),
        (trainer, "train", hooks.train),
        (trainer, "_load_optimizer_and_scheduler", hooks.load_own),
        (trainer, "_load_scaler", hooks.load_own),
        (events, "on_train_begin", hooks.begin),
        (events, "on_step_end", hooks.check_step),
        (trainer, "_maybe_log_save_evaluate", hooks.measure),
        (trainer, "log", hooks.log),
        (trainer, "evaluate", hooks.with_mean),
        (trainer, "predict", hooks.with_mean),
        (trainer, "_save_checkpoint", hooks.save_checkpoint),
        (events, "on_save", hooks.with_mean),
        (trainer, "save_model", hooks.save_model),
        (trainer, "_load_best_model", hooks.finish),
        (events, "on_train_end", hooks.finish),
    )
    needed = [*wrapped, (trainer, "_get_output_dir", None), (trainer.args, "average_tokens_across_devices", None)]
    if missing := [name for owner, name, _ in needed if not hasattr(owner, name)]:
        raise KnobError("trainer", f"got one without {', '.join(missing)}; expected a Trainer of {VERSIONS}")
    if isinstance(trainer.model_wrapped, DistributedDataParallel):  # of an earlier training
        trainer.model_wrapped = trainer.model
    for owner, name, around in wrapped:
        _wrap(owner, name, around)
    trainer._gossips = True
    return gossip


def _check(trainer: Any) -> None:
    if not {"accelerator", "callback_handler"} <= getattr(trainer, "__dict__", {}).keys():
        wanted = "a transformers.Trainer; Lightning's takes strategy=dsgd.parallel.GossipStrategy()"
        raise KnobError("trainer", f"got {type(trainer).__name__}; expected {wanted}")
    if vars(trainer).get("_gossips"):
        raise KnobError("trainer", "got one that gossips already; expected one call of use_gossip")
    kind = trainer.accelerator.distributed_type.value
    parallelism = getattr(trainer.accelerator, "parallelism_config", None)
    sharding = {
        "FSDP": trainer.is_fsdp_enabled or trainer.args.fsdp,
        "DeepSpeed": trainer.is_deepspeed_enabled,
        "a model that is split over ranks": vars(trainer).get("is_distributed_loading_by_transformers")
        or (parallelism and parallelism.total_size > parallelism.dp_replicate_size),
        kind: kind != "NO" and not kind.startswith("MULTI_"),
    }
    if used := [name for name, on in sharding.items() if on]:
        raise KnobError("trainer", f"got one with {used[0]}; expected a whole model on each rank, as for DDP")
    if trainer.accelerator.num_processes == 1 and (ranks := int(os.environ.get("WORLD_SIZE", 1))) > 1:
        wanted = "one that shares the data among them; without GPUs, pass use_cpu=True to TrainingArguments"
        raise KnobError("trainer", f"got one that runs alone in each of {ranks} ranks; expected {wanted}")


def _wrap(owner: Any, name: str, around: Method) -> None:
    """Make a method of this one object call `around`, with the usual method as the first argument."""
    usual = getattr(owner, name)
    setattr(owner, name, wraps(usual)(lambda *args, **kwargs: around(usual, *args, **kwargs)))


class _Hooks:
    """What stands around the trainer's methods."""

    def __init__(self, trainer: Any, gossip: TrainerGossip) -> None:
        self.trainer, self.gossip = trainer, gossip
        self._checkpoint: str | None = None  # from which the training continues
        self._counts_all_tokens = getattr(trainer.args, "average_tokens_across_devices", False)
        self._measured: dict[str, float] = {}
        self._measured_at = self._last_step = -1

    def prepare_model(self, usual: Method, model: Any, device_placement: Any = None, **options: Any) -> Any:
        if model is not self.trainer.model:
            return usual(model, device_placement, **options)
        prepared: Any = usual(model, device_placement, evaluation_mode=True)  # autocast and compilation, but no DDP
        prepared.__dict__.pop(PREPARED, None)
        return prepared

    def train(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        self._checkpoint, self._measured_at = None, -1
        self._counts_all_tokens = self.trainer.args.average_tokens_across_devices
        try:
            return usual(*args, **kwargs)
        finally:
            self.gossip._abandon()
            self.trainer.model.__dict__.pop(PREPARED, None)
            self.trainer.args.average_tokens_across_devices = self._counts_all_tokens

    def load_own(self, usual: Method, checkpoint: str | None) -> None:
        """Let the trainer read the rank's own optimizer, scheduler or scaler. The first rank's are the usual ones."""
        self._checkpoint = checkpoint
        own = self._folder(checkpoint) if checkpoint and self.trainer.args.process_index else None
        usual(str(own) if own and (own / STATE).is_file() else checkpoint)

    def begin(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        trainer, gossip = self.trainer, self.gossip
        # Only the inner optimizer shows its kind, and can take the step that a scaler would skip on one rank.
        optimizer, wrappers = trainer.optimizer, []
        while type(optimizer).__name__ == "AcceleratedOptimizer":
            wrappers.append(optimizer)
            optimizer = optimizer.optimizer
        gossip._begin(trainer.model, [optimizer])
        for wrapper in wrappers:  # with a scaler it has kept the inner `step`, and reads it anew when unpickled
            wrapper.__setstate__({})
        if self._checkpoint:
            gossip._resume(_read(self._folder(self._checkpoint) / STATE), self._checkpoint)
        # A count of all ranks' tokens would make every step wait for all, and scale each loss by its share of them.
        trainer.args.average_tokens_across_devices = self._counts_all_tokens and gossip._centralized
        self._last_step = gossip.step
        return usual(*args, **kwargs)

    def check_step(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        if self.gossip.step == self._last_step:
            wanted = "one whose step() changes the weights, unlike LOMO, and that stays the trainer's throughout"
            raise KnobError("optimizer", f"got a training step that passed the gossip by; expected {wanted}")
        self._last_step = self.gossip.step
        return usual(*args, **kwargs)

    def measure(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        """Measure where all ranks are sure to come: a script may call `log` on one of them."""
        control = self.trainer.control
        if (control.should_log or control.should_training_stop) and self._measured_at != self.gossip.step:
            self._measured, self._measured_at = self.gossip._figures(), self.gossip.step
        return usual(*args, **kwargs)

    def log(self, usual: Method, logs: dict[str, float], *args: Any, **kwargs: Any) -> Any:
        if self.gossip.training and self._measured_at == self.gossip.step:
            logs.update(self._measured)
        return usual(logs, *args, **kwargs)

    def with_mean(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        with self._mean():
            return usual(*args, **kwargs)

    @contextmanager
    def _mean(self) -> Iterator[None]:
        """Let the block see what it would under DDP: one model, and the user's own arguments."""
        args, gossip = self.trainer.args, self.gossip
        before = args.average_tokens_across_devices
        with gossip.averaged():
            if gossip.training:
                self._measured, self._measured_at = gossip._figures(), gossip.step
                args.average_tokens_across_devices = self._counts_all_tokens
            try:
                yield
            finally:
                args.average_tokens_across_devices = before

    def save_checkpoint(self, usual: Method, model: Any, trial: Any, *args: Any, **kwargs: Any) -> None:
        trainer = self.trainer
        with self._mean():
            if self.gossip.training and not trainer.args.save_only_model:
                checkpoint = Path(trainer._get_output_dir(trial=trial), f"checkpoint-{trainer.state.global_step}")
                self._save_own(self._folder(checkpoint))
                # The first rank completes this checkpoint and deletes older ones only when all have written.
                self.gossip._ranks.meet(range(self.gossip._ranks.n), "has saved its state")
            usual(model, trial, *args, **kwargs)

    def _save_own(self, folder: Path) -> None:
        trainer, state = self.trainer, self.gossip._own_state()
        folder.mkdir(parents=True, exist_ok=True)
        if trainer.args.process_index:
            parts = {"optimizer": trainer.optimizer, "scheduler": trainer.lr_scheduler}
            for name, part in (parts | {"scaler": trainer.accelerator.scaler}).items():
                if part is not None:
                    torch.save(part.state_dict(), folder / f"{name}.pt")
        _write(state, folder / STATE)

    def _folder(self, checkpoint: str | Path) -> Path:
        return Path(checkpoint, "gossip", f"rank-{self.trainer.args.process_index}")

    def save_model(self, usual: Method, *args: Any, **kwargs: Any) -> None:
        """Take no mean here: scripts often call this on the first rank alone, which would wait for the others."""
        gossip = self.gossip
        if self.trainer.args.world_size > 1 and (gossip.interrupted or (gossip.training and not gossip._depth)):
            remedy = "during a training, all ranks can enter `with gossip.averaged():` first"
            warn(f"save_model: got the rank's own model, since the training is not finished; for the mean {remedy}")
        usual(*args, **kwargs)

    def finish(self, usual: Method, *args: Any, **kwargs: Any) -> Any:
        self.gossip._finish()
        self.trainer.args.average_tokens_across_devices = self._counts_all_tokens
        return usual(*args, **kwargs)


def _write(state: Mapping[str, Any], path: Path) -> None:
    (progress,) = state["progress"]
    parts = {"model": state["tensors"], "memory": progress["memory"] or {}}
    tensors = {f"{part}/{name}": one.contiguous() for part, named in parts.items() for name, one in named.items()}
    rest = progress | {"memory": None if progress["memory"] is None else {}}
    hashes = {file.name: file_digest(file) for file in sorted(path.parent.glob("*.pt"))}
    write_whole(tensors, path, HASH_ENTRY | hashes | {"progress": json.dumps(rest)})
    embed_hash(path)


def _read(path: Path) -> dict[str, Any] | None:
    if not path.is_file():
        return None
    try:
        with safe_open(path, "pt") as file:
            metadata = file.metadata()
            progress = json.loads(metadata["progress"])
            parts: dict[str, Any] = {"model": {}, "memory": progress["memory"]}
            for key in file.keys():  # noqa: SIM118 - it is no mapping
                part, _, name = key.partition("/")
                parts[part][name] = file.get_tensor(key)
    except (SafetensorError, KeyError, TypeError, ValueError) as error:
        raise InputError(f"checkpoint: got {path}, which is damaged ({error}); expected a rank's state") from error
    check_hash(path)
    for other in path.parent.glob("*.pt"):
        if other.name in metadata and metadata[other.name] != file_digest(other):
            raise damaged(other, "its SHA-256 differs")
    return {"tensors": parts["model"], "progress": [progress]}
