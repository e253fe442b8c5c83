"""The Fashion-MNIST data set: 60,000 + 10,000 grey images of 28 x 28 pixels in ten classes of clothing.

Source: Xiao, Rasul, Vollgraf 2017, arXiv:1708.07747. The files are those of Debian's package dataset-fashion-mnist.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from dsgd.data.builtin.folders import data_folders
from dsgd.data.builtin.idx_images import TRAIN, IdxImages
from dsgd.data.download import Downloadable
from dsgd.data_arrays.examples import DataSet, check_train_size
from dsgd.data_arrays.representatives import SHUFFLED

FILES = {
    "train-images-idx3-ubyte": "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
    "train-labels-idx1-ubyte": "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9",
    "t10k-images-idx3-ubyte": "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
    "t10k-labels-idx1-ubyte": "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34",
}
INSTALLED = "/usr/share/datasets/fashion-mnist"
IMAGES = IdxImages("Fashion-MNIST", FILES, mean=0.2860, std=0.3530)


@dataclass(frozen=True, init=False)
class FashionMnist(Downloadable):
    """Fashion-MNIST: 60,000 + 10,000 grey images of clothing in ten classes; `download=true` fetches it.

    Images have the shape (1, 28, 28) and are standardised.

    - `train_size`: use only the first so many training examples
    - `download`: download the files if they are missing
    """

    train_size: int | None = None

    _order = SHUFFLED

    def __init__(self, train_size: int | None = None, *, download: bool = False) -> None:
        vars(self).update(train_size=train_size)
        self._permit(download)
        self.__post_init__()

    def __post_init__(self) -> None:
        check_train_size(self.train_size, TRAIN)

    def load(self) -> DataSet:
        """Load the data set. Raise FileNotFoundError for a missing file, ValueError for one with wrong content."""
        folders = *data_folders("fashion-mnist", "FashionMNIST/raw"), Path(INSTALLED)
        return IMAGES.load(folders, self.train_size, self._may_download)
