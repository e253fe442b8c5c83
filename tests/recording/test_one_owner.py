"""Only `storage` and `recording.stored` open a run's configuration and summary."""

import re
from pathlib import Path

import dsgd

SOURCE = Path(dsgd.__file__).parent
OWNERS = ("storage/", "recording/stored/")
FILE = r"""(\bCONFIG\b|\bSUMMARY\b|["'](config\.yaml|summary\.json)["'])"""
OPENING = re.compile(
    rf"\b(read_file|json_in|content_of|load|load_config|open|write_atomically)\([^()]*{FILE}"
    rf"|{FILE}\)\.(open|read_|write_)"
)


def test_no_other_module_opens_a_run_s_configuration_or_summary():
    files = [file for file in SOURCE.rglob("*.py") if OPENING.search(file.read_text("utf-8"))]
    names = [file.relative_to(SOURCE).as_posix() for file in files]
    assert "storage/run_folder.py" in names
    assert [name for name in names if not name.startswith(OWNERS)] == []
