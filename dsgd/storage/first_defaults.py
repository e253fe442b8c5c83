"""The first default of each setting and built-in parameter: the value of a stored configuration that lacks the key.

`make reference` adds new keys to the file, and never changes a value. A parameter's key is like `gradient.sam.rho`.
"""

import json
from pathlib import Path
from typing import Any

FILE = Path(__file__).with_suffix(".json")
FIRST_DEFAULTS: dict[str, Any] = json.loads(FILE.read_text(encoding="utf-8"))
FIRST_SETTINGS = {name: value for name, value in FIRST_DEFAULTS.items() if "." not in name}
REMOVED = ("legacy",)  # parameters that stored configurations have, and built-in components do not
