"""The peak memory of fine-tuning pretrained models, from loading the model to `result.model()`.

python -m benchmarks.fine_tuning             # all rows
python -m benchmarks.fine_tuning adamw lora  # some of them

It needs transformers and peft, and downloads DistilBERT and distilgpt2. The examples are random tokens. Each row has a
process of its own, and its figure is the kernel's record of the most that was resident in it, on Linux.
"""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from importlib import import_module
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

from .memory import _resident

if TYPE_CHECKING:
    from torch import Tensor, nn

TRAIN, TEST, TOKENS, STEPS = 32, 16, 24, 4


@dataclass(frozen=True)
class Row:
    """Runs in one process, one for each of the `algorithms`; with `folder` they save checkpoints."""

    title: str
    lora: bool
    n: int
    optimizer: str
    algorithms: tuple[str, ...] = ("consensus",)
    folder: bool = False


ROWS = {
    "adamw": Row("DistilBERT, 2 nodes, AdamW", False, 2, "adamw"),
    "folder": Row("the same with a folder and checkpoints", False, 2, "adamw", folder=True),
    "sgd": Row("DistilBERT, 2 nodes, SGD", False, 2, "sgd"),
    "lora": Row("LoRA on distilgpt2, 4 nodes, AdamW", True, 4, "adamw"),
    "arms": Row("the same, two arms", True, 4, "adamw", ("consensus", "centralized")),
}


def pretrained(lora: bool) -> nn.Module:
    """Return distilgpt2 with LoRA of rank 4, or DistilBERT with a head for two classes."""
    transformers = import_module("transformers")
    if not lora:
        return transformers.AutoModelForSequenceClassification.from_pretrained("distilbert/distilbert-base-uncased")
    peft, base = import_module("peft"), transformers.AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2")
    config = peft.LoraConfig(task_type="CAUSAL_LM", r=4, target_modules=["c_attn"], fan_in_fan_out=True)
    return peft.get_peft_model(base, config).train()


def examples(count: int, vocabulary: int, next_token: bool) -> list[dict[str, Tensor]]:
    """Return sequences of random tokens, each with a class or with its next tokens."""
    import torch

    return [
        {
            "input_ids": ids[:-1],
            "attention_mask": torch.ones_like(ids[:-1]),
            "labels": ids[1:] if next_token else torch.tensor(i % 2),
        }
        for i, ids in enumerate(torch.randint(vocabulary, (count, TOKENS + 1)))
    ]


def fine_tune(row: Row) -> None:
    """Train a row's runs with the default metrics, keep their results, and print the row."""
    import torch

    import dsgd

    torch.manual_seed(0)
    model: Any = pretrained(row.lora)
    vocabulary = model.config.vocab_size
    train, test = (examples(count, vocabulary, row.lora) for count in (TRAIN, TEST))
    data = dsgd.data.from_torch(train, test, classes=vocabulary if row.lora else 2)
    settings: dict[str, Any] = {"n": row.n, "optimizer": row.optimizer, "lr": 5e-5, "batch_size": 4, "steps": STEPS}
    runs = [dsgd.Run(task=data, model=model, algorithm=algorithm, **settings) for algorithm in row.algorithms]
    results = []
    for run in runs:
        with TemporaryDirectory() as folder:
            results.append(dsgd.train(run, out=f"{folder}/run", checkpoint_every=2) if row.folder else dsgd.train(run))
        results[-1].model()
    weights = sum(leaf.nbytes for leaf in model.parameters())
    print(f"| {row.title} | {weights / 1e9:.2f} | {_resident('VmHWM') / 1e9:.2f} |")


def main(names: list[str]) -> None:
    """Print the table, with a fresh process for each row."""
    print("| run | weights, GB | peak, GB |\n| --- | --- | --- |", flush=True)
    for name in names or ROWS:
        program = f"from {__package__}.fine_tuning import ROWS, fine_tune; fine_tune(ROWS[{name!r}])"
        done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"{name} failed with the code {done.returncode}:\n{done.stderr}")
        print(done.stdout, end="", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
