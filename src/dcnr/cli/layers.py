"""Configuration layers: a flag overrides an environment variable, which overrides the ``--config`` file, which overrides the default.

Typer does the layering. This module adds what it lacks: reading the file, and reporting unknown keys and variables.

The file is TOML. A table is named as its command is (``[train]``, ``[model.template]``), a key as its option without the dashes; a key
above all tables is for every command that has the option. Values are read as if they were typed, lists as if they were typed with commas. A
variable is ``DCNR_`` with the words of command and option: ``DCNR_TRAIN_BATCH_SIZE``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

import typer
from typer.core import TyperGroup

from dcnr.cli.other_names import harmless, known_as
from dcnr.cli.repeats import refuse_repeats
from dcnr.cli.show.output import warn
from dcnr.errors import ConfigError

PREFIX = "DCNR"
OTHERS = (
    "DCNR_LIFELINE",
    "DCNR_PNODES_HERE",
    "DCNR_HANG_FACTOR",
    "DCNR_KERNELS",
    "DCNR_KERNEL_CACHE",
    "DCNR_OFFER_PORTABLE",
    "DCNR_LLAMA_CPP",
    "DCNR_GPU_RACE",
    "DCNR_GPU_DECODER",
    "DCNR_TORCH",
)
"""``DCNR_`` variables that are not options: processes pass most of them to their children, and ``make`` reads the last."""
ANYWHERE = ("--config", "--debug", "--verbose")
"""Global options that are also accepted after the command's name, where people look for them."""
_ONLY_IN_OWN_TABLE = {("serve", "listen"), ("init", "store")}
"""Options that a key above all tables does not set. There, ``listen`` is the address of a network, to which the API must not move, and ``store``
is that of an existing one."""

Command = Any
"""Type of Typer's commands, groups and parameters, whose classes are private to Typer."""
BARE = {"up": ("--http", "127.0.0.1:8000"), "join": ("--http", "127.0.0.1:8001"), "doctor": ("--device", "auto")}
"""For each command with an option whose value can be left out: the option, and its value then."""


class Root(TyperGroup):
    """Root of the command tree: accepts options before and after the names of commands, refuses repeated ones, and
    improves the parser's error messages."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        refuse_repeats(self)
        for option in options(self):
            option.parameter.show_envvar = False  # One rule names them all: docs/reference/configuration.md.

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        global_options, rest = _split_global(args)
        return super().parse_args(ctx, with_values(global_options + _options_after_command(self, rest)))

    def invoke(self, ctx: Any) -> Any:
        """Runs the command. On a usage error, suggests the option that another tool's name stands for, or quotes if the shell has expanded
        a pattern. Never suggests a destructive command."""
        try:
            return super().invoke(ctx)
        except typer.TyperException as error:
            wrong: Any = error  # The classes for wrong usage are not public.
            context = getattr(wrong, "ctx", None)
            known = {flag for parameter in context.command.params for flag in parameter.opts} if context else set()
            if hasattr(wrong, "possibilities"):
                wrong.possibilities = known_as(wrong.option_name, known) or wrong.possibilities
            elif "--data" in known and "unexpected extra argument" in wrong.message:
                wrong.message += ". A pattern for --data needs quotes, as in 'books/*.txt'"
            else:
                wrong.message = harmless(wrong.message or "")
            raise


def with_values(arguments: list[str]) -> list[str]:
    """Gives an option of :data:`BARE` its value if that is left out."""
    option, value = next((BARE[word] for word in arguments if word in BARE), (None, None))
    return [
        f"{word}={value}" if word == option and following.startswith("-") else word
        for word, following in zip(arguments, [*arguments[1:], "-"], strict=False)
    ]


def _split_global(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Separates the global options (:data:`ANYWHERE`) from the other arguments."""
    first: list[str] = []
    rest: list[str] = []
    words = iter(arguments)
    for word in words:
        if word == "--":
            rest += [word, *words]
        elif word.partition("=")[0] in ANYWHERE:
            first.append(word)
            if word == "--config":
                first += islice(words, 1)  # The file's name, if there is one.
        else:
            rest.append(word)
    return first, rest


def _options_after_command(root: Command, arguments: list[str]) -> list[str]:
    """Moves a command's options behind its name: ``invite --network ADDR list`` becomes ``invite list --network ADDR``."""
    command, rest = root, arguments
    leading: list[list[str]] = []  # Each is the name of a command, or an option with its value.
    while rest and hasattr(command, "commands"):
        word, length = rest[0], 1
        if word in command.commands:
            command = command.commands[word]
        else:
            matching = [option.parameter for option in options(command) if _is_named(option.parameter, word)]
            if not matching:
                break
            if "=" not in word and not all(parameter.is_flag for parameter in matching):
                length = 2
        leading.append(rest[:length])
        rest = rest[length:]
    kept: list[str] = []
    moved: list[str] = []
    for words in leading:
        if any(_is_named(parameter, words[0]) for parameter in command.params):
            moved += words
        else:
            kept += words
    return kept + moved + rest


def _is_named(parameter: Command, word: str) -> bool:
    """Whether ``word`` is a flag of ``parameter``, with or without ``=VALUE``."""
    return word.startswith("-") and word.partition("=")[0] in (*parameter.opts, *parameter.secondary_opts)


# --- the tree of commands ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """An option of the command at ``path``, with its config file ``keys`` and environment ``variables`` (the command's own first)."""

    path: tuple[str, ...]
    keys: tuple[str, ...]
    variables: tuple[str, ...]
    parameter: Command


@cache
def options(root: Command) -> tuple[Option, ...]:
    """Every option of every command, those of ``dcnr`` itself with an empty path. Each start needs them several times."""
    return tuple(_walk_options(root))


def _walk_options(root: Command) -> Iterator[Option]:
    stack: list[tuple[tuple[str, ...], Command]] = [((), root)]
    while stack:
        path, node = stack.pop()
        for parameter in node.params:
            flags = [flag for flag in parameter.opts if flag.startswith("--")]
            if not flags or parameter.name in ("help", "help_all", "version"):
                continue
            given = parameter.envvar
            keys = tuple(map(_key, flags))
            named = [_variable(*path, name) for name in (parameter.name, *keys[1:])]
            named += [given] if isinstance(given, str) else given or ()
            yield Option(path=path, keys=keys, variables=tuple(dict.fromkeys(named)), parameter=parameter)
        stack += [((*path, name), child) for name, child in reversed(getattr(node, "commands", {}).items())]


def _variable(*words: str) -> str:
    return "_".join((PREFIX, *words)).upper().replace("-", "_")


def _key(flag: str) -> str:
    return flag.lstrip("-").replace("-", "_")


class Contexts:
    """Cache of a parser context for each command, created without parsing. Typer needs one to convert an option's value."""

    def __init__(self, top: Any) -> None:
        self.options = options(top.command)
        self._known: dict[tuple[str, ...], Any] = {(): top}

    def of(self, path: tuple[str, ...]) -> Any:
        if path not in self._known:
            parent = self.of(path[:-1])
            child = parent.command.commands[path[-1]]
            made = child.context_class(child, parent=parent, info_name=path[-1], **child.context_settings)
            self._known[path] = made
        return self._known[path]


# --- the file ----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class FileLayer:
    """Values of the ``--config`` file, in the form of Typer's ``default_map``: nested by command, then by parameter."""

    path: Path
    defaults: dict[str, Any] = field(default_factory=dict)
    lines: dict[tuple[str, ...], int] = field(default_factory=dict)
    """Line number of each (command, ..., key) in the config file, for messages. Keys that do not begin a line are missing."""
    taken: dict[tuple[str, ...], str] = field(default_factory=dict)
    """The config file's key that set each (command, ..., parameter) in the command's own table, to detect a second
    one."""
    taken_above: dict[tuple[str, ...], str] = field(default_factory=dict)
    """The same for the keys above all tables."""


def read(path: Path, contexts: Contexts) -> FileLayer:
    """Reads a config file. Raises :class:`ConfigError` with the file and key of every unknown key and invalid value."""
    import tomllib

    from dcnr.base.decoding import decoded
    from dcnr.errors import InvalidData

    try:
        text = decoded(path.read_bytes())[0].replace("\r\n", "\n").replace("\r", "\n")
        document = tomllib.loads(text)
    except OSError as error:
        raise ConfigError(f"config file {path} cannot be read: {error.strerror}") from error
    except (InvalidData, tomllib.TOMLDecodeError) as error:
        raise ConfigError(f"config file {path} cannot be read: {error}") from error
    layer = FileLayer(path=path, lines=_lines(text))
    problems: list[str] = []
    _fill(layer, contexts, problems, document, ())
    if problems:
        raise ConfigError("\n".join(problems))
    return layer


def _fill(
    layer: FileLayer, contexts: Contexts, problems: list[str], table: Mapping[str, Any], path: tuple[str, ...]
) -> None:
    """Validates the TOML table of the command ``path``, and its subtables, and adds their values to ``layer``."""
    known = contexts.options
    groups = {option.path[: len(path) + 1] for option in known if len(option.path) > len(path)}
    below = sorted(option[-1] for option in groups if option[:-1] == path)
    for key, value in table.items():
        if isinstance(value, dict) and key in below:
            _fill(layer, contexts, problems, value, (*path, key))
            continue
        normalized = key.replace("-", "_")
        # Above all tables a key is for every command that has the option.
        matching = [o for o in known if normalized in o.keys and (o.path == path or not path)]
        matching = [o for o in matching if path or (*o.path, normalized) not in _ONLY_IN_OWN_TABLE]
        # A value of ``dcnr`` itself would take the place of the group's table: ``config``, which no file can name anyway.
        matching = [o for o in matching if o.path or key not in below]
        where = ".".join((*path, key))
        at = f"{layer.path}, line {layer.lines[(*path, key)]}" if (*path, key) in layer.lines else str(layer.path)
        if where == "network" and isinstance(value, dict):
            problems.append(f"{at}: found a table of `network`, which is no command: name it `model`")
            continue
        if not matching and key in below:
            problems.append(f"{at}: {where}: found {value!r}, expected a table, [{where}]")
            continue
        if not matching:
            names = sorted({o.keys[0] for o in known if o.path == path or not path} | set(below))
            ours = known_as(normalized, {f"--{name.replace('_', '-')}" for name in names})
            expected = repr(_key(ours[0])) if ours else nearest_name(normalized, names)
            problems.append(f"{at}: unknown key: found {where!r}, expected {expected}")
            continue
        try:
            texts = [_texts(option, value) for option in matching]
            for option, text in zip(matching, texts, strict=True):
                option.parameter.process_value(contexts.of(option.path), text)
        except (ConfigError, typer.BadParameter) as error:
            reason = getattr(error, "message", None) or str(error)
            problems.append(f"{at}: {where}: found {value!r}: {reason}")
            continue
        for option, text in zip(matching, texts, strict=True):
            into = layer.defaults
            for word in option.path:
                into = into.setdefault(word, {})
            name = option.parameter.name
            taken = layer.taken if path else layer.taken_above
            if (first := taken.setdefault((*option.path, name), where)) != where:
                problems.append(f"{at}: {where}: found the option of {first} by its other name, expected one of them")
                break
            # What stands in the command's own table beats what stands above all tables.
            if path or name not in into:
                into[name] = text


def _texts(option: Option, value: Any) -> str | list[str]:
    """Converts a TOML value to command-line text: a list of texts if the option can be repeated."""
    if not getattr(option.parameter, "multiple", False):
        return _text(value)
    return [_text(item) for item in value] if isinstance(value, list) else [_text(value)]


def _text(value: Any) -> str:
    """Converts a TOML value to command-line text. Raises :class:`ConfigError` for a table."""
    if isinstance(value, list):
        return ",".join(_text(item) for item in value)
    if isinstance(value, dict):
        raise ConfigError("found a table, expected a value")
    return str(value).lower() if isinstance(value, bool) else str(value)


def _lines(text: str) -> dict[tuple[str, ...], int]:
    """Returns the line number of each table header and of each key that begins a line, which covers hand-written TOML."""
    lines: dict[tuple[str, ...], int] = {}
    table: tuple[str, ...] = ()
    for number, line in enumerate(text.splitlines(), 1):
        if header := re.match(r"\s*\[{1,2}\s*([\w.\- ]+?)\s*\]", line):
            table = tuple(part.strip() for part in header[1].split("."))
            lines.setdefault(table, number)
        elif key := re.match(r"\s*[\"']?([\w-]+)[\"']?\s*=", line):
            lines.setdefault((*table, key[1]), number)
    return lines


def nearest_name(name: str, known: Iterable[str], otherwise: str = "") -> str:
    # Imported here, so that only a typo pays for loading it.
    from dcnr.base.name_lists import nearest

    return nearest(name, list(known), otherwise)


# --- variables ---------------------------------------------------------------------------------------------


def unknown_variables(root: Command, environment: Mapping[str, str]) -> list[str]:
    """Returns a warning for every ``DCNR_`` variable that belongs to no option. These are not errors, because, unlike a config file, the
    environment is shared with scripts and other versions."""
    ours = [name for name in environment if name.startswith(f"{PREFIX}_")]
    if not ours:
        return []
    known = {variable for option in options(root) for variable in option.variables} | set(OTHERS)
    # The common beginning would make any two names alike.
    endings = sorted(name.removeprefix(PREFIX) for name in known)
    complaints = []
    for name in sorted(set(ours) - known):
        closest = nearest_name(name.replace("DCNR_NETWORK_", "DCNR_MODEL_").removeprefix(PREFIX), endings, "none")
        expected = closest if closest == "none" else PREFIX + closest.strip("'")
        complaints.append(f"unknown variable: found {name}, expected {expected}")
    return complaints


def apply(context: typer.Context, path: Path | None) -> None:
    """Installs the environment variables and the config file at ``path`` as sources of option values, before any command runs."""
    root: Command = context.command
    for complaint in unknown_variables(root, os.environ):
        warn(f"warning: {complaint}")
    for option in options(root):
        # The parser only knows the command's own variable, and would ask it last.
        if len(option.variables) > 1:
            option.parameter.envvar = list(option.variables)
    if path is not None:
        layer = read(path, Contexts(context))
        context.default_map = layer.defaults
        context.obj = layer


def of_root(context: Any, name: str) -> Any:
    """Returns the value of a global option, including the config file, which Typer had not yet read when it parsed the option."""
    (parameter,) = (parameter for parameter in context.command.params if parameter.name == name)
    given = context.lookup_default(name)
    if given is None or context.get_parameter_source(name).name != "DEFAULT":
        return context.params[name]
    return parameter.process_value(context, given)


def has_subcommand(context: Any) -> bool:
    """Whether a group that is also a command was given a subcommand. Warns of flags before it that only the group has."""
    if context.invoked_subcommand is None:
        return False
    for parameter in context.command.params:
        if context.get_parameter_source(parameter.name).name == "COMMANDLINE":
            warn(f"warning: {parameter.opts[0]} has no effect on `{context.invoked_subcommand}`")
    return True


def precedence(context: Any, name: str) -> int:
    """Ranks the layer that has set the option ``name`` of a top-level command: a higher one overrides, and 0 is the default."""
    source = context.get_parameter_source(name).name
    if source == "DEFAULT_MAP" and (context.info_name, name) in context.obj.taken:
        source = "OWN_TABLE"
    return ("DEFAULT", "DEFAULT_MAP", "OWN_TABLE", "ENVIRONMENT", "COMMANDLINE").index(source)
