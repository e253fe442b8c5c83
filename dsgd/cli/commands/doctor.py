"""Arguments and help of `dsgd doctor`."""

from dsgd.cli import output
from dsgd.cli.options import (
    Json,
)


def doctor(as_json: Json = False) -> None:
    """Check versions, devices and data sets on this machine."""
    from dsgd.cli.info.doctor import checkup

    found = checkup()
    output.show(found, output.pairs(found), as_json)
