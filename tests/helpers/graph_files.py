"""Read a graph file with the names of its nodes."""

from pathlib import Path

from topologies.formats.files import edges_from_file, named


def named_graph_from_file(path):
    edges = edges_from_file(path)
    with named(Path(path)):
        return edges.numbered()
