"""nanoGPT's recipe for a CPU on Tiny Shakespeare, with the unchanged model.py of karpathy/nanoGPT.

Copy this file into a checkout of nanoGPT, and run `python data/shakespeare_char/prepare.py` there first.
Departures: the windows of text are fixed and do not overlap; each evaluation reads the whole validation text.
"""

from model import GPT, GPTConfig

import dsgd

config = GPTConfig(block_size=64, vocab_size=65, n_layer=4, n_head=4, n_embd=128, bias=False)
task = {"name": "text", "file": "data/shakespeare_char/input.txt", "context": 64}
adamw = {"name": "adamw", "beta2": 0.99, "weight_decay": 0.1, "decay": "weights"}
cosine = {"name": "cosine", "lr": 0.001, "warmup": 100, "floor": 0.0099, "final": 0.1}
run = dsgd.Run(task=task, model=lambda: GPT(config), n=1, topology="complete", batch_size=12, steps=2000)
run = run.with_settings(optimizer=adamw, learning_rate=cosine, clip_norm=1)

if __name__ == "__main__":
    results = dsgd.sweep(run, out="runs/nanogpt")
    print(results.tabulate("test_loss"))
    results.plot("test_loss", "running_loss", x="tokens", width=6.75, out="nanogpt_on_shakespeare.pdf")
