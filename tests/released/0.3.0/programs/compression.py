"""Compressors, and the algorithms that send a part of the model."""

import dsgd

SMALL = {"model": {"name": "mlp", "widths": [4]}, "n": 6, "batch_size": 4, "steps": 6, "dtype": "float64"}


def show(label, *columns, **settings):
    last = dsgd.train(**SMALL | settings).history[-1]
    columns = "train_loss_mean_model", "consensus_distance", *columns
    print(label, last["step"], last["bytes_sent"], *(f"{last[name]:.8f}" for name in columns))


for name in "top_k quantized_top_k random_k sign qsgd quantized int8 float16 bfloat16 identity".split():
    show(name, algorithm={"name": "choco", "compressor": name, "gamma": 0.3})
show("sparta", algorithm={"name": "sparta", "share": 0.2})
for name in ("sparse_loco", "streaming_diloco"):
    show(name, algorithm=name, topology="complete", local_steps=4)
