"""Train many runs into folders, and tune learning rates."""
