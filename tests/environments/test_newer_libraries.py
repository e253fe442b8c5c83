"""A torch or Ray that is newer than tested, emulated by another version number and by deleting private names."""

import json
import pickle
import runpy
import sys
from unittest.mock import Mock

import pytest
import torch
from torch import nn

import dsgd
from dsgd.backends import processes, ray_cluster, supervisor, worker
from dsgd.ensemble.kernels.arithmetic import tensor_float, unrounded_products
from dsgd.ensemble.kernels.derivatives import twice_differentiable
from dsgd.ensemble.kernels.fusion import block, layers
from dsgd.ensemble.torch_flags import TorchFlags, allows_tf32, rounds_products
from dsgd.introspection import versions
from dsgd.introspection.user_frames import keep_trace, version_advice
from dsgd.selftest import machine
from dsgd.selftest.small_runs import unrounded_convolutions
from tests.helpers.commands import SMALL

ADVICE = "torch 9.0.0 is newer than tested; if dsgd fails unexpectedly, try pip install torch=="
ADVICE += versions.TESTED["torch"]


@pytest.fixture
def newer_torch(monkeypatch):
    monkeypatch.setattr(versions, "installed", {"torch": "9.0.0"}.get)


@pytest.fixture
def broken_torch(newer_torch, monkeypatch):
    """A newer torch without a name that `precision=tf32` needs."""
    monkeypatch.delitem(vars(torch._C), "_set_fp32_precision_setter")


@pytest.mark.parametrize(
    ("version", "warnings"), [(None, 0), ("2.9.1", 0), ("2.13.1+cpu", 0), ("2.14.0a0+git1", 1), ("3.0.0", 2)]
)
def test_only_a_later_minor_version_is_newer(monkeypatch, version, warnings):
    monkeypatch.setattr(versions, "TESTED", {"torch": "2.13.0", "ray": "2.60.0"})
    monkeypatch.setattr(versions, "installed", lambda package: version)
    assert len(versions.newer_than_tested()) == warnings


@pytest.mark.slow
def test_the_doctor_names_a_newer_torch_and_a_run_does_not(newer_torch, dsgd_command, monkeypatch):
    monkeypatch.setattr("dsgd.cli.info.doctor.TASKS", {})
    assert ADVICE in json.loads(dsgd_command("doctor", "--json")[1])["warnings"]
    status, _, err = dsgd_command("run", *SMALL, "steps=1")
    assert (status, ADVICE in err) == (0, False)


@pytest.mark.slow
@pytest.mark.parametrize("words", [[], ["seed=0,1", "--workers", "1"]], ids=["run", "sweep"])
def test_a_command_ends_an_unexpected_error_with_the_advice(broken_torch, dsgd_command, words):
    status, _, err = dsgd_command("run", *SMALL, "precision=tf32", "dtype=float32", *words)
    assert status != 0
    assert (err.splitlines()[-1], err.count(ADVICE)) == (ADVICE, 1)


def test_python_gets_the_advice_as_one_note(broken_torch, small):
    with pytest.raises(KeyError) as raised:
        dsgd.train(small(precision="tf32", dtype="float32"))
    assert raised.value.__notes__ == [ADVICE]


def test_the_advice_leaves_a_worker(newer_torch, monkeypatch):
    sitting, job = Mock(), Mock(flags=TorchFlags.current())
    monkeypatch.delattr(torch, "set_num_threads")
    worker.train(sitting, job, 0, "127.0.0.1", None, None)
    with pytest.raises(supervisor.BackendError, match="set_num_threads") as raised:
        supervisor._raise_failure([Mock(blame=str)], sitting.end.call_args.args, Mock())
    assert raised.value.__notes__ == [ADVICE]


def test_the_advice_leaves_a_process_that_fails_before_it_trains(broken_torch, monkeypatch):
    monkeypatch.setattr(processes, "os", Mock(_exit=sys.exit))
    monkeypatch.setattr(processes, "leave_signals_to_parent", Mock())
    monkeypatch.setattr(processes, "Rank", tensor_float)
    pipe = Mock(**{"recv_bytes.side_effect": [pickle.dumps(("__enter__", ())), EOFError]})
    with pytest.raises(SystemExit):
        processes.answer(pipe)
    assert version_advice(pickle.loads(*pipe.send_bytes.call_args.args)) == [ADVICE]


class Misspelled(nn.Linear):
    def forward(self, x):
        return x @ self.wieght


@pytest.mark.parametrize(
    "mistake",
    [
        lambda small: dsgd.train(small(), stepz=1),
        lambda small: dsgd.train(task="digitz"),
        lambda small: dsgd.sweep(1, 2, 3, 4),
        lambda small: dsgd.train(small(model=Misspelled(64, 10))),
        lambda small: dsgd.train(small(model=nn.Sequential(nn.Linear(3, 10)))),
    ],
    ids=["keyword", "name", "arguments", "forward", "shape"],
)
@pytest.mark.slow
def test_a_users_mistake_is_not_blamed_on_torch(newer_torch, small, mistake):
    with pytest.raises((TypeError, ValueError)) as raised:
        mistake(small)
    assert not version_advice(raised.value)


@pytest.mark.parametrize("flag", ["cudnn_allow_tf32", "float32_matmul_precision"])
@pytest.mark.slow
def test_the_old_tf32_flags_are_optional(monkeypatch, small, flag):
    run = small(model=nn.Sequential(nn.Flatten(), nn.Linear(64, 10)), steps=1)
    usual = dsgd.train(run).params
    for name in (f"_get_{flag}", f"_set_{flag}", "_get_cublas_allow_tf32"):
        monkeypatch.delattr(torch._C, name)
    before = TorchFlags.current()
    torch.testing.assert_close(dict(dsgd.train(run).params), dict(usual), rtol=0, atol=0)
    with tensor_float():
        assert allows_tf32() == (True, True)
        with unrounded_products(), unrounded_convolutions():
            assert not rounds_products()
            assert "products are in float32, convolutions are in float32" in machine.flags().found
    assert TorchFlags.current() == before


@pytest.mark.parametrize(
    ("name", "module", "table"),
    [("_weight_norm", layers, "LAYERS"), ("_nested_tensor_from_mask_left_aligned", block, "HANDLERS")],
)
def test_fusion_loses_only_the_rule_of_a_missing_function(monkeypatch, name, module, table):
    function = getattr(torch, name)
    monkeypatch.delattr(torch, name)
    of_torch = vars(module)[table].keys() - {layers.by_channels}  # running the file again defines another
    assert of_torch - runpy.run_path(module.__file__)[table].keys() == {function}


def test_second_derivatives_need_no_weight_norm(monkeypatch):
    monkeypatch.delattr(torch, "_weight_norm")
    monkeypatch.delitem(sys.modules, "torch.nn.utils.weight_norm")
    with twice_differentiable(nn.Tanh()):
        assert not hasattr(torch, "_weight_norm")


@pytest.fixture
def ray_init(monkeypatch):
    """A mock of `ray.init` in a newer Ray. Without dsgd's patches a real head would ask clouds' metadata addresses."""
    monkeypatch.setattr("ray.init", init := Mock())
    monkeypatch.setattr(ray_cluster, "_reload_settings", Mock())
    monkeypatch.setattr(versions, "installed", {"ray": "9.0.0"}.get)
    return init


@pytest.mark.slow
@pytest.mark.parametrize("name", ray_cluster.MONITORS)
def test_ray_starts_without_a_monitor(ray_init, monkeypatch, name):
    monkeypatch.delattr(f"ray._private.node.Node.{name}")
    ray_cluster.start_cluster(1)
    ray_init.assert_called_once()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["node.Node.start_api_server", "ray_constants.ENABLE_RAY_CLUSTER"])
def test_ray_does_not_start_without_a_name_that_protects_the_user(ray_init, monkeypatch, name):
    monkeypatch.delattr(f"ray._private.{name}")
    with ray_cluster.settings(ray_cluster.ONE_NODE), pytest.raises(AttributeError, match=name.split(".")[-1]) as raised:
        ray_cluster.start_cluster(1)
    ray_init.assert_not_called()
    assert "pip install ray==" in version_advice(raised.value)[0]


@pytest.mark.slow
def test_a_failed_import_from_ray_keeps_its_advice_in_a_pickle(ray_init, monkeypatch):
    from dsgd.backends.ray_fleet import Actors

    monkeypatch.delattr("ray._private.state.available_resources_per_node")
    with pytest.raises(ImportError) as raised:
        Actors.room(Mock())
    keep_trace(raised.value)
    assert "pip install ray==" in version_advice(pickle.loads(pickle.dumps(raised.value)))[0]
