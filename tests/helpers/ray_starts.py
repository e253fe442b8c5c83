"""Repeat a start of Ray that has timed out.

A raylet aborts if its agents take more than about 15 seconds to report their ports, as on a busy machine.
"""

import re
import warnings

ATTEMPTS = 4
TIMED_OUT = re.compile("node timed out during startup|Timed out waiting for file")


def retry_start(start, clean_up=lambda: None):
    """Return the result of `start`. If its error says that Ray's start has timed out, clean up and call it again."""
    for _ in range(ATTEMPTS - 1):
        try:
            return start()
        except Exception as error:  # Ray raises this very class
            if not TIMED_OUT.search(str(error)):
                raise
        clean_up()
        warnings.warn("Ray's start timed out, and is tried again", stacklevel=2)
    return start()
