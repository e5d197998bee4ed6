"""The house lint: what no tool knows about this project."""

import re
from pathlib import Path

from checks.files import at, code, module_name, package_files, report, suite_files
from dcnr.protocol.session.notices import NOTICES
from tests.sources import SRC

LINES_MOST = 950
SCRIPT_COLUMNS = 120
BROAD = {
    "dcnr.runtime.driver.worker": 2,
    "dcnr.runtime.driver.driver": 1,
    "dcnr.compute.llm.async_engine": 1,
    "dcnr.gateway.https.certificate": 1,
    "dcnr.documents.readers.extraction": 1,
    "dcnr.compute.datasets.text.tokenizer": 1,
    "dcnr.compute.datasets.text.workers": 1,
    "dcnr.devtools.sim.world": 1,
    "dcnr.devtools.faults.soak": 1,
}
"""Process boundaries: where ``except Exception`` may stand, and how often. Each logs the error with its context."""
COMMANDS = ("dcnr.cli", "dcnr.devtools.bench", "dcnr.devtools.faults")
EXITS = ("sys.exit", "exit", "quit", "os._exit", "logging.basicConfig", "structlog.configure", "os.getenv")
PROCESS_OWNERS = (
    *COMMANDS,
    "dcnr.orchestrator.process",
    "dcnr.pnode.process",
    "dcnr.runtime.process",
    "dcnr.gateway.process",
    "dcnr.gateway.answers.search.encoder_process",
    "dcnr.runtime.home.logs",
    "dcnr.compute.training",
    "dcnr.pnode.workers",
    "dcnr.base.platform",
    "dcnr.compute.llama_cpp.decoder_process",
)
READS_ENVIRONMENT = {
    "dcnr.runtime.local.supervisor": "it hands its own environment on to its children",
    "dcnr.compute.datasets.remote.opening": "the variables of S3 are those of all its clients",
    "dcnr.documents.readers.extraction": "the process that reads files limits the threads of NumPy before it is loaded",
    "dcnr.gateway.https.authority": "a variable names the certificates that are trusted",
    "dcnr.compute.llm.cache": "variables say where a user's caches are",
    "dcnr.compute.formats.sources": "OLLAMA_MODELS says where Ollama has its models",
    "dcnr.compute.llama_cpp.llama_model": "variables say where llama.cpp is installed",
    "dcnr.compute.llama_cpp.process": "a benchmark names its simulated decoder to the PNodes that it starts",
    "dcnr.compute.llama_cpp.admission": "a software device may be excused from the race in the PNodes that a test starts",
}
LATER = re.compile("TO" + "DO|FIX" + "ME|X" + "XX")
STARTED_BY_NAME = {
    "dcnr": "the package",
    "dcnr.cli.main": "the console script",
}
NAMED_IN_TABLES = ("dcnr.compute.inference.layers", "dcnr.compute.kernels.formats")
"""Packages whose modules are imported by their last name, which a node type or a weight format gives."""
EVERYTHING = (*package_files(), *suite_files())


def belongs_to(path: Path, packages: tuple[str, ...]) -> bool:
    return f"{module_name(path)}.".startswith(tuple(f"{package}." for package in packages))


def test_tests_do_not_sleep() -> None:
    report(
        f"{at(path, line)}: found {name}, expected a test that waits for what happens, not for time"
        for path in suite_files()
        if "sleep" in path.read_text()  # Reading syntax takes much longer.
        for line, name, for_s in code(path).calls
        if name in ("asyncio.sleep", "sleep") and for_s != 0
    )


def test_only_the_command_line_prints() -> None:
    report(
        f"{at(path, line)}: found {name}(), expected it in {', '.join(COMMANDS)} only"
        for path in package_files()
        for line, name, _ in code(path).calls
        if name in ("print", "breakpoint", "input") and not belongs_to(path, COMMANDS)
    )


def test_library_code_leaves_process_and_environment_alone() -> None:
    """It never exits, configures logging or reads the environment; the composition root and the command line do."""
    found = []
    for path in package_files():
        if belongs_to(path, PROCESS_OWNERS):
            continue
        used = [(line, name) for line, name, _ in code(path).calls if name in EXITS]
        if module_name(path) not in READS_ENVIRONMENT:
            used += [(line, "os.environ") for line in code(path).environ]
        found += [
            f"{at(path, line)}: found {name}, expected it in {', '.join(PROCESS_OWNERS)} only" for line, name in used
        ]
    report(found)


def test_exception_is_caught_only_at_process_boundaries() -> None:
    found = []
    for path in package_files():
        lines, expected = code(path).broad_handlers, BROAD.get(module_name(path), 0)
        if len(lines) != expected:
            where = ", ".join(at(path, line) for line in lines) or at(path)
            found.append(f"{where}: found `except Exception` {len(lines)} times, expected {expected} (BROAD)")
    report(found)


def test_every_event_of_an_orchestrator_is_in_the_table() -> None:
    """The simulator checks their fields."""
    report(
        f"{at(path, line)}: found the event {kind!r}, expected a row in protocol/session/notices.py"
        for path in package_files()
        if belongs_to(path, ("dcnr.orchestrator", "dcnr.community.membership"))
        for line, name, kind in code(path).calls
        if name.endswith("emit") and isinstance(kind, str) and kind not in NOTICES
    )


def test_child_processes_import_nothing_from_the_current_folder() -> None:
    report(
        f"{at(path)}: found a Python process without -P, expected one that cannot import a user's random.py"
        for path in package_files()
        if re.search(r'sys\.executable,\s*"-[mc]"', path.read_text())
    )


def test_nothing_is_left_for_later() -> None:
    report(
        f"{at(path, number)}: found {mark[0]}, expected finished work"
        for path in EVERYTHING
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if (mark := LATER.search(line))
    )


def test_files_can_be_read_in_one_sitting() -> None:
    report(
        f"{at(path, LINES_MOST + 1)}: found {lines} lines in the file, expected {LINES_MOST} at most"
        for path in EVERYTHING
        if (lines := path.read_text().count("\n")) > LINES_MOST
    )


def test_scripts_have_no_long_lines() -> None:
    """Biome breaks neither templates nor comments."""
    report(
        f"{at(path, number)}: found {len(line)} columns, expected {SCRIPT_COLUMNS} at most"
        for path in (SRC / "dcnr").rglob("*.js")
        if path.parent.name != "vendor"
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if len(line) > SCRIPT_COLUMNS
    )


def test_no_file_is_dead() -> None:
    """Every module is imported by another one of the package, or named there (what ``python -m`` starts, say)."""
    wanted: set[str] = set(STARTED_BY_NAME)
    for path in package_files():
        me = module_name(path)
        wanted |= {name for _, name in code(path).imports if name != me}
        wanted |= code(path).texts
        if me.rpartition(".")[0] in NAMED_IN_TABLES:
            wanted.add(me)
    # A package is there for its modules.
    wanted |= {name.rpartition(".")[0] for name in set(wanted)}
    report(
        f"{at(path)}: found a module that nothing uses, expected another one that imports or names {module_name(path)}"
        for path in package_files()
        if module_name(path) not in wanted
    )


def test_every_module_says_what_it_is() -> None:
    report(
        f"{at(path)}: found no docstring, expected one that says what the module is for"
        for path in package_files()
        if not code(path).docstring
    )
