"""Know what a result depends on: plug-ins, the user's modules, and the digests of a run."""
