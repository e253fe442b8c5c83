"""A run as a process of its own, which tells in lines of JSON how far it is and how it ended: see `Driven`.

The run stands still after step `STRUCK`, until the test has done to its hosts what it wants.
"""

import json
import os
import queue
import sys
import threading
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from subprocess import PIPE
from typing import Any

from dsgd.backends import ray_actors, ray_cluster, ray_fleet
from dsgd.backends.supervisor import supervise
from dsgd.config_parsing import load, resolved
from dsgd.storage.run_folder import RunFolder
from tests.helpers.doomed import Doomed, gated
from tests.helpers.waiting import DEADLINE, until

STRUCK, KEPT = 45, 20  # the step after which the run stands still, and the steps between two checkpoints
BRIEFLY = 3.0  # seconds that actors wait for each other in a run that cannot go on
TO_PLACE = 15.0  # seconds for Ray to place fewer actors once `backend.wait` is over


class Driven:
    """`python -m tests.helpers.driven FOLDER PARTED WORDS`, started by `start`; what it told so far is in `told`.

    With `parted`, the actors wait only briefly for each other once the run has stood still.
    """

    def __init__(self, start, folder, *words, parted=False, **how):
        self.folder, self.told = folder, list[dict[str, Any]]()
        self.said = folder.with_suffix(".stderr")
        with self.said.open("w") as said:
            command = (sys.executable, "-m", "tests.helpers.driven", folder, json.dumps(parted), *words)
            self.process = start(*command, stdout=PIPE, stderr=said, **how)
        self._lines: queue.Queue[dict[str, Any]] = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def until(self, key):
        """Return the next line that tells of `key`; fail with what was told instead."""
        with suppress(queue.Empty):
            while not self.told or "status" not in self.told[-1]:
                self.told.append(self._lines.get(timeout=DEADLINE))
                if key in self.told[-1]:
                    return self.told[-1]
        raise AssertionError(f"no {key}, but {self.told[-3:]}\n{self.said.read_text()}")

    def go_on(self, *silent):
        """Let the run go on; the actors on the `silent` hosts will never answer again."""
        file = self.folder.with_suffix(".writing")
        file.write_text(json.dumps([host.address for host in silent]))
        file.rename(self.folder.with_suffix(".silent"))

    def ended(self):
        """How it ended, once the process is gone."""
        last = self.until("ended")
        self.until("status")
        return last

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def _read(self):
        assert self.process.stdout
        for line in self.process.stdout:
            if line.startswith("{"):  # Ray prints here too
                self._lines.put(json.loads(line))
        self._lines.put({"status": self.process.wait()})


class Told:
    """An observer that tells of what it is told."""

    def tell(self, **what):
        print(json.dumps(what), flush=True)

    def stepped(self, step):
        self.tell(step=step)

    def measured(self, row):
        """Nothing: rows are in the run's folder."""

    def snapshotted(self, step, params):
        """Nothing: so are snapshots."""

    def event(self, event, **details):
        self.tell(event=event, **details)


class Keeping:
    """A keeper in memory, where the run's owner holds the newest world anyway."""

    def __init__(self, every):
        self.every = every

    def keep(self, world):
        """Nothing."""

    def stopping(self):
        return False


class Parted:
    """A fleet whose actors, after the first attempt, wait only briefly for each other: they cannot connect."""

    def __init__(self, fleet):
        self.fleet, self.attempts = fleet, 0

    def places(self, count, least):
        self.attempts += 1
        places = self.fleet.places(count, least)
        for place in places if self.attempts > 1 else ():
            place.ask = partial(self._ask, place.ask)
        return places

    @staticmethod
    def _ask(ask, method, *given):
        return ask(method, replace(given[0], timeout=BRIEFLY), *given[1:]) if method == "begin" else ask(method, *given)


def main(folder, parted, *words):
    config, told, parted = load(None, words), Told(), json.loads(parted)
    silent = Path(folder).with_suffix(".silent")

    def stand_still(workers):
        told.tell(standing=STRUCK)
        until(silent.exists)
        return [worker for worker in workers if worker.host in json.loads(silent.read_text())]

    def supervise_doomed(fleet, terms, run, *others):
        run = gated(run, folder, STRUCK, timeout=BRIEFLY * parted)
        doomed = Doomed(Parted(fleet) if parted else fleet, [STRUCK], stand_still, run.learning_rate)
        return supervise(doomed, replace(terms, start_timeout=DEADLINE), run, *others)

    ray_actors.supervise = supervise_doomed
    # The hosts share their process table, in which Ray looks for this host's node, and would take the head.
    connect, own = ray_cluster._connect, {"_node_ip_address": os.environ["HOST_ADDRESS"]}
    ray_cluster._connect = lambda *given: connect(*given[:-1], given[-1] | own)
    if config.backend.wait < DEADLINE:
        ray_fleet.SHORTEST_WAIT = TO_PLACE
    into = RunFolder.create(folder, resolved(config))
    try:
        result = config.backend.train(config.run, (into, told), None, Keeping(KEPT))
    except Exception as error:
        into.fail(error)
        told.tell(ended=type(error).__name__, sentence=str(error))
    else:
        into.finish(result.params)
        told.tell(ended="ok", places=result.places)


if __name__ == "__main__":
    main(*sys.argv[1:])
