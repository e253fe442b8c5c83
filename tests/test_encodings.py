"""Every reader of a user's text takes UTF-8, also with a byte-order mark, and refuses other encodings by name."""

import gzip
from pathlib import Path

import pytest

import dsgd
from dsgd.backends.project.selection import Selection
from dsgd.backends.supervisor import BackendError
from dsgd.data import Libsvm, Table, Text
from dsgd.data.partition import IndexLists
from dsgd.gossip.links import Table as Absences
from topologies.formats.files import GRAPH_FORMATS, MATRIX_FORMATS, edges_from_file, matrix_from_file
from topologies.networks import Custom


def graph(file):
    edges = edges_from_file(file)
    return [*edges.names], edges.pairs.tolist()


def matrix(file):
    return matrix_from_file(file).toarray().tolist()


def latency(file):
    return Custom("1 ms", latency=file, time_unit="ms").speeds(2).latency.tolist()


def step_times(file):
    return Custom(nodes=file).speeds(2).step_time.tolist()


def absences(file):
    return Absences(absent_in=file).rows().tolist()


def index_lists(file):
    return [shard.tolist() for shard in IndexLists(file).shards([0, 1, 0, 1], 2, seed=0)]


def table(file):
    return Table(file, y="label").load().sha256


def libsvm(file):
    return Libsvm(file).load().sha256


def corpus(file):
    return Text(file=file, context=4).load().sha256


def sent_sources(_):
    for name in ("train.py", "secret.py"):
        Path(name).touch()
    sources = [*Selection(Path.cwd()).sources()]
    assert "secret.py" not in sources
    return sources


GRAPHML = (
    '<graphml xmlns="http://graphml.graphdrawing.org/xmlns"><graph edgedefault="undirected">'
    '<node id="Köln"/><node id="Bern"/><edge source="Köln" target="Bern"/></graph></graphml>'
)
MARKET = "%%MatrixMarket matrix coordinate real general\n% Köln\n2 2 2\n1 2 1\n2 1 1\n"
ROWS = "size,label\n" + "".join(f"{k}.5,{'Köln' if k % 2 else 'Bern'}\n" for k in range(20))

READERS = {  # by the name of the file: its reader and its text
    "graph.edgelist": (graph, "Köln Bern\nBern Rom"),
    "graph.edges": (graph, "Köln Bern\nBern Rom\n"),
    "graph.csv": (graph, "source,target\nKöln,Bern\n"),
    "graph.tsv": (graph, "source\ttarget\nKöln\tBern\n"),
    "graph.adjlist": (graph, "Köln Bern Rom\nBern Rom\nRom\n"),
    "graph.graphml": (graph, GRAPHML),
    "declared.graphml": (graph, f'<?xml version="1.0" encoding="ISO-8859-1"?>\n{GRAPHML}'),
    "graph.gml": (graph, 'graph [\nnode [ id 0 label "Köln" ]\nnode [ id 1 label "B" ]\nedge [ source 0 target 1 ]\n]'),
    "graph.net": (graph, '*Vertices 2\n1 "Köln"\n2 "Bern"\n*Edges\n1 2\n'),
    "graph.json": (graph, '{"nodes": [{"id": "Köln"}, {"id": "B"}], "edges": [{"source": "Köln", "target": "B"}]}'),
    "graph.mtx": (graph, MARKET),
    "matrix.csv": (matrix, "# Köln\n0.5,0.5\n0.5,0.5\n"),
    "matrix.json": (matrix, "[[0.5, 0.5], [0.5, 0.5]]"),
    "matrix.mtx": (matrix, MARKET),
    "links.csv": (latency, "source,target,latency,city\n0,1,5,Köln\n"),
    "latency.txt": (latency, "# Köln\n0 5\n7 0\n"),
    "latency.json": (latency, "[[0, 5], [7, 0]]"),
    "nodes.csv": (step_times, "step_time,city\n1 ms,Köln\n2 ms,Bern\n"),
    "absent.csv": (absences, "node,start,end\n# Köln\n1,5,7\n"),
    "lists.json": (index_lists, '{"Bern": [0, 1], "Köln": [2, 3]}'),
    "table.csv": (table, ROWS),
    "table.csv.gz": (table, ROWS),
    "a9a": (libsvm, "1 1:1 # Köln\n-1 2:1\n" * 10),
    "a9a.gz": (libsvm, "1 1:1 # Köln\n-1 2:1\n" * 10),
    "input.txt": (corpus, "Von Köln nach Bern.\n" * 20),
    "run.yaml": (dsgd.load_config, "task: digits\nsteps: 3 # Köln\n"),
    ".gitignore": (sent_sources, "secret.py\nKöln/\n"),
    ".rayignore": (sent_sources, "secret.py\nKöln/\n"),
}
# Python writes a byte-order mark unless the name has the order.
OTHER_ENCODINGS = ("utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be", "latin-1")


@pytest.fixture
def read(tmp_path, monkeypatch):
    def read(name, text, encoding):
        folder = tmp_path / f"in {len([*tmp_path.iterdir()])}"
        folder.mkdir()
        monkeypatch.chdir(folder)
        content = text.encode(encoding)
        Path(name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
        return READERS[name][0](str(folder / name))

    return read


def test_the_table_has_every_text_format_of_graphs_and_matrices():
    for reader, formats in ((graph, GRAPH_FORMATS), (matrix, MATRIX_FORMATS)):
        assert {Path(name).suffix for name, row in READERS.items() if row[0] is reader} == {*formats} - {".npy"}


@pytest.mark.parametrize("name", READERS)
def test_a_byte_order_mark_changes_nothing(name, read):
    text = READERS[name][1]
    assert read(name, text, "utf-8-sig") == read(name, text, "utf-8")


@pytest.mark.parametrize("name", READERS)
def test_another_encoding_is_named_as_the_cause(name, read):
    text = READERS[name][1]
    for encoding in OTHER_ENCODINGS:
        # Without a byte-order mark, ASCII characters in UTF-16 and UTF-32 are valid UTF-8.
        for variant in (text, text.replace("ö", "o")):
            if variant.encode(encoding) == variant.encode():
                continue
            with pytest.raises((ValueError, BackendError), match=r"another encoding.*saved?( it)? as UTF-8") as refusal:
                read(name, variant, encoding)
            assert name in str(refusal.value)
