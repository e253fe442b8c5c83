"""The ways in which users set torch's flags for the rounding of float32, and all that torch then shows of them."""

from operator import attrgetter

import torch


def _new(owner, value):
    return lambda: setattr(attrgetter(owner)(torch), "fp32_precision", value)


USERS_FLAGS = {
    "default": lambda: None,
    "high": lambda: torch.set_float32_matmul_precision("high"),
    "medium": lambda: torch.set_float32_matmul_precision("medium"),
    "old cuda": lambda: setattr(torch.backends.cuda.matmul, "allow_tf32", True),
    "old cudnn": lambda: setattr(torch.backends.cudnn, "allow_tf32", False),
    "new all": _new("backends", "tf32"),
    "new all ieee": _new("backends", "ieee"),
    "new cuda": _new("backends.cuda.matmul", "tf32"),
    "new conv": _new("backends.cudnn.conv", "ieee"),
    "new cpu": _new("backends.mkldnn.matmul", "bf16"),
}
OWNERS = ["", ".cudnn", ".mkldnn", ".cuda.matmul", ".cudnn.conv", ".cudnn.rnn", ".mkldnn.matmul", ".mkldnn.conv"]


def shown():
    """Return the answer of each public getter; an old one refuses to answer after a new setter."""
    found = {owner: attrgetter(f"backends{owner}.fp32_precision")(torch) for owner in OWNERS}
    old = {
        "matmul": torch.get_float32_matmul_precision,
        "cublas": lambda: torch.backends.cuda.matmul.allow_tf32,
        "cudnn": lambda: torch.backends.cudnn.allow_tf32,
    }
    for name, getter in old.items():
        try:
            found[name] = getter()
        except RuntimeError:
            found[name] = "refused"
    return found
