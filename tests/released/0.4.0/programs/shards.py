"""Adapted from docs/guides/data.md: each node's label distribution."""

import numpy as np
from dsgd.data import Digits, Dirichlet

labels = Digits().load().train.y
for node, shard in enumerate(Dirichlet(alpha=0.1).shards(labels, n=4, seed=0)):
    print(node, *np.bincount(labels[shard], minlength=10))
