"""Call the function of a Ray task in this process, with a mailbox that answers at once."""

from types import SimpleNamespace
from unittest.mock import Mock, patch

import torch

from dsgd.backends import ray_task
from dsgd.backends.data_check import DataChecks
from dsgd.backends.groups import Receiver
from dsgd.backends.project.location import pack
from dsgd.backends.ray_worker import Whereabouts
from dsgd.backends.recording import RecordedGroup
from dsgd.backends.worker import hello
from dsgd.ensemble.torch_flags import TorchFlags


def in_task(runs, owner=None, flags=None):
    """Return the recordings of the runs, and the bytes that the task has sent."""
    receiver, sizes = Receiver(RecordedGroup(runs)), []

    def send(index, message):
        kind, content, _ = message
        reply = "worker 0", 0
        if kind == "group":
            sizes.append(len(content))
            reply = receiver.answer(content)
        return Mock(**{"future.return_value.result.return_value": reply})

    mailbox, threads = SimpleNamespace(send=SimpleNamespace(remote=send)), torch.get_num_threads()
    setup = ray_task.TaskSetup(mailbox, "cpu", threads, owner or hello(), flags or TorchFlags.current())
    with setup.flags.applied():
        packed = pack(((), runs, [DataChecks().expected(run, remote=True) for run in runs]), None)
    with patch("ray.put", bytes), patch.object(ray_task, "whereabouts", lambda: Whereabouts("127.0.0.1", "", 0, "")):
        failure, _, _ = ray_task.train_in_task(packed, 0, setup)
    if failure:
        raise failure
    return receiver.group.recordings, sum(sizes)
