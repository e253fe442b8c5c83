"""A data set of Hugging Face with a random transform, read when needed."""

import numpy as np
import pytest
import torch

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.data import Dirichlet, from_torch

datasets = pytest.importorskip("datasets")
Image = pytest.importorskip("PIL.Image")


def images(count, noise):
    def transform(batch):
        pixels = [torch.tensor(np.array(image)) / 255 for image in batch["image"]]
        batch["pixel_values"] = [x + noise * torch.randn(x.shape) for x in pixels]
        return batch  # with the image and the site, as in Hugging Face's examples

    columns = {
        "image": [Image.new("L", (2, 2), 100 * (i % 3)) for i in range(count)],
        "label": [i % 3 for i in range(count)],
        "site": ["ab"[i % 2] for i in range(count)],
    }
    return datasets.Dataset.from_dict(columns).with_transform(transform)


def test_labels_and_columns_come_from_the_table_and_inputs_from_the_transform():
    data, same, other = (from_torch(images(60, noise), images(6, 0), lazy=True, limit=50) for noise in (0.1, 0.1, 0.2))
    assert data.sha256 == same.sha256 != other.sha256
    assert data.load().train.x.source.offered
    assert data.load().train.columns["site"].tolist() == ["a", "b"] * 25
    task = dsgd.Task(data, Dirichlet(alpha=0.001, by="site"))
    run = dsgd.Run(task=task, n=2, topology="complete", model="linear", batch_size=4, steps=2)
    assert sorted({*(share % 2).tolist()}.pop() for share in sampler_of(run, data.load()).shards) == [0, 1]
    assert dsgd.train(run).history[-1]["step"] == 2
