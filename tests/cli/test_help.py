"""Layout of the help, and shell completion."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest
from typer.testing import CliRunner

from dcnr.cli.layers import Command
from dcnr.cli.main import COMMANDS, DAILY, app, parser

TEXT_WIDTH = 78
"""The width of the help on a terminal of 80 columns."""


def help_of(*path: str) -> str:
    result = CliRunner().invoke(app, [*path, "--help" if path else "--help-all"], terminal_width=TEXT_WIDTH)
    assert result.exit_code == 0
    return result.stdout


def sections(text: str) -> dict[str, list[str]]:
    """The lines below each heading."""
    return {found[1]: found[2].splitlines() for found in re.finditer(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE)}


def visible(command: Command, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Command]]:
    yield path, command
    for name, child in getattr(command, "commands", {}).items():
        if not child.hidden:
            yield from visible(child, (*path, name))


def test_every_command_is_under_a_heading_and_the_daily_ones_come_first() -> None:
    shown = {heading: [line.split()[0] for line in lines] for heading, lines in sections(help_of()).items()}
    assert list(shown) == [*COMMANDS, "Options"]
    listed = [name for heading in COMMANDS for name in shown[heading]]
    assert listed == [name for names in COMMANDS.values() for name in names]
    assert set(listed) == {path[0] for path, _ in visible(parser()) if path}
    assert listed[0] == "chat"
    assert listed.index("data") < listed.index("orchestrator") < listed.index("simulate")


@pytest.mark.parametrize("arguments", [[], ["-h"], ["--help"]])
def test_the_help_fits_one_screen_and_lists_the_daily_commands(arguments: list[str]) -> None:
    help_of()  # The parser is cached, and must not remember --help-all.
    text = CliRunner().invoke(app, arguments, terminal_width=TEXT_WIDTH).output
    assert len(text.splitlines()) <= 40
    assert max(map(len, text.splitlines())) <= 80
    names = {line.split()[0] for lines in sections(text).values() for line in lines}
    assert {name for name in names if not name.startswith("-")} == DAILY
    assert "--help-all" in names


def test_a_command_that_the_help_omits_is_suggested_for_a_typo() -> None:
    assert "Did you mean 'orchestrator'" in CliRunner().invoke(app, ["orchestrater"]).stderr


def test_pnode_is_defined_in_one_line() -> None:
    assert re.search(r"^  A PNode is .*\.$", help_of(), re.MULTILINE)


@pytest.mark.parametrize("path", [path for path, one in visible(parser()) if hasattr(one, "commands")], ids=" ".join)
def test_every_summary_is_a_whole_sentence_on_one_line(path: tuple[str, ...]) -> None:
    shown = sections(help_of(*path))
    lines = [line for heading in (("Commands",) if path else COMMANDS) for line in shown[heading]]
    assert [line for line in lines if not re.fullmatch(r"  [a-z-]+  +[A-Z].*[^.]\.", line) or len(line) > 80] == []


@pytest.mark.trial
def test_every_option_is_shown_once_and_long_lists_have_headings() -> None:
    for path, command in visible(parser()):
        shown = sections(help_of(*path))
        lines = [line for lines in shown.values() for line in lines]
        flags = [re.search(r"--[\w-]+", line)[0] for line in lines if line.startswith("  -")]
        options = [one for one in command.params if one.param_type_name == "option" and not one.hidden]
        assert sorted(flags) == sorted(["--help", *(one.opts[0] for one in options)]), path
        assert sum(line.startswith("  -") for line in shown["Options"]) <= 12, path


def test_headings_of_options_are_in_the_order_of_their_first_use() -> None:
    shown = sections(help_of("data", "add"))
    assert list(shown) == ["Arguments", "Dataset", "Text", "Chats", "Tables and arrays", "Options"]
    assert shown["Text"][0].startswith("  --tokenizer")


@pytest.mark.trial
def test_all_defaults_are_shown_in_one_form() -> None:
    for path, _ in visible(parser()):
        assert not re.search(r"Default:|\]\s+\[(x|\d|default)", help_of(*path)), path
    assert "Batches per evaluation. [default: 4; with LoRA 64 examples; x>=1]" in " ".join(help_of("train").split())


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """An environment whose ``dcnr`` fails if it has loaded anything that is slow or could reach a network."""
    heavy = {"grpc", "torch", "numpy", "asyncio", "dcnr.client.blocking"}
    program = tmp_path_factory.mktemp("program") / "dcnr"
    program.write_text(
        f"#!{sys.executable}\nimport sys\nfrom dcnr.cli.main import main\n"
        f"try:\n    main()\nfinally:\n    assert not {heavy} & set(sys.modules)\n"
    )
    program.chmod(0o755)
    return {**os.environ, "PATH": f"{program.parent}{os.pathsep}{os.environ['PATH']}"}


@pytest.fixture(scope="module")
def bash_completion(environment: dict[str, str]) -> str:
    done = subprocess.run(["dcnr", "completion", "bash"], env=environment, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.mark.trial
@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("tr", ["train", "trust"]),
        ("net", []),
        ("session s", ["show", "stop", "suspend"]),
        ("train gpt.yaml --verbose --gradient", ["--gradient-bits"]),
        ("up --http --pnode", ["--pnodes", "--pnode-ports"]),
        ("session show --j", ["--json"]),
        ("--version stat", ["status"]),
        ("--help-all orch", ["orchestrator"]),
        ("completion z", ["zsh"]),
        ("train --optimizer ad", ["adamw", "adam"]),
        ("train --schedule co", ["cosine", "constant"]),
        ("train --parallel p", ["pipeline"]),
        ("train --precision f", ["float32", "float64"]),
        ("model template l", ["llama"]),
        ("train --data gp", []),  # Then bash completes file names.
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bash_completes(line: str, expected: list[str], environment: dict[str, str], bash_completion: str) -> None:
    script = f"""
        {bash_completion}
        COMP_WORDS=(dcnr {line}) COMP_CWORD={len(line.split())}
        $(complete -p dcnr | grep -o '_dcnr[a-z_]*') dcnr
        echo "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(["bash", "--norc", "-c", script], env=environment, capture_output=True, text=True, timeout=60)
    assert (done.stdout.split(), done.stderr) == (expected, "")


@pytest.mark.trial
@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_the_request_of_another_shell_is_answered(shell: str, environment: dict[str, str]) -> None:
    assert f"_DCNR_COMPLETE=complete_{shell}" in CliRunner().invoke(app, ["completion", shell]).stdout
    environment = environment | {
        "_DCNR_COMPLETE": f"complete_{shell}",
        "_TYPER_COMPLETE_ARGS": "dcnr session sus",
        "_TYPER_COMPLETE_FISH_ACTION": "get-args",
    }
    answer = subprocess.check_output(["dcnr"], env=environment, text=True, timeout=60)
    assert "suspend" in answer
    assert "stop" not in answer


def test_an_unknown_shell_is_refused() -> None:
    assert CliRunner().invoke(app, ["completion", "csh"]).exit_code == 2
