"""Hand a mini-batch to a module as the arguments that it takes: numbers, tokens, or several inputs.

An example is one array of floating-point numbers everywhere else, with several inputs side by side in one row. So
sampling, sharding and metrics need not know of them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from dsgd.ensemble.gpu_errors import is_fatal
from dsgd.ensemble.kernels.outputs import OutputLayout
from dsgd.errors import KnobError, UserError
from dsgd.introspection.signatures import signature
from dsgd.introspection.user_frames import with_place

if TYPE_CHECKING:
    from inspect import Parameter

    from torch import Tensor, nn

IDS, MASK = "input_ids", "attention_mask"


@dataclass(frozen=True)
class Argument:
    """One of an example's several inputs. It is passed by `name`, or by position if that is empty."""

    name: str
    shape: tuple[int, ...]
    kind: Literal["float", "long", "bool"]


@dataclass(frozen=True)
class Call:
    """The way to call a module: with whole numbers (`tokens`), with several `arguments`, or else with x as it is.

    One that `trims` leaves out the last positions where all examples are padded. The outputs then lack them too.
    With a `pad_id`, tokens and mask agree on it: masked tokens become that id, and tokens alone get their mask.
    `item` is the index or key of the outputs among several values that the module returns.
    """

    tokens: bool = False
    arguments: tuple[Argument, ...] = ()
    trims: bool = False
    pad_id: int | None = None
    layout: OutputLayout = field(default=OutputLayout())
    item: int | str | None = None

    def __call__(self, module: Callable[..., Any], x: Tensor) -> Tensor:
        """Return the module's outputs for inputs x (B, ...). It gets copies, which it may change in place."""
        return self.layout(outputs_in(self.returned(module, x), self.item), len(x))

    def returned(self, module: Callable[..., Any], x: Tensor) -> Any:
        """Return the module's value for the inputs x, as it is."""
        ordered, named = self.unpacked(x)
        return module(*ordered, **(trimmed(named) if self.trims else named))

    def unpacked(self, x: Tensor) -> tuple[list[Tensor], dict[str, Tensor]]:
        """Return the module's arguments by position and by name."""
        if not self.arguments and self.pad_id is not None:
            return [], {IDS: x.long(), MASK: (x != self.pad_id).long()}
        if not self.arguments:
            return [x.long() if self.tokens else x.clone()], {}
        parts = x.flatten(1).split([math.prod(argument.shape) for argument in self.arguments], dim=1)
        ordered, named = [], {}
        for argument, part in zip(self.arguments, parts, strict=True):
            typed = part.clone() if argument.kind == "float" else getattr(part, argument.kind)()
            value = typed.reshape(len(x), *argument.shape)
            if argument.name:
                named[argument.name] = value
            else:
                ordered.append(value)
        if self.pad_id is not None:
            named[IDS] = named[IDS].masked_fill(named[MASK] == 0, self.pad_id)
        return ordered, named


def trimmed(named: dict[str, Tensor]) -> dict[str, Tensor]:
    """Cut the last columns that the mask hides in all examples, from every argument that has the mask's shape."""
    import torch

    mask = named[MASK]
    numbers = torch.arange(1, mask.shape[1] + 1, device=mask.device)
    width = max(2, int((numbers * mask.bool().any(dim=0)).max()))  # one token alone predicts nothing
    return {name: one[:, :width].contiguous() if one.shape == mask.shape else one for name, one in named.items()}


def takes_texts(module: Any, inputs: Sequence[str] = ()) -> bool:
    """True if the module's `forward` names tokens, and their mask or another of `inputs`, as Hugging Face's do."""
    names = parameter_names(module)
    return IDS in names and len(names & {IDS, MASK, *inputs}) > 1


def parameter_names(module: Any) -> set[str]:
    """Return the names that the module's `forward` takes."""
    return {*forward_parameters(module)}


def forward_parameters(module: Any) -> dict[str, Parameter]:
    """Return the parameters of the module's `forward` by name.

    A wrapper that passes everything on, as peft's may, takes what the module inside it takes.
    """
    for layer in module.modules():
        try:
            parameters = signature(layer.forward).parameters.values()
        except ValueError:  # a scripted module has no signature
            return {}
        if named := {one.name: one for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)}:
            return named
    return {}


def pad_id_of(module: Any) -> int | None:
    """Return the pad id in the configuration of a Hugging Face model, also of one inside the module."""
    found = (getattr(getattr(layer, "config", None), "pad_token_id", None) for layer in module.modules())
    return next((pad_id for pad_id in found if isinstance(pad_id, int) and pad_id >= 0), None)


AS_IT_IS = Call()


@contextmanager
def naming_failures(module: nn.Module, x: Tensor) -> Iterator[None]:
    """Turn an error of a pass on the inputs x into a KnobError that names the module, its mode and the error."""
    try:
        yield
    except UserError:
        raise
    except Exception as error:
        if is_fatal(error):
            raise
        mode, said = "training" if module.training else "evaluation", str(error).partition("\n")[0]
        given = f"{type(module).__name__}, which fails in {mode} on inputs of shape {tuple(x.shape)}"
        raise KnobError("model", f"got {given}: {type(error).__name__}: {with_place(said, error)}") from error


def outputs_in(found: Any, item: int | str | None = None) -> Tensor:
    """Return a module's outputs out of what it returned: those of Hugging Face's models are `logits`."""
    if item is not None and not hasattr(found, "detach"):
        found = found[item]
    if isinstance(found, Mapping) and [*found] == ["out"]:  # torchvision's segmentation, without an auxiliary head
        found = found["out"]
    found = found["logits"] if isinstance(found, Mapping) and "logits" in found else getattr(found, "logits", found)
    if not hasattr(found, "detach"):
        got = f"a {type(found).__name__} as outputs"
        if isinstance(found, tuple | list):
            shapes = [str(tuple(output.shape)) for output in found if hasattr(output, "shape")]
            if shapes:
                got += f", with tensors of shape {' and '.join(shapes)}"
        wanted = "a tensor (B, classes), or an object with logits, or several values of which only one has that shape"
        raise KnobError("model", f"got {got}; expected {wanted}")
    logits: Tensor = found
    return logits
