"""Follow README's examples in order, as a reader does. tests/environments/check.py loads this file without `tests`."""

import re
import shlex
import sys
from pathlib import Path

from pytest import MonkeyPatch, approx  # noqa: PT013  # check.py does not run under pytest

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
BLOCKS = re.findall(r"```(\w+)\n(.*?)```", README, re.DOTALL)
NUMBER = re.compile(r"\d+(?:\.\d+)?")


def follow(run_command, run_python):
    """Write README's files into the working folder, and run its commands and scripts by the two functions.

    Both return what was printed. Return pairs of an output that README shows and the printed one.
    """
    outputs, printed = [], ""
    for language, body in BLOCKS:
        if named := re.match(r"# (\w+\.py)\n", body):
            Path(named[1]).write_text(body, "utf-8")
        elif language == "python":
            printed = run_python(body)
        elif language == "text":
            outputs.append((body, printed))
        else:
            for command in re.findall(r"^dsgd .*", body.replace("\\\n", ""), re.MULTILINE):
                printed = run_command(command)
    return outputs


def follow_in_process(dsgd_command, capsys, rewrite):
    """Follow README with pytest's fixtures, after passing each command and script through `rewrite`."""

    def run_command(command):
        status, out, err = dsgd_command(*shlex.split(rewrite(command))[1:])
        assert status == 0, err
        assert "warning" not in out + err, out + err
        return out

    def run_python(script):
        with MonkeyPatch.context() as patch:
            patch.syspath_prepend(Path.cwd())
            patch.delitem(sys.modules, "net", raising=False)
            try:
                exec(rewrite(script), {})
            finally:
                sys.modules.pop("net", None)
        return capsys.readouterr().out

    return follow(run_command, run_python)


def shortened(command):
    """Return a command in one process, with a few steps and seeds unless it is the single run of README's model."""
    if "backend=ray" in command or "dsgd.train(" in command:
        return re.sub(r" backend\S+", "", command)
    if "dsgd.benchmark(" in command:
        fewer = 'baselines=["exact_diffusion"], search={"lr": [0.004, 0.007], "momentum": [0.9]}, widen=0, seeds=4'
        return command.replace("dsgd.benchmark(run,", f"dsgd.benchmark(run, {fewer},")
    command = re.sub(r"seed=\S+", "seed=0,1", command)
    if command.startswith("dsgd equivalence"):
        command = command.replace("--batches 128,1024", "--batches 36,72")
        return re.sub(r"steps=\d+", "steps=4 --seeds 2 --points 1 --examples 16", command)
    return re.sub(r"steps=\d+", "steps=60", command)


def missing_lines(shown, printed, rel=0.05):
    """Return the shown lines that were not printed, with the same words and with numbers within `rel`."""

    def parse(line):
        return NUMBER.sub("0", line).split(), [*map(float, NUMBER.findall(line))]

    found = [*map(parse, printed.splitlines())]
    missing = []
    for line in filter(None, shown.splitlines()):
        words, numbers = parse(line)
        if (words, approx(numbers, rel=rel)) not in found:
            missing.append(line)
    return missing
