"""Start the workers of a run, collect their reports, and restart from the last checkpoint when one is lost.

A worker that is gone, frozen or cut off ends the attempt. The next attempt continues from the last checkpoint with new
workers, as many as are available. Observers are not told twice of the steps that are repeated, since their numbers are
the same.

Workers that are to use NCCL try it first. If it fails they are replaced too, by workers that use gloo: only the end of
its process frees a GPU from a call that hangs.
"""

from __future__ import annotations

import math
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Protocol

from dsgd.backends.cluster_nodes import ClusterNodes
from dsgd.backends.mixed_gpus import GpuModel
from dsgd.backends.session import Place as Place
from dsgd.backends.session import Session
from dsgd.backends.tracing import Tracer
from dsgd.backends.transfer import ShardTraits, WorkerShards, send_state
from dsgd.backends.worker import Carrier, Job, Outcome, Report, VersionError, check_versions, hello
from dsgd.backends.worker_errors import origin_of, sentence_of
from dsgd.backends.worker_output import OutputTraits
from dsgd.checks.module_check import check_of
from dsgd.declarations import declared
from dsgd.ensemble.gpu_errors import PLAIN, gpu_error, is_assertion
from dsgd.ensemble.state import with_tensors
from dsgd.ensemble.torch_flags import TorchFlags
from dsgd.errors import Diverged, GpuError, UserError
from dsgd.introspection.user_frames import TRACE, ShortTraceback, mark_step
from dsgd.models.model import ModelTraits
from dsgd.provenance.call_start import RunningCode
from dsgd.provenance.plugins import carried
from dsgd.training.loop import Keeper, KeeperTraits, Observer, Result, Stopped
from dsgd.training.observers import asks_to_stop, stop_hooks
from dsgd.training.run import Run
from dsgd.training.simulation import World
from topologies import blocks

SHORTEST_PAUSE, LONGEST_PAUSE = 0.005, 0.1  # seconds between two reports
TO_SPEAK_UP = 0.2  # seconds
SHORT_START = 5.0  # seconds; a request to stop lets such a start finish, so that the run saves a checkpoint
FIRST_NOTICE, BETWEEN_NOTICES = 30.0, 120.0  # seconds of a slow start
LOADING = "loading the data and building the model"
NCCL_REMEDY = "NCCL_P2P_DISABLE=1 in the workers' environment often helps, and `dsgd doctor --gpu` shows what works"


class NcclFailed(RuntimeError):
    """NCCL did not pass its trial: it raised an error, hung, ended a process, or delivered wrong numbers."""


class PlaceLost(RuntimeError):
    """A worker is gone, or did not answer in time."""


class BrokenStart(PlaceLost):
    """A worker's process has failed to start several times. Another node may do better, if one has ever started any."""


class RoomToGrow(Exception):
    """A run with too few workers has just saved a checkpoint, and more workers are available."""


class BackendError(UserError, RuntimeError):
    """The run cannot continue on this backend; the message says why and what to do."""


class WorkerGpuError(BackendError, GpuError):
    """CUDA has reported an error in a worker."""


class BrokenGpu(WorkerGpuError):
    """The GPU of a new worker on the node `host` does not compute."""

    host = ""


class Fleet(Protocol):
    """A source of workers: `places` starts `count`, or as many as there is room for. Below `least`: BackendError."""

    def places(self, count: int, least: int) -> list[Place]: ...


@dataclass(frozen=True)
class FleetTraits:
    """The optional methods of a fleet.

    `available(running, wanted)` returns how many workers a restart would get now. `avoid(host)` keeps later workers
    from the node with this address, and returns False if it cannot.
    """

    available: Callable[[int, int], int] = lambda running, wanted: running
    avoid: Callable[[str], bool] = lambda host: False


@dataclass(frozen=True)
class PlaceTraits:
    """The optional method of a worker's handle that tells a slow worker from a lost one.

    `is_working(seconds)` waits a moment for the latest call, and returns True if the worker is alive and still at it.
    It may wait so many seconds for a sign of life, and raise PlaceLost.
    """

    is_working: Callable[[float], bool] = lambda seconds: False


@dataclass(frozen=True)
class Terms:
    """The number of workers, their timeouts, and how many losses a run survives.

    Each of `count` workers has `threads` threads. A silent worker is lost after `timeout` seconds, or `start_timeout`
    while it starts. The run fails after more than `restarts` losses without a new checkpoint between them. With
    `patience`, a gossip step skips a worker that is late by so many seconds, and counts it. The trial of NCCL may take
    `trial_timeout` seconds. If it fails, the run goes on with gloo, unless it `insists` on its carrier. With `least`,
    a run starts on as few workers if there is no room for more, and never continues on fewer. `remote`
    workers may have other disks and packages than this process.
    """

    count: int
    device: str = "auto"
    carrier: Carrier = "gloo"
    threads: int = 1
    timeout: float = 30.0
    start_timeout: float = 120.0
    restarts: int = 3
    patience: float | None = None
    trial_timeout: float = 30.0
    insists: bool = False
    least: int = 0
    remote: bool = False


def supervise(
    fleet: Fleet,
    terms: Terms,
    run: Run,
    observers: Iterable[Observer] = (),
    world: World | None = None,
    keeper: Keeper | None = None,
    session: Session | None = None,
) -> Result:
    """Train a run on remote workers and return its result.

    The run takes the workers of the `session` and leaves them to the next run. After any error they are ended, also
    after a divergence: a worker may then still wait for a peer, and a GPU stays unusable after a CUDA error.

    Raises:
        BackendError: More workers were lost than the terms allow, or NCCL fails and they insist on it.

    It also raises what `simulate` raises.
    """
    if terms.remote or declared(ModelTraits, run.model).original:
        check_of(run)  # its numbers go with the run, so that each worker can see that the module has arrived whole
    tracer = Tracer(run, observers, world, keeper)
    is_trained = world is not None and (world.last or world.step == run.steps)
    audience = Audience(tracer.observers, keeper, world, is_trained)
    if session is None:
        session = Session()
    supervisor = _Supervisor(fleet, terms, run, audience, session)
    supervisor.end_unsuitable_workers()
    while True:
        workers = supervisor.take_workers()
        reusable = False
        try:
            result = supervisor.train_on(workers)
            reusable = supervisor.reset_for_next_run(workers)
            return result
        except Diverged as error:
            session.end_workers()  # the tracer needs their memory
            tracer.explain(error, terms.device, elsewhere=terms.remote)
            raise
        except NcclFailed as failure:
            audience.stop_if_wished(str(failure))
            supervisor.fall_back_to_gloo(failure)
        except RoomToGrow:
            supervisor.restarted = True
            audience.scaling(f"there is room for more than {len(workers)} workers from step {audience.kept_step} on")
        except (PlaceLost, WorkerGpuError) as lost:
            session.echo.poll()  # its last words come before the verdict
            audience.stop_if_wished(str(lost))
            if not supervisor.restart_after(lost):
                raise
        finally:
            if not reusable:
                session.end_workers()


class _Supervisor:
    """The steps of `supervise`, and what they remember from one attempt to the next."""

    def __init__(self, fleet: Fleet, terms: Terms, run: Run, audience: Audience, session: Session) -> None:
        self.fleet, self.terms, self.run = fleet, terms, run
        self.audience, self.session = audience, session
        self.least_at_start = terms.least if terms.least else terms.count
        self.least_at_restart = terms.least if terms.least else 1
        self.began = 0.0  # the time of the first attempt, once it has begun
        self.restarted = False
        self.restarts_left = terms.restarts
        self.last_loss = audience.kept_step  # the step of the checkpoint before it
        self.last_gpu_error = -1  # likewise

    def end_unsuitable_workers(self) -> None:
        """End the workers of the previous run, unless this run can use them. An idle worker's loss is no restart."""
        session = self.session
        # cuBLAS reads the setting that makes it deterministic only once in a process.
        deterministic = self.run.deterministic and self.terms.device != "cpu"
        suitable = len(session.workers) >= self.least_at_start and session.deterministic == deterministic
        if not (suitable and _all_answer(session.workers, "report", self.terms.timeout)):
            session.end_workers()
        session.deterministic = deterministic

    def take_workers(self) -> list[Place]:
        """Return the workers for the next attempt: those of the session, or else new ones."""
        session, count = self.session, self.terms.count
        if not session.workers:
            least = self.least_at_restart if self.restarted else self.least_at_start
            try:
                session.workers = self.fleet.places(count, least)
            except Stopped:  # while it waits for nodes
                raise Stopped(self.audience.kept_step) from None
        workers = session.workers[:count]
        if len(workers) < count:
            sentence = f"the run continues on {len(workers)} of {count} workers"
            if self.audience.keeper is not None:
                sentence += ", and takes more at a checkpoint once there is room"
            self.audience.scaling(sentence)
        return workers

    def train_on(self, workers: Sequence[Place]) -> Result:
        """Make one attempt. The seconds of its result include the earlier attempts."""
        if not self.began:
            self.began = time.perf_counter()
        if self.session.nccl_works is False:
            self.terms = replace(self.terms, carrier="gloo")
        result = Attempt(workers, self.terms, self.run, self.audience, self.session).result(self._can_grow)
        return replace(result, seconds=time.perf_counter() - self.began)

    def _can_grow(self) -> bool:
        running, wanted = len(self.session.workers), self.terms.count
        if running >= wanted:
            return False
        # All wait for the worker with most replicas, so some more workers are worth a restart only if it gets fewer.
        offered = max(running, declared(FleetTraits, self.fleet).available(running, wanted))
        return offered >= wanted or math.ceil(self.run.n / offered) < math.ceil(self.run.n / running)

    def reset_for_next_run(self, workers: Sequence[Place]) -> bool:
        """Reset the workers of a finished run if the session's next run may take them. Return True if it may."""
        shrunk = self.restarted and len(workers) < self.terms.count  # the next run asks for all again
        if self.session.backend is None or shrunk:
            return False
        return _all_answer(workers, "reset", self.terms.timeout)

    def fall_back_to_gloo(self, failure: NcclFailed) -> None:
        """Let the session's later attempts use gloo. Raise BackendError if the terms insist on NCCL."""
        if self.terms.insists:
            raise BackendError(
                f"backend.carrier: got 'nccl', which does not work here ({failure}); expected auto or gloo; "
                f"{NCCL_REMEDY}"
            ) from None
        self.audience.without_nccl(str(failure))
        self.session.nccl_works = False

    def restart_after(self, lost: Exception) -> bool:
        """Report a loss, and count its restart. Return False if it is a GPU's error that ends the run.

        Raises:
            BackendError: No restart is left. A checkpoint since the last loss allows all of them again.
        """
        if isinstance(lost, BrokenStart) and not self.session.nodes.have_started:
            raise BackendError(str(lost)) from None
        if self.audience.kept_step > self.last_loss:
            self.restarts_left = self.terms.restarts
        if isinstance(lost, GpuError) and not self._admit_gpu_error(lost):
            return False
        self.restarted = True
        self.last_loss = self.audience.kept_step
        self.audience.lost(str(lost), self.restarts_left)
        if not self.restarts_left:
            raise _giving_up(lost, self.terms, self.run) from None
        self.restarts_left -= 1
        return True

    def _admit_gpu_error(self, error: GpuError) -> bool:
        """Note an error of a GPU. Return True if it counts as a lost worker, and False if it ends the run."""
        if isinstance(error, BrokenGpu) and declared(FleetTraits, self.fleet).avoid(error.host):
            return True
        # One restart tells a passing fault of the hardware from one of the run.
        is_repeated = self.audience.kept_step == self.last_gpu_error
        if is_assertion(error) or is_repeated or not self.restarts_left:
            return False
        self.last_gpu_error = self.audience.kept_step
        return True


def _giving_up(lost: Exception, terms: Terms, run: Run) -> BackendError:
    """Return the error of a run that has used up its restarts."""
    sentence = (
        f"{lost}; gave up after {terms.restarts} restart{'s' * (terms.restarts != 1)} "
        "without a new checkpoint (raise backend.restarts to allow more)"
    )
    if terms.carrier == "nccl" and not run.plain:  # torch's watchdog ends a worker before it can report the error
        return BackendError(f"{sentence}; if a worker has printed a CUDA error, {PLAIN}")
    return BackendError(sentence)


def _all_answer(workers: Sequence[Place], method: str, timeout: float) -> bool:
    """Call a method on all workers; return False if one fails or is lost."""
    try:
        for answer in [worker.ask(method) for worker in workers]:
            answer(timeout)
    except PlaceLost, BackendError:
        return False
    return True


class Audience:
    """Pass the workers' reports to observers and keeper, each once, and hold the training state to restart from."""

    def __init__(
        self, observers: Sequence[Observer], keeper: Keeper | None, world: World | None, last: bool = False
    ) -> None:
        self.observers, self.keeper, self.world = observers, keeper, world
        self.keep_last = declared(KeeperTraits, keeper).keep_last
        self.traits, self.storage_worked = declared(ShardTraits, keeper), False
        self.replicas: dict[str, dict[str, Any]] = {}  # the result, the best ones and the twins, mapped from files
        self.history: list[Any] = []
        self.answers: list[bool] = []  # of the callbacks, for the first worker
        self._asked = -1, False  # the last step that they were asked about, and their answer
        self._events: set[str] = set()
        self._told = {"stepped": 0, "measured": -1, "snapshotted": -1}
        if world is not None:
            self._told = dict.fromkeys(self._told, world.step)
            if last:  # the state of the last step is saved before its measurement
                self._told |= {"measured": world.step - 1, "snapshotted": world.step - 1}

    def hear(self, report: Report, fetch: Callable[[str, int], None]) -> None:
        for method, arguments in report.news:
            if method == "offered":
                fetch(*arguments)
            elif method == "stop_training":
                if (step := arguments[0]["step"]) > self._asked[0]:  # a restart asks again
                    self._tell("stepped", step, step)
                    try:
                        self._asked = step, asks_to_stop(self.observers, *arguments)
                    except Exception as error:
                        mark_step(error, step)
                        raise
                self.answers.append(self._asked == (step, True))
            elif method == "event":
                self._tell_once(*arguments)
            elif method == "tight":
                if method not in self._events:  # one worker's warning stands for all
                    warnings.warn(arguments[0], stacklevel=2)
                self._events.add(method)
            else:
                self._tell(method, arguments[0]["step"], *arguments)
        self._tell("stepped", report.step, report.step)

    def lost(self, reason: str, restarts_left: int) -> None:
        then = f"the run goes on from step {self.kept_step}" if restarts_left else "the run ends"
        self._tell_loss(f"{reason}; {then}", restarts_left)

    def stop_if_wished(self, reason: str) -> None:
        """Raise Stopped after a failed attempt if the run is to stop: new workers would only use up the time left."""
        if self.keeper and self.keeper.stopping():
            self._tell_loss(f"{reason}; the run stops, and a resume goes on from step {self.kept_step}", 0)
            raise Stopped(self.kept_step) from None

    @property
    def kept_step(self) -> int:
        return self.world.step if self.world else 0

    def _tell_once(self, event: str, details: dict[str, Any]) -> None:
        """Pass on a worker's event, which the workers after a restart would repeat."""
        for observer in () if event in self._events else self.observers:
            observer.event(event, **details)
        self._events.add(event)

    def _tell_loss(self, sentence: str, restarts_left: int) -> None:
        for observer in self.observers:
            observer.event("place_lost", sentence=sentence, step=self.kept_step, restarts_left=restarts_left)

    def scaling(self, sentence: str) -> None:
        for observer in self.observers:
            observer.event("scaling", sentence=sentence)

    def without_nccl(self, reason: str) -> None:
        for observer in self.observers:
            observer.event("nccl_failed", reason=reason)
        warnings.warn(
            f"NCCL does not work here ({reason}), so the workers use gloo, which is slower; {NCCL_REMEDY}; "
            "backend.carrier=gloo skips the trial",
            stacklevel=2,
        )

    def save(self, step: int, shards: WorkerShards) -> None:
        """Pass what the workers offer to the keeper or the observers."""
        traits = self.traits
        if shards.world and traits.keep_shards:
            self.world = traits.keep_shards(shards.world, shards) or self.world
        elif shards.world:
            self.world = with_tensors(shards.world, shards.mapped())
            if self.world.last and self.keep_last:
                self.keep_last(self.world, self.replicas["result"])
            elif self.keeper:
                self.keeper.keep(self.world)
        elif shards.kind != "snapshot" or step > self._told["snapshotted"]:
            params = traits.keep_replicas(step, shards) if traits.keep_replicas else shards.mapped()
            if shards.kind == "snapshot":
                self._tell("snapshotted", step, step, params)
            else:
                self.replicas[shards.kind] = params

    def _tell(self, method: str, step: int, *arguments: Any) -> None:
        if step <= self._told[method]:
            return
        self._told[method] = step
        if method == "measured":
            self.history.append(arguments[0])
        try:
            for observer in self.observers:
                getattr(observer, method)(*arguments)
        except Exception as error:
            mark_step(error, step)
            raise


class NumberedWorker:
    """A worker with its number in an attempt. The errors of its calls name it and its node."""

    def __init__(self, place: Place, number: int, nodes: ClusterNodes) -> None:
        self.place, self.nodes = place, nodes
        self.host = place.host
        self.name = nodes.name(number, place.host)

    def end(self) -> None:
        self.place.end()

    def ask(self, method: str, *arguments: Any) -> Callable[[float], Any]:
        answer = self.place.ask(method, *arguments)

        def answered(seconds: float) -> Any:
            with self._named_in_errors():
                return answer(seconds)

        return answered

    def is_working(self, seconds: float) -> bool:
        with self._named_in_errors():
            return declared(PlaceTraits, self.place).is_working(seconds)

    @contextmanager
    def _named_in_errors(self) -> Iterator[None]:
        try:
            yield
        except PlaceLost as lost:
            lost.args = (self.blame(f" was lost: {lost}"),)
            raise
        except BackendError as error:
            error.args = (self.blame(f" failed: {error}"),)
            raise

    def blame(self, rest: str) -> str:
        """Return a message that begins with this worker's name, and print its node's address, which that lacks."""
        self.nodes.announce(self.host)
        return self.name + rest


class Attempt:
    """One attempt to finish a run on the given workers. The `session` notes that NCCL has passed a trial."""

    def __init__(self, places: Sequence[Place], terms: Terms, run: Run, audience: Audience, session: Session) -> None:
        self.began = time.perf_counter()
        self.terms, self.audience = terms, audience
        self.run, self.session = run, session
        self._next_notice = FIRST_NOTICE
        self._is_loading = True
        located = [lambda seconds, place=place: place.host for place in places]
        hosts = self._awaited(places, located, "starting, or setting up the runtime environment")
        # Blocks with near numbers are neighbours, and Ray does not number the actors of a node together.
        places = sorted(places, key=lambda place: hosts.index(place.host))
        self.places = [NumberedWorker(place, k, session.nodes) for k, place in enumerate(places)]
        session.echo.follow({k: declared(OutputTraits, place).output for k, place in enumerate(places)})
        self.blocks = blocks(run.schedule, len(places))
        self._stop_asked = False

    def result(self, can_grow: Callable[[], bool]) -> Result:
        preparation = self._begin()
        outcomes = self._outcomes(can_grow)
        first, *others = (outcome.result for outcome in outcomes)
        assert first is not None
        everyone = [first, *(other for other in others if other)]
        return replace(
            self._completed(first),
            worker_times=tuple(self._times(k, one, preparation) for k, one in enumerate(everyone)),
            bytes_crossed=sum(one.bytes_crossed for one in everyone),
            dropped=sum(one.dropped for one in everyone),
        )

    def _times(self, worker: int, result: Result, preparation: float) -> dict[str, Any]:
        """Return a worker's row of the summary. Its start includes the seconds of `preparation` by this process."""
        (row,) = result.worker_times
        node = self.session.nodes.number(self.places[worker].host)
        return {"worker": worker, "node": node, **row, "start": preparation + row["start"]}

    def _completed(self, result: Result) -> Result:
        """Add to a worker's result what has come before it."""
        params, best, twins = (self.audience.replicas.get(kind, {}) for kind in ("result", "best", "twins"))
        result = replace(result, params=params, best_params=best, twin_params=twins)
        history, count = self.audience.history, len(self.places)
        return replace(result, history=history, places=count, run=self.run)

    def _begin(self) -> float:
        """Check the workers, and let them train. Return the seconds since the attempt has begun."""
        terms = self.terms
        self._check_versions()
        self._introduce()
        self._check_data()
        self._check_storage()
        host = self.places[0].host
        port = self.places[0].ask("open_store", host, terms.start_timeout)(terms.start_timeout)
        job = Job(
            self.run,
            self.blocks,
            terms.device,
            terms.carrier,
            terms.threads,
            terms.timeout,
            terms.start_timeout,
            terms.patience,
            self.audience.keeper.every if self.audience.keeper else 0,
            self.audience.keep_last is not None,
            replace(declared(KeeperTraits, self.audience.keeper), keep_last=None),
            bool(stop_hooks(self.audience.observers)),
            remote=terms.remote,
        )
        if terms.device != "cpu":
            job = replace(job, gpus=self._gpu_models())
        if terms.carrier == "nccl":
            self._try_nccl(job, (host, port))
            self.session.nccl_works = True
        # All get their rows before any begins, or the first would wait for the last longer than its timeout.
        world, pairs = self.audience.world, zip(self.places, self.blocks, strict=True)
        template, *_ = [world and send_state(place, world, block, terms.timeout) for place, block in pairs]
        answers = [
            place.ask("begin", job, k, place.host, (host, port), template) for k, place in enumerate(self.places)
        ]
        self._awaited(self.places, answers, "receiving the run")
        return time.perf_counter() - self.began

    def _check_versions(self) -> None:
        own = hello()
        for worker, other in zip(self.places, self._asked_patiently("importing modules", "hello"), strict=True):
            try:
                check_versions([own, other])
            except VersionError as error:
                raise BackendError(worker.blame(f": {error}")) from None

    def _gpu_models(self) -> list[GpuModel]:
        """Return the models of the workers' GPUs. Raise BrokenGpu if one does not compute."""
        asked = [worker.ask("gpu_model", self.terms.device, k) for k, worker in enumerate(self.places)]
        models = []
        for k, answer in enumerate(asked):
            found = answer(self.terms.start_timeout)
            if isinstance(found, str):
                worker = self.places[k]
                error = BrokenGpu(f"the GPU of {worker.blame('')} fails ({found}); CUDA_VISIBLE_DEVICES can hide it")
                error.host = worker.host
                raise error
            if found:
                models.append(found)
        return models

    def _try_nccl(self, job: Job, store: tuple[str, int]) -> None:
        """Let the workers connect by NCCL and try it. Raise NcclFailed unless it works for all of them in time."""
        seconds = self.terms.trial_timeout
        try:
            answers = [place.ask("try_nccl", job, k, place.host, store) for k, place in enumerate(self.places)]
            self._awaited(self.places, answers, "receiving the run")
            until = time.monotonic() + seconds
            while True:
                outcomes = [report.outcome for report in self._asked("report", self.terms.timeout)]
                for worker, outcome in zip(self.places, outcomes, strict=True):
                    if outcome and outcome.kind == "failed":
                        raise NcclFailed(worker.blame(f": {outcome.sentence}"))
                if all(outcomes):
                    return
                if time.monotonic() > until:
                    raise NcclFailed(f"a small exchange did not end within {seconds:g} s, the backend.timeout")
                time.sleep(LONGEST_PAUSE)
        except PlaceLost as lost:
            # A fault in NCCL can end its process, or freeze it whole. Where NCCL has worked, a preemption is likelier.
            if self.session.nccl_works:
                raise
            raise NcclFailed(str(lost)) from None

    def _introduce(self) -> None:
        """Send the user's files to all workers before any object that uses their classes."""
        imported = () if self.terms.remote else (RunningCode(),)  # other machines have got a copy of the project
        if files := (*imported, *carried()):
            self._asked_patiently("running your files", "know", files)

    def _check_data(self) -> None:
        """Raise BackendError if a worker reads other data or files than this process under the same names."""
        expected = self.session.data_checks.expected(self.run, self.terms.remote)
        self._asked_patiently("loading the data", "check_data", self.run, expected, TorchFlags.current())

    def _check_storage(self) -> None:
        """Raise BackendError if a worker cannot use the shared storage. A restart waits for the end of an outage."""
        address, seconds = self.audience.traits.shard_storage, self.terms.start_timeout
        until = time.monotonic() + seconds * self.audience.storage_worked
        for worker, answer in [(one, one.ask("open_storage", address)) for one in self.places if address]:
            while (problem := answer(seconds)) and time.monotonic() < until:
                self.audience.stop_if_wished(problem)
                time.sleep(1)
                answer = worker.ask("open_storage", address)
            if problem:
                raise BackendError(
                    f"storage: for {worker.blame('')}, {problem}; every node must reach it, with the same mount or "
                    "with credentials and endpoint in the environment of `ray start`"
                )
        self.audience.storage_worked = True

    def _fetch(self, kind: str, step: int) -> None:
        """Save what all workers offer, while they train on."""
        self.audience.save(step, WorkerShards(self.places, self.blocks, kind, self.terms.timeout))
        for answer in [worker.ask("release", kind) for worker in self.places]:
            answer(self.terms.timeout)

    def _outcomes(self, can_grow: Callable[[], bool]) -> list[Outcome]:
        """Return the outcomes of all workers once all are done. Raise the error of one that failed."""
        pause = SHORTEST_PAUSE
        while True:
            before = self.audience.kept_step
            reports = self._reports()
            if any(report.outcome and report.outcome.kind not in ("done", "stopped") for report in reports):
                time.sleep(TO_SPEAK_UP)  # for the worker that knows why, and for the first one's last news
                reports = self._reports()
            outcomes = [report.outcome for report in reports]
            ended = [outcome for outcome in outcomes if outcome]
            _raise_failure(self.places, outcomes, self._completed)
            if len(ended) == len(outcomes):
                return ended
            if loading := [k for k, report in enumerate(reports) if report.is_loading]:
                self._note_wait(loading, LOADING)
            self._is_loading = bool(loading)
            self._pass_on_stop()
            saved = self.audience.world
            if saved and saved.step > before and not (saved.last or ended or self._stop_asked) and can_grow():
                raise RoomToGrow
            time.sleep(pause)
            pause = SHORTEST_PAUSE if reports[0].news else min(2 * pause, LONGEST_PAUSE)

    def _reports(self) -> list[Report]:
        """Collect the reports of all workers and pass them to the audience."""
        if self._is_loading:  # a reader that holds Python's global lock delays the report
            reports: list[Report] = self._asked_patiently(LOADING, "report")
        else:
            reports = self._asked("report", self.terms.timeout)
        self.session.echo.poll()
        for report in reports:
            self.audience.hear(report, self._fetch)
        while self.audience.answers:
            self.places[0].ask("answer", self.audience.answers.pop())(self.terms.timeout)
        return reports

    def _pass_on_stop(self) -> None:
        keeper = self.audience.keeper
        if keeper and not self._stop_asked and keeper.stopping():
            self._stop_asked = True
            self._asked("stop", self.terms.timeout)

    def _asked(self, method: str, timeout: float) -> list[Any]:
        """Call a method on all workers and return the answers. PlaceLost names a worker that does not answer."""
        answers = [worker.ask(method) for worker in self.places]
        return [answer(timeout) for answer in answers]

    def _asked_patiently(self, activity: str, method: str, *arguments: Any) -> list[Any]:
        """Call a method on all workers and return the answers, however long the user's code or data take."""
        return self._awaited(self.places, [worker.ask(method, *arguments) for worker in self.places], activity)

    def _awaited(self, places: Sequence[Place], answers: Sequence[Callable[[float], Any]], activity: str) -> list[Any]:
        """Return the answers to the workers' latest calls. Only a worker that shows no sign of life times out."""
        seconds = max(self.terms.start_timeout, self.terms.timeout)
        while busy := [k for k, place in enumerate(places) if declared(PlaceTraits, place).is_working(seconds)]:
            for k, place in enumerate(places):
                if k not in busy:  # its failure or its loss must not wait for the others
                    answers[k](seconds)
                    place.ask("ping")(seconds)
            self.session.echo.poll()
            self._note_wait(busy, activity)
        return [answer(seconds) for answer in answers]

    def _note_wait(self, workers: Sequence[int], activity: str) -> None:
        """Say now and again what these workers do. Raise Stopped if the run is to stop: it has nothing to save yet."""
        waited, keeper = time.perf_counter() - self.began, self.audience.keeper
        if waited >= SHORT_START and keeper and keeper.stopping():
            raise Stopped(self.audience.kept_step)
        if waited >= self._next_notice:
            self._next_notice = waited + BETWEEN_NOTICES
            who = f"worker {workers[0]} is" if len(workers) == 1 else f"workers {', '.join(map(str, workers))} are"
            self.audience.scaling(f"after {waited:.0f} s, {who} still {activity}")


def _raise_failure(
    workers: Sequence[NumberedWorker], outcomes: Sequence[Outcome | None], completed: Callable[[Result], Result]
) -> None:
    """Raise the error of the first worker that failed. Errors about lost peers come last, as consequences."""
    kinds = {outcome.kind: (k, outcome) for k, outcome in reversed(list(enumerate(outcomes))) if outcome}
    if "diverged" in kinds:
        # In local steps, a worker goes on after another has diverged.
        outcome = min((one for one in outcomes if one and one.kind == "diverged"), key=lambda one: one.step)
        raise Diverged(outcome.sentence, outcome.step, outcome.twin)
    if failure := kinds.get("gpu_failed") or kinds.get("failed"):
        place, outcome = failure
        message = workers[place].blame(f" failed: {outcome.sentence}")
        of_gpu = outcome.kind == "gpu_failed"
        error = gpu_error(WorkerGpuError, message, outcome.cause) if of_gpu else BackendError(message)
        if outcome.result and (trained := completed(outcome.result)).params:
            vars(error)["result"] = trained
        vars(error).update(outcome.origin)
        with ShortTraceback():
            raise error
    if "stopped" in kinds and all(outcome and outcome.kind == "stopped" for outcome in outcomes):
        raise Stopped(kinds["stopped"][1].step)
    if "peer_lost" in kinds:
        place, outcome = kinds["peer_lost"]
        raise PlaceLost(workers[place].blame(f" has lost a peer: {outcome.sentence}"))


def failure_of(error: Exception, remote: bool) -> BackendError:
    """Return the error that a worker sends to the supervisor when a call of one of its methods has failed."""
    failure = BackendError(sentence_of(error, remote))
    vars(failure).update(origin_of(error) | {TRACE: None})  # only an error in training shows the user's frames
    return failure
