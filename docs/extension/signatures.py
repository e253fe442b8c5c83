"""Write the signatures that editors and type checkers see: of `Run`, and of the functions that take its settings.

The settings come from settings/spec.py, and a function's options from its definition. The stub spells out each keyword,
because jedi does not read `Unpack`, and because an option may have the name of a setting.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import Field, fields
from textwrap import indent
from typing import Any

from docs.extension import source
from docs.extension.source import ROOT, Function
from dsgd.backends import BACKENDS
from dsgd.recording.trackers import TRACKERS
from dsgd.settings.registry import KINDS
from dsgd.settings.spec import RunSpec
from dsgd.settings.twins import ALL_TWINS
from dsgd.training.observers import ObserverTraits

ARGUMENTS = ROOT / "dsgd" / "settings" / "run_arguments.py"
STUB = ROOT / "dsgd" / "__init__.pyi"
FUNCTIONS = ("train", "sweep", "tune", "equivalence")
UNPACKED = ("*arguments: Any", "_unpacked: object")
SHORT_FORMS = {"n": "int | None", "lr": "float | None"}

# The built-in names by the type of their component.
NAMES = {name.title().replace("_", ""): list(kind.table) for name, kind in KINDS.items() if kind.hint}
NAMES["NetworkProfile"] = NAMES.pop("Network")
NAMES["Twin"] = list(ALL_TWINS)
NAMES["Schedule"] += KINDS["graph"].table

# For the names that the field's metadata `accepts` may use, beside those of settings/spec.py.
IMPORTS = {
    "from collections.abc import Mapping",
    "from collections.abc import Sequence",
    "from dsgd.learning_task.task import Array",
    "from dsgd.learning_task.task import Data",
    "from torch import nn",
    "import networkx as nx",
}

ARGUMENTS_TEXT = '''\
"""The arguments of `Run` as a type checker sees them. `make reference` writes them from settings/spec.py."""
# ruff: noqa: E501, I001, UP013
# fmt: off

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, TypedDict, Unpack, overload

if TYPE_CHECKING:
{imports}

    # A component by its name, alone or with parameters. Editors offer the built-in names; users register others.
{aliases}


class Settings(TypedDict, total=False):
    """The keywords of `Run`."""

{settings}


# Only a call with `**mapping` can supply `_unpacked`. A checker does not know its keys, so cannot check its values.
AnySettings = TypedDict("AnySettings", {{{unchecked}}}, total=False)


class RunArguments:
    """The signature of `Run`, which inherits it. The defaults are those of its fields."""

    if TYPE_CHECKING:

{constructor}
        def __init__(self, *arguments: Any, **settings: Any) -> None: ...
'''

STUB_TEXT = """\
# The package as editors and type checkers see it. `make reference` writes this file; see docs/extension/signatures.py.
# ruff: noqa: E501, I001
# fmt: off

from collections.abc import Iterator
from typing import Any, Literal, Protocol, Unpack, overload
import numpy.typing as npt
from dsgd.settings.run_arguments import AnySettings
{imports}

# Unlike `list`, it admits a list of a narrower type. Unlike `Sequence`, it admits no tuple, which is not swept.
class _List[Value](Protocol):
    def __iter__(self) -> Iterator[Value]: ...
    def reverse(self) -> None: ...

type _Swept[Value] = Value | _List[Value] | npt.NDArray[Any]

# An observer needs only one of its methods.
{hooks}
type _Observer = {observer}

class _AnyKeywords(AnySettings, total=False):
{options}

{functions}
"""

HOOK_TEXT = """\
class _Has_{name}(Protocol):
    def {name}(self, *arguments: Any, **details: Any) -> object: ...
"""


def arguments_module() -> str:
    """Return the source of `Settings` and of the signature of `Run`."""
    types = _setting_types()
    parameters = ["self", *(f"{field.name}: {types[field.name]} = ..." for field in fields(RunSpec)), "*"]
    parameters += [f"{name}: {hint} = None" for name, hint in SHORT_FORMS.items()]
    forms = [parameters, ["self", *UNPACKED, "**settings: Unpack[AnySettings]"]]
    aliases = [f"Named{kind} = {_literal(NAMES[kind])} | str | Mapping[str, Any]" for kind in _named_kinds()]
    return ARGUMENTS_TEXT.format(
        imports=indent(_merged(_setting_imports()), "    "),
        aliases=indent("\n".join(aliases), "    "),
        settings="\n".join(f"    {name}: {hint}" for name, hint in types.items()),
        unchecked=", ".join(f'"{name}": Any' for name in types),
        constructor=indent("\n".join(_overload("__init__", form, "None") for form in forms), "        "),
    )


def stub() -> str:
    """Return the stub of the package. It has no `__getattr__`, so that a misspelled name is an error."""
    imports = _setting_imports()
    imports |= {f"from dsgd.settings.run_arguments import Named{kind}" for kind in _named_kinds()}
    options = set()
    overloads = []
    for name in FUNCTIONS:
        found = source.find("dsgd", name)
        assert found is not None
        function = found.node
        assert isinstance(function, Function)
        assert function.returns is not None
        parameters = [*function.args.args, *function.args.kwonlyargs]
        options |= {parameter.arg for parameter in parameters}
        returned = ast.unparse(function.returns)
        for form in _forms(function):
            overloads.append(_overload(name, form, returned))
            imports |= _imports(found.module, overloads[-1])

    exports = {name: line for name, line in _bindings("dsgd").items() if line.endswith(f" as {name}")}
    imports = {line for line in imports if line.split()[-1] not in exports}
    imports |= {line for name, line in exports.items() if name not in FUNCTIONS}
    for file in STUB.parent.glob("*/__init__.py"):
        imports.add(f"from dsgd import {file.parent.name} as {file.parent.name}")
    hooks = [field.name for field in fields(ObserverTraits)]
    return STUB_TEXT.format(
        imports=_merged(imports),
        hooks="\n".join(HOOK_TEXT.format(name=name) for name in hooks),
        observer=" | ".join(f"_Has_{name}" for name in hooks),
        options="\n".join(f"    {name}: Any" for name in sorted(options - _setting_types().keys())),
        functions="\n".join(overloads),
    )


def _forms(function: Function) -> Iterator[list[str]]:
    """Yield the parameters of each way to call a function."""
    spelled = {parameter.partition(":")[0]: parameter for parameter in source.parameters(function)}
    first = spelled[function.args.args[0].arg]
    options = {parameter.arg: spelled[parameter.arg] for parameter in function.args.kwonlyargs}
    options = _with_choices(options, backend=BACKENDS, track=TRACKERS)
    if "observers" in options:
        options["observers"] = options["observers"].replace("Observer", "_Observer")

    types = _setting_types()
    keywords = list(_with_choices(options, by=types).values())
    for name, hint in types.items():
        if name not in options:
            keywords.append(f"{name}: {hint if function.name == 'train' else _swept(hint)} = ...")

    unchecked = "Unpack[_AnyKeywords]"
    if function.name == "sweep":  # `out` is required, although it follows an optional parameter
        yield [first, "*", "out: str | Path", *keywords]
        yield [first.partition(" = ")[0], "out: str | Path", "/", "*", *keywords]
    elif function.name == "tune":  # a factory names its own keywords
        yield ["make: Run | Named[Any] | Mapping[str, Any] | None = None", "*", *keywords]
        yield ["make: Callable[..., Run]", "*", *options.values(), "**values: Sequence[Any] | npt.NDArray[Any]"]
        unchecked = "Any"
    else:
        yield [first, "*", *keywords]
    yield [*UNPACKED, f"**settings: {unchecked}"]


def _with_choices(options: Mapping[str, str], **choices: Iterable[str]) -> dict[str, str]:
    """Return the options with their choices in place of `str`, except where that is the type of a mapping's keys."""
    narrowed = dict(options)
    for name in choices.keys() & options.keys():
        narrowed[name] = re.sub(r"\bstr\b(?!, Any)", _literal(choices[name]), options[name])
    return narrowed


def _swept(hint: str) -> str:
    is_number = {"int", "float"} & set(hint.split(" | "))
    return f"_Swept[{hint}] | range" if is_number else f"_Swept[{hint}]"


def _setting_types() -> dict[str, str]:
    return {field.name: _accepted(field) for field in fields(RunSpec)} | SHORT_FORMS


def _accepted(field: Field[Any]) -> str:
    """Return the type of the values that a setting accepts."""
    if "choices" in field.metadata:
        return _literal(field.metadata["choices"])
    items = re.fullmatch(r"tuple\[(\w+), \.\.\.\]", str(field.type))
    hint = field.metadata.get("accepts") or (items[1] if items else str(field.type))
    hint = re.sub(rf"\b({'|'.join(NAMES)})\b", r"\1 | Named\1", hint).replace("'", '"')
    return f"Sequence[{hint}] | {hint}" if items else hint


def _named_kinds() -> list[str]:
    return sorted(set(re.findall(r"\bNamed(\w+)", " ".join(_setting_types().values()))))


def _setting_imports() -> set[str]:
    return IMPORTS | _imports(RunSpec.__module__, "\n".join(_setting_types().values()))


def _imports(module: str, code: str) -> set[str]:
    """Return the imports of the names that some code takes from a module."""
    bindings = _bindings(module)
    names = {node.id for node in ast.walk(ast.parse(code)) if isinstance(node, ast.Name)}
    names -= {"Any", "Iterator", "Literal", "Unpack", "npt", "overload"}
    return {bindings[name] for name in names & bindings.keys()}


def _bindings(module: str) -> dict[str, str]:
    """Return an import for each name that a module imports, or defines as a class or a constant."""
    lines = {}
    for node in source.statements(source.tree_of(module).body):
        if isinstance(node, ast.Import | ast.ImportFrom):
            head = ast.unparse(node).partition("import ")[0]
            for alias in node.names:
                lines[alias.asname or alias.name] = f"{head}import {ast.unparse(alias)}"
        elif isinstance(node, ast.ClassDef):
            lines[node.name] = f"from {module} import {node.name}"
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            name = re.split(r"[ :]", ast.unparse(node))[0]
            lines[name] = f"from {module} import {name}"
    return lines


def _merged(imports: Iterable[str]) -> str:
    """Return the imports in order, one for each name. Two modules may take the same class by different paths."""
    by_name = {line.split()[-1]: line for line in sorted(imports)}
    return "\n".join(sorted(by_name.values()))


def _literal(names: Iterable[str]) -> str:
    return f"Literal{sorted(set(names))!r}".replace("'", '"')


def _overload(name: str, parameters: Iterable[str], returned: str) -> str:
    lines = [f"    {parameter}," for parameter in parameters]
    return "\n".join(["@overload", f"def {name}(", *lines, f") -> {returned}: ..."])
