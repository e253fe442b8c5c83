"""Declare a run's settings (`spec.py`), and turn names, numbers and mappings into its components."""
