"""The examples of parts and data of one's own do what the documents say: files are written, and commands run."""

import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.docs.test_document_examples import shortened
from tests.helpers.page_warnings import check_printed, warnings_as_errors

DOCS = Path(__file__).parents[2] / "docs"
TEXT = "\n".join(page.read_text(encoding="utf-8") for page in sorted(DOCS.rglob("*.md")) if page.stem != "tutorial")
FILES = dict(re.findall(r"```python\n# (\w+\.py)\n(.*?)```", TEXT, re.DOTALL))
SHELL = "".join(re.findall(r"```sh\n(.*?)```", TEXT, re.DOTALL)).replace("\\\n", "")
# A command, with those after it that read its folder
COMMANDS = re.findall(
    r"^dsgd .*--(?:plugin|model|data) .*(?:\ndsgd (?:landscape|spectrum|table runs/dac) .*)*", SHELL, re.MULTILINE
)
TRACKED = re.findall(r"```python\n((?:(?!```).)*import track\b.*?)```", TEXT, re.DOTALL)


@pytest.mark.slow
@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize("line", COMMANDS)
def test_the_commands_run_with_the_files_of_the_examples(dsgd_command, line, size, request):
    commands = line.splitlines()
    if size == "short":
        commands = [*map(shortened, commands)]
        request.getfixturevalue("undrawn")
    for name, source in FILES.items():
        Path(name).write_text(source)
    shutil.copytree(DOCS / "examples", "docs/examples")
    for command in commands:
        with warnings_as_errors(command, size):
            status, out, err = dsgd_command(*shlex.split(command)[1:])
        assert (status, bool(out)) == (0, True), err
        check_printed(out + err, command, size)


@pytest.mark.parametrize("script", TRACKED)
def test_a_run_is_tracked(script, tmp_path, monkeypatch):
    pytest.importorskip("tensorboard")
    monkeypatch.chdir(tmp_path)
    exec(script, {"__name__": "script"})
    assert [*tmp_path.rglob("events.out.tfevents.*")]
