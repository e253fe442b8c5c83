"""A radius that changes on the way."""

import pytest
import torch

import dsgd
from dsgd.gradients.sam import Sam


def test_the_radius_changes_at_its_milestones():
    sam = Sam(0.1, (3, 5), (0.5, 0.0))
    assert [sam.rho_at(step) for step in range(7)] == [0.1, 0.1, 0.1, 0.5, 0.5, 0.0, 0.0]


@pytest.mark.slow
def test_a_run_follows_them(small):
    """Up to the milestone with the one radius, from there on with the other."""

    def last(gradient, steps):
        return torch.cat([leaf.flatten() for leaf in dsgd.train(small(gradient=gradient, steps=steps)).params.values()])

    changed = Sam(0.3, (4,), (0.0,))
    assert torch.equal(last(changed, 4), last(Sam(0.3), 4))
    assert not torch.equal(last(changed, 5), last(Sam(0.3), 5))
    assert torch.equal(last(Sam(0.3, (1,), (0.3,)), 5), last(Sam(0.3), 5))


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Sam(0.1, (3,)), "rhos: "),
        (lambda: Sam(0.1, (3, 3), (0.2, 0.3)), "milestones: "),
        (lambda: Sam(0.1, (0,), (0.2,)), "milestones: "),
        (lambda: Sam(0.1, (3,), (-0.2,)), "rhos: "),
        (lambda: Sam(-0.1), "rho: "),
    ],
)
def test_impossible_radii_are_refused(make, message):
    with pytest.raises(ValueError, match=message):
        make()
