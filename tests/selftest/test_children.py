"""A child process that fails, crashes or hangs gives one sentence, and is gone afterwards."""

import os
from multiprocessing import active_children

import pytest

from dsgd.selftest.children import Child, ChildFailed
from tests.helpers.waiting import DEADLINE


def asked(child, *call):
    child.ask(*call)
    return child.answer(DEADLINE)


def test_a_child_answers_survives_an_error_and_names_its_crash(capfd):
    with Child({"GIVEN": "yes"}) as child:
        assert asked(child, os.getenv, "GIVEN") == "yes"
        with pytest.raises(ChildFailed, match=r"^ValueError: invalid literal"):
            asked(child, int, "x")
        assert "Traceback" in child.printed()
        asked(child, os.write, 2, b"CUDA error: misaligned address\n")
        with pytest.raises(ChildFailed, match=r"^its process ended with status 3: CUDA error: misaligned address$"):
            asked(child, os._exit, 3)
    assert "GIVEN" not in os.environ
    assert capfd.readouterr() == ("", "")


@pytest.mark.slow
def test_a_child_that_hangs_is_ended_and_leaves_no_file():
    with Child() as child:
        pid, folder = asked(child, os.getpid), asked(child, eval, "__import__('tempfile').mkdtemp()")
        child.ask(eval, "__import__('threading').Event().wait()")
        with pytest.raises(ChildFailed, match=r"^no answer within 0\.01 s$"):
            child.answer(0.01)
    assert pid not in [process.pid for process in active_children()]
    assert not os.path.exists(folder)
