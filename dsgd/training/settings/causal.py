"""Tell if a run's model surely predicts the next token, so that labels which are the input tokens get shifted."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dsgd.models.model import is_users
from dsgd.models.own import Own as OwnModel

if TYPE_CHECKING:
    from torch import nn

    from dsgd.models.model import Model

# The ends of the names of Hugging Face's classes. XLM, FlauBERT and XLNet are no causal models, despite their names.
CAUSAL, NOT_CAUSAL = ("ForCausalLM", "LMHeadModel"), ("WithLMHeadModel", "XLNetLMHeadModel")


def has_causal_head(module: nn.Module) -> bool:
    """True if the module is, or contains, a causal language model of Hugging Face."""
    kinds = {kind for layer in module.modules() for kind in type(layer).__mro__}
    names = (kind.__name__ for kind in kinds if kind.__module__.startswith("transformers"))
    return any(name.endswith(CAUSAL) and not name.endswith(NOT_CAUSAL) for name in names)


def is_causal(model: Model) -> bool:
    """Those of dsgd's models with an output for each position are causal. A function's module is not known yet."""
    if isinstance(model, OwnModel) and model.module is not None:
        return has_causal_head(model.module)
    return not is_users(model)
