"""The fixed rules that decide how many replicas share a pass, and if the loop over replicas is worth compiling.

They read sizes, never timings, so results repeat.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from dsgd.ensemble.modules.verdict import Fusion

if TYPE_CHECKING:
    from dsgd.ensemble.kernels.fusion.survey import Survey

# A block grows until its operations are so large that dispatching them costs little. Larger ones only miss the cache.
NUMBERS_PER_OPERATION = 2**19
CHANNELS_PER_BLOCK = 40  # narrow convolutions need several replicas to fill the vector registers, at any batch size
MOST_NUMBERS = 2**25  # in the activations and parameters of a block
MOST_NUMBERS_ON_GPU = 2**28
MOST_PARAMETERS = 2**22  # of a replica; in a larger module arithmetic takes the time
MOST_PARAMETERS_ON_GPU = 2**20
# Grouped convolutions with more weights per replica can be slower than a loop (torch's issues 73764 and 70954).
MOST_FILTERS = 2**17
MOST_FILTERS_ON_GPU = 2**16
LEAST_BLOCK = 4  # a module that only fits smaller blocks gains too little
LEAST_INPUTS_ALONE = 2**16  # numbers; on fewer, a single replica's stages save less than a block costs
LEAST_POOLED = 1 / 4  # parameters per activation
# oneDNN takes all time steps of one replica's LSTM in one call. Only many replicas with small states beat that.
LEAST_LSTM_BLOCK = 16
MOST_LSTM_STATE = 384
LEAST_COMPILED_OPERATIONS = 12  # merging fewer saves less than the call of a compiled module costs
LEAST_IN_FORMULAS = 1 / 3  # of the activations; on a CPU, torch's own layers are as fast as compiled ones

OVERRIDE = ", where the loop is usually as fast (fusion=always overrides this)"


def reason_against(setting: str, parameters: int, cuda: bool) -> str:
    """Return the reason against fusion that needs no pass through the module; empty if there is none."""
    most = MOST_PARAMETERS_ON_GPU if cuda else MOST_PARAMETERS
    if setting == "never":
        return "fusion=never turns it off"
    if setting == "auto" and parameters > most:
        return f"the module has more than {most:,} parameters{OVERRIDE}"
    return ""


def plan_blocks(setting: str, survey: Survey, parameters: int, cuda: bool, scale: float = 1.0) -> Fusion:
    """Return the block size for passes with `scale` times the examples of the surveyed one."""
    block = _block_size(survey, scale * survey.activations + parameters, cuda)
    # One copy of the weights pays where reading them is a large part of the work. Comparing rows would wait for a GPU.
    pools = not cuda and parameters >= LEAST_POOLED * scale * survey.activations
    if survey.recurrent and cuda:
        return Fusion(setting, reason="a GPU runs recurrent layers by cuDNN")
    if setting == "always":
        return Fusion(setting, block, pools=pools)
    most = MOST_FILTERS_ON_GPU if cuda else MOST_FILTERS
    if survey.filters > most:
        return Fusion(setting, reason=f"a convolution has more than {most:,} weights{OVERRIDE}")
    if scale * survey.lstm_state > MOST_LSTM_STATE:
        return Fusion(setting, reason=f"an LSTM's width times the batch size exceeds {MOST_LSTM_STATE}{OVERRIDE}")
    least = LEAST_LSTM_BLOCK if survey.lstm_state else 2
    if block < max(least, LEAST_BLOCK):
        return Fusion(setting, reason=f"its pass is large at this batch size{OVERRIDE}")
    return Fusion(setting, block, least, pools=pools)


def gains_by_compiling(survey: Survey, cuda: bool) -> bool:
    """True if `torch.compile` speeds up the pass of one replica. It cannot compile recurrent layers."""
    if survey.recurrent or survey.reads_values or survey.operations < LEAST_COMPILED_OPERATIONS:
        return False
    if cuda:
        return True
    if survey.filters or survey.forms:  # convolutions would lose channels last, and dropout its threads
        return False
    return survey.in_formulas >= LEAST_IN_FORMULAS * survey.activations


def _block_size(survey: Survey, numbers: float, cuda: bool) -> int:
    """Return a power of two, at least 2, for replicas whose pass holds so many numbers each."""
    most = MOST_NUMBERS_ON_GPU if cuda else MOST_NUMBERS
    exponent = math.floor(math.log2(most / numbers))
    if not cuda:
        enough = NUMBERS_PER_OPERATION * max(1, survey.operations) / numbers
        if survey.channels:
            enough = max(enough, CHANNELS_PER_BLOCK / survey.channels, LEAST_BLOCK)
        exponent = min(exponent, round(math.log2(enough)))
    return 2 ** max(1, exponent)


def split_rows(rows: int, fusion: Fusion, threads: int) -> list[slice]:
    """Split rows into blocks of nearly equal size; none if the loop is faster. No row is left alone."""
    if not fusion.block or rows < fusion.fewest_rows(threads):
        return []
    count = math.ceil(rows / fusion.block)
    # Each thread gets as many blocks, unless these become so small that the threads would wait for Python's lock.
    smallest = max(fusion.least, fusion.block // 8)
    count = max(count, min(threads * math.ceil(count / threads), rows // smallest))
    count = min(count, rows // 2)
    return [slice(rows * i // count, rows * (i + 1) // count) for i in range(count)]
