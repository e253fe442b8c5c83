"""Run several programs under one torchrun, whose ranks so import torch once. Each rank saves what they print."""

import runpy
import sys
from contextlib import redirect_stdout
from pathlib import Path
from unittest.mock import DEFAULT, patch

import torch.distributed as dist

dist.init_process_group("gloo")
# A second default group would find the first one's addresses in torchrun's store.
with patch.multiple(dist, init_process_group=DEFAULT, destroy_process_group=DEFAULT):
    for number, program in enumerate(sys.argv[1:]):
        with Path(f"printed-{number}-{dist.get_rank()}").open("w") as file, redirect_stdout(file):
            runpy.run_path(program, run_name="__main__")
        dist.barrier()
dist.destroy_process_group()
