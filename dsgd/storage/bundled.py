"""Find the studies and benchmarks that come with dsgd: inside the wheel, or in the source checkout.

They are not looked up on Python's path, because many research repositories have their own `experiments`.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType

from dsgd.storage.host import checkout


def shipped_folder(name: str) -> Path:
    """Return `dsgd/_NAME` in the wheel, else NAME in the checkout; it may not exist."""
    within, root = Path(__file__).resolve().parents[1] / f"_{name}", checkout()
    return root / name if root and not within.is_dir() else within


def shipped_package(name: str) -> ModuleType:
    """Import the folder as the package `dsgd_NAME`, so that its modules can import each other."""
    alias, folder = f"dsgd_{name}", shipped_folder(name)
    if alias not in sys.modules:
        spec = importlib.util.spec_from_file_location(
            alias, folder / "__init__.py", submodule_search_locations=[str(folder)]
        )
        if spec is None or spec.loader is None or not (folder / "__init__.py").is_file():
            raise FileNotFoundError(f"{folder} does not come with this installation; run from a checkout")
        module = sys.modules[alias] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return sys.modules[alias]
