"""The wheel and the sdist: what is in them, and the wheel, installed alone, among files that have our names."""

import json
import os
import re
import subprocess
import sys
import tarfile
import zipfile
from email import message_from_bytes
from importlib.metadata import distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import dsgd

pytestmark = pytest.mark.wheel
ROOT = Path(__file__).parents[1]


def built(kind, source, out):
    build = [sys.executable, "-m", "build", f"--{kind}", "--no-isolation", "--outdir", str(out), str(source)]
    subprocess.run(build, check=True, capture_output=True, text=True)
    (found,) = out.iterdir()
    return found


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return built("wheel", ROOT, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def sdist(tmp_path_factory):
    return built("sdist", ROOT, tmp_path_factory.mktemp("sdist"))


@pytest.fixture(scope="module")
def metadata(wheel):
    return message_from_bytes(zipfile.ZipFile(wheel).read(f"dsgd-{dsgd.__version__}.dist-info/METADATA"))


def required(requirements, extras, found):
    """Add the installed distributions that these requirements need, with these extras, to `found`."""
    for requirement in map(Requirement, requirements or ()):
        marker = requirement.marker
        if marker and not any(marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            continue
        if (key := (canonicalize_name(requirement.name), *sorted(requirement.extras))) not in found:
            found[key] = distribution(requirement.name)
            required(found[key].requires, requirement.extras, found)
    return found


@pytest.fixture(scope="module")
def installed(wheel, metadata, tmp_path_factory):
    """The folder of commands of a new environment that has the wheel and what it asks for, and nothing else.

    The dependencies are links to those of this environment: unpacking and compiling torch again would take minutes.
    """
    environment = tmp_path_factory.mktemp("fresh") / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", str(environment)], check=True)
    (packages,) = environment.glob("lib/python*/site-packages")
    for dependency in required(metadata.get_all("Requires-Dist"), (), {}).values():
        for name in {file.parts[0] for file in dependency.files} - {"..", "__pycache__"}:
            if not (packages / name).exists():
                (packages / name).symlink_to(dependency.locate_file(name))
    pip = [sys.executable, "-m", "pip", "--python", str(environment / "bin" / "python"), "install", "--quiet"]
    subprocess.run([*pip, "--no-compile", "--no-index", str(wheel)], check=True, capture_output=True, text=True)
    return environment / "bin"


@pytest.fixture(scope="module")
def foreign(tmp_path_factory):
    """A research folder whose own files have the names of ours."""
    folder = tmp_path_factory.mktemp("research")
    for package in ("experiments", "benchmarks", "tests"):
        (folder / package).mkdir()
        (folder / package / "__init__.py").write_text(f"raise ImportError('the wrong {package}')\n")
    for module in ("topologies", "dsgd", "config", "run", "study"):
        (folder / f"{module}.py").write_text(f"raise ImportError('the wrong {module}')\n")
    return folder


def answer(folder, *command):
    """What a command prints, run as by a user who has set nothing."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "DSGD_"))}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_wheel_holds_our_two_packages_and_the_licence(wheel):
    names = zipfile.ZipFile(wheel).namelist()
    info = f"dsgd-{dsgd.__version__}.dist-info"
    assert {name.split("/")[0] for name in names} == {"dsgd", "topologies", info}
    assert {"dsgd/py.typed", "topologies/py.typed", f"{info}/licenses/LICENSE", f"{info}/entry_points.txt"} < {*names}
    assert {"dsgd/_experiments/equivalence.py", "dsgd/_benchmarks/suite.py"} < {*names}
    templates = {path.relative_to(ROOT).as_posix() for path in (ROOT / "dsgd" / "reports" / "templates").iterdir()}
    assert templates < {*names}
    # Three packages named results are code; no other folder may have that name.
    paths = [re.sub(r"^(dsgd/cli|dsgd/sweeps|dsgd/training)/results/", r"\1/", name) for name in names]
    inner = {part for path in paths for part in path.split("/")[1:-1]}
    assert not inner & {"tests", "docs", "results", "pilots", "runs", "__pycache__", "requirements"}


def test_sources_of_studies_and_benchmarks_come_along_and_their_results_do_not(wheel):
    names = zipfile.ZipFile(wheel).namelist()
    for folder in ("experiments", "benchmarks"):
        paths = [path for path in (ROOT / folder).rglob("*") if path.suffix in (".py", ".cpp")]
        sources = {path.relative_to(ROOT / folder).as_posix() for path in paths}
        shipped = {name.removeprefix(f"dsgd/_{folder}/") for name in names if name.startswith(f"dsgd/_{folder}/")}
        assert shipped == sources
    assert (ROOT / "experiments" / "results").is_dir()


def test_the_metadata_say_what_it_is_and_what_it_takes(metadata):
    assert (metadata["Name"], metadata["Version"]) == ("dsgd", dsgd.__version__)
    assert (metadata["License-Expression"], metadata["License-File"]) == ("Apache-2.0", "LICENSE")
    assert set(metadata["Requires-Python"].split(",")) == {">=3.14", "<3.15"}
    said = set(metadata.get_all("Classifier", []))
    assert {"Programming Language :: Python :: 3.14", "Typing :: Typed"} < said
    assert metadata["Description-Content-Type"] == "text/markdown"
    extras = {"cluster", "data", "dev", "fast", "topology", "track"}
    assert extras <= set(metadata.get_all("Provides-Extra", []))


def test_every_extra_names_something(metadata):
    needs = metadata.get_all("Requires-Dist", [])
    for extra in metadata.get_all("Provides-Extra", []):
        assert any(f"extra == '{extra}'" in need for need in needs), extra
    assert any(need.startswith("ray[default]") and "cluster" in need for need in needs)


def test_the_sdist_builds_the_same_wheel(wheel, sdist, tmp_path):
    with tarfile.open(sdist) as archive:
        archive.extractall(tmp_path)
    (source,) = tmp_path.iterdir()
    beside = {"README.md", "LICENSE", "CITATION.cff", "CHANGELOG.md", "Makefile", "tests", "docs", "requirements"}
    assert beside <= {path.name for path in source.iterdir()}
    again = built("wheel", source, tmp_path / "again")
    assert again.name == wheel.name
    ours, theirs = (
        {name: archive.read(name) for name in archive.namelist()} for archive in map(zipfile.ZipFile, (wheel, again))
    )
    assert ours == theirs


def test_it_is_imported_from_where_it_was_installed(installed, tmp_path, foreign):
    code = "import dsgd, topologies; print(dsgd.__file__, topologies.__file__); print(dsgd.Run(steps=3).steps)"
    *paths, steps = answer(tmp_path, installed / "python", "-c", code).split()
    assert all(Path(path).is_relative_to(installed.parent) for path in paths)
    assert steps == "3"
    others = "from importlib.util import find_spec; print(find_spec('pytest'), find_spec('numba'))"
    assert answer(tmp_path, installed / "python", "-c", others).split() == ["None", "None"]
    safely = answer(foreign, installed / "python", "-P", "-c", "import dsgd; print(dsgd.__version__)")
    assert safely.split() == [dsgd.__version__]
    assert answer(foreign, installed / "dsgd", "--version").split() == ["dsgd", dsgd.__version__]


def test_it_trains_and_reports_among_hostile_neighbours(installed, foreign):
    program = installed / "dsgd"
    for backend in ("local", "processes"):
        folder = f"runs/{backend}"
        words = ["task=digits", "steps=20", "topology.n=4", f"backend={backend}", "--out", folder, "--json"]
        summary = json.loads(answer(foreign, program, "run", *words))
        assert summary["steps"] == 20
    answer(foreign, program, "report", folder)
    assert "<svg" in (foreign / folder / "report.html").read_text(encoding="utf-8")


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="the sources are no git repository")
@pytest.mark.thorough
def test_it_installs_from_a_git_address_and_trains_in_an_empty_folder(tmp_path):
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-build-isolation"]
    pip += ["--target", str(tmp_path / "packages"), f"git+{ROOT.as_uri()}"]
    subprocess.run(pip, check=True, capture_output=True, text=True)
    (folder := tmp_path / "empty").mkdir()
    program = "import sys; sys.path.insert(0, sys.argv.pop(1)); import dsgd; from dsgd.cli import script; "
    program += "assert dsgd.__file__.startswith(sys.path[0]); script()"
    words = ["run", "task=digits", "steps=20", "topology.n=4", "--out", "run", "--json"]
    answered = answer(folder, sys.executable, "-c", program, str(tmp_path / "packages"), *words)
    assert json.loads(answered)["steps"] == 20


def test_a_study_runs_among_hostile_neighbours(installed, foreign):
    found = json.loads(answer(foreign, installed / "dsgd", "study", "momentum_and_adam", "--preset", "smoke", "--json"))
    assert found["study"] == "momentum_and_adam"
    page = foreign / "runs" / "study-momentum_and_adam-smoke" / "report.html"
    assert "<svg" in page.read_text(encoding="utf-8")
    assert answer(foreign, installed / "dsgd", "report", page.parent).strip()


def test_the_benchmark_comes_along(installed, tmp_path):
    program = (
        "from dsgd.storage.bundled import shipped_package; shipped_package('benchmarks'); "
        "from dsgd_benchmarks import peers, suite; print(len(suite.BRIEF), len(peers.PEERS))"
    )
    from benchmarks import peers, suite

    found = answer(tmp_path, installed / "python", "-c", program)
    assert found.split() == [str(len(suite.BRIEF)), str(len(peers.PEERS))]


def test_the_self_test_comes_along_and_starts_its_processes(installed, tmp_path):
    command = [installed / "dsgd", "doctor", "--only", "locks"]
    done = subprocess.run(command, cwd=tmp_path, env={"CUDA_VISIBLE_DEVICES": ""}, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "")
    assert "torch sees no GPU" in done.stdout
    assert "folders here can be locked" in done.stdout


def test_a_type_checker_sees_our_types(installed, tmp_path):
    """In a project of somebody else's, by the installed wheel alone."""
    (tmp_path / "theirs.py").write_text(
        "import dsgd\nfrom topologies import Topology\n\n"
        "reveal_type(dsgd.Run(steps=3).steps)\nreveal_type(Topology('ring', 4).n)\ndsgd.Run(steps='three')\n"
        "dsgd.train(topolgy='ring')\n"
    )
    # Reading the types of these would take mypy most of a minute.
    others = ",".join(f"{name}.*" for name in ("torch", "ray", "numpy", "scipy", "matplotlib", "pydantic", "rich"))
    (tmp_path / "mypy.ini").write_text(
        f"[mypy]\n[mypy-{others}]\nfollow_imports = skip\nfollow_imports_for_stubs = true\n"
    )
    command = [sys.executable, "-m", "mypy", "--python-executable", str(installed / "python"), "theirs.py"]
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "MYPYPATH")}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.count('Revealed type is "int"') + done.stdout.count('Revealed type is "builtins.int"') == 2
    assert "theirs.py:6: error:" in done.stdout
    assert 'theirs.py:7: error: Unexpected keyword argument "topolgy"' in done.stdout
    assert done.stdout.count("error:") == 2, done.stdout
