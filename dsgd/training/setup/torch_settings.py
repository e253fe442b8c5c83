"""Set torch up as a run asks, while it is prepared and trained. Every backend and worker passes through here."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from dsgd.ensemble.kernels.arithmetic import without_autocast
from dsgd.ensemble.kernels.draws import TORCH_ONLY
from dsgd.ensemble.torch_flags import deterministic
from dsgd.errors import KnobError
from dsgd.gossip.mixing import DENSE_ON_GPU
from dsgd.introspection.global_generators import may_draw
from dsgd.provenance.own_parts import own_parts
from dsgd.training.run import Run

WORKSPACE, FIXED_WORKSPACE = "CUBLAS_WORKSPACE_CONFIG", ":4096:8"
NO_KERNEL = " does not have a deterministic implementation"  # torch's words, behind the operation's name


@contextmanager
def torch_settings(run: Run, cuda: bool) -> Iterator[None]:
    """Apply `run.deterministic` in the block, and turn the caller's autocast off: `run.precision` decides.

    Raises:
        KnobError: The run is deterministic, and torch refuses one of its operations.
    """
    token = TORCH_ONLY.set(_spares_generators(run))
    dense = DENSE_ON_GPU.set(run.plain)
    try:
        with without_autocast(), _deterministic(cuda) if run.deterministic else nullcontext():
            yield
    finally:
        DENSE_ON_GPU.reset(dense)
        TORCH_ONLY.reset(token)


def _spares_generators(run: Run) -> bool:
    """Return True if another thread may draw from NumPy's or Python's generator, and the run cannot."""
    # Without such a thread, seeding disturbs nobody, and also covers code that no reading finds, such as patches.
    if all(one is threading.current_thread() or one.name.startswith("dsgd") for one in threading.enumerate()):
        return False
    data = run.task.data.load()
    lazy = any(split and not split.in_memory for split in (data.train, data.test, data.validation))
    return not lazy and not may_draw([part.value for part in own_parts(run)])


@contextmanager
def _deterministic(cuda: bool) -> Iterator[None]:
    if cuda:  # it stays set, since torch reads it at the first product of the process
        os.environ.setdefault(WORKSPACE, FIXED_WORKSPACE)
    try:
        with deterministic():
            yield
    except Exception as error:
        if not (problem := _refused(error)):
            raise
        refusal = KnobError("deterministic", problem)
        # An error of the last measurement carries the trained replicas.
        vars(refusal).update({name: vars(error)[name] for name in ("result", "__notes__") if name in vars(error)})
        raise refusal from error


def _refused(error: BaseException | None) -> str:
    """Say what torch has refused as not deterministic, in this error or its causes; empty if nothing."""
    while error is not None:
        said = str(error) if type(error) is RuntimeError else ""
        if NO_KERNEL in said:
            given = f"{said.partition(NO_KERNEL)[0]}, for which torch has no deterministic kernel"
            return f"got true beside the operation {given}; expected false, or a model and loss without it"
        if WORKSPACE in said:
            return f"got true, but cuBLAS has other settings; expected {WORKSPACE}={FIXED_WORKSPACE} when Python starts"
        error = error.__cause__
    return ""
