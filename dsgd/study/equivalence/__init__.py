"""Measure on any run how much of D-SGD average-direction SAM explains, and how that scales with the batch."""

from typing import TYPE_CHECKING

from dsgd._imports import lazy

if TYPE_CHECKING:
    from dsgd.study.equivalence.findings import Arm as Arm
    from dsgd.study.equivalence.found import Found as Found
    from dsgd.study.equivalence.measure import equivalence as equivalence


__getattr__ = lazy(__name__)
