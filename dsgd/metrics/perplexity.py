"""Perplexity of a language model, on its own text domain and on domains that it was not trained on.

Source: as in Sherborne et al. 2024, arXiv 2310.03646: perplexity of a token, and its macro mean zero-shot.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from statistics import fmean
from typing import TYPE_CHECKING, ClassVar

from dsgd.data import DataSet, DataSource
from dsgd.ensemble.kernels.batched_network import widest_of
from dsgd.ensemble.params import Params
from dsgd.errors import InputError, KnobError
from dsgd.metrics.accuracy import loss_and_perplexity
from dsgd.metrics.metric import Judged, Snapshot, Split, Values, check_every
from dsgd.metrics.peers import ALONE, Peers

if TYPE_CHECKING:
    from torch import nn


@dataclass(frozen=True)
class Perplexity:
    """Perplexity of a language model, also on texts that it was not trained on.

    It is exp of the plain cross-entropy per token, whatever the training loss. If a model returns its own loss without
    the logits of all positions, it is exp of that loss.

    `perplexity_WHOSE` is on the run's own text, `perplexity_of_K_WHOSE` on the K-th other one, and
    `zero_shot_perplexity_WHOSE` the mean over the others. WHOSE is mean_model or replicas_mean; values of a twin start
    with its name.

    - `others`: data sets of other texts, whose test examples are used
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    by_workers: ClassVar[bool] = True

    others: tuple[DataSource, ...] = ()
    every: int | None = None

    def __post_init__(self) -> None:
        check_every(self.every)

    def check(self, data: DataSet, module: nn.Module) -> None:
        """Raise ValueError if the loss is not a cross-entropy, or if one of the others has other inputs or classes."""
        if data.criterion != "cross_entropy":
            raise InputError(
                f"got a task whose loss is {data.criterion}; expected a cross-entropy, of which perplexity is the "
                "exp: leave it out"
            )
        for k, other in enumerate(self.others):
            found = other.load()
            if (
                found.description.classes != data.description.classes
                and data.description.encoding.reader == "characters"
            ):
                wanted = "the task's: give the task's file as `file`, and the other text as `test_file`"
                raise KnobError(f"others[{k}]", f"got a text with other characters; expected {wanted}")
            # Open classes are a lower bound each; the module's vocabulary has to hold them.
            words = max(widest_of(module), data.classes) if data.open_classes else 0
            known = found.classes == data.classes or found.classes <= words
            if found.test.shape != data.test.shape or not known:
                theirs, ours = (f"shape {of.test.shape} and {of.classes} classes" for of in (found, data))
                raise KnobError(f"others[{k}]", f"got inputs of {theirs}; expected {ours}, as the task has")

    def __call__(self, snapshot: Snapshot) -> Values:
        judged = snapshot.judged()
        splits = {"perplexity": snapshot.test}
        splits |= {f"perplexity_of_{k}": _test_of(other, snapshot.test) for k, other in enumerate(self.others)}
        values: Values = {}
        ours = {"{}_mean_model": judged.mean, "{}_replicas_mean": judged.replicas}
        for named, params in (ours | {f"{twin}_{{}}": p for twin, p in judged.twins.items()}).items():
            found = {name: _perplexity(judged, params, split, snapshot.peers) for name, split in splits.items()}
            elsewhere = [value for name, value in found.items() if name != "perplexity"]
            found |= {"zero_shot_perplexity": fmean(elsewhere)} if elsewhere else {}
            values |= {named.format(name): value for name, value in found.items()}
        return values

    def try_out(self, snapshot: Snapshot) -> Values:
        """Leave out the other texts, which `check` has compared with the run's."""
        return replace(self, others=())(snapshot)


def _perplexity(judged: Judged, params: Params, split: Split, peers: Peers) -> float:
    """Return the mean over the rows of `params`."""
    _, perplexities = loss_and_perplexity(judged.network, params, split, peers if params is judged.mean else ALONE)
    if params is judged.replicas:
        perplexities = peers.joined(perplexities)
    return float(perplexities.mean())


def _test_of(source: DataSource, like: Split) -> Split:
    import torch

    test = source.load().test
    return Split(torch.from_numpy(test.x).to(like.x), torch.from_numpy(test.y).to(like.y))
