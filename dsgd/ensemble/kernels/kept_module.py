"""Keep a user's module as it was given, and lend its large tensors to the copies that dsgd trains and evaluates.

The tensors are dsgd's own, never the user's: those may change in place at any time, as when LoRA's factors are merged.
torch's copy on write would not protect them, since a NumPy view passes it by and a mapped file refuses it. Equal
tensors of several kept modules are one, so the arms and seeds of a comparison hold a pretrained model once.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cached_property
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from dsgd.declarations import declared
from dsgd.ensemble.kernels.batch_norm import running_statistics
from dsgd.ensemble.kernels.module_copies import copied, copied_to_host, large_tensors
from dsgd.ensemble.modules.modes import start_training
from dsgd.ensemble.modules.real import RealModule
from dsgd.ensemble.modules.state import ModuleState, is_below
from dsgd.ensemble.modules.tensors import checksum, has_memory, same_bits, tensors_of
from dsgd.ensemble.modules.traits import ModuleTraits
from dsgd.ensemble.modules.verdict import listed
from dsgd.ensemble.process_state import PROCESS_STATE
from dsgd.errors import KnobError

if TYPE_CHECKING:
    from torch import Tensor, nn

_KEPT: WeakValueDictionary[int, KeptModule] = WeakValueDictionary()  # by the id of their modules


class KeptModule:
    """A module on the CPU that belongs to dsgd alone and never changes.

    Attributes:
        module: The module.
        tensors: Its large tensors by path.
        checksums: Their checksums.
    """

    def __init__(self, module: nn.Module) -> None:
        self.module, self.tensors = module, large_tensors(module)
        self.checksums = {path: checksum(tensor) for path, tensor in self.tensors.items()}
        with PROCESS_STATE:
            _KEPT[id(module)] = self

    def shared_copy(self, original: ModuleState | None) -> nn.Module:
        """Return a copy over the same large tensors. After `train()`, only a watched pass may write to it.

        Args:
            original: The user's module as it was given, if it is in this process.

        Raises:
            KnobError: A run has changed a tensor after its check, and `original` has other numbers by now, too.
        """
        with PROCESS_STATE:
            self.repair(original)
            return copied(self.module, [(self.tensors[path], self.tensors[path]) for path in self._lent])

    def share_with(self, module: nn.Module) -> None:
        """Let a copy that got other weights give up its own memory wherever it has the kept numbers."""
        for path, tensor in large_tensors(module).items():
            if path in self._lent and same_bits(tensor, self.tensors[path]):
                tensor.data = self.tensors[path].data

    @cached_property
    def _lent(self) -> frozenset[str]:
        """Return the paths of the large tensors, but for those that are known to change outside a watched pass."""
        later, norms = declared(ModuleTraits, self.module).changes_later, running_statistics(self.module)
        steady = {path: one for path, one in self.tensors.items() if path not in norms and not is_below(path, later)}
        if not steady:
            return frozenset()
        # `train()` may do work, such as taking LoRA's product out of a merged weight.
        tried = RealModule(copied(self.module, [(one, one) for one in steady.values()]))
        with tried.watched() as written:
            start_training(tried.module)
        return frozenset(steady.keys() - written)

    def repair(self, original: ModuleState | None) -> None:
        """Put back from the user's module what a run began to write to after its check, which the audit then ended."""
        given = {path: memory for path, (_, memory, *_) in original.tensors.items()} if original else {}
        changed = [path for path, tensor in self.tensors.items() if checksum(tensor) != self.checksums[path]]
        if lost := [path for path in changed if path not in given or checksum(given[path]) != self.checksums[path]]:
            remedy = "name them in model.changes_later of the run that changed them, and make this Run anew"
            raise KnobError("model", f"got other numbers in {listed(lost)} than when the Run was made; {remedy}")
        for path in changed:
            self.tensors[path].data.copy_(given[path])


def keep(given: nn.Module) -> KeptModule:
    """Keep a copy of a user's module. It gets new memory only for the large tensors that no kept module has."""
    known: dict[tuple[object, ...], dict[int, Tensor]] = defaultdict(dict)
    with PROCESS_STATE:
        for other in [*_KEPT.values()]:
            for path, tensor in other.tensors.items():
                if has_memory(tensor) and not tensor.is_inference():
                    known[tensor.dtype, tensor.shape, other.checksums[path]][tensor.data_ptr()] = tensor.data
        registered, pairs = {*map(id, tensors_of(given).values())}, []
        for tensor in large_tensors(given).values():
            if tensor.is_cuda and id(tensor) not in registered:  # `to` would not bring it back to the card
                continue
            numbers = tensor.data.cpu()
            alike = known[numbers.dtype, numbers.shape, checksum(numbers)]
            # Each is taken once, since equal tensors of one module may part, as a student and its teacher do.
            address = next((at for at, one in alike.items() if same_bits(one, numbers)), None)
            pairs.append((tensor, alike.pop(address) if address else numbers if tensor.is_cuda else numbers.clone()))
        return KeptModule(copied_to_host(given, pairs))


def kept_as(module: nn.Module | None) -> KeptModule | None:
    """Return the kept module that has this very `module`, if there is one."""
    return _KEPT.get(id(module))
