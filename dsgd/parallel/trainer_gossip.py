"""The gossip of a trainer that owns the loop: when it begins and ends, the mean model, and a rank's own state."""

from __future__ import annotations

import inspect
import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.optim import Optimizer

from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.parallel.buffers import saved_buffers
from dsgd.parallel.gossip import Gossip, Replaced
from dsgd.parallel.ranks import ALONE, Ranks
from dsgd.parallel.survey import survey

# A trainer evaluates and saves with all of its ranks, so they all gossip.
OPTIONS = [name for name in inspect.signature(Gossip).parameters if name not in ("model", "optimizer", "group")]


class TrainerGossip:
    """The gossip of a trainer, which `use_gossip` returns and `GossipStrategy.gossip` holds.

    During training, all ranks call `consensus_distance` and `averaged` together. After training, every rank holds the
    averaged model, the values are those of the last step, and no call needs another rank.

    Attributes:
        training: True while the trainer trains.
        step: The number of steps that the first optimizer has taken.
        bytes_sent: The bytes that all ranks have sent in their steps.

    Example:

        gossip = dsgd.parallel.use_gossip(trainer, topology="ring")
        trainer.train()
        print(gossip.bytes_sent, gossip.consensus_distance())
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        if unknown := [name for name in options if name not in OPTIONS]:
            raise bad_value(unknown[0], options[unknown[0]], f"only the options {', '.join(OPTIONS)}")
        self._options = dict(options)
        self._gossips: list[Gossip] = []  # one for each optimizer, during a training
        self._own: Replaced = []
        self._depth = 0  # of the blocks in which the model is the mean
        self._step, self._bytes_sent, self._distance = 0, 0, 0.0
        self.interrupted = False  # True if an error has ended the last training, and each rank has kept its own model

    @property
    def training(self) -> bool:
        """Return True between the beginning of a training and its end."""
        return bool(self._gossips)

    @property
    def step(self) -> int:
        """Return the number of steps that the first optimizer has taken."""
        return self._gossips[0].step if self.training else self._step

    @property
    def bytes_sent(self) -> int:
        """Return the bytes that the steps of all ranks have sent, as docs/reference/cost-model.md defines them."""
        return sum(one.bytes_sent for one in self._gossips) if self.training else self._bytes_sent

    def consensus_distance(self) -> float:
        """Return the root mean square distance of the ranks' own parameters from their mean."""
        if self.training and not self._depth:
            self._distance = math.hypot(*(one.consensus_distance() for one in self._gossips))
        return self._distance

    @contextmanager
    def averaged(self) -> Iterator[None]:
        """Return a context manager in which the model is the averaged model.

        Leaving the block restores the rank's replica. Blocks may nest.
        """
        try:
            self._enter_mean()
            yield
        finally:
            self._leave_mean()

    # All that follows is for the two trainers' files.

    @property
    def _ranks(self) -> Ranks:
        return self._gossips[0]._ranks

    def _figures(self) -> dict[str, float]:
        return {"bytes_sent": self.bytes_sent, "consensus_distance": self.consensus_distance()}

    def _begin(self, model: nn.Module, optimizers: Sequence[Optimizer]) -> None:
        self._abandon()
        if not dist.is_initialized() or dist.get_world_size() == 1:
            warn("topology: got one process, which has nobody to gossip with; expected several ranks, as of torchrun")
        for optimizer in optimizers:
            self._gossips.append(self._new(model, optimizer, len(self._gossips)))
        self.interrupted, self._distance = False, 0.0

    def _new(self, model: nn.Module, optimizer: Optimizer, place: int) -> Gossip:
        options = dict(self._options)
        if self.training:  # the first Gossip has made the start; one model stays one by a copy
            options["starts"] = "same" if self._centralized else "own"
        if place:  # the first mixes the buffers
            options["running_statistics"] = "local"
        if not dist.is_initialized() or dist.get_world_size() == 1:
            options |= {"topology": "complete", "links": "reliable", "group": ALONE}
        return Gossip(model, optimizer, **options)

    @property
    def _centralized(self) -> bool:
        return self._gossips[0]._steps.centralized

    def _follow(self, place: int, optimizer: Optimizer) -> None:
        """Go on with other parameters, if a callback has frozen or unfrozen some of this optimizer's."""
        old = self._gossips[place]
        if not old._replica.has_changed():
            return
        progress = old._progress()
        if progress["memory"]:
            wanted = "the same throughout, since the algorithm has a memory of each; adapt_then_combine has none"
            raise KnobError("optimizer", f"got other parameters to train; expected {wanted}")
        old.close()
        self._gossips[place] = new = self._new(old._replica.model, optimizer, place)
        new._continue_from(progress)

    def _enter_mean(self) -> None:
        # Lightning validates in inference mode, whose tensors a later step could not write into.
        with torch.inference_mode(False):
            self.consensus_distance()
            self._depth += 1
            if self._depth == 1 and self.training:
                self._gossips[0]._take_mean(self._own)  # it finds the other optimizers' parameters too

    def _leave_mean(self) -> None:
        self._depth = max(self._depth - 1, 0)
        if not self._depth and self._own:
            own, self._own = self._own, []
            with torch.inference_mode(False):
                self._gossips[0]._give_back(own)

    def _finish(self) -> None:
        """Leave the mean model on every rank, and close."""
        if not self.training:
            return
        first, was_mean = self._gossips[0], self._depth > 0
        self._enter_mean()
        # A hook may have put weights of the rank's own into the mean model, as a moving average does.
        found = survey(self._ranks, dict(first._replica.model.named_parameters()), "ends") if was_mean else {}
        if not all(one.equal for one in found.values()):
            first.average()
        self._own = []
        for one in self._gossips:
            one.close()
        self._forget()

    def _abandon(self) -> None:
        """End a training after an error. No other rank is asked, so this one keeps its own model."""
        if self.training:
            self._depth, self.interrupted = 0, True
            self._leave_mean()
            for one in self._gossips:
                one._abandon()
            self._forget()

    def _forget(self) -> None:
        self._step, self._bytes_sent = self.step, self.bytes_sent
        self._gossips, self._depth = [], 0

    def _own_state(self) -> dict[str, Any]:
        """Return what this rank needs beside the mean model, with tensors on the CPU. A frozen body is left out."""
        model = self._gossips[0]._replica.model
        with self.averaged():
            named = _tensors_of(model)
            own = {
                id(tensor): (part if tensor.is_complex() else part.real).to(tensor.dtype)
                for row, tensors in self._own
                for tensor, part in zip(tensors, row.layout.leaves(row.matrix[0]).values(), strict=True)
            }
            # Some tensors have no mean, and the checkpoint of an adapter lacks the counters of its base.
            found = survey(self._ranks, {name: one for name, one in named.items() if id(one) not in own}, "saves")
            rest = {name for name, one in found.items() if not one.equal}.union(running_statistics(model))
            kept = {name: own.get(id(one), one) for name, one in named.items() if id(one) in own or name in rest}
            tensors = _copied(kept)
        progress = [one._progress() for one in self._gossips]
        progress = [one | {"memory": one["memory"] and _copied(one["memory"])} for one in progress]
        return {"tensors": tensors, "progress": progress}

    def _resume(self, state: Mapping[str, Any] | None, path: object) -> None:
        """Continue from `_own_state`, after the trainer has loaded the mean model. A checkpoint may have none."""
        have = self._ranks.gather(state is not None, "looks for its state")
        if not any(have):
            warn(
                f"checkpoint: got {path} without the ranks' own states; expected one that was saved in full during "
                "gossip. All ranks continue from its model, and the gossip begins anew"
            )
            return
        if state is None or not all(have):
            wanted = f"one of {len(have)} ranks, which each rank can read"
            raise InputError(f"checkpoint: got {path} without the state of rank {have.index(False)}; expected {wanted}")
        for one, progress in zip(self._gossips, state["progress"], strict=True):
            one._check_own(progress)
        model = self._gossips[0]._replica.model
        named = _tensors_of(model)
        for name, saved in state["tensors"].items():
            if name in named and named[name].shape == saved.shape:
                named[name].detach().copy_(saved)
            else:  # a buffer that is set late, or has a length of its own on each rank
                layer, _, last = name.rpartition(".")
                setattr(model.get_submodule(layer), last, saved.to(self._gossips[0]._replica.device))
        for one, progress in zip(self._gossips, state["progress"], strict=True):
            one._continue_from(progress)


def _tensors_of(model: nn.Module) -> dict[str, Tensor]:
    named = dict(model.named_parameters()) | saved_buffers(model)
    return {name: one for name, one in named.items() if one is not None}


def _copied(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    return {name: one.detach().to("cpu", copy=True) for name, one in tensors.items()}


def warn(sentence: str) -> None:
    """Warn from within a trainer, where no frame is the user's."""
    warnings.warn(sentence, RuntimeWarning, stacklevel=2)
