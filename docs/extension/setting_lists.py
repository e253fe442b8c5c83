"""Write the lists of settings for the code that lies below `Run`, or must not load it."""

from collections.abc import Mapping
from typing import Any

from docs.extension.source import ROOT
from dsgd.training.run import Run
from dsgd.training.settings.choices import settings_with

PATH = ROOT / "dsgd" / "storage" / "later_settings.py"
HEAD = '''"""Lists of settings for code that cannot import `Run`. `make reference` writes them from training/spec.py."""

from typing import Any

'''
ROLES = {"LENGTHS": "length", "OF_EVALUATION": "evaluation", "OF_SINGLE_RUNS": "execution", "OF_MESSAGES": "messages"}


def module() -> str:
    """Return the source of the module."""
    lines = []
    for constant, role in ROLES.items():
        names = tuple(name for name, declared in settings_with(Run, "role").items() if declared == role)
        lines.append(f"{constant} = {names!r}")
    lines += _dictionary("CHOICES", settings_with(Run, "choices"))

    defaults = Run().describe()
    lines.append(f"DEFAULT_LR = {defaults['learning_rate']['lr']!r}")
    lines.append("# Settings that a stored configuration may lack, with the values that its run had.")
    lines += _dictionary(
        "LATER_SETTINGS: dict[str, Any]", {name: defaults[name] for name in settings_with(Run, "since")}
    )
    return HEAD + "\n".join(lines).replace("'", '"') + "\n"


def _dictionary(target: str, values: Mapping[str, Any]) -> list[str]:
    return [f"{target} = {{", *(f"    {name!r}: {value!r}," for name, value in values.items()), "}"]
