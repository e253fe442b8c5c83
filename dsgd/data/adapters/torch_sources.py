"""Read torch data sets, loaders and iterables into memory, and make one data set of them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Any

import numpy as np

from dsgd.data.adapters.frames import is_table, with_columns
from dsgd.data_arrays.conversion.assembly import Remedies, assembled
from dsgd.data_arrays.conversion.class_labels import declared_classes, with_compared_names
from dsgd.data_arrays.conversion.class_numbers import common_numbers, with_class_names
from dsgd.data_arrays.conversion.items import examples_in, items_of, shown
from dsgd.data_arrays.conversion.labels import check_kind, kind_of
from dsgd.data_arrays.conversion.loaders import keeps_order, without_idle_loader
from dsgd.data_arrays.conversion.origins import Origin, with_origins
from dsgd.data_arrays.conversion.padding import TextForm, TextSettings, padded_texts
from dsgd.data_arrays.conversion.single_pass import one_draw_doubts
from dsgd.data_arrays.conversion.stacking import Read, owned, read_examples
from dsgd.data_arrays.conversion.token_labels import with_next_tokens
from dsgd.data_arrays.conversion.token_rows import has_several_inputs, has_tokens, pad_id_of_collator, token_rows
from dsgd.data_arrays.conversion.values import EXACT, check_ids
from dsgd.data_arrays.conversion.whole_arrays import holds_arrays, read_arrays
from dsgd.data_arrays.examples import DataSet
from dsgd.errors import InputError, bad_value

STANDARDISE = "standardise those of train and test by the mean and deviation of train"


def of_torch(
    trains: Mapping[str, Any],
    tests: Mapping[str, Any],
    classes: int | None,
    settings: TextSettings,
    tokens: bool | None,
    limit: int | None,
    one_draw: bool,
) -> DataSet:
    """Return the data set of sources by their names: "train" and "test", or "trains[0]" and so on for each replica.

    Random sources cause a doubt, unless the user has asked for `one_draw`.
    """
    check_kind(settings.labels)
    if isinstance(settings.inputs, str):
        settings = replace(settings, inputs=[settings.inputs])
    sources = {**trains, **tests}
    # One source is read after the other: a loader's pass holds the random numbers until it ends.
    origins = {name: Origin() for name in sources}
    streams = {name: items_of(source, name, limit, origins[name]) for name, source in sources.items()}
    head = [*islice(streams[first := next(iter(streams))], 1)]
    streams[first] = chain(head, streams[first])
    makes_labels = settings.labels == "next_token" and not any(map(has_several_inputs, head))
    if makes_labels or settings.pad_id is not None or any(map(has_tokens, head)):
        splits = [
            token_rows(items, _counting(name, sources[name]), pad_id=pad_id_of_collator(sources[name]))
            for name, items in streams.items()
        ]
        each, form = padded_texts(splits, len(trains), settings)
        tokens = tokens is not False
    else:
        each = [_read(name, sources[name], streams[name], origins[name], settings, limit) for name in sources]
        form = TextForm(settings.labels)
    declared = {}
    for place, (name, source) in enumerate(sources.items()):
        declared[name] = declared_classes(source, origins[name].rows, each[place].examples.y)
    doubts = []
    if not one_draw:
        for name, origin in origins.items():
            doubts += one_draw_doubts(name, origin.draws, trains=name in trains)
    data = _joined(each, form, trains, tests, classes, tokens, limit)
    data = with_compared_names(data, declared, len(trains)).with_doubts(*doubts)
    return with_origins(data, [origins[name] for name in trains])


def _read(
    name: str, source: Any, items: Iterable[Any], origin: Origin, settings: TextSettings, limit: int | None
) -> Read:
    """Convert a source that holds arrays at once, and any other by its `items`."""
    dataset = without_idle_loader(source)
    if settings.inputs is None and holds_arrays(dataset) and (read := read_arrays(dataset, limit)):
        origin.rows, origin.size = np.arange(len(read.examples)), len(dataset)
        return read
    return read_examples(examples_in(items, name, settings.inputs), _counting(name, source))


def _counting(name: str, source: Any) -> str:
    """Return the words before an example's number in errors. While a loader is read, its rows are not yet known."""
    return f"{name}, example" if keeps_order(source) else f"{name}, the sampler's draw"


def _joined(
    each: list[Read],
    form: TextForm,
    trains: Mapping[str, Any],
    tests: Mapping[str, Any],
    classes: int | None,
    tokens: bool | None,
    limit: int | None,
) -> DataSet:
    """Return the data set of what was read from each source, and empty that list."""
    sources = {**trains, **tests}
    for j, source in enumerate(sources.values()):
        if is_table(source) and limit is None:  # its transform or format may hide columns
            each[j] = replace(each[j], examples=with_columns(each[j].examples, source, [*each[j].examples.columns]))
    labelled = ((name, source, one.examples.y) for (name, source), one in zip(sources.items(), each, strict=True))
    names, doubts = common_numbers(labelled)
    train = each[0] if "train" in trains else owned(each[: len(trains)], [*trains])
    test = each[-1] if "test" in tests else owned(each[len(trains) :], [*tests])
    each.clear()  # as large as the examples
    return with_class_names(of_parts(train, test, classes, form, tokens), names).with_doubts(*doubts)


def of_parts(train: Read, test: Read, classes: int | None, form: TextForm, tokens: bool | None) -> DataSet:
    """Return the data set of two splits that were read. With `tokens`, the model gets one input as whole numbers."""
    first, *others = train.arguments
    several = train.arguments if others or first.name else ()
    if several and several != test.arguments:
        raise InputError(f"test: got the inputs {shown(test.arguments)}; expected {shown(several)}, as in train")
    if tokens is None:
        tokens = first.kind == "long" and kind_of(train.examples.y, form.labels) == "positions"
    elif tokens and not several and (train.examples.x % 1).any():
        raise bad_value("tokens", tokens, "inputs that are whole numbers with it, of another type than uint8")
    doubts = []
    if tokens and not several:
        check_ids(train.examples.x, "train")
        check_ids(test.examples.x, "test")
    elif not several:
        doubts = doubts_of_ids([train, test])
    gaps = "say classes={classes}, or labels='numbers' in from_torch for a regression"
    data = assembled(
        train.examples,
        test.examples,
        form.labels,
        classes,
        names=form.classes.names,
        tokens=tokens and not several,
        arguments=several,
        notes=form.notes,
        remedies=Remedies(input_remedy(train), STANDARDISE, gaps),
        form={"pad_id": form.pad_id, "open_padding": form.open_padding, "trims": form.trims, "shifted": form.shifted},
        name_of=(train.name_of, test.name_of),
    )
    return form.classes.describe(with_next_tokens(data, form.labels)).with_doubts(*doubts)


def input_remedy(train: Read) -> str:
    """Return the advice for unscaled inputs; none for whole numbers, which may be ids for the model to look up."""
    return f"{STANDARDISE}, unless the model does" if train.arguments[0].kind == "float" else ""


def doubts_of_ids(parts: Sequence[Read]) -> list[str]:
    """Return a doubt about whole numbers that float32 has rounded: a model may make ids of them again."""
    whole = [part.examples.x for part in parts if part.arguments[0].kind == "long"]
    if all(max(x.max(), -x.min()) < EXACT for x in whole):
        return []
    wanted = "ids that are numbered from 0 on, or floats if the inputs are quantities"
    return [f"task: got inputs with whole numbers from {EXACT} on, which float32 rounds; expected {wanted}"]
