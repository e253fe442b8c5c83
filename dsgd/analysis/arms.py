"""Group runs by their settings for the rows of a table or the curves of a figure, so that none is pooled by mistake."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from dsgd.analysis.keys import (
    FULL_PATHS,
    Key,
    columns_of,
    group_alike,
    is_plain,
    labels_of,
    selectors,
    setting_name,
    settings_of,
)
from dsgd.analysis.names import component_name
from dsgd.errors import InputError, KnobError, bad_value
from dsgd.optim.lr_scaling import LrScaling
from dsgd.reports.part_names import heading, is_opaque
from dsgd.reports.settings import as_typed
from dsgd.result_columns import number_in
from dsgd.targets import did_you_mean

if TYPE_CHECKING:
    from dsgd.analysis.histories import History

Names = str | Sequence[str] | Mapping[str, Sequence[Any] | None]  # settings, perhaps with the values to take
Values = tuple[Any, ...]
Networks = Callable[[], Mapping["Key", str]]  # returns the name of each run's network, which may read their folders

RATE = "learning_rate.lr"
SCALED_RATE = "scaled_lr"  # no setting: `lr` times the factor of `lr_scaling`
RATES = ("lr", RATE, SCALED_RATE)  # the names of learning rates in keys
SCALED_DIGITS = 4  # square roots would fill a table's column
SEED = "seed"


def is_seed(setting: str) -> bool:
    """Return True for any seed, also that of a random graph."""
    return setting.endswith(SEED)


def seed_names(names: Collection[str]) -> list[str]:
    """Return those of these settings that tell independent repetitions apart: the run's seed, or else other seeds."""
    return [SEED] if SEED in names else [*filter(is_seed, names)]


def seeds_of_keys(keys: Collection[Key]) -> list[str]:
    """Return the `seed_names` of runs, and then the seeds that follow from these, as a graph's may."""
    settings = [dict(key.settings) for key in keys]
    seeds = [*filter(is_seed, dict.fromkeys(name for own in settings for name in own))]
    names = seed_names(seeds)

    def count(some: Sequence[str]) -> int:
        return len({tuple(own.get(name) for name in some) for own in settings})

    return [*names, *(name for name in seeds if name not in names and count([*names, name]) == count(names))]


def rate_in(config: Mapping[str, Any]) -> float | None:
    """Return the learning rate in a run's configuration; None for a schedule without the parameter `lr`."""
    schedule = config.get("learning_rate")
    return number_in(schedule.get("lr") if isinstance(schedule, Mapping) else schedule)


def scaled_rates(configs: Sequence[Mapping[str, Any]]) -> dict[str, list[float | None]]:
    """Return the setting `scaled_lr` with each run's learning rate, or nothing if no run has `lr_scaling`."""
    factors = [*map(_lr_factor, configs)]
    if all(factor is None for factor in factors):
        return {}
    rates: list[float | None] = []
    for config, factor in zip(configs, factors, strict=True):
        rate = rate_in(config)
        if rate is not None and factor is not None:
            rate = float(f"{rate * factor:.{SCALED_DIGITS}g}")
        rates.append(rate)
    return {SCALED_RATE: rates}


def _lr_factor(config: Mapping[str, Any]) -> float | None:
    try:
        return LrScaling(**config["lr_scaling"]).factor(config["batch_size"], config["topology"]["n"])
    except KeyError, TypeError, ValueError:  # the run has no scaling
        return None


def listed(names: str | Iterable[str]) -> list[str]:
    """Return one name or several as a list."""
    return [*names] if isinstance(names, Iterable) and not isinstance(names, str) else [names]


def value_text(value: Any) -> str:
    """Format a setting's value; it is empty for a run without that setting."""
    return "" if value is None else f"{value:.12g}" if isinstance(value, float) else as_typed(value)


def unset(name: str) -> str:
    """Return the word for runs that lack a setting. One without a compressor does not have the default one."""
    return "none" if name in ("compressor", "network") else "default"


def named_value(name: str, value: Any) -> str:
    """Format a setting so that it stands alone: a text as it is, and others as `name = value`."""
    return "" if value is None else value if isinstance(value, str) else f"{name} = {as_typed(value)}"


@dataclass(frozen=True)
class Arms:
    """Runs with their settings.

    Args:
        settings: The settings of each run.
        histories: The measurements of each run.
        names: The settings that tell runs apart, as a reader knows them.
        following: Those that others decide, such as a tuned rate.
        orders: The values of each setting in their order: as asked for, numbers ascending, or else as the runs come.
        keys: The key of each run.
    """

    settings: Sequence[Mapping[str, Any]]
    histories: Sequence[History]
    names: Sequence[str]
    following: Sequence[str]
    orders: Mapping[str, Sequence[Any]]
    keys: Sequence[Key]

    def values(self, run: int, names: Iterable[str]) -> Values:
        return tuple(self.settings[run].get(name) for name in names)

    def networks(self, names: Networks) -> list[str]:
        """Return the name of each run's network; empty for a run without one."""
        found = names()
        return [found.get(key, "") for key in self.keys]

    def groups(self, names: Sequence[str]) -> dict[Values, list[int]]:
        """Return the numbers of the runs by their values of these settings, as the runs come."""
        found: dict[Values, list[int]] = {}
        for run in range(len(self.settings)):
            found.setdefault(self.values(run, names), []).append(run)
        return found

    def by_seed(self, runs: Iterable[int], over: Sequence[str]) -> dict[Values, list[int]]:
        """Group the runs of one mean, which differ in the settings `over`, by their seed."""
        names = seed_names([name for name in over if name in self.orders])
        seeds: dict[Values, list[int]] = {}
        for run in runs:
            seeds.setdefault(self.values(run, names), []).append(run)
        return seeds

    def ordered(self, names: Sequence[str]) -> list[Values]:
        """Return the combinations of these settings' values that some run has, in order."""
        orders = [self.orders[name] for name in names]
        return sorted(self.groups(names), key=lambda values: [o.index(v) for o, v in zip(orders, values, strict=True)])

    def as_listed(self, names: Sequence[str]) -> list[Values]:
        """Return the combinations as the runs come, unless that leaves numbers unsorted, as folder names do."""
        chosen = (self.groups([name]) for name in names if name not in self.following)
        numbers = ([value for (value,) in values if number_in(value) is not None] for values in chosen)
        return [*self.groups(names)] if all(some == sorted(some) for some in numbers) else self.ordered(names)

    def decide(self, names: Sequence[str], other: str) -> bool:
        """True if runs that agree in these settings agree in the other one too."""
        return len(self.groups([*names, other])) == len(self.groups(names))

    def splitting(self, names: Sequence[str], over: Sequence[str]) -> list[str]:
        """Return the further settings without which unlike runs would be averaged; those `over` may be."""
        further: list[str] = []
        for name in sorted(self.names, key=self.following.__contains__):
            # What follows from a setting that is averaged over, as a rate does from a split, is averaged with it.
            averaged = [one for one in over if one != SEED] if name in self.following else []
            if name not in over and not self.decide([*names, *further, *averaged], name):
                further.append(name)
        return further


def check_one_setting(keys: Collection[Key], remedy: str) -> None:
    """Raise InputError if the runs of a mean differ in more than the seed. `remedy` may have a field for a setting."""
    seeds = seeds_of_keys(keys)
    arms = [dict(arm.shown) for arm in {key.without(seeds): None for key in keys}]
    if len(arms) > 1:
        names = [*dict.fromkeys(name for arm in arms for name in arm)]
        names = [name for name in names if any(arm.get(name) != arms[0].get(name) for arm in arms)] or names
        got = f"got runs that differ in {' and '.join(names)}"
        raise InputError(f"{got}; expected runs that differ only in the seed: {remedy.format(names[0])}")


def resolved(keys: Collection[Key], names: Names) -> Names:
    """Return an option's settings, in any spelling that trains them, by the names that the keys have."""
    if isinstance(names, Mapping):
        return {setting_name(keys, name): values for name, values in names.items()}
    return setting_name(keys, names) if isinstance(names, str) else [setting_name(keys, name) for name in listed(names)]


def _as_shown(keys: Collection[Key], spelled: Sequence[Key], name: str, values: Sequence[Any]) -> list[Any]:
    """Return an option's values as the `spelled` keys show them: the name for an object or a recorded value."""
    has_objects = not all(is_plain(value) for key in keys for _, value in key.settings)
    if not has_objects and not any(key._alias for key in keys):
        return listed(values)
    shown = []
    for value in listed(values):
        wanted = selection(keys, {name: value})
        labels = (settings_of(own).get(name) for key, own in zip(keys, spelled, strict=True) if key.fits(wanted))
        shown += [*dict.fromkeys(labels)] or [value]
    return shown


def resolve_options[Options: Any](keys: Collection[Key], options: Options, *fields: str) -> Options:
    """Return a dataclass of options with the settings in these fields `resolved`."""
    given = {name: vars(options)[name] for name in fields}
    return replace(options, **{name: resolved(keys, one) for name, one in given.items() if one and one is not True})


def selection(keys: Collection[Key], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a filter with the names and values that the keys have. One that no key has stays as it is."""
    found: dict[str, Any] = {}
    for spelling, wanted in settings.items():
        if (name := setting_name(keys, spelling)) in found:
            raise bad_value(spelling, wanted, f"one spelling of the setting {name}, not two")
        meant = (name, wanted)
        if not any(meant in selectors(key) for key in keys):
            names = (name, setting_name([key._alias for key in keys if key._alias], spelling))
            pairs = (pair for key in keys for pair in selectors(key) if pair[0] in names)
            meant = next((pair for pair in pairs if _means(wanted, pair[1])), meant)
        found.update([meant])
    return found


def no_run_with(keys: Collection[Key], settings: Mapping[str, Any]) -> str:
    """Return the message for a filter that selects no run."""
    got = f"got no run with {Key(**settings)}"
    offered = [columns_of(key) if key._alias else labels_of(key) for key in keys]
    for name, wanted in selection(keys, settings).items():
        values = [*dict.fromkeys(as_typed(settings[name]) for settings in offered if name in settings)]
        if not values:
            return got + _expected_setting(keys, name, [own for settings in offered for own in settings])
        if isinstance(wanted, list) and wanted and {*map(as_typed, wanted)} <= {*values}:
            several = {name: wanted}
            return f"{got}; expected one value; to show several, pass {several} as hue of plot, or rows of tabulate"
        if as_typed(wanted) not in values:
            return f"{got}{did_you_mean(wanted, values)}; expected a value of {name}: {', '.join(values)}"
    return f"{got}; expected settings of one of {len(keys)} runs"


def _expected_setting(keys: Collection[Key], given: str, known: Collection[str]) -> str:
    """Return the end of the message for an unknown setting: the closest spelling, and then all settings."""
    opaque = {name for key in keys for name, path in key.paths if is_opaque(path)}
    known = [name for name in known if name not in opaque]
    spellings = [*known, *FULL_PATHS, *(path.removesuffix(".name") for key in keys for _, path in key.paths)]
    hint = did_you_mean(given, [one for one in dict.fromkeys(spellings) if setting_name(keys, one) in known])
    return f"{hint}; expected a setting in which the runs differ: {', '.join(dict.fromkeys(known)) or 'none does'}"


def arms_of(results: Mapping[Key, History], **asked: Names) -> Arms:
    """Return the runs that have the values asked for. Each keyword is an option with `resolved` settings.

    Raises:
        KnobError: An option names a setting or a value that no run has, or a setting that another option has.
    """
    spelled = _spelled_as_asked(_recorded_if_asked([*results], asked), asked.values())
    runs = [(settings_of(key), key) for key in spelled]
    known = dict.fromkeys(name for settings, _ in runs for name in settings)
    orders = {name: _in_order(settings.get(name) for settings, _ in runs) for name in known}
    taken: dict[str, str] = {}
    for option, names in asked.items():
        for name in listed(names):
            if name not in known:
                raise KnobError(option, f"got {name!r}{_expected_setting(spelled, name, known)}")
            if name in taken:
                raise bad_value(option, name, f"a setting that is not in {taken[name]} already")
            taken[name] = option
            if isinstance(names, Mapping) and (wanted := names[name]) is not None:
                values = _as_shown(results, spelled, name, wanted)
                orders[name] = [_among(orders[name], value, option, name) for value in values]
                runs = [(settings, key) for settings, key in runs if settings.get(name) in orders[name]]
                if not runs:
                    raise bad_value(option, {name: wanted}, "values that some run has, with the others asked for")
    following = dict.fromkeys(name for key in spelled for name, _ in key.following)
    shown = dict.fromkeys([*(name for key in spelled for name, _ in key.shown), *filter(RATES.__contains__, following)])
    keys = [key for _, key in runs]
    if SEED in known:
        for name in {*seeds_of_keys(keys)} - {SEED, *taken}:  # they follow from the seed
            shown.pop(name, None)
    return Arms(
        [settings for settings, _ in runs], [results[key] for key in keys], [*shown], [*following], orders, keys
    )


def _spelled_as_asked(keys: Sequence[Key], asked: Iterable[Names]) -> Sequence[Key]:
    """Show a part by its single settings if an option names one, as in x="share" or {"compressor": ["top_k"]}."""
    wanted = {name: names[name] if isinstance(names, Mapping) else None for names in asked for name in listed(names)}
    for part in {part for key in keys for part, _ in key.joined}:
        inner = {name for key in keys for name, _ in dict(key.joined).get(part, ())} - {part}
        texts = [dict(key.shown).get(part) for key in keys]
        if inner & wanted.keys() or any(value not in texts for value in listed(wanted.get(part) or ())):
            keys = [key.spelled_out(part) for key in keys]
    return keys


def _recorded_if_asked(keys: Sequence[Key], asked: Mapping[str, Names]) -> Sequence[Key]:
    """Show loaded runs by their recorded settings, if the options group them as the swept settings cannot."""
    aliases = [key._alias for key in keys if key._alias and key.paths]
    if not keys or len(aliases) < len(keys):
        return keys
    wanted = {setting_name(aliases, name): name for names in asked.values() for name in listed(names)}
    if not wanted.keys() <= {name for alias in aliases for name in settings_of(alias)}:
        return keys

    def others(key: Key, names: Collection[str]) -> dict[str, Any]:
        return {name: value for name, value in key.shown if name not in (*names, *dict(key.following))}

    over = listed(asked.get("over", ()))
    over += [setting_name(aliases, name) for name in over]
    means = ([repr(others(key, over)) for key in some] for some in (keys, aliases))
    is_swept = {*wanted.values()} <= others(keys[0], ()).keys()
    if is_swept and (not {*over} - {SEED} or keys[0]._is_named or group_alike(*means)):
        return keys

    columns = {}
    recorded, named = [*map(settings_of, aliases)], [*map(settings_of, keys)]
    for setting in dict.fromkeys(name for alias in aliases for name, _ in alias.shown):
        name = wanted.get(setting) or heading(setting, dict(keys[0].paths).get(setting, ""))
        values, labels = [one.get(setting) for one in recorded], [one.get(name) for one in named]
        columns[name] = labels if group_alike(values, labels) or (keys[0]._is_named and None in values) else values
    shown = (tuple((name, values[i]) for name, values in columns.items()) for i in range(len(keys)))
    return [
        key._with(shown=pairs, following=alias.following, joined=alias.joined)
        for key, alias, pairs in zip(keys, aliases, shown, strict=True)
    ]


def _in_order(values: Iterable[Any]) -> list[Any]:
    found = [*dict.fromkeys(values)]
    if any(value is not None and number_in(value) is None for value in found):
        # Names, such as the batch size "full", keep their places.
        numbers = iter(sorted(value for value in found if number_in(value) is not None))
        return [value if number_in(value) is None else next(numbers) for value in found]
    return sorted(found, key=lambda value: (value is not None, value or 0))


def _among(values: Sequence[Any], wanted: Any, option: str, name: str) -> Any:
    """Return the setting's value that is meant; the command line gives it as text."""
    for value in values:
        if _means(wanted, value):
            return value
    texts = [*map(as_typed, values)]
    raise KnobError(
        option, f"got {wanted!r}{did_you_mean(wanted, texts)}; expected a value of {name}: {', '.join(texts)}"
    )


def _means(wanted: Any, value: Any) -> bool:
    """True if `wanted` is the value, or spells it as a table or an override does: 1e-1, true, null, [64,32]."""
    from dsgd.storage.safe_yaml import read_text

    if isinstance(value, str) and value == component_name(wanted):
        return True
    if isinstance(wanted, str) and not isinstance(value, str):
        if wanted in (value_text(value), as_typed(value)):
            return True
        with suppress(ValueError):
            wanted = read_text(wanted, "")
    return value == wanted or (isinstance(wanted, list) and as_typed(wanted) == as_typed(value))
