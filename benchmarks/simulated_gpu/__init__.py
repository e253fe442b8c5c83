"""A simulated GPU: torch's CPU kernels compute on tensors that are labelled `cuda:K`, and every operation is counted.

It shows launches, bytes, waits of the host, mixed devices, peak memory, misaligned parameters and wrong use of CUDA
graphs. It rounds to TF32 wherever torch's flags allow it, and an index out of range is a fatal device-side assertion.
It does not show times, cuDNN's workspaces, races between streams, the delay of errors or NCCL. It needs g++, and
changes the process for good.

    install()
    with Gpu() as gpu:
        dsgd.train(device="cuda")
    print(gpu.launches, gpu.waits, gpu.peak)
"""

from .gpu import Gpu
from .runtime import install

__all__ = ["Gpu", "install"]
