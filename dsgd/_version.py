"""The version, apart from `dsgd/__init__.py`, so that a module can read it without depending on all others."""

__version__ = "0.8.0"
