"""Find pretrained weights by the path of their file, or by their name on the Hugging Face Hub."""

from __future__ import annotations

import re
from pathlib import Path

from dsgd.errors import KnobError

NAME = re.compile(r"(?P<repository>\w[\w-]*/\w[\w.-]*)(@(?P<revision>[\w.-]+))?")
FILE_ENDINGS = (".safetensors", ".pt", ".pth", ".bin", ".ckpt")
FILE = "model.safetensors"


def is_hub_name(weights: str) -> bool:
    """Return True for owner/model or owner/model@revision. The text alone decides, so that all workers agree."""
    return NAME.fullmatch(weights) is not None and not weights.lower().endswith(FILE_ENDINGS)


def weights_file(weights: str) -> Path:
    """Return the path of the weights. A name is downloaded, unless Hugging Face's cache has it already.

    Raises:
        KnobError: The download fails, or huggingface_hub is not installed.
    """
    name = NAME.fullmatch(weights)
    if name is None or not is_hub_name(weights):
        return Path(weights)
    try:
        from huggingface_hub import hf_hub_download, try_to_load_from_cache
    except ImportError:
        wanted = "a safetensors file, or the package huggingface_hub to download it: pip install huggingface_hub"
        raise KnobError("weights", f"got {weights}, a name on Hugging Face; expected {wanted}") from None

    # The cache comes first, so that no run waits for the network, and a sweep keeps one version of the weights.
    cached = try_to_load_from_cache(name["repository"], FILE, revision=name["revision"])
    if isinstance(cached, str):
        return Path(cached)
    try:
        return Path(hf_hub_download(name["repository"], FILE, revision=name["revision"]))
    except Exception as error:  # their types depend on the version of the package, and on its HTTP client
        reason = str(error).strip().partition("\n")[0]
        wanted = f"the exact name of a model on Hugging Face with a file {FILE}, or a path such as ./{weights}"
        raise KnobError(
            "weights", f"got {weights}, which cannot be downloaded ({reason}); expected {wanted}"
        ) from error
