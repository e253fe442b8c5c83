"""One step, the modifiers that change it, and its simulated seconds. They need no data."""
