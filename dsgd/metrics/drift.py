"""Test-time adaptation: accuracy of the mean model on a stream with drift and new classes, without labels.

This is our interpretation of an abstract, that of Yu, Lu & Zhang 2025, arXiv 2506.05736. It uses
`dsgd.gradients.online_adaptation`.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, replace
from statistics import fmean
from typing import TYPE_CHECKING, ClassVar, Literal

import numpy as np

import topologies
from dsgd.data.derived.drift import DRIFTS
from dsgd.data.derived.stream import Session, Stream
from dsgd.data_arrays.examples import DataSet, Examples, Inputs, Labels
from dsgd.ensemble.kernels.module_copies import copied, embeds_tokens
from dsgd.errors import InputError, bad_value, check_least
from dsgd.gradients.gradient import check_choice
from dsgd.gradients.rsgs import Rsgs
from dsgd.metrics.metric import Snapshot, Split, Values, check_every

if TYPE_CHECKING:
    from pathlib import Path

    import numpy.typing as npt
    from torch import Tensor, nn

    from dsgd.gradients.online_adaptation import Gossiping, Prototypes

Method = Literal["frozen", "tent", "sar", "rsgs"]
Statistics = Literal["batch", "source"]
Marks = dict[str, float | None]

EXAMPLES_AT_ONCE = 2048
TINY = 1e-12


@dataclass(frozen=True)
class Drift:
    """Accuracy of the averaged model on a test stream with drift and new classes, as `LABEL_accuracy`.

    The data need `emerging_classes`. Each session adds one class, and streams test examples with noise, contrast,
    rotation or brightness as drift, in turn. Outputs are 16 times the cosine between the inputs of the last linear
    layer and a class's prototype. The prototype is the mean of the training examples, or of `shots` test examples that
    are not streamed.

    Values are means over sessions of the predictions before each adaptation: `accuracy` for all classes, `base` for
    those trained on, `new` for the new ones, and `harmonic`, the harmonic mean of the latter two. `sessions` are the
    accuracies of the sessions, and `kept` is the share of confident examples. The stream depends on the run's seed, not
    on the method.

    - `label`: the start of the column names, so that a run can have several of these metrics
    - `method`: how the normalisation layers adapt to each batch: not at all ("frozen"), or by SGD on entropies ("tent",
      "sar" or "rsgs")
    - `statistics`: normalise by the batch's own statistics ("batch") or the running ones ("source")
    - `calibration`: the strength of the calibration of new prototypes, in [0, 1]
    - `lr`, `momentum`: the settings of SGD
    - `rho`, `alpha`, `margin`: the parameters of the gradient method `rsgs`; sar has no alpha, tent none of them
    - `reset`: the average entropy below which the adaptation starts anew; 0 never resets
    - `replicas`, `graph`: the number of learners, each with its part of a batch, and the graph of their gossip, or
      "none"
    - `shots`, `drifted_shots`: the number of labelled examples of a new class, and if they drift too
    - `batch_size`, `examples`: the examples of a batch, and at most of a session
    - `noise`, `contrast`, `rotation`, `brightness`: the strength of each drift; `rotation` is in degrees
    - `every`: steps between measurements (0: only at the end; None: the run's `measure_every`)
    """

    label: str = "drift"
    method: Method = "frozen"
    statistics: Statistics = "batch"
    calibration: float = 0.3
    lr: float = 0.002
    momentum: float = 0.9
    rho: float = 0.05
    alpha: float = 0.1
    margin: float = 0.4
    reset: float = 0.0
    replicas: int = 1
    graph: str = "ring"
    shots: int = 5
    drifted_shots: bool = False
    batch_size: int = 64
    examples: int = 1920
    noise: float = 0.2
    contrast: float = 0.49
    rotation: float = 16.0
    brightness: float = 0.3
    every: int | None = 0

    apart: ClassVar[tuple[str, ...]] = ("label",)

    def __post_init__(self) -> None:
        check_every(self.every)
        check_choice("method", self.method, Method)
        check_choice("statistics", self.statistics, Statistics)
        check_least(self, lr=0, rho=0, alpha=0, margin=0, reset=0)
        if not re.fullmatch(r"[a-z][a-z0-9_]*", self.label):
            raise bad_value("label", self.label, "small letters, digits and _, beginning with a letter")
        for name in ("calibration", "momentum"):
            if not 0 <= getattr(self, name) <= 1:
                raise bad_value(name, getattr(self, name), "0 to 1")
        for name in ("replicas", "shots", "batch_size", "examples"):
            if getattr(self, name) < 1:
                raise bad_value(name, getattr(self, name), "at least 1")
        if self.batch_size % self.replicas or self.batch_size < 2 * self.replicas:
            of = f"a multiple of replicas, {self.replicas}, with at least two examples for each"
            raise bad_value("batch_size", self.batch_size, of)
        if self._gossips and topologies.sums_of(topologies.Topology(self.graph, self.replicas)) != "both":
            raise bad_value("graph", self.graph, "an undirected or a regular graph, whose gossip averages")

    def check(self, data: DataSet, module: nn.Module) -> None:
        """Raise ValueError without new classes, with too few examples for a session, or nothing to adapt."""
        import torch
        from torch import nn

        from dsgd.gradients.online_adaptation import Csfa, Prototypes
        from dsgd.models.cosine import with_output

        classifies = data.criterion == "cross_entropy" and data.targets == "classes"
        known = _known(data.train.inspected_labels.ravel(), data.test.y.ravel(), classifies)
        if not known:
            raise InputError(
                "got data without new classes in the test examples; expected some, such as task emerging_classes"
            )
        if embeds_tokens(module):
            raise InputError(
                "got tokens, which drift cannot shift little by little; expected inputs that are numbers: leave "
                "drift out"
            )
        for _ in self._stream(known, (0.0, 1.0)).sessions(data.test, 0):
            pass
        if self.method != "frozen":
            features = with_output(copied(module), lambda last: nn.Identity())
            Csfa(Prototypes(features, torch.zeros(known, 1)), self._gradient())

    def __call__(self, snapshot: Snapshot) -> Values:
        if not _known_to(snapshot):
            return {}
        found: list[Marks] = []
        learners = self.learners(snapshot)
        for session in self.stream(snapshot).sessions(_examples(snapshot.test), snapshot.seed):
            found.append(_marks(learners, session, snapshot))
        return {f"{self.label}_{name}": value for name, value in _summary(found).items()}

    def try_out(self, snapshot: Snapshot) -> Values:
        """Learn a new class and adapt to one batch. Two examples make no stream, so their labels are invented."""
        x, y = snapshot.train.x[[0, -1]], snapshot.train.y
        train, test = Split(x, y.new_tensor([0, 1])), Split(x[[0, 1, 1]], y.new_tensor([0, 1, 2]))
        learners = self.learners(replace(snapshot, train=train, test=test))
        learners.learn(x, y.new_tensor([2, 2]))
        learners.adapt(x[[0, 1] * self.replicas])
        return {}

    def stream(self, snapshot: Snapshot) -> Stream:
        """Return the stream, which depends on the run's seed and not on the method."""
        x = snapshot.test.x[:]
        within = float(x.min()), float(x.max())
        return self._stream(_known_to(snapshot), within)

    def _stream(self, known: int, within: tuple[float, float]) -> Stream:
        strengths = {name: getattr(self, name) for name in DRIFTS}
        return Stream(strengths, known, self.shots, self.batch_size, self.examples, within, self.drifted_shots)

    def learners(self, snapshot: Snapshot) -> Gossiping:
        """Return copies of the mean model, each with its own layers to adapt."""
        import torch

        from dsgd.gradients.online_adaptation import Csfa, Frozen, Gossiping

        start = classifier(snapshot)
        start.train(self.statistics == "batch")
        copies = [copied(start) for _ in range(self.replicas)]
        w = torch.from_numpy(self._w())
        if self.method == "frozen":
            return Gossiping([Frozen(copy, self.calibration) for copy in copies], w)
        knobs = self._gradient(), self.lr, self.momentum, self.calibration, self.reset
        return Gossiping([Csfa(copy, *knobs) for copy in copies], w)

    def files(self) -> tuple[Path, ...]:
        """Return the graph file for the replicas' gossip, if any."""
        return topologies.Topology(self.graph, self.replicas).files() if self._gossips else ()

    def _gradient(self) -> Rsgs:
        if self.method == "tent":
            return Rsgs(rho=0.0, alpha=0.0, margin=math.inf)
        return Rsgs(self.rho, self.alpha if self.method == "rsgs" else 0.0, self.margin)

    @property
    def _gossips(self) -> bool:
        return self.replicas > 1 and self.graph != "none"

    def _w(self) -> npt.NDArray[np.float64]:
        if not self._gossips:
            return np.eye(self.replicas)
        return topologies.Topology(self.graph, self.replicas).matrix().sparse().toarray()


def classifier(snapshot: Snapshot) -> Prototypes:
    """Return the mean model without its last linear layer, with the training classes' mean directions as prototypes."""
    import torch
    from torch import nn
    from torch.nn.functional import normalize

    from dsgd.gradients.online_adaptation import Prototypes
    from dsgd.models.cosine import with_output

    judged = snapshot.judged()
    module = judged.network.module_at(judged.mean.matrix[0], snapshot.train.x[:2])
    features = with_output(module, lambda last: nn.Identity())
    with torch.no_grad():
        found = torch.cat([normalize(features(x), dim=1) for x in snapshot.train.x[:].split(EXAMPLES_AT_ONCE)])
    means = [found[snapshot.train.y == label].mean(dim=0) for label in range(_known_to(snapshot))]
    return Prototypes(features, torch.stack(means))


def _known_to(snapshot: Snapshot) -> int:
    return _known(snapshot.train.y.cpu().numpy(), snapshot.test.y.cpu().numpy(), snapshot.network.classifies)


def _known(train: Labels, test: Labels, classifies: bool) -> int:
    """Return the number of classes trained on, if others occur in the test split alone; else 0."""
    known, held_out = np.unique(train).tolist(), np.unique(test).tolist()
    emerge = classifies and known == held_out[: len(known)] != held_out
    return len(known) if emerge and known == list(range(len(known))) else 0


def _examples(split: Split) -> Examples:
    return Examples(split.x[:].cpu().numpy(), split.y.cpu().numpy())


def _marks(learners: Gossiping, session: Session, snapshot: Snapshot) -> Marks:
    """Return accuracies on a session's examples, on all, trained and new classes, and the share of confident ones."""
    import torch

    def there(x: Inputs) -> Tensor:
        return torch.from_numpy(x).to(snapshot.test.x.device, snapshot.test.x.dtype)

    learners.learn(there(session.shots.x), torch.from_numpy(session.shots.y).to(snapshot.test.y))
    right, kept = [], []
    for batch in session.batches:
        right.append(learners.adapt(there(batch.x)).cpu().numpy() == batch.y)
        kept.append(learners.kept)
    hits, base = np.concatenate(right), np.concatenate([batch.y for batch in session.batches]) < _known_to(snapshot)
    parts = {"accuracy": hits, "base": hits[base], "new": hits[~base], "kept": np.array(kept)}
    return {name: float(part.mean()) if len(part) else None for name, part in parts.items()}


def _summary(sessions: list[Marks]) -> Values:
    """Return means over the sessions that have a value, and the accuracy of each."""
    found = {name: [v for session in sessions if (v := session[name]) is not None] for name in sessions[0]}
    means = {name: fmean(values) if values else None for name, values in found.items()}
    base, new = means["base"], means["new"]
    harmonic = None if base is None or new is None else 2 * base * new / max(base + new, TINY)
    return {**means, "harmonic": harmonic, "sessions": list(found["accuracy"])}
