"""The documents name what exists: commands, options, files, links, Python names."""

import ast
import inspect
import re
import shlex
import tomllib
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

import typer.main

import dcnr
from checks.files import at, code, report
from dcnr.cli.layers import ANYWHERE
from dcnr.cli.main import app
from dcnr.client.blocking import Client, Run
from dcnr.model.graph import Definition
from dcnr.model.io.yaml_file import load_analysed
from tests.sources import ROOT, SRC
from tools import generate_commands

DOCUMENTS = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
ARCHITECTURE = ROOT / "ARCHITECTURE.md"
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`([^`\n]+)`")
HEADING = re.compile(r"^#+ (.+)$")
LINK = re.compile(r"\]\(([^)\s]+)\)")
FILE_OR_FOLDER = re.compile(r"[\w.-]+(/[\w.-]+)*(\.(py|proto|toml|md|yaml|binpb)|/)")
SHELL = ("sh", "bash", "console")

Parts = Iterator[tuple[int, str]]
"""Of a document, with the lines where they begin."""


def blocks(path: Path, *languages: str) -> Parts:
    text = path.read_text()
    for block in FENCE.finditer(text):
        if block[1] in languages:
            yield text.count("\n", 0, block.start(2)) + 1, block[2]


def outside_blocks(path: Path, pattern: re.Pattern[str]) -> Parts:
    """The first group of every match."""
    text = FENCE.sub(lambda block: "\n" * block[0].count("\n"), path.read_text())
    for number, line in enumerate(text.splitlines(), 1):
        for match in pattern.finditer(line):
            yield number, match[1]


def spans(path: Path) -> Parts:
    """Inline code."""
    return outside_blocks(path, SPAN)


def command_lines(path: Path) -> Iterator[tuple[int, list[str]]]:
    """Words of every line of a shell block and of every inline code that begins with a command of ours."""
    lines = [(n, line) for begin, body in blocks(path, *SHELL) for n, line in enumerate(body.splitlines(), begin)]
    for number, line in (*lines, *spans(path)):
        try:
            words = shlex.split(line, comments=True)
        except ValueError:
            continue
        if words and words[0] in ("dcnr", "make"):
            yield number, words


@cache
def program() -> Any:
    return typer.main.get_command(app)


def complaints(words: list[str]) -> Iterator[str]:
    """What of a ``dcnr`` line does not exist."""
    if words[1:3] == ["config", "show"] and len(words) > 3:  # It takes another command's name and options.
        yield from complaints(["dcnr", *words[3:]])
        return
    if words[1:3] == ["service", "install"] and len(words) > 3:  # So does this one, after its own option.
        yield from complaints(["dcnr", *(word for word in words[3:] if word != "--system")])
        return
    command: Any = program()
    options: set[str] = {o for p in command.params for o in (*p.opts, *p.secondary_opts)}
    value = False  # Of the option before it.
    given: set[str] = set()
    for word in words[1:]:
        if value:
            value = False
            continue
        if word in (">", "|"):
            return
        if word.startswith("-"):
            name = word.partition("=")[0]
            if name not in options | {"--help", *ANYWHERE}:
                yield f"{command.name} has no {name}"
            if name in given and not any(name in p.opts and p.multiple for p in command.params):
                yield f"{command.name} takes {name} once"
            given.add(name)
            value = "=" not in word and any(
                name in (*p.opts, *p.secondary_opts) and not p.is_flag for p in command.params
            )
        elif hasattr(command, "commands"):
            # `a|b|c` names several commands at once; the last one goes on.
            for choice in word.split("|"):
                if choice not in command.commands:
                    yield f"{command.name} has no command {choice}"
            following = command.commands.get(word.split("|")[-1])
            if following is None:
                return
            command = following
            options = {o for p in command.params for o in (*p.opts, *p.secondary_opts)}


def test_every_command_and_option_exists() -> None:
    targets = re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    found = []
    for path in DOCUMENTS:
        for line, words in command_lines(path):
            if words[0] == "make":
                wrong = [f"make has no target {word}" for word in words[1:] if word not in targets]
            else:
                wrong = list(complaints(words))
            found += [f"{at(path, line)}: found `{shlex.join(words)}`, but {complaint}" for complaint in wrong]
    report(found)


def all_options(command: Any) -> set[str]:
    inner = [option for c in getattr(command, "commands", {}).values() for option in all_options(c)]
    return {
        *inner,
        *(option for parameter in command.params for option in (*parameter.opts, *parameter.secondary_opts)),
    }


def test_every_option_that_is_named_alone_exists() -> None:
    options = all_options(program()) | {"--help"}
    report(
        f"{at(path, line)}: found `{span}`, expected an option of a command"
        for path in DOCUMENTS
        if path.name != "CHANGELOG.md"  # It names the options that were removed.
        for line, span in spans(path)
        if span.startswith("--") and span.split()[0].partition("=")[0] not in options
    )


def test_the_check_sees_what_does_not_exist() -> None:
    assert list(complaints(["dcnr", "train", "x.yaml", "--stepz", "3"])) == ["train has no --stepz"]
    assert list(complaints(["dcnr", "session", "list|shew"])) == ["session has no command shew"]
    assert list(complaints(["dcnr", "train", "--data", "a", "--data=b"])) == ["train takes --data once"]
    assert list(complaints(["dcnr", "trian"])) != []
    assert list(complaints(["dcnr", "config", "show", "train", "--stepz", "3"])) == ["train has no --stepz"]
    assert list(complaints(["dcnr", "nodes", "--network", "there:1"])) == []
    assert list(complaints(["dcnr", "nodes", "--json", "drian"])) == ["nodes has no command drian"]
    assert list(complaints(["dcnr", "model", "template", "gpt", ">", "--file"])) == []


def test_the_reference_of_commands_is_current() -> None:
    if generate_commands.PAGE.read_text(encoding="utf-8") != generate_commands.markdown():
        report(
            [f"{at(generate_commands.PAGE)}: found other text than --help has. Run: python tools/generate_commands.py"]
        )


@cache
def anchors(path: Path) -> frozenset[str]:
    """The headings of a document, as links name them."""
    headings = (heading for _, heading in outside_blocks(path, HEADING))
    return frozenset(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)


def test_relative_links_resolve() -> None:
    found = []
    for path in DOCUMENTS:
        for line, target in outside_blocks(path, LINK):
            name, _, anchor = target.partition("#")
            file = path.parent / name if name else path
            if "://" not in target and not (file.exists() and (not anchor or anchor in anchors(file))):
                found.append(f"{at(path, line)}: found a link to {target}, expected an existing file and heading")
    report(found)


def test_every_file_that_is_named_exists() -> None:
    """Relative to the root or to the package; patterns with placeholders name files of a store, not of ours."""
    made = {".venv/"}
    report(
        f"{at(path, line)}: found `{name}`, expected an existing file or folder"
        for path in DOCUMENTS
        for line, name in spans(path)
        if FILE_OR_FOLDER.fullmatch(name) and name not in made
        if not any((base / name).exists() for base in (ROOT, SRC / "dcnr"))
    )


def test_architecture_has_the_packages_in_the_order_of_the_import_contract() -> None:
    contract, *_ = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = [name for line in contract["layers"] for name in line.split(" | ") if (SRC / "dcnr" / name).is_dir()]
    assert re.findall(r"^\| `(\w+)/` \|", ARCHITECTURE.read_text(), re.MULTILINE) == layers


def test_the_docstring_of_each_package_names_its_parts() -> None:
    found = []
    for path in (SRC / "dcnr").glob("*/__init__.py"):
        named = set(re.findall(r"``([a-z_]+)``", code(path).docstring or "")) - {"dcnr"}
        folders = {inner.parent.name for inner in path.parent.glob("*/__init__.py")}
        modules = {inner.stem for inner in path.parent.glob("*.py")}
        found += [f"{at(path)}: found no word of the part {name}" for name in folders - named]
        found += [f"{at(path)}: found {name}, expected a part that exists" for name in named - folders - modules]
    report(found)


def test_a_members_question_crosses_six_packages_at_most() -> None:
    walk = ARCHITECTURE.read_text().partition("## From a member's question")[2].partition("\n## ")[0]
    assert 1 < len(set(re.findall(r"^\| `(\w+)/", walk, re.MULTILINE))) <= 6


def test_python_blocks_use_what_exists() -> None:
    keywords: dict[str, Callable[..., Any]] = {
        "train": Client.train,
        "generate": Run.generate,
        "state_dict": Run.state_dict,
        "local": dcnr.local,
    }
    known = {name: set(inspect.signature(function).parameters) for name, function in keywords.items()}
    found = []
    for path in DOCUMENTS:
        for begin, body in blocks(path, "python"):
            for node in ast.walk(ast.parse(body, at(path, begin))):
                match node:
                    case ast.Attribute(value=ast.Name(id="dcnr"), attr=name) if name not in dcnr.__all__:
                        wrong = [f"dcnr.{name}, expected a name of dcnr.__all__"]
                    case ast.Call(func=ast.Attribute(attr=name)) if name in known:
                        given = {keyword.arg for keyword in node.keywords}
                        wrong = [f"{name}({k}=), expected a parameter that it has" for k in given - known[name]]
                    case _:
                        continue
                found += [f"{at(path, begin + node.lineno - 1)}: found {what}" for what in wrong]
    report(found)


def definition_of(program: str) -> Definition:
    names: dict[str, Any] = {}
    exec(program.replace("print(g.summary())", "definition = g.definition()"), names)
    definition: Definition = names["definition"]
    return definition


def problems(found: list[tuple[str, str]], read: Callable[[str], Definition]) -> Iterator[str]:
    """Of blocks, each with its place, that should be models with a cost."""
    for where, body in found:
        try:
            if not read(body).costs:
                yield f"{where}: found a model without a cost, expected one"
        except Exception as error:  # Whatever an example does wrong, the others are read too.
            yield f"{where}: found {type(error).__name__}: {error}, expected a model"


def test_graphs_in_python_blocks_are_models() -> None:
    found = [(at(path, n), body) for path in DOCUMENTS for n, body in blocks(path, "python") if "dcnr.Graph(" in body]
    assert found
    report(problems(found, definition_of))


def test_model_files_in_yaml_blocks_are_models() -> None:
    """Blocks that begin with the name of a model; others are parts of one."""
    found = [(at(path, n), body) for path in DOCUMENTS for n, body in blocks(path, "yaml") if body.startswith("name: ")]
    page = ROOT / "docs" / "reference" / "model-yaml.md"
    expected = {(at(page, n), body) for n, body in blocks(page, "yaml")}
    assert expected
    report(f"{where}: found a block without a name, expected a whole model" for where, _ in expected - set(found))
    report(problems(found, lambda body: load_analysed(body).definition))
