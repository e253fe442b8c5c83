"""Loss, gradient and perplexity are those of Hugging Face's models on the same padded texts."""

import math
from copy import deepcopy

import pytest
import torch
from torch.nn.functional import pad
from torch.nn.utils import parameters_to_vector

import dsgd
from dsgd.checks.module_check import replaces_loss
from dsgd.data import from_torch
from dsgd.gossip import Local
from dsgd.training.evaluation.measuring import whole_snapshot
from dsgd.training.simulation import Simulation
from tests.helpers.supervised import beside_plain_loop

transformers = pytest.importorskip("transformers")

SEEDED = torch.Generator().manual_seed(0)
MASK = (torch.arange(10) < torch.tensor([3, 7, 4, 10, 2, 5, 6, 3])[:, None]).long()
IDS = torch.randint(3, 20, (8, 10), generator=SEEDED) * MASK
TOKENS = IDS.masked_fill(MASK == 0, -100)
HIDDEN = (torch.arange(10) % 3 == 1) & (MASK == 1)
BERT = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 8, "vocab_size": 30}
BERT |= {"hidden_dropout_prob": 0.0, "attention_probs_dropout_prob": 0.0, "initializer_range": 0.5}


def gpt():
    sizes = {"vocab_size": 30, "n_positions": 10, "n_embd": 8, "n_layer": 1, "n_head": 2, "initializer_range": 0.5}
    rest = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0, "bos_token_id": 0, "eos_token_id": 0}
    return transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes, **rest))


def lora(model=None):
    peft = pytest.importorskip("peft")
    settings = {"r": 2, "target_modules": ["c_attn"], "fan_in_fan_out": True, "init_lora_weights": False}
    return peft.get_peft_model(model or gpt(), peft.LoraConfig(task_type="CAUSAL_LM", **settings))


def masked():
    return transformers.BertForMaskedLM(transformers.BertConfig(**BERT))


def classifier(labels=3):
    return transformers.BertForSequenceClassification(transformers.BertConfig(**BERT, num_labels=labels))


def t5():
    sizes = {"vocab_size": 30, "d_model": 8, "d_kv": 4, "d_ff": 8, "num_layers": 1, "num_heads": 2}
    config = transformers.T5Config(**sizes, dropout_rate=0.0, decoder_start_token_id=0)
    return transformers.T5ForConditionalGeneration(config)


def distilgpt2():
    without_dropout = {"resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
    return lora(transformers.AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2", **without_dropout))


def distilbert():
    name, without_dropout = "distilbert/distilbert-base-uncased", {"dropout": 0.0, "attention_dropout": 0.0}
    model = transformers.AutoModelForMaskedLM.from_pretrained(name, **without_dropout).requires_grad_(False)
    model.distilbert.transformer.layer[-1].ffn.lin2.requires_grad_()
    return model


# The inputs, the labels, and their kind
CAUSAL = IDS, TOKENS, "next_token"
MASKED = IDS.masked_fill(HIDDEN, 2), IDS.masked_fill(~HIDDEN, -100), "tokens"
TRANSLATED = IDS, TOKENS.flip(0)[:, :6].clone(), "tokens"
RESTORED = IDS, TOKENS, "tokens"
CLASSES, NUMBERS = (IDS, torch.arange(8) % 3, "classes"), (IDS, IDS[:, :1] / 10, "numbers")


@pytest.mark.parametrize(
    ("build", "texts", "settings"),
    [
        (gpt, CAUSAL, {"micro_batch_size": 2}),
        (gpt, CAUSAL, {"loss": "of_model", "micro_batch_size": 2}),
        (masked, MASKED, {"loss": "of_model"}),
        (t5, TRANSLATED, {"loss": "of_model"}),
        pytest.param(t5, RESTORED, {"loss": "of_model"}, marks=pytest.mark.thorough),
        (lambda: classifier(1), NUMBERS, {"loss": "of_model"}),
        pytest.param(masked, MASKED, {}, marks=pytest.mark.thorough),
        pytest.param(classifier, CLASSES, {}, marks=pytest.mark.thorough),
        pytest.param(classifier, CLASSES, {"loss": "of_model"}, marks=pytest.mark.thorough),
        pytest.param(lora, CAUSAL, {"loss": "of_model"}, marks=pytest.mark.thorough),
        pytest.param(distilgpt2, CAUSAL, {}, marks=pytest.mark.thorough),
        pytest.param(distilgpt2, CAUSAL, {"loss": "of_model"}, marks=pytest.mark.thorough),
        pytest.param(distilbert, MASKED, {}, marks=pytest.mark.thorough),
    ],
)
def test_a_step_and_the_measurements_are_those_of_the_model(monkeypatch, build, texts, settings):
    monkeypatch.setattr("dsgd.metrics.accuracy.EXAMPLES_AT_ONCE", 30)  # three texts
    torch.manual_seed(0)
    model, (ids, labels, kind) = build().train(), texts
    columns, judge = {"input_ids": ids, "attention_mask": MASK, "labels": labels}, deepcopy(model)
    rows = [{name: column[i] for name, column in columns.items()} for i in range(len(ids))]
    metrics = ["accuracy"] if kind == "numbers" else ["accuracy", "perplexity"]
    run = dsgd.Run(
        task=from_torch(rows, rows, labels=kind), model=model, n=2, batch_size=3, steps=1, metrics=metrics, **settings
    )
    simulation = Simulation(run, Local(2), torch.device("cpu"))
    world = simulation.start()

    losses, grads = simulation.replicas.objective(0).loss_and_grad(world.ensemble.params)
    trained = [leaf for leaf in judge.parameters() if leaf.requires_grad]
    for j, chosen in enumerate(simulation.feed.sampler.table(0)[0]):
        loss = judge(**{name: column[chosen] for name, column in columns.items()}).loss
        gradient = parameters_to_vector(torch.autograd.grad(loss, trained, materialize_grads=True))
        assert losses[j].item() == pytest.approx(loss.item(), rel=1e-5)
        assert (grads.matrix[j] - gradient).norm() <= 1e-5 * gradient.norm()

    found = {name: one for metric in run.metrics for name, one in metric(whole_snapshot(simulation, world)).items()}
    with torch.no_grad():
        wanted = judge.eval()(**columns)
    assert found["test_loss_mean_model"] == pytest.approx(wanted.loss.item(), rel=1e-5)
    if kind != "numbers":
        assert found["perplexity_mean_model"] == pytest.approx(math.exp(wanted.loss.item()), rel=1e-5)
        predicted = pad(labels[:, 1:], (0, 1), value=-100) if kind == "next_token" else labels
        right = (wanted.logits.argmax(dim=-1) == predicted).sum() / (predicted >= 0).sum()
        assert found["test_accuracy_mean_model"] == pytest.approx(right.item(), abs=1e-6)


def test_a_pass_leaves_out_the_padding_that_its_texts_share(monkeypatch):
    rows = [{"input_ids": a, "attention_mask": b, "labels": c} for a, b, c in zip(IDS, MASK, TOKENS, strict=True)]
    run = dsgd.Run(
        task=from_torch(rows, rows, labels="next_token"), model=gpt(), n=2, batch_size=2, steps=1, plain=True
    )
    simulation = Simulation(run, Local(2), torch.device("cpu"))
    p, batch = simulation.start().ensemble.params, simulation.replicas.objective(0)
    widths, forward = [], torch.nn.Linear.forward
    monkeypatch.setattr(torch.nn.Linear, "forward", lambda layer, x: (widths.append(x.shape[1]), forward(layer, x))[1])
    assert batch.logits(p).shape == (2, 2, 10, 30)
    assert widths == [int(MASK[chosen].sum(dim=1).max()) for chosen in simulation.feed.sampler.table(0)[0]]


def bart():
    sizes = {"layers": 1, "attention_heads": 2, "ffn_dim": 8}
    sizes = {f"{side}_{name}": size for side in ("encoder", "decoder") for name, size in sizes.items()}
    config = transformers.BartConfig(
        **sizes, vocab_size=30, d_model=8, max_position_embeddings=16, dropout=0.0, pad_token_id=0, init_std=0.3
    )
    return transformers.BartForConditionalGeneration(config)


def mixtral(**settings):
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2, "num_key_value_heads": 2}
    config = transformers.MixtralConfig(**sizes, vocab_size=30, num_hidden_layers=1, num_local_experts=4, **settings)
    return transformers.MixtralForCausalLM(config)


@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize("n", [1, pytest.param(4, marks=pytest.mark.thorough)])
def test_mixtral_trains_with_its_router_loss(n):
    torch.manual_seed(0)
    model = mixtral(output_router_logits=True).train()
    rows = [{"input_ids": a, "attention_mask": b, "labels": c} for a, b, c in zip(IDS, MASK, TOKENS, strict=True)]
    result, gap = beside_plain_loop(model, rows, lambda one, batch: one(**batch).loss, steps=10, n=n)
    assert gap < 1e-5
    assert result.run.checks.loss.takes_own


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("build", "texts"), [(gpt, CAUSAL), (mixtral, CAUSAL), (masked, MASKED), (classifier, CLASSES)]
)
def test_a_loss_without_a_further_term_takes_the_fast_path(build, texts):
    ids, labels, kind = texts
    rows = [{"input_ids": a, "attention_mask": b, "labels": c} for a, b, c in zip(ids, MASK, labels, strict=True)]
    run = dsgd.Run(task=from_torch(rows, rows, labels=kind), model=build().train(), n=2, batch_size=2, steps=1)
    assert not replaces_loss(run)


def multi_label():
    config = transformers.BertConfig(**BERT, num_labels=3, problem_type="multi_label_classification")
    return transformers.BertForSequenceClassification(config)


def segformer():
    """Its logits have a quarter of the masks' height and width, and only its own loss scales them up."""
    sizes = {"num_encoder_blocks": 1, "hidden_sizes": [8], "depths": [1], "sr_ratios": [1], "decoder_hidden_size": 8}
    config = transformers.SegformerConfig(
        **sizes, num_labels=3, classifier_dropout_prob=0.0, drop_path_rate=0.0, initializer_range=0.3
    )
    return transformers.SegformerForSemanticSegmentation(config)


TEXTS, TAGS = {"input_ids": IDS, "attention_mask": MASK}, (IDS[:, :3] > 9).float()
PIXELS = torch.randn(8, 3, 16, 16, generator=SEEDED)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("build", "columns", "kind"),
    [
        (t5, TEXTS | {"labels": TOKENS.flip(0)}, "auto"),
        (bart, TEXTS | {"labels": TOKENS.flip(0)}, "auto"),
        (multi_label, TEXTS | {"labels": TAGS}, "auto"),
        (multi_label, TEXTS | {"labels": TAGS}, "numbers"),
        (segformer, {"pixel_values": PIXELS, "labels": PIXELS.argmax(dim=1)}, "auto"),
    ],
)
def test_without_a_named_loss_training_is_a_plain_loop_on_the_models_and_the_equivalence_answers(build, columns, kind):
    torch.manual_seed(0)
    model, rows = build().train(), [{name: column[i] for name, column in columns.items()} for i in range(8)]
    result, gap = beside_plain_loop(model, rows, lambda one, batch: one(**batch).loss, {"labels": kind}, lr=0.1)
    assert gap < 1e-4
    if build is multi_label:
        right = (result.model()(**TEXTS).logits > 0) == TAGS
        assert result.history[-1]["test_accuracy_mean_model"] == pytest.approx(right.float().mean().item())

    run = dsgd.Run(task=from_torch(rows, rows, labels=kind), model=model, n=4, batch_size=2, lr=0.02, steps=3)
    (arm,) = dsgd.equivalence(run, seeds=1, points=1, examples=8, progress=False).arms.values()
    wanted = dsgd.train(run).model()(**columns).loss.item()
    assert arm.values["test_loss_dsgd"].estimate == pytest.approx(wanted, rel=1e-4)
    assert None not in (arm.values["share"].estimate, arm.values["sharpness_dsgd"].estimate)


@pytest.mark.thorough
def test_the_comparison_leaves_a_regression_and_the_models_config_alone():
    """Given these labels, BERT would set its problem_type to multi-label classification."""
    model, labels = classifier().train(), IDS[:, :3] / 10
    rows = [{"input_ids": a, "attention_mask": b, "labels": c} for a, b, c in zip(IDS, MASK, labels, strict=True)]
    result = dsgd.train(task=from_torch(rows, rows), model=model, n=2, batch_size=2, steps=1)
    assert model.config.problem_type is result.model().config.problem_type is None
    wanted = (result.model()(**TEXTS).logits - labels).square().mean().item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(wanted, rel=1e-5)
