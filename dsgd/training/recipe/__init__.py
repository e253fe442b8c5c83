"""The recipe of a run: optimizers, learning rates, losses and pre-training."""
