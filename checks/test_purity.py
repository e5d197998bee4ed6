"""What decides is plain Python: the pure packages import nothing that could reach a clock, a socket or a tensor.

import-linter holds the layers between our own modules but does not see what comes from outside.
"""

import ast
import json
import subprocess
import sys
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import grimp

import dcnr
from checks.files import at, code, module_name, package_files, report
from tests.sources import ROOT

PURE = (
    "ids",
    "errors",
    "base.limits",
    "base.message",
    "base.privacy",
    "base.json_documents",
    "base.name_lists",
    "base.sizes",
    "model",
    "protocol",
    "documents",
    "community",
    "orchestrator",
    "pnode",
    "compute.inference.adapter_turns",
    "compute.inference.block_manager",
    "compute.inference.drafts",
    "compute.inference.prompt_lookup",
    "compute.inference.scheduler",
    "compute.inference.sequences",
    "compute.inference.speeds",
    "compute.inference.snapshots",
    "compute.inference.validation",
    "compute.inference.detokenizer",
    "compute.inference.sampling_defaults",
    "compute.inference.special_tokens",
)
IMPURE = (
    "model.io",
    "model.gguf_blocks",
    "model.recipe.conversion",
    "documents.readers",
    "orchestrator.process",
    "pnode.process",
    "pnode.workers",
)
ALLOWED = {
    "__future__",
    "abc",
    "bisect",
    "collections",
    "contextlib",
    "dataclasses",
    "datetime",
    "enum",
    "functools",
    "hashlib",
    "heapq",
    "hmac",
    "ipaddress",
    "itertools",
    "json",
    "math",
    "re",
    "struct",
    "typing",
    "unicodedata",
}
CLOCKS = ("now", "today", "utcnow")
"""The methods with which the classes of ``datetime`` read the clock."""
EXTRA = {
    "dcnr.orchestrator.placement.search": {"numpy"},
    # A substring test as a function.
    # The caller's line for its errors.
    "dcnr.model.builder": {"sys"},
    # Messages name options as a shell needs them.
    "dcnr.model.recipe.columns": {"shlex"},
    "dcnr.protocol.session.numbering": {"shlex"},
    # The word lists are constants that come with the package.
    "dcnr.documents.language.words": {"tomllib", "importlib"},
    # "Did you mean ...?" in its errors.
    "dcnr.base.name_lists": {"difflib"},
    "dcnr.documents.grounding.pointer_prompt": {"string"},
}
EXPORTS = {"dcnr.model.builder": ("dcnr.model.io.yaml_file", "dcnr.base.installation", "dcnr.compute.training.module")}
"""What ``Graph.to_yaml`` and ``Graph.to_torch`` import when they are called. No state machine calls them."""
HEAVY = ("torch", "grpc", "asyncio")


def is_pure(module: str) -> bool:
    name = f"{module}."
    return name.startswith(tuple(f"dcnr.{p}." for p in PURE)) and not name.startswith(
        tuple(f"dcnr.{p}." for p in IMPURE)
    )


def pure_files() -> list[Path]:
    return [path for path in package_files() if is_pure(module_name(path))]


def test_a_pure_module_imports_only_what_is_allowed() -> None:
    report(
        f"{at(path, line)}: found an import of {name}, expected a pure module, or one of ALLOWED or EXTRA"
        for path in pure_files()
        for line, name in code(path).imports
        if not (is_pure(name) or name in ("dcnr", "dcnr.base", "dcnr.compute.inference"))
        and not name.startswith(EXPORTS.get(module_name(path), ()))
        and (name.split(".")[0] not in ALLOWED | EXTRA.get(module_name(path), set()) or name.startswith("numpy.random"))
    )


def clock_calls(path: Path) -> list[tuple[int, str]]:
    """The lines and names of a file's calls that read the clock through ``datetime``, whatever it is imported as."""
    nodes = (
        list(ast.walk(ast.parse(path.read_text()))) if any(name == "datetime" for _, name in code(path).imports) else []
    )
    aliases = {node.asname for node in nodes if isinstance(node, ast.alias) and node.name in ("date", "datetime")}
    clocks = {f"{owner}.{method}" for owner in ("date", "datetime", *aliases) for method in CLOCKS}
    return [(line, name) for line, name, _ in code(path).calls if ".".join(name.split(".")[-2:]) in clocks]


def test_a_pure_module_reads_no_clock() -> None:
    report(
        f"{at(path, line)}: found a call of {name}, expected that the time is passed in"
        for path in pure_files()
        for line, name in clock_calls(path)
    )


def test_the_check_sees_the_clock(tmp_path: Path) -> None:
    calls = ["dt.datetime.now", "dt.datetime.utcnow", "Day.today"]
    lines = ["import datetime as dt", "from datetime import date as Day", *(f"{call}()" for call in calls), "own.now()"]
    (path := tmp_path / "module.py").write_text("\n".join(lines))
    assert [name for _, name in clock_calls(path)] == calls


def loads(names: tuple[str, ...], statements: list[str]) -> dict[str, str]:
    """Where they import one of these modules, directly or not, and the statement. A new process has loaded none."""
    command = [sys.executable, "-m", "checks.loads", ",".join(names), *statements]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    return {
        f"{file.removeprefix(f'{ROOT}/')}:{line}: found an import of {name}": statement
        for file, line, name, statement in json.loads(run.stdout)
    }


def report_loads(found: dict[str, str]) -> None:
    report(f"{place}, expected that `{statement}` needs none" for place, statement in found.items())


def test_the_check_sees_what_is_loaded() -> None:
    found = loads(HEAVY, ["import concurrent.futures", *(f"import {name}" for name in HEAVY)])
    assert found == {f"<string>:1: found an import of {name}": f"import {name}" for name in HEAVY}


def test_a_pure_package_loads_neither_torch_nor_grpc_nor_asyncio() -> None:
    # The supervisor is what `dcnr up` and `dcnr.local` run in the parent, which starts processes and therefore never
    # loads gRPC.
    modules = ["dcnr", *map(module_name, pure_files()), "dcnr.runtime.local.supervisor"]
    report_loads(loads(HEAVY, [f"import {module}" for module in modules]))


def test_making_a_graph_loads_no_transport_and_no_torch() -> None:
    names = ("Graph", "templates", "AdamW", "StepDone")
    report_loads(loads(("torch", "grpc"), [f"import dcnr; dcnr.{name}" for name in names]))


def test_the_table_of_commands_loads_no_messages() -> None:
    """Their dataclasses would make every command start a third more slowly."""
    report_loads(loads(("dcnr.protocol.messages",), ["import dcnr.cli.main"]))


def test_every_public_name_but_the_oracle_can_be_loaded_without_torch() -> None:
    names = [name for name in dcnr.__all__ if name != "oracle"]
    report_loads(loads(("torch",), [f"import dcnr; dcnr.{name}" for name in names]))


def test_no_modules_import_each_other_in_a_cycle() -> None:
    """Imports inside functions and under ``TYPE_CHECKING`` count too."""
    graph = grimp.build_graph("dcnr", cache_dir=None)
    try:
        TopologicalSorter(
            {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
        ).prepare()
    except CycleError as error:
        report([f"found the import cycle {' <- '.join(error.args[1])}, expected none"])
