"""Check that the twins of a run are a fair comparison."""

from __future__ import annotations

import warnings

from dsgd.checks.constraints.method import method_of
from dsgd.errors import KnobError
from dsgd.gossip.links.links import can_fail, loses_one_way
from dsgd.gradients import Gradient, SpectralSam
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import OwnSpread, gradient_of, is_fair, twin_name, twin_names
from topologies import sums_of
from topologies.arguments import about
from topologies.eigenvalues import is_symmetric
from topologies.schedules import gossips
from topologies.sums import has_row_weights


def check_twins(run: RunSpec) -> None:
    """Raise KnobError for a method with the name of another twin, and for twins that cannot borrow as they shall."""
    names = twin_names(run.twins)
    if not run.borrow_preconditioner:
        return
    if not names:
        wanted = "twins that borrow it; dsgd.equivalence takes this keyword, the command --borrow-preconditioner"
        raise KnobError("borrow_preconditioner", f"got true without twins; expected {wanted}")
    borrowers = [twin for twin in run.twins if not isinstance(twin, SpectralSam)]
    if single := [twin_name(twin) for twin in borrowers if not is_fair(twin, run.fair_twins)]:
        wanted = "fair_twins=true, which gives it an optimizer for each replica"
        raise KnobError("borrow_preconditioner", f"got true with the twin {single[0]}; expected {wanted}")


def fair_methods(run: RunSpec, method: Gradient) -> dict[str, Gradient]:
    """Return the gradient method that each fair twin applies at its points: the run's, unless the twin is one itself.

    Warn if gossip moves the averaged model, which no twin follows.
    """
    methods = {}
    for k, (name, twin) in enumerate(zip(twin_names(run.twins), run.twins, strict=True)):
        if not is_fair(twin, run.fair_twins):
            continue
        if (own := gradient_of(twin)) is None:
            methods[name] = method
        else:
            with about(f"twins[{k}]"):
                methods[name] = method_of(run, own)
    unmoved = [twin_name(twin) for twin in run.twins if not isinstance(twin, OwnSpread)]
    if unmoved and run.algorithm_traits.uses_graph and sums_of(run.topology) == "rows":
        other = "topology.weights=auto" if has_row_weights(run.topology) else "the schedule epidemic_oracle"
        warnings.warn(
            f"twins: got {' and '.join(unmoved)} with a W whose columns do not sum to 1, so the distance from the "
            f"averaged model includes what gossip has moved it by; {other} keeps the mean",
            stacklevel=2,
        )
    if run.twins and has_unequal_masses(run):
        warnings.warn(
            "twins: got some with push_sum and unequal masses, so their distance includes that of the averaged model "
            "from the mean weighted by the masses, which the updates move",
            stacklevel=2,
        )
    return methods


def has_unequal_masses(run: RunSpec) -> bool:
    """True if the run is one of push-sum whose masses do not all stay 1."""
    if run.algorithm_traits.needs.sums != "columns":
        return False
    if sums_of(run.topology) == "columns" or loses_one_way(run.links):
        return True
    return can_fail(run.links) and not is_symmetric(gossips(run.topology, 0)[1](0).sparse())
