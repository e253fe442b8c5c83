"""The checks that a new `Run` makes of its settings. They need no model."""
