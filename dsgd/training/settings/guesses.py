"""Translate guessed settings into dsgd's own, by the glossary and by the parameters of the registered components.

The result is only ever shown as a hint. Settings that are valid stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from dsgd.glossary import Row, closest, rows_for, same_word, sections
from dsgd.training.settings.choices import CHOICES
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
OTHER_KEY = {"topology.graph": "topology", "n": "topology.n", "model": "--model", "task": "--data"}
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
            for key, value in guessed.items():
                if not self._translate(key, value):
                    self.settings[key] = value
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
        chosen = self._given(key) or DEFAULTS.get(key, "")
        return bool({*re.findall(r"\w+", chosen)} & {*self._owners(key, parameter)})

    def _is_valid(self, key: str) -> bool:
        if key.removesuffix(".name") in self.components or key in self.keys:
            return True
        above = max((one for one in self.components if key.startswith(f"{one}.")), key=len, default=None)
        if above is None:
            return key.startswith("early_stopping.")
        parameter, chosen = key.removeprefix(f"{above}.").split(".")[0], self._given(above)
        if chosen is None:
            return bool(self._owners(above, parameter))
        is_custom = ".py:" in chosen and parameter not in ("_target_", "class_path", "init_args")
        return is_custom or self._has(above, parameter)  # the parameters of custom code are unknown here

    def _translate(self, key: str, value: str, fuzzy: bool = True) -> bool:
        """Add the settings that a guess stands for. Return False if there are none."""
        if key.startswith("--") or self._is_valid(key):
            return self._set(key, value)
        key = re.sub(r"\.(init_args|params|kwargs|args)\b", "", key.replace("-", "_").replace("/", "."))
        if key.endswith(("._target_", ".class_path")):
            module, _, name = value.rpartition(".")
            key = key.rpartition(".")[0]
            value = f"{module.replace('.', '/')}.py:{name}" if key == "model" or "data" in key else name
        if same_word(key.rpartition(".")[2], ["iid"]) and value.lower() == "false":
            key, value = "non_iid", "true"
        if value.lower() == "true" and not same_word(key, self.keys) and (row := self._value_row("", key)):
            return self._apply(row, value)
        if rows := rows_for("settings", key):
            # Of several meanings, take that of a chosen component: `workers` are actors beside `backend=ray`.
            chosen = [row for row in rows if self._has(*row.ours.partition("=")[0].rpartition(".")[::2])]
            return self._apply((chosen or rows)[0], value)
        if own := same_word(key, self.keys):
            return self._set(own, value)
        if (short := re.sub(r"[._](name|type|kind|method|enabled)$", "", key)) != key:
            return self._translate(short, value)
        # A parameter behind the name of its component, as in `sam.rho`, `topology.p` or `attack_scale`.
        for dot in re.finditer(r"[._]", key):
            head, parameter = key[: dot.start()], key[dot.end() :]
            row = next(iter(rows_for("settings", head)), None) or self._value_row("", head)
            above = same_word(head, self.keys) or (row.ours.partition("=")[0] if row else head)
            if place := self._place(parameter, above):
                if row and "{" not in row.ours and not self._given(above):
                    self._apply(row, value)
                return self._set(place, value)
        if place := self._place(key):
            return self._set(place, value)
        above, _, last = key.rpartition(".")
        # Drop a group that dsgd does not have, as in `trainer.max_epochs`. A parameter that the chosen component
        # lacks must not move to an unrelated one.
        rest = key.partition(".")[2]
        moves = above not in self.components or rows_for("settings", rest) or same_word(rest, self.keys)
        if rest and moves and not self._owners(above, last) and self._translate(rest, value, fuzzy=False):
            return True
        names = [one for group in self.components.get(above, {}).values() for one in group]
        names += [one.rpartition(".")[2] for one in self.keys if one.rpartition(".")[0] == above]
        close = closest(last, names) if fuzzy else None
        return close is not None and self._set(f"{above}.{close}".lstrip("."), value)

    def _place(self, parameter: str, above: str = "") -> str | None:
        """Return the full key of a parameter: that of a chosen component, or else its only possible one."""
        inside = [key for key in self.components if key.startswith(above) and key not in ("metrics", "augment")]
        chosen = [key for key in inside if self._has(key, parameter)]
        possible = [key for key in inside if self._owners(key, parameter) and not self._given(key)]
        return f"{(chosen or possible)[0]}.{parameter}" if chosen or len(possible) == 1 else None

    def _value_row(self, key: str, word: str) -> Row | None:
        """Return what a word stands for as a value, preferably as one of this key."""
        own = [(at, same_word(word, names)) for at, names in self.components.items()]
        rows = [Row(word, f"{at.removesuffix('.graph')}={name}") for at, name in own if name] + rows_for("values", word)
        fitting = [row for row in rows if re.split("[= ]", row.ours)[0] == key.removesuffix(".graph")]
        return next(iter(fitting or rows), None)

    def _apply(self, row: Row, value: str) -> bool:
        """Add the settings of a row of the glossary. Its fixed ones yield to those that the user gives."""
        self.notes += [row.note] * (bool(row.note) and row.note not in self.notes)
        if row.ours.startswith("--"):
            option, _, template = row.ours.partition(" ")
            return self._set(option, template.replace("{}", value))
        for word in row.ours.split():
            key, _, template = word.partition("=")
            if not (field := re.search(r"\{(\w*)\}", template)):
                self.settings.setdefault(key, template)
            elif key.rpartition(".")[0] in self.components and re.fullmatch(r"[A-Za-z][-\w]*", value):
                self._set(key if key in self.components else key.rpartition(".")[0], value)  # non_iid=dirichlet
            elif re.fullmatch(NUMBERS, value):
                values = [self._compute(field[1], one, "," not in value) for one in value.split(",")]
                self._set(key, ",".join(template.replace(field[0], one) for one in values))
            else:
                self._set(key, value)
        return True

    def _compute(self, field: str, value: str, alone: bool) -> str:
        try:
            if field == "seeds" and alone and 0 < int(value) <= 100:
                return ",".join(map(str, range(int(value))))
            if field == "steps":
                return str(int(value) * int(self._given("local_steps") or 1))
            if field == "nodes" and float(value) < 1:
                return str(round(float(value) * int(self._given("n") or 16)))
            return f"{1 - float(value):g}" if field == "rest" else value
        except (ValueError, OverflowError):  # such as when n or local_steps is swept
            return value

    def _set(self, key: str, value: str) -> bool:
        """Add a valid key, and correct its value if that names a component."""
        at = "topology.graph" if key == "topology" else key.removesuffix(".name")
        names = [*self.components.get(at, ()), *(self.components["topology.schedule"] if key == "topology" else ())]
        if at in ("model", "task") and re.search(r"\.py(:|$)", value) and ".py:" not in self.base.get(at, ""):
            key = "--model" if at == "model" else "--data"
        elif at == "task" and value.endswith((".csv", ".tsv", ".parquet")):
            self.settings[key], key = "table", "task.file"
        elif key in ("--device", "backend.device", "--track"):
            value = next((row.ours.split()[1] for row in rows_for("values", value) if row.ours[0] == "-"), value)
        elif key in UNITS and value.isdigit() and not self._given(f"network.{UNITS[key][0]}"):
            value += UNITS[key][1] * (value != "0")
        elif key == "network.stragglers" and re.fullmatch(r"[1-9]\d?", value):
            value = str(list(range(int(value)))).replace(" ", "")
        elif key == "task.split" and not re.fullmatch(NUMBERS, value):  # which is a seed
            return self._set("task.partition", value)
        elif names and (call := re.fullmatch(rf"([-\w]+)[:(](?:(\w+)=)?({NUMBERS})\)?", value)):  # dirichlet(0.1)
            self._set(key, call[1])
            parameters = self.components[at].get(self.settings.get(key, ""), ())
            key, value = (f"{at}.{call[2] or parameters[0]}", call[3]) if parameters else (key, value)
        elif names and re.fullmatch(r"[-\w,]+", value) and value != "null":
            corrected = []
            for word in value.split(","):
                row = None if word in names else self._value_row(at, word)
                if row and "," not in value:
                    return self._apply(row, word)
                if row and " " not in row.ours and row.ours.startswith(f"{at.removesuffix('.graph')}="):
                    self._apply(row._replace(ours=""), word)
                    word = row.ours.partition("=")[2]
                elif row:
                    self.notes.append(f"{word} needs a command of its own, with {row.ours} and the same --out.")
                    continue
                corrected.append(word if word in names else closest(word, names) or word)
            value = ",".join(corrected) or value
        self.settings[key] = value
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


def _parameters(key: str, name: str, component: Any) -> tuple[str, ...]:
    if key == "topology.graph":
        return (*knobs_of(name), "seed")
    return tuple(field.name for field in fields(component)) if is_dataclass(component) else ()


def flattened(settings: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    """Return nested settings by dotted keys."""
    flat: dict[str, Any] = {}
    for key, value in settings.items():
        path = above.rstrip(".") if key == "name" and above else f"{above}{key}"
        flat |= flattened(value, f"{path}.") if isinstance(value, Mapping) else {path: value}
    return flat
