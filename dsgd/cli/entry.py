"""The `dsgd` command: its subcommands, and how errors end it.

Exit status: 0 done (whatever a study's verdicts), 1 a run failed, 2 bad usage, 130 interrupted, 143 terminated.
"""

from __future__ import annotations

import gc
import io
import os
import re
import sys
import warnings
from bdb import BdbQuit
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperCommand

from dsgd._version import __version__
from dsgd.cli import output
from dsgd.cli.advice import for_command
from dsgd.cli.commands import COMMANDS
from dsgd.ensemble.heap import keep_freed_memory
from dsgd.ensemble.resources import ran_out
from dsgd.errors import ConfigError, UserError, cut, one_line
from dsgd.glossary import Hint, hint_for, option_rows, rows_for, same_word
from dsgd.introspection.user_frames import USER_FILES, is_debugging, place_of, trace_of, version_advice
from dsgd.platforms import on_windows
from dsgd.recording.signals import INTERRUPTED, TERMINATED

READING = {"runs", "show", "report", "compare", "plot", "table"}
TRAINING = {"run", "tune", "equivalence"}  # the commands that take a configuration


def told(error: BaseException) -> tuple[int, Sequence[str]]:
    """Return the exit status and the message lines for an error."""
    if isinstance(error, KeyboardInterrupt | typer.Abort):
        return INTERRUPTED, ["interrupted"]
    if isinstance(error, BdbQuit):
        return 1, ["quit in the debugger"]
    if isinstance(error, ConfigError) and error.problems:
        return 2, error.problems
    # Depending on its version typer has its own copy of click, so usage errors are recognised by their attributes.
    if hasattr(error, "format_message"):
        return 2, [_usage_error(error.format_message(), getattr(error, "ctx", None))]
    said = cut(one_line(" ".join(str(error).split()))) or "no message"
    if ran_out(error):
        return 1, [f"failed: likely out of memory ({said}); use a smaller topology.n, model or batch_size"]
    if isinstance(error, FloatingPointError | UserError):
        return 1, [f"failed: {said}"]
    where = f"{location}; " if (location := place_of(error)) else ""
    return 1, [f"{type(error).__name__}: {said} ({where}DSGD_DEBUG=1 shows the traceback)"]


def _usage_error(message: str, context: Any) -> str:
    """Return the line for an error of click, with a hint at an unknown command or option."""
    # Click's own suggestions take merely similar words too.
    message = re.sub(r" (Did you mean|\(Possible options|\(Did you mean).*", "", message)
    if context and (unknown := re.match(r"No such (command|option):? '?([^'\s]+)", message)):
        find_hint = _command_hint if unknown[1] == "command" else _option_hint
        message = f"{message.removesuffix('.')}{find_hint(unknown[2], context)}"
    return f"dsgd: {message} (see {getattr(context, 'command_path', 'dsgd')} --help)"


def _command_hint(word: str, context: Any) -> Hint:
    return hint_for(word, context.command.commands, [] if context.parent else rows_for("commands", word))


def _option_hint(word: str, context: Any) -> Hint:
    """Return the option that a word stands for or, for a command that trains, the setting."""
    options = [name for option in context.command.get_params(context) for name in option.opts if name[0] == "-"]
    rows = [row._replace(ours=row.ours.removesuffix(" {}")) for row in option_rows(word, options)]
    if context.command.name in TRAINING:
        from dsgd.settings.hints import key_hint  # too slow for `dsgd --help`
        from dsgd.settings.run_arguments import Settings

        key, settings = word.lstrip("-").replace("-", "_"), (*Settings.__annotations__, "backend", "checkpoint_every")
        if key in settings:
            return Hint(f"{key}=VALUE")
        is_option = rows or same_word(word, options)
        if not is_option and any(hint := key_hint(key, settings, "VALUE")):
            return Hint(f"{hint.meant}=VALUE") if hint.meant in settings else hint
    return hint_for(word, options, rows)


class Command(TyperCommand):
    """A command whose usage line shows each argument's metavar as written; some versions of typer add brackets."""

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        return ["[OPTIONS]", *(str(one.metavar) for one in self.params if one.param_type_name == "argument")]


def dsgd(
    context: typer.Context, version: Annotated[bool, typer.Option("--version", help="Print the version.")] = False
) -> None:
    """Simulate decentralized SGD, and compare it with sharpness-aware minimization.

    Settings are key=value pairs, and several values make a sweep:

    \b
      dsgd run task=digits topology=ring,torus seed=0,1,2 steps=200 --out runs/a
      dsgd report runs/a
    """
    if version:
        print(f"dsgd {__version__}")
    elif context.invoked_subcommand is None:
        print(context.get_help())


def _app_with(commands: Mapping[str, Callable[..., Any]]) -> typer.Typer:
    """Return the command `dsgd` with these subcommands."""
    help_options = {"help_option_names": ["-h", "--help"]}
    whole = typer.Typer(rich_markup_mode=None, pretty_exceptions_enable=False, context_settings=help_options)
    whole.callback(invoke_without_command=True)(dsgd)
    topology_app = typer.Typer(rich_markup_mode=None, help="Inspect graphs and their mixing matrices.")
    whole.add_typer(topology_app, name="topology")
    for words, command in commands.items():
        group, _, name = words.rpartition(" ")
        (topology_app if group else whole).command(name, cls=Command)(command)
    return whole


app = _app_with(COMMANDS)


def _app_for(typed: Sequence[str]) -> typer.Typer:
    """Return `app`, or the part of it that these words need. Typer builds the options of all that an app has."""
    if typed and typed[0] in COMMANDS and " " not in typed[0]:
        return _app_with({typed[0]: COMMANDS[typed[0]]})
    return app


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command and return its exit status. Errors take one line each, after the user's frames."""
    os.environ.setdefault("OMP_WAIT_POLICY", "PASSIVE")  # threads that spin while they wait stall a shared machine
    typed = sys.argv[1:] if arguments is None else arguments
    try:
        with _without_runtime_env(arguments) as others:
            status = _app_for(typed)(args=others, prog_name="dsgd", standalone_mode=False)
        return status if isinstance(status, int) else 0
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except (Exception, KeyboardInterrupt, SystemExit) as error:
        if isinstance(error, SystemExit) and not place_of(error):
            raise  # completion for a shell ends so; a user's own part must not
        if is_debugging() and isinstance(error, Exception):
            raise
        status, lines = told(error)
        output.say(*_user_frames(error), *map(for_command, lines), *version_advice(error))
        return status


@contextmanager
def _without_runtime_env(arguments: Sequence[str] | None) -> Iterator[Sequence[str] | None]:
    """Yield the arguments without those of `backend.runtime_env`, which thus reach the backend and no folder."""
    typed = sys.argv[1:] if arguments is None else arguments
    own = [word for word in typed if re.match(r"\s*backend\.runtime_env\s*[.=]", word)]
    if not own:
        yield arguments
        return
    from dsgd.config_parsing.runtime_env import typed_runtime_env  # too slow for `dsgd --help`

    with typed_runtime_env(own):
        yield [word for word in typed if word not in own]


def _user_frames(error: BaseException) -> list[str]:
    """Return the lines that locate an error in the files that the command has loaded, or in their model."""
    if not USER_FILES or isinstance(error, KeyboardInterrupt | BdbQuit) or not (trace := trace_of(error)):
        return []
    # The message alone locates an error at the top level of a file.
    in_function = any(file in USER_FILES.values() and function != "<module>" for file, _, function, _ in trace.frames)
    if in_function or trace.layer:
        return [*trace.frame_lines(), *trace.place_lines()]
    return []


def _show_warnings_once() -> None:
    """Print each of dsgd's warnings once, as one line. Python would repeat it after every change of its filters."""
    shown, usual, ours = set[str](), warnings.showwarning, f"{Path(__file__).parents[1]}{os.sep}"

    def show(message: Warning | str, category: type[Warning], filename: str, *rest: Any, **more: Any) -> None:
        if category is not UserWarning or not filename.startswith(ours):
            usual(message, category, filename, *rest, **more)
        elif (line := f"warning: {for_command(str(message))}") not in shown:
            shown.add(line)
            output.say(line)

    warnings.showwarning = show


def _print_any_character() -> None:
    """Keep characters such as λ from ending a command whose output has an encoding without them."""
    for stream in (sys.stdout, sys.stderr):
        if not isinstance(stream, io.TextIOWrapper):
            continue
        # Windows gives pipes and files its old code page, but dsgd reads a configuration that it printed as UTF-8.
        if on_windows() and not os.environ.get("PYTHONIOENCODING"):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")
        elif stream.errors == "strict":
            stream.reconfigure(errors="backslashreplace")


def script() -> None:
    """Run the command `dsgd` and end the process with its exit status.

    After a signal it ends at once: Python would die by the signal itself if a library's exec() had passed it on.
    """
    _print_any_character()
    _show_warnings_once()
    keep_freed_memory()
    if READING.intersection(sys.argv[1:2]):
        # Nearly all that these commands import and read stays to their end. A training has tensors to free soon.
        gc.set_threshold(100_000)
    status = main()
    if status in (INTERRUPTED, TERMINATED):
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)
    if not USER_FILES:  # whose objects may wait for their finalizers
        gc.freeze()  # Python's last collections would search all of torch's objects
    sys.exit(status)
