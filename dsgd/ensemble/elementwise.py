"""A tensor's elementwise operators, methods and torch functions, for vectors with one row per replica.

Each operation is torch's own, on the matrices (rows, d). None works in place, so `p -= u` binds `p` to a new vector.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NoReturn

from dsgd.errors import InputError

if TYPE_CHECKING:
    from torch import Tensor


class Elementwise[V]:
    """The operations of a vector, each of which returns a new vector V. An annotation here adds a tensor's method."""

    __slots__ = ()
    __array_ufunc__ = None  # NumPy then leaves `number * vector` to the vector

    __add__: Callable[..., V]
    __radd__: Callable[..., V]
    __sub__: Callable[..., V]
    __rsub__: Callable[..., V]
    __mul__: Callable[..., V]
    __rmul__: Callable[..., V]
    __truediv__: Callable[..., V]
    __rtruediv__: Callable[..., V]
    __floordiv__: Callable[..., V]
    __mod__: Callable[..., V]
    __pow__: Callable[..., V]
    __rpow__: Callable[..., V]
    __neg__: Callable[..., V]
    __pos__: Callable[..., V]
    __abs__: Callable[..., V]
    __lt__: Callable[..., V]
    __le__: Callable[..., V]
    __gt__: Callable[..., V]
    __ge__: Callable[..., V]
    __and__: Callable[..., V]
    __or__: Callable[..., V]
    __invert__: Callable[..., V]

    add: Callable[..., V]
    sub: Callable[..., V]
    mul: Callable[..., V]
    div: Callable[..., V]
    pow: Callable[..., V]
    neg: Callable[..., V]
    addcmul: Callable[..., V]
    addcdiv: Callable[..., V]
    lerp: Callable[..., V]
    abs: Callable[..., V]
    sign: Callable[..., V]
    sgn: Callable[..., V]
    sqrt: Callable[..., V]
    rsqrt: Callable[..., V]
    square: Callable[..., V]
    reciprocal: Callable[..., V]
    exp: Callable[..., V]
    expm1: Callable[..., V]
    log: Callable[..., V]
    log1p: Callable[..., V]
    log2: Callable[..., V]
    sin: Callable[..., V]
    cos: Callable[..., V]
    tanh: Callable[..., V]
    sigmoid: Callable[..., V]
    relu: Callable[..., V]
    floor: Callable[..., V]
    ceil: Callable[..., V]
    round: Callable[..., V]
    clamp: Callable[..., V]
    clamp_min: Callable[..., V]
    clamp_max: Callable[..., V]
    clip: Callable[..., V]
    maximum: Callable[..., V]
    minimum: Callable[..., V]
    where: Callable[..., V]
    masked_fill: Callable[..., V]
    nan_to_num: Callable[..., V]
    eq: Callable[..., V]
    ne: Callable[..., V]
    lt: Callable[..., V]
    le: Callable[..., V]
    gt: Callable[..., V]
    ge: Callable[..., V]
    isfinite: Callable[..., V]
    isnan: Callable[..., V]
    clone: Callable[..., V]
    detach: Callable[..., V]
    float: Callable[..., V]
    double: Callable[..., V]

    if TYPE_CHECKING:

        @property
        def matrix(self) -> Tensor: ...
        def _result(self, matrix: Tensor) -> V: ...

    else:

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(_refusal(name))

    @classmethod
    def __torch_function__(
        cls, function: Callable[..., Any], types: object, args: Sequence[Any], kwargs: Mapping[str, Any] | None = None
    ) -> V:
        import torch

        name, kwargs = function.__name__, kwargs or {}
        of_two_vectors = len(args) == 2 and isinstance(args[1], Elementwise | torch.Tensor)
        if name in ("max", "min") and of_two_vectors:
            name += "imum"
        if name not in METHODS and name not in FUNCTIONS:
            raise InputError(_refusal(name))
        if kwargs.get("out") is not None or kwargs.get("inplace"):
            raise InputError(_refusal(f"{name}_"))
        return _apply(function, args, kwargs)


METHODS = frozenset(Elementwise.__annotations__)
FUNCTIONS = frozenset({"zeros_like", "ones_like", "full_like"})


def _apply(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Call a function of tensors with vectors among its arguments. The result has the layout of the longest vector."""
    vectors = [value for value in (*args, *kwargs.values()) if isinstance(value, Elementwise)]
    # An update computes its matrix whenever it is asked.
    matrices = [vector.matrix for vector in vectors]
    longest, like = max(zip(vectors, matrices, strict=True), key=lambda pair: pair[1].shape[-1])

    def unwrap(value: Any) -> Any:
        return matrices.pop(0) if isinstance(value, Elementwise) else _broadcastable(value, like)

    result = function(*map(unwrap, args), **{name: unwrap(value) for name, value in kwargs.items()})
    if isinstance(result, tuple):  # the indices of torch.where(mask)
        raise InputError(_refusal("nonzero"))
    return result if result is NotImplemented else longest._result(result)


def _broadcastable(value: Any, like: Tensor) -> Any:
    """Return an operand for a matrix (rows, d). A single axis counts replicas, whereas torch would take it for d."""
    import numpy as np
    import torch

    if isinstance(value, np.generic):
        return value.item()
    if isinstance(value, np.ndarray):
        both_floats = value.dtype.kind == "f" and like.is_floating_point()
        value = torch.as_tensor(value.copy(), dtype=like.dtype if both_floats else None, device=like.device)
    if not isinstance(value, torch.Tensor) or value.dim() in (0, 2):
        return value
    rows, d = like.shape
    repeats_one_row = rows == 1 and len(value) != d
    if value.dim() == 1 and (len(value) in (1, rows) or repeats_one_row):
        return value.unsqueeze(1)
    wanted = f"({rows},) for a number per replica, (1, {d}) for a number per parameter, or ({rows}, {d})"
    raise InputError(f"vector: got an operand of shape {tuple(value.shape)}; expected {wanted}")


def _refusal(name: str) -> str:
    """Return the message for an operation that vectors lack."""
    if name.removesuffix("_") in METHODS:
        wanted = "a new value, as in x = x + y: a write in place would change every vector that shares the memory"
    elif name.startswith("rand"):
        wanted = "dsgd.ensemble.rng.normal_rows or noise.normal, which draw the same numbers on every backend"
    else:
        wanted = (
            "an elementwise operation. Use dsgd.ensemble.norm or dot within each replica, step.average or step.mix "
            "across replicas, and .matrix for the tensor (rows, d)"
        )
    return f"vector: got {name}; expected {wanted}"


def _method(name: str) -> Callable[..., Any]:
    """Return a tensor's method for vectors."""

    def method(vector: Elementwise[Any], /, *args: Any, **kwargs: Any) -> Any:
        import torch

        function = getattr(torch.Tensor, name)
        # The usual operands need none of the general rules, which take longer than a small matrix's arithmetic.
        match args:
            case () | (int() | float(),) if not kwargs:
                return vector._result(function(vector.matrix, *args))
            case (Elementwise() as other,) if not kwargs:
                left, right = vector.matrix, other.matrix
                longer = vector if left.shape[-1] >= right.shape[-1] else other
                return longer._result(function(left, right))
        return _apply(function, (vector, *args), kwargs)

    method.__name__ = name
    return method


for _name in METHODS:
    setattr(Elementwise, _name, _method(_name))
