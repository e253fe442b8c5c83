"""Read the evaluation of a configuration that dsgd 0.7 or earlier has stored."""

from collections.abc import Mapping
from typing import Any

AUTO = "auto"  # it was light in a run by one of these, and else full
BUDGETS = ("epochs", "rounds", "tokens")


def with_current_evaluation(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return a configuration whose `evaluation` says what `auto` and the parameter `light` of accuracy have said."""
    settings = dict(config)
    has_budget = any(settings.get(name) is not None for name in BUDGETS)
    if settings.get("evaluation") == AUTO:
        settings["evaluation"] = "light" if has_budget else "full"
    if not isinstance(settings.get("metrics"), list):
        return settings

    metrics = []
    for metric in settings["metrics"]:
        if isinstance(metric, Mapping) and metric.get("name") == "accuracy" and "light" in metric:
            metric = dict(metric)
            if (is_light := metric.pop("light")) is not None:
                settings["evaluation"] = "light" if is_light else "full"
        metrics.append(metric)
    return settings | {"metrics": metrics}
