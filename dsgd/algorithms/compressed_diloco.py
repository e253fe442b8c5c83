"""DiLoCo and Streaming DiLoCo with compressed outer steps.

Thérien et al. 2025, arXiv 2505.23725, and Douillard et al. 2025, arXiv 2501.18512. Replicas send their changes, not
their parameters as in `diloco`, so every replica must receive every message.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from dsgd.algorithms.algorithm import Facts, Step
from dsgd.algorithms.error_feedback import NEEDS, average_compressed, check_feedback
from dsgd.algorithms.streaming_diloco import StreamingDiloco, fragments_of
from dsgd.ensemble.params import Layout, Params, as_rows
from dsgd.ensemble.state import Memory, State
from dsgd.gossip.compression import Compressor, Quantized


@dataclass(frozen=True)
class CompressedDiloco(StreamingDiloco):
    """DiLoCo or Streaming DiLoCo with compressed pseudo-gradients and error feedback.

        initially:
            s = w    # slow (outer) parameters
            m = 0    # outer momentum buffer
            e = 0    # compression error
            P = H / fragments    # steps between gossip steps
        in each step:
            g = grad(w)
            w = w + u(g)
            f = fragment(floor(t / P) mod fragments)
            if (t + 1 + delay) mod P == 0:
                x = w[f]    # the fragment in flight
            if (t + 1) mod P == 0:    # a gossip step
                e[f] = decay e[f] + s[f] - x
                q = Q(e[f])    # the message
                e[f] = e[f] - q
                delta = mean(q)    # pseudo-gradient
                m[f] = momentum m[f] + delta
                s[f] = s[f] - outer_lr (delta + momentum m[f])
                w[f] = keep w[f] + (1 - keep) s[f]

    Thérien et al. 2025, arXiv 2505.23725. It needs the complete graph. With the compressor `identity` it is diloco, or
    streaming_diloco if it has several fragments or a delay. With momentum 0 it takes sparse_loco's step.

    - `fragments`: the number of fragments; `fragment(k)` is as in streaming_diloco, and one fragment is the whole model
    - `delay`: a fragment is sent so many steps before its outer step
    - `keep`: the fraction of the local model that an outer step leaves
    - `compressor`: Q; by default two bits per parameter, in blocks of 128
    - `decay`: the fraction of the error e that enters the next round; 0 is no error feedback
    - `outer_lr`: the learning rate of the outer step
    - `momentum`: the momentum of the outer step
    """

    fragments: int = 1
    # With one range for the whole vector, two bits would round nearly all numbers to 0.
    compressor: Compressor = field(default_factory=lambda: Quantized(block=128))
    decay: float = 0.9

    name = "compressed_diloco"
    facts = Facts("Thérien et al. 2025, arXiv 2505.23725", "the complete graph, every message", "compressed", memory=3)
    needs = NEEDS

    def __post_init__(self) -> None:
        super().__post_init__()
        check_feedback(self.compressor, self.decay)

    def init(self, p: Params) -> Memory:
        memory = super().init(p)
        return {**memory, **{f"error_{k}": memory[f"momentum_{k}"].clone() for k in range(self.fragments)}}

    def _mean_change(self, state: State, k: int, slow: Params, sent: Params, step: Step) -> tuple[State, Params]:
        # A compressor may treat each tensor by itself, so it needs the fragment's layout.
        whole = state.params.layout
        columns = fragments_of(whole, self.fragments)[k]
        shapes = {name: shape for name, (at, _, shape) in whole.spans.items() if columns.start <= at < columns.stop}
        slow = Params(slow.matrix, Layout(tuple(shapes), tuple(shapes.values())))
        # Neither s nor e changes during the delay, so this is the message that would have left before it.
        error = as_rows(state.memory["algorithm"][f"error_{k}"])
        delta, error = average_compressed(self.compressor, self.decay, slow, sent, error, step)
        return state.keep(**{f"error_{k}": error}), delta
