"""Shift labels that are the input tokens if the run's model surely predicts the next token."""

from __future__ import annotations

from dataclasses import fields, is_dataclass, replace
from typing import TYPE_CHECKING, Any

from dsgd.data.adapters.custom import Own as OwnData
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


def read_data_for_model(run: Any) -> None:
    """Give a new run's parts the data sets that its model needs."""
    for name in ("task", "pretraining", "metrics"):
        object.__setattr__(run, name, _read_for(run.model, getattr(run, name)))


def _read_for(model: Model, part: Any) -> Any:
    """Return a part of a run, such as its task, with all its data sets as this model needs them."""
    if isinstance(part, OwnData):
        return part.read_for(_is_causal(model)) if part.has_two_readings else part
    if isinstance(part, tuple):
        items = tuple(_read_for(model, item) for item in part)
        return part if all(new is old for new, old in zip(items, part, strict=True)) else items
    if not is_dataclass(part) or isinstance(part, type) or not type(part).__module__.startswith("dsgd."):
        return part
    given: dict[str, Any] = {f.name: getattr(part, f.name) for f in fields(part) if f.init}
    changed = {name: new for name, old in given.items() if (new := _read_for(model, old)) is not old}
    return replace(part, **changed) if changed else part


def _is_causal(model: Model) -> bool:
    """Those of dsgd's models with an output for each position are causal. A function's module is not known yet."""
    if isinstance(model, OwnModel) and model.module is not None:
        return has_causal_head(model.module)
    return not is_users(model)
