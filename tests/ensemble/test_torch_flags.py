"""Torch's flags travel as a value, and every block leaves them as the user has set them."""

import pickle
import subprocess
import sys

import pytest
import torch

from dsgd.backends import train
from dsgd.ensemble.kernels.arithmetic import tensor_float, unrounded_products
from dsgd.ensemble.params import as_rows
from dsgd.ensemble.torch_flags import CUDNN, SWITCHES, TorchFlags
from dsgd.gossip import Local
from tests.helpers.torch_flags import USERS_FLAGS, shown
from topologies import Static, Topology

pytestmark = pytest.mark.skipif(not hasattr(torch.backends, "fp32_precision"), reason="needs both sets of flags")


def cudnn_rounds():
    return [shown()[owner] == "tf32" for owner in (".cudnn.conv", ".cudnn.rnn")]


@pytest.fixture(autouse=True)
def _restored():
    before = shown()
    with TorchFlags.current().applied():
        yield
    assert shown() == before


@pytest.mark.parametrize("flags", USERS_FLAGS)
def test_flags_that_were_sent_hold_in_their_block_alone(flags):
    own = shown()
    with TorchFlags.current().applied():
        USERS_FLAGS[flags]()
        theirs, sent = shown(), pickle.dumps(TorchFlags.current())
        assert shown() == theirs
    assert shown() == own
    with pickle.loads(sent).applied():
        assert shown() == theirs
    assert shown() == own


def test_the_other_flags_travel_too():
    backends, own = torch.backends, TorchFlags.current()
    assert [name for name, _ in own.switches] == list(SWITCHES)
    assert all(setter in vars(torch._C) for setter in SWITCHES.values())
    with own.applied():
        backends.cudnn.benchmark, backends.cudnn.enabled = True, False
        backends.cuda.matmul.allow_bf16_reduced_precision_reduction = False
        backends.cuda.enable_flash_sdp(False)
        torch.set_default_dtype(torch.float64)
        theirs = TorchFlags.current()
    assert (TorchFlags.current(), torch.ones(1).dtype, backends.cudnn.enabled) == (own, torch.float32, True)
    with theirs.applied():
        assert (backends.cudnn.benchmark, backends.cudnn.enabled, torch.ones(1).dtype) == (True, False, torch.float64)
        assert not backends.cuda.matmul.allow_bf16_reduced_precision_reduction
        assert not backends.cuda.flash_sdp_enabled()


@pytest.mark.parametrize("flags", USERS_FLAGS)
def test_each_block_sets_old_and_new_flags_alike_and_restores_the_users(flags):
    USERS_FLAGS[flags]()
    before = shown()
    with tensor_float():
        assert (torch.backends.cuda.matmul.allow_tf32, cudnn_rounds()) == (True, [True, True])
        with unrounded_products():
            assert torch.get_float32_matmul_precision() == "highest"
            assert {shown()[".cuda.matmul"], shown()[".mkldnn.matmul"]} == {"ieee"}
    with tensor_float(False):
        assert (torch.backends.cuda.matmul.allow_tf32, cudnn_rounds()) == (False, [False, False])
    assert shown() == before


@pytest.fixture
def written(monkeypatch):
    """The setters of torch's core that are called, each with its arguments."""
    calls = []
    for name in ("_set_cudnn_allow_tf32", "_set_fp32_precision_setter"):
        setter = getattr(torch._C, name)
        monkeypatch.setattr(torch._C, name, lambda *a, name=name, setter=setter: (calls.append((name, *a)), setter(*a)))
    return calls


def test_a_run_on_a_cpu_writes_none_of_cudnns_flags(small, written):
    torch.backends.cudnn.allow_tf32 = True
    written.clear()
    module = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
    train(small(model=module, precision="tf32", dtype="float32", steps=1))
    assert written
    assert not [call for call in written if "cudnn" in call[0] or call[1:3] in CUDNN]


@pytest.mark.thorough
def test_convolutions_follow_the_general_flag_after_a_run_and_where_they_had_the_value():
    program = """
import dsgd, torch
from dsgd.ensemble.kernels.arithmetic import tensor_float
from dsgd.backends import LocalBackend
module = torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))
dsgd.train(n=4, steps=1, model=module, backend=LocalBackend("cpu"))
with tensor_float(True): pass
torch.backends.fp32_precision = "ieee"
assert torch.backends.cudnn.conv.fp32_precision == "ieee"
with tensor_float(False): pass
torch.backends.fp32_precision = "none"
assert torch.backends.cudnn.conv.fp32_precision == "tf32"
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_what_inherited_its_precision_still_does():
    torch.backends.fp32_precision = "tf32"
    with unrounded_products():
        pass
    torch.backends.fp32_precision = "ieee"
    assert torch.backends.cuda.matmul.fp32_precision == "ieee"


@pytest.mark.parametrize("flags", ["medium", "new all", "new cuda", "new conv"])
def test_a_run_in_tf32_goes_with_either_set_of_flags(small, flags):
    USERS_FLAGS[flags]()
    before = shown()
    train(small(precision="tf32", dtype="float32", steps=1))
    assert shown() == before


@pytest.mark.parametrize("graph", ["ring", "star"])
def test_autocast_does_not_round_the_gossip(graph):
    p, w = as_rows(torch.linspace(1, 2, 60).view(6, 10)), Static(Topology(graph, 6))(0)
    with torch.autocast("cpu", torch.bfloat16):
        mixed = Local(6).mix(p, w).matrix
    assert mixed.equal(Local(6).mix(p, w).matrix)
