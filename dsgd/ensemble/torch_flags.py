"""Torch's global flags that decide numbers, as values that can be read, sent to a worker, set and restored.

Since 2.9 torch has two sets of flags for the rounding of float32, and its old getters raise where the sets disagree.
`Rounding` reads and writes both, so it never makes a mixed state, and restores one that the user has made.
The old flags are deprecated, so a later torch may have the new set alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

from dsgd.ensemble.held_flags import FLAGS, Flag

Key = tuple[str, str]  # a backend and an operation of `fp32_precision`
PARENTS = ("generic", "all"), ("cuda", "all"), ("mkldnn", "all")
PRODUCTS = ("cuda", "matmul"), ("mkldnn", "matmul")
CUDNN = ("cuda", "conv"), ("cuda", "rnn")
ONEDNN = ("mkldnn", "conv"), ("mkldnn", "rnn")
OPERATIONS = *PRODUCTS, *CUDNN, *ONEDNN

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


def _old_flag(name: str, default: Any) -> Any:
    """Return the value of an old flag, or its default if torch lacks the flag."""
    getter = _torch().get(f"_get_{name}")
    return getter() if getter else default


def _set_old_flag(name: str, value: object) -> None:
    """Set an old flag, unless torch lacks what would restore it."""
    if f"_get_{name}" in _torch() and f"_set_{name}" in _torch():
        _torch()[f"_set_{name}"](value)


def allows_tf32() -> tuple[bool, bool]:
    """Return whether a GPU may round to TF32 in matrix products, and in convolutions."""
    if _has_precisions():
        return _get(PRODUCTS[0]) == "tf32", _get(CUDNN[0]) == "tf32"
    return _torch()["_get_cublas_allow_tf32"](), _torch()["_get_cudnn_allow_tf32"]()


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
        matmul = partial(_old_flag, "float32_matmul_precision", "highest")
        cudnn = partial(_old_flag, "cudnn_allow_tf32", True)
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
            _set_old_flag("float32_matmul_precision", self.matmul)
            written += PRODUCTS
        if self.cudnn != now.cudnn:
            _set_old_flag("cudnn_allow_tf32", self.cudnn)
            written += CUDNN
        for key, precision in now.precisions if wanted else ():
            if key in written or precision != wanted[key]:
                _set(key, wanted[key])

    def with_full_products(self) -> Rounding:
        """Return the flags under which no matrix product is rounded."""
        return replace(self._with(PRODUCTS, "ieee"), matmul="highest")

    def full(self, cuda: bool) -> Rounding:
        """Return the flags under which nothing is rounded; cuDNN's change only for `cuda`."""
        full = replace(self._with((*PRODUCTS, *ONEDNN), "ieee"), matmul="highest")
        return full.with_cudnn(tf32=False) if cuda else full

    def with_tf32(self, cuda: bool) -> Rounding:
        """Return the flags under which a GPU may round to TF32; cuDNN's change only for `cuda`."""
        matmul = "high" if self.matmul == "highest" else self.matmul
        rounded = replace(self._with(PRODUCTS[:1], "tf32"), matmul=matmul)
        return rounded.with_cudnn(tf32=True) if cuda else rounded

    def with_cudnn(self, tf32: bool) -> Rounding:
        """Leave cuDNN's flags alone if they inherit the wanted value: once written, they no longer follow a parent."""
        if own := dict(self.precisions):
            chains = ((own[key], own["cuda", "all"], own["generic", "all"]) for key in CUDNN)
            if all((next((one for one in chain if one != "none"), "ieee") == "tf32") == tf32 for chain in chains):
                return self
        return replace(self._with(CUDNN, "tf32" if tf32 else "ieee"), cudnn=tf32)

    def _with(self, keys: tuple[Key, ...], precision: str) -> Rounding:
        return replace(self, precisions=tuple((key, precision if key in keys else own) for key, own in self.precisions))


ROUNDING = Flag(Rounding.current, Rounding.set)


@cache
def _flags() -> dict[str, Flag[Any]]:
    """Return the flags besides `ROUNDING` by name. Each is held apart, so a block restores only those that it set."""
    import torch

    def determinism() -> tuple[bool, bool]:
        return torch.are_deterministic_algorithms_enabled(), torch.is_deterministic_algorithms_warn_only_enabled()

    def set_determinism(wanted: tuple[bool, bool]) -> None:
        if wanted != determinism():  # the call imports torch's compiler, which takes a second
            torch.use_deterministic_algorithms(wanted[0], warn_only=wanted[1])

    def switch(name: str) -> Flag[Any]:
        def write(value: Any) -> None:
            if value != read():
                _torch()[SWITCHES[name]](*(value if isinstance(value, tuple) else (value,)))

        return Flag(read := _torch()[f"_get_{name}"], write)

    return {
        "deterministic": Flag(determinism, set_determinism),
        "default_dtype": Flag(
            lambda: str(torch.get_default_dtype()).removeprefix("torch."),
            lambda name: torch.set_default_dtype(getattr(torch, name)),
        ),
        "fused_attention": Flag(torch.backends.mha.get_fastpath_enabled, torch.backends.mha.set_fastpath_enabled),
        **{name: switch(name) for name, setter in SWITCHES.items() if {f"_get_{name}", setter} <= _torch().keys()},
    }


@contextmanager
def _held(values: Mapping[str, Any]) -> Iterator[None]:
    """Give those of the named flags that this torch has their values in the block."""
    with FLAGS:  # two threads must not make a table of flags each
        flags = _flags()
    with ExitStack() as held:
        for name, value in values.items():
            if name in flags:
                held.enter_context(flags[name].held_at(value))
        yield


def deterministic() -> AbstractContextManager[None]:
    """Return a context in which torch repeats its bits, and raises where it cannot."""
    # cuDNN's benchmark chooses kernels by a timing. Filling new memory would cost a pass, and dsgd reads none.
    fixed = {"cudnn_deterministic": True, "cudnn_benchmark": False, "deterministic_fill_uninitialized_memory": False}
    return _held({"deterministic": (True, False), **fixed})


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
        with FLAGS:
            now = {name: flag.read() for name, flag in _flags().items()}
            switches = tuple((name, now[name]) for name in SWITCHES if name in now)
            return cls(Rounding.current(), now["deterministic"], now["default_dtype"], now["fused_attention"], switches)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Let these flags hold in the block, and restore the process's own after it."""
        others = {
            "deterministic": self.deterministic,
            "default_dtype": self.default_dtype,
            "fused_attention": self.fused_attention,
        }
        with ROUNDING.held_at(self.rounding), _held(others | dict(self.switches)):
            yield
