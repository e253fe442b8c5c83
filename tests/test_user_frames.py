"""An error in a user's code shows the user's frames, the step and the node, in every kind of job."""

import shutil
from bdb import BdbQuit
from pathlib import Path
from traceback import extract_tb, format_exception

import networkx as nx
import pytest
import torch

import dsgd
from dsgd.backends.supervisor import BackendError
from dsgd.errors import InputError, KnobError
from dsgd.sweeps import StudyError
from tests.backends.test_own_parts_elsewhere import STUDY
from tests.helpers import planted_bugs as bugs
from tests.helpers.waiting import DEADLINE

pytestmark = pytest.mark.slow

PROCESSES = {"name": "processes", "actors": 2, "timeout": DEADLINE}
JOBS = {
    "train": dsgd.train,
    "sweep": lambda **settings: dsgd.sweep(out="out", seed=[0, 1], **settings),
    "tune": lambda **settings: dsgd.tune(lr=[0.1, 0.2], **settings),
    "equivalence": dsgd.equivalence,
    "processes": lambda **settings: dsgd.train(backend=PROCESSES, **settings),
    "pool": lambda **settings: dsgd.sweep(out="out", seed=range(32), workers=2, **settings),
}
# The user's function, the released classes of one run and of a sweep, and the completed steps
PLACES = {
    "constructor": ("__init__", KnobError, KnobError, None),
    "forward": ("forward", KnobError, KnobError, None),
    "backward": ("backward", KnobError, KnobError, None),
    "training": ("forward", KnobError, StudyError, 0),
    "evaluation": ("forward", KnobError, StudyError, 0),
    "loss": ("loss", AttributeError, AttributeError, None),
    "data": ("bad_data", AttributeError, AttributeError, None),
    "dataset": ("__getitem__", AttributeError, AttributeError, None),
    "collate": ("collate", InputError, StudyError, 0),
    "transform": ("transform", KnobError, StudyError, 0),
    "metric": ("metric", KnobError, StudyError, 0),
    "optimizer": ("step", InputError, StudyError, None),
    "gradient": ("estimate", AttributeError, StudyError, 2),
    "algorithm": ("advance", AttributeError, StudyError, 2),
    "callback": ("measured", AttributeError, StudyError, 3),
}
UNREACHED = {
    "train": (),
    "sweep": (),
    "tune": ("evaluation", "metric", "callback"),
    "equivalence": ("metric", "callback"),
}
CASES = [
    pytest.param(
        place,
        job,
        marks=()
        if (job == "train" and place != "optimizer") or (place, job) == ("training", "sweep")
        else pytest.mark.thorough,
    )
    for place in PLACES
    for job, unreached in UNREACHED.items()
    if place not in unreached
]


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def printed(raised):
    return "".join(format_exception(raised.value))


@pytest.mark.parametrize(("place", "job"), CASES)
def test_the_traceback_is_short_and_ends_at_the_users_line(place, job):
    function, of_run, of_sweep, steps = PLACES[place]
    with pytest.raises(of_run if job == "train" else of_sweep) as raised:
        JOBS[job](**bugs.settings(place))
    text = printed(raised)
    assert [frame.name for frame in extract_tb(raised.tb)[-2:]] == [function, "fail"]
    assert "\nAttributeError: planted\n" in text
    assert text.count("Raised") == text.count(f"Raised after {steps}") == (steps is not None)
    assert "expected a model for" not in text
    assert len(text.splitlines()) < 25


@pytest.mark.parametrize(("place", "job"), CASES)
def test_quitting_the_debugger_ends_the_job_at_once(place, job, monkeypatch):
    quits = []

    def fail():
        quits.append(place)
        raise BdbQuit

    monkeypatch.setattr(bugs, "fail", fail)
    with pytest.raises(BdbQuit):
        JOBS[job](**bugs.settings(place))
    assert len(quits) == 1


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("place", "job", "kind", "moment"),
    [
        ("loader", "train", InputError, "0 steps, on node 0"),
        ("algorithm", "processes", BackendError, "2 steps"),
        ("callback", "processes", AttributeError, "3 steps"),
        ("algorithm", "pool", StudyError, "2 steps"),
        ("callback", "pool", StudyError, "3 steps"),
    ],
)
def test_frames_travel_between_processes(place, job, kind, moment):
    with pytest.raises(kind) as raised:
        JOBS[job](**bugs.settings(place))
    assert printed(raised).count('in fail\n    raise AttributeError("planted")') == 1
    assert printed(raised).endswith(f"Raised after {moment}.\n")


class Picky(bugs.Net):
    def forward(self, x):
        if self.training and len(x) == 11:
            torch.zeros(3)[x[:, 0].long()]  # vmap takes this, and fails for a whole block
        return self.head(x)


@pytest.mark.parametrize(
    ("job", "settings", "more"),
    [
        ("train", {"plain": True}, "."),
        ("train", {"fusion": "never"}, "."),
        ("train", {"gradient": "sam"}, "."),
        ("train", {"links": {"name": "participation", "probability": [0.1, 0.1, 1, 1]}}, "."),
        ("sweep", {}, " of a run with seed 0, one of 2 that train together."),
        pytest.param("processes", {}, ".", marks=pytest.mark.thorough),
    ],
)
def test_the_node_is_the_one_with_the_bad_examples(job, settings, more):
    clients = [torch.utils.data.TensorDataset(torch.rand(16, 3) + node, torch.arange(16) % 4) for node in range(4)]
    task = (clients, clients[0])
    graph = nx.cycle_graph(["Bern", "Lima", "Oslo", "Tokyo"])
    with pytest.raises((KnobError, StudyError, BackendError)) as raised:
        JOBS[job](task=task, model=Picky, topology=graph, steps=20, batch_size=11, **settings)
    assert printed(raised).endswith(f", on node 3 (Tokyo){more}\n")


def test_a_model_without_frames_of_the_user_names_its_layer():
    with pytest.raises(KnobError, match="expected a model for inputs of shape") as raised:
        dsgd.train(**bugs.settings("") | {"model": bugs.layers})
    assert raised.value.__notes__ == ["Raised in the layer 2 (Linear)."]


def test_debugging_keeps_all_frames(monkeypatch):
    monkeypatch.setenv("DSGD_DEBUG", "1")
    with pytest.raises(KnobError) as raised:
        dsgd.train(**bugs.settings("forward"))
    assert "in check_fit" in printed(raised)
    assert "in forward" in printed(raised)


@pytest.mark.parametrize(
    "command",
    [
        "run",
        *(
            pytest.param(words, marks=pytest.mark.thorough)
            for words in ("run seed=0,1", "tune lr=0.1,0.2", "equivalence")
        ),
    ],
)
@pytest.mark.parametrize(
    ("model", "data", "said"),
    [
        ("Net model.bug=constructor", "data", "in __init__\n    fail()"),
        ("Net model.bug=forward", "data", "in forward\n    fail()"),
        ("Net", "bad_data", "in bad_data\n    fail()"),
        ("layers", "data", "Raised in the layer 2 (Linear)."),
    ],
)
def test_the_command_prints_the_users_frames(fresh_command, command, model, data, said):
    shutil.copy(bugs.__file__, "bugs.py")
    words = f"{command} --model bugs.py:{model} --data bugs.py:{data} n=4 steps=3 batch_size=11"
    err = fresh_command(*words.split(), status=2)
    assert said in err
    assert str(Path(dsgd.__file__).parent) not in err


@pytest.mark.usefixtures("own_parts")
def test_a_study_shows_the_frames(dsgd_command):
    Path("study.py").write_text(STUDY.replace("self.scale", "(1 / (1 - at.step))"))
    status, _, err = dsgd_command("study", "study.py")
    assert status == 1
    assert "in estimate\n" in err
    assert "Raised after 1 step.\n" in err


class Weekdays(torch.nn.Embedding):
    def forward(self, x):
        return super().forward(x[:, 0].long())


@pytest.mark.parametrize(
    ("split", "days", "settings", "found"),
    [
        (0, 7, {}, "Training example 13, which is on node 1 (Oslo), fails there"),
        (0, 7, {"metrics": []}, "Training example 13, which is on node 1 (Oslo), fails there"),
        (1, 7, {}, "A test example, which is on node 1 (Oslo), fails there"),
        (0, 1, {}, None),  # the model fails on every example
    ],
)
def test_an_error_that_one_example_causes_names_it_and_its_client(split, days, settings, found):
    clients = {name: tuple((torch.ones(40, 1), torch.arange(40) % 2) for _ in range(2)) for name in ("Oslo", "Lima")}
    clients["Oslo"][split][0][13] = 7
    with pytest.raises((IndexError, KnobError)) as raised:
        dsgd.train(model=Weekdays(days, 2), task=clients, topology=nx.path_graph(clients), steps=9, **settings)
    notes = "".join(vars(raised.value).get("__notes__", []))
    assert found in notes if found else "example" not in notes


class Pairs(Weekdays):
    def forward(self, x):
        return super().forward(x.view(-1, 2).view(-1, 1))


def test_the_example_is_found_although_batches_of_odd_size_fail_elsewhere():
    x, y = torch.ones(42, 1), torch.arange(42) % 2
    x[35] = 7
    with pytest.raises(KnobError) as raised:
        dsgd.train(model=Pairs(7, 2), task=((x, y), (x[:2], y[:2])), n=3, batch_size=2, steps=9, metrics=[])
    assert "Training example 35 fails there" in "".join(raised.value.__notes__)
