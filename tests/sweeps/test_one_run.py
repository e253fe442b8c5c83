"""One run of a sweep is extended alone."""

import json
import re
import shlex
from pathlib import Path

import pytest

import dsgd
from tests.helpers.sweeps import current, resumed_at

CODE = """
import torch

def net():
    return torch.nn.Linear(4, 2)

def load():
    x = torch.randn(40, 4, generator=torch.Generator().manual_seed(0))
    examples = torch.utils.data.TensorDataset(x, (x[:, 0] > 0).long())
    return examples, examples
"""


def lengths():
    return sorted(run.contents.summary["steps"] for run in current("out"))


@pytest.mark.usefixtures("own_parts")
@pytest.mark.parametrize(
    ("swept", "code"), [("task=digits topology=ring,star", ""), ("seed=0,1", "--model my.py:net --data my.py:load")]
)
@pytest.mark.slow
def test_resume_extends_one_run_and_the_table_shows_it(dsgd_command, swept, code):
    Path("my.py").write_text(CODE)
    sweep = f"run n=4 batch_size=4 steps=2 {swept} {code} --out out --json".split()
    assert dsgd_command(*sweep)[0] == 0
    path = current("out")[0].path
    for steps in (4, 6):
        status, out, err = dsgd_command("resume", str(path), f"steps={steps}", "--json", *code.split())
        assert (status, lengths()) == (0, [2, steps]), err
        assert [row["values"]["steps"] for row in json.loads(out)["table"]] == [2, steps]
    assert [2, 4] in resumed_at("out")

    alone = shlex.split(current("out")[-1].request.command)[1:]
    for words, expected in ((sweep, [2, 2]), ([*alone, "--json"], [2, 6])):
        assert (json.loads(dsgd_command(*words)[1])["trained"], lengths()) == (0, expected)


@pytest.mark.slow
def test_python_is_told_a_call_that_works():
    dsgd.sweep({"n": 3, "steps": 2, "seed": [0, 1]}, "out")
    run = dsgd.Run(n=3, steps=4)
    with pytest.raises(dsgd.UserError, match="one of many") as refused:
        dsgd.train(run, out=current("out")[0].path, resume=True)
    assert "--" not in str(refused.value)
    dsgd.sweep([run], re.search(r"dsgd\.sweep\(\[run\], '(.*)'\)", str(refused.value))[1])
    assert (lengths(), [2] in resumed_at("out")) == ([2, 4], True)
    with pytest.warns(UserWarning, match="replaced") as said:
        dsgd.load_runs("out")
    assert "means may mix" in str(said[0].message)
