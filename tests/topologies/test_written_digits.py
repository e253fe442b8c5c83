"""Mixing matrices that were written with few digits."""

import json

import networkx as nx
import numpy as np
import pytest
from scipy.io import mmwrite
from scipy.sparse import csr_array

from topologies import Mean, Topology
from topologies.formats.files import matrix_from_file
from topologies.weights import auto


def turns(*weights):
    """A directed matrix without a diagonal."""
    orders = ([1, 2, 3, 4, 0], [2, 3, 4, 0, 1], [1, 0, 3, 4, 2])
    return sum(weight * np.eye(5)[order] for weight, order in zip(weights, orders, strict=True))


CLUB = auto(nx.Graph(nx.karate_club_graph().edges)).toarray()
EXACT = {
    "club": CLUB,
    "star": auto(nx.star_graph(12)).toarray(),
    "directed": turns(1 / 7, 1 / 13, 71 / 91),
    "negative": np.eye(6) - 5 / 27 * nx.laplacian_matrix(nx.star_graph(5)).toarray() * 1.3,
    "no diagonal": (1 - np.eye(4)) / 3,
}


def assert_restored(W, exact, atol):
    for axis in (0, 1):
        np.testing.assert_allclose(W.sum(axis=axis), 1, rtol=0, atol=1e-15)
    np.testing.assert_allclose(W, exact, rtol=0, atol=atol)
    assert (np.sign(W) == np.sign(exact)).all()
    assert (W == W.T).all() == (exact == exact.T).all()


@pytest.mark.parametrize("name", EXACT)
@pytest.mark.parametrize(("written", "atol"), [("%.3f", 1e-3), ("%.6f", 1e-6), ("%.7f", 1e-7), ("%.4g", 1e-4)])
def test_rounded_weights_sum_to_one_with_the_same_zeros_and_symmetry(name, written, atol, tmp_path):
    np.savetxt(tmp_path / "w.csv", EXACT[name], fmt=written, delimiter=",")
    assert_restored(matrix_from_file(tmp_path / "w.csv").toarray(), EXACT[name], atol)


def test_every_format_is_restored(tmp_path):
    rounded = CLUB.round(5)
    np.save(tmp_path / "w.npy", rounded)
    (tmp_path / "w.json").write_text(json.dumps(rounded.tolist()))
    mmwrite(tmp_path / "w.mtx", csr_array(rounded))
    (tmp_path / "single.csv").write_text("\n".join(",".join(map(str, row)) for row in CLUB.astype(np.float32)))
    for file in tmp_path.iterdir():
        assert_restored(matrix_from_file(file).toarray(), CLUB, 1e-5)


@pytest.mark.parametrize(("weight", "n"), [("0.333333", 3), ("0.3333333", 3), ("0.166667", 6), ("0.1666", 6)])
def test_equal_weights_are_the_exact_mean(weight, n, tmp_path):
    (tmp_path / "w.csv").write_text(f"{','.join([weight] * n)}\n" * n)
    assert Topology("complete", n, str(tmp_path / "w.csv")).matrix() == Mean(n)


def test_sums_within_the_usual_tolerance_keep_their_numbers(tmp_path):
    (tmp_path / "w.csv").write_text("0.333333333,0.333333333,0.333333333\n" * 3)
    assert (matrix_from_file(tmp_path / "w.csv").toarray() == 0.333333333).all()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("0.33,0.33,0.33\n" * 3, r"sums to 0\.99; .*give more digits"),
        ("0.333333,0.333333,0.333323\n" * 3, r"row 0 sums to 0\.999989"),  # a wrong digit before the last
        ("0.333333,0.666667\n0.333333,0.666657\n", r"row 1 sums to 0\.99999;"),
        ("0.999,0.001\n0,0.999\n", r"row 1 sums to 0\.999"),  # only without the edge are the sums 1
        ("0,0\n0,0\n", "row 0 sums to 0;"),
    ],
)
def test_errors_that_rounding_does_not_explain_are_refused(text, said, tmp_path):
    (tmp_path / "w.csv").write_text(text)
    with pytest.raises(ValueError, match=said):
        Topology("complete", text.count("\n"), str(tmp_path / "w.csv")).matrix()
