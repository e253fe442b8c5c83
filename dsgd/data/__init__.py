"""Data sets, augmentation, mini-batch sampling, and the partition of training examples over the replicas.

Loading data needs NumPy, not torch.
"""

from __future__ import annotations

from dsgd.data.adapters.custom import Own, from_hugging_face, from_torch, per_replica
from dsgd.data.adapters.hugging_face import HuggingFace
from dsgd.data.augmentation import AUGMENTATIONS, Augmentation, AugmentationTraits, Crop, Cutout, Draws, Flip, Mixup
from dsgd.data.builtin.cifar10 import Cifar10
from dsgd.data.builtin.cifar100 import Cifar100
from dsgd.data.builtin.digits import Digits
from dsgd.data.builtin.fashion_mnist import FashionMnist
from dsgd.data.builtin.least_squares import LeastSquares
from dsgd.data.builtin.mnist import Mnist
from dsgd.data.builtin.no_data import NoData
from dsgd.data.builtin.river import River
from dsgd.data.builtin.synthetic import Synthetic
from dsgd.data.builtin.text import Text
from dsgd.data.builtin.xor import Xor
from dsgd.data.derived.emerging_classes import EmergingClasses
from dsgd.data.derived.held_out import HeldOut
from dsgd.data.derived.input_noise import InputNoise
from dsgd.data.derived.label_noise import LabelNoise
from dsgd.data.derived.long_tail import LongTail
from dsgd.data.derived.regression import Regression
from dsgd.data.derived.resized import Resized
from dsgd.data.derived.validation import Validated, ValidatedOn, with_validation
from dsgd.data.files.arrays import Arrays
from dsgd.data.files.libsvm import Libsvm
from dsgd.data.files.table import Table
from dsgd.data.groups import PartitionTraits
from dsgd.data.partition import (
    PARTITIONS,
    BalancedDirichlet,
    ByColumn,
    ByLabel,
    Dirichlet,
    GroupedDirichlet,
    Iid,
    IndexLists,
    Partition,
    Shards,
)
from dsgd.data.preprocessing import Preprocessing
from dsgd.data.sampling import Sampler, sampler
from dsgd.data_arrays.columns import Columns
from dsgd.data_arrays.examples import DataSet, DataSource, DataTraits, Examples

DATASETS: dict[str, type[DataSource]] = {
    "digits": Digits,
    "fashion_mnist": FashionMnist,
    "cifar10": Cifar10,
    "no_data": NoData,
    "held_out": HeldOut,
    "label_noise": LabelNoise,
    "input_noise": InputNoise,
    "long_tail": LongTail,
    "regression": Regression,
    "emerging_classes": EmergingClasses,
    "text": Text,
    "xor": Xor,
    "river": River,
    "table": Table,
    "arrays": Arrays,
    "mnist": Mnist,
    "cifar100": Cifar100,
    "libsvm": Libsvm,
    "validated": Validated,
    "validated_on": ValidatedOn,
    "resized": Resized,
    "hugging_face": HuggingFace,
    "least_squares": LeastSquares,
    "synthetic": Synthetic,
}

__all__ = [
    "AUGMENTATIONS",
    "DATASETS",
    "PARTITIONS",
    "Arrays",
    "Augmentation",
    "AugmentationTraits",
    "BalancedDirichlet",
    "ByColumn",
    "ByLabel",
    "Cifar10",
    "Cifar100",
    "Columns",
    "Crop",
    "Cutout",
    "DataSet",
    "DataSource",
    "DataTraits",
    "Digits",
    "Dirichlet",
    "Draws",
    "EmergingClasses",
    "Examples",
    "FashionMnist",
    "Flip",
    "GroupedDirichlet",
    "HeldOut",
    "HuggingFace",
    "Iid",
    "IndexLists",
    "InputNoise",
    "LabelNoise",
    "LeastSquares",
    "Libsvm",
    "LongTail",
    "Mixup",
    "Mnist",
    "NoData",
    "Own",
    "Partition",
    "PartitionTraits",
    "Preprocessing",
    "Regression",
    "Resized",
    "River",
    "Sampler",
    "Shards",
    "Synthetic",
    "Table",
    "Text",
    "Validated",
    "ValidatedOn",
    "Xor",
    "from_hugging_face",
    "from_torch",
    "per_replica",
    "sampler",
    "with_validation",
]
