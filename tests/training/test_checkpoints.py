"""A checkpoint is the world to the last bit, or it is not taken for one."""

import json
import os
import shutil
from dataclasses import fields, replace
from pathlib import Path

import pytest
import torch

from dsgd.ensemble.state import State, named_tensors
from dsgd.gossip import Local
from dsgd.gradients import GRADIENTS
from dsgd.gradients.plain import Plain
from dsgd.gradients.weight_diversity import WeightDiversity
from dsgd.models import Mlp
from dsgd.optim.optimizers import OPTIMIZERS, Sgd
from dsgd.provenance.fingerprint import origin
from dsgd.recording import checkpoints
from dsgd.recording.checkpointing import FolderKeeper, Keeping
from dsgd.recording.checkpoints import Refused, generations, latest, save
from dsgd.recording.stored.evidence import Evidence
from dsgd.recording.stored.opening import OpenRun
from dsgd.recording.stored.policy import Purpose, require
from dsgd.storage.manifest import MANIFEST, Damaged
from dsgd.storage.run_folder import RunFolder
from dsgd.training.gathering import local_state
from dsgd.training.loop import simulate
from dsgd.training.memory import layout_of
from dsgd.training.run import Run
from dsgd.training.simulation import Simulation, World
from tests.helpers.matrices import in_turn
from tests.helpers.worlds import CPU, FILES, kept, world_after

ALL_OPTIMIZERS = {name: kind() for name, kind in OPTIMIZERS.items()} | {
    "momentum": Sgd(momentum=0.9),
    "nesterov": Sgd(momentum=0.9, nesterov=True),
}


def tensors(world):
    return {checkpoints._place(name): tensor for name, tensor in named_tensors(world).items()}


def assert_equal_worlds(one, other):
    for f in fields(World):
        if f.name not in ("ensemble", "twins"):
            assert getattr(one, f.name) == getattr(other, f.name)
    assert one.ensemble.params.layout == other.ensemble.params.layout
    assert one.ensemble.memory.keys() == other.ensemble.memory.keys()
    assert tensors(one).keys() == tensors(other).keys()
    for place, tensor in tensors(one).items():
        assert tensor.dtype == tensors(other)[place].dtype
        assert torch.equal(tensor, tensors(other)[place]), place


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimizer", "gradient"), in_turn(ALL_OPTIMIZERS, ["plain", "look_sam", "vasso", "ssam", "tram", "rsgs"])
)
def test_a_world_comes_back_bit_by_bit(small, tmp_path, gradient, optimizer):
    run = small(
        gradient=GRADIENTS[gradient](),
        optimizer=ALL_OPTIMIZERS[optimizer],
        twins=(WeightDiversity(), Plain()),
        dtype="float32",
    )
    world = world_after(run, 3)
    path = save(tmp_path, world, origin(run), 2.5)
    found = latest(tmp_path)
    assert found is not None
    assert (found.path, found.seconds, path.name) == (path, 2.5, "ckpt-000003")
    assert_equal_worlds(found.world, world)
    simulation = Simulation(run, Local(4), CPU)
    assert_equal_worlds(simulation.advance(local_state(simulation, found.world)), simulation.advance(world))


def test_any_name_and_shared_memory_come_back(small, tmp_path):
    run = small()
    world = world_after(run, 0)
    matrix = world.ensemble.params.matrix
    own = {"a/b": matrix, "params": matrix[:, 1:3], "": torch.arange(4), "ü%2F": matrix.t().contiguous().t()}
    ensemble = State(world.ensemble.params, buffers=own, memory={"x/y": own, "none": {}})
    world = World(7, ensemble, {"a twin/": State(world.ensemble.params.row(0))}, bytes_sent=2**60)
    save(tmp_path, world, origin(run), 0.0)
    found = latest(tmp_path)
    assert found is not None
    assert_equal_worlds(found.world, world)


def test_nothing_is_there_before_it_is_whole_and_on_disk(small, tmp_path, monkeypatch):
    flushed = []
    flush = os.fsync

    def recording(descriptor):
        name = Path(os.readlink(f"/proc/self/fd/{descriptor}")).name.partition(".tmp")[0]
        flushed.append((name, (tmp_path / "checkpoints" / "ckpt-000005").exists()))
        flush(descriptor)

    monkeypatch.setattr(os, "fsync", recording)
    kept(tmp_path, small(), 5)
    assert sorted(flushed[:3]) == sorted((name, False) for name in FILES)
    assert flushed[3:] == [("ckpt-000005", False), ("checkpoints", True)]


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    """A run's folder with three checkpoints."""
    folder = tmp_path_factory.mktemp("run")
    kept(folder, a_run(), 10, 20, 30)
    return folder


def a_run(**fields):
    return Run(model=Mlp((4,)), steps=50, **fields)


def cut(size):
    return lambda content: content[:size]


def flipped(content, place=None):
    at = len(content) // 2 if place is None else place
    return content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]


DAMAGES = {
    "cut to nothing": cut(0),
    "cut to 10 bytes": cut(10),
    "cut to half": lambda content: content[: len(content) // 2],
    "cut by one byte": cut(-1),
    "one byte more": lambda content: content + b"\0",
    "one bit flipped": flipped,
    "first bit flipped": lambda content: flipped(content, 0),
    "last bit flipped": lambda content: flipped(content, len(content) - 1),
}


@pytest.mark.slow
@pytest.mark.parametrize("file", FILES)
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_checkpoint_is_named_and_the_one_before_taken(three, tmp_path, file, damage):
    folder = shutil.copytree(three, tmp_path / "run")
    path = folder / "checkpoints" / "ckpt-000030" / file
    path.write_bytes(DAMAGES[damage](path.read_bytes()))
    said = []
    found = latest(folder, tell=said.append)
    assert found is not None
    assert found.world.step == 20
    (sentence,) = said
    assert sentence.startswith(str(path))
    assert sentence.endswith("ckpt-000020 is taken instead")
    with pytest.raises(Damaged, match=file):
        latest(folder, strict=True)


@pytest.mark.slow
def test_every_bit_of_the_manifest_is_vouched_for(three, tmp_path):
    folder = shutil.copytree(three, tmp_path / "run")
    path = folder / "checkpoints" / "ckpt-000030" / MANIFEST
    content = path.read_bytes()
    for place in range(len(content)):
        path.write_bytes(flipped(content, place))
        with pytest.raises(Damaged):
            latest(folder, strict=True)


def test_a_file_that_is_gone_is_damage_too_and_all_may_be_damaged(three, tmp_path):
    folder = shutil.copytree(three, tmp_path / "run")
    for path, file in zip(generations(folder), FILES, strict=True):
        (path / file).unlink()
    said = []
    assert latest(folder, tell=said.append) is None
    assert [Path(sentence.partition(" cannot be read")[0]).name for sentence in said] == list(reversed(FILES))
    assert said[-1].endswith("; there is no older one")
    assert latest(tmp_path / "empty") is None


def test_another_run_is_refused_by_name(three):
    checkpoint, other = latest(three), Run(model=Mlp((8,)))
    cases = {
        "has other settings": (a_run(), {"config": "0123"}),
        "examples of digits have changed": (a_run(), {"data": "0123"}),
        "holds 310 parameters in another layout": (other, origin(other)),
        "edited.*--other-version": (a_run(), {"code": "0123"}),
    }
    for said, (run, recorded) in cases.items():
        evidence = Evidence(three, replace(checkpoint, origin=checkpoint.origin | recorded))
        with pytest.raises(ValueError, match=said):
            require(OpenRun(evidence, run), Purpose.CONTINUE)


def test_another_format_is_refused_naming_both(three, tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoints, "FORMAT", 2)
    with pytest.raises(Refused, match=r"ckpt-000030 has format 1, and this dsgd \S+ reads 2"):
        latest(three)


def test_a_tensor_of_another_shape_or_type_is_refused(small, tmp_path):
    run = small()
    world = world_after(run, 1)
    path = save(tmp_path, world, origin(run), 0.0)
    state = json.loads((path / checkpoints.STATE).read_text())
    found = {place: tensor.float() for place, tensor in tensors(world).items()}
    with pytest.raises(
        Refused, match=r"ensemble/params as torch.float32 \(4, 610\), its layout asks for torch.float64"
    ):
        checkpoints._refuse_misfits(path, state, found, layout_of(run))
    found = {place: tensor[:3] for place, tensor in tensors(world).items()}
    with pytest.raises(Refused, match=r"\(3, 610\), its layout asks for torch.float64 \(4, 610\)"):
        checkpoints._refuse_misfits(path, state, found, layout_of(run))
    with pytest.raises(Refused, match=r"lacks ensemble/params"):
        checkpoints._refuse_misfits(path, state, {}, layout_of(run))


def test_three_generations_are_kept(small, tmp_path):
    kept(tmp_path, small(), 5, 900, 999_999, 1_000_000, 1_000_005)
    assert [checkpoints.step_of(path) for path in generations(tmp_path)] == [999_999, 1_000_000, 1_000_005]
    assert latest(tmp_path).world.step == 1_000_005  # type: ignore[union-attr]
    kept(tmp_path, small(), 7)  # gone back to, so not removed for those that are to come again
    assert [checkpoints.step_of(path) for path in generations(tmp_path)] == [7, 999_999, 1_000_000, 1_000_005]


def test_one_of_the_same_step_is_replaced(small, tmp_path):
    (path,) = kept(tmp_path, small(), 5)
    (path / checkpoints.TENSORS).write_bytes(b"")
    kept(tmp_path, small(), 5)
    assert latest(tmp_path, strict=True) is not None


@pytest.mark.slow
@pytest.mark.parametrize(("every", "expected"), [(5, [5, 10, 15]), (0, []), (20, []), (200, [])])
def test_checkpoints_come_every_so_many_steps_and_a_large_last_goes_with_the_result(small, tmp_path, every, expected):
    run = small()
    folder = RunFolder.create(tmp_path / "run", run.describe(), device="cpu")
    keeper = FolderKeeper(folder, Keeping(every, final_state_mb=1e-3), run.steps, origin(run), lambda: False, print)
    result = simulate(Simulation(run, Local(4), CPU), (folder,), keeper=keeper)
    assert [checkpoints.step_of(path) for path in generations(folder.path)] == [*expected, 20]
    keeper.finish(result.params)
    assert [checkpoints.step_of(path) for path in generations(folder.path)] == expected


def test_a_checkpoint_holds_no_pickle_and_copies_nothing_it_need_not(small, tmp_path):
    (path,) = kept(tmp_path, small(), 5)
    assert sorted(file.name for file in path.iterdir()) == sorted(FILES)
    named = {"params": world_after(small(), 0).ensemble.params.matrix}
    assert checkpoints.unshared(named)["params"].data_ptr() == named["params"].data_ptr()
