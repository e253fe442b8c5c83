"""The result of a run: its trained models, its nodes and its evaluations."""
