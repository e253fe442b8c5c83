"""Draw the picture at the head of the documents: the runs of README's first example, evaluated more often.

python docs/pictures/opening.py writes opening.svg beside itself, in about two minutes.
"""

from __future__ import annotations

from math import dist
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory

import networkx as nx
from matplotlib.axes import Axes
from matplotlib.ticker import PercentFormatter

import dsgd
from dsgd.reports.figures import COLOURS, canvas, rendered, standalone
from dsgd.study import Results

HERE = Path(__file__).parent
GRAPHS = ["ring", "torus", "complete"]
SIDE = 4  # of the torus
NODE = 36  # square points
SETTINGS = {
    "task": "digits",
    "task.partition": "dirichlet",
    "task.partition.alpha": 0.1,
    "n": SIDE**2,
    "topology": GRAPHS,
    "algorithm": "adapt_then_combine",
    "steps": 200,
    "seed": range(5),
    "measure_every": 10,
}
TITLE = "16 nodes learn to classify digits, although each holds mostly two of the ten classes"


def draw_graph(axes: Axes, runs: Results, name: str, colour: str) -> None:
    """Draw a topology with its name and its traffic."""
    result = runs.result(seed=0)
    graph = nx.from_numpy_array(result.mixing_matrix(step=0))
    graph.remove_edges_from([*nx.selfloop_edges(graph)])
    positions = nx.circular_layout(graph)
    wrapping = []
    if name == "torus":
        positions = {node: divmod(node, SIDE) for node in graph}
        wrapping = [(i, j) for i, j in graph.edges if dist(positions[i], positions[j]) > 1]

    edges = {"ax": axes, "edge_color": colour, "width": 0.6, "node_size": NODE}
    nx.draw_networkx_edges(graph, positions, sorted(graph.edges - set(wrapping)), **edges)
    nx.draw_networkx_edges(graph, positions, wrapping, arrows=True, connectionstyle="arc3,rad=0.2", **edges)
    nx.draw_networkx_nodes(graph, positions, ax=axes, node_size=NODE, node_color=colour)
    axes.set_axis_off()
    axes.set_box_aspect(1)

    gigabytes = result.history[-1]["bytes_sent"] / 1e9
    axes.set_title(name, loc="center", color=colour, fontweight="bold")
    traffic = f"{graph.degree[0]} neighbours\n{gigabytes:.2f} GB sent in total"
    axes.text(0.5, -0.03, traffic, transform=axes.transAxes, ha="center", va="top")


def draw_curve(axes: Axes, runs: Results, colour: str) -> None:
    """Draw the worst node's test accuracy, as the mean over the seeds."""
    evaluations = [*zip(*runs.values(), strict=True)]
    steps = [rows[0]["step"] for rows in evaluations]
    accuracies = [mean(row["test_accuracy_replicas_worst"] for row in rows) for rows in evaluations]
    axes.plot(steps, accuracies, color=colour, linewidth=2)


def draw(results: Results) -> str:
    """Return the SVG of the three graphs beside their learning curves."""
    with canvas(height=3.0, width=9.6) as (drawing, unused):
        unused.remove()
        *panels, curves = drawing.subplots(1, 4, width_ratios=[1, 1, 1, 2.1])
        for name, panel, colour in zip(GRAPHS, panels, COLOURS, strict=False):
            runs = results.select(topology=name)
            draw_graph(panel, runs, name, colour)
            draw_curve(curves, runs, colour)

        curves.set(title="Test accuracy of the worst node", xlabel="training step", xlim=(0, 200), ylim=(0, 1))
        curves.yaxis.set_major_formatter(PercentFormatter(1))
        drawing.suptitle(TITLE, fontsize=13)
        return standalone(rendered(drawing, TITLE))


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        picture = draw(dsgd.sweep(SETTINGS, folder))
    (HERE / "opening.svg").write_text(picture, encoding="utf-8")
