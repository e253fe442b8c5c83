"""The manual's names of `dsgd.equivalence`'s results. `dsgd.sam_equivalence` has the code."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.sam_equivalence.findings import Arm as Arm
    from dsgd.sam_equivalence.found import Found as Found
    from dsgd.sam_equivalence.measure import equivalence as equivalence


__getattr__ = lazy(__name__)
