"""docs/extending.md: wheel.py."""

from pathlib import Path
import dsgd
import networkx as nx


@dsgd.register("graph", "wheel")
def wheel(n):
    """A ring with a hub that is connected to all nodes."""
    return nx.wheel_graph(n)


Path("run.yaml").write_text("seed: 0")
run = dsgd.load_config("run.yaml", "task=digits topology.graph=wheel topology.n=4 batch_size=4 steps=4 dtype=float64".split())
print(f"{dsgd.train(run).history[-1]['train_loss_mean_model']:.8f}")
