"""Draw the picture at the head of the documents: the figure of `make demo`.

python docs/pictures/opening.py writes opening.svg beside itself, in under a minute.
"""

from __future__ import annotations

from pathlib import Path

import dsgd
from dsgd.reports.figures import standalone

HERE = Path(__file__).parent

if __name__ == "__main__":
    found = dsgd.equivalence(dsgd.load_config(HERE.parent / "examples" / "ring.yaml"))
    (HERE / "opening.svg").write_text(standalone(found.figure), encoding="utf-8")
