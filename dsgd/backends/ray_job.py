"""Read from the environment what Ray's job server, or the user, has set for this driver."""

from __future__ import annotations

import json
import os
from typing import Any

JOB_CONFIG = "RAY_JOB_CONFIG_JSON_ENV_VAR"


def in_ray_job() -> bool:
    """Return True if `ray job submit` has started this process."""
    return JOB_CONFIG in os.environ


def job_runtime_env() -> dict[str, Any]:
    """Return the runtime environment of this Ray job; empty outside of one."""
    return dict(json.loads(os.environ.get(JOB_CONFIG, "{}")).get("runtime_env") or {})


def names_cluster() -> bool:
    """Return True if RAY_ADDRESS names a cluster. It may also name a dashboard or a client server, by a URL."""
    address = os.environ.get("RAY_ADDRESS", "")
    return address not in ("", "local") and "://" not in address
