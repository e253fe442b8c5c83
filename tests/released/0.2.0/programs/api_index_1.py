"""docs/api/index.md, with fewer steps."""

import dsgd
from dsgd.gradients import Sam
from dsgd.metrics import Consensus, Curvature

run = dsgd.Run(
    topology="grid",
    n=9,
    gradient=Sam(rho=0.02),
    metrics=[Consensus(), Curvature(examples=100)],
    batch_size=8,
    steps=10,
)
result = dsgd.train(run)
print(result.history[-1]["consensus_distance"], result.history[-1]["lambda_max"])
