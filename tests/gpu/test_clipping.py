"""Per-example clipping on a GPU gives the numbers of the CPU, and never waits for the device."""

import pytest
import torch

from dsgd.ensemble.objective import network
from dsgd.ensemble.params import Params
from dsgd.ensemble.per_example import by_layers, by_loop, by_vmap
from dsgd.models import Cnn, Mlp

pytestmark = pytest.mark.gpu


@pytest.mark.parametrize(("model", "way"), [(Mlp(), by_layers), (Cnn(), by_vmap), (Cnn(), by_loop)])
def test_clipping_does_not_wait(model, way, no_waiting):
    torch.manual_seed(0)
    host, card = (network(model.build((1, 4, 4), 3).double().to(on), "cross_entropy") for on in ("cpu", "cuda"))
    p = Params(torch.randn(3, host.layout.d).double() / 10, host.layout)
    x, y, sizes = torch.randn(3, 4, 1, 4, 4).double(), torch.randint(3, (3, 4)), [3, 0, 2]
    arguments = card, p.like(p.matrix.cuda()), x.cuda(), y.cuda(), 1.0, sizes
    way(*arguments)  # records the loop's CUDA graph
    no_waiting()
    total = way(*arguments)[1].matrix
    torch.cuda.set_sync_debug_mode("default")
    torch.testing.assert_close(total.cpu(), by_loop(host, p, x, y, 1.0, sizes)[1].matrix)
