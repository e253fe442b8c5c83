"""A user's torch module as Python holds it: its state, its modes, its copies, and passes that leave no trace on it."""
