"""Recognise a file of `torch.save` by its first bytes, and say how to convert it. Nothing is unpickled."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

ZIP, BEFORE_ZIP = b"PK\x03\x04", b"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46"  # torch has written archives since 1.6


def torch_file_problem(path: Path) -> str | None:
    """Return the sentence that refuses a file of `torch.save`; None for any other file, or one that cannot be read."""
    try:
        if not path.is_file():
            return None
        with path.open("rb") as file:
            start = file.read(512)
    except OSError, ValueError:
        return None
    if not (start.startswith(BEFORE_ZIP) or (start.startswith(ZIP) and b"data.pkl" in start)):
        return None
    old = "Torch 2.16 reads this old format only with weights_only=False: set that only if you trust the file. "
    # safetensors refuses tied weights and strided tensors, hence the copies. A long path would be cut in a message.
    return (
        "got a file of torch.save, which can run code; expected safetensors. "
        f"{old if start.startswith(BEFORE_ZIP) else ''}Convert a state dict in its folder, in Python: "
        f"import torch, safetensors.torch as st; d = torch.load({path.name!r}, 'cpu', weights_only=True); "
        f"st.save_file({{k: d[k].contiguous().clone() for k in d}}, {f'{path.stem}.safetensors'!r})"
    )
