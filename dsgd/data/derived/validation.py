"""Give a data set a validation set beside its test set: some of its training examples, or a split of your own."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from hashlib import sha256
from numbers import Integral

from dsgd.data.derived.held_out import HeldOut, HeldOutRows, ValidationSplit, changing_splits, with_split_rule
from dsgd.data.files.table_examples import Rows
from dsgd.data_arrays.conversion.common_length import widened
from dsgd.data_arrays.conversion.validation_split import validated_on
from dsgd.data_arrays.examples import DataSet, DataSource
from dsgd.data_arrays.representatives import Order, in_blocks, order_of, representatives
from dsgd.declarations import FIRST_VALUE
from dsgd.errors import bad_value, check_least


@dataclass(frozen=True, eq=False)
class Validated(ValidationSplit):
    """A validation set beside the test set: random training examples of `source`, which are not trained on.

    The metric accuracy then has `validation_` columns. The examples are the same in every run. Of overlapping windows
    they are the last ones.

    - `source`: the data set
    - `size`: the number of validation examples
    - `last`: validate on the last training examples, or a table's last training rows, as for a time series
    """

    source: DataSource
    size: int
    last: bool = field(default=False, kw_only=True, metadata={FIRST_VALUE: False})

    def __post_init__(self) -> None:
        check_least(self, size=1)

    def load(self) -> DataSet:
        """Load the three parts. Raise ValueError if no example is left to train on."""
        whole = self.source.load()
        if self.size >= len(whole.train):
            raise bad_value("size", self.size, f"1 to {len(whole.train) - 1}, so that some are left")
        # Index lists must keep their meaning. A table's examples are shuffled, and know their rows already.
        split: HeldOut | HeldOutRows = HeldOutRows(self.source, self.size)
        if self.last or isinstance(whole.train, Rows):
            split = HeldOut(self.source, self.size, last=self.last)
        parts = with_split_rule(split, self._rule).load()
        return replace(parts, test=whole.test, validation=parts.test)


def holding_out_last[T](part: T) -> T:
    """Return a part with `last` in each validation split that would take the last examples if they were shuffled."""
    return changing_splits(part, lambda split: {"last": True} if _needs_last(split) else {})


def _needs_last(split: object) -> bool:
    if not isinstance(split, HeldOut | Validated) or split.last:
        return False
    order = order_of(split.source)
    if order.train_shuffled or order.chronological:  # the split takes the same examples without the setting
        return False
    try:
        train = split.source.load().train
    except OSError, ValueError:  # missing data are reported where they are needed
        return isinstance(split, HeldOut)
    if isinstance(split, Validated) and not isinstance(train, Rows):
        return False
    is_sorted = in_blocks(train.y) and not order.holds_out_last
    return isinstance(representatives(train.y, split.size, is_sorted, last=True), slice)


@dataclass(frozen=True)
class ValidatedOn:
    """A custom validation set beside the test set: the test examples of a second data set.

    The metric accuracy then has `validation_` columns.

    - `source`: the data set
    - `split`: the same training examples, with the validation examples in place of the test examples
    """

    source: DataSource
    split: DataSource

    @property
    def _order(self) -> Order:
        order = order_of(self.source)
        return replace(order, test_shuffled=order.test_shuffled and order_of(self.split).test_shuffled)

    def load(self) -> DataSet:
        """Load the three parts. Raise ValueError if the two data sets are not of one kind."""
        whole, other = self.source.load(), self.split.load()
        digest = sha256(f"{whole.sha256} validated on {other.sha256}".encode()).hexdigest()
        return replace(validated_on(widened(whole, other), other), sha256=digest)


def with_validation(data: DataSource, validation: int | DataSource, *, last: bool = False) -> DataSource:
    """Add a validation set to a dataset, for `keep_best` and early stopping.

    If you have three PyTorch datasets, pass `task=(train, validation, test)` instead.

    Args:
        data: The dataset as an object, such as the result of `from_torch`; not a name or a tuple.
        validation: The number of training examples to hold out. Or a dataset whose test examples become the validation
            set, such as `from_torch(train, validation)`.
        last: Hold out the last training examples, as for a time series.

    Returns:
        A dataset for the setting `task`. It keeps the test set, and evaluations get `validation_` columns.

    >>> import dsgd
    >>> data = dsgd.data.with_validation(dsgd.data.Digits(), 200)
    >>> splits = data.load()
    >>> len(splits.train), len(splits.validation), len(splits.test)
    (1237, 200, 360)
    >>> run = dsgd.Run(task=data, keep_best="validation_loss_mean_model")
    """
    if isinstance(validation, Integral) and not isinstance(validation, bool):
        return Validated(data, int(validation), last=last)
    if last:
        raise bad_value("last", last, "false, since the validation examples are given")
    if isinstance(validation, int) or not hasattr(validation, "load"):
        given = validation if isinstance(validation, int | float | str) else type(validation).__name__
        raise bad_value("validation", given, "a number of examples, or data such as from_torch(train, validation)")
    return ValidatedOn(data, validation)
