"""Help, exit codes and messages, without a network."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import typer.main
from typer.testing import CliRunner, Result

from dcnr.cli.layers import options
from dcnr.cli.main import app
from dcnr.cli.other_names import OTHER_NAMES


def dcnr(*arguments: str, env: dict[str, str] | None = None) -> Result:
    return CliRunner().invoke(app, list(arguments), env=env)


@pytest.fixture(autouse=True)
def no_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing of this machine's own state reaches a test."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("DCNR_NETWORK", raising=False)


@pytest.mark.trial
def test_help_loads_only_what_it_shows() -> None:
    heavy = {
        "grpc",
        "torch",
        "numpy",
        "asyncio",
        "tokenizers",
        "dcnr.protocol.messages",
        "dcnr.protocol.session.record",
    }
    script = (
        "import sys; from dcnr.cli.main import app; app(['--help-all'], standalone_mode=False); "
        f"sys.exit(', '.join({heavy} & set(sys.modules)) or 0)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    for word in ("demo", "up", "orchestrator", "pnode", "model", "data", "train", "session", "generate", "doctor"):
        assert word in done.stdout


def test_help_is_short() -> None:
    for path in ([], ["nodes"], ["session", "verify"], ["train"]):
        assert "env var" not in dcnr(*path, "--help").stdout, path
    train = dcnr("train", "--help").stdout
    assert len(train.splitlines()) < 120
    assert "--lr" in train


@pytest.mark.parametrize(
    "arguments",
    [
        ["nodes"],
        ["status"],
        ["events"],
        ["model", "list"],
        ["model", "show", "x"],
        ["model", "import-hf", "x"],
        ["model", "export", "x", "x.safetensors"],
        ["model", "export-hf", "x", "x"],
        ["model", "export-gguf", "x", "x.gguf"],
        ["model", "promote", "x", "--name", "y"],
        ["model", "rollback", "x"],
        ["model", "delete", "x"],
        ["charter", "show"],
        ["charter", "propose", "--open"],
        ["data", "list"],
        ["data", "show", "x"],
        ["session", "list"],
        ["session", "show", "x"],
        ["session", "follow", "x"],
        ["session", "stop", "x"],
        ["session", "resume", "x"],
        ["session", "verify", "x"],
        ["gateway"],
        ["generate", "x", "y"],
        ["generate", "x", "y", f"--seed={-(2**63)}"],
        ["generate", "x", "y", f"--seed={2**63 - 1}"],
        ["train", "x", "--data", "y", "--steps", "1"],
    ],
    ids=" ".join,
)
def test_without_a_network_every_command_says_how_to_start_one(arguments: list[str]) -> None:
    result = dcnr(*arguments)
    assert result.exit_code == 1
    assert result.stderr.count("\n") == 1
    assert "dcnr up" in result.stderr
    assert "--network" in result.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["generate", "x", "y", "--seed"],
        ["generate", "x", "y", "--max-tokens"],
        ["events", "--after"],
        ["demo", "--seed"],
        ["pnode", "--threads"],
        ["up", "--threads"],
    ],
    ids=" ".join,
)
def test_a_number_that_no_message_can_carry_is_refused_at_once(arguments: list[str]) -> None:
    result = dcnr(*arguments, str(2**63))
    assert result.exit_code == 2
    assert arguments[-1] in result.stderr


def test_a_value_of_a_later_version_says_so() -> None:
    result = dcnr("train", "net", "--data", "d", "--steps", "1", "--exact", "strict")
    assert result.exit_code == 2
    assert result.stderr == "error: --exact strict is not supported in this version\n"


@pytest.mark.parametrize(
    ("command", "parallel", "option"),
    [
        ("train", "data", "--gradient-bits 0"),
        ("train", "data", "--weight-gradients microbatch"),
        ("train", "data", "--redundancy 2"),
        ("plan", "data", "--redundancy 2"),
        ("train", "pipeline", "--gradient-bits 16"),
        ("train", "pipeline", "--exact mixed"),
        ("train", "pipeline", "--delay 1"),
    ],
)
def test_an_option_of_the_other_strategy_is_refused(command: str, parallel: str, option: str) -> None:
    result = dcnr(command, "net", "--data", "d", "--steps", "1", "--parallel", parallel, *option.split())
    assert result.exit_code == 2
    assert result.stderr.startswith(f"error: {option} is for ")
    assert f"contradicts --parallel {parallel}" in result.stderr


def test_an_unknown_strategy_is_refused() -> None:
    result = dcnr("train", "net", "--data", "d", "--lora", "--parallel", "tensor")
    assert (result.exit_code, result.stderr) == (2, "error: --parallel must be data or pipeline, found 'tensor'\n")


@pytest.mark.parametrize(
    "options",
    [
        ["--exact", "best"],
        ["--delay", "0"],
        ["--delay", "1", "--gradient-bits", "8"],
        ["--delay", "1", "--parallel", "data"],
        ["--clip-scope", "network"],
        ["--clip-scope", "vnode"],
        ["--schedule", "linear"],
        ["--schedule", "wsd", "--min-lr", "1e-5"],
        ["--schedule", "constant"],
        ["--init-from", "abc@3"],
        ["--precision", "float32"],
        ["--precision", "bf16"],
        ["--clip-norm", "1.0"],
        ["--steps", "3", "--schedule", "cosine", "--warmup", "3", "--min-lr", "1e-5"],
        ["--optimizer", "sgd", "--momentum", "0.9", "--weight-decay", "0.1"],
        ["--eval-every", "5", "--eval-batches", "2"],
        ["--optimizer", "muon", "--lr", "1e-2", "--momentum", "0.9", "--betas", "0.8,0.9", "--eps", "1e-6"],
    ],
    ids=" ".join,
)
def test_contract_defaults_and_built_values_pass(options: list[str]) -> None:
    """They get as far as looking for a network."""
    result = dcnr("train", "net", "--data", "d", "--steps", "3", *options)
    assert result.exit_code == 1
    assert "dcnr up" in result.stderr


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (
            ["train", "net", "--data", "d", "--steps", "1", "--exact", "magic"],
            "--exact must be best, portable or mixed, found 'magic'",
        ),
        (
            ["train", "net", "--data", "d", "--steps", "1", "--precision", "half"],
            "--precision must be one of float32, float64, bf16, found 'half'",
        ),
        (
            ["train", "net", "--data", "d", "--steps", "1", "--optimizer", "lion"],
            "--optimizer must be adamw, adam, sgd or muon, found 'lion'",
        ),
        (["train", "net", "--data", "d", "--steps", "1", "--betas", "0.9"], "--betas takes two numbers"),
        *(
            (["train", "net", "--data", "d", "--steps", "1", *options.split()], complaint)
            for options, complaint in (
                (
                    "--optimizer sgd --betas 0.9,0.999",
                    "--betas 0.9,0.999 has no effect with --optimizer sgd: it applies to adamw, adam, muon",
                ),
                ("--optimizer sgd --eps 1e-8", "--eps 1e-08 has no effect with --optimizer sgd"),
                ("--momentum 0.9", "--momentum 0.9 has no effect with --optimizer adamw: it applies to sgd, muon"),
                ("--optimizer adam --momentum 0.0", "--momentum 0.0 has no effect with --optimizer adam"),
                ("--warmup 2", "--warmup 2 is longer than --steps 1"),
                ("--schedule constant --min-lr 1e-5", "--min-lr 1e-05 has no effect with --schedule constant"),
                ("--clip-scope vnode --clip-norm 0", "--clip-scope vnode has no effect with --clip-norm 0"),
                ("--eval-batches 4", "--eval-batches 4 has no effect without --eval-every"),
                ("--eval-top-k 3", "--eval-top-k 3 needs --eval-every"),
            )
        ),
        (["model", "analyze", "x.yaml", "--momentum", "0.9"], "--momentum 0.9 has no effect with --optimizer adamw"),
        (
            ["model", "analyze", "examples/mlp.yaml", "--batch-size", "6", "--microbatches", "4"],
            "--batch-size 6 is not divisible by 4 microb",
        ),
        (["plan", "x", "--weight-gradients", "late"], "--weight-gradients must be step or microbatch, found 'late'"),
        *(
            ([*command, f"--seed={seed}"], f"--seed must be from {least} to {2**63 - 1}, found {seed}")
            for command, least in ((["generate", "gpt", "Once"], -(2**63)), (["demo"], 1 - 2**63))
            for seed in (least - 1, 2**63)
        ),
        (["pnode", "--memory", "lots"], "--memory is a number"),
        (["pnode", "--memory", "0"], "a PNode without memory cannot host anything"),
        (["pnode", "--upload-limit", "0"], "a PNode must be able to upload its states"),
        (["pnode", "--bootstrap", "127.0.0.1:50050,garbage"], "--bootstrap takes HOST:PORT"),
        (["pnode", "--device", "toaster"], "auto, cpu, cuda:N, mps or vulkan:N"),
        (["up", "--device", "emulated:foo"], "found 'foo'"),
        (["pnode", "--gpu-memory", "0"], "--device cpu"),
        (["pnode", "--listen", "127.0.0.1:99999"], "port up to 65535"),
        (["pnode", "--http-proxy", "127.0.0.1:3128"], "--http-proxy takes http://HOST:PORT, found '127.0.0.1:3128'"),
        (["orchestrator", "--listen", "nonsense"], "port up to 65535"),
        (["gateway", "--listen", "nonsense"], "--listen takes HOST:PORT"),
        (["gateway", "--serve-precision", "int4"], "--serve-precision int4: expected int8, fp16 or float32"),
        (["up", "--charter", "charter.json", "--orchestrators", "2"], "--charter: `dcnr up` starts one orchestrator"),
        (["up", "--http", "nonsense"], "--http takes HOST:PORT"),
        (["pnode", "--listen", "127.0.0.1:7002-7001"], "--listen takes ports from 1 to 65535 as FIRST-LAST"),
        (["pnode", "--listen", "my-host"], "--listen takes HOST:PORT"),
        *(
            (
                ["up", "--pnode-ports", ports],
                f"--pnode-ports takes ports from 1 to 65535 as FIRST-LAST or FIRST, found {ports!r}",
            )
            for ports in ("many", "7001-", "7002-7001", "0", "65536", "7001,7002")
        ),
        (
            ["up", "--pnodes", "3", "--pnode-ports", "7001-7002"],
            "--pnode-ports 7001-7002 is too small: 3 PNodes need 3 ports",
        ),
        (["up", "--pnodes", "2", "--pnode-ports", "65535"], "--pnode-ports 65535 is too small: 2 PNodes need 2 ports"),
        (["model", "create", "missing.yaml"], "model file not found: missing.yaml"),
        (["model", "template", "llama", "--preset", "demo"], "unknown preset 'demo' of 'llama': expected none"),
        (["model", "template", "gpt", "--preset", "huge"], "unknown preset"),
        (["model", "template", "cnn"], "unknown template"),
        (["data", "add", "missing.txt"], "file or folder not found: missing.txt"),
        (
            ["data", "add", "README.md", "--dtype", "float32"],
            "--dtype float32: found 'float32', expected COLUMN=DTYPE, as in x=float32",
        ),
        (["data", "add", "~nosuchuser/x.txt"], "file or folder not found: ~nosuchuser/x.txt"),
        (["simulate", "--seeds", "3..1"], "contains no seed"),
        (["simulate", "--seeds", "many"], "A..B"),
        (["simulate", "--only", "pnodes=two"], "found 'pnodes=two'; expected NAME=NUMBER"),
        (["bench", "juggling"], "unknown benchmark 'juggling'"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_wrong_usage_exits_with_2_and_one_line(arguments: list[str], complaint: str) -> None:
    result = dcnr(*arguments)
    assert result.exit_code == 2, result.output
    assert complaint in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    "arguments", [["train"], ["nodes", "--colour"], ["fly"], ["train", "x", "--data", "y", "--steps", "0"]]
)
def test_arguments_that_the_parser_refuses_exit_with_2(arguments: list[str]) -> None:
    assert dcnr(*arguments).exit_code == 2


@pytest.mark.parametrize(
    ("arguments", "suggested"),
    [
        (["train", "x", "--learning-rate", "1e-3"], "--lr"),
        (["train", "x", "--learning-rate=1e-3"], "--lr"),
        (["train", "x", "--batch", "8"], "--batch-size"),
        (["train", "x", "--output-dir", "runs"], "--log-dir"),
        (["train", "x", "--max_steps", "8"], "--steps"),
        (["train", "x", "--lr-scheduler", "cosine"], "--schedule"),
        (["forward", "x", "--output-dir", "runs"], "--output"),
        (["session", "follow", "x", "--output", "runs"], "--log-dir"),
        (["up", "--gpus", "2"], "--pnodes"),
        (["config", "show", "train", "--learning-rate", "1e-3"], "--lr"),
        (["train", "x", "--btch-size", "8"], "--batch-size"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else value,
)
def test_the_name_that_another_tool_gives_to_an_option_is_answered_with_ours(
    arguments: list[str], suggested: str
) -> None:
    result = dcnr(*arguments)
    assert result.exit_code == 2
    name = next(word.partition("=")[0] for word in arguments if word.startswith("--"))
    assert f"No such option: {name} (Possible options: {suggested})" in " ".join(result.stderr.split())


def test_a_pattern_without_quotes_is_explained() -> None:
    result = dcnr("train", "gpt.yaml", "--data", "books/a.txt", "books/b.txt", "--steps", "5")
    assert result.exit_code == 2
    assert "A pattern for --data needs quotes" in " ".join(result.stderr.split())
    assert "quotes" not in dcnr("nodes", "drain", "a", "b").stderr


@pytest.mark.parametrize(
    ("arguments", "suggested"),
    [
        (["lerve"], "'serve', 'service'"),
        (["session", "delate"], ""),
        (["trian"], "'train'"),
        (["session", "shop"], "'show'"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else value,
)
def test_a_destructive_command_is_never_suggested(arguments: list[str], suggested: str) -> None:
    result = dcnr(*arguments)
    assert result.exit_code == 2
    said = f" Did you mean {suggested}?" * bool(suggested)
    assert f"No such command '{arguments[-1]}'.{said}" in " ".join(result.stderr.split())
    assert ("Did you mean" in result.stderr) == bool(suggested)


def test_every_option_that_is_suggested_exists() -> None:
    root = typer.main.get_command(app)
    flags = {flag for option in options(root) for flag in option.parameter.opts}
    assert set(OTHER_NAMES) <= flags


def test_an_option_comes_from_its_variable_and_a_flag_beats_it() -> None:
    assert (
        "strict is not supported in this version"
        in dcnr("train", "n", "--data", "d", "--steps", "1", env={"DCNR_TRAIN_EXACT": "strict"}).stderr
    )
    flag = dcnr("train", "n", "--data", "d", "--steps", "1", "--exact", "best", env={"DCNR_TRAIN_EXACT": "strict"})
    assert "dcnr up" in flag.stderr


def test_a_taken_port_of_pnodes_is_named_before_anything_starts(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = dcnr("up", "--pnodes", "1", "--pnode-ports", str(port), "--home", str(tmp_path / "home"))
    assert result.exit_code == 1
    assert f"the orchestrator or another program uses {port}, so too few ports are free" in result.stderr
    result = dcnr("up", "--pnodes", "1", "--pnode-ports", "7001", "--listen", "7001", "--home", str(tmp_path / "home"))
    assert "the orchestrator or another program uses 7001, so" in result.stderr
    assert not (tmp_path / "home").exists()


def test_nobody_at_the_address_is_a_failure_with_the_address() -> None:
    # Port 1 of loopback: nothing listens there.
    result = dcnr("nodes", "--network", "127.0.0.1:1")
    assert result.exit_code == 1
    assert "127.0.0.1:1" in result.stderr
    assert result.stderr.count("\n") == 1


def test_debug_gives_the_traceback() -> None:
    result = dcnr("--debug", "nodes")
    assert result.exit_code == 1
    assert type(result.exception).__name__ == "Unreachable"
    assert dcnr("nodes").exception.__class__ is SystemExit


def test_templates_are_network_files() -> None:
    from dcnr.model.io.yaml_file import load_definition

    gpt = dcnr("model", "template", "gpt", "--preset", "demo", "--layers", "2")
    assert gpt.exit_code == 0
    definition = load_definition(gpt.stdout)
    assert sum(node.type == "attention" for node in definition.nodes) == 2
    mlp = load_definition(
        dcnr("model", "template", "mlp", "--inputs", "3", "--dim", "5", "--layers", "2", "--outputs", "4").stdout
    )
    assert [n.config["out_dim"] for n in mlp.nodes if n.type == "linear"] == [5, 5, 4]


MLP = "examples/mlp.yaml"
TRAIN = ["train", MLP, "--data", "README.md", "--steps", "1"]


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["train", "nofile.yaml", "--data", "README.md", "--steps", "1"], "model file not found: nofile.yaml"),
        (["train", MLP, "--data", "no/file.txt", "--steps", "1"], "file not found: no/file.txt. If it is a name"),
        (["train", MLP, "--data", "nofile.csv", "--steps", "1"], "file not found: nofile.csv"),
        (["train", MLP, "--data", "no/*.txt", "--steps", "1"], "no/*.txt: file, folder or match not found"),
        ([*TRAIN, "--tokenizer", "no.json"], "tokenizer no.json: neither bpe:N nor bytes nor a readable"),
        ([*TRAIN, "--batch-size", "6", "--microbatches", "4"], "--batch-size 6 is not divisible by 4 microbatches"),
        ([*TRAIN, "--schedule", "sine"], "--schedule must be cosine, linear, wsd or constant, found 'sine'"),
        ([*TRAIN, "--data-from", "http://x/"], "--data-from takes HOST"),
        (["plan", "nofile.yaml"], "file not found: nofile.yaml"),
        (["generate", "gpt", ""], "the prompt is empty"),
        (["session", "verify", "x", "--from", "5", "--to", "4"], "--from 5 is after --to 4"),
        (["data", "add", "no*.txt"], "no*.txt: file, folder or match not found"),
        (["data", "add", "README.md", "--tokenizer", "bpe:x"], "tokenizer bpe:x: found 'x', expected a number"),
        (["data", "add", "README.md", "--invalid-utf8", "keep"], "found 'keep', expected refuse or replace"),
        (["data", "add", "README.md", "--missing", "keep"], "found 'keep', expected refuse, drop, zero"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_mistakes_in_files_and_options_are_told_before_a_missing_network(arguments: list[str], complaint: str) -> None:
    result = dcnr(*arguments)
    assert result.exit_code == 2, result.output
    assert complaint in result.stderr
    assert result.stderr.count("\n") == 1


def test_a_command_that_is_refused_creates_no_folder(tmp_path: Path) -> None:
    folder = tmp_path / "runs"
    dcnr("train", "nofile.yaml", "--data", "README.md", "--steps", "1", "--log-dir", str(folder))
    assert not folder.exists()


@pytest.mark.parametrize(
    "arguments",
    [
        ["train", "{}", "--data", "README.md", "--steps", "1"],
        ["model", "create", "{}"],
        ["plan", "{}"],
        ["forward", "{}", "--input", "{}.npz", "--output", "{}.out.npz"],
    ],
    ids=lambda arguments: arguments[0],
)
def test_a_wrong_network_file_is_told_of_before_a_missing_network(arguments: list[str], tmp_path: Path) -> None:
    bad = tmp_path / "bad.yaml"
    bad.write_text("name: bad\nnodes:\n- {id: b, type: dance}\n")
    np.savez(tmp_path / "bad.yaml.npz", x=np.zeros(1))
    result = dcnr(*(argument.format(bad) for argument in arguments))
    assert result.exit_code == 1
    assert "line 3" in result.stderr
    assert "dcnr up" not in result.stderr


def test_a_network_file_that_is_refused_says_where(tmp_path: Path) -> None:
    """The file is read before anybody is asked, and every problem is reported."""
    bad = tmp_path / "bad.yaml"
    bad.write_text(
        "name: bad\nnodes:\n- {id: a, type: linear, config: {in_dim: 2, out_dim: x}}\n- {id: b, type: dance}\n"
    )
    result = dcnr("model", "create", str(bad), "--network", "127.0.0.1:1")
    assert result.exit_code == 1
    assert "line 3" in result.stderr
    assert "line 4" in result.stderr
    assert "'b'" in result.stderr


def test_doctor_says_how_to_fix_a_problem() -> None:
    shown = dcnr("doctor", env={"http_proxy": "http://dead:1", "no_proxy": ""}).stdout.splitlines()
    found = next(n for n, line in enumerate(shown) if line.split()[1] == "proxy")
    assert shown[found].split()[0] == "warning"
    assert shown[found + 1].strip() == "To fix this: export no_proxy=127.0.0.1,localhost"


def test_doctor_prints_a_json_line_per_check() -> None:
    result = dcnr("doctor", "--json")
    checks = [json.loads(line) for line in result.stdout.splitlines()]
    assert {"python", "torch", "proxy", "disk", "machine"} <= {check["check"] for check in checks}
    assert result.exit_code == 0


def test_the_catalogue_is_shown() -> None:
    overview = dcnr("model", "types")
    assert overview.exit_code == 0
    assert "tied_lm_head_ce" in overview.stdout
    one = dcnr("model", "types", "dense")
    assert one.exit_code == 0
    for part in ("linear", "weight [5, 4]", "in_dim", "required", "config: {in_dim: 4, out_dim: 5}"):
        assert part in one.stdout
    assert "tie_weight_alias" in dcnr("model", "types", "common").stdout
    found = json.loads(dcnr("model", "types", "dropout", "--json").stdout)
    assert found["keys"][0]["key"] == "rate"
    assert (found["keys"][0]["at_least"], found["keys"][0]["less_than"]) == (0.0, 1.0)
    lines = [json.loads(line) for line in dcnr("model", "types", "--json").stdout.splitlines()]
    assert [line.get("type") for line in lines[:2]] == [None, "linear"]
    assert dcnr("model", "types", "--markdown").stdout.startswith("# Node types")


def test_an_unknown_type_is_answered_with_the_nearest() -> None:
    result = dcnr("model", "types", "liner")
    assert result.exit_code == 2
    assert "unknown type: found 'liner', expected 'linear'" in result.stderr
    assert dcnr("model", "types", "linear", "--markdown").exit_code == 2


@pytest.mark.parametrize(
    ("command", "order"),
    [
        (
            "train",
            "Data: --data Length --steps --batch-size Optimizer: --lr Model: Checkpoints Parallelism: --delay --exact",
        ),
        ("pnode", "Connections: --bootstrap Resources: --memory --threads This --home Group --lead --misbehave"),
        ("join", "Resources: --memory --threads This --name Connections: --listen Group --lead"),
    ],
)
def test_help_groups_options_by_task_with_everyday_ones_first(command: str, order: str) -> None:
    lines = dcnr(command, "--help").stdout.splitlines()
    starts = [line.split()[0] for line in lines if line.strip() and not line.startswith("   ")]
    assert [word for word in starts if word in order.split()] == order.split()


def test_a_heading_of_one_command_does_not_reach_others_with_the_same_option() -> None:
    assert "Resources:" not in dcnr("up", "--help").stdout
