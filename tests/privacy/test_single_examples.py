"""DP-SGD's passes on single examples are checked before the run."""

import pytest
from torch import nn

import dsgd


class Ending(nn.Linear):
    def __init__(self, end):
        super().__init__(64, 10)
        nn.init.eye_(self.weight)
        nn.init.zeros_(self.bias)
        self.end = end

    def forward(self, x):
        return self.end(super().forward(x.flatten(1)))


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.lstm = nn.LSTM(8, 10, batch_first=True)

    def forward(self, x):
        return self.lstm(x.reshape(-1, 8, 8))[0][:, -1]


def train(model):
    gradient = {"name": "dp_sgd", "noise_multiplier": 1.0}
    dsgd.train(
        task={"name": "digits", "partition": "shards"}, model=model, n=3, steps=1, batch_size=4, gradient=gradient
    )


@pytest.mark.parametrize("end", [lambda z: z.squeeze().log_softmax(1), lambda z: z if len(z) > 1 else z.sum()])
def test_a_module_that_fails_on_one_example_is_refused(end):
    with pytest.raises(dsgd.UserError, match=r"model: .*batch of one example.*dp_sgd"):
        train(Ending(end))


def test_a_module_that_mixes_examples_gets_a_warning():
    with pytest.warns(UserWarning, match="treats examples separately"):
        train(Ending(lambda z: z - z.mean(0)))


@pytest.mark.slow
@pytest.mark.filterwarnings("error:model")
@pytest.mark.parametrize("model", [Recurrent, lambda: Ending(nn.Dropout())])
def test_usual_modules_get_no_warning(model):
    train(model)
