"""Write the lists of settings for the code that lies below `Run`, or must not load it."""

import json
from collections.abc import Mapping
from typing import Any

from docs.extension.source import ROOT
from dsgd.provenance.stored_configs import present_defaults
from dsgd.settings.choices import settings_with
from dsgd.storage.first_defaults import FILE as FIRST_DEFAULTS
from dsgd.training.run import Run

PATH = ROOT / "dsgd" / "storage" / "later_settings.py"
HEAD = '''"""Lists of settings for code that cannot import `Run`. `make reference` writes them from settings/spec.py."""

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
    return HEAD + "\n".join(lines).replace("'", '"') + "\n"


def first_defaults() -> str:
    """Return the record of first defaults, with today's default for each key that it lacks."""
    recorded = json.loads(FIRST_DEFAULTS.read_text(encoding="utf-8"))
    recorded |= {key: value for key, value in present_defaults().items() if key not in recorded}
    lines = (f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in recorded.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


def _dictionary(target: str, values: Mapping[str, Any]) -> list[str]:
    return [f"{target} = {{", *(f"    {name!r}: {value!r}," for name, value in values.items()), "}"]
