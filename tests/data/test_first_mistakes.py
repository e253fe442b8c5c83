"""The usual mistakes with texts and folders of images get a message that leads to their cause."""

import pytest
import torch
from torch import nn
from torch.utils.data import Dataset, Subset

import dsgd
from dsgd.data import from_hugging_face, from_torch
from dsgd.errors import InputError, KnobError


class Folder(Dataset):
    def __init__(self, folder):
        self.samples = [(str(folder / f"{i}.png"), i % 2) for i in range(6)]

    def __len__(self):
        return len(self.samples)

    def __getitem__(self, i):
        if i == 4:
            raise OSError("image file is truncated")
        return torch.full((3,), float(i)), i % 2


@pytest.mark.parametrize(("taken", "index"), [(None, 4), ([5, 0, 4, 1], 2)])
def test_an_image_that_cannot_be_read_is_named_by_its_file(taken, index, tmp_path):
    (tmp_path / "4.png").touch()
    images = Folder(tmp_path) if taken is None else Subset(Folder(tmp_path), taken)
    with pytest.raises(InputError, match=rf"^train, example {index} .*\(.*4\.png\): .*truncated"):
        from_torch(images, images, lazy=True)


class Untokenised:
    """It stands for a `datasets.Dataset`."""

    with_format, features, column_names = None, None, ("text",)

    def __iter__(self):
        yield {"text": "a line"}


@pytest.mark.parametrize(
    "splits", [lambda one: one, lambda one: {"train": one}], ids=["alone", "as load_dataset has it"]
)
def test_one_split_of_texts_must_be_tokenised(splits):
    with pytest.raises(InputError, match=r"train_test_split.*tokenise it first"):
        from_hugging_face(splits(Untokenised()))


class Short(nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens, self.positions = nn.Embedding(5, 5), nn.Embedding(3, 5)

    def forward(self, input_ids, attention_mask=None):
        return self.tokens(input_ids) + self.positions(torch.arange(input_ids.shape[1]))


def test_texts_beyond_the_models_positions_must_be_truncated():
    texts = [{"input_ids": [1, 2, 3, 4][: 3 + i % 2]} for i in range(8)]
    with pytest.raises(KnobError, match=r"^model: .*truncation=True and max_length"):
        dsgd.train(task=from_torch(texts, texts, labels="next_token"), model=Short(), n=2, batch_size=2, steps=1)
