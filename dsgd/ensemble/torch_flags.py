"""Torch's global flags that decide numbers, as values that can be read, sent to a worker, set and restored.

Since 2.9 torch has two sets of flags for the rounding of float32, and its old getters raise where the sets disagree.
`Rounding` reads and writes both, so it never makes a mixed state, and restores one that the user has made.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache
from threading import RLock
from typing import Any

# The flags belong to the process. A thread holds this while it reads or writes them, and takes no other lock then.
FLAGS = RLock()

Key = tuple[str, str]  # a backend and an operation of `fp32_precision`
PARENTS = ("generic", "all"), ("cuda", "all"), ("mkldnn", "all")
PRODUCTS = ("cuda", "matmul"), ("mkldnn", "matmul")
CUDNN = ("cuda", "conv"), ("cuda", "rnn")
OPERATIONS = *PRODUCTS, *CUDNN, ("mkldnn", "conv"), ("mkldnn", "rnn")

# Each has a getter `_get_NAME` in torch._C, and this setter; a version of torch may lack some.
SWITCHES = {
    "cudnn_enabled": "_set_cudnn_enabled",
    "cudnn_deterministic": "_set_cudnn_deterministic",
    "cudnn_benchmark": "_set_cudnn_benchmark",
    "cudnn_depthwise_kernel": "_set_cudnn_depthwise_kernel",
    "mkldnn_enabled": "_set_mkldnn_enabled",
    "mkldnn_deterministic": "_set_mkldnn_deterministic",
    "nnpack_enabled": "_set_nnpack_enabled",
    "cublas_allow_fp16_reduced_precision_reduction": "_set_cublas_allow_fp16_reduced_precision_reduction",
    "cublas_allow_bf16_reduced_precision_reduction": "_set_cublas_allow_bf16_reduced_precision_reduction",
    "cublas_allow_fp16_accumulation": "_set_cublas_allow_fp16_accumulation",
    "deterministic_fill_uninitialized_memory": "_set_deterministic_fill_uninitialized_memory",
    "flash_sdp_enabled": "_set_sdp_use_flash",
    "mem_efficient_sdp_enabled": "_set_sdp_use_mem_efficient",
    "math_sdp_enabled": "_set_sdp_use_math",
    "cudnn_sdp_enabled": "_set_sdp_use_cudnn",
    "math_sdp_allow_fp16_bf16_reduction": "_set_math_sdp_allow_fp16_bf16_reduction",
}


@cache
def _torch() -> dict[str, Any]:
    """Return the functions of torch's core by name. Only these tell apart what its versions offer."""
    import torch

    return vars(torch._C)


def _has_precisions() -> bool:
    return "_get_fp32_precision_getter" in _torch()


def _get(key: Key) -> str:
    """Return the precision that holds for an operation: its own, or else that of a parent."""
    found: str = _torch()["_get_fp32_precision_getter"](*key)
    return found


def _set(key: Key, precision: str) -> None:
    _torch()["_set_fp32_precision_setter"](*key, precision)


def rounds_products() -> bool:
    """True if torch may round the factors of a float32 matrix product, on a GPU or on a CPU."""
    if _has_precisions():
        return not {_get(PRODUCTS[0]), _get(PRODUCTS[1])} <= {"none", "ieee"}
    return bool(_torch()["_get_float32_matmul_precision"]() != "highest")


@dataclass(frozen=True)
class Rounding:
    """How torch may round the factors of float32 products, convolutions and recurrent layers.

    Args:
        matmul: The old flag `float32_matmul_precision`: highest, high or medium.
        cudnn: The old flag `cudnn.allow_tf32`.
        precisions: Each `fp32_precision` as it was set, where "none" inherits. Empty if torch has no such flags.
    """

    matmul: str
    cudnn: bool
    precisions: tuple[tuple[Key, str], ...] = ()

    @classmethod
    def current(cls) -> Rounding:
        """Return the flags of this process."""
        matmul, cudnn = _torch()["_get_float32_matmul_precision"], _torch()["_get_cudnn_allow_tf32"]
        if not _has_precisions():
            return cls(matmul(), cudnn())
        with FLAGS, ExitStack() as undo:

            def put(key: Key, precision: str) -> None:
                if own[key] != precision:
                    undo.callback(_set, key, own[key])
                    _set(key, precision)

            # Torch shows only the inherited values, so the parents step aside.
            own, inherited = {}, {key: _get(key) for key in CUDNN}
            for key in (*PARENTS, *OPERATIONS):
                own[key] = _get(key)
                if key in PARENTS:
                    put(key, "none")
            # The old getters answer only if the new flags agree with them.
            for key in PRODUCTS:
                if own[key] != "none":
                    put(key, "ieee")
            for key in CUDNN:
                put(key, "tf32")
            try:
                allowed = cudnn()
            except RuntimeError:
                allowed = False
            # Until they are first set, cuDNN's flags are TF32 and yet yield to a parent. No setter has that value.
            yielding = {key: "none" for key in CUDNN if own[key] == "tf32" != inherited[key]}
            return cls(matmul(), allowed, tuple((own | yielding).items()))

    def set(self) -> None:
        """Give the process these flags."""
        with FLAGS:
            for key, precision in self.precisions if _has_precisions() else ():
                if key in PARENTS:
                    _set(key, precision)
            self.set_after(Rounding.current())

    def set_after(self, now: Rounding) -> None:
        """Give these flags to a process that has `now`, with the same parents.

        Write only those that differ, since cuDNN's cannot be made unset again.
        """
        wanted = dict(self.precisions)
        # An old setter also writes new flags, so these come last.
        written: tuple[Key, ...] = ()
        if self.matmul != now.matmul:
            _torch()["_set_float32_matmul_precision"](self.matmul)
            written += PRODUCTS
        if self.cudnn != now.cudnn:
            _torch()["_set_cudnn_allow_tf32"](self.cudnn)
            written += CUDNN
        for key, precision in now.precisions if wanted else ():
            if key in written or precision != wanted[key]:
                _set(key, wanted[key])

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Let these flags hold in the block."""
        before = Rounding.current()
        self.set()
        try:
            yield
        finally:
            before.set()

    def with_full_products(self) -> Rounding:
        """Return the flags under which no matrix product is rounded."""
        return replace(self._with(PRODUCTS, "ieee"), matmul="highest")

    def full(self) -> Rounding:
        """Return the flags under which nothing is rounded."""
        return replace(self._with(OPERATIONS, "ieee"), matmul="highest", cudnn=False)

    def with_tf32(self) -> Rounding:
        """Return the flags under which a GPU may round to TF32."""
        matmul = "high" if self.matmul == "highest" else self.matmul
        return replace(self._with((PRODUCTS[0], *CUDNN), "tf32"), matmul=matmul, cudnn=True)

    def _with(self, keys: tuple[Key, ...], precision: str) -> Rounding:
        return replace(self, precisions=tuple((key, precision if key in keys else own) for key, own in self.precisions))


@dataclass(frozen=True)
class TorchFlags:
    """All of torch's global flags that decide numbers. A new process has torch's defaults, so workers are sent these.

    Args:
        rounding: The flags for TF32 and bfloat16 in float32 operations.
        deterministic: The mode and `warn_only` of `torch.use_deterministic_algorithms`.
        default_dtype: The name of the type in which new modules draw their weights.
        fused_attention: The fast path of `nn.MultiheadAttention`.
        switches: The values of `SWITCHES`: libraries, reductions in reduced precision, and kernels of attention.
    """

    rounding: Rounding
    deterministic: tuple[bool, bool]
    default_dtype: str
    fused_attention: bool
    switches: tuple[tuple[str, Any], ...]

    @classmethod
    def current(cls) -> TorchFlags:
        """Return the flags of this process."""
        import torch

        return cls(
            Rounding.current(),
            (torch.are_deterministic_algorithms_enabled(), torch.is_deterministic_algorithms_warn_only_enabled()),
            str(torch.get_default_dtype()).removeprefix("torch."),
            torch.backends.mha.get_fastpath_enabled(),
            tuple((name, _torch()[f"_get_{name}"]()) for name in SWITCHES if f"_get_{name}" in _torch()),
        )

    def made_deterministic(self) -> TorchFlags:
        """Return the flags under which torch repeats its bits, and raises where it cannot."""
        # cuDNN's benchmark chooses kernels by a timing. Filling new memory would cost a pass, and dsgd reads none.
        fixed = {
            "cudnn_deterministic": True,
            "cudnn_benchmark": False,
            "deterministic_fill_uninitialized_memory": False,
        }
        return replace(self, deterministic=(True, False), switches=tuple((dict(self.switches) | fixed).items()))

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Let these flags hold in the block, and restore the process's own after it."""
        before = TorchFlags.current()
        try:
            self._set()
            yield
        finally:
            before._set()

    def _set(self) -> None:
        import torch

        now, wanted = TorchFlags.current(), dict(self.switches)
        self.rounding.set()
        if self.deterministic != now.deterministic:  # the call imports torch's compiler, which takes a second
            torch.use_deterministic_algorithms(self.deterministic[0], warn_only=self.deterministic[1])
        torch.set_default_dtype(getattr(torch, self.default_dtype))
        torch.backends.mha.set_fastpath_enabled(self.fused_attention)
        for name, own in now.switches:
            if (value := wanted.get(name, own)) != own:
                _torch()[SWITCHES[name]](*(value if isinstance(value, tuple) else (value,)))
