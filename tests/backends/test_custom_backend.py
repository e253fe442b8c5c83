"""A backend needs only the method `train`."""

import dsgd
from dsgd.backends import LocalBackend


def test_a_backend_of_ones_own_records_a_folder_that_opens(tmp_path):
    class Mine:
        def train(self, run, observers=(), world=None, keeper=None):
            return LocalBackend("cpu").train(run, observers, world, keeper)

    run = dsgd.Run(n=2, steps=1, metrics=[])
    for _ in range(2):
        dsgd.train(run, backend=Mine(), out=tmp_path / "run", resume=True)
    assert dsgd.load(tmp_path / "run").run == run
