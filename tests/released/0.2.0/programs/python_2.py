"""docs/python.md, with fewer steps."""

import networkx as nx
import numpy as np

import dsgd

result = dsgd.train(topology=nx.barbell_graph(3, 2), steps=10, batch_size=4)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
result = dsgd.train(topology=np.array([[0.7, 0.3], [0.3, 0.7]]), steps=10, batch_size=4)
print(f"{result.history[-1]['train_loss_mean_model']:.6f}")
