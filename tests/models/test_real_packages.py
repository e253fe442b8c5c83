"""LoRA by loralib and by peft trains as in a plain PyTorch loop. The models are made from configurations."""

from functools import partial

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import dsgd
from dsgd.ensemble.modules.state import ModuleState
from dsgd.metrics import METRICS
from tests.helpers.own_modules import TEST, built, by_hand, outputs_of, run_of

pytestmark = pytest.mark.thorough
NEAR = {"rtol": 1e-4, "atol": 1e-5}


class OnTokens(nn.Module):
    """It hands a language model 8 tokens, and takes three logits of the last position."""

    def __init__(self, body):
        super().__init__()
        self.body = body

    def forward(self, x):
        return self.body(input_ids=(2 * x + 4).clamp(0, 7).long()).logits[:, -1, :3]


def gpt2():
    transformers = pytest.importorskip("transformers")
    sizes = {"vocab_size": 8, "n_positions": 8, "n_embd": 16, "n_layer": 2, "n_head": 2}
    config = transformers.GPT2Config(**sizes, bos_token_id=0, eos_token_id=0, initializer_range=0.2, use_cache=False)
    return transformers.GPT2LMHeadModel(config)


def with_loralib():
    loralib = pytest.importorskip("loralib")
    lora = {"r": 2, "lora_alpha": 2, "merge_weights": True}
    module = nn.Sequential(
        loralib.Linear(8, 600, lora_dropout=0.1, **lora),
        nn.Tanh(),
        loralib.MergedLinear(600, 12, enable_lora=[True, False, True], **lora),
        loralib.Linear(12, 3, **lora),
    )
    loralib.mark_only_lora_as_trainable(module)
    return module


def with_peft(reentrant):
    peft, body = pytest.importorskip("peft"), gpt2()
    if reentrant is not None:
        body.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": reentrant})
    if reentrant:
        body.enable_input_require_grads()
    config = peft.LoraConfig(r=2, lora_alpha=4, lora_dropout=0.1, target_modules=["c_attn"], fan_in_fan_out=True)
    return OnTokens(peft.get_peft_model(body, config))


ADAPTED = {
    "loralib": (with_loralib, "plain"),
    "peft": (partial(with_peft, None), "vmapped"),
    "peft with a checkpoint": (partial(with_peft, False), "in_turn"),
    "peft with a reentrant checkpoint": (partial(with_peft, True), "plain"),
}


@pytest.mark.parametrize("as_module", [True, False])
@pytest.mark.parametrize("name", ADAPTED)
def test_adapters_train_as_in_a_plain_loop(name, as_module):
    make, way = ADAPTED[name]
    module = built(make)
    before = ModuleState(module)
    before.restore(copies=True, written=before.tensors)
    run = run_of(module if as_module else make)
    result, (mean, second) = dsgd.train(run), by_hand(make, run)
    for got, expected in ((result.model(), mean), (result.model(1), second)):
        torch.testing.assert_close(outputs_of(got), outputs_of(expected), **NEAR)
        torch.testing.assert_close(got.state_dict(), expected.state_dict(), **NEAR)
    loss = F.cross_entropy(outputs_of(mean), TEST[1])
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(float(loss), rel=1e-4)
    start, end = built(make).state_dict(), result.model().state_dict()
    moved = [float((end[key] - start[key]).abs().max()) for key in start if "lora_" in key]
    assert min(moved) > 1e-5
    assert before.differences(ModuleState(module)) == []
    torch.testing.assert_close(module.state_dict(), start, rtol=0, atol=0)
    assert all(leaf.grad is None for leaf in module.parameters())
    assert result.kernels == way


@pytest.mark.parametrize("name", ["whole", *ADAPTED])
def test_curvature_works_with_default_attention_and_adapters(name):
    make = (lambda: OnTokens(gpt2())) if name == "whole" else ADAPTED[name][0]
    assert gpt2().config._attn_implementation == "sdpa"
    result = dsgd.train(run_of(make, metrics=[METRICS["curvature"](examples=6)], steps=2))
    assert 0 < result.history[-1]["lambda_max"] < float("inf")


def llama(variant):
    transformers = pytest.importorskip("transformers")
    sizes = {"hidden_size": 16, "intermediate_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2}
    attention = "eager" if variant == "eager" else "sdpa"  # the eager one takes its softmax in float32
    torch.manual_seed(0)
    config = transformers.LlamaConfig(vocab_size=32, use_cache=False, attn_implementation=attention, **sizes)
    model = transformers.LlamaForCausalLM(config)
    if variant == "checkpoint":
        model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    if variant == "lora":
        peft = pytest.importorskip("peft")
        model = peft.get_peft_model(model, peft.LoraConfig(r=2, target_modules=["q_proj", "v_proj"]))
    return model.train()


@pytest.mark.parametrize("variant", ["whole", "eager", "checkpoint", "lora", "of_model"])
def test_the_float32_norm_of_a_llama_does_not_round_the_equivalence(variant):
    tokens = torch.randint(32, (8, 10), generator=torch.Generator().manual_seed(0))
    task = dsgd.data.from_torch(list(tokens), list(tokens), labels="next_token")
    loss = {"loss": "of_model"} if variant == "of_model" else {}
    run = dsgd.Run(task=task, model=llama(variant), n=3, batch_size=2, optimizer="adamw", lr=2e-5, steps=4, **loss)
    (arm,) = dsgd.equivalence(run, seeds=1, points=1, examples=8, progress=False).arms.values()
    assert arm.values["share"].estimate > 0.98
    assert arm.values["sharpness_dsgd"].estimate > 0

    # G_D - g in plain PyTorch, with norms that do not cast
    result, model = dsgd.train(run), llama("lora" if variant == "lora" else "whole").double()
    for layer in model.modules():
        if type(layer).__name__ == "LlamaRMSNorm":
            layer.forward = partial(F.rms_norm, normalized_shape=(16,), weight=layer.weight, eps=layer.variance_epsilon)
    leaves = {name: leaf for name, leaf in model.named_parameters() if leaf.requires_grad}
    rows = torch.cat([result.params[name].flatten(1) for name in leaves], dim=1).double()

    def gradient(row):
        nn.utils.vector_to_parameters(row, leaves.values())
        value = F.cross_entropy(model(input_ids=tokens).logits[:, :-1].transpose(1, 2), tokens[:, 1:])
        return nn.utils.parameters_to_vector(torch.autograd.grad(value, [*leaves.values()]))

    drift = (sum(map(gradient, rows)) / 3 - gradient(rows.mean(dim=0))).norm()
    assert result.probe()["drift"] == pytest.approx(float(drift), rel=1e-5, abs=0)
