"""Return to the working directory in which a folder's runs were started.

Settings and the user's own code name their files relative to that directory. The folder records only a digest of it.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from pathlib import Path

from dsgd.cli.output import say
from dsgd.errors import ConfigError, lacks_file
from dsgd.recording.stored.evidence import Evidence
from dsgd.storage.launch import directory_digest, find_directory
from dsgd.storage.run_index import TUNING
from dsgd.sweeps.results.run_store import read_store

Code = list[tuple[str, str]]  # options with their values, such as ("model", "net.py:Net")


@contextmanager
def in_original_directory(folder: Path, code: Code, overrides: Sequence[str]) -> Iterator[tuple[Path, Code]]:
    """Work in the original directory during the block, if it contains the folder, the code or the present directory.

    Yields:
        The folder and the code, with paths that hold in the block.
    """
    runs = [*read_store(folder).runs, *read_store(folder / TUNING).runs]
    # Jobs may have filled the folder from several directories.
    unfinished = [run for run in runs if run.state in ("waiting", "failed", "damaged")]
    digests = {run.request.directory for run in unfinished or runs}
    digests.add(str(Evidence(folder).first_event("started").get("directory", "")))
    directory = find_directory(digests, [folder, *(Path(value) for _, value in code), Path()])
    # A new network's files are named relative to the present directory.
    has_network = any(word.startswith("network") for word in overrides)
    if directory_digest() in digests or has_network:
        yield folder, code
        return
    if directory is None:
        try:
            yield folder, code
        except ConfigError as error:
            if not (any(digests) and lacks_file(error)):
                raise
            advice = f"{folder} was started in another directory; resume from the directory that has its files"
            raise ConfigError(*error.problems, advice) from error
        return
    say(f"continuing in {directory}, where {folder} was started; the paths below are relative to it")
    folder = folder.resolve()
    code = [(option, _seen_from(directory, value)) for option, value in code]
    with chdir(directory):
        yield folder, code


def _seen_from(directory: Path, value: str) -> str:
    """Return FILE.py or FILE.py:NAME for another directory. A file that is not found here is looked for there."""
    stem, suffix, name = value.rpartition(".py")
    file = Path(os.path.abspath(stem + suffix))
    if not file.is_file():
        return value
    with suppress(ValueError):
        file = file.relative_to(directory)
    return f"{file}{name}"
