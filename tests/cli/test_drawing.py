"""Every drawing is checked, written and told in the same way."""

import pytest

from dsgd.cli.drawing import check_drawing, write_drawing
from dsgd.config_parsing import ConfigError
from dsgd.reports.graphs import draw_graph
from topologies import Topology


@pytest.fixture
def figure():
    return draw_graph(Topology("ring", 4).graph_object(), "A ring", kind="ring")


def test_a_drawing_replaces_what_was_there_and_is_told_on_stderr(figure, tmp_path, capsys):
    path = tmp_path / "a.svg"
    path.write_text("old")
    check_drawing(path, "--out")
    write_drawing(figure, path, "--out")
    assert path.read_text().startswith("<svg")
    assert capsys.readouterr() == ("", f"drawn: {path}\n")
    assert [found.name for found in tmp_path.iterdir()] == ["a.svg"]


def test_the_folder_of_a_drawing_is_created(figure, tmp_path):
    write_drawing(figure, tmp_path / "new" / "a.svg", "--plot")
    assert (tmp_path / "new" / "a.svg").is_file()


def test_where_nothing_can_be_drawn_the_option_is_named(figure, tmp_path):
    with pytest.raises(ConfigError, match=r"^--plot: .*a\.png does not end in \.svg; give a name that does$"):
        check_drawing(tmp_path / "a.png", "--plot")
    (tmp_path / "folder.svg").mkdir()
    with pytest.raises(ConfigError, match=r"^--out: .*folder\.svg cannot be written: Is a directory$"):
        write_drawing(figure, tmp_path / "folder.svg", "--out")
    assert [found.name for found in tmp_path.iterdir()] == ["folder.svg"]
