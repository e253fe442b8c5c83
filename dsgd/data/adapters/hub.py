"""Open a Hugging Face data set from a folder or the cache. Ask the Hub only with the setting `download`."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from dsgd.data.adapters.frames import opened
from dsgd.data.download import REMEDY
from dsgd.errors import KnobError, UserError, bad_value, one_line

NAME = re.compile(r"(?!buckets/)\w[\w.-]*/\w[\w.-]*")  # a name without an owner may be one of the library's readers
INSTALL = 'pip install "datasets>=4"'
_SWITCH = threading.Lock()  # threads share the libraries' offline mode


def open_splits(path: str, config: str | None, revision: str | None, download: bool) -> Any:
    """Return the splits of a data set. Raise FileNotFoundError if it is missing, ValueError if it cannot be read."""
    folder = Path(path).expanduser().absolute()
    if folder.is_file():
        raise bad_value("path", path, "the folder of this file")
    if not (folder.is_dir() or NAME.fullmatch(path)):
        raise bad_value("path", path, "an existing folder, or a name on the Hub such as uoft-cs/cifar10")
    if folder.is_dir() and revision:
        raise bad_value("revision", revision, "none for a local folder")
    library = _library(path)
    with _SWITCH, _reading(path):
        if folder.is_dir():
            with _offline(library):
                return _open(library, str(folder), **({"name": config} if config else {}))

        caches = _caches(Path(library.config.HF_DATASETS_CACHE), config, revision)
        for cache in caches:
            # FileNotFoundError: the library has taken the folder of a running or killed download for a copy.
            with _offline(library), suppress(ConnectionError, FileNotFoundError, ValueError):
                return opened(path, name=config, cache_dir=str(cache))
        if download:
            print(f"downloading {path} from the Hugging Face Hub to {caches[0]}", file=sys.stderr)
            return _open(library, path, name=config, revision=revision, cache_dir=str(caches[0]))
    raise FileNotFoundError(f"{path}: no such folder, and no copy in {caches[0]}: {REMEDY}")


def _open(library: Any, path: str, **options: Any) -> Any:
    """Open a data set. Ask for the setting `config` if it has several configurations and no default."""
    try:
        return opened(path, **options)
    except ValueError as error:
        if options.get("name") or library.get_dataset_default_config_name(path, options.get("revision")):
            raise
        names = library.get_dataset_config_names(path, options.get("revision"))
        raise bad_value("config", None, f"one of {one_line(', '.join(names))}") from error


def _library(path: str) -> Any:
    try:
        library = import_module("datasets")
    except ModuleNotFoundError:
        raise KnobError("path", f"got {path!r}; expected the package datasets to read it: {INSTALL}") from None
    if int(library.__version__.partition(".")[0]) < 4:
        wanted = f"version 4 or later, which runs no data set's script: {INSTALL}"
        raise KnobError("path", f"got datasets {library.__version__} to read it; expected {wanted}")
    return library


def _caches(usual: Path, config: str | None, revision: str | None) -> list[Path]:
    """Return the caches to search. Downloads go to the first.

    Offline, the library takes its newest copy, of any revision and, unless one is named, of any configuration.
    So each choice of these has its own cache.
    """
    if not (config or revision):
        return [usual]
    own = usual / "dsgd" / urlencode({"config": config or "", "revision": revision or ""})
    return [own] if revision else [own, usual]


@contextmanager
def _offline(library: Any) -> Iterator[None]:
    """Switch to offline mode, for which `load_dataset` has no argument."""
    hub: Any = import_module("huggingface_hub.constants")
    logger = library.logging.get_logger("datasets.load")
    before = library.config.HF_HUB_OFFLINE, hub.HF_HUB_OFFLINE, logger.disabled
    library.config.HF_HUB_OFFLINE = hub.HF_HUB_OFFLINE = True
    logger.disabled = True  # it would warn that the Hub, which was not asked, lacks the data set
    try:
        yield
    finally:
        library.config.HF_HUB_OFFLINE, hub.HF_HUB_OFFLINE, logger.disabled = before


@contextmanager
def _reading(path: str) -> Iterator[None]:
    try:
        yield
    except UserError:
        raise
    except Exception as error:  # those of datasets, Arrow and the HTTP client have no other common base
        reason = one_line(" ".join(str(error).split()))
        raise KnobError("path", f"got {path!r}; expected a data set that datasets can load: {reason}") from error
