"""The methods around an ordinary optimizer take the ensemble's own steps, and leave a module as a plain step would."""

from copy import deepcopy
from functools import partial

import pytest
import torch
from torch import nn
from torch.nn.functional import cross_entropy

import dsgd
from dsgd.ensemble.objective import Batch, network
from dsgd.ensemble.params import Params
from dsgd.ensemble.perturbations import Noise
from dsgd.ensemble.state import When
from dsgd.gradients import GRADIENTS, AverageDirectionSam
from dsgd.gradients.csam import Csam
from dsgd.gradients.gsam import Gsam
from dsgd.gradients.imb_sam import ImbSam
from dsgd.gradients.look_sam import LookSam
from dsgd.gradients.m_sam import MSam
from dsgd.gradients.plain import Plain
from dsgd.gradients.rsgs import Rsgs
from dsgd.gradients.sam import Sam
from dsgd.gradients.tram import Tram
from dsgd.gradients.vasso import Vasso
from dsgd.optim.optimizers import Sgd
from tests.helpers.algorithms import PER_REPLICA
from tests.helpers.matrices import in_turn

STEPS = 6
COUNTS = torch.tensor([5, 50, 500])
WRAPPED = [name for name in PER_REPLICA if name != "weight_diversity"]  # which needs an ensemble


def method(name):
    """With its defaults, but for RSGS, which moves a model of which it is sure alone, and a graph outside a run."""
    if name == "average_direction_sam":
        return AverageDirectionSam("ring", 16, batch_size=8)
    return Rsgs(margin=2) if name == "rsgs" else GRADIENTS[name]()


def model():
    torch.manual_seed(1)
    return nn.Sequential(nn.Linear(6, 5), nn.Tanh(), nn.Linear(5, 3)).double()


@pytest.fixture
def batches():
    torch.manual_seed(2)
    return [(torch.randn(8, 6, dtype=torch.float64), torch.randint(0, 3, (8,))) for _ in range(2 * STEPS)]


def sgd(module):
    return torch.optim.SGD(module.parameters(), lr=0.1, momentum=0.9, weight_decay=0.01)


def flat(module):
    return torch.cat([p.detach().reshape(-1) for p in module.parameters()])


def of_one_replica(gradient, batches):
    """What an ensemble of one replica ends at."""
    module, optimizer = model(), Sgd(momentum=0.9, weight_decay=0.01)
    net = network(module, "cross_entropy")
    p = Params(flat(module)[None], net.layout)
    memory, moments = gradient.init(p), optimizer.init(p)
    for step, (x, y) in enumerate(batches):
        objective = Batch(net, x[None], y[None], counts=lambda of: COUNTS[None])
        noise = Noise(step, ((0, 0),))
        found = gradient.estimate(objective, p, noise, memory, When(step, 0.1, 0.1, 0.1))
        update, moments = optimizer.update(found.grads, moments, p, 0.1)
        p, memory = p + update, found.memory
    return p.matrix[0]


# test_average_direction_sam.py compares that method with a run, which gives it its momentum.
@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in WRAPPED if name != "average_direction_sam"])
def test_a_wrapped_optimizer_takes_the_steps_of_one_replica(batches, name):
    gradient, module = method(name), model()
    optimizer = dsgd.wrap(gradient, module, sgd(module), class_counts=COUNTS, lr_max=0.1, lr_last=0.1)
    for x, y in batches:
        loss = optimizer.step(x, y)
        assert loss.shape == ()
    torch.testing.assert_close(flat(module), of_one_replica(gradient, batches), rtol=1e-10, atol=1e-12)


def closure_of(module, optimizer, x, y):
    def closure():
        optimizer.zero_grad()
        loss = cross_entropy(module(x), y)
        loss.backward()
        return loss

    return closure


@pytest.mark.slow
@pytest.mark.parametrize("name", ["plain", "sam", "ssam", "asam", "gsam", "look_sam", "vasso", "average_direction"])
def test_a_closure_does_as_well(batches, name):
    gradient, module = GRADIENTS[name](), model()
    optimizer = dsgd.wrap(gradient, module, sgd(module), lr_max=0.1, lr_last=0.1)
    losses = [optimizer.step(closure_of(module, optimizer, x, y)) for x, y in batches]
    torch.testing.assert_close(flat(module), of_one_replica(gradient, batches), rtol=1e-10, atol=1e-12)
    if "direction" in name:
        return
    assert losses[0] == pytest.approx(float(cross_entropy(model()(batches[0][0]), batches[0][1]).detach()))


def test_a_closure_need_not_clear_gradients_but_must_leave_some(batches):
    found = []
    for clears in (True, False):
        module = model()
        optimizer = dsgd.wrap(Sam(), module, sgd(module))

        def closure(x, y, clears=clears, module=module):
            if clears:
                module.zero_grad()
            loss = cross_entropy(module(x), y)
            loss.backward()
            return loss

        for batch in batches:
            optimizer.step(partial(closure, *batch))
        found.append(flat(module))
    assert torch.equal(*found)
    with pytest.raises(ValueError, match="got a closure that left no gradients"):
        optimizer.step(lambda: cross_entropy(module(batches[0][0]), batches[0][1]))


@pytest.mark.parametrize("gradient", [MSam(), ImbSam(), Csam(), Tram()], ids=lambda gradient: type(gradient).__name__)
def test_what_looks_at_examples_is_refused_a_closure(batches, gradient):
    module = model()
    before = flat(module)
    optimizer = dsgd.wrap(gradient, module, sgd(module), class_counts=COUNTS)
    with pytest.raises(ValueError, match=r"got step\(closure\)"):
        optimizer.step(closure_of(module, optimizer, *batches[0]))
    assert torch.equal(flat(module), before)


@pytest.mark.slow
@pytest.mark.parametrize("gradient", [Vasso(), LookSam(k=4), Tram(), Sam()], ids=lambda g: type(g).__name__)
def test_a_saved_state_goes_on_to_the_same_bits(batches, gradient):
    """Momentum, moving averages and the count of steps."""
    module, other = model(), model()
    optimizer, again = (dsgd.wrap(gradient, m, sgd(m)) for m in (module, other))
    for x, y in batches[:STEPS]:
        optimizer.step(x, y)
    other.load_state_dict(module.state_dict())
    again.load_state_dict(deepcopy(optimizer.state_dict()))
    for x, y in batches[STEPS:]:
        optimizer.step(x, y)
        again.step(x, y)
    assert torch.equal(flat(module), flat(other))
    assert not torch.equal(flat(module), flat(model()))


def test_a_state_of_another_method_is_refused():
    module = model()
    sam, vasso = (dsgd.wrap(gradient, module, sgd(module)) for gradient in (Sam(), Vasso()))
    with pytest.raises(ValueError, match="of another gradient method"):
        vasso.load_state_dict(sam.state_dict())


@pytest.mark.slow
@pytest.mark.parametrize("name", WRAPPED)
def test_running_statistics_move_once_as_in_a_plain_step(name):
    def trained(gradient):
        torch.manual_seed(3)
        norm = nn.BatchNorm1d(5)
        module = nn.Sequential(nn.Linear(6, 5), norm, nn.ReLU(), nn.Linear(5, 3)).double()
        optimizer = dsgd.wrap(gradient, module, sgd(module), class_counts=COUNTS, lr_max=0.1, lr_last=0.1)
        optimizer.step(torch.randn(16, 6, dtype=torch.float64), torch.randint(0, 3, (16,)))
        return norm

    gradient = MSam(m=6) if name == "m_sam" else method(name)
    found, expected = trained(gradient), trained(Plain())
    assert torch.equal(found.running_mean, expected.running_mean)  # type: ignore[arg-type]
    assert torch.equal(found.running_var, expected.running_var)  # type: ignore[arg-type]
    assert int(found.num_batches_tracked) == 1  # type: ignore[arg-type]


def test_a_closures_statistics_move_once_too():
    """Also where the method never looks at the parameters themselves."""
    for gradient in (Sam(), GRADIENTS["average_direction"](samples=3)):  # type: ignore[call-arg]
        torch.manual_seed(3)
        norm = nn.BatchNorm1d(5)
        module = nn.Sequential(nn.Linear(6, 5), norm, nn.Linear(5, 3)).double()
        x, y = torch.randn(16, 6, dtype=torch.float64), torch.randint(0, 3, (16,))
        mean = module[0](x).mean(dim=0).detach()
        optimizer = dsgd.wrap(gradient, module, sgd(module))
        optimizer.step(closure_of(module, optimizer, x, y))
        torch.testing.assert_close(norm.running_mean, 0.1 * mean)
        assert int(norm.num_batches_tracked) == 1  # type: ignore[arg-type]


def test_parameters_that_the_loss_does_not_depend_on_are_passed_over(batches):
    """Not even weight decay moves them."""
    module = nn.ModuleDict({"used": model(), "idle": nn.Linear(2, 2).double()})
    idle = flat(module["idle"])

    class Used(nn.Module):
        def __init__(self):
            super().__init__()
            self.parts = module

        def forward(self, x):
            found = self.parts["used"](x)
            return found

    whole = Used()
    optimizer = dsgd.wrap(Sam(), whole, sgd(whole))
    optimizer.step(*batches[0])
    assert torch.equal(flat(module["idle"]), idle)
    assert not torch.equal(flat(module["used"]), flat(model()))


def test_a_scheduler_of_the_wrapper_is_the_bases(batches):
    module = model()
    base = sgd(module)
    optimizer = dsgd.wrap(Sam(), module, base)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=1, gamma=0.5)
    optimizer.step(*batches[0])
    scheduler.step()
    assert base.param_groups[0]["lr"] == 0.05


@pytest.mark.slow
@pytest.mark.parametrize("name", WRAPPED)
def test_within_autocast_each_pass_sees_the_weights_of_its_own_point(batches, name):
    """Autocast keeps copies of weights; a context that keeps none has the right steps."""

    def trained(**context):
        module = model().float()
        optimizer = dsgd.wrap(method(name), module, sgd(module), class_counts=COUNTS, lr_max=0.1, lr_last=0.1)
        with torch.autocast("cpu", dtype=torch.bfloat16, **context):
            for x, y in batches[:3]:
                module(x.float())  # so that there are copies before the step too
                optimizer.step(x.float(), y)
            module(x.float())
        return flat(module)

    assert torch.equal(trained(), trained(cache_enabled=False))


def test_within_autocast_sam_on_a_closure_is_sam(batches):
    def trained(gradient, **context):
        module, (x, y) = model().float(), batches[0]
        optimizer = dsgd.wrap(gradient, module, sgd(module))
        with torch.autocast("cpu", dtype=torch.bfloat16, **context):
            optimizer.step(closure_of(module, optimizer, x.float(), y))
        return flat(module)

    found = trained(Sam(0.5))
    assert torch.equal(found, trained(Sam(0.5), cache_enabled=False))
    assert float((found - trained(Plain())).abs().max()) > 1e-3


def sam_by_hand(x, y, rho):
    """Where a step of SGD at rate 0.1 ends, in float32, along the gradient at w + rho g / |g|."""
    module = model().float()
    start, leaves = flat(module), list(module.parameters())
    for _ in range(2):
        g = torch.cat([part.reshape(-1) for part in torch.autograd.grad(cross_entropy(module(x), y), leaves)])
        nn.utils.vector_to_parameters(start + rho * g / g.norm(), leaves)
    return start - 0.1 * g


@pytest.mark.parametrize("way", ["autocast", "closure", "scaled closure", "float16", "bfloat16"])
def test_in_mixed_and_half_precision_sam_is_nearly_that_written_by_hand_in_float32(batches, way):
    x, y = batches[0][0].float(), batches[0][1]
    dtype = getattr(torch, way) if way.endswith("float16") else torch.float32
    module, scaler = model().to(dtype), torch.amp.GradScaler("cpu", init_scale=1024.0)
    optimizer = dsgd.wrap(Sam(0.5), module, torch.optim.SGD(module.parameters(), lr=0.1))

    def scaled():
        optimizer.zero_grad()
        loss = cross_entropy(module(x), y)
        scaler.scale(loss).backward()
        for leaf in module.parameters():
            leaf.grad /= scaler.get_scale()  # type: ignore[operator]
        return loss

    with torch.autocast("cpu", dtype=torch.bfloat16, enabled=dtype == torch.float32):
        if "closure" in way:
            optimizer.step(scaled if way == "scaled closure" else closure_of(module, optimizer, x, y))
        else:
            optimizer.step(x.to(dtype), y)
    expected, found = sam_by_hand(x, y, 0.5), flat(module).float()
    moved = float((expected - flat(model()).float()).norm())
    assert float((found - expected).norm()) < 0.1 * moved
    assert float((sam_by_hand(x, y, 0.0) - expected).norm()) > 0.3 * moved


def test_a_scaler_may_not_make_a_step_on_a_closure(batches):
    """Its scale would stay in the gradients; a step on a mini-batch has none, and neither has a step without it."""
    module, (x, y) = model(), batches[0]
    before = flat(module)
    optimizer, scaler = dsgd.wrap(Sam(), module, sgd(module)), torch.amp.GradScaler("cpu", init_scale=1024.0)

    def closure():
        optimizer.zero_grad()
        loss = cross_entropy(module(x), y)
        scaler.scale(loss).backward()
        return loss

    for given in ((closure,), ()):
        closure()
        with pytest.raises(ValueError, match=r"^GradScaler\.step: got .* expected optimizer\.step\(closure\)"):
            scaler.step(optimizer, *given)
    assert torch.equal(flat(module), before)

    def step(take):
        own = model()
        take(own, dsgd.wrap(Sam(), own, sgd(own)))
        return flat(own)

    expected = step(lambda own, optimizer: optimizer.step(x, y))
    optimizer.step(closure_of(module, optimizer, x, y))
    torch.testing.assert_close(flat(module), expected, rtol=1e-12, atol=1e-14)
    assert torch.equal(step(lambda own, optimizer: scaler.step(optimizer, x, y)), expected)
    off = torch.amp.GradScaler("cpu", enabled=False)
    found = step(lambda own, optimizer: off.step(optimizer, closure_of(own, optimizer, x, y)))
    torch.testing.assert_close(found, expected, rtol=1e-12, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "dtype"),
    [*in_turn(WRAPPED, [torch.float16]), *in_turn(WRAPPED, [torch.bfloat16, torch.float32, torch.float64])],
)
def test_a_batch_that_is_learnt_leaves_finite_parameters(name, dtype):
    """Its gradients are 0, or so small that their squares are, in the module's own precision."""
    torch.manual_seed(4)
    module = nn.Sequential(nn.Linear(6, 8), nn.LayerNorm(8), nn.Tanh(), nn.Linear(8, 3)).to(dtype)
    x, y = 5 * torch.randn(8, 6, dtype=dtype), torch.arange(8) % 3
    optimizer = dsgd.wrap(method(name), module, sgd(module), class_counts=COUNTS, lr_max=0.1, lr_last=0.1)
    for factor in (1, 30):
        with torch.no_grad():
            module[3].weight.mul_(factor)
        for _ in range(2):
            optimizer.step(x, y)
        assert flat(module).isfinite().all()
    with torch.no_grad():
        module[3].weight.zero_()
        module[3].bias.copy_(torch.tensor([500.0, 0.0, 0.0]))
    assert float(optimizer.step(x, torch.zeros_like(y))) < 1e-100
    assert flat(module).isfinite().all()
    assert {p.dtype for p in module.parameters()} == {dtype}


@pytest.mark.slow
@pytest.mark.parametrize("name", WRAPPED)
def test_with_16_bits_each_method_takes_nearly_its_own_steps(batches, name):
    """Not those of a plain gradient: what a method remembers or projects is not taken for rounding."""

    def trained(dtype):
        module = model().to(dtype)
        optimizer = dsgd.wrap(method(name), module, sgd(module), class_counts=COUNTS, lr_max=0.1, lr_last=0.1)
        for x, y in batches[:3]:
            optimizer.step(x.to(dtype), y)
        return flat(module).double()

    exact = trained(torch.float32)
    assert float((trained(torch.float16) - exact).norm()) < 0.05 * float((exact - flat(model())).norm())


def test_what_cannot_be_wrapped_is_said():
    module, other = model(), model()
    with pytest.raises(ValueError, match="parameters that the module does not"):
        dsgd.wrap(Sam(), module, sgd(other))
    with pytest.raises(ValueError, match="give step a closure, or x and y"):
        dsgd.wrap(Sam(), module, sgd(module)).step()
    with pytest.raises(ValueError, match="got new parameters for a wrapped optimizer"):
        dsgd.wrap(Sam(), module, sgd(module)).add_param_group({"params": [nn.Parameter(torch.zeros(2))]})
    with pytest.raises(ValueError, match="give step a closure, or x and y"):
        dsgd.wrap(Sam(), module, sgd(module)).step(torch.zeros(2, 6))
    with pytest.raises(ValueError, match="got LBFGS, which asks for the loss itself"):
        dsgd.wrap(Sam(), module, torch.optim.LBFGS(module.parameters()))
    with pytest.raises(ValueError, match="got no learning rates, which this method follows"):
        dsgd.wrap(Gsam(), module, sgd(module))
    with pytest.raises(ValueError, match="of another gradient method"):
        dsgd.wrap(Vasso(), module, sgd(module)).load_state_dict(sgd(module).state_dict())
    for counts in ([5, 50], [5, 50, -1], [[5, 50, 500]]):
        with pytest.raises(ValueError, match="class_counts: got shape"):
            dsgd.wrap(ImbSam(), module, sgd(module), class_counts=counts).step(  # type: ignore[arg-type]
                torch.zeros(3, 6).double(), torch.arange(3)
            )
    mixed = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2).double())
    with pytest.raises(ValueError, match="several dtypes or devices"):
        dsgd.wrap(Sam(), mixed, sgd(mixed))
    with pytest.raises(ValueError, match="got none"):
        dsgd.wrap(ImbSam(), module, sgd(module)).step(torch.zeros(2, 6).double(), torch.zeros(2, dtype=torch.long))
