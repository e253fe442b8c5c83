"""docs/extending.md: constant.py."""

from pathlib import Path
import dsgd
import networkx as nx
import numpy as np
from scipy.sparse import csr_array


@dsgd.register("weights", "best_constant")
def best_constant(graph):
    """The same weight on all edges, the one that mixes fastest."""
    laplacian = nx.laplacian_matrix(graph, range(len(graph))).toarray()
    eigenvalues = np.linalg.eigvalsh(laplacian)
    return csr_array(np.eye(len(graph)) - 2 / (eigenvalues[1] + eigenvalues[-1]) * laplacian)


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits topology.weights=best_constant topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
