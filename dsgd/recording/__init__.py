"""Train a run as the commands do: with progress, checkpoints, trackers, and a folder that keeps everything."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.recording.into_folder import load as load
    from dsgd.recording.trackers import track as track
    from dsgd.recording.train_run import train as train


__getattr__ = lazy(__name__)
