"""Transformer language models that predict the token after a window of tokens, or after each of them.

Source: Vaswani et al. 2017, arXiv 1706.03762, with the normalisation before each part and GELU as in GPT-2 (Radford et
al. 2019). A long causal context takes torch's fused attention, which keeps no matrix of scores in memory.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

from dsgd.errors import bad_value
from dsgd.models.shapes import check_positive, check_tokens

if TYPE_CHECKING:
    from torch import Tensor, nn

MOST_BLOCKS = 1000
GPT_DEVIATION = 0.02
LONG_CONTEXT = 128  # tokens


@dataclass(frozen=True)
class Transformer:
    """A small transformer that predicts the next token; every position attends to the whole window.

    Positions are learnt. Inputs are tokens below the number of classes.

    - `width`: the numbers of a token's embedding; the hidden layers have four times as many units
    - `depth`: the number of blocks
    - `heads`: the number of attention heads, a divisor of `width`
    """

    width: int = 32
    depth: int = 1
    heads: int = 2

    causal = False

    def __post_init__(self) -> None:
        for name in ("width", "depth", "heads"):
            check_positive(name, (getattr(self, name),))
        if self.depth > MOST_BLOCKS:
            raise bad_value("depth", self.depth, f"at most {MOST_BLOCKS} blocks")
        if self.width % self.heads:
            raise bad_value("heads", self.heads, f"a divisor of the width {self.width}")

    @property
    def smooth(self) -> bool:
        return True

    def build(self, shape: tuple[int, ...], classes: int) -> nn.Module:
        """Build a module: tokens (batch, context) to logits (batch, classes), or (batch, context, classes) if causal.

        It also accepts noise for the embeddings after each token: inputs (batch, context, 1 + width).
        """
        check_tokens(shape, "transformer")
        return _module_class()(self, shape[0], classes)


@dataclass(frozen=True)
class Gpt(Transformer):
    """A GPT-like transformer: each position attends to those before it, and predicts the next token.

    It needs a label for each position, as the task text has with labels=each. Embeddings start small, as GPT-2's.

    - `width`: the numbers of a token's embedding; the hidden layers have four times as many units
    - `depth`: the number of blocks
    - `heads`: the number of attention heads, a divisor of `width`
    """

    width: int = 64
    depth: int = 2
    heads: int = 4

    causal = True


@cache
def _module_class() -> type[nn.Module]:
    """Return the module's class. A function creates it, because naming the model must not import torch."""
    import torch
    from torch import nn
    from torch.nn.functional import gelu, scaled_dot_product_attention

    class Block(nn.Module):
        def __init__(self, width: int, heads: int, causal: bool) -> None:
            super().__init__()
            self.heads, self.causal = heads, causal
            self.norm1, self.norm2 = nn.LayerNorm(width), nn.LayerNorm(width)
            self.query, self.key_value = nn.Linear(width, width), nn.Linear(width, 2 * width)
            self.mixed = nn.Linear(width, width)
            self.up, self.down = nn.Linear(width, 4 * width), nn.Linear(4 * width, width)

        def forward(self, x: Tensor, start: int) -> Tensor:
            """Compute the positions from `start` on, for x (batch, context, width)."""
            normal, x = self.norm1(x), x[:, start:]
            query = self._parted(self.query(normal[:, start:]))
            key, value = map(self._parted, self.key_value(normal).chunk(2, dim=2))
            x = x + self.mixed(self._attend(query, key, value).transpose(1, 2).flatten(2))
            return x + self.down(gelu(self.up(self.norm2(x))))

        def _attend(self, query: Tensor, key: Tensor, value: Tensor) -> Tensor:
            """Average the values for each query."""
            context = key.shape[2]
            if self.causal and context > LONG_CONTEXT:
                return scaled_dot_product_attention(query, key, value, is_causal=True)
            scores = query @ key.mT / math.sqrt(key.shape[-1])
            if self.causal:
                mask = torch.full((context, context), -math.inf, dtype=scores.dtype, device=scores.device)
                scores = scores + mask.triu(1)
            return scores.softmax(dim=-1) @ value

        def _parted(self, x: Tensor) -> Tensor:
            """Reshape (batch, positions, width) to (batch, heads, positions, width / heads)."""
            return x.unflatten(2, (self.heads, -1)).transpose(1, 2)

    class Module(nn.Module):
        def __init__(self, of: Transformer, context: int, classes: int) -> None:
            super().__init__()
            self.embedding_width, self.causal = of.width, of.causal
            self.embedding = nn.Embedding(classes, of.width)
            self.position = nn.Parameter(torch.randn(context, of.width))
            self.blocks = nn.ModuleList(Block(of.width, of.heads, of.causal) for _ in range(of.depth))
            self.norm, self.output = nn.LayerNorm(of.width), nn.Linear(of.width, classes)
            if of.causal:
                for table in (self.embedding.weight, self.position):
                    nn.init.normal_(table, std=GPT_DEVIATION)

        def forward(self, x: Tensor) -> Tensor:
            tokens, noise = (x, None) if x.dim() == 2 else (x[..., 0], x[..., 1:])
            x = self.embedding.weight[tokens.long()] + self.position[: tokens.shape[1]]
            x = x if noise is None else x + noise
            for k, block in enumerate(self.blocks, start=1):
                last_alone = k == len(self.blocks) and not self.causal  # no other output is used
                x = block(x, x.shape[1] - 1 if last_alone else 0)
            logits: Tensor = self.output(self.norm(x if self.causal else x[:, -1]))
            return logits

    return Module
