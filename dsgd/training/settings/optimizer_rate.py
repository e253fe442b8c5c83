"""The learning rate of a run that names none: the one in its optimizer's `functools.partial`, or SGD's default."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from functools import partial
from typing import Any

from dsgd.training.recipe.learning_rates import LEARNING_RATES, Constant, without_warmup
from dsgd.training.recipe.optimizers import AdamW
from dsgd.training.recipe.torch_optim import OwnOptimizer, TorchOptimizer


def with_optimizers_rate(given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Move the rate of `partial(AdamW, lr=...)` to the run. Beside another rate it stays, and is refused."""
    create = given.get("optimizer")
    if not isinstance(create, partial) or "lr" not in create.keywords:
        return given
    options = dict(create.keywords)
    rate = options.pop("lr")
    if _names_rate(given) and given.get("lr") != rate:
        return given
    bare = partial(create.func, *create.args, **options) if options or create.args else create.func
    return {**given, "optimizer": bare, "lr": rate}


def warn_of_default_rate(given: Mapping[str, Any], optimizer: object) -> None:
    """Warn if an optimizer of Adam's family is left with the default rate, by the settings as they were typed."""
    name = "adamw" if isinstance(optimizer, AdamW) else ""
    if isinstance(optimizer, TorchOptimizer | OwnOptimizer):
        name = optimizer.kind if isinstance(optimizer, TorchOptimizer) else optimizer.of
    if "adam" in name.lower() and not _names_rate(given):
        warnings.warn(
            f"lr: got none, so {name} trains at {Constant.lr}, the default for SGD; give lr=, such as lr=0.001",
            stacklevel=1,
        )


def _names_rate(given: Mapping[str, Any]) -> bool:
    """True if the settings have a rate. A schedule that is an object, or a plug-in, may have one of its own."""
    if given.get("lr") is not None:
        return True
    schedule = without_warmup(given.get("learning_rate", {}))
    schedule = {"name": schedule} if isinstance(schedule, str) else schedule
    if isinstance(schedule, Mapping):
        kind = LEARNING_RATES.get(str(schedule.get("name", "constant")))
        return "lr" in schedule or kind is None or not kind.__module__.startswith("dsgd.")
    return not callable(schedule) or hasattr(schedule, "at")
