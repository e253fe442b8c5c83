"""The owner of a stored run: `opening` builds it, `comparison` finds what has changed, and `policy` decides."""
