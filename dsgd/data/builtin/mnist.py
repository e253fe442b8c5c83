"""MNIST: 60,000 + 10,000 grey images of handwritten digits of 28 x 28 pixels.

Source: LeCun, Bottou, Bengio, Haffner 1998, Gradient-based learning applied to document recognition. Mean and deviation
are those of mnist/main.py in github.com/pytorch/examples.
"""

from __future__ import annotations

from dataclasses import dataclass

from dsgd.data.builtin.folders import data_folders
from dsgd.data.builtin.idx_images import TRAIN, IdxImages
from dsgd.data.download import Downloadable
from dsgd.data_arrays.examples import DataSet, check_train_size

FILES = {
    "train-images-idx3-ubyte": "ba891046e6505d7aadcbbe25680a0738ad16aec93bde7f9b65e87a2fc25776db",
    "train-labels-idx1-ubyte": "65a50cbbf4e906d70832878ad85ccda5333a97f0f4c3dd2ef09a8a9eef7101c5",
    "t10k-images-idx3-ubyte": "0fa7898d509279e482958e8ce81c8e77db3f2f8254e26661ceb7762c4d494ce7",
    "t10k-labels-idx1-ubyte": "ff7bcfd416de33731a308c3f266cc351222c34898ecbeaf847f06e48f7ec33f2",
}
IMAGES = IdxImages("MNIST", FILES, mean=0.1307, std=0.3081)


@dataclass(frozen=True, init=False)
class Mnist(Downloadable):
    """MNIST: 60,000 + 10,000 grey images of handwritten digits; `download=true` fetches it.

    Images have the shape (1, 28, 28) and are standardised.

    - `train_size`: use only the first so many training examples
    - `download`: download the files if they are missing
    """

    train_size: int | None = None

    def __init__(self, train_size: int | None = None, *, download: bool = False) -> None:
        vars(self).update(train_size=train_size)
        self._permit(download)
        self.__post_init__()

    def __post_init__(self) -> None:
        check_train_size(self.train_size, TRAIN)

    def load(self) -> DataSet:
        """Load the data set. Raise FileNotFoundError for a missing file, ValueError for one with wrong content."""
        return IMAGES.load(
            data_folders("mnist", "MNIST", "MNIST/raw", "mnist/MNIST/raw"), self.train_size, self._may_download
        )
