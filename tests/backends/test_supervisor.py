"""Places that are lost, slow, or other than the owner: replaced, waited for, or refused by name."""

import os
import signal
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import torch

from dsgd.backends.session import Session
from dsgd.backends.supervisor import Attempt, Audience, BackendError, PlaceLost, Terms, supervise
from dsgd.backends.worker import Hello, hello
from dsgd.ensemble.threads import in_thread
from dsgd.gossip.distributed.transport import store_at
from dsgd.introspection.user_frames import describe_error
from dsgd.training.loop import Stopped
from tests.helpers.doomed import Doomed, by_signal, gated
from tests.helpers.fleets import FAILING, Forked, Keeping, Kept, Seen, patient_terms, undisturbed
from tests.helpers.tasks import in_task
from tests.helpers.waiting import DEADLINE, MOMENT
from topologies import Static, Topology


class Told:
    """A place of which only what it says of itself is known."""

    host = "127.0.0.1"

    def __init__(self, node, **versions):
        self.hello = Hello(1, node, {**hello().versions, **versions})
        self.ended = False

    def ask(self, method, *arguments):
        assert method == "hello"
        return lambda seconds: self.hello

    def end(self):
        self.ended = True


@pytest.mark.parametrize("what", ["dsgd's sources", "torch", "python", "numpy", "scipy", "networkx", "numba"])
def test_nodes_with_other_versions_than_the_owner_are_refused_and_named(small, what):
    """Before anything is trained; and all places are ended."""
    places = [Told("first"), Told("second", **{what: "other"}), Told("third")]

    class Fleet:
        def places(self, count, least):
            return list(places)

    with pytest.raises(
        BackendError, match=rf"^worker 1: {what} differ: .* in the driver, other in the worker; install"
    ):
        supervise(Fleet(), Terms(3), small(n=4))
    assert all(place.ended for place in places)


def test_a_task_for_another_version_is_not_computed(small):
    other = Hello(1, "elsewhere", {**hello().versions, "torch": "1.0"})
    with pytest.raises(BackendError, match=r"worker 0 failed: .*torch differ: 1.0 in the driver"):
        in_task([small()], other)


def test_the_error_of_stacked_runs_names_its_worker_once(small):
    with patch("dsgd.training.batched_runs.BatchedRuns.advance", side_effect=ValueError("broken")):
        recordings, _ = in_task([small(), small(seed=1)])
    assert [describe_error(recording.outcome) for recording in recordings] == [
        "worker 0 failed: ValueError: broken"
    ] * 2


@pytest.mark.events
@pytest.mark.slow
def test_a_place_frozen_with_a_message_half_read_is_noticed_in_time():
    """What is sent is larger than any pipe holds."""
    (child,) = Forked().places(1, 1)
    try:
        assert child.ask("hello")(DEADLINE).pid == child.process.pid
        os.kill(child.process.pid, signal.SIGSTOP)
        asked = in_thread(lambda: child.ask("begin", bytes(10**8))(MOMENT))
        with pytest.raises(PlaceLost, match=f"did not answer within {MOMENT} s"):
            asked.result(DEADLINE)
    finally:
        child.end()


@pytest.mark.slow
@pytest.mark.events
def test_places_do_not_hear_the_signals_of_their_owners_group(fleet):
    assert os.getpgid(fleet.kept[0].ask("hello")(DEADLINE).pid) != os.getpgid(0)


@pytest.mark.slow
def test_places_that_read_other_files_are_refused(small, tmp_path, monkeypatch):
    """The same name leads to another matrix where a place runs."""
    import numpy as np

    there, here = tmp_path / "there", tmp_path / "here"
    for folder, weight in ((there, 0.3), (here, 0.25)):
        folder.mkdir()
        ring = np.roll(np.eye(4), 1, axis=1)
        np.save(folder / "w.npy", (1 - 2 * weight) * np.eye(4) + weight * (ring + ring.T))
    monkeypatch.chdir(there)
    elsewhere = Forked().places(2, 2)
    monkeypatch.chdir(here)

    class Fleet:
        def places(self, count, least):
            return list(elsewhere)

    run = small(topology=Static(Topology("ring", 4, "w.npy")))
    with pytest.raises(BackendError, match=r"^worker 0 failed: the contents of w.npy differ from the driver's"):
        supervise(Fleet(), patient_terms(2), run)


@pytest.mark.events
@pytest.mark.slow
@pytest.mark.parametrize(
    ("strike", "parts"),
    [(signal.SIGKILL, {}), (signal.SIGSTOP, {}), (signal.SIGKILL, FAILING)],
    ids=["killed", "frozen", "with failing links"],
)
def test_a_lost_place_is_noticed_and_the_run_ends_with_the_undisturbed_numbers(small, tmp_path, strike, parts):
    plain, seen = small(n=4, steps=30, measure_every=5, snapshot_every=10, **parts), Seen()
    run, terms = gated(plain, tmp_path, 23), patient_terms(2, timeout=DEADLINE + 1)
    fleet = Doomed(Forked(), [13], by_signal(strike), run.learning_rate)
    result = supervise(fleet, terms, run, (seen,), keeper=Keeping(4))
    ((event, details),) = seen.events
    assert fleet.struck
    assert fleet.cut_short == ([terms.timeout] if strike == signal.SIGSTOP else [])
    assert event == "place_lost"
    assert details["step"] >= 8
    expected = undisturbed(plain, 2)
    assert all(torch.equal(result.params[name], leaf) for name, leaf in expected.params.items())
    assert result.history == expected.history == seen.rows
    assert result.bytes_crossed == expected.bytes_crossed > 0
    assert [step for step, _ in seen.snapshots] == [0, 10, 20, 30]


def with_a_slow_place(fleet, run, folder, goes_on, **terms):
    """Train in two places; the second stands still after step 1 until `goes_on` accepts the steps seen in each poll."""
    run, seen, polls = gated(run, folder, 1, pid=fleet.kept[1].process.pid), Seen(), []

    def poll():
        polls.append(seen.steps[-1])
        if goes_on(polls):
            run.learning_rate.open(1)

    result = supervise(fleet, patient_terms(2, **terms), run, (seen,), keeper=Keeping(0, until=poll))
    assert seen.events == []
    return result


@pytest.mark.slow
@pytest.mark.events
def test_with_patience_a_slow_place_is_left_out_and_the_others_say_how_often(fleet, small, tmp_path):
    """The run has seven steps, since at every eighth all wait for each other, whatever the patience."""
    run = small(n=4, steps=7, measure_every=7)
    result = with_a_slow_place(fleet, run, tmp_path, lambda polls: polls[-1] == 7, patience=MOMENT)
    assert 5 <= result.dropped <= 2 * 7
    assert all(leaf.isfinite().all() for leaf in result.params.values())


@pytest.mark.slow
@pytest.mark.events
def test_without_patience_a_slow_place_is_waited_for(fleet, small, tmp_path):
    run = small(n=4, steps=7)
    result = with_a_slow_place(fleet, run, tmp_path, lambda polls: sum(step > 0 for step in polls) > 6)
    assert result.dropped == 0
    assert all(torch.equal(result.params[name], leaf) for name, leaf in undisturbed(run, 2).params.items())


@pytest.mark.events
@pytest.mark.slow
def test_too_many_losses_end_the_run_with_a_sentence(small):
    run, seen = small(n=4, steps=10**9, measure_every=10**9), Seen()
    fleet = Doomed(Forked(), [3] * 9, by_signal(signal.SIGKILL))
    with pytest.raises(BackendError, match=r"process \d+ is gone \(exit status -9\); gave up after 1 restart "):
        supervise(fleet, patient_terms(2, restarts=1), run, (seen,))
    assert [details["restarts_left"] for _, details in seen.events] == [1, 0]


@pytest.mark.slow
@pytest.mark.events
def test_the_store_of_a_stopped_run_stays_for_a_place_that_is_slower_than_the_first(fleet, small):
    """That place still has to read there that the checkpoint is taken; else it would report the first as lost."""
    first, second = fleet.kept[:2]
    stores = []

    def ask(method, *given):
        if method == "begin":
            stores.append(given[3])
        return first.ask(method, *given)

    watched = Kept([SimpleNamespace(host=first.host, ask=ask), second])
    with pytest.raises(Stopped):
        supervise(watched, patient_terms(2), small(n=4, steps=10**9), keeper=Keeping(0, until=lambda: True))
    (address,) = stores
    store_at(*address, DEADLINE).wait(["reunion 1"])


def test_the_workers_of_a_node_get_neighbouring_blocks(small):
    """In whatever order the cluster started them."""
    run, held = small(n=8), {"a": [], "b": []}

    def place(host):
        def ask(method, *given):
            if method == "begin":
                held[host] += given[0].blocks[given[1]]
            return lambda seconds: {"hello": hello()}.get(method)

        return SimpleNamespace(host=host, ask=ask)

    Attempt([*map(place, "abab")], Terms(4), run, Audience((), None, None), Session())._begin()
    assert held == {"a": [0, 1, 2, 3], "b": [4, 5, 6, 7]}
