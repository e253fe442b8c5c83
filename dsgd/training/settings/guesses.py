"""Translate guessed settings into dsgd's own, by the glossary and by the parameters of the registered components.

The result is only ever shown as a hint. Settings that are valid stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from dsgd.glossary import Row, closest, rows_for, same_word, sections
from dsgd.storage.later_settings import CHOICES
from dsgd.training.recipe.learning_rates import added_parameters
from dsgd.training.settings.registry import KINDS
from topologies import knobs_of

NESTED = {
    "graph": "topology.graph",
    "weights": "topology.weights",
    "schedule": "topology.schedule",
    "partition": "task.partition",
    "compressor": "algorithm.compressor",
    "source": "gradient.source",
    "augmentation": "augment",
    "metric": "metrics",
}
# The component that a parameter implies if none is chosen, where that is not the first one that has the parameter.
USUAL = {"network": "wan", "gradient": "sam", "algorithm": "choco", "learning_rate": "cosine", "backend": "ray"}
DEFAULTS = {"model": "mlp", "optimizer": "sgd", "learning_rate": "constant", "topology.graph": "ring"}
DEFAULTS |= {"backend": "local", "algorithm.compressor": "top_k", "pretraining": "scratch"}
OWN_COMPRESSORS = {"compressed_diloco": "quantized", "sparse_loco": "quantized_top_k"}  # other defaults than top_k
# A parameter that these algorithms lack, and the settings with which compressed_diloco is the same algorithm with it.
LACKING = {
    "diloco": ("compressor", ""),
    "streaming_diloco": ("compressor", "algorithm.fragments=2"),
    "sparse_loco": ("momentum", "algorithm.compressor=quantized_top_k algorithm.decay=0.95 algorithm.outer_lr=1"),
}
OTHER_KEY = {"topology.graph": "topology", "n": "topology.n", "model": "--model", "task": "--data", "loss": "--loss"}
UNITS = {"network.latency": ("time_unit", "ms"), "network.bandwidth": ("rate_unit", "Mbit/s")}
NUMBERS = r"[-+]?\.?\d[-+.,\de]*"


class Translation:
    """Guessed settings in dsgd's spelling.

    Args:
        guessed: The value of each dotted key, as typed on the command line.
        keys: The valid keys at the top level.
        tables: Further components by their key, such as the backends.
        base: The settings that a configuration file gives.
        plugins: Unknown names may belong to plug-ins that are not loaded yet, so keep them and their parameters.

    Attributes:
        settings: The corrected settings, components before their parameters. A key that starts with "--" is an option.
        notes: Sentences that say where dsgd differs from what was guessed.
    """

    def __init__(
        self,
        guessed: Mapping[str, str],
        keys: Iterable[str] = (),
        tables: Mapping[str, Mapping[str, Any]] | None = None,
        base: Mapping[str, str] | None = None,
        plugins: bool = False,
    ) -> None:
        every = {NESTED.get(name, name): kind.table for name, kind in KINDS.items()} | dict(tables or {})
        # The parameters of each component, by the key that chooses it and by its name.
        self.components = {
            key: {name: _parameters(key, name, one) for name, one in table.items()} for key, table in every.items()
        } | {key: dict.fromkeys(names, ()) for key, names in CHOICES.items()}
        for key, value in {**(base or {}), **guessed}.items() if plugins else ():
            at = "topology.graph" if key == "topology" else key.removesuffix(".name")
            typed = tuple(one.removeprefix(f"{at}.") for one in guessed if one.startswith(f"{at}."))
            for name in value.split(",") if at in self.components else ():
                self.components[at].setdefault(name, typed)
        ours = re.findall(r"([\w.]+)=", " ".join(row.ours for row in sections()["settings"]))
        self.keys = [*keys, *self.components, *ours, "topology.n", "topology.allow_disconnected"]
        self.base = dict(base or {})
        self.settings: dict[str, str] = {}
        self.notes: list[str] = []
        # Twice, since a guess may depend on a later one: `p=0.3 graph=erdos_renyi`, or `rounds=5 tau=4`.
        self.context: dict[str, str] = {}
        for _ in range(2):
            self.context, self.settings, self.notes = self.settings, {}, []
            self.implied: set[str] = set()  # settings that only accompany another one, and yield to the user's
            for key, value in guessed.items():
                self._translate(key, value)
        parameter, same = LACKING.get(self.settings.get("algorithm", ""), ("", ""))
        if parameter and any(key.startswith(f"algorithm.{parameter}") for key in self.settings):
            self.implied.add("algorithm")
            self._apply(Row("", f"algorithm=compressed_diloco {same}"), "")
        self.notes = list(dict.fromkeys(filter(None, self.notes)))
        self.context, translated, self.settings = self.settings, self.settings, {}
        for key, value in translated.items():
            self._add_with_component(key, value)

    def words(self) -> list[str]:
        """Return the settings as words of a command."""
        pairs = ([key, value] if key.startswith("-") else [f"{key}={value}"] for key, value in self.settings.items())
        return [word for pair in pairs for word in pair if word]

    def _given(self, key: str) -> str | None:
        spellings = (key, f"{key}.name", OTHER_KEY.get(key, key))
        sources = (self.context, self.settings, self.base)
        if key == "topology.schedule" and {*(self._given("topology") or "").split(",")} & {*self.components[key]}:
            return self._given("topology")
        return next((source[one] for source in sources for one in spellings if one in source), None)

    def _owners(self, key: str, parameter: str) -> list[str]:
        return [name for name, parameters in self.components.get(key, {}).items() if parameter in parameters]

    def _has(self, key: str, parameter: str) -> bool:
        """True if a component that is chosen for the key has the parameter."""
        own = OWN_COMPRESSORS.get(self._given("algorithm") or "") if key == "algorithm.compressor" else None
        chosen = self._given(key) or own or DEFAULTS.get(key, "")
        return bool({*re.findall(r"\w+", chosen)} & {*self._owners(key, parameter)})

    def _is_valid(self, key: str) -> bool:
        if key.removesuffix(".name") in self.components or key in self.keys:
            return True
        above = max((one for one in self.components if key.startswith(f"{one}.")), key=len, default=None)
        if above is None:
            return key.startswith(("early_stopping.", "lr_scaling."))
        parameter, chosen = key.removeprefix(f"{above}.").split(".")[0], self._given(above)
        if chosen is None:
            return bool(self._owners(above, parameter))
        is_custom = ".py:" in chosen and parameter not in ("_target_", "class_path", "init_args")
        return is_custom or self._has(above, parameter)  # the parameters of custom code are unknown here

    def _translate(self, typed: str, value: str) -> None:
        """Add the settings that a guess stands for, or else the guess itself."""
        key, text = _normalized(typed, value)
        stays = self._is_valid(typed) or len(re.findall("[._]", key)) > 7  # the search is slow for so many words
        row = None if stays else self._meaning(key, text) or self._misspelling(key)
        if row and (text.lower() != "false" or "{" in row.ours):  # use_gpu=false must not choose the GPU
            self._apply(row, text)
        else:
            self._set(typed, value)

    def _meaning(self, key: str, value: str) -> Row | None:
        """Return the settings that a key stands for. The rules go from the most certain to the least."""
        is_switch = value.lower() == "true" and not same_word(key, self.keys)  # --non-iid
        short = re.sub(r"[._](name|type|kind|method|enabled)$", "", key)
        return (
            (self._value_row("", key) if is_switch else None)
            or self._term(key)
            or _renamed(key if self._is_valid(key) else same_word(key, self.keys))
            or (self._meaning(short, value) if short != key else None)
            or self._prefixed_parameter(key)
            or _renamed(self._place(key))
            or self._without_group(key, value)
        )

    def _term(self, key: str) -> Row | None:
        """Look up a term. Prefer the meaning for a chosen component: `workers` are actors beside `backend=ray`."""
        rows = rows_for("settings", key)
        places = {row: row.ours.partition("=")[0].rpartition(".")[::2] for row in rows}
        chosen = [row for row, (above, name) in places.items() if self._given(above) and self._has(above, name)]
        return next(iter(chosen or rows), None)

    def _prefixed_parameter(self, key: str) -> Row | None:
        """Find a parameter behind the name of its component, as in `sam.rho`, `topology.p` or `attack_scale`."""
        for dot in re.finditer(r"[._]", key):
            head, parameter = key[: dot.start()], key[dot.end() :]
            row = self._term(head) or self._value_row("", head) or Row(head, f"{head}={{}}")
            above = same_word(head, self.keys) or row.ours.partition("=")[0]
            if above and (place := self._place(parameter, above)):
                component = "" if "{" in row.ours or above in self.base else row.ours.split()[0]
                return Row(key, f"{place}={{}} {component}")
        return None

    def _without_group(self, key: str, value: str) -> Row | None:
        """Drop the first word of a key, as in `trainer.max_epochs` or `optimizer.lr`."""
        (group, _, rest), (above, _, last) = key.partition("."), key.rpartition(".")
        row = self._meaning(rest, value) if rest and not self._owners(above, last) else None
        if not row or above not in self.components or rest in self.keys or row.ours.startswith(group):
            return row
        # Only an unambiguous term moves to another component: links.latency does, but optimizer.alpha does not.
        others = [at for at in self.components if self._owners(at, last) and f"{at}." not in row.ours]
        return row if not others and (self._term(rest) or same_word(rest, self.keys)) else None

    def _misspelling(self, key: str) -> Row | None:
        above, _, last = key.rpartition(".")
        names = [one for group in self.components.get(above, {}).values() for one in group]
        names += [one.rpartition(".")[2] for one in self.keys if one.rpartition(".")[0] == above]
        close = closest(last, names)
        return _renamed(close and f"{above}.{close}".lstrip("."))

    def _place(self, parameter: str, above: str = "") -> str | None:
        """Return the full key of a parameter: that of a chosen component, or else its only possible one."""
        inside = [key for key in self.components if key.startswith(above) and key not in ("metrics", "augment")]
        chosen = [key for key in inside if self._has(key, parameter)]
        possible = [key for key in inside if self._owners(key, parameter) and not self._given(key)]
        return f"{(chosen or possible)[0]}.{parameter}" if chosen or len(possible) == 1 else None

    def _value_row(self, key: str, word: str) -> Row | None:
        """Return what a word stands for as a value, preferably as one of this key."""
        own = [(at, same_word(word, names)) for at, names in self.components.items()]
        rows = [Row(name, f"{at.removesuffix('.graph')}={name}") for at, name in own if name] + rows_for("values", word)
        rows = [row for row in rows if word in row.terms.split()] or rows  # dp_sgd is not d_psgd
        fitting = [row for row in rows if re.split("[= ]", row.ours)[0] == key.removesuffix(".graph")]
        return next(iter(fitting or rows), None)

    def _apply(self, row: Row, value: str) -> None:
        """Add the settings of a row. Fixed ones after the first yield to those that the user gives."""
        self.notes.append(row.note)
        for index, word in enumerate(re.sub(r"^(--\S+) ", r"\1=", row.ours).split()):
            key, _, template = word.partition("=")
            above = key.rpartition(".")[0]
            if "{" in template:
                names_component = key not in self.components and value in self.components.get(above, ())
                self._set(above if names_component else key, self._filled(template, value))  # non_iid=dirichlet
            elif index == 0 and not self._put(key, template):
                return
            elif key not in self.settings:
                self.settings[key] = template
                self.implied.add(key)

    def _filled(self, template: str, value: str) -> str:
        """Put numbers into a template such as `{}ms` or `{nodes}`. Any other value stays as it is."""
        formulas: dict[str, Callable[[float], object]] = {
            "seeds": lambda x: ",".join(map(str, range(int(x)))) if "," not in value and 1 <= x <= 100 else int(x),
            "nodes": lambda x: round(x * int(self._given("n") or 16) if x < 1 else x),
            "fraction": lambda x: f"{x / int(self._given('n') or 16) if x >= 1 else x:g}",
            "rest": lambda x: f"{1 - x:g}",
        }
        before, name, after = re.split("[{}]", template, maxsplit=2)
        if not re.fullmatch(NUMBERS, value):
            return value
        try:
            return ",".join(f"{before}{formulas[name](float(one)) if name else one}{after}" for one in value.split(","))
        except (ValueError, ArithmeticError):  # n is swept, so no single number is right
            return name.upper()

    def _set(self, key: str, value: str) -> None:
        """Add a setting, and correct its value."""
        at = "topology.graph" if key == "topology" else key.removesuffix(".name")
        if at in ("model", "task", "loss") and re.search(r"\.py(:|$)", value) and ".py:" not in self.base.get(at, ""):
            self._put(OTHER_KEY[at], value)
        elif at == "task" and value.endswith((".csv", ".tsv", ".parquet")):
            self._apply(Row(key, "task=table task.file={}"), value)
        elif key == "task.split" and not re.fullmatch(NUMBERS, value):  # a number is the seed of the split
            self._set("task.partition", value)
        elif key in UNITS and re.fullmatch(r"[1-9]\d*", value) and not self._given(f"network.{UNITS[key][0]}"):
            self._put(key, value + UNITS[key][1])
        elif at in self.components and re.fullmatch(r"[-\w,]+", value) and value != "null":
            self._set_names(key, at, value.split(","))
        elif at in self.components and (call := re.fullmatch(rf"(\w+)[:(](?:(\w+)=)?({NUMBERS})\)?", value)):
            parameter = call[2] or next(iter(self.components[at].get(call[1], ())), "PARAMETER")  # dirichlet(0.1)
            self._set(key, call[1])
            self._put(f"{at}.{parameter}", call[3])
        else:
            self._put(key, option_value(key, value))

    def _set_names(self, key: str, at: str, words: list[str]) -> None:
        """Add the name of a component of the kind `at`, or several for a sweep."""
        names = [*self.components[at], *(self.components["topology.schedule"] if key == "topology" else ())]
        corrected = []
        for word in words:
            if word in names or not (row := self._value_row(at, word)):
                corrected.append(word if word in names else closest(word, names) or word)
            elif len(words) == 1:
                self._apply(row, word)
                return
            elif same_key := re.fullmatch(rf"{at.removesuffix('.graph')}=(\w+)", row.ours):
                corrected.append(same_key[1])
                self.notes.append(row.note)
            else:
                self.notes.append(f"{word} needs a command of its own, with {row.ours} and the same --out.")
        self._put(key, ",".join(corrected or words))

    def _put(self, key: str, value: str) -> bool:
        """Add a corrected setting. Return False, with a note, if another guess has given its key another value."""
        if key not in self.implied and self.settings.get(key, value) != value:
            self.notes.append(f"{key}={value} is left out, since it conflicts with {key}={self.settings[key]}.")
            return False
        self.settings[key] = value
        self.implied.discard(key)
        return True

    def _add_with_component(self, key: str, value: str) -> None:
        """Add a setting after the component that it belongs to, since choosing a component resets its parameters."""
        above, _, parameter = key.rpartition(".")
        for outer in sorted((one for one in self.context if key.startswith(f"{one}.")), key=len):
            self._add_with_component(outer, self.context[outer])
        owners = self._owners(above, parameter)
        inline = any("{" in text for one, text in self.context.items() if key.startswith(f"{one}."))
        implied = self._has(above, parameter) and (above != "algorithm.compressor" or self._given("algorithm"))
        if owners and not (self._given(above) or implied or inline):
            self._add_with_component(above, USUAL[above] if USUAL.get(above) in owners else owners[0])
        self.settings.setdefault(key, value)


def _normalized(key: str, value: str) -> tuple[str, str]:
    """Remove the syntax of Hydra and Lightning from a guess."""
    key = re.sub(r"\.(init_args|params|kwargs|args)\b", "", key.replace("-", "_").replace("/", "."))
    above, _, last = key.rpartition(".")
    if last in ("_target_", "class_path"):
        module, _, name = value.rpartition(".")
        return above, f"{module.replace('.', '/')}.py:{name}" if above == "model" or "data" in above else name
    if value.lower() == "false" and (switch := same_word(last, ["iid", "non_iid"])):
        return "non_iid" if switch == "iid" else "iid", "true"
    return key, value


def _renamed(key: str | None) -> Row | None:
    """Return the row that gives a guess's value to this key."""
    return Row(key, f"{key}={{}}") if key and re.fullmatch(r"[\w.]+", key) else None


def option_value(option: str, value: str) -> str:
    """Return the value of an option in dsgd's spelling, such as cuda for `--device gpu`."""
    rows = rows_for("values", value) if option.startswith("--") else []
    return next((row.ours.split()[1] for row in rows if row.ours.startswith(f"{option} ")), value)


def _parameters(key: str, name: str, component: Any) -> tuple[str, ...]:
    if key == "topology.graph":
        return (*knobs_of(name), "seed")
    own = tuple(field.name for field in fields(component)) if is_dataclass(component) else ()
    return (*own, *added_parameters(component)) if key == "learning_rate" else own


def flattened(settings: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """Return nested settings by dotted keys."""
    flat: dict[str, Any] = {}
    for key, value in settings.items():
        path = above.rstrip(".") if key == "name" and above else f"{above}{key}"
        flat |= flattened(value, f"{path}.") if isinstance(value, Mapping) else {path: value}
    return flat
