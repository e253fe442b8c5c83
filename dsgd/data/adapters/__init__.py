"""Read a user's objects: data sets of torch and Hugging Face, and data frames."""

from dsgd._imports import lazy

__getattr__ = lazy(__name__)  # finds the modules that have moved
