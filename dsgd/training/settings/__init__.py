"""Turn names, numbers and mappings into the parts of a run, and check how they combine."""
