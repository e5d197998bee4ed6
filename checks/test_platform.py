"""What only one operating system has stays in ``dcnr.base.platform``, whose sides offer the same."""

import ast
import re

from checks.files import at, code, package_files, report, suite_files
from tests.portable import is_marked
from tests.sources import SRC

PLATFORM = SRC / "dcnr" / "base" / "platform"
MODULES = {"fcntl", "resource", "signal", "termios", "tty", "pty", "pwd", "grp", "msvcrt", "winreg", "_winapi"}
FUNCTIONS = re.compile(
    r"os\.(exec\w+|spawn\w+|fork|kill|killpg|nice|[gs]etpriority|setsid|setpgid|gete?[ug]id|open|pread|pwrite|fchmod|uname|statvfs)"
    r"|.*\.(add_signal_handler|terminate)"
)
"""Functions that Windows lacks, or in which it does something else: ``os.open`` opens in text mode, ``terminate`` kills."""
SIDES = ("dcnr.base.platform.posix", "dcnr.base.platform.windows")


def is_specific(name: str) -> bool:
    return name.partition(".")[0] in MODULES or bool(FUNCTIONS.fullmatch(name)) or name.startswith(SIDES)


def test_only_the_platform_package_uses_what_a_system_lacks() -> None:
    report(
        f"{at(path, line)}: found {name}, expected a function of dcnr.base.platform"
        for path in package_files()
        if PLATFORM not in path.parents
        for line, name, *_ in (*code(path).imports, *code(path).calls)
        if is_specific(name)
    )


def test_portable_tests_name_no_loopback_address_that_macos_lacks() -> None:
    report(
        f"{at(path, number)}: found {found[0]}, expected 127.0.0.1 or `second_loopback` of tests/portable.py"
        for path in suite_files()
        if path.name.startswith("test_") and is_marked(path)
        for number, line in enumerate(path.read_text("utf-8").splitlines(), 1)
        if (found := re.search(r"\b127\.(?!0\.0\.1\b)\d+\.\d+\.[\d{]+", line))
    )


def public_names(path) -> dict[str, str]:
    """The signature of each public function of a module, and '' for its other public names."""
    found = {}
    for node in ast.parse(path.read_text()).body:
        match node:
            case ast.FunctionDef():
                found[node.name] = ast.unparse(node.args)
            case ast.ClassDef():
                found[node.name] = ""
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
                found |= {name.id: "" for name in ast.walk(target) if isinstance(name, ast.Name)}
    return {name: signature for name, signature in found.items() if not name.startswith("_")}


def test_windows_has_all_that_posix_has() -> None:
    """mypy only checks the side of the system on which it runs."""
    report(
        f"{at(PLATFORM / 'windows' / path.name)}: expected {name}({signature}), as in {at(path)}"
        for path in (PLATFORM / "posix").glob("*.py")
        for name, signature in public_names(path).items()
        if public_names(PLATFORM / "windows" / path.name).get(name) != signature
    )
