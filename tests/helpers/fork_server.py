"""What the server of `tests/helpers/forks.py` does once, so that its forks need not."""

import gc
from importlib import import_module

from dsgd.ensemble.resources import without_collector

MODULES = (
    "torch._dynamo",  # torch's optimizers import it, which takes longer than torch itself
    "torch.multiprocessing",
    "pytest",
    "pydantic.type_adapter",
    "scipy.sparse.csgraph",
    "safetensors.torch",
    "dsgd.backends.processes",
    "dsgd.gossip.distributed.transport",
    "dsgd.recording.train_run",
    "dsgd.cli.train.run",
    "dsgd.cli.train.sweep",
    "dsgd.cli.entry",
)

with without_collector():
    for name in MODULES:
        import_module(name)
    import_module("dsgd.provenance.fingerprint").source_digest()
    gc.freeze()  # a collection in a fork would search all these objects, and copy their pages
