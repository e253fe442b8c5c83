"""Optimizers and learning rate schedules, built in or taken from `torch.optim`."""
