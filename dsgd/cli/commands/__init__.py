"""The subcommands of `dsgd`, in the order of its help: one file each, with arguments and help.

A command imports what does its work when it runs, so that `dsgd --help` needs no torch.
"""

from collections.abc import Callable, Mapping
from typing import Any

from dsgd.cli.commands.bench import bench
from dsgd.cli.commands.clock import clock
from dsgd.cli.commands.compare import compare
from dsgd.cli.commands.doctor import doctor
from dsgd.cli.commands.equivalence import equivalence
from dsgd.cli.commands.landscape import landscape, spectrum
from dsgd.cli.commands.list import list_table
from dsgd.cli.commands.plot import plot
from dsgd.cli.commands.probe import probe
from dsgd.cli.commands.report import report
from dsgd.cli.commands.resume import resume
from dsgd.cli.commands.run import run
from dsgd.cli.commands.runs import runs
from dsgd.cli.commands.show import show
from dsgd.cli.commands.studies import studies
from dsgd.cli.commands.study import study
from dsgd.cli.commands.table import table
from dsgd.cli.commands.topology import topology_show
from dsgd.cli.commands.tune import tune

COMMANDS: Mapping[str, Callable[..., Any]] = {
    "run": run,
    "resume": resume,
    "tune": tune,
    "equivalence": equivalence,
    "study": study,
    "studies": studies,
    "runs": runs,
    "show": show,
    "clock": clock,
    "probe": probe,
    "landscape": landscape,
    "spectrum": spectrum,
    "topology show": topology_show,
    "list": list_table,
    "bench": bench,
    "doctor": doctor,
    "report": report,
    "compare": compare,
    "plot": plot,
    "table": table,
}
