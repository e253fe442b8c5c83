"""A pretrained language model is the same run in a second process, whatever Python's salt."""

import json
import os
import subprocess
import sys
from argparse import Namespace

import pytest
from torch import nn

from dsgd.introspection.digests import digest

SCRIPT = """
import sys

import peft
import torch
from transformers import AutoModelForCausalLM

import dsgd


class Ending:
    def stepped(self, step):
        if step == 2 and sys.argv[2] == "begin":
            raise KeyboardInterrupt


torch.manual_seed(0)
model = AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2").train()
if sys.argv[1] == "lora":
    layers = ["c_attn", "c_proj", "c_fc"]  # peft keeps them in a set
    model = peft.get_peft_model(model, peft.LoraConfig(r=4, target_modules=layers, fan_in_fan_out=True))
else:  # all weights would take gigabytes
    model.requires_grad_(False).transformer.ln_f.requires_grad_(True)
rows = [(row[:-1], row[1:]) for row in torch.arange(40).view(8, 5)]
task = dsgd.data.from_torch(rows, rows, classes=50257)
settings = dict(task=task, model=model, n=2, batch_size=1, steps=3, lr=1e-3, metrics=["consensus"])
try:
    result = dsgd.train(**settings, out="run", resume=True, checkpoint_every=1, observers=[Ending()])
except KeyboardInterrupt:
    sys.exit()
whole = dsgd.train(**settings)
assert all(torch.equal(result.params[name], leaf) for name, leaf in whole.params.items())
model.transformer.h[3].mlp.dropout.p = 0.2
try:
    dsgd.train(**settings, out="run", resume=True)
except dsgd.errors.ConfigError as error:
    print(error)
"""


@pytest.mark.thorough
@pytest.mark.parametrize("tuning", ["plain", "lora"])
def test_distilgpt2_resumes_in_a_second_process(tmp_path, tuning):
    pytest.importorskip("transformers")
    pytest.importorskip("peft")
    (tmp_path / "tune.py").write_text(SCRIPT)
    for salt, part in (("1", "begin"), ("2", "continue")):
        command, salted = [sys.executable, "tune.py", tuning, part], os.environ | {"PYTHONHASHSEED": salt}
        done = subprocess.run(command, cwd=tmp_path, env=salted, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
    assert json.loads((tmp_path / "run" / "summary.json").read_text())["resumed_at"] >= 1
    assert "transformer.h.3.mlp.dropout.p is 0.2 instead of 0.1" in done.stdout


def test_an_imitation_has_one_digest_under_any_salt():
    """What differs between processes in such a model: a stored hash, the order of a set, and the numbers of hooks."""

    def imitation(salt, targets, rank=4):
        model = nn.Identity()
        model.generation_config = Namespace(_original_object_hash=salt, max_length=20)
        model.peft_config = {"default": Namespace(r=rank, target_modules=set(targets))}
        model._require_grads_hook = model.register_forward_hook(lambda *given: given[-1].requires_grad_())
        return model

    # 0 and 8 collide in a small set, which then has them in the order of their arrival.
    assert [*{*[0, 8]}] != [*{*[8, 0]}]
    assert digest(imitation(1, [0, 8])) == digest(imitation(2, [8, 0])) != digest(imitation(1, [0, 8], rank=8))
