"""Correct the spelling of settings, by the glossary and by the parameters of the registered components.

The result is only ever shown as a hint. A correction puts one setting in the place of one that means the same, so it
never adds, drops or moves a setting, and never computes a value. Anything else gets at most a note.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from typing import Any

from dsgd.glossary import Row, closest, rows_for, same_word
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
DEFAULTS = {"model": "mlp", "optimizer": "sgd", "learning_rate": "constant", "topology.graph": "ring"}
DEFAULTS |= {"backend": "local", "algorithm.compressor": "top_k", "pretraining": "scratch"}
OWN_COMPRESSORS = {"compressed_diloco": "quantized", "sparse_loco": "quantized_top_k"}  # other defaults than top_k
OTHER_KEY = {"topology.graph": "topology", "n": "topology.n", "model": "--model", "task": "--data", "loss": "--loss"}
MOST_OWNERS = 4  # the components that a note lists


class Translation:
    """Guessed settings in dsgd's spelling.

    Args:
        guessed: The value of each dotted key, as typed on the command line.
        keys: The valid keys at the top level.
        tables: Further components by their key, such as the backends.
        base: The settings that a configuration file gives.
        plugins: Unknown names may belong to plug-ins that are not loaded yet, so keep them and their parameters.

    Attributes:
        settings: One setting for each guess, in their order. A key that starts with "--" is an option.
        unknown: The guessed keys that are wrong, and have no correction.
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
        self.components: dict[str, dict[str, tuple[str, ...]]] = {
            key: {name: _parameters(key, name, one) for name, one in table.items()} for key, table in every.items()
        } | {key: dict.fromkeys(names, ()) for key, names in CHOICES.items()}
        for key, value in {**(base or {}), **guessed}.items() if plugins else ():
            at = "topology.graph" if key == "topology" else key.removesuffix(".name")
            typed = tuple(one.removeprefix(f"{at}.") for one in guessed if one.startswith(f"{at}."))
            for name in value.split(",") if at in self.components else ():
                self.components[at].setdefault(name, typed)
        self.keys = [*keys, *self.components, "topology", "topology.n", "topology.allow_disconnected", "task.download"]
        self.guessed, self.base = guessed, dict(base or {})
        self.settings: dict[str, str] = {}
        self.notes: list[str] = []
        # Twice, since a guess may depend on a later one: `edge_prob=0.3 graph=erdos_renyi`.
        self.context: dict[str, str] = {}
        for _ in range(2):
            self.context, self.settings, self.notes = self.settings, {}, []
            self.unknown: list[str] = []
            for key, value in guessed.items():
                self._translate(key, value)
        self.notes = list(dict.fromkeys(filter(None, self.notes)))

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
        is_custom = ".py:" in chosen or chosen == "..."  # the parameters of custom code are unknown here
        return (is_custom and parameter not in ("_target_", "class_path", "init_args")) or self._has(above, parameter)

    def _translate(self, typed: str, value: str) -> None:
        """Add the setting that a guess stands for, or else the guess itself."""
        is_valid = self._is_valid(typed)
        setting = (typed, value) if is_valid else self._meant_setting(*_normalized(typed, value))
        if setting:
            key, text = self._with_meant_value(*setting)
            is_taken = key != typed and (key in self.guessed or key in self.settings)
            if not is_taken:
                self.settings[key] = text
                return
            self.notes.append(f"{typed} is another word for {key}, which is given too.")
        self.settings[typed] = value
        if not is_valid:
            self.unknown.append(typed)

    def _meant_setting(self, key: str, value: str) -> tuple[str, str] | None:
        """Return the key and value that a wrong key stands for. The rules go from the most certain to the least."""
        if value.lower() == "true" and not same_word(key, self.keys):  # a switch, such as --wandb
            rows = self._value_rows(key)
            if len(rows) == 1:
                return self._setting_of(rows[0], value)
        if row := self._term(key):
            return self._setting_of(row, value)
        if meant := self._spelling(key):
            return meant, value
        component, _, last = key.rpartition(".")
        if component and last in ("name", "type"):
            return self._meant_setting(component, value)
        self._note_owners(key)
        return None

    def _term(self, key: str) -> Row | None:
        """Look up a term. Prefer the meaning for a chosen component: `workers` are actors beside `backend=ray`."""
        rows = rows_for("settings", key)
        places = {row: row.ours.partition("=")[0].rpartition(".")[::2] for row in rows}
        chosen = [row for row, (above, name) in places.items() if self._given(above) and self._has(above, name)]
        return next(iter(chosen or rows), None)

    def _setting_of(self, row: Row, value: str) -> tuple[str, str] | None:
        """Return the setting of a row. None if it has only a note, or needs a component that is not chosen."""
        self.notes.append(row.note)
        if not row.ours:
            return None
        key, template = re.split("[= ]", row.ours)
        above, _, parameter = key.rpartition(".")
        if self._owners(above, parameter) and not self._has(above, parameter):
            self._note_owners(key)
            return None
        if "{}" in template and template != "{}" and not re.fullmatch(r"[\d.]+", value):  # {}ms takes one number
            return None
        return key, template.replace("{}", value)

    def _spelling(self, key: str) -> str | None:
        """Return the key of which this is another spelling, among the run's and those of the chosen components."""
        keys = [*self.keys]
        for above, table in self.components.items():
            parameters = {parameter for group in table.values() for parameter in group}
            keys += [f"{above}.{parameter}" for parameter in sorted(parameters) if self._has(above, parameter)]
        above, _, last = key.rpartition(".")
        for inner in ("graph", "schedule"):
            if above == "topology" and f"topology.{inner}.{last}" in keys:
                return f"topology.{inner}.{last}"
        if same := same_word(key, keys):
            return same
        siblings = {known.rpartition(".")[2]: known for known in keys if known.rpartition(".")[0] == above}
        return siblings.get(closest(last, siblings) or "")

    def _note_owners(self, key: str) -> None:
        """Say which components have a parameter: those of the key's own kind, or else those of the only other kind."""
        above, _, parameter = key.rpartition(".")
        kinds = [kind for kind in self.components if self._owners(kind, parameter) and kind != "metrics"]
        if above in kinds:
            kinds = [above]
        if len(kinds) == 1:
            owners = self._owners(kinds[0], parameter)
            listed = ", ".join(owners[:MOST_OWNERS])
            if len(owners) > MOST_OWNERS:
                listed += " and others"
            self.notes.append(f"{kinds[0]}.{parameter} is a parameter of {listed}.")

    def _value_rows(self, word: str) -> list[Row]:
        """Return all that a word stands for as a value, of whichever setting."""
        names = [(kind, same_word(word, table)) for kind, table in self.components.items()]
        rows = [Row(name, f"{kind.removesuffix('.graph')}={name}") for kind, name in names if name]
        rows += rows_for("values", word)
        return [row for row in rows if word in row.terms.split()] or rows  # dp_sgd is not d_psgd

    def _with_meant_value(self, key: str, value: str) -> tuple[str, str]:
        """Return a setting with its value in dsgd's spelling."""
        kind = "topology.graph" if key == "topology" else key.removesuffix(".name")
        is_code = re.search(r"\.py(:|$)", value) and ".py:" not in self.base.get(kind, "")
        if kind in ("model", "task", "loss") and is_code:
            return OTHER_KEY[kind], value
        if kind == "task" and value.endswith((".csv", ".tsv", ".parquet")):
            self.notes.append(f"A table is read by task=table task.file={value}.")
        if kind == "task" and value.endswith((".txt", ".bin")):
            self.notes.append(f"A text for a language model is read by task=text task.file={value}.")
        if kind not in self.components or not re.fullmatch(r"[-\w,]+", value) or value == "null":
            return key, option_value(key, value)
        names = [*self.components[kind], *(self.components["topology.schedule"] if key == "topology" else ())]
        return key, ",".join(self._meant_name(kind, word, names) for word in value.split(","))

    def _meant_name(self, kind: str, word: str, names: list[str]) -> str:
        """Return the name among `names` that a word stands for, or else the word."""
        if word in names:
            return word
        rows = self._value_rows(word)
        if not rows:
            return closest(word, names) or word
        for row in rows:
            key, _, name = row.ours.partition("=")
            if name in names and key in (kind, kind.removesuffix(".graph"), "topology.schedule"):
                self.notes.append(row.note)
                return name
        # A note that names this setting helps more than the word's meaning for another one.
        row = next((row for row in rows if f" {kind}=" in row.note), rows[0])
        self.notes.append(row.note or f"{word} belongs to another setting: {row.ours}.")
        return word


def _normalized(key: str, value: str) -> tuple[str, str]:
    """Remove the syntax of Hydra and Lightning from a guess."""
    key = re.sub(r"^trainer\.|\.(init_args|params|kwargs|args)\b", "", key.replace("-", "_").replace("/", "."))
    above, _, last = key.rpartition(".")
    if last in ("_target_", "class_path"):
        module, _, name = value.rpartition(".")
        return above, f"{module.replace('.', '/')}.py:{name}" if above == "model" or "data" in above else name
    return key, value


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
