"""Compare commands, steps and memory with an earlier release. It needs Linux, a git clone, and a quiet machine.

python -m benchmarks.jobs > benchmarks/results/jobs.md   # all parts
python -m benchmarks.jobs steps commands                 # some of: optimizer, commands, steps, memory

Contenders take turns. A row has the median and the range of their ratios, and the median of each side.
"""

from __future__ import annotations

import argparse
from functools import partial

from dsgd.ensemble.threads import usable_cores

from ..speed import cpu_name
from . import optimizer, releases
from .rows import HEAD

TITLE = """# Benchmark of commands, steps and memory

Measured by `python -m benchmarks.jobs` on {cpu}, {cores} cores, in {rounds} rounds.
The earlier release is commit {against}.
[Performance](../../docs/background/performance.md#whole-jobs) explains the jobs.
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--against", default="81e8e615", help="a commit; by default release 0.5.0")
    arguments = parser.parse_args()
    with releases.checkout(arguments.against) as earlier:
        parts = {
            "optimizer": partial(optimizer.torch_optimizer, arguments.rounds),
            "commands": partial(releases.commands, earlier, arguments.rounds),
            "steps": partial(releases.steps, earlier, arguments.rounds),
            "memory": partial(releases.memory, earlier, arguments.rounds),
        }
        if unknown := {*arguments.parts} - {*parts}:
            parser.error(f"got {', '.join(unknown)}; expected some of {', '.join(parts)}")
        print(TITLE.format(cpu=cpu_name(), cores=usable_cores(), **vars(arguments)), HEAD, sep="\n")
        for name in arguments.parts or parts:
            for row in parts[name]():
                print(row, flush=True)


if __name__ == "__main__":
    main()
