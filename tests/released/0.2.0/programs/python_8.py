"""docs/python.md, with fewer steps."""

import torch

import dsgd
from dsgd.gradients import Sam

torch.manual_seed(0)

model = torch.nn.Linear(8, 3)
optimizer = dsgd.wrap(Sam(rho=0.05), model, torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9))
loss = optimizer.step(torch.randn(32, 8), torch.randint(0, 3, (32,)))
print(f"{float(loss):.6f} {float(model.weight.detach().norm()):.6f}")
