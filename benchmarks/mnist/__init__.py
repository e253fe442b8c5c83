"""The gallery's two experiments on MNIST."""

import runpy
from pathlib import Path
from typing import Any

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples" / "mnist"


def names_in(script: str) -> dict[str, Any]:
    """Return what a script defines, such as its `RUNS`, without training."""
    return runpy.run_path(str(EXAMPLES / f"{script}.py"))
