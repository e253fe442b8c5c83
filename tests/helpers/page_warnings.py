"""The manual's programs run as under `-W error`, and print no warning but those that their pages teach."""

import re
import warnings
from contextlib import contextmanager

from dsgd.diagnosis import FLEW_APART, ROSE, STALLED

BESIDE_FAILED = "a neighbouring learning rate failed"
TAUGHT = {
    "docs/guides/choosing.md": [BESIDE_FAILED],
    "docs/guides/debugging.md": ["is nan before the first step", "the run diverged"],
    "docs/guides/your-algorithm.md": ["is at an end of those tried"],
    "docs/networks/byzantine.md": [STALLED],
}
# A few steps on a small grid give findings that the programs as written do not.
OF_SHORT_RUNS = [
    ROSE,
    FLEW_APART,
    BESIDE_FAILED,
    "is at an end of those tried",
    "runs miss at the best learning rate",
    "the curves have only",
    "the run ends inside a communication round",
]
# Commands print warnings on stderr, and the symptoms of failed training in their results.
PRINTED = re.compile(rf"^warning: .*|(?:{ROSE}|{STALLED}|{FLEW_APART}).*", re.MULTILINE)


def _allowed(page, size):
    return [*TAUGHT.get(page, ()), *(OF_SHORT_RUNS if size == "short" else ())]


@contextmanager
def warnings_as_errors(page, size):
    """Raise the warnings of the block. Those of workers pass no filter of this process, so they are recorded."""
    with warnings.catch_warnings(record=True, action="error") as shown:
        for pattern in _allowed(page, size):
            warnings.filterwarnings("ignore", f".*{pattern}")
        yield
    check_printed("\n".join(f"warning: {one.message}" for one in shown), page, size)


def check_printed(text, page, size):
    """Fail if an output has a warning that the page does not teach."""
    allowed = _allowed(page, size)
    unexpected = [line for line in PRINTED.findall(text) if not any(re.search(pattern, line) for pattern in allowed)]
    assert not unexpected, f"{page} does not teach {unexpected}"
