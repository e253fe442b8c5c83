"""Find out why a run is no longer finite. Nothing here runs before a run has diverged."""
