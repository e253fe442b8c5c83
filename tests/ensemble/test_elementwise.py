"""A formula on parameters, gradients and updates gives what it gives on each replica's plain tensors."""

import pickle
from itertools import product

import numpy as np
import pytest
import torch

from dsgd.ensemble import Layout, Params, Scaled, as_rows
from dsgd.ensemble.elementwise import METHODS
from dsgd.errors import InputError
from tests.helpers.large import as_if_large

LAYOUT = Layout(("weight", "bias"), ((2, 2), (1,)))
X, Y = 0.5 + torch.rand(2, 3, 5, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
P, U = Params(X, LAYOUT), Scaled(Params(-2 * Y, LAYOUT), -0.5)
# Each operand stands beside what it means for the three replicas.
VECTORS = [(P, X), (U, Y)]
OPERANDS = [
    *VECTORS,
    *((two, [2] * 3) for two in (2, 2.0, np.float64(2), np.float32(2), np.int64(2), np.array(2.0), torch.tensor(2.0))),
    *((column, Y[:, 0]) for column in (Y[:, 0], Y[:, :1], Y[:, 0].numpy(), as_rows(Y[:, 0]))),
    *((row, [Y[0]] * 3) for row in (Y[:1], U.row(0))),
    (Y, Y),
]
ARGUMENTS = {
    **dict.fromkeys(
        [
            "add",
            "sub",
            "mul",
            "div",
            "pow",
            "clamp",
            "clamp_min",
            "clamp_max",
            "clip",
            "maximum",
            "minimum",
            "eq",
            "ne",
            "lt",
            "le",
            "gt",
            "ge",
        ],
        "b",
    ),
    **dict.fromkeys(["addcmul", "addcdiv"], "a, b, value=2"),
    "lerp": "b, 0.3",
    "where": "b > 1, b",
    "masked_fill": "b > 1, 0",
}
NAMES = sorted(name for name in METHODS if not name.startswith("_"))
FORMULAS = [
    *(f"a.{name}({ARGUMENTS.get(name, '')})" for name in NAMES),
    *(f"torch.{name}(a, {ARGUMENTS.get(name, '')})" for name in NAMES if name not in ("where", "float", "double")),
    "abs(-a) + +b",
    "sum([a, b, a]) / 3",
    "torch.max(a, b) - torch.min(a, b)",
    "torch.where((a > 1) & ~(b > 1) | (a < 0.7), a, 0.0)",
    "torch.zeros_like(a) + torch.ones_like(b) * torch.full_like(a, 3)",
    "torch.clamp(input=a, max=b)",
    "(a > 1) * b + a * (b > 1)",
]


def assert_as_tensors(formula, left, right):
    (a, rows_of_a), (b, rows_of_b) = left, right
    function = eval(f"lambda a, b: {formula}")
    result = function(a, b)
    assert result.layout == LAYOUT
    expected = torch.stack(list(map(function, rows_of_a, rows_of_b)))
    torch.testing.assert_close(result.matrix, expected, rtol=1e-14, atol=1e-14, msg=formula)


@pytest.mark.parametrize("operator", ["+", "-", "*", "/", "**", "<", "<=", ">", ">="])
def test_operators_take_every_operand_on_either_side(operator):
    for vector, operand in product(VECTORS, OPERANDS):
        assert_as_tensors(f"a {operator} b", vector, operand)
        assert_as_tensors(f"b {operator} a", vector, operand)


def test_methods_and_torch_functions_are_those_of_tensors():
    for formula in FORMULAS:
        assert_as_tensors(formula, *VECTORS)
        assert_as_tensors(formula, *reversed(VECTORS))


def test_one_axis_counts_replicas_even_if_there_are_as_many_parameters():
    assert (as_rows(X[:, :3]) / Y[:, 0]).matrix.equal(X[:, :3] / Y[:, :1])


@pytest.mark.parametrize("operator", ["+=", "-=", "*=", "/=", "**="])
def test_an_augmented_assignment_overwrites_nothing(operator):
    before = X.clone(), U.matrix
    with as_if_large(4):
        for a, b in product([P, U], [P, U, 2]):
            exec(f"a {operator} b", {"a": a, "b": b})
    assert X.equal(before[0])
    assert U.matrix.equal(before[1])


def test_a_multiple_outlives_the_sum_that_spends_an_update():
    spare = Scaled(P.clone(), 2.0, spare=True)
    half = 0.5 * spare
    with as_if_large(4):
        assert (P + spare).matrix is spare.params.matrix
    assert half.matrix.equal(X)


@pytest.mark.parametrize(
    ("code", "kind", "words"),
    [
        ("a.mean()", AttributeError, "step.average"),
        ("a.norm()", AttributeError, "dsgd.ensemble.norm"),
        ("a.add_(a)", AttributeError, "in place"),
        ("torch.sum(a)", InputError, "step.average"),
        ("torch.max(a, 0)", InputError, "elementwise"),
        ("torch.stack([a, a])", InputError, "elementwise"),
        ("torch.eye(3) @ a", InputError, "step.mix"),
        ("torch.where(a > 1)", InputError, "elementwise"),
        ("torch.randn_like(a)", InputError, "normal_rows"),
        ("torch.sqrt(a, out=a)", InputError, "in place"),
        ("x += a", InputError, "in place"),
        ("max(a, a)", InputError, "torch.maximum"),
        ("x[0] * a", InputError, r"\(1, 5\) for a number per parameter"),
        ("a.row(0) * x[0]", InputError, "per parameter"),
        ("a - x[None]", InputError, r"shape \(1, 3, 5\)"),
    ],
)
def test_what_crosses_replicas_or_is_ambiguous_is_refused(code, kind, words):
    for vector in (P, U):
        with pytest.raises(kind, match=f"^vector: got .*{words}"):
            exec(code, {"a": vector, "x": X.clone(), "torch": torch})


def test_vectors_stay_mappings_and_an_update_stays_lazy():
    assert P
    assert (P == "text") is False
    assert as_rows(torch.ones(1)) == {"rows": torch.ones(1)}
    assert (2 * U).params is U.params
    assert dict(U)["bias"].equal(Y[:, 4:])
    for vector in (P, U):
        assert pickle.loads(pickle.dumps(vector)).matrix.equal(vector.matrix)
        with pytest.raises(TypeError, match="unhashable"):
            hash(vector)


def test_equality_with_numbers_and_vectors_is_elementwise():
    p = as_rows(torch.tensor([[0.0, 2.0, -3.0]]))
    assert ((p != 0) * 5).matrix.tolist() == [[0, 5, 5]]
    assert (Scaled(p, 2.0) == 4).matrix.tolist() == [[False, True, False]]
    assert (p == abs(p)).matrix.tolist() == [[True, True, False]]
