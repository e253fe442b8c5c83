"""docs/recipes.md, with fewer steps."""

from functools import partial

import dsgd
import torch

torch.manual_seed(0)

result = dsgd.train(
    optimizer=partial(torch.optim.RMSprop, alpha=0.9),
    learning_rate=partial(torch.optim.lr_scheduler.CosineAnnealingWarmRestarts, T_0=10),
    lr=0.003,
    augment=[lambda x: x + 0.1 * torch.randn_like(x)],
    n=4,
    steps=10,
)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
