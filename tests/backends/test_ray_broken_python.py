"""dsgd starts Ray with a `runtime_env` whose Python cannot start. No other cluster may run meanwhile."""

from functools import partial

import pytest

import dsgd
from dsgd.backends import supervisor
from dsgd.backends.ray_actors import RayBackend


@pytest.mark.cluster
@pytest.mark.thorough
@pytest.mark.parametrize("call", [dsgd.train, partial(dsgd.sweep, seed=[0, 1])], ids=["actors", "tasks"])
def test_a_python_that_cannot_start_on_ray_is_explained_at_once(monkeypatch, tmp_path, call):
    monkeypatch.setenv("RAY_worker_register_timeout_seconds", "15")
    monkeypatch.setenv("RAY_pop_worker_max_retries", "0")
    backend = RayBackend(runtime_env={"env_vars": {"PYTHONHOME": "/nonexistent"}})
    with pytest.raises(supervisor.BackendError, match=r"Ray says: .*Python environment") as raised:
        call(n=1, steps=1, backend=backend, out=tmp_path / "out")
    assert "restart" not in str(raised.value)
