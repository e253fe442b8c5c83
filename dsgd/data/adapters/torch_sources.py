"""Read torch data sets, loaders and iterables into memory, and make one data set of them."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, islice
from typing import Any

from dsgd.data.adapters.frames import is_table, with_columns
from dsgd.data.conversion.assembly import Remedies, assembled
from dsgd.data.conversion.class_labels import MATCHED, declared_classes, match_classes
from dsgd.data.conversion.class_numbers import common_numbers
from dsgd.data.conversion.items import examples_in, items_of, shown
from dsgd.data.conversion.labels import check_kind, kind_of
from dsgd.data.conversion.loaders import keeps_order
from dsgd.data.conversion.origins import Origin, with_origins
from dsgd.data.conversion.padding import TextForm, TextSettings, padded_texts
from dsgd.data.conversion.stacking import Read, owned, read_examples
from dsgd.data.conversion.token_labels import NOT_SHIFTED, SHIFTED_UNASKED
from dsgd.data.conversion.token_rows import has_tokens, pad_id_of_collator, token_rows
from dsgd.data.conversion.values import EXACT, check_ids
from dsgd.data.examples import DataSet
from dsgd.errors import InputError, bad_value

STANDARDISE = "standardise those of train and test by the mean and deviation of train"


def of_torch(
    trains: Mapping[str, Any],
    tests: Mapping[str, Any],
    classes: int | None,
    settings: TextSettings,
    tokens: bool | None,
    limit: int | None,
) -> tuple[DataSet, ...]:
    """Return the data set of sources by their names: "train" and "test", or "trains[0]" and so on for each replica.

    If its labels are the input tokens and stay unshifted, a second data set follows, for a causal language model.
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
    if settings.labels == "next_token" or settings.pad_id is not None or any(map(has_tokens, head)):
        splits = [
            token_rows(items, _counting(name, sources[name]), pad_id=pad_id_of_collator(sources[name]))
            for name, items in streams.items()
        ]
        each, form = padded_texts(splits, len(trains), settings)
        tokens = tokens is not False
    else:
        each = [
            read_examples(examples_in(items, name, settings.inputs), _counting(name, sources[name]))
            for name, items in streams.items()
        ]
        form = TextForm(settings.labels)
    declared = {}
    for place, (name, source) in enumerate(sources.items()):
        declared[name] = declared_classes(source, origins[name].rows, each[place].examples.y)
    each, numbers = match_classes(each, declared, len(trains))
    if numbers:
        form = replace(form, names=numbers, notes=(*form.notes, MATCHED))
    readings = [_joined(each, form, trains, tests, classes, tokens, limit)]
    if NOT_SHIFTED in form.notes:
        with suppress(InputError):  # labels that cannot be shifted have one reading
            each, form = padded_texts(splits, len(trains), replace(settings, labels="next_token"))
            form = replace(form, notes=(SHIFTED_UNASKED, *form.notes))
            readings.append(_joined(each, form, trains, tests, classes, tokens, limit))
    return tuple(with_origins(data, [origins[name] for name in trains]) for data in readings)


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
    names = common_numbers(labelled)
    train = each[0] if "train" in trains else owned(each[: len(trains)], [*trains])
    test = each[-1] if "test" in tests else owned(each[len(trains) :], [*tests])
    each.clear()  # as large as the examples
    data = of_parts(train, test, classes, form, tokens)
    if data.targets == "classes" and sorted(names.values()) == [*range(data.classes)]:
        data = replace(data, description=replace(data.description, classes=tuple(sorted(names, key=names.__getitem__))))
    return data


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
    if tokens and not several:
        check_ids(train.examples.x, "train")
        check_ids(test.examples.x, "test")
    elif not several:
        warn_of_ids([train, test])
    gaps = "say classes={classes}, or labels='numbers' for a regression"
    return assembled(
        train.examples,
        test.examples,
        form.labels,
        classes,
        names=form.names,
        tokens=tokens and not several,
        arguments=several,
        notes=form.notes,
        remedies=Remedies(input_remedy(train), STANDARDISE, gaps),
        form={"pad_id": form.pad_id, "open_padding": form.open_padding, "trims": form.trims},
        name_of=(train.name_of, test.name_of),
    )


def input_remedy(train: Read) -> str:
    """Return the advice for unscaled inputs; none for whole numbers, which may be ids for the model to look up."""
    return f"{STANDARDISE}, unless the model does" if train.arguments[0].kind == "float" else ""


def warn_of_ids(parts: Sequence[Read]) -> None:
    """Warn of whole numbers that float32 has rounded: a model may make ids of them again."""
    whole = [part.examples.x for part in parts if part.arguments[0].kind == "long"]
    if any(max(x.max(), -x.min()) >= EXACT for x in whole):
        warnings.warn(
            f"got inputs with whole numbers from {EXACT} on, which float32 rounds, so that neighbours fall together; "
            "number ids from 0 on, and give other inputs as floats",
            stacklevel=5,
        )
