"""The trial of NCCL before a run, with an imitated NCCL: gloo in its place, and a fault put into the second worker."""

import itertools
import os
import signal
import threading

import pytest
import torch.distributed as dist

from dsgd.backends import ProcessesBackend, RayBackend
from dsgd.backends.processes import carrier_of
from dsgd.backends.supervisor import BackendError, PlaceLost, supervise
from tests.helpers.fleets import CPU, Forked, Seen, close, patient_terms
from tests.helpers.waiting import DEADLINE, MOMENT


def imitate_nccl(fault):
    """Runs in a worker."""
    join, exchange, add = dist.init_process_group, dist.batch_isend_irecv, dist.all_reduce

    def joined(backend, device_id, **named):
        assert backend == "nccl"
        if fault == "raises":
            raise dist.DistBackendError("NCCL error: unhandled\nsystem error")
        if fault == "crashes":
            os.kill(os.getpid(), signal.SIGKILL)
        join("gloo", **named)

    calls = itertools.count()

    def exchanged(operations):
        if fault == "disconnects" and next(calls) == 3:
            raise dist.DistBackendError("NCCL error: remote process exited or there was a network error")
        if fault == "hangs":
            threading.Event().wait()
        for operation in operations:
            if fault == "corrupts a message" and operation.op is dist.isend:
                operation.tensor[-1] = 0
        return exchange(operations)

    def added(tensor):
        add(tensor)
        if fault == "corrupts a sum":
            tensor[-1] += 1

    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    dist.init_process_group, dist.batch_isend_irecv, dist.all_reduce = joined, exchanged, added


class Imitation:
    """Unpickling it calls `imitate_nccl`."""

    def __init__(self, fault):
        self.fault = fault

    def __reduce__(self):
        return imitate_nccl, (self.fault,)


class WithNccl:
    """A fleet whose second worker has the fault."""

    def __init__(self, fault):
        self.fault, self.started = fault, []

    def places(self, count, least):
        places = Forked().places(count, least)
        for k, place in enumerate(places):
            place.ask("know", Imitation(self.fault if k == 1 else None))(DEADLINE)
        self.started += places
        return places


def terms(**others):
    return patient_terms(2, **{"carrier": "nccl", "restarts": 0, "trial_timeout": DEADLINE} | others)


@pytest.mark.slow
@pytest.mark.events
def test_a_healthy_nccl_carries_the_run(small):
    run, fleet, seen = small(n=4, steps=10), WithNccl(None), Seen()
    close(supervise(fleet, terms(), run, (seen,)), CPU.train(run))
    assert (len(fleet.started), seen.events) == (2, [])


@pytest.mark.slow
@pytest.mark.events
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("hangs", "a small exchange did not end within"),
        ("corrupts a message", "worker 0: other numbers arrived than worker 1 sent"),
        pytest.param("corrupts a sum", "worker 1: the sum over all workers is wrong", marks=pytest.mark.thorough),
        pytest.param("raises", "worker 1: NCCL error: unhandled system error", marks=pytest.mark.thorough),
        pytest.param("crashes", r"process \d+ is gone", marks=pytest.mark.thorough),
    ],
)
def test_after_a_failed_trial_all_workers_go_on_with_gloo_and_no_restart_is_used(small, fault, reason):
    run, fleet, seen = small(n=4, steps=10), WithNccl(fault), Seen()
    with pytest.warns(UserWarning, match=f"{reason}.*NCCL_P2P_DISABLE=1.*dsgd doctor --gpu") as warned:
        result = supervise(fleet, terms(trial_timeout=MOMENT if fault == "hangs" else DEADLINE), run, (seen,))
    close(result, CPU.train(run))
    assert len(warned) == 1
    assert [event for event, _ in seen.events] == ["nccl_failed"]
    assert [place.process.is_alive() for place in fleet.started] == [False] * 4


class Disconnected(WithNccl):
    """A fleet whose first workers lose their connection, and stay alive."""

    def places(self, count, least):
        self.fault = None if self.started else "disconnects"
        return super().places(count, least)


@pytest.mark.slow
@pytest.mark.events
def test_a_broken_connection_costs_one_restart(small):
    run, seen = small(n=4, steps=10), Seen()
    close(supervise(Disconnected(None), terms(restarts=1), run, (seen,)), CPU.train(run))
    assert [event for event, _ in seen.events] == ["place_lost"]


class Preempted(WithNccl):
    """A fleet that loses a worker after its first trial, and another during its second."""

    def places(self, count, least):
        attempt = len(self.started) // count
        self.fault = "crashes" if attempt == 1 else None
        places = super().places(count, least)
        if attempt == 0:
            ask = places[1].ask

            def asked(method, *arguments):
                if method == "begin":
                    raise PlaceLost("worker 1 is preempted")
                return ask(method, *arguments)

            places[1].ask = asked
        return places


@pytest.mark.slow
@pytest.mark.events
@pytest.mark.parametrize("insists", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_once_a_trial_has_passed_a_loss_during_the_next_is_an_ordinary_one(small, insists):
    run, seen = small(n=4, steps=2), Seen()
    close(supervise(Preempted(None), terms(restarts=2, insists=insists), run, (seen,)), CPU.train(run))
    assert [event for event, _ in seen.events] == ["place_lost", "place_lost"]


@pytest.mark.slow
@pytest.mark.events
def test_a_run_that_insists_on_nccl_ends_with_the_reason(small):
    with pytest.raises(BackendError, match=r"backend.carrier: got 'nccl', .*unhandled system error.*NCCL_P2P_DISABLE"):
        supervise(WithNccl("raises"), terms(insists=True), small(n=4))


@pytest.mark.parametrize("backend", [ProcessesBackend, RayBackend])
def test_the_carrier_is_the_one_asked_for_or_refused(backend):
    chosen = [carrier_of(backend(carrier=asked), nccl_possible=True) for asked in ("auto", "nccl", "gloo")]
    assert chosen == ["nccl", "nccl", "gloo"]
    for settings in ({"carrier": "mpi"}, {"carrier": "nccl", "straggler_timeout": 1}):
        with pytest.raises(ValueError, match="carrier: got"):
            backend(**settings)


def test_nccl_without_a_gpu_for_each_worker_is_refused_before_the_run(small):
    with pytest.raises(ValueError, match=r"carrier: got 'nccl'; .* a GPU for each worker"):
        ProcessesBackend(2, "cpu", carrier="nccl").check(small())
