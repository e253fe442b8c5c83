"""Find the torch operation, and the user's line, that turns finite numbers into NaN or infinity."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from torch import Tensor
from torch.autograd.function import BackwardCFunction
from torch.overrides import TorchFunctionMode

from dsgd.introspection.user_frames import running_line

NO_ARITHMETIC = ("view", "frombuffer", "new_full", "get")  # they reinterpret bits, fill in, or read an attribute


@dataclass(frozen=True)
class Origin:
    """An operation, the user's line that called it, if any, and for each row of its result whether it is finite."""

    operation: str
    line: str = ""
    finite_rows: Sequence[bool] = ()

    def __str__(self) -> str:
        return f"{self.operation} in {self.line}" if self.line else self.operation


class Origins(TorchFunctionMode):
    """Follows values that are not finite through the operations of a block, in this thread.

    `forward` is the origin of the last such value: the first may be a harmless mask. `backward` is the first operation
    whose derivative is not finite.
    """

    def __init__(self) -> None:
        super().__init__()
        self.forward: Origin | None = None
        self.backward: Origin | None = None
        self._origins: dict[int, Origin] = {}
        self._tensors: list[Tensor] = []  # so that their ids stay theirs
        self._nodes: set[Any] = set()

    def __exit__(self, *error: Any) -> None:
        super().__exit__(*error)  # type: ignore[no-untyped-call]  # torch has no types here
        # The hooks point back here, in a cycle that the garbage collector cannot see.
        self._tensors.clear()
        self._nodes.clear()

    def __torch_function__(
        self, func: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        kwargs = kwargs or {}
        inputs = [*args, *(value for key, value in kwargs.items() if key != "out")]
        spoilt = [tensor for tensor in _tensors_in(inputs) if not _is_finite(tensor)]
        with_nan = [tensor for tensor in spoilt if tensor.isnan().any()]
        known = [self._origins[id(tensor)] for tensor in with_nan or spoilt if id(tensor) in self._origins]

        result = func(*args, **kwargs)
        name = func.__name__.strip("_")
        for tensor in _tensors_in(result):
            if tensor.grad_fn is not None:
                self._watch_backward(tensor.grad_fn, Origin(f"the derivative of {name}", running_line(_opens_block)))
            if "empty" in name or _is_finite(tensor):
                continue
            if known:
                self.forward = known[0]
            elif name not in NO_ARITHMETIC and not with_nan and (not spoilt or tensor.isnan().any()):
                rows = tensor.isfinite().reshape(*tensor.shape[:1], -1).all(dim=-1).flatten()
                self.forward = Origin(name, running_line(_opens_block), rows.tolist())
            else:
                continue
            self._origins[id(tensor)] = self.forward
            self._tensors.append(tensor)
        return result

    def _watch_backward(self, node: Any, origin: Origin) -> None:
        """Hook the nodes that one operation has added to autograd's graph."""
        if node is None or node in self._nodes or not node.next_functions:
            return
        self._nodes.add(node)
        # No mode sees a custom autograd function, whose node is found behind the next operation.
        is_custom = isinstance(node, BackwardCFunction)
        node.register_hook(partial(self._check_derivative, Origin(node.name()) if is_custom else origin))
        for earlier, _ in node.next_functions:
            self._watch_backward(earlier, origin)

    def _check_derivative(self, origin: Origin, results: Sequence[Tensor | None], received: object) -> None:
        if self.backward is None and not all(map(_is_finite, _tensors_in(results))):
            self.backward = origin


def _tensors_in(value: object) -> Iterator[Tensor]:
    if isinstance(value, Tensor):
        yield value
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _tensors_in(item)


def _is_finite(tensor: Tensor) -> bool:
    with suppress(RuntimeError):  # a sparse tensor, or one inside vmap
        return bool(tensor.detach().isfinite().all())
    return True


def _opens_block(module: str) -> bool:
    """Return True for the modules that run a watched block. Their callers are outside it."""
    return module != __name__ and module.startswith(str(__package__))
