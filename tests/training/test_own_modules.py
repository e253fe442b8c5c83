"""What a file of the user's imports decides results with it: however it is imported, here and in other processes."""

import ntpath
import os
import pickle
import runpy
import sys
from concurrent.futures import ProcessPoolExecutor

import pytest

from dsgd.provenance import fingerprint, own_modules, plugins
from dsgd.provenance.fingerprint import key
from dsgd.training.run import Run
from tests.helpers.commands import SMALL
from tests.helpers.forks import FORKS

pytestmark = pytest.mark.usefixtures("own_parts")

MODEL = """
import dsgd
from dsgd.models import from_torch
from torch import nn

{head}

@dsgd.register("model", "own")
@from_torch
def own(shape, classes):
    {body}
    return nn.Sequential(nn.Flatten(), nn.Linear(64, WIDTH), nn.Tanh(), nn.Linear(WIDTH, classes))
"""
WIDTH = "WIDTH = 2\n"

# how WIDTH comes into the plug-in: its head, the body of its function, and the files beside it, the first one edited
WAYS = {
    "import": ("from sizes import WIDTH", "", {"sizes.py": WIDTH}),
    "in a function": ("", "from sizes import WIDTH", {"sizes.py": WIDTH}),
    "at depth": ("from mid import WIDTH", "", {"sizes.py": WIDTH, "mid.py": "from sizes import *"}),
    "nested folders": ("from src.nets.sizes import WIDTH", "", {"src/nets/sizes.py": WIDTH}),
    "relative": (
        "from nets.small import WIDTH",
        "",
        {
            "nets/deep/sizes.py": WIDTH,
            "nets/deep/__init__.py": "",
            "nets/__init__.py": "",
            "nets/small.py": "from .deep.sizes import WIDTH",
        },
    ),
    "from a package": (
        "from nets import WIDTH",
        "",
        {"nets/sizes.py": WIDTH, "nets/__init__.py": "from . import sizes\nWIDTH = sizes.WIDTH"},
    ),
    "folder without __init__": ("from nets.sizes import WIDTH", "", {"nets/sizes.py": WIDTH}),
    "by name": ("import importlib", "WIDTH = importlib.import_module('sizes').WIDTH", {"sizes.py": WIDTH}),
    "by a relative name": (
        "from nets import width",
        "WIDTH = width()",
        {
            "nets/sizes.py": WIDTH,
            "nets/__init__.py": "from importlib import import_module\n"
            "def width(): return import_module('.sizes', __package__).WIDTH",
        },
    ),
    "by a computed name": (
        "import importlib",
        "WIDTH = importlib.import_module(f'nets.{chr(115)}izes').WIDTH",
        {"nets/sizes.py": WIDTH, "nets/__init__.py": ""},
    ),
    "by a name from elsewhere": (
        "import importlib",
        "WIDTH = importlib.import_module(''.join('sizes')).WIDTH",
        {"sizes.py": WIDTH},
    ),
    "on a path of its own": (
        "import sys\nfrom pathlib import Path\nsys.path.insert(0, str(Path(__file__).parent / 'lib'))\n"
        "from sizes import WIDTH\nsys.path.pop(0)",
        "",
        {"lib/sizes.py": WIDTH},
    ),
    "as a file": (
        "import runpy\nfrom pathlib import Path",
        "WIDTH = runpy.run_path(str(Path(__file__).parent / 'lib/sizes.py'))['WIDTH']",
        {"lib/sizes.py": WIDTH},
    ),
}


def written(folder, head, body, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    (folder / "own.py").write_text(MODEL.format(head=head, body=body))
    return folder / "own.py"


def width(file):
    """The hidden units of the plug-in's model, as it is now."""
    return int(plugins.load(file).own().build((64,), 10)[1].out_features)


def own_key(file):
    return key(Run(model=plugins.load(file).own()))


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_an_edited_module_is_loaded_anew_and_makes_another_result(tmp_path, way):
    file = written(tmp_path, *WAYS[way])
    before, plain = (width(file), own_key(file)), key(Run())
    assert (width(file), own_key(file)) == before
    (tmp_path / next(iter(WAYS[way][2]))).write_text("WIDTH = 3\n")
    assert (before[0], width(file)) == (2, 3)
    assert own_key(file) != before[1]
    assert key(Run()) == plain
    (tmp_path / next(iter(WAYS[way][2]))).write_text(WIDTH)
    assert (width(file), own_key(file)) == before


def in_another_process(function, argument):
    with ProcessPoolExecutor(1, FORKS) as pool:
        return pool.submit(function, argument).result()


def layers_of(sent):
    return str(pickle.loads(sent)[1].build((64,), 9))


@pytest.mark.slow
def test_other_processes_have_the_same_bytes_though_the_files_are_gone(tmp_path):
    files = {"nets/sizes.py": WIDTH, "mid.py": "from nets.sizes import WIDTH"}
    file = written(tmp_path, "", "from mid import WIDTH", files)
    made = plugins.load(file).own()
    sent = pickle.dumps((plugins.carried(), made))
    for name in (*files, "own.py"):
        (tmp_path / name).unlink()
    (tmp_path / "nets").rmdir()
    assert "Linear(in_features=64, out_features=2" in in_another_process(layers_of, sent)


def test_a_process_that_knows_it_takes_the_edited_module_that_arrives(tmp_path):
    file, sent = written(tmp_path, *WAYS["relative"]), []
    for text in (WIDTH, "WIDTH = 3\n"):
        (tmp_path / "nets/deep/sizes.py").write_text(text)
        plugins.load(file)
        sent.append(pickle.dumps(plugins.carried()))
    for bytes_, expected in zip([*sent, sent[0]], (2, 3, 2), strict=True):
        pickle.loads(bytes_)
        assert sys.modules["dsgd_plugins.own"].own().build((64,), 9)[1].out_features == expected


def test_an_edit_that_cannot_be_run_leaves_what_was(tmp_path):
    file = written(tmp_path, *WAYS["at depth"])
    first, mid = plugins.load(file), sys.modules["mid"]
    (tmp_path / "sizes.py").write_text("WIDTH = 1 / 0\n")
    with pytest.raises(ValueError, match=r"own\.py cannot be loaded: ZeroDivisionError: division by zero \(line 6\)$"):
        plugins.load(file)
    assert sys.modules["mid"] is mid
    (tmp_path / "sizes.py").write_text(WIDTH)
    assert plugins.load(file) is first


def test_only_the_user_s_modules_count(tmp_path):
    head = "import json, numpy, torch.nn.functional, networkx as nx, yaml, topologies, dsgd.models.mlp, gone_if_ever"
    assert own_modules.modules_of("own", tmp_path / "own.py", head.encode()) == ()
    assert [own_modules.modules_of("own", tmp_path / "own.py", text) for text in (b"(", b"\0", b"")] == [()] * 3


@pytest.mark.filterwarnings("ignore:.*_text is deprecated:DeprecationWarning")
def test_a_package_reads_its_data_files(tmp_path):
    ways = {
        "by_pkgutil": "import pkgutil\nWIDTH = int(pkgutil.get_data('nets', 'width.txt'))",
        "by_files": "from importlib.resources import files\nWIDTH = int((files('nets') / 'width.txt').read_text())",
        "by_text": "from importlib.resources import read_text\nWIDTH = int(read_text('nets', 'width.txt'))",
    }
    files = {f"nets/{way}.py": text for way, text in ways.items()} | {"nets/__init__.py": "", "nets/width.txt": "2\n"}
    file = written(tmp_path, f"from nets import {', '.join(ways)}", "", files)
    module = plugins.load(file)
    assert [getattr(module, way).WIDTH for way in ways] == [2, 2, 2]


def test_two_modules_of_one_name_are_refused(tmp_path):
    (tmp_path / "a").mkdir()
    plugins.load(written(tmp_path / "a", *WAYS["import"]))
    (tmp_path / "b").mkdir()
    written(tmp_path / "b", *WAYS["import"]).rename(tmp_path / "b" / "other.py")
    with pytest.raises(ValueError, match="got the name of another module, "):
        plugins.load(tmp_path / "b" / "other.py")


COMPUTED = "import importlib\ndef later(name): return importlib.import_module(name)\nMENTIONED = 'setup.py'\n"


def test_two_plug_ins_have_files_of_one_name_that_neither_imports(tmp_path, monkeypatch):
    made = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        for file, text in {f"{name}.py": COMPUTED, "sizes.py": f"OF = '{name}'", "setup.py": ""}.items():
            (tmp_path / name / file).write_text(text)
        made.append(plugins.load(tmp_path / name / f"{name}.py"))
    with pytest.raises(ModuleNotFoundError):  # it could be either
        made[0].later("sizes")
    monkeypatch.syspath_prepend(tmp_path / "b")
    assert [module.later("sizes").OF for module in made] == ["b", "b"]
    hashes = [{"setup.py", "sizes"} <= plugin["imports"].keys() for plugin in plugins.recorded()["plugins"]]
    assert hashes == [True, True]


def test_a_named_module_comes_before_one_that_a_computed_name_could_mean(tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "a.py").write_text(COMPUTED)
    (tmp_path / "a" / "sizes.py").write_text("WIDTH = 9\n")
    own = written(tmp_path, *WAYS["import"])
    for order in ((tmp_path / "a" / "a.py", own), (own, tmp_path / "a" / "a.py")):
        for file in order:
            plugins.load(file)
        assert width(own) == 2
        plugins._CARRIED.clear()
        own_modules._READ.clear()
        sys.modules.pop("sizes")


def test_a_plug_in_counts_for_one_that_builds_on_it(tmp_path):
    base, file = tmp_path / "base.py", written(tmp_path, "from dsgd_plugins.base import WIDTH", "", {"base.py": WIDTH})
    plugins.load(base)
    before = own_key(file)
    base.write_text("WIDTH = 3\n")
    plugins.load(base)
    assert (width(file), own_key(file) == before) == (3, False)


def test_a_part_in_an_imported_module_has_the_files_that_lead_to_it(tmp_path):
    parts = "from dsgd.models import from_torch\nfrom torch import nn\n@from_torch\ndef own(shape, classes): ...\n"
    files = {"parts.py": parts}
    file = written(tmp_path, "", "", files)
    file.write_text("import dsgd, parts\ndsgd.register('model', 'own')(parts.own)\n")
    assert len(fingerprint.own_modules(Run(model=plugins.load(file).parts.own()))) == 2


def key_of_script(script):
    sys.path.insert(0, str(script.parent))
    return runpy.run_path(str(script), run_name="__main__")["KEY"]


@pytest.mark.slow
def test_the_modules_of_a_script_count(tmp_path):
    script = written(tmp_path, *WAYS["at depth"])
    script.write_text(
        script.read_text() + "\nfrom dsgd.provenance.fingerprint import key\nKEY = key(dsgd.Run(model=own()))\n"
    )

    def said():
        return in_another_process(key_of_script, script)

    before = said()
    (tmp_path / "sizes.py").write_text("WIDTH = 33\n")
    assert (len(before), said() == before) == (64, False)


@pytest.mark.slow
def test_a_sweep_trains_again_and_a_run_says_what_was_edited(dsgd_command, tmp_path):
    written(tmp_path, *WAYS["at depth"])
    words = [word for word in SMALL if not word.startswith("model")] + ["model=own", "--plugin", "own.py"]
    for expected in ("run 0/2", "run 2/2"):
        assert dsgd_command("run", *words, "seed=0,1", "--out", "swept")[2].splitlines()[1].startswith(expected)
    (run, _) = sorted((tmp_path / "swept" / "runs").iterdir())
    (tmp_path / "sizes.py").write_text("WIDTH = 3\n")
    assert dsgd_command("run", *words, "seed=0,1", "--out", "swept")[2].splitlines()[2].startswith("run 0/2")
    err = dsgd_command("run", str(run / "config.yaml"), "--plugin", "own.py", "--dry-run")[2]
    assert err.startswith("warning: the module sizes of own.py has changed")


def test_a_file_on_another_drive_counts_on_imitated_windows(tmp_path, monkeypatch):
    (tmp_path / "sizes.py").write_text("WIDTH = 3\n")
    with monkeypatch.context() as patched:
        patched.setattr(os.path, "relpath", lambda *_: ntpath.relpath("D:\\sizes.py", "C:\\"))
        found = [*own_modules._opened(b"run_path('sizes.py')", tmp_path, tmp_path)]
    assert [module.file for module in found] == [str(tmp_path / "sizes.py")]
