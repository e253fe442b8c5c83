"""Store the preprocessing of a run's data in its folder, so that its model predicts new rows without those data."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

from dsgd.data.preprocessing import Preprocessing, preprocessing_in, preprocessing_of
from dsgd.data_arrays.encoding import NO_ENCODING
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import InputError
from dsgd.storage.files import json_in, write_atomically
from dsgd.storage.model_record import PREPROCESSING
from dsgd.training.run import Run


def write_preprocessing(folder: Path, run: Run, data: DataSet) -> None:
    """Write the file, if the data have an encoding or class names."""
    if data.description.encoding != NO_ENCODING or data.description.classes or data.description.label_names:
        record = {"data_sha256": data.sha256, **asdict(preprocessing_of(data, run.dtype))}
        write_atomically(folder / PREPROCESSING, json.dumps(record) + "\n")


def load_preprocessing(folder: Path | None, data_sha256: str, load_run: Callable[[], Run]) -> Preprocessing:
    """Return the preprocessing that the folder records, or else compute it from the run's data.

    Args:
        folder: The run's folder, if it has one.
        data_sha256: The hash of the data that the run was trained on.
        load_run: Returns the run, or raises ValueError if its data have changed.
    """
    if folder and (path := folder / PREPROCESSING).is_file():
        try:
            record = json_in(path)
            if record["data_sha256"] == data_sha256:  # another run may have replaced the folder
                return preprocessing_in(record)
        except KeyError, TypeError, ValueError:
            remedy = "delete it to compute the preprocessing from the training data"
            raise InputError(f"{path}: got a damaged file; expected the one that dsgd wrote: {remedy}") from None

    try:
        run = load_run()
        return preprocessing_of(run.task.data.load(), run.dtype)
    except ValueError as error:
        wanted = f"its unchanged training data, to compute it from ({error})"
        raise InputError(f"preprocessing: got a run without {PREPROCESSING}; expected {wanted}") from None
