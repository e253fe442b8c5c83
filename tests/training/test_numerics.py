"""A dozen runs end at the numbers they had when `NUMERICS` was last raised.

Where one does not, finished runs of studies and sweeps would be taken for what they no longer are: raise `NUMERICS` in
dsgd/provenance/fingerprint.py, then write the new numbers by `python -m tests.training.test_numerics`.
"""

import json
import sys
from pathlib import Path

import pytest
import torch

import dsgd
from dsgd.config_parsing import load
from dsgd.provenance.fingerprint import NUMERICS

KEPT = Path(__file__).with_name("numerics.json")
SMALL = "topology.n=4 steps=4 batch_size=8 dtype=float64 measure_every=4 evaluation=full"
DIGITS = "task=digits task.train_size=128 model.widths=[8]"
RUNS = {
    "consensus": "topology.weights=lazy metrics=[consensus,accuracy,equivalence]",
    "adapt_then_combine": "algorithm=adapt_then_combine topology.graph=exponential optimizer.momentum=0.9",
    "combine_then_adapt": "algorithm=combine_then_adapt task.partition.name=dirichlet optimizer=adamw lr=0.1",
    "centralized": "algorithm=centralized learning_rate=cosine twins=[average_direction_sam]",
    "sam": "gradient=sam topology.schedule=one_peer_exponential local_steps=2",
    "average_direction": "gradient=average_direction gradient_noise=0.1 metrics=[curvature]",
    "weight_diversity": "gradient=weight_diversity topology.graph=erdos_renyi seed=1",
    "ssam": "gradient=ssam gossip.name=partial gossip.share=0.5 starts=own",
    "vasso": "task=label_noise task.source=digits gradient=vasso topology.schedule=random_matching",
    "long_tail": "task=long_tail task.source=digits task.largest=50 task.imbalance=0.1 gradient=csam "
    "optimizer=lamb lr=0.1",
    "batch_norm": "task=digits task.train_size=64 model=resnet8 model.norm=batch",
    # The default text changes with every patch release of Python, and this one with its version of Unicode.
    "transformer": "task=text task.domain=names task.train_size=64 task.test_size=64 model=transformer model.width=8",
}


def numbers(name):
    """What the last row has, and a sum over the parameters in which each has a weight of its own."""
    task = "" if RUNS[name].startswith("task=") else DIGITS
    result = dsgd.train(load(None, f"{task} {RUNS[name]} {SMALL}".split()).run)
    flat = torch.cat([leaf.flatten() for name, leaf in result.params.items() if ".running_" not in name])
    weighed = (flat * torch.arange(1, len(flat) + 1, dtype=flat.dtype).cos()).sum()
    row = {name: value for name, value in result.history[-1].items() if isinstance(value, float)}
    # Orders are fitted to differences near rounding, which another processor has otherwise by 1e-5.
    return [float(weighed), *(value for name, value in row.items() if "_slope_" not in name)]


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_a_run_ends_at_the_numbers_of_this_numerics_version(name):
    kept = json.loads(KEPT.read_text("utf-8"))
    assert kept["numerics"] == NUMERICS
    assert numbers(name) == pytest.approx(kept["runs"][name], rel=1e-6, abs=1e-9)


if __name__ == "__main__":
    found = {"numerics": NUMERICS, "runs": {name: numbers(name) for name in RUNS}}
    KEPT.write_text(json.dumps(found, indent=1) + "\n", "utf-8")
    sys.stdout.write(f"{KEPT} holds the numbers of {NUMERICS}\n")
