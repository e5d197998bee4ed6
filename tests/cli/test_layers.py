"""Where options come from: a flag beats a variable, a variable the file, the file the default."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from enum import EnumType
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import pytest
from typer.testing import CliRunner, Result

from dcnr.cli.main import app

FILE = """\
network = "127.0.0.1:9"

[train]
lr = 0.01
batch-size = 16
betas = [0.8, 0.9]
exact = "strict"

[up]
pnodes = 5

[session.verify]
from = 3
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    path = tmp_path / "dcnr.toml"
    path.write_text(FILE)
    return path


def dcnr(*arguments: object, **variables: str) -> Result:
    return CliRunner().invoke(app, [str(a) for a in arguments], env=dict(variables))


def shown(*arguments: object, **variables: str) -> dict[str, tuple[Any, str]]:
    """``config show --json``: option to value and source."""
    result = dcnr("config", "show", *arguments, "--json", **variables)
    assert result.exit_code == 0, result.output
    rows = [json.loads(line) for line in result.stdout.splitlines()]
    return {f"{row['command']} {row['option']}": (row["value"], row["from"]) for row in rows}


def test_each_layer_beats_the_one_below(file: Path) -> None:
    lr = "dcnr train --lr"
    assert shown("train")[lr] == (None, "default"), "it depends on --lora"
    assert shown("train")["dcnr train --clip-norm"] == (1.0, "default")
    assert shown("train", "--config", file)[lr] == (0.01, f"file {file}:4")
    assert shown("train", "--config", file, DCNR_TRAIN_LR="0.5")[lr] == (0.5, "variable DCNR_TRAIN_LR")
    both = shown("train", "--lr", "0.7", "--config", file, DCNR_TRAIN_LR="0.5")
    assert both[lr] == (0.7, "flag")
    assert both["dcnr train --batch-size"] == (16, f"file {file}:5")
    assert both["dcnr train --betas"] == ("0.8,0.9", f"file {file}:6")


def test_the_commands_themselves_see_the_layers(file: Path) -> None:
    train = ["train", "n", "--data", "d", "--steps", "1"]
    assert "--exact strict is not supported in this version" in dcnr(*train, "--config", file).stderr
    assert "--exact strict is not supported in this version" in dcnr("--config", file, *train).stderr
    assert "--exact strict is not supported in this version" in dcnr(*train, DCNR_CONFIG=str(file)).stderr
    assert "127.0.0.1:9" in dcnr(*train, "--config", file, DCNR_TRAIN_EXACT="best").stderr
    assert "127.0.0.1:1" in dcnr(*train, "--config", file, "--exact", "best", "--network", "127.0.0.1:1").stderr


def test_a_key_above_all_tables_is_for_every_command_that_has_the_option(file: Path) -> None:
    everything = shown("--config", file)
    for command in ("nodes", "train", "model create", "session verify"):
        assert everything[f"dcnr {command} --network"] == ("127.0.0.1:9", f"file {file}:1")
    assert everything["dcnr session verify --from"] == (3, f"file {file}:13")
    assert everything["dcnr --config"] == (str(file), "flag")
    file.write_text("json = true\n[nodes]\njson = false\n")
    everything = shown("--config", file)
    assert everything["dcnr nodes --json"] == (False, f"file {file}:3")
    assert everything["dcnr status --json"] == (True, f"file {file}:1")


def test_the_commands_own_variable_beats_the_one_of_all_commands(file: Path) -> None:
    network = "dcnr train --network"
    both = {"DCNR_NETWORK": "127.0.0.1:2", "DCNR_TRAIN_NETWORK": "127.0.0.1:3"}
    assert shown("train", **both)[network] == ("127.0.0.1:3", "variable DCNR_TRAIN_NETWORK")
    assert shown("nodes", **both)["dcnr nodes --network"] == ("127.0.0.1:2", "variable DCNR_NETWORK")
    assert shown("nodes", "--config", file, DCNR_NETWORK="x")["dcnr nodes --network"] == ("x", "variable DCNR_NETWORK")
    assert "127.0.0.1:3" in dcnr("train", "n", "--data", "d", "--steps", "1", **both).stderr


def test_a_variable_of_the_command_network_is_reported_with_that_of_model() -> None:
    warning = "found DCNR_NETWORK_TEMPLATE_VOCAB, expected DCNR_MODEL_TEMPLATE_VOCAB"
    assert warning in dcnr("model", "template", "gpt", DCNR_NETWORK_TEMPLATE_VOCAB="88").stderr


def test_an_option_that_can_be_repeated_takes_a_list_or_one_value(file: Path) -> None:
    for text, value in (("['a', 'b']", ["a", "b"]), ("'a'", ["a"])):
        file.write_text(f"[charter.propose]\nadd-model = {text}\n")
        found, source = shown("charter", "propose", "--config", file)["dcnr charter propose --add-model"]
        assert (found, source) == (str(value), f"file {file}:2")


def test_debug_in_the_file_is_in_effect(file: Path) -> None:
    file.write_text("debug = true\n")
    assert shown("--config", file)["dcnr --debug"] == (True, f"file {file}:1")
    assert type(dcnr("nodes", "--config", file).exception).__name__ == "Unreachable"
    assert type(dcnr("nodes", "--config", file, DCNR_DEBUG="0").exception) is SystemExit
    file.write_text("debug = false\n")
    assert type(dcnr("nodes", "--config", file).exception) is SystemExit
    assert type(dcnr("nodes", "--config", file, "--debug").exception).__name__ == "Unreachable"


def test_every_option_of_every_command_is_shown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DCNR_JOIN_LOW_PRIORITY")
    monkeypatch.delenv("DCNR_UP_LOW_PRIORITY")
    everything = shown()
    assert len(everything) > 80
    assert {"dcnr --debug", "dcnr pnode --memory", "dcnr model template --preset"} <= set(everything)
    assert {source for _, source in everything.values()} == {"default"}
    assert re.search(r"^dcnr train +--clip-norm +1.0 +default *$", dcnr("config", "show").stdout, re.MULTILINE)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[trian]\nlr = 3", "line 1: unknown key: found 'trian', expected 'train'"),
        ("[train]\n\nlrr = 3", "line 3: unknown key: found 'train.lrr', expected 'lr'"),
        ("[train]\nlearning-rate = 3", "unknown key: found 'train.learning-rate', expected 'lr'"),
        ("netwrk = 'a'", "line 1: unknown key: found 'netwrk', expected 'network'"),
        ("[session.verfy]\nto = 3", "unknown key: found 'session.verfy', expected 'verify'"),
        ("[up]\npnodes = 0", "line 2: up.pnodes: found 0: "),
        ("[up]\npnodes = 1.5", "line 2: up.pnodes: found 1.5: "),
        ("[up]\npnodes = true", "line 2: up.pnodes: found True: "),
        ("[train]\nlr = 'fast'", "line 2: train.lr: found 'fast': "),
        ("[up.home]\na = 1", "found a table, expected a value"),
        ("\nconfig = 'b.toml'", "line 2: config: found 'b.toml', expected a table, [config]"),
        ("[[train]]\nlr = 3", "line 1: train: found [{'lr': 3}], expected a table, [train]"),
        ("[network.template]\ndim = 8", "found a table of `network`, which is no command: name it `model`"),
        ("[train]\nbatch-size = 8\nbatch_size = 4", "line 3: train.batch_size: found the option of train.batch-size"),
        ("[up\n", "cannot be read: Expected ']'"),
    ],
)
def test_a_wrong_file_is_wrong_usage_and_names_file_and_key(file: Path, text: str, said: str) -> None:
    file.write_text(text)
    result = dcnr("nodes", "--config", file)
    assert result.exit_code == 2
    assert str(file) in result.stderr
    assert said in result.stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "cp1252"])
def test_the_file_may_be_saved_in_every_usual_encoding(file: Path, encoding: str) -> None:
    file.write_bytes("# größer\r\n[train]\r\nlr = 0.5\r\n".encode(encoding))
    assert shown("--config", file)["dcnr train --lr"] == (0.5, f"file {file}:3")


def test_a_damaged_file_is_named(file: Path) -> None:
    file.write_bytes("# größer\n".encode() + b"\xff")
    result = dcnr("nodes", "--config", file)
    assert result.exit_code == 2
    assert "line 2: found the byte 0xff" in result.stderr


def test_all_wrong_keys_are_named(file: Path) -> None:
    file.write_text("[train]\na = 1\nbb = 2\nlr = 'x'\n")
    assert dcnr("nodes", "--config", file).stderr.count(str(file)) == 3


def test_no_file_is_wrong_usage(tmp_path: Path) -> None:
    result = dcnr("nodes", "--config", tmp_path / "absent.toml")
    assert result.exit_code == 2
    assert result.stderr == f"error: config file {tmp_path / 'absent.toml'} cannot be read: No such file or directory\n"


def test_an_unknown_variable_is_a_warning_with_the_nearest_name(file: Path) -> None:
    result = dcnr("config", "show", "up", DCNR_TRIAN_LR="1", DCNR_ZZZZ="1", DCNR_TORCH="default", DCNR_NETWORK="x")
    assert result.exit_code == 0
    assert result.stderr.splitlines() == [
        "warning: unknown variable: found DCNR_TRIAN_LR, expected DCNR_TRAIN_LR",
        "warning: unknown variable: found DCNR_ZZZZ, expected none",
    ]


def test_a_variable_named_like_the_version_is_no_option() -> None:
    result = dcnr("config", "show", "up", DCNR_VERSION="1.2.3")
    assert result.exit_code == 0
    assert "found DCNR_VERSION, expected" in result.stderr


def _allowed(parameter: Any) -> int | str:
    """An existing file if an option needs one, one of its choices, or a number in its range."""
    if getattr(parameter.type_descriptor.parameter_info, "exists", False):
        return __file__
    if get_origin(annotation := parameter.type_descriptor.annotation) is Literal:
        return get_args(annotation)[0]
    if isinstance(annotation, EnumType):
        return next(iter(annotation))
    least, most = getattr(parameter, "min", None), getattr(parameter, "max", None)
    return max(min(20, most or 20), least or 0)


@pytest.mark.trial
def test_every_variable_that_is_known_is_read() -> None:
    """No name is promised that the parser ignores."""
    from typer.main import get_command

    from dcnr.cli.layers import Option, options

    commands: dict[tuple[str, ...], list[Option]] = {}
    for option in options(get_command(app)):
        if "config" not in option.keys and option.path != ("config", "show"):
            commands.setdefault(option.path, []).append(option)
    for path, given in commands.items():
        # An option with several variables takes the first one that is set.
        for number in range(max(len(option.variables) for option in given)):
            asked = {option.variables[number]: option for option in given if len(option.variables) > number}
            parameters = {variable: option.parameter for variable, option in asked.items()}
            values = {
                name: str(one.default or getattr(one, "is_flag", False) or _allowed(one))
                for name, one in parameters.items()
            }
            rows = shown(*path, **values)
            for variable, option in asked.items():
                name = f"{' '.join(('dcnr', *path))} {option.parameter.opts[0]}"
                assert rows[name][1] == f"variable {variable}"


@pytest.mark.trial
def test_a_file_named_in_another_encoding_is_shown_escaped(tmp_path: Path) -> None:
    file = tmp_path / os.fsdecode(b"caf\xe9.toml")
    file.write_text("[nodes]\nnetwork = 'x'\n")
    words = ["config", "show", "nodes", "--json", "--config", str(file)]
    run = subprocess.run(
        [sys.executable, "-m", "dcnr.cli.main", *words],
        capture_output=True,
        timeout=60,
        check=False,
        env=os.environ | {"PYTHONIOENCODING": "utf-8:strict"},
    )
    assert run.returncode == 0, run.stderr
    assert rb"caf\udce9.toml:2" in run.stdout


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["trian"], "unknown command 'trian': expected 'train'"),
        (["session", "verfy"], "unknown command 'session verfy': expected 'verify'"),
        (["session", "--lr", "3"], "options belong to one command"),
        (["--lr", "3"], "options belong to one command"),
        (["train", "model.yaml"], "only the options of `dcnr train` belong here: leave 'model.yaml' out"),
    ],
)
def test_a_command_without_options_cannot_be_shown(words: list[str], said: str) -> None:
    result = dcnr("config", "show", *words)
    assert result.exit_code == 2
    assert said in result.stderr


def test_words_after_two_dashes_are_left_alone() -> None:
    result = dcnr("generate", "--network", "127.0.0.1:1", "--", "net", "--config")
    assert result.exit_code == 1
    assert "127.0.0.1:1" in result.stderr
