"""The commands and scripts in the documents run; those that do not are listed here with the reason.

README has test_readme.py.
"""

import re
import shlex
import shutil
import warnings
from pathlib import Path

import pytest

from dsgd.cli.results.browser import NAMES
from dsgd.config_parsing import read
from dsgd.storage.safe_yaml import read_text
from tests.helpers.page_warnings import check_printed, warnings_as_errors

ROOT = Path(__file__).parents[2]
DOCUMENTS = ["CONTRIBUTING.md", "docker/README.md", "experiments/results/README.md"]
DOCUMENTS += [str(path.relative_to(ROOT)) for path in sorted((ROOT / "docs").rglob("*.md"))]
DOCUMENTS = [
    document for document in DOCUMENTS if document != "docs/start/tutorial.md"
]  # which .ci/newcomer runs, all of it

NOT_RUN = {
    r".*download=true": "would download: tests/data/test_download.py",
    r"pip |uv |python3\.14 -m venv|apt-get ": "installs",
    r"pip-audit |pip-licenses ": "asks for the advisories and licences of what is installed",
    r"make |pytest": "the Makefile's targets, which continuous integration runs",
    r"docker |kubectl |PRESET=|cd docker|mkdir ": "needs Docker or Kubernetes: tests/test_docker.py",
    r"export |ray |test -e ": "needs a Ray cluster: tests/backends",
    r"dsgd run ring\.yaml backend=ray|.*backend\.address=auto": "needs a Ray cluster: tests/backends",
    r"dsgd study (equivalence|topology_comparison|global_merging)": "takes minutes; tests/study/test_studies.py",
    r"dsgd (study headline|run docs/examples/fine_tuning|plot runs/low-rate)": "tests/docs/test_paper_guide.py",
    r"dsgd equivalence experiments/results/": "takes an hour; tests/experiments/test_results_in_readme.py",
    r"torchrun |python docs/examples/": "needs several ranks: tests/parallel",
    r"dsgd run task=libsvm ": "needs the files of a9a: tests/data/test_libsvm.py",
    r"dsgd resume ": "needs a run that was interrupted: tests/resume",
    r"dsgd .* --track ": "needs trackers: tests/cli/test_tracking.py",
    r"dsgd run task=table ": "needs the files: tests/data/test_public_tables.py",
    r"dsgd .* --(plugin|model) |dsgd table runs/dac ": "tests/docs/test_extending.py",
}
ELSEWHERE = {
    r'(?s).*model="model\.py': "needs the guide's files and runs: tests/cli/test_reopening.py",
    r"(?s)# leaky|.*from leaky |found = found\.|methods = dsgd.named\(ours=run,": "tests/docs/test_your_algorithm.py",
    r"# \w+\.py\n": "a file of docs/guides/extending.md: tests/docs/test_extending.py",
    r"(?s).*import track\b": "needs a tracker: tests/docs/test_extending.py",
}
RENDERED = re.compile(r"\.(pdf|png)")  # scripts with such files draw their figures
FEWEST = {  # options that make a command short; of two equal options the later one counts
    "equivalence": "steps=3 --seeds 1 --points 1 --examples 8 --lr-factors none",
    "landscape": "--examples 8 --points 3",
    "spectrum": "--examples 8 --products 4",
    "study": "seeds=1 graphs=[ring] n=3 dimension=20",
    "tune": "--widen 0",
}
RING = "task: digits\nsteps: 8\nmeasure_every: 2\nbatch_size: 4\ntopology: {graph: ring, n: 4}\nsnapshot_every: 4\n"


def blocks(document, language):
    text = (ROOT / document).read_text(encoding="utf-8")
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def commands(document):
    """The lines of the shell's blocks, joined where they go on, without comments."""
    whole = "\n".join(blocks(document, "sh")).replace("\\\n", " ")
    whole = re.sub(r"'[^']*'", lambda quoted: " ".join(quoted[0].split()), whole)
    lines = (re.sub(r"\s+#.*", "", line).strip() for line in whole.splitlines())
    return [line for line in lines if line]


def reason(line, reasons):
    return next((said for pattern, said in reasons.items() if re.match(pattern, line)), None)


ALL = {document: commands(document) for document in DOCUMENTS}
RUN = {
    document: [line for line in lines if not reason(line, NOT_RUN)]
    for document, lines in ALL.items()
    if any(not reason(line, NOT_RUN) for line in lines)
}
SCRIPTS = [
    (document, script)
    for document in DOCUMENTS
    for script in blocks(document, "python")
    if not reason(script, ELSEWHERE)
]


def shortened(line):
    """Return a command with a short run, equivalence or study in place of a long one."""
    line = re.sub(r"(?<= )measure_every=\d+", "measure_every=3", line)
    line = re.sub(r"(?<= )steps=\d+", "steps=6 measure_every=6", line)
    line = re.sub(r"(?<= )seconds=20\b", "seconds=3", line)
    line = re.sub(r"(?<= )seconds=2\b", "seconds=1", line)
    if "runs/graphs" in line:  # a later command pairs its seeds
        line = line.replace("seed=0,1,2", "seed=0,1")
    elif "runs/both" not in line:  # a later command selects one of its seeds
        line = re.sub(r"(?<= )(seed=\d+),\S*", r"\1", line)
    line = re.sub(r"(?<= )(lr=[\d.]+,[\d.]+)\S*", r"\1", line)
    line = re.sub(r"(?<=\.)warmup=\d+", "warmup=2", line)
    line = line.replace("warmup_epochs=1 epochs=4", "warmup_epochs=0.2 epochs=0.4")
    line = line.replace("--batches 64,256", "--batches 16 n=4")
    line = line.replace("--batches 128,1024", "--batches 16,32 n=4")
    line = line.replace("n=64 topology=torus", "n=9 topology=torus")
    line = line.replace("epsilon=2,8", "epsilon=2")
    line = line.replace("ring,exponential n=8,16", "ring,exponential n=8")
    line = line.replace("--target 50%", "--target 12%")
    line = re.sub(r"^(dsgd equivalence .*task=digits)", r"\1 task.train_size=512 task.test_size=20", line)
    return f"{line} {FEWEST.get(line.split()[1], '')}"


def shortened_script(script):
    """Return a script with short runs and equivalences in place of long ones."""
    script = re.sub(r"\bsteps=\d{2,3}\b", "steps=4", script)
    script = re.sub(r'"steps": \d+', '"steps": 5', script)
    script = re.sub(r"checkpoint_every=\d+", "checkpoint_every=2", script)
    script = re.sub(r"examples=\d+", "examples=8", script)
    script = script.replace("runs, seeds=2", "runs, seeds=1")
    script = script.replace("steps=2000", "steps=40")
    script = script.replace("lr=[0.5, 1, 2], seed=[10, 11]", "lr=[0.5, 1], seed=[10], widen=0")
    script = script.replace("tuned, seed=range(1, 4)", "tuned, seed=[1]")
    return re.sub(r"(dsgd\.equivalence\(.*)points=\d+", r"\1points=1, lr_factors=()", script)


@pytest.fixture
def users_folder(document, dsgd_command):
    """A folder with what the document speaks of: a configuration and finished runs."""
    Path("ring.yaml").write_text(RING)
    for graph in ("ring", "grid"):
        if f"runs/{graph}-3" in " ".join(RUN[document]):
            assert dsgd_command("run", "ring.yaml", f"topology.graph={graph}", "--out", f"runs/{graph}-3")[0] == 0
    return Path.cwd()


@pytest.mark.slow
@pytest.mark.parametrize("document", RUN)
def test_the_commands_of_a_document_run(document, size, users_folder, dsgd_command, request):
    lines = RUN[document]
    if size == "short":
        lines = [*map(shortened, lines)]
        request.getfixturevalue("undrawn")
    for line in lines:
        program, *words = shlex.split(line.partition(" > ")[0])
        assert program == "dsgd"
        words = [path for word in words for path in sorted(map(str, Path().glob(word))) or [word]]
        if "--pdf" in words and not any(map(shutil.which, NAMES)):
            del words[words.index("--pdf") : words.index("--pdf") + 2]
        if "--out" in words:
            shutil.rmtree(words[words.index("--out") + 1], ignore_errors=True)
        with warnings_as_errors(document, size):
            status, out, err = dsgd_command(*words)
        assert (status, bool(out)) == (0, True), f"{line}: {err}"
        check_printed(out + err, document, size)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("document", "script"), SCRIPTS, ids=[f"{document}-{k}" for k, (document, _) in enumerate(SCRIPTS)]
)
def test_the_scripts_of_a_document_run(document, script, size, tmp_path, monkeypatch, own_parts, request, capsys):
    if size == "short":
        script = shortened_script(script)
    if not RENDERED.search(script):
        request.getfixturevalue("undrawn")
    monkeypatch.chdir(tmp_path)
    with warnings_as_errors(document, size):
        exec(script, {"__name__": "script"})
    check_printed("".join(capsys.readouterr()), document, size)


def test_only_the_warning_that_a_page_teaches_passes():
    page, stalled = "docs/networks/byzantine.md", "loss stalled in 1 of 2 runs"
    with warnings_as_errors(page, "as written"):
        warnings.warn(stalled, stacklevel=1)
    check_printed(f"warning: {stalled}", page, "as written")
    with pytest.raises(UserWarning), warnings_as_errors("README.md", "short"):
        warnings.warn(stalled, stacklevel=1)
    for printed in ("status ok\nwarning: a doubt", "ring  0.1  loss rose"):
        with pytest.raises(AssertionError, match="does not teach"):
            check_printed(printed, page, "as written")


@pytest.mark.parametrize("document", [document for document in DOCUMENTS if blocks(document, "yaml")])
def test_the_configurations_of_a_document_are_read(document):
    for block in blocks(document, "yaml"):
        read(read_text(block, document))
