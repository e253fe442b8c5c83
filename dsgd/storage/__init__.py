"""Run folders on disk: configurations, metrics, snapshots and summaries, in YAML, JSON and safetensors."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.storage.run_folder import RunFolder as RunFolder
    from dsgd.storage.run_folder import read_ensemble as read_ensemble
    from dsgd.storage.run_folder import read_environment as read_environment
    from dsgd.storage.run_folder import read_events as read_events
    from dsgd.storage.run_folder import read_history as read_history
    from dsgd.storage.run_folder import read_summary as read_summary
    from dsgd.storage.run_record import Record as Record
    from dsgd.storage.run_record import read_record as read_record


__getattr__ = lazy(__name__)
