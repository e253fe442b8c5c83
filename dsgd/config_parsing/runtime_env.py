"""Keep `backend.runtime_env`, which can run code, apart from all settings that files hold or folders store.

The command takes these words off its command line before anything else reads it. So a configuration that still has
the key has got it from a file, and is refused.
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from dsgd.backends import RayBackend
from dsgd.config_parsing.overrides import with_overrides
from dsgd.errors import ConfigError
from dsgd.recording.job import RUNTIME_ENV
from dsgd.settings.problems import refuse

KEY = f"backend.{RUNTIME_ENV}"

_TYPED: ContextVar[Sequence[str]] = ContextVar("typed_runtime_env", default=())


@contextmanager
def typed_runtime_env(words: Sequence[str]) -> Iterator[None]:
    """Give the runtime environment of these overrides to each Ray backend that is read during the block."""
    token = _TYPED.set(words)
    try:
        yield
    finally:
        _TYPED.reset(token)


def refuse_stored(backend: object) -> None:
    """Raise ConfigError if a configuration's backend has a runtime environment."""
    if isinstance(backend, Mapping) and backend.get(RUNTIME_ENV) is not None:
        wanted = f"it as a word of its own on the command line, {KEY}=..., or as an argument of RayBackend"
        refuse(KEY, f"got one in a configuration, but it can run code; expected {wanted}")


def with_typed(backend: Any) -> Any:
    """Return a backend with the runtime environment of the command line, if that has one."""
    words = _TYPED.get()
    if not words:
        return backend
    if not isinstance(backend, RayBackend):
        warnings.warn(f"{KEY} has no effect without backend=ray", stacklevel=1)
        return backend
    given, problems = with_overrides({}, [*map(_variable_as_text, words)])
    if problems:
        raise ConfigError(*problems)
    runtime_env = given["backend"][RUNTIME_ENV]
    if not isinstance(runtime_env, dict | None):
        refuse(KEY, "got no mapping; expected one such as '{pip: [einops]}'")
    return replace(backend, runtime_env=runtime_env)


def _variable_as_text(word: str) -> str:
    """Quote the value of an environment variable, which YAML might read as a number or as false."""
    key, _, value = word.partition("=")
    is_plain_variable = key.strip().startswith(f"{KEY}.env_vars.") and not value.startswith(("'", '"'))
    return f"{key}={json.dumps(value)}" if is_plain_variable else word
