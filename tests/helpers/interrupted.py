"""Runs that are interrupted, and compared to the last byte."""

import json

SMALL = [
    "task=digits",
    "task.train_size=128",
    "model.widths=[4]",
    "topology.n=4",
    "steps=40",
    "measure_every=6",
    "snapshot_every=7",
    "batch_size=4",
    "optimizer=adamw",
    "learning_rate.lr=0.1",
    "twins=[average_direction_sam]",
    "checkpoint_every=8",
    "backend.device=cpu",
]


def assert_same_run(one, other):
    for name in ("ensemble.safetensors", "metrics.jsonl"):
        assert (one / name).read_bytes() == (other / name).read_bytes(), name
    snapshots = sorted(path.name for path in one.glob("snapshots/*"))
    assert snapshots == sorted(path.name for path in other.glob("snapshots/*"))
    for name in snapshots:
        assert (one / "snapshots" / name).read_bytes() == (other / "snapshots" / name).read_bytes()


def events_of(folder):
    lines = (folder / "events.jsonl").read_text().splitlines()
    return [(event["event"], event.get("step")) for event in map(json.loads, lines)]


LONG = [*SMALL[:4], "steps=80", "measure_every=10", "snapshot_every=35", "checkpoint_every=15", *SMALL[7:10]]


def at_step(step):
    """Return the `hold` of a command that waits after this step."""
    return "dsgd.recording.recorded:Recorder.stepped", step


def rows_in(folder):
    """Count the measurements that a run has written so far."""
    metrics = folder / "metrics.jsonl"
    return metrics.read_bytes().count(b"\n") if metrics.exists() else 0
