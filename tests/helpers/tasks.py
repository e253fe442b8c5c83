"""Call the function of a Ray task in this process, with a mailbox that answers at once."""

from types import SimpleNamespace
from unittest.mock import Mock, patch

import torch

from dsgd.backends import ray_tasks
from dsgd.backends.groups import Receiver
from dsgd.backends.recording import RecordedGroup
from dsgd.backends.worker import hello
from dsgd.ensemble.torch_flags import TorchFlags


def in_task(runs, owner=None, flags=None):
    """Return the recordings of the runs, and the bytes that the task has sent."""
    receiver, sizes = Receiver(RecordedGroup(runs)), []

    def send(index, message):
        sizes.append(len(message[0]))
        return Mock(**{"future.return_value.result.return_value": receiver.answer(*message)})

    mailbox, threads = SimpleNamespace(send=SimpleNamespace(remote=send)), torch.get_num_threads()
    with patch("ray.put", bytes):
        ray_tasks._train(((), runs), 0, mailbox, "cpu", threads, owner or hello(), flags or TorchFlags.current())
    return receiver.group.recordings, sum(sizes)
