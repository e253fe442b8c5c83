"""Texts of Hugging Face's data sets and collators give the losses that its own models compute."""

import pytest
import torch
from torch.nn import Sequential
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader

import dsgd
from dsgd.data import ByColumn, from_hugging_face, from_torch
from dsgd.errors import KnobError

datasets, transformers, tokenizers = map(pytest.importorskip, ("datasets", "transformers", "tokenizers"))

WORDS = ["a", "b", "c", "d", "e", "[PAD]", "[MASK]", "never"]  # the pad id is not 0, and one token does not occur
TEXTS = ["a b c d e", "b a", "c c a d", "e d a", "d a b a c e", "a e", "b b d", "c a e e"]
GPT = {"n_embd": 8, "n_layer": 1, "n_head": 1, "n_positions": 8, "bos_token_id": 0, "eos_token_id": 0}
BERT = {"dim": 8, "n_layers": 1, "n_heads": 1, "hidden_dim": 8, "max_position_embeddings": 8}
BOTH = {"vocab_size": len(WORDS), "pad_token_id": 5, "initializer_range": 0.5}


def tokenizer(side="right"):
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(WORDS)}))
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=words, pad_token="[PAD]", mask_token="[MASK]", padding_side=side
    )


def tokenised(labels=None):
    """Eight texts for training, and three shorter ones for the test."""
    whole = {"text": TEXTS, "author": [*"xyxyzzxy"], **tokenizer()(TEXTS)}
    whole |= {"labels": [*map(labels, whole["input_ids"])]} if labels else {}
    whole = datasets.Dataset.from_dict(whole)
    return datasets.DatasetDict(train=whole, validation=whole.select([1, 2, 3]))


def loaders(splits, collator):
    return [DataLoader(split.remove_columns(["text", "author"]), 3, collate_fn=collator) for split in splits.values()]


def gpt(kind):
    return getattr(transformers, f"GPT2{kind}")(transformers.GPT2Config(**GPT, **BOTH))


def bert(kind):
    return getattr(transformers, f"DistilBertFor{kind}")(transformers.DistilBertConfig(**BERT, **BOTH))


def t5(_):
    sizes = {"d_model": 8, "d_kv": 4, "d_ff": 8, "num_layers": 1, "num_heads": 1, "decoder_start_token_id": 5}
    return transformers.T5ForConditionalGeneration(transformers.T5Config(vocab_size=8, pad_token_id=5, **sizes))


def causal(side="right"):
    return transformers.DataCollatorForLanguageModeling(tokenizer(side), mlm=False)


def with_(name):
    return lambda: getattr(transformers, f"DataCollator{name}")(tokenizer())


# The model, its kind, the labels of a text, the collator, and whether dsgd gets the loaders.
CASES = {
    "next token": (gpt, "LMHeadModel", None, causal, False),
    "padded on the left": (gpt, "LMHeadModel", None, lambda: causal("left"), True),
    "prompts": (gpt, "LMHeadModel", lambda ids: [-100, -100, *ids[2:]], with_("ForSeq2Seq"), True),
    "last token": (gpt, "ForSequenceClassification", lambda ids: len(ids) % 2, with_("WithPadding"), False),
    "tags": (bert, "TokenClassification", lambda ids: [i % 2 for i in ids], with_("ForTokenClassification"), False),
    "translation": (t5, "", lambda ids: ids[:0:-1], with_("ForSeq2Seq"), False),
}


@pytest.mark.filterwarnings("ignore:.*evaluation mode")
@pytest.mark.parametrize("name", CASES)
def test_the_test_loss_is_the_models_own_on_the_collators_batch(name):
    make, kind, labels, collator, by_loaders = CASES[name]
    splits = tokenised(labels)
    train, test = loaders(splits, collator())
    if by_loaders:
        task = from_torch(train, test)
    else:
        data = from_hugging_face(splits.with_format("torch"), labels="auto" if labels else "next_token")
        task = dsgd.Task(data, ByColumn("author"))
    torch.manual_seed(0)
    result = dsgd.train(task=task, model=make(kind), n=2, batch_size=2, steps=1, metrics=["accuracy"])
    (batch,) = test
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(result.model()(**batch).loss.item(), rel=1e-5)


@pytest.mark.parametrize("wrap", [lambda build: build(), lambda build: build, lambda build: Sequential(build())])
def test_copied_labels_teach_a_causal_model_the_next_token(wrap):
    ids = torch.arange(2, 8).view(2, 3)
    model = wrap(lambda: gpt("LMHeadModel"))
    result = dsgd.train(task=((ids, ids), (ids, ids)), model=model, n=2, batch_size=1, steps=1)
    loss = cross_entropy(result.model()(ids).logits[:, :-1].mT, ids[:, 1:]).item()
    assert result.history[-1]["test_loss_mean_model"] == pytest.approx(loss, rel=1e-5)


def test_copied_labels_are_refused_for_a_masked_model():
    copies = [{"input_ids": ids, "labels": ids} for ids in torch.arange(6).view(2, 3)]
    with pytest.raises(KnobError, match=r"^task: .*BertForMaskedLM.*positions"):
        dsgd.train(task=(copies, copies), model=bert("MaskedLM"), n=2, batch_size=1, steps=1)


def test_formats_transforms_and_streams_give_the_same_data():
    splits, words = tokenised(), tokenizer()
    raw = splits.remove_columns(["input_ids", "attention_mask"])
    forms = [
        splits.with_format("numpy"),
        splits.with_format("torch", columns=[*words("a")]),
        raw.with_transform(lambda rows: words(rows["text"])),
        {name: split.to_iterable_dataset() for name, split in splits.items()},
        {name: split.to_pandas() for name, split in splits.items()},
    ]
    wanted = from_hugging_face(splits, labels="next_token").sha256
    for form in forms:
        data = from_hugging_face(form, labels="next_token").load()
        assert (data.sha256, "".join(data.train.columns["author"])) == (wanted, "xyxyzzxy")
